//! Leadership and membership, changed on request.

use std::collections::BTreeSet;
use std::process::Command;

use quorate_raft::{ChangeError, NotLeading, RaftRole};

use super::cluster::Cluster;

#[test]
fn leadership_is_handed_over_on_request() {
    let cluster = Cluster::of(3);
    let old = cluster.leader();
    let to = if old == 2 { 3 } else { 2 };
    cluster.write("before");
    let handle = cluster.nodes[&old].handle();
    cluster.runtime.block_on(handle.transfer_leader(to)).unwrap();
    assert_eq!(cluster.leader(), to);
    let again = cluster.runtime.block_on(handle.transfer_leader(old));
    assert!(matches!(again, Err(ChangeError::NotLeading(NotLeading::NotLeader { .. }))), "{again:?}");
    let nobody = cluster.runtime.block_on(cluster.nodes[&to].handle().transfer_leader(9));
    assert!(matches!(nobody, Err(ChangeError::Refused { .. })), "{nobody:?}");
}

#[test]
fn bootstrap_twice_changes_nothing() {
    let cluster = Cluster::of(3);
    cluster.write("before");
    let handle = cluster.nodes[&1].handle();
    cluster.runtime.block_on(handle.bootstrap(cluster.nodes[&1].endpoints())).unwrap();
    assert_eq!(cluster.nodes[&1].status().members.voters.len(), 3);
}

#[test]
fn a_learner_gets_the_log_without_a_vote_and_a_voter_can_step_back() {
    let mut cluster = Cluster::of(3);
    cluster.write("write");
    cluster.add(4);
    let leader = cluster.leader();
    let handle = cluster.nodes[&leader].handle();
    let endpoints = cluster.nodes[&4].endpoints();
    cluster.runtime.block_on(handle.add_learner(4, endpoints.clone())).unwrap();
    cluster.has_applied(4, &["write".to_owned()]);
    let status = cluster.wait("the learner shows and lags nothing", |cluster| {
        let status = cluster.nodes[&leader].status();
        (status.lag.get(&4) == Some(&0)).then_some(status)
    });
    assert_eq!(status.members.endpoints[&4], endpoints);
    assert!(status.members.learners.contains(&4) && !status.members.voters.contains(&4));
    assert_eq!(cluster.nodes[&4].status().role, RaftRole::Learner);

    let missing = cluster.runtime.block_on(handle.change_voters([1, 2, 3, 9].into()));
    assert!(matches!(missing, Err(ChangeError::Refused { .. })), "{missing:?}");

    let back = (1..=3).find(|id| *id != leader).unwrap();
    let voters = (1..=4).filter(|id| *id != back).collect();
    cluster.runtime.block_on(handle.change_voters(voters)).unwrap();
    cluster.wait("the voter became a learner", |cluster| {
        (cluster.nodes[&back].status().role == RaftRole::Learner).then_some(())
    });
}

#[test]
fn an_exchange_of_voters_that_its_leader_left_half_done_is_ended_by_the_next_one() {
    let mut cluster = Cluster::of(1);
    let first = cluster.nodes[&1].handle();
    for id in [2, 3] {
        cluster.add(id);
        let endpoints = cluster.nodes[&id].endpoints();
        cluster.runtime.block_on(first.add_learner(id, endpoints)).unwrap();
    }
    cluster.write("before");
    for id in [2, 3] {
        cluster.has_applied(id, &["before".to_owned()]);
        // The new voters store the entry that precedes the exchange and no later one, so the exchange cannot finish.
        cluster.faults.pass_one_membership(id);
    }
    let all = BTreeSet::from([1, 2, 3]);
    let wanted = all.clone();
    let handle = first.clone();
    cluster.runtime.spawn(async move { handle.change_voters(wanted).await });
    cluster.wait("the exchange has begun", |cluster| {
        cluster.nodes[&1].status().members.is_changing().then_some(())
    });
    (1..=3).rev().for_each(|id| cluster.kill(id));
    cluster.faults.heal();
    (1..=3).for_each(|id| cluster.start(id));
    let leader = cluster.leader();
    let left = cluster.nodes[&leader].status().members;
    assert!(left.is_changing(), "{left:?}");
    assert_eq!(left.deciding_voters(), &BTreeSet::from([1]), "the loss of node 1 would end the quorum");

    let handle = cluster.nodes[&leader].handle();
    cluster.runtime.block_on(handle.change_voters(all.clone())).unwrap();
    let ended = cluster.nodes[&leader].status().members;
    assert!(!ended.is_changing() && ended.deciding_voters() == &all, "{ended:?}");
}

/// A leader sends an entry before it has synced it. After a loss of power, it then needs a vote that the other node
/// refuses for its longer log. So that node has to campaign, although its own log no longer names it as a voter.
#[test]
fn two_nodes_find_a_leader_after_the_first_has_lost_the_entry_that_took_the_other_vote() {
    let mut cluster = Cluster::of(2);
    assert_eq!(cluster.write("before"), 1);
    let earlier = tempfile::tempdir().unwrap();
    let mut copy = Command::new("cp");
    assert!(
        copy.arg("-aT").arg(cluster.nodes[&1].dir.path()).arg(earlier.path()).status().unwrap().success()
    );

    let handle = cluster.nodes[&1].handle();
    cluster.runtime.block_on(handle.change_voters(BTreeSet::from([1]))).unwrap();
    cluster.wait("the second node has lost its vote", |cluster| {
        (cluster.nodes[&2].status().role == RaftRole::Learner).then_some(())
    });
    (1..=2).rev().for_each(|id| cluster.kill(id));
    cluster.nodes.get_mut(&1).unwrap().dir = earlier;

    cluster.start(1);
    let voters = cluster.wait("the first node has read its log", |cluster| {
        Some(cluster.nodes[&1].status().members.voters.len()).filter(|count| *count > 0)
    });
    assert_eq!(voters, 2);
    cluster.start(2);
    assert_eq!(cluster.write("after"), 2);
    (1..=2).for_each(|id| cluster.has_applied(id, &["before".to_owned(), "after".to_owned()]));
}

#[test]
fn the_only_vote_is_not_handed_to_a_node_that_has_just_died() {
    let mut cluster = Cluster::of(1);
    cluster.add(2);
    let handle = cluster.nodes[&1].handle();
    cluster.runtime.block_on(handle.add_learner(2, cluster.nodes[&2].endpoints())).unwrap();
    cluster.write("before");
    cluster.has_applied(2, &["before".to_owned()]);
    cluster.kill(2);
    let handed = cluster.runtime.block_on(handle.change_voters(BTreeSet::from([2])));
    assert!(matches!(handed, Err(ChangeError::Refused { .. })), "{handed:?}");
    cluster.write("after");
}
