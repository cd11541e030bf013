//! Shows that each invariant about advice finds a planted bug.

use super::{harm, trouble};
use crate::planted_bugs::BugKind;
use crate::{PlantedBugs, SimOptions, run};

/// Three hosts that have no fault before the operator goes on call.
fn build_options(planted_bugs: PlantedBugs) -> SimOptions {
    SimOptions {
        follows_advice: true,
        hosts: Some(3),
        faults: 0,
        faults_ms: 3_000,
        recoveries: false,
        upgrades: false,
        agents: false,
        operators: false,
        planted_bugs,
        ..SimOptions::default()
    }
}

/// The first world in which the invariant finds the bug must be sound without it.
fn assert_found(bug: BugKind, invariant: &'static str, first_seed: u64) {
    let planted = build_options(PlantedBugs::with_bug(bug).judged_only_by(invariant));
    let is_found =
        |seed: &u64| run(*seed, &planted).violations.iter().any(|found| found.invariant == invariant);
    let seed = (first_seed..first_seed + 100).find(is_found).expect("no world shows the bug");
    assert_eq!(run(seed, &build_options(PlantedBugs::default())).violations, []);
}

#[test]
fn powering_the_old_majority_on_runs_a_service_twice() {
    assert_found(BugKind::AdviceForgetsRecovery, harm::RUNS_TWICE, 1);
}

#[test]
fn powering_a_former_member_on_does_not_bring_it_back() {
    assert_found(BugKind::AdviceForgetsRecovery, trouble::INVARIANT, 1);
}

#[test]
fn a_loss_that_the_advice_does_not_name_is_found() {
    assert_found(BugKind::AdviceHidesLoss, harm::LOSES_DATA, 1);
}
