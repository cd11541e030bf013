//! Disks that are kept as state, the volume for cloud-init, and the serial console.

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use futures::StreamExt;
use quorate_host::ports::{DEFAULT_SHELL, ExecCommand, ExecEvent, ExecWindow, RunningExec};
use quorate_host::system::boot_now;
use quorate_model::effect::StartInstance;
use quorate_model::observation::InstanceNote;
use quorate_model::units::Millis;
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt;
use tokio::time::timeout;

use super::{Host, domains, guest, image, inside_where, machine, virsh};
use crate::rig::{MARGIN, PATIENCE, slot, stop, until, until_so};

const OWN_ACCOUNT: [(&str, &str); 1] = [("QUORATE_TEST_EMULATORS", "libvirt-qemu")];

fn with_kept_disk(token: &str, more: Value) -> StartInstance {
    let mut start = machine("web", token, "writes", more);
    Arc::make_mut(&mut start.spec).add_disk_folder();
    start
}

fn run(program: &str, arguments: &[&str], path: &Path) -> String {
    let output = Command::new(program).args(arguments).arg(path).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

async fn power_off(node: &Host, token: &str) {
    node.all().stop_instance(stop("web", token, 0)).await.unwrap();
    node.emptied("web").await;
    until_so("its domain is gone", || domains().is_empty()).await;
}

async fn open_console(node: &Host, start: &StartInstance) -> Result<RunningExec, String> {
    let terminal = Some(("vt100".to_owned(), ExecWindow { columns: 80, rows: 24 }));
    let command = ExecCommand { words: DEFAULT_SHELL.map(str::to_owned).into(), terminal };
    node.all().exec_interface().start_exec(&start.id, command).await
}

async fn ask(console: &mut RunningExec, line: &str, answer: &str) {
    console.stdin.write_all(format!("{line}\n").as_bytes()).await.unwrap();
    let mut seen = String::new();
    let read = async {
        while !seen.contains(answer) {
            let Some(ExecEvent::Stdout(bytes)) = console.events.next().await else { break };
            seen += &String::from_utf8_lossy(&bytes);
        }
    };
    let _judged_below = timeout(PATIENCE, read).await;
    assert!(seen.contains(answer), "{answer} is not in {seen}");
}

/// A small file system, which only the test's own host sees.
struct SmallDisk(PathBuf);

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).status();
    }
}

#[tokio::test]
async fn an_overlay_becomes_a_disk_that_outlasts_its_token_its_image_and_a_full_host() {
    let test = "disks::an_overlay_becomes_a_disk_that_outlasts_its_token_its_image_and_a_full_host";
    if !inside_where(test, &OWN_ACCOUNT) {
        return;
    }
    let node = Host::new().await;
    // On a busy host, the starts together outlast the usual lease.
    node.guard().renew_lease(boot_now() + Millis(900_000), Some(MARGIN)).await.unwrap();
    let folder = SmallDisk(node.rig.layout.instance_dir(&slot("web")));
    fs::create_dir_all(&folder.0).unwrap();
    run("mount", &["-t", "tmpfs", "-o", "size=80m,mode=700", "small"], &folder.0);
    // Without a state folder, the machine has an overlay as under release 0.11. The count that it gets is 777.
    node.all().start_instance(guest("web", "1.3", "")).await.unwrap();
    power_off(&node, "1.4").await;
    run("qemu-io", &["-f", "qcow2", "-c", "write -P 0x37 0 3"], &node.overlays("web")[0]);

    let mut converting = with_kept_disk("1.5", json!({}));
    Arc::make_mut(&mut converting.spec).workload = guest("web", "1.5", "").spec.workload.clone();
    node.all().start_instance(converting).await.unwrap();
    let uuid = virsh(&["list", "--uuid"]);
    power_off(&node, "1.6").await;
    assert!(node.overlays("web").is_empty());

    fs::write(image(), vec![b'1'; 1 << 20]).unwrap();
    let more = json!({"vm_disk_size": 8, "vm_user_data": "for-the-user", "vm_network_config": "+network"});
    let start = with_kept_disk("1.7", more);
    node.all().start_instance(start.clone()).await.unwrap();
    let pid = node.running("web").await;
    node.says("web", "found 777\r").await;
    assert_eq!(virsh(&["list", "--uuid"]), uuid);
    let names_image =
        |note: &InstanceNote| matches!(note, InstanceNote::Unenforced(what) if what.starts_with("vm_image"));
    until("the other image is noticed", async || {
        node.instance("web").filter(|it| it.notes.iter().any(names_image))
    })
    .await;

    let mut console = open_console(&node, &start).await.unwrap();
    assert!(open_console(&node, &start).await.is_err(), "a console has one user");
    ask(&mut console, "cat /sys/block/vda/size", "answer: 16384").await;
    let read_seed = "mount -r -t iso9660 /dev/vdb /mnt; cat /mnt/user-data /mnt/network-config";
    ask(&mut console, read_seed, "answer: for-the-user+network").await;
    assert_eq!(
        run("blkid", &["-p", "-o", "value", "-s", "LABEL"], &folder.0.join("cloud-init.iso")),
        "CIDATA\n"
    );

    let filler = folder.0.join("filler");
    fs::File::create(&filler).unwrap().write_all(&vec![1; 80 << 20]).unwrap_err();
    let write =
        "dd if=/bin/busybox of=/dev/vda bs=4k seek=512 count=4 conv=fsync 2>/dev/null; echo status=$?";
    let make_room = async {
        until("the pause is named", async || node.instance("web").filter(|it| it.is_paused())).await;
        fs::remove_file(&filler).unwrap();
    };
    tokio::join!(ask(&mut console, write, "answer: status=0"), make_room);
    assert_eq!(node.running("web").await, pid);

    console.stdin.write_all(b"\x1d").await.unwrap();
    let rest: Vec<ExecEvent> = timeout(PATIENCE, console.events.collect()).await.unwrap();
    assert_eq!(rest.last(), Some(&ExecEvent::Ended(Ok(0))));

    power_off(&node, "1.8").await;
    fs::remove_file(folder.0.join("disk/disk.raw")).unwrap();
    let refusal = node.all().start_instance(with_kept_disk("1.9", json!({}))).await.unwrap_err().to_string();
    assert!(refusal.contains("disk.raw"), "a lost disk must not be replaced by the image: {refusal}");
}

