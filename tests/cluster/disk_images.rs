//! Hosts whose disk is not what it was: cloned, reverted to a snapshot, or not mounted. And a host whose clock is wrong.

use std::fs;
use std::path::Path;
use std::process::Command;

use quorate_rig::parts::{require_faketime, require_root};
use quorate_rig::wait::await_some;
use rustix::process::Signal;
use serde_json::Value;

use crate::cluster::rig::{Cluster, free_ports, never_twice, runs, send, workload};

/// Waits until node `at` lists the alert with this key, and returns its text.
#[track_caller]
fn await_alert(cluster: &Cluster, at: usize, key: &str) -> String {
    await_some(&format!("the alert {key}"), || {
        let alerts = list_alerts(cluster, at)?;
        let found = alerts.iter().find(|alert| alert["key"] == key).and_then(|alert| alert["text"].as_str());
        found.map(str::to_owned).ok_or_else(|| format!("{alerts:?}"))
    })
}

fn list_alerts(cluster: &Cluster, at: usize) -> Result<Vec<Value>, String> {
    let output = cluster.run(at, &["-o", "json", "alerts"]);
    let alerts: Value = serde_json::from_slice(&output.stdout).map_err(|_| format!("{output:?}"))?;
    alerts["items"].as_array().cloned().ok_or_else(|| alerts.to_string())
}

#[track_caller]
fn await_node(cluster: &Cluster, at: usize, of: usize, what: &str, holds: impl Fn(&Value) -> bool) {
    await_some(what, || {
        cluster.node(at, of).and_then(|node| if holds(&node) { Ok(()) } else { Err(node.to_string()) })
    });
}

fn copy_folder(from: &Path, to: &Path) {
    assert!(Command::new("cp").arg("-a").arg(from).arg(to).status().unwrap().success());
}

/// Makes a node start in a boot of its own, on hardware with this UUID if one is given.
fn boot_anew(cluster: &mut Cluster, at: usize, boot: &str, uuid: Option<&str>) {
    let file = cluster.dir.path().join(boot);
    fs::write(&file, format!("{boot}\n")).unwrap();
    let mut script = format!("mount --bind {} /proc/sys/kernel/random/boot_id && ", file.display());
    script += "mount -t tmpfs none /sys/class && ";
    if let Some(uuid) = uuid {
        script += &format!("mkdir -p /sys/class/dmi/id && echo {uuid} >/sys/class/dmi/id/product_uuid && ");
    }
    script += "exec \"$0\" \"$@\"";
    cluster.members[at].wrapper = ["unshare", "--mount", "sh", "-c", &script].map(str::to_owned).into();
}

/// Returns three running nodes, and a fourth place in which `start` boots a clone of n3 at another address.
fn with_clone_of_n3(uuids: [Option<&str>; 2]) -> Cluster {
    require_root();
    let mut cluster = Cluster::prepared(4);
    let clone = cluster.members.pop().unwrap();
    boot_anew(&mut cluster, 2, "boot-of-the-original", uuids[0]);
    let mut cluster = cluster.form();
    cluster.members.push(clone);
    cluster.kill(2);
    copy_folder(&cluster.data(2), &cluster.data(3));
    cluster.start(2, &[]);
    cluster.ready(2);
    // A copy of a whole disk keeps the inode by which a copied folder is recognised.
    let file = cluster.data(3).join("identity");
    let mut identity: Value = serde_json::from_slice(&fs::read(&file).unwrap()).unwrap();
    identity["folder"] = Value::Null;
    fs::write(&file, identity.to_string()).unwrap();
    let config = fs::read_to_string(cluster.file(3)).unwrap();
    fs::write(cluster.file(3), config.replace("node_id: n4", "node_id: n3")).unwrap();
    boot_anew(&mut cluster, 3, "boot-of-the-clone", uuids[1]);
    cluster
}

