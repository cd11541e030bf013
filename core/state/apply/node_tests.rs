//! Tests the conditions and limits under which a node is admitted, changed, allowed to rejoin and removed.

use quorate_formats::stored::Stored;
use quorate_model::ids::{BootId, DiskId, Epoch, LeaseEpoch, MachineId, RaftId, Revision};
use quorate_model::level::FeatureLevel;
use quorate_model::units::Millis;

use super::limits;
use super::testkit::{Cluster, admission, facts, node, slot};
use crate::command::{Command, NodeAdmission, NodeFacts, OperationStep};
use crate::{CellPromise, Claim, Reply, codec};

#[test]
fn a_node_has_to_name_its_disk_its_machine_and_its_boot() {
    let mut c = Cluster::of(&[]);
    for nameless in [
        NodeAdmission { disk: DiskId(String::new()), ..admission("n1") },
        NodeAdmission { machine: MachineId(String::new()), ..admission("n1") },
        NodeAdmission { boot: BootId(String::new()), ..admission("n1") },
    ] {
        assert!(c.refused(Command::AdmitNode(nameless)).contains("does not say"));
    }
}

#[test]
fn facts_may_reach_their_limits_but_not_pass_them() {
    let mut c = Cluster::of(&["n1"]);
    let methods = |count| NodeFacts { fencing: vec![facts("n1").fencing.remove(0); count], ..facts("n1") };
    c.ok(Command::UpdateNode(methods(limits::FENCE_METHODS)));
    assert!(c.refused(Command::UpdateNode(methods(limits::FENCE_METHODS + 1))).contains("fencing methods"));
    let padded = |bytes| NodeFacts { api_address: "a".repeat(bytes), ..facts("n1") };
    let overhead = codec::encode(&Stored(&padded(limits::FACTS_BYTES))).len() - limits::FACTS_BYTES;
    let room = limits::FACTS_BYTES - overhead;
    c.ok(Command::UpdateNode(padded(room)));
    assert!(c.refused(Command::UpdateNode(padded(room + 1))).contains("bytes of labels"));
}

#[test]
fn a_known_node_changes_its_weight_or_becomes_a_witness_if_it_holds_nothing() {
    let (mut c, _) = Cluster::with_claim();
    c.ok(Command::AdmitNode(admission("n1")));
    let witness = NodeAdmission { witness: true, ..admission("n1") };
    assert!(c.refused(Command::AdmitNode(witness)).contains("still holds instances"));
    for (witness, weight, is_changed) in [(false, 1, false), (false, 5, true), (true, 5, true)] {
        c.ok(Command::AdmitNode(NodeAdmission { witness, weight, ..admission("n2") }));
        let record = c.state.nodes.get(&node("n2")).unwrap();
        assert_eq!((record.witness, record.weight), (witness, weight));
        assert_eq!(record.changed == c.state.revision, is_changed);
    }
}

#[test]
fn only_a_lone_node_of_a_recent_level_may_change_its_host() {
    for (nodes, level, may) in [(&["n1"][..], 5, true), (&["n1"], 4, false), (&["n1", "n2"], 5, false)] {
        let mut c = Cluster::of(nodes);
        c.state.level = FeatureLevel(level);
        assert_eq!(c.state.may_node_change_host(), may, "{nodes:?} at level {level}");
    }
}

#[test]
fn a_new_disk_begins_the_next_lease_epoch_and_not_on_another_host_while_claims_stand() {
    let (mut c, _) = Cluster::with_claim();
    c.lose("n1");
    let wiped = NodeAdmission { disk: DiskId("new".to_owned()), ..admission("n1") };
    let moved = NodeAdmission { machine: MachineId("another".to_owned()), ..wiped.clone() };
    assert!(c.refused(Command::AdmitNode(moved)).contains("may still run on the old host"));
    assert_eq!(c.ok(Command::AdmitNode(wiped)), Reply::Admitted(RaftId(3)));
    let record = c.state.nodes.get(&node("n1")).unwrap();
    assert_eq!((record.lease_epoch, record.cordoned), (LeaseEpoch(2), false));
}

#[test]
fn the_same_facts_change_a_node_only_if_it_caught_up_with_the_terms() {
    let mut c = Cluster::of(&["n1"]);
    c.change_n1(|record| record.held.number = 0);
    assert_eq!(c.ok(Command::UpdateNode(facts("n1"))), Reply::Accepted);
    assert_eq!(c.ok(Command::UpdateNode(facts("n1"))), Reply::Unchanged);
}

#[test]
fn a_rejoin_keeps_only_claims_of_this_node_disk_and_boot() {
    let rejoin = |change: fn(&mut Claim)| {
        let (mut c, claim) = Cluster::with_claim();
        c.change_claim(change);
        let may_hold = c.rejoin("n1", "boot-n1", vec![(slot("db/0"), claim.token)]).is_ok();
        if !may_hold {
            c.rejoin("n1", "boot-n1", Vec::new()).unwrap();
        }
        (may_hold, c.claims("db/0")[0].lease_epoch)
    };
    assert_eq!(rejoin(|_| {}), (true, LeaseEpoch(2)));
    assert_eq!(rejoin(|claim| claim.token.revision = Revision(1)), (false, LeaseEpoch(2)));
    assert_eq!(rejoin(|claim| claim.node = node("n2")), (false, LeaseEpoch(1)));
    assert_eq!(rejoin(|claim| claim.raft_id = RaftId(9)), (false, LeaseEpoch(1)));
    assert_eq!(rejoin(|claim| claim.boot = BootId::default()), (false, LeaseEpoch(1)));
}

