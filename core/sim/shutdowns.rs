//! Draws orderly shutdowns, and signals to all processes of a host, in some worlds.

use std::borrow::Cow;

use quorate_state::{NodeStanding, State};

use crate::faults::SimFault;
use crate::host::context::SimContext;
use crate::planted_bugs::BugKind;
use crate::random::SimRandom;
use crate::script::{ScriptStep, StepAction};

const STREAM: u64 = 0x7368_7574_646f_776e;
/// Tests name lower seeds for what happens in their worlds, so those worlds must not change.
const FIRST_SEED: u64 = 1_000_000;

pub(super) fn draw_shutdowns(seed: u64, hosts: usize, until_us: u64) -> Vec<ScriptStep> {
    let mut random = SimRandom::new(seed.rotate_left(36) ^ STREAM);
    let count = if seed < FIRST_SEED { 0 } else { random.draw_below(6).saturating_sub(1) };
    let mut steps = Vec::new();
    let mut add = |at_us, fault| steps.push(ScriptStep { at_us, deed: StepAction::Fault(fault) });
    for _ in 0..count {
        let at_us = random.draw_between(2_000_000.min(until_us), until_us);
        let host = random.draw_index(hosts);
        let ms = random.draw_between(300, 6_000);
        match random.draw_below(5) {
            0 => add(at_us, SimFault::SignalAll { host, ms }),
            // All hosts go together, each a moment after the last and for a time of its own.
            1 => (0..hosts).for_each(|host| {
                let fault = SimFault::ShutDown { host, ms: random.draw_between(300, 6_000) };
                add(at_us + random.draw_below(800_000), fault);
            }),
            _ => add(at_us, SimFault::ShutDown { host, ms }),
        }
    }
    steps
}

/// The State that the planner is given. With a planted bug, a node that has shut down looks like any lost node.
pub(super) fn forget_shutdowns<'a>(ctx: &SimContext, state: &'a State) -> Cow<'a, State> {
    if !ctx.has_bug(BugKind::ShutdownIsLoss) {
        return Cow::Borrowed(state);
    }
    let mut forgetful = state.clone();
    for node in state.nodes.keys().filter(|node| state.is_return_awaited(node)) {
        forgetful.nodes.update(node, |record| {
            record.facts.shutdown = None;
            if let NodeStanding::Lost { because, .. } = &mut record.standing {
                because.clear();
            }
        });
    }
    Cow::Owned(forgetful)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use quorate_model::spec::{SpecDefaults, parse_service};
    use quorate_state::command::Command;

    use super::*;
    use crate::script::{ClusterShape, Script};
    use crate::tests::finds_in;
    use crate::{CoverageEvent, PlantedBugs, SimOptions, run};

    const IN_ORDER: &str = "a_shutdown_leaves_nothing_running";
    const NO_LOSS: &str = "a_shutdown_loses_no_write";

    /// The first host shuts down with a service that cannot move then, and that may lose all its data.
    fn shut_down_with_data(planted_bugs: PlantedBugs) -> SimOptions {
        let text =
            "{name: files, state: {dir: data, max_loss: all}, stop: {grace: 1s}, spec: {command: [run]}}";
        let spec = Arc::new(parse_service(text, &SpecDefaults::default()).unwrap());
        let cordon = |node: &str, on| Command::Cordon { node: node.parse().unwrap(), on };
        let script = Script::new(ClusterShape::default(), &[])
            .with_request(1_000, cordon("n2", true))
            .with_request(1_000, cordon("n3", true))
            .with_request(1_500, Command::Deploy { spec })
            .with_fault(4_000, SimFault::ShutDown { host: 0, ms: 5_000 })
            .with_request(7_000, cordon("n2", false));
        SimOptions {
            script: Some(Arc::new(script)),
            planted_bugs,
            faults_ms: 14_000,
            ..SimOptions::default()
        }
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
            let is_loss = broken.violations.iter().any(|violation| violation.invariant == NO_LOSS);
            losses_with_bug += u32::from(is_loss && broken.counts.contains_key(&CoverageEvent::StopsAlone));
        }
        assert!(losses_with_bug > 0, "no cut fell between the announcement and the end of the handover");
    }

    #[test]
    fn each_planted_bug_of_shutdowns_is_found() {
        for (bug, invariant) in [(BugKind::ExitBeforeHandover, IN_ORDER), (BugKind::ShutdownIsLoss, NO_LOSS)]
        {
            finds_in(&shut_down_with_data(PlantedBugs::with_bug(bug)), 1, &[invariant]);
        }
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
        let invariant = "no_exclusive_slot_runs_twice";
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
}
