//! Tests a database that begins on one host. Whenever that host dies, no acknowledged write is lost.

use std::sync::Arc;

use quorate_state::primaries::SyncRule;

use crate::SimOptions;
use crate::faults::SimFault;
use crate::ground_truth::TrueEvent;
use crate::script::{ClusterShape, Script};
use crate::world::SimWorld;

const FIRST_SEED: u64 = 7_000_000;
const JOINS_AT_MS: u64 = 5_000;

/// Returns the rules under which a primary has served, in order.
fn grow(seed: u64, joins_at_ms: u64, dies_at_ms: u64) -> Vec<SyncRule> {
    let script = Script::new(ClusterShape::default(), &["store"])
        .with_fault(dies_at_ms, SimFault::Reboot { host: 0, ms: 8_000 });
    let options = SimOptions {
        script: Some(Arc::new(script)),
        joins_at_ms: Some(joins_at_ms),
        faults_ms: 40_000,
        ..SimOptions::default()
    };
    let mut world = SimWorld::new(seed, &options);
    world.operator.attached_to = Some(0);
    let mut rules = Vec::new();
    let mut note_rule = |event: &TrueEvent, _: u64| {
        if let TrueEvent::Committed { state, .. } = event {
            for record in state.primaries.values().filter(|record| record.serving().is_some()) {
                rules.push(record.rule());
            }
        }
    };
    while world.is_running() && world.run_observed_event(&mut note_rule) {}
    assert_eq!(world.into_outcome().violations, [], "seed {seed}");
    rules.dedup();
    rules
}

#[test]
fn the_first_host_may_die_at_any_moment_of_the_growth() {
    for step in 0..12 {
        let rules = grow(FIRST_SEED + step, JOINS_AT_MS, JOINS_AT_MS + 700 + step * 900);
        assert_eq!(
            rules,
            [SyncRule { members: 1, sync: 0 }, SyncRule { members: 3, sync: 1 }],
            "step {step}"
        );
    }
}

#[test]
fn a_deploy_while_hosts_join_ends_with_all_members() {
    for step in 0..4 {
        let rules = grow(FIRST_SEED + step, 300 + step * 400, 20_000);
        assert_eq!(rules.last(), Some(&SyncRule { members: 3, sync: 1 }), "step {step}");
    }
}