#[tokio::test]
async fn a_disk_of_release_0_11_is_merged_only_with_its_own_image() {
    if !inside_where("disks::a_disk_of_release_0_11_is_merged_only_with_its_own_image", &OWN_ACCOUNT) {
        return;
    }
    let node = Host::new().await;
    node.guard().renew_lease(boot_now() + Millis(900_000), Some(MARGIN)).await.unwrap();
    let folder = node.rig.layout.instance_dir(&slot("web"));
    fs::create_dir_all(&folder).unwrap();
    // The image needs a file system that records when a file was created.
    let images = tempfile::tempdir_in("/var/tmp").unwrap();
    let base = images.path().join("base.img");
    let write_base = |byte: u8| fs::write(&base, vec![byte; 1 << 20]).unwrap();
    write_base(b'a');
    // These are the names and the command of that release, for a machine that arrived by a live migration.
    let arrived = folder.join("move-7.overlay.qcow2");
    run("qemu-img", &["create", "-q", "-f", "qcow2", "-F", "raw", "-b", base.to_str().unwrap()], &arrived);
    run("qemu-io", &["-f", "qcow2", "-c", "write -P 0x37 0 3"], &arrived);
    fs::hard_link(&arrived, folder.join("1.3.overlay.qcow2")).unwrap();
    let start = |token: &str| with_kept_disk(token, json!({"vm_image": base}));
    let assert_refused = async |token: &str, stop_token: &str| {
        let refusal = node.all().start_instance(start(token)).await.unwrap_err().to_string();
        assert!(refusal.contains("same-image") && !folder.join("disk/disk.raw").exists(), "{refusal}");
        power_off(&node, stop_token).await;
    };

    write_base(b'b');
    assert_refused("1.5", "1.6").await;
    fs::remove_file(&base).unwrap();
    write_base(b'c');
    fs::File::open(&base).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
    assert_refused("1.7", "1.8").await;

    write_base(b'a');
    fs::write(folder.join("disk/same-image"), "").unwrap();
    node.all().start_instance(start("1.9")).await.unwrap();
    power_off(&node, "1.10").await;
    let disk = fs::read(folder.join("disk/disk.raw")).unwrap();
    // The guest may have counted on.
    assert!(disk.starts_with(b"7") && disk.ends_with(b"aaa"));
    assert!(node.overlays("web").is_empty());
}

#[test]
fn the_program_starts_without_the_library() {
    let needed = run("readelf", &["--dynamic"], Path::new(env!("CARGO_BIN_EXE_quorate")));
    assert!(
        needed.contains("libc.so") && !needed.contains("libvirt"),
        "a call is missing in libvirt/library.rs: {needed}"
    );
}
