//! Leases and elections on troubled hosts. Slow disks are played by a library that delays the syncs of the nodes and their guards.

use std::process::Command;
use std::time::Duration;

use quorate_model::observation::STRAIN_WINDOW;
use quorate_rig::wait::{await_some, await_within};
use rustix::process::Signal;
use serde_json::Value;

use crate::cluster::rig::Cluster;

const SLOW_SYNCS: &str = "#include <sys/syscall.h>
#include <unistd.h>
static int delay(long call, int fd) {
    if (access(SWITCH, F_OK) == 0) usleep(1500000);
    return syscall(call, fd);
}
int fsync(int fd) { return delay(SYS_fsync, fd); }
int fdatasync(int fd) { return delay(SYS_fdatasync, fd); }
";

/// Forms a cluster with the default timings, and then makes each sync take 1.5 s.
fn form_with_slow_disks() -> Cluster {
    let mut cluster = Cluster::prepared(3);
    let [source, library, switch] = ["slow.c", "slow.so", "slow"].map(|name| cluster.dir.path().join(name));
    std::fs::write(&source, format!("#define SWITCH \"{}\"\n{SLOW_SYNCS}", switch.display())).unwrap();
    assert!(
        Command::new("cc")
            .args(["-shared", "-fPIC", "-o"])
            .args([&library, &source])
            .status()
            .unwrap()
            .success()
    );
    for at in 0..3 {
        cluster.members[at].wrapper = vec!["env".to_owned(), format!("LD_PRELOAD={}", library.display())];
        cluster.members[at].timing = "";
        cluster.append(at, "");
    }
    let cluster = cluster.form();
    std::fs::write(switch, "").unwrap();
    cluster
}

fn read_term_and_lease_epochs(cluster: &Cluster) -> (u64, [u64; 3]) {
    let status = await_some("the status is read", || cluster.json(0, &["status"]));
    let epoch =
        |of| await_some("the node is listed", || cluster.node(0, of))["lease_epoch"].as_u64().unwrap();
    (status["standing"]["term"].as_u64().unwrap(), [0, 1, 2].map(epoch))
}

#[test]
fn slow_syncs_cost_neither_a_lease_nor_the_leader() {
    let cluster = form_with_slow_disks();
    let before = read_term_and_lease_epochs(&cluster);
    let began = std::time::Instant::now();
    for at in [0, 1, 2, 0, 1, 2] {
        cluster.put(at, "key", "value");
    }
    assert!(began.elapsed().as_secs() >= 9, "the disks were not busy for longer than a lease");
    assert_eq!(read_term_and_lease_epochs(&cluster), before);
}

#[test]
fn elections_end_on_slow_disks_and_an_alert_names_the_disk() {
    let cluster = form_with_slow_disks();
    // The alert needs three elections within its window, and each transfer takes about ten syncs.
    await_within(Duration::from_millis(STRAIN_WINDOW.0) * 2, "the alert is raised", || {
        let node = cluster.node(0, 0)?;
        if node["host_alerts"].as_array().into_iter().flatten().any(|alert| alert["kind"] == "slow_disk") {
            return Ok(());
        }
        let next = &cluster.members[(cluster.leader(0)? + 1) % 3].name;
        let outcome = cluster.json(0, &["raft", "transfer", next]).map(drop);
        println!("transfer to {next}: {outcome:?}");
        Err(node.to_string())
    });
}

#[test]
fn the_doctor_notes_a_lease_that_would_not_outlast_the_leader() {
    let cluster = Cluster::formed(1);
    let remedy_after = |change| {
        cluster.done(0, &["settings", "set", change]);
        let report: Value =
            serde_json::from_slice(&cluster.run(0, &["doctor", "-o", "json"]).stdout).unwrap();
        let finding = report["items"].as_array().unwrap().iter().find(|it| it["about"] == "timings");
        finding.map(|it| it["remedy"].clone())
    };
    assert_eq!(remedy_after("timing.profile=wan"), None);
    assert_eq!(remedy_after("heartbeat.timeout=4s").unwrap(), "quorate settings set heartbeat.timeout=7s");
    assert_eq!(remedy_after("timing.profile=default"), None);
}

#[test]
fn a_leader_whose_quorum_returns_waits_a_whole_lease_for_the_other_nodes() {
    let cluster = Cluster::formed(3);
    let leader = await_some("a node leads", || cluster.leader(0));
    let [early, late] = [1, 2].map(|step| (leader + step) % 3);
    cluster.signal(early, Signal::STOP);
    cluster.signal(late, Signal::STOP);
    let lease = Duration::from_millis(2_500);
    std::thread::sleep(lease * 2);
    let returned = std::time::Instant::now();
    cluster.signal(early, Signal::CONT);
    await_some("the other node is lost", || {
        let node = cluster.node(leader, late)?;
        if node["state"] == "lost" { Ok(()) } else { Err(node.to_string()) }
    });
    let waited = returned.elapsed();
    cluster.signal(late, Signal::CONT);
    assert!(waited >= lease, "lost after {waited:?}");
}
