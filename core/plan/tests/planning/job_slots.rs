//! Tests how a node handles job slots: an attempt starts only once, and the node's report omits slots between runs.

use quorate_model::effect::Effect;
use quorate_model::ids::{Revision, Token};
use quorate_model::lease::Lease;
use quorate_model::observation::{ExitKind, ExitReason, InstancePhase, NodeReport, SlotReport};
use quorate_model::units::Millis;
use quorate_reconcile::{list_idle_slots, reconcile};
use quorate_state::command::Command;

use crate::jobs::{set_clocks, start_world};
use crate::world::{World, node, slot};

const COMPLETED: InstancePhase =
    InstancePhase::Exited(ExitReason { kind: ExitKind::Completed, code: Some(0), signal: None });

/// Returns a world in which sum/0 runs, and the report of the node that runs it.
fn start_run() -> (World, NodeReport) {
    let mut world = start_world("");
    set_clocks(&mut world, [11; 3]);
    let mut own = None;
    world.reports(&world.at("sum/0"), |report| own = Some(report.clone()));
    (world, own.unwrap())
}

fn count_starts(world: &World, own: &NodeReport) -> usize {
    let now = world.observed.now;
    let lease = Lease {
        epoch: own.lease_epoch,
        valid_until: now + Millis(2_000),
        revision: world.state.revision,
        terms: world.state.cluster.settings.terms,
        expired: false,
    };
    let effects = reconcile(&world.state, own, Some(&lease), now);
    effects.iter().filter(|effect| matches!(effect, Effect::Start(_))).count()
}

#[test]
fn an_attempt_is_not_started_again_even_if_only_its_token_is_left() {
    let (world, mut own) = start_run();
    own.slots.get_mut(&slot("sum/0")).unwrap().instance = None;
    assert_eq!(count_starts(&world, &own), 0);
    own.slots.clear();
    assert_eq!(count_starts(&world, &own), 1);
}

#[test]
fn the_slot_of_a_job_is_not_granted_between_its_runs() {
    let mut world = start_world("");
    let record = world.state.nodes.get(&node("n1")).unwrap();
    let grant = Command::Grant {
        slot: slot("sum/0"),
        node: node("n1"),
        boot: record.boot.clone(),
        lease_epoch: record.lease_epoch,
        version: world.state.services.get(&slot("sum/0").service).unwrap().version,
        operation: None,
        because: "test".to_owned(),
    };
    let refusal = world.try_ask(grant).result.unwrap_err().to_string();
    assert!(refusal.contains("sum/0 is not wanted"), "{refusal}");
}

#[test]
fn a_slot_is_idle_if_it_is_a_jobs_and_has_no_process_no_claim_here_and_not_the_highest_token() {
    let (mut world, mut own) = start_run();
    world.deploy("name: db");
    let sum = slot("sum/0");
    let token = world.claim("sum/0").token;
    let running = own.slots[&sum].clone();
    let mut ended = running.clone();
    ended.instance.as_mut().unwrap().phase = COMPLETED;
    let empty = |highest_token| SlotReport { highest_token, instance: None };
    own.slots.insert(slot("sum/1"), empty(world.state.current_token()));
    own.slots.insert(slot("db/0"), empty(Token { revision: Revision(1), ..token }));

    own.slots.insert(sum.clone(), ended.clone());
    assert_eq!(list_idle_slots(&world.state, &own), [], "its claim waits for the result");
    own.node = node(if own.node == node("n1") { "n2" } else { "n1" });
    assert_eq!(list_idle_slots(&world.state, &own), [(sum.clone(), token)], "the claim is another node's");
    own.slots.insert(sum.clone(), running);
    assert_eq!(list_idle_slots(&world.state, &own), [], "it still runs");
    own.slots.insert(sum, ended);
    own.slots.remove(&slot("sum/1"));
    assert_eq!(list_idle_slots(&world.state, &own), [], "a recovery asks for the highest token");
}
