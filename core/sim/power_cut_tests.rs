//! Worlds in which all hosts lose power and only the standbys boot, so that only wall clocks can tell a copy's age.

use std::sync::Arc;

use quorate_model::spec::{SpecDefaults, parse_service};
use quorate_model::units::Millis;
use quorate_state::command::Command;

use crate::faults::SimFault;
use crate::planted_bugs::BugKind;
use crate::script::{ClusterShape, Script};
use crate::world::SimWorld;
use crate::{CoverageEvent, Invariant, PlantedBugs, SimOptions, SimOutcome};

const CUT_MS: u64 = 4_000;

/// How far a wall clock is off in milliseconds, and the error that is stated for it.
type ClockSetting = (i64, Option<Millis>);

// Nothing is written during the outage, so only errors that add up to more than its length can hide a loss.
const AHEAD: ClockSetting = (6_000, Some(Millis(6_000)));
const BEHIND: ClockSetting = (-6_000, Some(Millis(6_000)));
const EXACT: ClockSetting = (0, Some(Millis(1)));
const UNSYNCHRONISED_AHEAD: ClockSetting = (12_000, None);
const UNSYNCHRONISED_BEHIND: ClockSetting = (-12_000, None);

fn cut_power([before, after]: [ClockSetting; 2], max_loss: &str, planted_bugs: PlantedBugs) -> SimOutcome {
    let state = format!("{{dir: data, copies: 2, every: 5s, max_loss: {max_loss}}}");
    let text = format!("{{name: store, state: {state}, stop: {{grace: 1s}}, spec: {{command: [run]}}}}");
    let spec = Arc::new(parse_service(&text, &SpecDefaults::default()).unwrap());
    let script = Script::new(ClusterShape::default(), &[])
        .with_request(1_000, Command::Deploy { spec })
        .with_fault(CUT_MS, SimFault::Reboot { host: 0, ms: 13_000 })
        .with_fault(CUT_MS, SimFault::Reboot { host: 1, ms: 300 })
        .with_fault(CUT_MS, SimFault::Reboot { host: 2, ms: 600 });
    let script = Some(Arc::new(script));
    let options = SimOptions { script, planted_bugs, faults_ms: 20_000, ..SimOptions::default() };
    let mut world = SimWorld::new(1, &options);
    while world.is_running() {
        for host in &mut world.hosts {
            (host.wall_offset_ms, host.wall_error) = if host.boots == 1 { before } else { after };
        }
        assert!(world.run_next_event());
    }
    world.into_outcome()
}

#[test]
fn after_a_power_cut_a_copy_is_taken_only_if_synchronised_clocks_prove_its_loss() {
    for (clocks, max_loss, is_taken) in [
        ([EXACT, EXACT], "20s", true),
        ([AHEAD, BEHIND], "20s", true),
        ([BEHIND, AHEAD], "1m", true),
        ([BEHIND, AHEAD], "20s", false),
        ([UNSYNCHRONISED_AHEAD, EXACT], "1m", false),
        ([EXACT, UNSYNCHRONISED_BEHIND], "1m", false),
    ] {
        let report = cut_power(clocks, max_loss, PlantedBugs::default());
        assert_eq!(report.violations, [], "{clocks:?} {max_loss}");
        assert!(report.counts.contains_key(&CoverageEvent::StandbyCopies));
        let was_taken = report.counts.contains_key(&CoverageEvent::StandbysTaken);
        assert_eq!(was_taken, is_taken, "{clocks:?} {max_loss}");
    }
}

#[test]
fn a_standby_that_trusts_its_clock_too_much_is_found() {
    for (bug, clocks) in [
        (BugKind::ClockErrorIsIgnored, [AHEAD, BEHIND]),
        (BugKind::AnyClockIsBelieved, [EXACT, UNSYNCHRONISED_BEHIND]),
    ] {
        let report = cut_power(clocks, "20s", PlantedBugs::with_bug(bug));
        let broken = report.violations.first().map(|violation| violation.invariant);
        assert_eq!(broken, Some(Invariant::AFailoverStaysWithinMaxLoss), "{bug:?}");
    }
}
