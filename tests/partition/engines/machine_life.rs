//! The life of a machine whose guest counts on its disk, on nodes that run the program of the Debian package. The guest
//! prints each number after it has synced it, and at each boot the number that it found.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use quorate_rig::unit_host;
use quorate_rig::wait::{SOON, await_some, await_within};
use rustix::process::{Pid, Signal, kill_process};

use super::machine::{equip, guest, start_libvirt};
use super::moves::{beats, goes_on, read_console, slowly};
use crate::cockpit::screen::Screen;
use crate::partition::hosts::choose_program;
use crate::partition::rig::Cluster;

const BOOT_TIMEOUT: Duration = Duration::from_secs(240);

/// Installs the package into a copy of a small Debian, which has no libvirt. Returns the installed program.
fn install_package(folder: &Path) -> PathBuf {
    let script = r#"cp -a "$2" root && "$0" root/dist "$1" &&
        chroot root sh -ec 'dpkg -i /dist/quorate_*.deb; quorate --version' && rm -r root/dist"#;
    let mut command = Command::new("sh");
    command.args(["-c", script, concat!(env!("CARGO_MANIFEST_DIR"), "/packaging/package.sh")]);
    command.arg(choose_program()).arg(unit_host::root());
    let made =
        command.current_dir(folder).env("DPKG_DEB_COMPRESSOR_LEVEL", "0").env("GZIP", "-1").output().unwrap();
    assert!(made.status.success(), "{made:?}");
    folder.join("root/usr/bin/quorate")
}

/// The number that the guest found at each of its boots on a host, after the last one that it had printed there.
fn list_boots(cluster: &Cluster, at: usize) -> Vec<(u64, u64)> {
    let mut boots = Vec::new();
    let mut printed = 0;
    for line in read_console(cluster, at).split_inclusive('\n').filter_map(|line| line.strip_suffix("\r\n")) {
        let number_after = |word: &str| line.strip_prefix(word)?.parse::<u64>().ok();
        printed = number_after("beat ").unwrap_or(printed);
        boots.extend(number_after("found ").map(|found| (printed, found)));
    }
    boots
}

struct Boot {
    host: usize,
    printed_before: u64,
    found: u64,
}

fn await_boot(cluster: &mut Cluster, what: &str, cause: impl FnOnce(&mut Cluster)) -> Boot {
    let before = [0, 1, 2].map(|at| list_boots(cluster, at).len());
    cause(cluster);
    let (host, (printed_before, found)) = await_within(BOOT_TIMEOUT, what, || {
        let boot = (0..3).find_map(|at| Some((at, *list_boots(cluster, at).get(before[at])?)));
        boot.ok_or_else(|| format!("{:?}", [0, 1].map(|at| cluster.local_list(at, "instances"))))
    });
    goes_on(cluster, host);
    println!("{what}: found {found} on {}", cluster.name(host));
    Boot { host, printed_before, found }
}

fn assert_nothing_lost(cluster: &mut Cluster, home: usize, what: &str, cause: impl FnOnce(&mut Cluster)) {
    let Boot { host, printed_before, found } = await_boot(cluster, what, cause);
    assert!(host == home && found > 0 && found >= printed_before, "{what}: {}", read_console(cluster, host));
}

fn read_identity(cluster: &Cluster, at: usize) -> String {
    let script = "virsh dumpxml $(virsh -q list --name) | grep -E '<uuid>|<mac '";
    let output = cluster.host(at).command("sh").args(["-c", script]).output().unwrap();
    let lines = String::from_utf8(output.stdout).unwrap();
    assert_eq!(lines.lines().count(), 2, "{lines}");
    lines
}

fn deploy(cluster: &Cluster, text: &str) {
    let file = cluster.dir.path().join("vm.yaml");
    fs::write(&file, text).unwrap();
    cluster.done(0, &["deploy", "-f", file.to_str().unwrap()]);
}

