//! Worlds with a replicated database, whose primary fails or is restored.

use std::sync::Arc;

use crate::faults::SimFault;
use crate::planted_bugs::BugKind;
use crate::primaries::{
    FIRST_DATABASE_SEED, FIRST_SEED, SERVICE_FILE, deploy_with_backups, put_backup_secret,
};
use crate::random::SimRandom;
use crate::script::{ClusterShape, Expectation, ExpectedFact, Script};
use crate::tests::finds_in;
use crate::{CoverageEvent, Invariant, PlantedBugs, SimOptions, run};
use quorate_model::data_backup::WantedBackup;
use quorate_model::spec::{SpecDefaults, parse_service};
use quorate_state::command::{Command, DataChange};

/// `store/0` on the first host is the primary, and `store/2` receives nothing from the third second on.
fn with_lagging_replica(ms: u64) -> Script {
    Script::new(ClusterShape::default(), &["store"]).with_fault(3_000, SimFault::EngineFails { host: 2, ms })
}

/// The only replica that is up to date loses its data just before the primary dies.
fn with_both_copies_away() -> Script {
    let wipe = Command::ChangeData("store/1".parse().unwrap(), DataChange::StartEmpty);
    with_lagging_replica(5_000)
        .with_request(4_000, wipe)
        .with_fault(4_080, SimFault::Reboot { host: 0, ms: 6_000 })
}

#[track_caller]
fn assert_only_the_bug_breaks(invariant: Invariant, script: Script, bug: BugKind) {
    let whole = SimOptions { script: Some(Arc::new(script)), faults_ms: 16_000, ..SimOptions::default() };
    let outcome = run(0, &whole);
    assert_eq!(outcome.violations, []);
    assert!(outcome.counts[&CoverageEvent::Promotions] >= 2);
    let planted_bugs = PlantedBugs::with_bug(bug).judged_only_by(invariant);
    finds_in(&SimOptions { planted_bugs, ..whole }, 5, &[invariant]);
}

#[track_caller]
fn assert_only_the_bug_loses_writes(script: Script, bug: BugKind) {
    assert_only_the_bug_breaks(Invariant::EveryPrimaryHasAllAcknowledgedWrites, script, bug);
}

pub(crate) fn find_with_both_copies_away(invariant: Invariant, bug: BugKind) {
    assert_only_the_bug_breaks(invariant, with_both_copies_away(), bug);
}

pub(crate) fn find_with_primary_cut_off(invariant: Invariant, bug: BugKind) {
    let script = with_lagging_replica(500).with_fault(4_000, SimFault::Isolate { host: 0, ms: 8_000 });
    assert_only_the_bug_breaks(invariant, script, bug);
}

#[test]
fn a_member_that_answers_without_detaching_is_found() {
    let script = with_lagging_replica(500).with_fault(4_000, SimFault::FreezeAll { host: 0, ms: 6_000 });
    assert_only_the_bug_loses_writes(script, BugKind::AnswerWhileAttached);
}

/// The first primary writes alone for longer than its successor serves, and returns when that one dies.
#[test]
fn an_election_by_offset_alone_is_found() {
    let script = with_lagging_replica(5_000)
        .with_fault(3_000, SimFault::EngineFails { host: 1, ms: 5_000 })
        .with_fault(7_900, SimFault::Reboot { host: 0, ms: 4_100 })
        .with_fault(11_900, SimFault::Reboot { host: 1, ms: 4_000 });
    assert_only_the_bug_loses_writes(script, BugKind::ElectByOffset);
}

/// All hosts lose power while one replica lags, and each stays off for its own time.
fn with_lost_tail(damaged: usize, off_ms: [u64; 3]) -> Script {
    let mut script = with_lagging_replica(6_000);
    for (host, ms) in off_ms.into_iter().enumerate() {
        let fault =
            if host == damaged { SimFault::LoseTail { host, ms } } else { SimFault::Reboot { host, ms } };
        script = script.with_fault(8_000, fault);
    }
    script
}

#[test]
fn an_election_that_believes_a_member_with_a_lost_tail_is_found() {
    assert_only_the_bug_loses_writes(with_lost_tail(0, [1_000, 7_000, 1_000]), BugKind::RebootIsBelieved);
    assert_only_the_bug_loses_writes(with_lost_tail(1, [7_000, 1_000, 1_000]), BugKind::RebootIsBelieved);
}

#[test]
fn a_lost_tail_costs_no_write_in_whatever_order_the_hosts_return() {
    for seed in 0..12 {
        let mut random = SimRandom::new(seed);
        let script = with_lost_tail(seed as usize % 3, [(); 3].map(|()| random.draw_between(100, 12_000)));
        let options =
            SimOptions { script: Some(Arc::new(script)), faults_ms: 21_000, ..SimOptions::default() };
        let outcome = run(seed, &options);
        assert_eq!(outcome.violations, [], "seed {seed}");
        assert!(outcome.counts[&CoverageEvent::Promotions] >= 2, "seed {seed}");
    }
}

