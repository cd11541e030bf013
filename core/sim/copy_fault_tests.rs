//! Worlds in which a disk goes back to a snapshot, or a standby copy misses a write.

use std::sync::Arc;

use quorate_model::spec::{SpecDefaults, parse_service};
use quorate_state::command::Command;

use crate::copy_faults::FIRST_SEED;
use crate::faults::SimFault;
use crate::planted_bugs::BugKind;
use crate::random::SimRandom;
use crate::script::{ClusterShape, Script};
use crate::tests::finds_in;
use crate::{CoverageEvent, Invariant, PlantedBugs, SimOptions, run};

fn build_deploy(every: &str, max_loss: &str) -> Command {
    let text = format!(
        "{{name: store, state: {{dir: data, copies: 1, every: {every}, max_loss: {max_loss}}}, stop: {{grace: 1s}}, \
         spec: {{command: [run]}}}}"
    );
    Command::Deploy { spec: Arc::new(parse_service(&text, &SpecDefaults::default()).unwrap()) }
}

/// The service starts on the first host, and has its standby on the second.
fn deploy_store(max_loss: &str) -> Script {
    Script::new(ClusterShape::default(), &[]).with_request(1_000, build_deploy("500ms", max_loss))
}

fn to_options(script: Script) -> SimOptions {
    SimOptions { script: Some(Arc::new(script)), faults_ms: 14_000, ..SimOptions::default() }
}

#[track_caller]
fn assert_broken_only_by(bug: BugKind, script: Script, invariant: Invariant) {
    let options = to_options(script);
    assert_eq!(run(0, &options).violations, []);
    finds_in(&SimOptions { planted_bugs: PlantedBugs::with_bug(bug), ..options }, 1, &[invariant]);
}

fn revert_store() -> Script {
    deploy_store("0s").with_fault(4_000, SimFault::RevertData { host: 0, ms: 500 })
}

pub(crate) fn find_copy_of_reverted_data(invariant: Invariant) {
    let stop = Command::StopService { service: "store".parse().unwrap() };
    assert_broken_only_by(BugKind::RevertGoesUnnoticed, revert_store().with_request(3_500, stop), invariant);
}

pub(crate) fn find_revert_while_standby_is_down(invariant: Invariant) {
    let script = revert_store().with_fault(4_000, SimFault::Reboot { host: 1, ms: 8_000 });
    assert_broken_only_by(BugKind::RevertGoesUnnoticed, script, invariant);
}

#[test]
fn a_revert_that_a_recovery_hides_is_found() {
    // The third host is cut off before the first copy is counted, and goes on alone.
    let script = deploy_store("0s")
        .with_fault(1_160, SimFault::ForcedQuorum { first: 2, ms: 2_500, crash: false })
        .with_fault(3_500, SimFault::RevertData { host: 0, ms: 2_600 });
    let options = SimOptions { faults_ms: 18_000, ..to_options(script) };
    assert_eq!(run(1, &options).violations, []);
    let planted_bugs = PlantedBugs::with_bug(BugKind::CopyCarriesNoNumber);
    finds_in(&SimOptions { planted_bugs, ..options }, 4, &[Invariant::NoNewestDataAreErased]);
}

#[test]
fn reverts_around_a_recovery_break_no_invariant() {
    let mut reverts = 0;
    for seed in 0..12 {
        let mut random = SimRandom::new(seed);
        let at_ms = if random.has_chance(40) { 1_160 } else { random.draw_between(3_000, 6_000) };
        let host = random.draw_index(3);
        let ms = random.draw_between(2_500, 5_000);
        let crash = random.has_chance(30);
        let recovery = SimFault::ForcedQuorum { first: host, ms, crash };
        let restart = Command::Restart { service: "store".parse().unwrap() };
        let script = deploy_store(["0s", "30s", "all"][random.draw_index(3)])
            .with_fault(at_ms, recovery)
            .with_request(at_ms + random.draw_between(100, 4_000), restart)
            .with_fault(at_ms + random.draw_between(1_500, 2_450), SimFault::RevertData { host: 0, ms });
        let report = run(seed, &SimOptions { faults_ms: 18_000, ..to_options(script) });
        assert_eq!(report.violations, [], "seed {seed}");
        reverts += u32::from(report.counts.contains_key(&CoverageEvent::FoldersReverted));
    }
    assert!(reverts >= 4, "only {reverts} reverts");
}

#[test]
fn a_source_that_counts_a_copy_with_the_state_of_its_reverted_disk_is_found() {
    // The entries before the deploy put a snapshot between the first start and the first copy.
    let mut script = Script::new(ClusterShape::default(), &[]);
    for step in 1..=33 {
        script = script.with_request(
            1_000 + step * 50,
            Command::Cordon { node: "n3".parse().unwrap(), on: step % 2 == 0 },
        );
    }
    let script = script
        .with_request(3_000, build_deploy("200ms", "0s"))
        .with_fault(3_360, SimFault::RevertData { host: 0, ms: 10 });
    let options = to_options(script);
    assert_eq!(run(1, &options).violations, []);
    let planted_bugs = PlantedBugs::with_bug(BugKind::StaleSourceCounts);
    finds_in(&SimOptions { planted_bugs, ..options }, 8, &[Invariant::AStandbyCopyNeverGetsOlder]);
}

pub(crate) fn find_power_cut_taken_for_revert(invariant: Invariant) {
    let script = deploy_store("0s")
        .with_fault(4_000, SimFault::Reboot { host: 0, ms: 500 })
        .with_fault(12_000, SimFault::RevertData { host: 0, ms: 500 });
    assert_broken_only_by(BugKind::CopyNumberIsNotSynced, script, invariant);
}

pub(crate) fn find_failover_to_suspect_copy(invariant: Invariant) {
    let script = |death_ms| {
        deploy_store("30s")
            .with_fault(3_500, SimFault::MissWrite { host: 0 })
            .with_fault(death_ms, SimFault::Reboot { host: 0, ms: 8_000 })
    };
    assert_broken_only_by(BugKind::SuspectCopyIsPatched, script(5_000), invariant);
    // The standby's node is down until the source has died, so the copy stays suspect.
    let report = run(0, &to_options(script(4_200).with_fault(3_400, SimFault::Crash { host: 1, ms: 900 })));
    assert_eq!(report.violations, []);
    assert!(report.counts.contains_key(&CoverageEvent::CopiesDamaged));
    assert!(!report.counts.contains_key(&CoverageEvent::StandbysTaken));
}

#[test]
fn drawn_worlds_with_reverts_and_missed_writes_break_no_invariant() {
    let mut unseen = vec![CoverageEvent::FoldersReverted, CoverageEvent::CopiesDamaged];
    for seed in [FIRST_SEED + 70, FIRST_SEED + 143] {
        let report = run(seed, &SimOptions::default());
        assert_eq!(report.violations, [], "seed {seed}");
        unseen.retain(|event| !report.counts.contains_key(event));
    }
    assert_eq!(unseen, []);
}
