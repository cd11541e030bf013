//! Tests the two data invariants. Each finds its planted bug in random worlds, and in a scripted world that passes
//! without the bug.

use std::sync::Arc;

use quorate_state::command::{Command, DataChange};

use crate::faults::SimFault;
use crate::planted_bugs::BugKind;
use crate::script::{ClusterShape, Script};
use crate::tests::{finds_in, without_disasters};
use crate::{CoverageEvent, Invariant, PlantedBugs, SimOptions, run};

fn options(script: Script, planted_bugs: PlantedBugs) -> SimOptions {
    SimOptions { script: Some(Arc::new(script)), planted_bugs, faults_ms: 12_000, ..SimOptions::default() }
}

#[track_caller]
fn assert_only_the_bug_breaks(script: Script, bug: BugKind, invariant: Invariant) {
    let whole = run(1, &options(script.clone(), PlantedBugs::default()));
    assert_eq!(whole.violations, []);
    assert!(whole.counts.contains_key(&CoverageEvent::LossesAllowed), "no operator had to decide");
    finds_in(&options(script, PlantedBugs::with_bug(bug)), 1, &[invariant]);
    finds_in(&without_disasters(PlantedBugs::with_bug(bug)), 40, &[invariant]);
}

pub(crate) fn find_node_that_prepares_any_folder(invariant: Invariant) {
    let script = Script::new(ClusterShape::default(), &["ledger"])
        .with_fault(3_000, SimFault::Wipe { host: 1, ms: 500 });
    assert_only_the_bug_breaks(script, BugKind::PrepareAnyFolder, invariant);
}

pub(crate) fn find_node_that_erases_kept_data(invariant: Invariant) {
    let start_empty = Command::ChangeData("db/0".parse().unwrap(), DataChange::StartEmpty);
    let script = Script::new(ClusterShape::default(), &["db"]).with_request(3_000, start_empty);
    assert_only_the_bug_breaks(script, BugKind::EraseKeptData, invariant);
}
