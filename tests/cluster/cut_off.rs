//! What real nodes stop when they are cut off: by default only what could run twice, and nothing with
//! `split_brain.autonomous_shutdown: off`.

use std::time::{Duration, Instant};

use quorate_rig::wait::await_some;
use rustix::process::Signal;

use crate::cluster::rig::{Cluster, never_twice, runs, send, workload};

fn pid_of(cluster: &Cluster, at: usize, service: &str) -> u64 {
    cluster.running(at, service, 1)[0]["pid"].as_u64().unwrap()
}

/// Waits until State shows a node as armed, or as unarmed because of the setting. Only an armed node's
/// guard enforces deadlines.
fn armed(cluster: &Cluster, of: usize, wanted: bool) {
    await_some("the node says what its guard does", || {
        let node = cluster.node(0, of)?;
        let off =
            node["unarmed"]["why"].as_str().is_some_and(|why| why.contains("autonomous_shutdown is off"));
        if node["armed"] == wanted && off != wanted { Ok(()) } else { Err(node.to_string()) }
    });
}

/// Waits for a line in the log of a node's guard.
fn guard_says(cluster: &Cluster, of: usize, line: &str) {
    let log = cluster.data(of).join("guard/guard.log");
    await_some("the guard was told", || {
        let text = std::fs::read_to_string(&log).unwrap_or_default();
        if text.contains(line) { Ok(()) } else { Err(text) }
    });
}

#[test]
fn a_node_that_is_cut_off_stops_nothing_where_that_is_switched_off() {
    let cluster = Cluster::prepared(3).apart(&["a"]).form();
    let record = cluster.dir.path().join("record");
    let more = "exclusive: true\npriority: low\nplacement: {constraints: [node == n3]}";
    cluster.deploy(0, &workload("solo", more, &record));
    let pid = pid_of(&cluster, 0, "solo");
    let is_armed = cluster.node(0, 2).unwrap()["armed"] == true;
    cluster.done(0, &["settings", "set", "split_brain.autonomous_shutdown=off"]);
    armed(&cluster, 2, false);
    guard_says(&cluster, 2, "everything runs on when the lease ends");

    cluster.net().cut_off(&[2]);
    await_some("it is lost", || {
        let node = cluster.node(0, 2)?;
        if node["state"] == "lost" { Ok(()) } else { Err(node.to_string()) }
    });
    // This is twice as long as a lease, the grace period and all margins together.
    let cut = Instant::now();
    while cut.elapsed() < Duration::from_secs(12) {
        assert!(runs(pid), "it was stopped {:?} after its node was lost", cut.elapsed());
        std::thread::sleep(Duration::from_millis(100));
    }
    let why = cluster.run(0, &["why", "solo/0"]);
    let why = String::from_utf8_lossy(&why.stdout);
    assert!(why.contains("autonomous_shutdown is off"), "{why}");
    let alone = cluster.json(2, &["status", "--local"]).unwrap();
    assert!(alone["countdowns"].to_string().contains("KEEPS RUNNING"), "{alone}");

    cluster.net().heal();
    await_some("it is back with what it ran", || {
        let rows = cluster.instances(0, "solo")?;
        let same = rows.len() == 1 && rows[0]["state"] == "running" && rows[0]["pid"] == pid;
        if same && cluster.is_ready(2) { Ok(()) } else { Err(format!("{rows:?}")) }
    });
    never_twice(&record);

    // With the setting on again, the node stops the instance by itself.
    cluster.done(0, &["settings", "set", "split_brain.autonomous_shutdown=on"]);
    if is_armed {
        armed(&cluster, 2, true);
    }
    guard_says(&cluster, 2, "deadlines are held again");
    cluster.net().cut_off(&[2]);
    await_some("it stops as its lease ends", || if runs(pid) { Err(pid.to_string()) } else { Ok(()) });
    cluster.net().heal();
    cluster.running(0, "solo", 1);
    never_twice(&record);
}

#[test]
fn a_node_that_is_cut_off_stops_only_what_could_run_twice() {
    let cluster = Cluster::prepared(3).apart(&["a"]).form();
    let preferred = "placement: {affinity: [node == n3]}";
    let services = [
        ("web", format!("exclusive: false\n{preferred}")),
        ("store", format!("state: data\n{preferred}")),
        ("pinned", "placement: {constraints: [node == n3]}".to_owned()),
        ("plain", preferred.to_owned()),
    ];
    let record = |name: &str| cluster.dir.path().join(name);
    // On a busy machine, n3 may be in doubt at the moment of a placement.
    ["n1", "n2"].into_iter().for_each(|node| cluster.done(0, &["cordon", node]));
    let [web, store, pinned, plain] = services.map(|(name, keys)| {
        cluster.deploy(0, &workload(name, &keys, &record(name)));
        pid_of(&cluster, 2, name)
    });
    ["n1", "n2"].into_iter().for_each(|node| cluster.done(0, &["uncordon", node]));

    cluster.net().cut_off(&[2]);
    await_some(
        "the one that may fail over stops",
        || if runs(plain) { Err(plain.to_string()) } else { Ok(()) },
    );
    await_some("the one that is not exclusive is replaced", || {
        let rows = cluster.instances(0, "web")?;
        let is_replaced = rows.iter().any(|row| row["node"] != "n3" && row["state"] == "running");
        if is_replaced { Ok(()) } else { Err(format!("{rows:?}")) }
    });
    assert_eq!([web, store, pinned].map(runs), [true; 3]);
    let alone = cluster.json(2, &["status", "--local"]).unwrap();
    assert_eq!(alone["countdowns"].to_string().matches("KEEPS RUNNING").count(), 3, "{alone}");
    send(u32::try_from(pinned).unwrap(), Signal::KILL);
    await_some("a crashed one restarts without a lease", || {
        let lines = crate::cluster::rig::record(&record("pinned"));
        if lines.iter().any(|line| u64::from(line.pid) != pinned) {
            Ok(())
        } else {
            Err(format!("{lines:?}"))
        }
    });

    cluster.net().heal();
    for (name, pid) in [("web", web), ("store", store)] {
        await_some("only the first process is left", || {
            let rows = cluster.instances(0, name)?;
            let is_same = rows.len() == 1 && rows[0]["state"] == "running" && rows[0]["pid"] == pid;
            if is_same { Ok(()) } else { Err(format!("{rows:?}")) }
        });
    }
    never_twice(&record("plain"));
}