fn with_restore() -> Script {
    let deploy = deploy_with_backups(parse_service(SERVICE_FILE, &SpecDefaults::default()).unwrap()).unwrap();
    let restore = DataChange::RequestRestore { wanted: WantedBackup::Latest, if_latest: false };
    Script::new(ClusterShape::default(), &["store"])
        .with_request(3_000, put_backup_secret().unwrap())
        .with_request(3_500, deploy)
        .with_request(7_000, Command::ChangeData("store/0".parse().unwrap(), restore))
}

#[test]
fn a_restore_that_keeps_later_writes_is_found() {
    let planted_bugs = PlantedBugs::with_bug(BugKind::RestoreKeepsData)
        .judged_only_by(Invariant::EveryPrimaryHasAllAcknowledgedWrites);
    let script = Some(Arc::new(with_restore()));
    let options = SimOptions { script, planted_bugs, faults_ms: 16_000, ..SimOptions::default() };
    let mut found = (0..5).flat_map(|case| run(FIRST_DATABASE_SEED + case, &options).violations);
    assert!(found.any(|violation| violation.detail.contains("does not continue a backup")));
}

#[test]
fn keeping_a_restored_database_gives_up_the_earlier_data_of_members_that_have_not_started_since() {
    let keep = Command::ChangeData("store/0".parse().unwrap(), DataChange::KeepCurrent);
    let mut script = with_restore().with_request(12_000, keep);
    for host in 0..3 {
        script = script.with_fault(6_900, SimFault::EngineFails { host, ms: 9_000 });
    }
    let options = SimOptions { script: Some(Arc::new(script)), faults_ms: 17_000, ..SimOptions::default() };
    let outcome = run(FIRST_DATABASE_SEED, &options);
    assert_eq!(outcome.violations, []);
    assert!(outcome.counts[&CoverageEvent::FoldersErased] >= 3);
}

#[test]
fn a_restore_holds_whichever_host_fails_on_the_way() {
    let mut restores = 0;
    for case in 0..18 {
        let script = with_restore()
            .with_fault(6_000 + case * 250, SimFault::Reboot { host: case as usize % 3, ms: 6_000 });
        let options =
            SimOptions { script: Some(Arc::new(script)), faults_ms: 22_000, ..SimOptions::default() };
        let outcome = run(FIRST_DATABASE_SEED + case, &options);
        assert_eq!(outcome.violations, [], "case {case}");
        restores += u32::from(outcome.counts.contains_key(&CoverageEvent::BackupsFetched));
    }
    assert!(restores >= 9, "only {restores} restores");
}

/// Two witnesses keep the quorum while the hosts of the first two members are attested dead.
#[test]
fn a_restore_on_the_last_host_holds_whenever_the_others_return() {
    let mut alone = 0;
    for case in 0..8 {
        let mut script = with_restore();
        script.shape = ClusterShape { hosts: 5, witnesses: vec![3, 4], ..ClusterShape::default() };
        script.steps.last_mut().unwrap().at_us = 12_000_000;
        for (host, name) in ["n1", "n2"].into_iter().enumerate() {
            let attest = Command::AttestDead { node: name.parse().unwrap(), reason: "burnt".to_owned() };
            script = script
                .with_fault(7_000, SimFault::Reboot { host, ms: 5_000 + case * case * 100 })
                .with_request(11_000, attest);
        }
        let expect = Arc::from([Expectation {
            at_us: 16_500_000,
            fact: ExpectedFact::Runs { slot: "store/0".parse().unwrap(), on: vec![2] },
        }]);
        let script = Some(Arc::new(script));
        let options = SimOptions { script, expect, faults_ms: 26_000, ..SimOptions::default() };
        let outcome = run(FIRST_DATABASE_SEED + case, &options);
        assert_eq!(outcome.violations, [], "case {case}");
        alone += u32::from(outcome.unmet.is_empty());
    }
    assert!(alone > 0, "no restore has put store/0 on the last host");
}

#[test]
fn drawn_worlds_with_a_database_keep_all_invariants() {
    for seed in FIRST_DATABASE_SEED..FIRST_DATABASE_SEED + 16 {
        assert_eq!(run(seed, &SimOptions::default()).violations, [], "seed {seed}");
    }
}

#[test]
fn drawn_worlds_change_their_primary_and_keep_all_invariants() {
    let mut promotions = 0;
    for seed in FIRST_SEED..FIRST_SEED + 12 {
        let outcome = run(seed, &SimOptions::default());
        assert_eq!(outcome.violations, []);
        promotions += outcome.counts.get(&CoverageEvent::Promotions).copied().unwrap_or(0);
    }
    assert!(promotions >= 10, "only {promotions} promotions");
}
