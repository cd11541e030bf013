//! Tests elections under partial partitions. As long as a majority hears and answers some node, such a node leads.

use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate_raft::{RaftIntervals, RaftRole};

use super::cluster::{Cluster, TIMING};

fn others(count: u64, of: u64) -> Vec<u64> {
    (1..=count).filter(|id| *id != of).collect()
}

/// Waits until one of these nodes accepts a write, prints how long that took, and returns the node's id.
fn works_again(cluster: &Cluster, through: &[u64], cut: &str) -> u64 {
    let began = Instant::now();
    let leader = cluster.wait("a write is accepted", |cluster| {
        through.iter().copied().find(|id| {
            let handle = cluster.nodes[id].handle();
            cluster.runtime.block_on(handle.propose(Bytes::from_static(b"after the cut"))).is_ok()
        })
    });
    eprintln!("{cut}: a write {} ms after the cut", began.elapsed().as_millis());
    leader
}

fn one_leader_is_left(cluster: &Cluster) {
    cluster.faults.heal();
    cluster.wait("one leader is left", |cluster| {
        let leaders = cluster.running().filter(|node| node.status().role == RaftRole::Leader).count();
        (leaders == 1).then_some(())
    });
}

#[test]
fn a_leader_whose_words_arrive_nowhere_is_replaced() {
    let cluster = Cluster::of(3);
    let old = cluster.leader();
    for other in others(3, old) {
        cluster.faults.cut_one_way(old, other);
    }
    works_again(&cluster, &others(3, old), "nothing leaves the leader");
    one_leader_is_left(&cluster);
}

#[test]
fn a_leader_that_nothing_reaches_is_replaced() {
    let cluster = Cluster::of(3);
    let old = cluster.leader();
    for other in others(3, old) {
        cluster.faults.cut_one_way(other, old);
    }
    works_again(&cluster, &others(3, old), "nothing reaches the leader");
    one_leader_is_left(&cluster);
}

#[test]
fn the_only_node_that_still_reaches_a_majority_comes_to_lead() {
    let cluster = Cluster::of(5);
    let old = cluster.leader();
    let hub = if old == 5 { 4 } else { 5 };
    // The other nodes hear only the hub. The old leader's heartbeats must not keep the hub from being elected.
    for one in others(5, hub) {
        for other in others(5, hub).into_iter().filter(|other| *other > one) {
            cluster.faults.cut(one, other);
        }
    }
    works_again(&cluster, &[hub], "all but the hub are cut from one another");
    assert_eq!(cluster.leader(), hub);
    one_leader_is_left(&cluster);
}

#[test]
fn a_leader_that_loses_one_of_its_followers_keeps_its_place_and_its_term() {
    let cluster = Cluster::of(3);
    let leader = cluster.leader();
    cluster.write("before");
    let term = cluster.nodes[&leader].status().term;
    let lonely = others(3, leader)[0];
    // The third node hears both. The follower that lost the leader keeps asking that node for its vote, in vain.
    cluster.faults.cut(leader, lonely);
    // The cut lasts long enough for the follower to ask several times.
    let began = Instant::now();
    while began.elapsed() < Duration::from_millis(TIMING.election_max_ms * 4) {
        assert_eq!(cluster.write("while cut"), leader);
    }
    let status = cluster.nodes[&leader].status();
    assert_eq!((status.role, status.term), (RaftRole::Leader, term));
    one_leader_is_left(&cluster);
    assert_eq!(cluster.leader(), leader);
}

#[test]
fn a_follower_that_gives_up_a_living_leader_does_not_depose_it() {
    let cluster = Cluster::of(3);
    let leader = cluster.write("before");
    let term = cluster.nodes[&leader].status().term;
    // The followers take turns, because a follower that has heard the leader again supports it.
    for mistaken in others(3, leader).repeat(2) {
        let node = &cluster.nodes[&mistaken];
        cluster.runtime.block_on(node.handle().give_up_leader(leader));
        // The test writes nothing here, because a follower whose log is behind would lose the vote anyway.
        let asked = quorate_host::system::boot_now();
        cluster.wait("the leader is heard again", |_| {
            node.status().leader_heard.filter(|heard| heard.0 > asked.0 + TIMING.heartbeat_ms)
        });
    }
    assert_eq!(cluster.write("after"), leader);
    assert_eq!(cluster.nodes[&leader].status().term, term);
}

#[test]
fn timed_answers_that_take_longer_than_a_heartbeat_interval_still_count() {
    let cluster = Cluster::of(3);
    let leader = cluster.leader();
    let term = cluster.nodes[&leader].status().term;
    *cluster.faults.round_trip.lock().unwrap() = Duration::from_millis(150);
    let began = Instant::now();
    while began.elapsed() < Duration::from_millis(TIMING.election_max_ms * 5) {
        assert_eq!(cluster.leader(), leader);
    }
    assert_eq!(cluster.nodes[&leader].status().term, term);
}

#[test]
fn changed_timings_apply_without_a_restart() {
    let mut cluster = Cluster::of(3);
    let old = cluster.write("before");
    for id in 1..=3 {
        cluster.has_applied(id, &["before".to_owned()]);
    }
    let term = cluster.nodes[&old].status().term;
    let patient = RaftIntervals { election_min_ms: 600_000, election_max_ms: 700_000, ..TIMING };
    cluster.running().for_each(|node| node.handle().set_timing(patient));
    cluster.kill(old);
    // With the former timings, there would be a new leader by now.
    std::thread::sleep(Duration::from_millis(TIMING.election_max_ms * 3));
    assert!(cluster.running().all(|node| node.status().term == term));
    cluster.running().for_each(|node| node.handle().set_timing(TIMING));
    assert_ne!(cluster.leader(), old);
}
