//! Worlds in which an instance fails over to a standby copy.

use std::sync::Arc;

use quorate_model::spec::{SpecDefaults, parse_service};
use quorate_state::command::Command;

use crate::faults::SimFault;
use crate::planted_bugs::BugKind;
use crate::script::{ClusterShape, Script};
use crate::standbys::{FIRST_SEED, draw_stream};
use crate::tests::finds_in;
use crate::{CoverageEvent, Invariant, PlantedBugs, SimOptions, run};

/// A world in which the host with the data is down for a while.
fn lose_home(keys: &str, planted_bugs: PlantedBugs) -> SimOptions {
    let text = format!(
        "{{name: store, state: {{dir: data, copies: 2, {keys}}}, stop: {{grace: 1s}}, spec: {{command: [run]}}}}"
    );
    let spec = Arc::new(parse_service(&text, &SpecDefaults::default()).unwrap());
    let script = Script::new(ClusterShape::default(), &[])
        .with_request(1_000, Command::Deploy { spec })
        .with_fault(4_000, SimFault::Reboot { host: 0, ms: 6_000 });
    SimOptions { script: Some(Arc::new(script)), planted_bugs, faults_ms: 14_000, ..SimOptions::default() }
}

#[test]
fn a_failover_takes_a_copy_only_within_max_loss() {
    for (max_loss, is_taken) in [("10s", true), ("all", true), ("1s", false), ("0s", false)] {
        let report =
            run(1, &lose_home(&format!("every: 500ms, max_loss: {max_loss}"), PlantedBugs::default()));
        assert_eq!(report.violations, [], "{max_loss}");
        assert!(report.counts.contains_key(&CoverageEvent::StandbyCopies), "{max_loss}");
        assert_eq!(report.counts.contains_key(&CoverageEvent::StandbysTaken), is_taken, "{max_loss}");
    }
}

/// `every` is the time between two copies.
pub(crate) fn find_in_failover(invariant: Invariant, bug: BugKind, every: &str) {
    let keys = format!("every: {every}, max_loss: 10s");
    finds_in(&lose_home(&keys, PlantedBugs::with_bug(bug)), 1, &[invariant]);
}

#[test]
fn drawn_worlds_with_standby_copies_break_no_invariant() {
    let mut has_failed_over = false;
    for seed in (FIRST_SEED..).filter(|seed| draw_stream(*seed).is_some()).take(20) {
        let report = run(seed, &SimOptions::default());
        assert_eq!(report.violations, [], "seed {seed}");
        has_failed_over |= report.counts.contains_key(&CoverageEvent::StandbysTaken);
    }
    assert!(has_failed_over);
}
