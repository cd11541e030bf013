//! Snapshots that nodes save on a schedule.

use std::fs;

use quorate_rig::wait::await_some;

use crate::cluster::rig::Cluster;
use crate::cluster::rollouts::{assert_prints, run_line};

#[test]
fn backups_are_kept_and_shipped_their_failures_are_told_and_one_of_them_restores_the_cluster() {
    let cluster = Cluster::prepared(3);
    let [folder, shipped] = ["folder", "shipped"].map(|name| cluster.dir.path().join(name));
    let ship = format!(
        "backup: {{every: 1s, command: [sh, -c, 'cp \"$QUORATE_BACKUP\" {}/']}}\n",
        shipped.display()
    );
    let mut cluster = cluster
        .also(0, &format!("backup: {{every: 1s, keep: 2, dir: {}}}\n", folder.display()))
        .also(2, &ship)
        .form();
    await_some("both failures are told", || {
        let (_, text) = run_line(&cluster, "status");
        let is_told = text.contains("backup of n1 failed: the folder")
            && text.contains("backup of n3 failed: sh failed");
        if is_told && !text.contains("verified") { Ok(()) } else { Err(text) }
    });
    cluster.put(0, "key", "saved");
    [&folder, &shipped].into_iter().for_each(|dir| fs::create_dir(dir).unwrap());
    fs::write(folder.join("by-hand.snapshot"), "of somebody else").unwrap();
    let mut saved = std::collections::BTreeSet::new();
    await_some("both work, and the oldest has made room", || {
        let rows = cluster.json(1, &["backups"])?["items"].clone();
        saved.extend(rows[0]["newest"]["file"].as_str().map(str::to_owned));
        let is_pruned = saved.len() > 3 && fs::read_dir(&folder).unwrap().count() == 3;
        if is_pruned && rows[1]["trouble"].is_null() { Ok(()) } else { Err(rows.to_string()) }
    });
    assert_prints(&cluster, "status", 0, "the newest verified backup is");
    let file =
        shipped.join(cluster.json(1, &["backups"]).unwrap()["items"][1]["newest"]["file"].as_str().unwrap());
    (0..3).for_each(|at| cluster.kill(at));

    assert_prints(&cluster, &format!("snapshot verify {}", file.display()), 0, "it can be restored");
    assert_prints(
        &cluster,
        &format!("snapshot verify {}/by-hand.snapshot", folder.display()),
        1,
        "no snapshot",
    );
    let restore = format!(
        "snapshot restore {} --config {} --confirm demo --reason drill",
        file.display(),
        cluster.file(1).display()
    );
    assert_eq!(run_line(&cluster, &restore).0, 0);
    cluster.start(1, &[]);
    assert_eq!(cluster.get(1, "key"), "saved");
}
