//! Worlds in which a node without a lease stops only what could run twice.

use std::sync::Arc;

use quorate_model::patience::IsolationDefault;
use quorate_model::spec::{SpecDefaults, parse_service};
use quorate_state::command::Command;

use crate::faults::{FenceDeviceFault, SimFault};
use crate::patience::FIRST_SEED;
use crate::planted_bugs::{BugKind, SafetyRule};
use crate::script::{ClusterShape, Expectation, ExpectedFact, Script};
use crate::tests::finds_in;
use crate::{CoverageEvent, Invariant, PlantedBugs, SimOptions, run};

const CUT_MS: u64 = 5_000;
const PINNED: &str = "exclusive: true, placement: {constraints: [node == n2]}";
const ON_SECOND: &str = "placement: {affinity: [node == n2]}";
const COPIED: &str = "state: {dir: data, copies: 1, every: 500ms, max_loss: 5m}";

fn deploy(name: &str, keys: &str) -> Command {
    let text = format!("{{name: {name}, {keys}, stop: {{grace: 200ms}}, spec: {{command: [run]}}}}");
    Command::Deploy { spec: Arc::new(parse_service(&text, &SpecDefaults::default()).unwrap()) }
}

/// A world in which `store` starts on the second host, which is then cut off.
fn cut_off(shape: ClusterShape, keys: &str, ms: u64) -> Script {
    Script::new(shape, &[])
        .with_request(500, Command::SetIsolationDefault(IsolationDefault::Auto))
        .with_request(1_000, deploy("store", keys))
        .with_fault(CUT_MS, SimFault::Isolate { host: 1, ms })
}

fn options(script: Script, planted_bugs: PlantedBugs) -> SimOptions {
    SimOptions { script: Some(Arc::new(script)), planted_bugs, faults_ms: 22_000, ..SimOptions::default() }
}

/// Each fact has the time since the cut, a slot, and the hosts on which it runs then.
#[track_caller]
fn expect_places(script: Script, facts: &[(u64, &str, &[usize])]) {
    let expect = facts.iter().map(|(ms, slot, on)| Expectation {
        at_us: (CUT_MS + ms) * 1_000,
        fact: ExpectedFact::Runs { slot: slot.parse().unwrap(), on: on.to_vec() },
    });
    let options =
        SimOptions { expect: expect.collect(), story: true, ..options(script, PlantedBugs::default()) };
    let report = run(1, &options);
    assert_eq!(report.violations, []);
    assert!(report.unmet.is_empty(), "{:?}\n{:?}", report.unmet, report.story);
}

#[test]
fn an_instance_that_cannot_start_elsewhere_keeps_running_and_its_node_is_not_fenced() {
    let shape = ClusterShape { fencing: Some(FenceDeviceFault::None), ..ClusterShape::default() };
    for keys in [PINNED.to_owned(), format!("state: data, {ON_SECOND}")] {
        expect_places(cut_off(shape.clone(), &keys, 12_000), &[(11_000, "store/0", &[1])]);
    }
}

#[test]
fn an_instance_that_is_not_exclusive_outlives_its_replacement() {
    let script = cut_off(ClusterShape::default(), &format!("exclusive: false, {ON_SECOND}"), 8_000);
    expect_places(script, &[(7_000, "store/0", &[0, 1]), (12_000, "store/0", &[1])]);
}

#[test]
fn the_replicas_of_a_database_outlast_a_blip_and_its_primary_does_not() {
    let script = Script::new(ClusterShape::default(), &["store"])
        .with_request(500, Command::SetIsolationDefault(IsolationDefault::Auto))
        .with_fault(CUT_MS, SimFault::Isolate { host: 0, ms: 8_000 })
        .with_fault(CUT_MS, SimFault::Isolate { host: 1, ms: 8_000 });
    expect_places(script, &[(2_500, "store/0", &[]), (2_500, "store/1", &[1]), (7_000, "store/1", &[])]);
}

#[test]
fn a_rollout_ends_although_a_replaced_instance_may_still_run() {
    let keys = format!("exclusive: false, {ON_SECOND}");
    let script = cut_off(ClusterShape::default(), &keys, 16_000)
        .with_request(CUT_MS + 4_000, Command::Restart { service: "store".parse().unwrap() });
    let mut world = crate::world::SimWorld::new(1, &options(script, PlantedBugs::default()));
    while world.ctx.now_us < (CUT_MS + 15_000) * 1_000 {
        assert!(world.run_next_event());
    }
    let operations = &world.hosts[0].node.as_ref().unwrap().state.operations;
    let result = operations.values().last().unwrap().ended.as_ref().map(|end| &end.result);
    assert_eq!(result, Some(&quorate_state::OperationResult::Done));
}