/// The count on the disk in a folder, or the highest on those below it.
fn read_stored_count(folder: &Path) -> Option<u64> {
    let script = "find \"$0\" -name disk.raw -exec head -n 1 {} ';'";
    let output = Command::new("sh").args(["-c", script]).arg(folder).output().unwrap();
    String::from_utf8_lossy(&output.stdout).lines().filter_map(|line| line.parse().ok()).max()
}

/// Drains the machine's node under the eyes of the cockpit, and then uses the console there. Returns the new node.
fn drain_live(cluster: &Cluster, home: usize) -> usize {
    let data = cluster.data(0);
    let (program, folder) = (&cluster.program, cluster.dir.path());
    let mut screen = cluster
        .lab
        .within(0, || Screen::of_program(program, &["--data-dir", data.to_str().unwrap()], folder));
    screen.shows("vm");
    // The screen of operations.
    screen.press("4");
    slowly(cluster, home);
    cluster.done(0, &["drain", cluster.name(home)]);
    screen.until("the progress of the move", SOON, |drawn| {
        drawn.lines().any(|line| line.contains("copying") && line.contains('█'))
    });
    println!("{}", screen.text());
    let target = await_within(BOOT_TIMEOUT, "it counts on another node", || {
        (0..3).find(|at| *at != home && !beats(cluster, *at).is_empty()).ok_or_else(|| screen.text())
    });
    goes_on(cluster, target);
    assert!(list_boots(cluster, target).is_empty(), "{}", read_console(cluster, target));
    await_some("the drain ends", || {
        let all = cluster.list(0, "operations")?;
        let is_over = all["items"].as_array().unwrap().iter().all(|row| row["result"].is_string());
        if is_over { Ok(()) } else { Err(all.to_string()) }
    });
    cluster.done(0, &["uncordon", cluster.name(home)]);
    screen.press(":shell vm/0\r");
    screen.confirm();
    screen.until("the console is open", SOON, |drawn| !screen.taken() && drawn.contains("beat "));
    screen.press("mount -r -t iso9660 /dev/vdb /mnt; cat /mnt/user-data\r");
    screen.shows("answer: greetings");
    screen.press("\x1d");
    screen.until("the cockpit is back", SOON, |_| screen.taken());
    target
}

/// Announces a shutdown to the node as an init without systemd does, and boots the host again once the node has ended.
fn reboot_in_order(cluster: &mut Cluster, at: usize) {
    kill_process(Pid::from_raw(cluster.pid(at).cast_signed()).unwrap(), Signal::POWER).unwrap();
    cluster.buried(at);
    cluster.lab.power_off(at);
    cluster.equip_again(at, start_libvirt);
    cluster.boot(at);
    cluster.await_whole();
}