#[test]
fn a_verdict_from_before_a_rejoin_is_refused() {
    let mut c = Cluster::of(&["n1"]);
    c.rejoin("n1", "boot-n1", Vec::new()).unwrap();
    let late = Command::MarkLost { node: node("n1"), lease_epoch: LeaseEpoch(1), because: Vec::new() };
    assert!(c.refused(late).contains("is in lease epoch 2"));
}

#[test]
fn a_cordon_stays_while_its_node_is_drained_or_leaves() {
    let (mut c, _) = Cluster::with_claim();
    let cordon = |on| Command::Cordon { node: node("n1"), on };
    let replies = [true, true, false].map(|on| c.ok(cordon(on)));
    assert_eq!(replies, [Reply::Accepted, Reply::Unchanged, Reply::Accepted]);
    c.ok(Command::Drain { node: node("n1"), max_in_flight: 1 });
    assert!(c.refused(cordon(false)).contains("is being drained"));
    c.ok(Command::Leave { node: node("n1") });
    assert!(c.refused(cordon(false)).contains("is leaving"));
}

#[test]
fn uncordon_calls_a_departure_off_only_while_the_node_is_certain_to_be_a_member() {
    let uncordon = |name| Command::Uncordon { node: node(name) };
    let (mut c, _) = Cluster::with_claim();
    c.ok(Command::Leave { node: node("n1") });
    let drain = c.began(Command::Drain { node: node("n1"), max_in_flight: 1 });
    assert!(c.refused(uncordon("n1")).contains("is leaving"), "an earlier release would not follow");
    c.state.level = FeatureLevel::V0_14;
    c.ok(uncordon("n1"));
    let record = c.state.nodes.get(&node("n1")).unwrap();
    assert!(!record.leaving && !record.cordoned && c.operation(drain).ended.is_some());

    c.ok(Command::Leave { node: node("n2") });
    assert!(c.refused(uncordon("n2")).contains("is leaving"));
}

#[test]
fn the_last_living_node_does_not_leave_and_only_the_lost_or_leaving_are_removed() {
    let mut c = Cluster::of(&["n1", "n2", "n3"]);
    c.lose("n3");
    c.ok(Command::Leave { node: node("n2") });
    assert!(c.refused(Command::Leave { node: node("n1") }).contains("no other node"));
    let removed = ["n1", "n2", "n3"].map(|name| c.try_to(Command::RemoveNode { node: node(name) }).is_ok());
    assert_eq!(removed, [false, true, true]);
}

#[test]
fn neither_end_of_a_running_migration_is_removed() {
    let (mut c, claim) = Cluster::with_claim();
    c.ok(Command::AdmitNode(admission("n3")));
    let id = c.began(Command::Migrate { slot: slot("db/0"), to: None, parent: None });
    c.advance(id, OperationStep::Prepare { target: node("n2"), live: false }).unwrap();
    c.advance(id, OperationStep::Switchover).unwrap();
    c.acknowledge("db/0", claim.token);
    for name in ["n1", "n2"] {
        c.lose(name);
        assert!(c.refused(Command::RemoveNode { node: node(name) }).contains("moves an instance"));
    }
    c.lose("n3");
    c.ok(Command::RemoveNode { node: node("n3") });
}

/// Returns the facts of a node of this release. With a `term`, the node is a cell that made its promise in that term.
fn facts_with_promise(name: &str, term: Option<u64>) -> NodeFacts {
    let mut facts = NodeFacts { release: env!("CARGO_PKG_VERSION").to_owned(), ..facts(name) };
    if let Some(term) = term {
        facts.set_cell_promise(CellPromise { stop_time: Millis(0), made_at: (Epoch(1), term, Revision(9)) });
    }
    facts
}

#[test]
fn a_node_keeps_its_kind_and_a_cell_its_latest_promise() {
    let mut c = Cluster::of(&["n1"]);
    c.ok(Command::UpdateNode(facts_with_promise("n1", None)));
    c.ok(Command::AdmitNode(NodeAdmission {
        facts: facts_with_promise("edge", Some(5)),
        ..admission("edge")
    }));
    let update = |name, term| Command::UpdateNode(facts_with_promise(name, term));
    assert!(c.refused(update("n1", Some(5))).contains("n1 has joined with a log"));
    assert!(c.refused(update("edge", None)).contains("edge has joined as an agent"));
    assert!(c.refused(update("edge", Some(4))).contains("a later leader of edge has spoken"));
    c.ok(update("edge", Some(5)));
    c.ok(update("edge", Some(6)));
}
