//! Shows that each invariant about advice finds a planted bug.

use std::sync::Arc;

use super::{harm, trouble};
use crate::faults::SimFault;
use crate::planted_bugs::BugKind;
use crate::script::{ClusterShape, Script};
use crate::{CoverageEvent, PlantedBugs, SimOptions, run};

/// Three hosts with one service, which have no fault before the operator goes on call.
fn build_options(service: &str, planted_bugs: PlantedBugs) -> SimOptions {
    SimOptions {
        follows_advice: true,
        script: Some(Arc::new(Script::new(ClusterShape::default(), &[service]))),
        faults_ms: 3_000,
        planted_bugs,
        ..SimOptions::default()
    }
}

/// The first world in which the invariant finds the bug must be sound without it.
fn assert_found(bug: BugKind, invariant: &'static str, service: &str) {
    let planted = build_options(service, PlantedBugs::with_bug(bug).judged_only_by(invariant));
    let is_found =
        |seed: &u64| run(*seed, &planted).violations.iter().any(|found| found.invariant == invariant);
    let seed = (1..100).find(is_found).expect("no world shows the bug");
    assert_eq!(run(seed, &build_options(service, PlantedBugs::default())).violations, []);
}

#[test]
fn powering_the_old_majority_on_runs_a_service_twice() {
    assert_found(BugKind::AdviceForgetsRecovery, harm::RUNS_TWICE, "vital");
}

#[test]
fn powering_a_former_member_on_does_not_bring_it_back() {
    assert_found(BugKind::AdviceForgetsRecovery, trouble::INVARIANT, "vital");
}

#[test]
fn a_loss_that_the_advice_does_not_name_is_found() {
    assert_found(BugKind::AdviceHidesLoss, harm::LOSES_DATA, "db");
}

#[test]
fn a_node_that_was_cloned_and_then_left_behind_is_not_advised_to_rejoin_in_vain() {
    let clone = SimFault::CloneHost { host: 0, ms: 5_400, other_hardware: false };
    let script = Script::new(ClusterShape::default(), &["db", "vital"]).with_fault(2_500, clone);
    let options =
        SimOptions { script: Some(Arc::new(script)), ..build_options("db", PlantedBugs::default()) };
    let mut recoveries = 0;
    for seed in 1..=20 {
        let outcome = run(seed, &options);
        assert_eq!(outcome.violations.first().map(|found| &found.detail), None, "seed {seed}");
        recoveries += outcome.counts.get(&CoverageEvent::AdviceToRecover).unwrap_or(&0);
    }
    assert!(recoveries > 0);
}