#[test]
#[ignore = "long: tests/long.sh machine"]
fn a_guest_keeps_its_count_through_a_restart_an_edit_a_drain_a_reboot_a_failover_and_a_restore() {
    let package = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::prepared(3);
    cluster.program = install_package(package.path());
    (0..3).for_each(|at| cluster.edit_file(at, |text| text + "exec: {allow: admin}\n"));
    let (mut cluster, parts) = equip(cluster);
    let keys = "vm_network: user, vm_disk_size: 32, vm_user_data: greetings";
    let text = format!("name: vm\n{}\n", guest(&cluster, &parts, "writes")).replace("vm_network: none", keys);
    let home = await_boot(&mut cluster, "the first start", |cluster| deploy(cluster, &text)).host;
    let identity = read_identity(&cluster, home);
    // From here on, no host has the image.
    fs::remove_file(cluster.dir.path().join("disk.img")).unwrap();

    assert_nothing_lost(&mut cluster, home, "a restart", |cluster| cluster.done(0, &["restart", "vm"]));
    let text = text.replace("vm_memory: 96", "vm_memory: 112");
    assert_nothing_lost(&mut cluster, home, "more memory", |cluster| deploy(cluster, &text));

    let home = drain_live(&cluster, home);
    let disk = fs::metadata(cluster.data(home).join("instances/vm.0/disk/disk.raw")).unwrap();
    assert!(disk.len() == 32 << 20 && disk.blocks() * 512 < 8 << 20, "the disk has lost its holes: {disk:?}");

    assert_nothing_lost(&mut cluster, home, "a cut of the power", |cluster| {
        cluster.power_off(home);
        await_some("the node is lost", || {
            let row = cluster.node((home + 1) % 3, home)?;
            if row["state"] == "lost" { Ok(()) } else { Err(row.to_string()) }
        });
        cluster.equip_again(home, start_libvirt);
        cluster.boot(home);
    });
    assert_eq!(read_identity(&cluster, home), identity);

    // With nowhere to go, the guest is shut down and waits for its host.
    let [next, third] = [1, 2].map(|step| (home + step) % 3);
    cluster.await_whole();
    for at in [next, third] {
        cluster.done(0, &["cordon", cluster.name(at)]);
    }
    let count_presses = |cluster: &Cluster| read_console(cluster, home).matches("POWER-BUTTON").count();
    let presses = count_presses(&cluster);
    assert_nothing_lost(&mut cluster, home, "a reboot", |cluster| reboot_in_order(cluster, home));
    assert!(count_presses(&cluster) > presses, "{}", read_console(&cluster, home));

    // Otherwise it leaves without a boot.
    cluster.done(0, &["uncordon", cluster.name(next)]);
    let boots = list_boots(&cluster, next).len();
    reboot_in_order(&mut cluster, home);
    goes_on(&cluster, next);
    assert_eq!(list_boots(&cluster, next).len(), boots);
    cluster.done(0, &["uncordon", cluster.name(third)]);

    // The copies are made of a machine that arrived live, and so writes to its disk under another name.
    let home = next;
    let secret = cluster.dir.path().join("backup.env");
    fs::write(&secret, "RESTIC_PASSWORD=for-a-test\n").unwrap();
    cluster.done(0, &["config", "put", "backup", "--secret", "-f", secret.to_str().unwrap()]);
    let repository = tempfile::tempdir().unwrap();
    let state =
        format!("{{copies: 1, every: 2s, pause: 5s, max_loss: 2m, backup: {}}}", repository.path().display());
    deploy(&cluster, &format!("{text}state: {state}\n"));
    let count_now = |cluster: &Cluster| read_stored_count(&cluster.data(home).join("instances")).unwrap();
    let before_backup = count_now(&cluster);
    let backup = await_some("a backup is made", || cluster.json(0, &["backups", "vm", "--now"]));
    let after_backup = count_now(&cluster);

    // A copy may still be incomplete when its count is seen, but not once a later one has begun.
    let await_copy_above = |count: u64| {
        await_some("a later standby copy", || {
            let newest = (0..3).filter_map(|at| read_stored_count(&cluster.data(at).join("standby"))).max();
            newest.filter(|newest| *newest > count).ok_or_else(|| format!("{newest:?}"))
        })
    };
    let copied = await_copy_above(after_backup);
    await_copy_above(count_now(&cluster) + 20);
    let failover = await_boot(&mut cluster, "a failover", |cluster| cluster.power_off(home));
    println!("the failover lost {} counts", count_now(&cluster) - failover.found);
    assert!(failover.found >= copied, "{} < {copied}", failover.found);
    assert_eq!(read_identity(&cluster, failover.host), identity);

    let restore =
        ["state", "vm/0", "--restore", backup["backup"]["id"].as_str().unwrap(), "--confirm", "vm/0"];
    let restored = await_boot(&mut cluster, "a restore", |cluster| cluster.done(failover.host, &restore));
    assert!((before_backup..=after_backup).contains(&restored.found), "{before_backup}..={after_backup}");
    assert_eq!(read_identity(&cluster, restored.host), identity);
}
