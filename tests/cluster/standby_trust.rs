//! A source that goes back to a snapshot, and a standby copy that is suspect, on real nodes.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use quorate_host::copy_number::NUMBER_FILE;
use quorate_rig::wait::await_some;
use rustix::fs::{Mode, OFlags, open};
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::cluster::data::describe_data;
use crate::cluster::rig::{Cluster, send};

const N2: usize = 1;
const N3: usize = 2;

/// Starts `db/0` on n2, with its standby on n3. Each start writes the orders that it has found to [`list_starts`].
fn form_with_db(lease: &str) -> Cluster {
    let cluster = Cluster::formed(3);
    cluster.done(0, &["settings", "set", &format!("heartbeat.timeout={lease}")]);
    let script = r#"cd "$QUORATE_STATE_DIR"; touch archive; echo "$QUORATE_NODE:$(cat orders)" >>"$0"; exec sleep 999"#;
    let db = json!({
        "name": "db",
        "state": {"dir": "data", "copies": 1, "every": "200ms", "pause": "5s", "max_loss": "5m"},
        "spec": {"command": ["sh", "-c", script, cluster.data(0).with_file_name("starts")]},
        "placement": {"constraints": ["node != n1"]},
        "stop": {"grace": "200ms"},
    });
    cluster.done(0, &["cordon", "n3"]);
    cluster.deploy(0, &db.to_string());
    await_starts(&cluster, &["n2:"]);
    cluster.done(0, &["uncordon", "n3"]);
    cluster
}

fn list_starts(cluster: &Cluster) -> Vec<String> {
    let text = fs::read_to_string(cluster.data(0).with_file_name("starts")).unwrap_or_default();
    text.lines().map(str::to_owned).collect()
}

#[track_caller]
fn await_starts(cluster: &Cluster, wanted: &[&str]) {
    await_some("the instance has started", || {
        let starts = list_starts(cluster);
        if starts == wanted { Ok(()) } else { Err(format!("{starts:?}")) }
    });
}

fn instance_dir(cluster: &Cluster, at: usize) -> PathBuf {
    cluster.data(at).join("instances/db.0")
}

#[track_caller]
fn await_copy(cluster: &Cluster, kind: &str, orders: &str) -> PathBuf {
    await_some(&format!("a copy of the kind {kind} has the orders of {orders}"), || {
        let data = describe_data(cluster, "db/0");
        let copies = data["copies"].as_array().unwrap().iter().filter(|copy| copy["kind"] == kind);
        let mut paths = copies.filter_map(|copy| copy["path"].as_str().map(PathBuf::from));
        let found =
            paths.find(|path| fs::read_to_string(path.join("orders")).is_ok_and(|text| text == orders));
        found.ok_or_else(|| data.to_string())
    })
}

/// Returns the folder of the standby copy, once it has these orders.
#[track_caller]
fn write_orders(cluster: &Cluster, at: usize, orders: &str) -> PathBuf {
    fs::write(instance_dir(cluster, at).join("data/orders"), orders).unwrap();
    await_copy(cluster, "standby", orders)
}

/// Writes in place, because the snapshot of a disk keeps the inode numbers.
fn copy_files(from: &Path, to: &Path) {
    let copied =
        Command::new("cp").args(["--parents", NUMBER_FILE, "data/orders"]).arg(to).current_dir(from).status();
    assert!(copied.unwrap().success());
}

/// Takes a snapshot with the first orders, and has the second ones copied.
fn take_snapshot_between(cluster: &Cluster, at: usize, first: &str, second: &str) -> tempfile::TempDir {
    let snapshot = tempfile::tempdir().unwrap();
    write_orders(cluster, at, first);
    copy_files(&instance_dir(cluster, at), snapshot.path());
    write_orders(cluster, at, second);
    snapshot
}

fn find_pid(instances: &[Value]) -> u32 {
    u32::try_from(instances[0]["pid"].as_u64().unwrap()).unwrap()
}