#[test]
fn root_a_clone_is_an_alert_and_no_reboot_even_under_the_next_leader() {
    let mut cluster = with_clone_of_n3([None, None]);
    let record = cluster.dir.path().join("record");
    let keys = "priority: critical\nplacement: {affinity: [{constraint: node == n3, weight: 100}]}";
    cluster.deploy(0, &workload("db", keys, &record));
    let instance = cluster.running(0, "db", 1).remove(0);
    assert_eq!(instance["node"], "n3");
    cluster.start(3, &[]);
    let alert = await_alert(&cluster, 1, "node/n3/clone");
    assert!(
        alert.contains(&cluster.members[2].bind()) && alert.contains(&cluster.members[3].bind()),
        "{alert}"
    );
    let refused = cluster.json(0, &["attest", "n3", "--dead", "--reason", "a mistake"]).unwrap_err();
    assert!(refused.contains("has not been silent"), "{refused}");

    cluster.kill(2);
    await_node(&cluster, 0, 2, "n3 is lost", |node| node["state"] == "lost");
    let next_leader = 1 - await_some("a leader", || cluster.leader(0));
    cluster.done(0, &["raft", "transfer", &cluster.members[next_leader].name.clone()]);
    let count_refusals = || {
        let log = fs::read_to_string(cluster.data(3).join("quorate.log")).unwrap();
        log.matches("may be a clone").count()
    };
    // The clone asks both other nodes, so up to two refusals of the earlier leader may still be on their way.
    let before = count_refusals();
    await_some("the next leader refuses the clone", || {
        if count_refusals() > before + 2 { Ok(()) } else { Err("not yet".to_owned()) }
    });
    let node = cluster.node(0, 2).unwrap();
    assert_eq!(
        (&node["boot_id"], &node["segments"][0]["port"]),
        (&"boot-of-the-original".into(), &cluster.members[2].bind.into())
    );

    cluster.kill(3);
    cluster.start(2, &[]);
    await_some("the alert ends by itself", || {
        let alerts = list_alerts(&cluster, 0)?;
        if alerts.is_empty() { Ok(()) } else { Err(format!("{alerts:?}")) }
    });
    assert_eq!(cluster.running(0, "db", 1)[0]["pid"], instance["pid"]);
    never_twice(&record);
}

#[test]
fn root_other_hardware_waits_for_an_attestation_and_a_reboot_at_a_new_address_does_not() {
    let [first, second] = ["11111111-2222-3333-4444-555555555555", "11111111-2222-3333-4444-666666666666"];
    let mut cluster = with_clone_of_n3([Some(first), Some(second)]);
    cluster.kill(2);
    cluster.start(3, &[]);
    let alert = await_alert(&cluster, 0, "node/n3/clone");
    assert!(alert.contains("other hardware"), "{alert}");
    cluster.done(0, &["attest", "n3", "--dead", "--reason", "its disk was moved"]);
    cluster.ready(3);
    await_node(&cluster, 0, 2, "n3 is armed on its new host", |node| node["armed"] == true);

    cluster.kill(3);
    let port = free_ports(1)[0];
    let config = fs::read_to_string(cluster.file(3)).unwrap();
    fs::write(cluster.file(3), config.replace(&cluster.members[3].bind(), &format!("127.0.0.1:{port}")))
        .unwrap();
    boot_anew(&mut cluster, 3, "next-boot", Some(second));
    cluster.start(3, &[]);
    cluster.ready(3);
    // The original may have stored entries after its disk was copied. The alert of a reverted log is then right.
    await_node(&cluster, 0, 2, "n3 has its new boot and address, and is no clone", |node| {
        let is_clone =
            node["host_alerts"].as_array().into_iter().flatten().any(|alert| alert["kind"] == "clone");
        node["boot_id"] == "next-boot" && node["segments"][0]["port"] == port && !is_clone
    });
}

#[test]
fn a_voter_whose_log_was_reverted_catches_up_under_the_same_leader_and_leaves_only_a_note() {
    let mut cluster = Cluster::formed(3);
    let leader = await_some("a leader", || cluster.leader(0));
    let [reverted, other] = [(leader + 1) % 3, (leader + 2) % 3];
    let (log, image) = (cluster.data(reverted).join("raft"), cluster.dir.path().join("image"));
    cluster.kill(reverted);
    copy_folder(&log, &image);
    cluster.start(reverted, &[]);
    for number in 0..5 {
        cluster.put(leader, "key", &number.to_string());
    }
    assert_eq!(cluster.get(reverted, "key"), "4");
    cluster.kill(reverted);
    fs::remove_dir_all(&log).unwrap();
    fs::rename(&image, &log).unwrap();
    cluster.start(reverted, &[]);
    let name = cluster.members[reverted].name.clone();
    await_some("the revert is noted", || {
        let why = cluster.json(other, &["why", &name])?.to_string();
        if why.contains("It has caught up, and counts again") { Ok(()) } else { Err(why) }
    });
    let alerts = list_alerts(&cluster, other).unwrap();
    let key = format!("node/{name}/log");
    assert!(alerts.iter().all(|alert| alert["key"] != key), "{alerts:?}");
    assert_eq!(cluster.get(reverted, "key"), "4");
    let why = cluster.json(leader, &["why", &name]).unwrap().to_string();
    assert!(why.contains("reverted to a snapshot"), "{why}");
    cluster.kill(other);
    cluster.put(leader, "key", "with the reverted voter");
}

