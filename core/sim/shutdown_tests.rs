//! Worlds in which a host shuts down in order.

use std::sync::Arc;

use quorate_model::spec::{SpecDefaults, parse_service};
use quorate_state::command::Command;

use crate::faults::SimFault;
use crate::planted_bugs::BugKind;
use crate::script::{ClusterShape, Script, ScriptStep, StepAction};
use crate::shutdowns::{FIRST_SEED, draw_shutdowns};
use crate::tests::finds_in;
use crate::{CoverageEvent, Invariant, PlantedBugs, SimOptions, run};

/// The first host shuts down with a service that cannot move then, and that may lose all its data.
fn shut_down_with_data(planted_bugs: PlantedBugs) -> SimOptions {
    let text = "{name: files, state: {dir: data, max_loss: all}, stop: {grace: 1s}, spec: {command: [run]}}";
    let spec = Arc::new(parse_service(text, &SpecDefaults::default()).unwrap());
    let cordon = |node: &str, on| Command::Cordon { node: node.parse().unwrap(), on };
    let script = Script::new(ClusterShape::default(), &[])
        .with_request(1_000, cordon("n2", true))
        .with_request(1_000, cordon("n3", true))
        .with_request(1_500, Command::Deploy { spec })
        .with_fault(4_000, SimFault::ShutDown { host: 0, ms: 5_000 })
        .with_request(7_000, cordon("n2", false));
    SimOptions { script: Some(Arc::new(script)), planted_bugs, faults_ms: 14_000, ..SimOptions::default() }
}

#[test]
fn an_instance_that_could_not_move_waits_for_its_host() {
    let report = run(1, &shut_down_with_data(PlantedBugs::default()));
    assert_eq!(report.violations, []);
    assert!(report.counts.contains_key(&CoverageEvent::Handovers));
    assert!(!report.counts.contains_key(&CoverageEvent::LossesAllowed));
}

#[test]
fn a_host_that_loses_its_network_during_its_shutdown_is_awaited_too() {
    let cut_short = |planted_bugs, cut_ms| {
        let options = shut_down_with_data(planted_bugs);
        let mut script = Script::clone(options.script.as_ref().unwrap());
        for step in &mut script.steps {
            if let StepAction::Fault(SimFault::ShutDown { ms, .. }) = &mut step.deed {
                *ms = 9_000;
            }
        }
        let script = script.with_fault(cut_ms, SimFault::Isolate { host: 0, ms: 9_000 });
        run(1, &SimOptions { script: Some(Arc::new(script)), ..options })
    };
    let mut losses_with_bug = 0;
    for cut_ms in (4_050..4_600).step_by(50) {
        assert_eq!(cut_short(PlantedBugs::default(), cut_ms).violations, [], "cut at {cut_ms} ms");
        let broken = cut_short(PlantedBugs::with_bug(BugKind::ShutdownIsLoss), cut_ms);
        let is_loss =
            broken.violations.iter().any(|violation| violation.invariant == Invariant::AShutdownLosesNoWrite);
        losses_with_bug += u32::from(is_loss && broken.counts.contains_key(&CoverageEvent::StopsAlone));
    }
    assert!(losses_with_bug > 0, "no cut fell between the announcement and the end of the handover");
}

pub(crate) fn find_in_shutdown(invariant: Invariant, bug: BugKind) {
    finds_in(&shut_down_with_data(PlantedBugs::with_bug(bug)), 1, &[invariant]);
}

#[test]
fn an_instance_runs_twice_if_a_signal_ends_guard_and_twin() {
    // Some of these worlds have an instance that ignores SIGTERM.
    let signal = |host| ScriptStep {
        at_us: 4_000_000 + host as u64 * 7_000_000,
        deed: StepAction::Fault(SimFault::SignalAll { host, ms: 6_500 }),
    };
    let options = |planted_bugs| SimOptions {
        replacement_steps: Some((0..3).map(signal).collect()),
        operators: false,
        ..crate::tests::without_disasters(planted_bugs)
    };
    let invariant = Invariant::NoExclusiveSlotRunsTwice;
    let bug = PlantedBugs::with_bug(BugKind::HoldersObeySignals).judged_only_by(invariant);
    let seed = (0..40).find(|seed| !run(*seed, &options(bug.clone())).violations.is_empty());
    let seed = seed.expect("no world shows the bug");
    assert_eq!(run(seed, &options(PlantedBugs::default().judged_only_by(invariant))).violations, []);
}

#[test]
fn drawn_worlds_with_shutdowns_break_no_invariant() {
    let mut seen = Vec::new();
    for seed in (FIRST_SEED..).filter(|seed| !draw_shutdowns(*seed, 3, 24_000_000).is_empty()).take(20) {
        let report = run(seed, &SimOptions::default());
        assert_eq!(report.violations, [], "seed {seed}");
        seen.extend(report.counts.into_keys());
    }
    for event in [CoverageEvent::Handovers, CoverageEvent::StopsAlone, CoverageEvent::SignalsToAll] {
        assert!(seen.contains(&event), "{event} never happened");
    }
}