#[test]
fn reverted_data_wait_for_a_choice_and_never_replace_the_newer_copy() {
    let mut cluster = form_with_db("60s");
    // The instance runs on through the revert, and the standby is down.
    let snapshot = take_snapshot_between(&cluster, N2, "Monday", "Tuesday");
    cluster.kill(N3);
    cluster.kill(N2);
    copy_files(snapshot.path(), &instance_dir(&cluster, N2));
    cluster.start(N2, &[]);
    cluster.await_text("why db/0", "waits for its data");
    cluster.start(N3, &[]);
    cluster.await_text("why db/0", "quorate state db/0 --use-copy n3");
    cluster.await_text("status", "quorate state db/0 --keep");
    await_copy(&cluster, "standby", "Tuesday");
    cluster.done(0, &["state", "db/0", "--use-copy", "n3", "--confirm", "db/0"]);
    await_starts(&cluster, &["n2:", "n3:Tuesday"]);
    assert_eq!(describe_data(&cluster, "db/0")["displaced"], json!([]));

    // This time the instance would restart in place.
    let snapshot = take_snapshot_between(&cluster, N3, "Wednesday", "Thursday");
    let pid = find_pid(&cluster.running(0, "db", 1));
    cluster.kill(N3);
    send(pid, Signal::KILL);
    copy_files(snapshot.path(), &instance_dir(&cluster, N3));
    cluster.start(N3, &[]);
    cluster.await_text("why db/0", "waits for its data");
    assert!(!cluster.run(0, &["migrate", "db/0", "--to", "n2", "--wait"]).status.success());
    assert_eq!(list_starts(&cluster), ["n2:", "n3:Tuesday"]);
    cluster.done(0, &["state", "db/0", "--keep"]);
    await_starts(&cluster, &["n2:", "n3:Tuesday", "n3:Wednesday"]);
    await_copy(&cluster, "standby", "Wednesday");
    await_copy(&cluster, "older", "Thursday");
}

#[test]
fn a_revert_that_a_restore_of_the_cluster_hides_is_shown_by_the_number_of_the_copy() {
    let mut cluster = form_with_db("60s");
    write_orders(&cluster, N2, "Sunday");
    let saved = cluster.dir.path().join("saved").display().to_string();
    cluster.done(0, &["snapshot", "save", &saved]);
    let snapshot = take_snapshot_between(&cluster, N2, "Monday", "Tuesday");
    for at in [N3, N2, 0] {
        cluster.kill(at);
    }
    copy_files(snapshot.path(), &instance_dir(&cluster, N2));
    let config = cluster.file(0).display().to_string();
    let reason = ["--confirm", "demo", "--reason", "the logs are lost"];
    cluster.json(0, &[&["snapshot", "restore", &saved, "--config", &config][..], &reason].concat()).unwrap();
    cluster.start(0, &[]);
    cluster.ready(0);
    for at in [N2, N3] {
        cluster.follow(at, "quorate join --rejoin", &cluster.new_token(0));
        cluster.start(at, &[]);
        cluster.ready(at);
    }
    // The instance has run on through the restore, so it is not stopped.
    cluster.await_text("alerts", "without the newer standby copy on n3");
    await_copy(&cluster, "standby", "Monday");
    await_copy(&cluster, "left_behind", "Tuesday");
    cluster.done(0, &["state", "db/0", "--use-copy", "n3", "--confirm", "db/0"]);
    await_starts(&cluster, &["n2:", "n3:Tuesday"]);
}

#[test]
fn a_suspect_copy_is_compared_in_full_and_only_an_operator_starts_on_one() {
    let mut cluster = form_with_db("8s");
    let miss_write = |cluster: &mut Cluster, file: &str| {
        cluster.kill(N2);
        fs::write(cluster.data(N2).join("missed-write"), file).unwrap();
        cluster.start(N2, &[]);
    };
    // Only a comparison in full replaces a link that has not changed.
    std::os::unix::fs::symlink("archive", instance_dir(&cluster, N2).join("data/latest")).unwrap();
    let path = write_orders(&cluster, N2, "Monday").join("latest");
    let link = await_some("the copy has the link", || {
        open(&path, OFlags::PATH | OFlags::NOFOLLOW, Mode::empty())
            .map(File::from)
            .map_err(|error| error.to_string())
    });
    miss_write(&mut cluster, "archive");
    cluster.await_text("events", "n3 has a sound standby copy of db/0 again");
    assert_eq!(link.metadata().unwrap().nlink(), 0, "the suspect manifest was trusted");
    cluster.await_armed(N2);
    cluster.await_text("what-if n2", "on its standby copy");

    // A link to data outside the folder makes every further copy fail.
    std::os::unix::fs::symlink(cluster.data(0), instance_dir(&cluster, N2).join("data/link")).unwrap();
    miss_write(&mut cluster, "orders");
    cluster.await_text("alerts", "the standby copy of db/0 on n3 is suspect");
    cluster.await_text("what-if n2", "waits for its data");
    cluster.await_armed(N2);
    cluster.kill(N2);
    cluster.await_text("why db/0", "The standby copy on n3 is suspect");
    cluster.await_text("alerts", "missed a write to orders; it was the source of the standby copies of db/0");
    cluster.await_text("state db/0", "possibly damaged standby copy on n3");
    cluster.done(0, &["state", "db/0", "--use-copy", "n3", "--confirm", "db/0"]);
    assert_eq!(
        await_some("it runs on n3", || list_starts(&cluster)
            .pop()
            .filter(|last| last.starts_with("n3"))
            .ok_or_else(String::new)),
        "n3:Monday"
    );
}
