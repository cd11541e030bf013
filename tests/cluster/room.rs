//! Copies of state folders on real nodes: they go where there is room, never fill a disk, and leave nothing behind in
//! silence.

use std::fs::{self, Permissions};
use std::io::Write;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_rig::wait::await_some;
use quorate_state::plan_report::format_bytes;
use serde_json::{Value, json};

use crate::cluster::full_disk::Disk;
use crate::cluster::plans::{await_plan, fetch_plan, list_moves, list_steps};
use crate::cluster::rig::Cluster;

const MIB: u64 = 1 << 20;

/// Forms three nodes whose leases outlast the stalls of a busy machine.
fn form(cluster: Cluster) -> Cluster {
    fs::set_permissions(cluster.dir.path(), Permissions::from_mode(0o755)).unwrap();
    let cluster = cluster.form();
    cluster.await_success("settings set heartbeat.timeout=60s");
    cluster
}

/// Deploys `db` with these keys under `state`. It prefers n1, and then n2.
fn deploy_db(cluster: &Cluster, mut state: Value) {
    state["dir"] = json!("data");
    let spec = json!({"command": ["sleep", "999"], "user": "60001"});
    let placement = json!({"affinity": ["node == n1", "node != n3"]});
    let db = json!({"name": "db", "state": state, "spec": spec, "placement": placement, "stop": {"grace": "200ms"}});
    cluster.deploy(0, &db.to_string());
}

fn state_dir(cluster: &Cluster, at: usize) -> PathBuf {
    cluster.data(at).join("instances/db.0/data")
}

fn give_to_service(path: &Path) {
    std::os::unix::fs::lchown(path, Some(60_001), Some(60_001)).unwrap();
}

fn write_rows(path: &Path, mib: u64) {
    let mut file = fs::File::create(path).unwrap();
    give_to_service(path);
    let block = vec![7; MIB as usize];
    (0..mib).for_each(|_| file.write_all(&block).unwrap());
}

fn free_mib(path: &Path) -> u64 {
    let disk = rustix::fs::statvfs(path).unwrap();
    disk.f_bavail * disk.f_frsize / MIB
}

/// Runs `work`, and returns the least free space that the disk of `path` had meanwhile.
fn watch_free_mib(path: &Path, work: impl FnOnce() + Send) -> u64 {
    std::thread::scope(|scope| {
        let worker = scope.spawn(work);
        let mut least = u64::MAX;
        while !worker.is_finished() {
            least = least.min(free_mib(path));
            std::thread::sleep(Duration::from_millis(1));
        }
        least
    })
}

#[track_caller]
fn assert_would_move(cluster: &Cluster, line: &str, from: &str, to: &str) {
    let plan = fetch_plan(cluster, line).unwrap();
    assert_eq!(list_moves(&plan), [(from, to)], "{plan}");
}

/// Waits until the plan of a move to n2 counts with data of this size. A folder that is put aside there is another kind
/// of step.
#[track_caller]
fn await_planned_size(cluster: &Cluster, mib: u64) {
    let size = format!("({}", format_bytes(mib * MIB));
    await_plan(cluster, "migrate db/0 --to n2", |plan| {
        list_steps(plan, "other", "db/0").iter().any(|text| text.contains(&size))
    });
}

