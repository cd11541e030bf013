//! The locks that restic keeps in a repository.

use std::fs;
use std::path::Path;

use quorate_rig::wait::await_some;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;

use super::{await_first_backup, deploy_notes, put_secret};
use crate::cluster::rig::Cluster;

fn count_locks(repository: &Path) -> usize {
    let locks = fs::read_dir(repository.join("locks")).unwrap().flatten();
    locks.filter(|lock| !lock.file_name().to_string_lossy().contains("-tmp-")).count()
}

/// The child of the node that removes backups.
fn find_removal(node: u32) -> Option<Pid> {
    let threads = fs::read_dir(format!("/proc/{node}/task")).ok()?.flatten();
    let children =
        String::from_iter(threads.flat_map(|thread| fs::read_to_string(thread.path().join("children"))));
    let pid = children.split_whitespace().find(|pid| {
        let words = fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        matches!(words.split('\0').nth(1), Some("forget" | "prune"))
    })?;
    Pid::from_raw(pid.parse().ok()?)
}

/// Another host would have to wait 30 minutes for its next backup.
#[test]
fn a_node_that_stops_during_a_removal_leaves_no_lock() {
    let storage = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::formed(1);
    put_secret(&cluster);
    deploy_notes(&cluster, "db", &json!({"repository": storage.path(), "schedule": "@every 1s", "keep": 1}));
    await_first_backup(&cluster, "db/0");
    let repository = storage.path().join("db.0");
    await_some("a removal stands still with its lock", || {
        let removal = find_removal(cluster.pid(0)).ok_or("no removal runs")?;
        kill_process(removal, Signal::STOP).map_err(|error| error.to_string())?;
        if count_locks(&repository) == 1 && find_removal(cluster.pid(0)) == Some(removal) {
            return Ok(());
        }
        let _it_may_have_ended = kill_process(removal, Signal::CONT);
        Err("the removal has no lock".to_owned())
    });

    cluster.signal(0, Signal::TERM);
    assert_eq!(cluster.ended(0).0, 0);
    assert_eq!(count_locks(&repository), 0);
}
