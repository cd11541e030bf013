//! Tests when an instance leaves a node that is alive, and when it stays.

use std::collections::BTreeMap;

use quorate_model::level::FeatureLevel;
use quorate_model::observation::{ExitKind, ExitReason, Health, Unavailable};
use quorate_model::spec::ExecutorKind;
use quorate_model::units::Millis;
use quorate_state::command::Command;
use quorate_state::plan_report::{StayReason, WaitCause, WaitReason};

use crate::data::world_with;
use crate::ended_runs::ends;
use crate::world::{World, node, slot};

fn crash(world: &mut World, slot: &str, times: u32) {
    let node = world.at(slot);
    for run in 0..times {
        world.instance_on(&node, slot, ends(3, run, u64::from(run) * 5));
        world.settle();
    }
}

#[track_caller]
fn assert_stays(world: &World, instance: &str, expected: &StayReason) {
    world.assert_waits(|cause| {
        matches!(cause, WaitCause::Operator(WaitReason::Stays { slot, why, .. })
            if slot.to_string() == instance && **why == *expected)
    });
}

#[test]
fn the_key_sets_how_many_failures_a_move_takes() {
    let mut world = world_with("name: web\nrestart: {move_after: 1}\n");
    crash(&mut world, "web/0", 1);
    assert_eq!(world.at("web/0"), "n2");

    let mut world = world_with("name: web\nrestart: {move_after: never}\n");
    crash(&mut world, "web/0", 9);
    assert_eq!(world.at("web/0"), "n1");
    assert_stays(&world, "web/0", &StayReason::NeverMoves(slot("web/0").service, slot("web/0")));
}

#[test]
fn a_service_with_data_migrates_and_stays_once_it_has_failed_everywhere() {
    let mut world = world_with("name: db\nstate: {dir: data}\n");
    for next in ["n2", "n3", "n3"] {
        crash(&mut world, "db/0", 5);
        assert_eq!(world.at("db/0"), next);
    }
    assert_eq!(world.log.iter().filter(|command| matches!(command, Command::Migrate { .. })).count(), 2);
    assert_stays(&world, "db/0", &StayReason::FailedElsewhere(slot("db/0"), vec![node("n1"), node("n2")]));
}

#[test]
fn a_stopped_engine_moves_only_what_does_not_run() {
    let mut world = world_with("name: web\n");
    let stopped = Unavailable { why: "it is stopped".to_owned(), remedy: "start it".to_owned() };
    world.executor("n1", ExecutorKind::Process, Some(stopped));
    world.pass(20_000);
    world.settle();
    assert_eq!(world.at("web/0"), "n1");
    crash(&mut world, "web/0", 1);
    assert_eq!(world.at("web/0"), "n2");
}

#[test]
fn an_old_exit_moves_nothing_while_a_restarted_node_probes_its_instance() {
    let mut world = world_with("name: web\nrestart: {move_after: 1}\nhealth: {tcp: {port: 80}}\n");
    world.instance_on("n1", "web/0", |instance| {
        instance.last_exit = Some(ExitReason { kind: ExitKind::Unhealthy, code: None, signal: None });
        (instance.restarts, instance.health, instance.phase_age) = (1, Health::Starting, Millis(3_600_000));
    });
    world.settle();
    assert_eq!(world.at("web/0"), "n1");
}

#[test]
fn instances_that_reserve_nothing_spread_over_unequally_reserved_nodes() {
    let mut world = world_with("name: big\nresources: {cpu: 0.5}\n");
    for number in 0..29 {
        world.deploy(&format!("name: small{number}\nresources: {{cpu: 0, memory_mib: 0}}\n"));
    }
    world.settle();
    let mut counts = BTreeMap::<String, u32>::new();
    for (slot, _) in world.state.slots.iter() {
        *counts.entry(world.at(&slot.to_string())).or_default() += 1;
    }
    assert_eq!(Vec::from_iter(counts.into_values()), [10, 10, 10]);
}

#[test]
fn a_node_on_which_an_instance_fails_again_after_its_return_is_not_tried_as_a_fresh_one() {
    let mut world = World::of_this_release(&["n1", "n2"]);
    world.ask(Command::RaiseLevel { to: FeatureLevel::NEWEST });
    world.deploy("name: web\n");
    world.settle();
    crash(&mut world, "web/0", 5);
    for (to, failures) in [("n1", 1), ("n2", 5)] {
        world.ask(Command::Migrate { slot: slot("web/0"), to: Some(node(to)), parent: None });
        world.settle();
        crash(&mut world, "web/0", failures);
        assert_eq!(world.at("web/0"), to);
    }
    assert_stays(&world, "web/0", &StayReason::FailedElsewhere(slot("web/0"), vec![node("n1")]));
}

#[test]
fn a_move_by_hand_is_advised_only_if_another_node_can_take_the_instance() {
    for (nodes, is_cordoned, is_advised) in
        [(&["n1"][..], false, false), (&["n1", "n2"], true, false), (&["n1", "n2"], false, true)]
    {
        let mut world = World::of_this_release(nodes);
        world.deploy("name: web\nrestart: {move_after: never}\n");
        world.settle();
        if is_cordoned {
            world.ask(Command::Cordon { node: node("n2"), on: true });
        }
        crash(&mut world, "web/0", 9);
        let advises_move = |cause: &WaitCause| matches!(cause, WaitCause::Operator(WaitReason::Stays { why, .. }) if matches!(**why, StayReason::NeverMoves(..)));
        assert_eq!(world.waits("web/0").iter().any(advises_move), is_advised, "{nodes:?}");
    }
}