#[test]
fn a_stack_with_a_copy_bears_a_blip_as_a_whole_and_then_fails_over() {
    let script = cut_off(ClusterShape::default(), &format!("{COPIED}, {ON_SECOND}"), 16_000)
        .with_request(1_500, deploy("app", "exclusive: false, needs: [store], placement: {with: store}"));
    expect_places(
        script,
        &[
            (3_500, "store/0", &[1]),
            (3_500, "app/0", &[1]),
            (15_000, "store/0", &[0]),
            (15_000, "app/0", &[0]),
        ],
    );
}

#[test]
fn a_stack_keeps_running_if_one_of_its_services_has_its_only_data() {
    let script = cut_off(ClusterShape::default(), &format!("group: shop, {ON_SECOND}"), 12_000)
        .with_request(1_500, deploy("app", "group: shop, state: data, placement: {with: store}"));
    expect_places(script, &[(11_000, "store/0", &[1]), (11_000, "app/0", &[1])]);
}

#[test]
fn the_default_patience_never_rules_out_a_failover_within_max_loss() {
    let keys = format!("{}, {ON_SECOND}", COPIED.replace("5m", "4s"));
    expect_places(cut_off(ClusterShape::default(), &keys, 12_000), &[(11_000, "store/0", &[0])]);
}

#[test]
fn a_service_that_becomes_exclusive_keeps_serving_while_a_replaced_instance_may_run() {
    let script = cut_off(ClusterShape::default(), &format!("exclusive: false, {ON_SECOND}"), 14_000)
        .with_request(CUT_MS + 4_000, deploy("store", "exclusive: true, priority: high"));
    expect_places(script, &[(13_000, "store/0", &[0, 1])]);
}

#[test]
fn the_key_of_a_service_wins() {
    let with =
        |value: &str| cut_off(ClusterShape::default(), &format!("on_isolation: {value}, {PINNED}"), 14_000);
    expect_places(with("by_priority"), &[(3_500, "store/0", &[])]);
    expect_places(with("7s"), &[(7_500, "store/0", &[1]), (11_000, "store/0", &[])]);
}

#[test]
fn silence_counts_after_a_pin_has_gone_only_if_the_guard_has_heard_of_it() {
    let unpin_at = |ms| {
        cut_off(ClusterShape::default(), PINNED, 12_000).with_request(ms, deploy("store", "exclusive: true"))
    };
    expect_places(unpin_at(CUT_MS - 1_500), &[(11_000, "store/0", &[0])]);
    let mut late = unpin_at(CUT_MS + 100);
    // A request that reaches the isolated host is repeated only after that host is lost.
    for ms in [150, 200, 250] {
        late = late.with_request(CUT_MS + ms, deploy("store", "exclusive: true"));
    }
    expect_places(late.clone(), &[(11_000, "store/0", &[1])]);
    let twice = Invariant::NoExclusiveSlotRunsTwice;
    let bugs = PlantedBugs::without_rules(&[SafetyRule::PatienceHeldByGuard]).judged_only_by(twice);
    finds_in(&options(late, bugs), 3, &[twice]);
}

pub(crate) fn find_guard_that_ignores_patience(invariant: Invariant) {
    for keys in ["exclusive: false", "state: data", COPIED, "on_isolation: 5s"] {
        let script = cut_off(ClusterShape::default(), &format!("{keys}, {ON_SECOND}"), 8_000);
        let options = options(script, PlantedBugs::with_bug(BugKind::IgnorePatience));
        finds_in(&options, 1, &[invariant]);
    }
}

#[test]
fn drawn_worlds_with_patience_break_no_invariant() {
    let mut has_outlived = false;
    for seed in FIRST_SEED..FIRST_SEED + 16 {
        let report = run(seed, &SimOptions::default());
        assert_eq!(report.violations, [], "seed {seed}");
        has_outlived |= report.counts.contains_key(&CoverageEvent::LeasesOutlived);
    }
    assert!(has_outlived);
}

#[test]
fn a_move_from_a_sick_host_does_not_end_well_if_its_target_has_rebooted() {
    assert_eq!(run(276_761_065, &SimOptions::default()).violations, []);
}