#[test]
fn a_node_with_a_new_data_directory_at_another_path_waits_for_the_instances_of_the_old_one() {
    let mut cluster = Cluster::prepared(4);
    let newcomer = cluster.members.pop().unwrap();
    let mut cluster = cluster.form();
    cluster.members.push(newcomer);
    let config = fs::read_to_string(cluster.file(3)).unwrap();
    fs::write(cluster.file(3), config.replace("node_id: n4", "node_id: n3")).unwrap();
    let record = cluster.dir.path().join("record");
    let keys = "priority: critical\nplacement: {constraints: [node == n3]}";
    cluster.deploy(0, &workload("db", keys, &record));
    let old = cluster.running(0, "db", 1)[0]["pid"].as_u64().unwrap();

    cluster.kill(2);
    await_node(&cluster, 0, 2, "n3 is lost", |node| node["state"] == "lost");
    cluster.join(3);
    await_some("the newcomer is told why it waits", || {
        let said = fs::read_to_string(cluster.dir.path().join("n4.err")).unwrap();
        if said.contains("db/0 may still run on this host") { Ok(()) } else { Err(said) }
    });

    assert!(runs(old));
    send(old.try_into().unwrap(), Signal::KILL);
    cluster.done(0, &["attest", "n3", "--dead", "--reason", "its instance was ended by hand"]);
    await_some("the instance starts under the new directory", || {
        let pid = cluster.instances(0, "db")?.first().and_then(|instance| instance["pid"].as_u64());
        pid.filter(|pid| *pid != old).ok_or_else(|| format!("{pid:?}"))
    });
    never_twice(&record);
}

#[test]
fn a_missing_data_directory_makes_no_second_cluster_unless_that_is_asked_for() {
    let mut cluster = Cluster::formed(3);
    cluster.kill(0);
    fs::rename(cluster.data(0), cluster.dir.path().join("unmounted")).unwrap();
    cluster.start(0, &[]);
    let (code, said) = cluster.ended(0);
    assert!(code != 0 && said.contains("probably not mounted"), "{code}: {said}");
    assert!(!cluster.data(0).exists(), "nothing is written below the mount");

    let (_, mark) = said.trim().split_once("first run: rm ").unwrap();
    fs::remove_file(mark).unwrap();
    cluster.start(0, &[]);
    cluster.ready(0);
    let alert = await_alert(&cluster, 1, "node/n1/address");
    assert!(alert.contains("Another cluster") && alert.contains(&cluster.members[0].bind()), "{alert}");
}

#[test]
fn faketime_a_leader_with_a_wrong_clock_is_an_alert_and_ends_no_hold_and_no_token() {
    let mut cluster = Cluster::prepared(3);
    let shift = cluster.dir.path().join("shift");
    let set_clock = |to: &str| {
        fs::write(shift.with_extension("new"), to).unwrap();
        fs::rename(shift.with_extension("new"), &shift).unwrap();
    };
    set_clock("+0s");
    cluster.members[0].wrapper = vec![
        "env".to_owned(),
        format!("LD_PRELOAD={}", require_faketime().display()),
        format!("FAKETIME_TIMESTAMP_FILE={}", shift.display()),
        "FAKETIME_NO_CACHE=1".to_owned(),
        "FAKETIME_DONT_FAKE_MONOTONIC=1".to_owned(),
        "FAKETIME_FORCE_MONOTONIC_FIX=0".to_owned(),
        "FAKETIME_DISABLE_SHM=1".to_owned(),
    ];
    let cluster = cluster.form();
    cluster.done(0, &["raft", "transfer", "n1"]);
    cluster
        .deploy(1, "name: db\nplacement: {constraints: [node == n2]}\nspec: {command: [sleep, \"999\"]}\n");
    cluster.done(1, &["hold", "db", "--for", "2h"]);
    cluster.done(1, &["token", "create", "earlier", "--role", "viewer", "--for", "90d"]);

    set_clock("+20s");
    assert!(await_alert(&cluster, 1, "node/n1/clock").contains(" ahead of"));
    set_clock("+365d");
    await_some("the alert names the year", || {
        let alert = await_alert(&cluster, 1, "node/n1/clock");
        if alert.contains("365 d ahead") { Ok(()) } else { Err(alert) }
    });
    cluster.done(0, &["token", "create", "later", "--role", "viewer", "--for", "1h"]);
    let tokens = cluster.json(0, &["token", "list"]).unwrap();
    let tokens = tokens["items"].as_array().unwrap();
    let token = |name: &str| {
        tokens.iter().find(|token| token["name"] == name).unwrap_or_else(|| panic!("{tokens:?}"))
    };
    assert_eq!(token("earlier")["ended"], false, "{tokens:?}");
    let end = |name: &str| token(name)["ends_at"].as_u64().unwrap_or_else(|| panic!("{tokens:?}"));
    assert!(end("later") < end("earlier"), "{tokens:?}");
    let refused = cluster.json(1, &["restart", "db"]).unwrap_err();
    assert!(refused.contains("held"), "{refused}");
}