#[test]
fn root_copies_go_where_there_is_room_and_never_fill_a_small_disk() {
    // Of its 96 MiB, the node's own reserve takes 12, and copies have to leave a tenth free.
    let disk = Disk::new();
    let cluster = Cluster::prepared(3);
    disk.hold(&cluster.data(1));
    let cluster = form(cluster);
    let small = cluster.data(1);
    deploy_db(&cluster, json!({}));
    assert_eq!(cluster.running(0, "db", 1)[0]["node"], "n1");

    // A sparse file takes no room, however long it is.
    let sparse = state_dir(&cluster, 0).join("sparse");
    fs::File::create(&sparse).unwrap().set_len(500 * MIB).unwrap();
    give_to_service(&sparse);
    cluster.await_text("state db/0", &format_bytes(500 * MIB));
    assert_would_move(&cluster, "drain n1", "n1", "n2");
    fs::remove_file(&sparse).unwrap();

    // The folder outgrows its standby, which stops short of filling its disk, gives the space back and is replaced.
    deploy_db(&cluster, json!({"copies": 1, "every": "200ms", "pause": "10s", "max_loss": "5m"}));
    cluster.await_text("why db/0", "n2 keeps a standby copy of db/0");
    let free_before = free_mib(&small);
    let least = watch_free_mib(&small, || {
        write_rows(&state_dir(&cluster, 0).join("rows"), 100);
        cluster.await_text("why db/0", "n3 keeps a standby copy of db/0");
    });
    assert!(least >= 4, "{least} MiB were free");
    await_some("n2 gives the space back", || {
        let free = free_mib(&small);
        if free + 4 >= free_before { Ok(()) } else { Err(format!("{free} of {free_before} MiB")) }
    });
    cluster.await_text("why db/0", "n2 has no room for a standby copy of db/0");
    cluster.await_text("why db/0", "n2 has no room for the data of db/0");

    deploy_db(&cluster, json!({}));
    await_plan(&cluster, "drain n1", |plan| {
        let why = "n2 has no room for its data (the copy needs 10";
        list_moves(plan) == [("n1", "n3")]
            && list_steps(plan, "move", "db/0").iter().any(|text| text.contains(why))
    });
    cluster.expect_failure("migrate db/0 --to n2 --wait", "n2 cannot take db/0: no room for its data");
    let least = watch_free_mib(&small, || drop(cluster.expect_text("drain n1 --wait", "")));
    assert!(least + 8 >= free_before, "{least} MiB were free");
    assert_eq!(cluster.running(0, "db", 1)[0]["node"], "n3");

    // No report shows that n1 cannot store a copy, so the move finds out and goes on to n2, now that the data fit there.
    cluster.await_success("uncordon n1");
    let staging = cluster.data(0).join("staging");
    fs::remove_dir_all(&staging).unwrap();
    fs::write(&staging, "").unwrap();
    write_rows(&state_dir(&cluster, 2).join("rows"), 10);
    // Data of unknown size fit anywhere, and n3 may yet report the size that they had before.
    await_planned_size(&cluster, 10);
    assert_would_move(&cluster, "migrate db/0", "n3", "n1");
    cluster.expect_text("migrate db/0 --wait", "");
    assert_eq!(cluster.running(0, "db", 1)[0]["node"], "n2");
    assert_eq!(fs::metadata(state_dir(&cluster, 1).join("rows")).unwrap().len(), 10 * MIB);

    // Each move back to n2 puts its earlier folder aside. Those folders make way, or the third would not fit.
    fs::remove_file(&staging).unwrap();
    write_rows(&state_dir(&cluster, 1).join("rows"), 28);
    for _ in 0..2 {
        cluster.expect_text("migrate db/0 --to n1 --wait", "");
        await_planned_size(&cluster, 28);
        cluster.expect_text("migrate db/0 --to n2 --wait", "");
    }
    assert!(free_mib(&small) >= 9);

    // These data fit only once, so their return has to build on the folder that they leave on n2.
    write_rows(&state_dir(&cluster, 1).join("rows"), 40);
    cluster.expect_text("migrate db/0 --to n1 --wait", "");
    await_planned_size(&cluster, 40);
    cluster.expect_text("migrate db/0 --to n2 --wait", "");
    assert_eq!(fs::metadata(state_dir(&cluster, 1).join("rows")).unwrap().len(), 40 * MIB);
}

#[test]
fn root_what_cannot_move_is_named_and_never_left_behind() {
    quorate_rig::parts::require_root();
    let cluster = form(Cluster::prepared(3));
    deploy_db(&cluster, json!({}));
    let pid = cluster.running(0, "db", 1)[0]["pid"].clone();
    let data = state_dir(&cluster, 0).canonicalize().unwrap();
    let mail = cluster.dir.path().canonicalize().unwrap().join("mail");
    fs::create_dir(&mail).unwrap();
    fs::write(mail.join("1"), "precious").unwrap();
    for (name, target) in [("sh", "/bin/sh"), ("null", "/dev/null"), ("gone", "/nowhere")] {
        symlink(target, data.join(name)).unwrap();
    }
    symlink(&data, data.join("inside")).unwrap();

    // The link is younger than the node's last report, so the copy itself has to find it.
    symlink(&mail, data.join("mail")).unwrap();
    let link =
        format!("{}/mail is a link to {}, which a copy would leave behind", data.display(), mail.display());
    cluster.expect_failure("migrate db/0 --wait", &link);
    deploy_db(&cluster, json!({"copies": 1, "every": "200ms", "pause": "10s", "max_loss": "5m"}));
    cluster.await_text("alerts", &format!("is missing; copying fails: {link}"));
    fs::write(data.join("dump"), "of root").unwrap();
    let dump = format!("{}/dump belongs to account 0, not to 60001", data.display());
    cluster.await_text("why db/0", &format!("the data of db/0 cannot move: {dump}"));
    cluster.expect_text("why db", &format!("the data of db/0 cannot move: {link}"));
    for line in ["migrate db/0 --dry-run", "drain n1 --dry-run"] {
        let said = cluster.await_text(line, &link);
        assert!(said.contains("/dump"), "{said}");
        let plan = cluster.await_text(&format!("-o json {line}"), &link);
        assert!(!plan.contains("operation_done"), "{plan}");
    }
    cluster.expect_failure("drain n1 --wait", &link);
    assert_eq!(cluster.running(0, "db", 1)[0]["pid"], pid);

    // An operator who mends both and tries again at once is not refused for what the node saw before.
    deploy_db(&cluster, json!({"shared": [mail]}));
    give_to_service(&data.join("dump"));
    cluster.expect_text("drain n1 --wait", "");
    let moved = state_dir(&cluster, cluster.place(&cluster.running(0, "db", 1)[0]["node"]));
    assert_ne!(moved, state_dir(&cluster, 0));
    assert_eq!(fs::read_link(moved.join("mail")).unwrap(), mail);
}
