//! `replicas: every_node`.

use quorate_state::OperationResult;
use quorate_state::command::Command;
use quorate_state::plan_report::{EvidenceStatus, UselessSilence, WaitCause, WaitReason};

use super::relations::{drain, file, migrate, restart};
use super::world::{World, node};

const AGENT: &str = "agent; replicas: every_node";

#[test]
fn each_suitable_node_gets_one_instance_also_when_it_joins_or_is_relabelled() {
    let mut world = World::running(&["agent; replicas: every_node; placement: {constraints: [role != db]}"]);
    world.admit("a4", |it| it.facts.release = env!("CARGO_PKG_VERSION").to_owned());
    world.facts("n2", |facts| drop(facts.labels.insert("role".to_owned(), "db".to_owned())));
    world.settle();
    assert_eq!([0, 1, 2, 3].map(|at| world.at(&format!("agent/{at}"))), ["n1", "", "n3", "a4"]);
    assert!(world.waits("agent/1").is_empty());
    world.assert_refused(migrate("agent/0", "n2"), "do not move");
    world.assert_refused(
        Command::Scale { service: "agent".parse().unwrap(), replicas: 2 },
        "cannot be scaled",
    );
}

#[test]
fn a_drain_stops_it_last_and_leaves_its_data_for_the_return() {
    let mut world = World::running(&["agent; replicas: every_node; state: data", "web"]);
    assert_eq!(world.play(drain("n1")), "!web/0 -web/0 +web/0 !agent/0 -agent/0");
    assert_eq!(world.result(1), Some(&OperationResult::Done));
    assert_eq!(world.play(restart("agent")), "!agent/1 -agent/1 +agent/1 !agent/2 -agent/2 +agent/2");
    assert_eq!(world.play(Command::Uncordon { node: node("n1") }), "+agent/0");
}

#[test]
fn a_cordoned_node_with_other_work_keeps_it_through_a_rollout() {
    let mut world = World::running(&[AGENT, "web"]);
    world.ask(Command::Cordon { node: node("n1"), on: true });
    world.play(restart("agent"));
    assert_eq!(world.claim("agent/0").version.0, 2);
}

#[test]
fn the_instance_of_a_lost_node_is_not_replaced_and_is_adopted_on_return() {
    let mut world = World::running(&[AGENT]);
    let token = world.claim("agent/1").token;
    world.lose("n2");
    world.settle();
    world.thaw("n2");
    world.settle();
    assert_eq!((world.at("agent/1").as_str(), world.claim("agent/1").token), ("n2", token));
}

#[test]
fn a_counted_service_keeps_its_instances_when_it_changes_to_every_node_and_back() {
    let mut world = World::running(&["a", "agent; replicas: 2"]);
    assert_eq!(world.play(file(&[AGENT])), "+agent/2");
    assert_eq!(world.at("agent/2"), "n1");
    assert_eq!(world.play(file(&["agent; replicas: 2"])), "!agent/2 -agent/2");
}

#[test]
fn a_node_on_which_it_never_fitted_holds_up_no_drain_or_rollout() {
    let mut world =
        World::running(&["a; resources: {cpu: 4}", "agent; replicas: every_node; resources: {cpu: 1}"]);
    assert_eq!(world.play(restart("agent")), "!agent/1 -agent/1 +agent/1 !agent/2 -agent/2 +agent/2");
    assert_eq!(world.play(drain("n2")), "!agent/1 -agent/1");
}

#[test]
fn the_instance_of_a_lost_node_asks_for_an_operator_only_once_the_node_is_to_be_emptied() {
    let mut world = World::running(&["agent; replicas: every_node; exclusive: false; on_isolation: keep"]);
    world.lose("n2");
    world.settle();
    assert_eq!(world.waits("agent/1"), [WaitCause::Other(WaitReason::AwaitsOwnNode(node("n2")))]);
    world.ask(Command::Cordon { node: node("n2"), on: true });
    world.settle();
    let kept = EvidenceStatus::SilenceUseless(UselessSilence::KeptByFile);
    world.assert_waits(|cause| matches!(cause, WaitCause::Evidence { items, .. } if items.iter().any(|item| item.detail == kept)));
    world.assert_waits(|cause| matches!(cause, WaitCause::Operator(WaitReason::StopUnproven(..))));
}
