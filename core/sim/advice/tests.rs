//! Shows that each invariant about advice finds a planted bug.

use std::sync::Arc;

use quorate_model::ids::OperationId;
use quorate_state::Act;

use crate::faults::SimFault;
use crate::host::messages::SimFenceAttempt;
use crate::planted_bugs::BugKind;
use crate::script::{ClusterShape, Script};
use crate::world::SimWorld;
use crate::{CoverageEvent, Invariant, PlantedBugs, SimOptions, run};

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
pub(crate) fn find_in_advice(invariant: Invariant, bug: BugKind, service: &str) {
    let planted = build_options(service, PlantedBugs::with_bug(bug).judged_only_by(invariant));
    let is_found =
        |seed: &u64| run(*seed, &planted).violations.iter().any(|found| found.invariant == invariant);
    let seed = (1..100).find(is_found).expect("no world shows the bug");
    assert_eq!(run(seed, &build_options(service, PlantedBugs::default())).violations, []);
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

/// Runs a world until its operator on call has brought a host back. Returns that host too.
fn run_until_brought_back(seed: u64) -> Option<(SimWorld, usize)> {
    let mut world = SimWorld::new(seed, &build_options("vital", PlantedBugs::default()));
    while world.is_running() {
        world.run_next_event();
        let followed = world.advisor.as_ref()?.followed.as_ref();
        if let Some(Act::BringBack(node)) = followed.map(|it| &it.piece.act) {
            let host = world.ctx.host_by_name(node)?;
            return Some((world, host));
        }
    }
    None
}

#[test]
fn a_late_power_cut_excuses_only_the_advice_that_was_followed_after_its_device_was_asked() {
    let (world, target) = (1..100).find_map(run_until_brought_back).unwrap();
    let find_breach = |asked_us: u64| {
        let mut world = world.clone();
        let attempt = SimFenceAttempt {
            by: 0,
            session: 0,
            target,
            operation: OperationId(1),
            attempt: 1,
            quorate: true,
        };
        world.cut_power_late(attempt, asked_us);
        while world.is_running() {
            world.run_next_event();
        }
        world.violation().map(|found| found.invariant)
    };
    assert_eq!(find_breach(world.ctx.now_us - 1), None);
    assert_eq!(find_breach(world.ctx.now_us + 1), Some(Invariant::AdviceEndsTheTroubleThatItWasGivenFor));
}
