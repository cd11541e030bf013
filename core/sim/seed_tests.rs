//! Runs 300 seeded worlds against the real decision code; `tests/long.sh seeds` draws thousands. No invariant may
//! break, and the rare cases must actually occur. A failure names the seed that reproduces it:
//! `quorate sim --kind cluster --seed N`.

use std::ops::Range;

use crate::report::SeedsReport;
use crate::{CoverageEvent, SimOptions, run};

fn run_without_violation(seeds: impl IntoIterator<Item = u64>) -> SeedsReport {
    let mut report = SeedsReport::default();
    for seed in seeds {
        let outcome = run(seed, &SimOptions::default());
        if let Some(violation) = outcome.violations.first() {
            panic!(
                "seed {seed}, step {}, {} ms: {}: {}\n{}",
                violation.step,
                violation.at_ms,
                violation.invariant,
                violation.detail,
                violation.last.join("\n")
            );
        }
        report.add_outcome(outcome);
    }
    report
}

fn clean(seeds: Range<u64>) -> SeedsReport {
    let report = run_without_violation(seeds);
    // Clean runs prove nothing unless the dangerous situations actually occurred.
    let rare = [
        CoverageEvent::Crashes,
        CoverageEvent::Reboots,
        CoverageEvent::PowerLosses,
        CoverageEvent::ForcedQuorums,
        CoverageEvent::Restores,
        CoverageEvent::WritesLost,
        CoverageEvent::InventoriesTaken,
        CoverageEvent::FormerMembersRefused,
        CoverageEvent::GuardKills,
        CoverageEvent::TwinKills,
        CoverageEvent::GuardFreezes,
        CoverageEvent::TwinFreezes,
        CoverageEvent::Pauses,
        CoverageEvent::Suspends,
        CoverageEvent::WallJumps,
        CoverageEvent::Isolations,
        CoverageEvent::OneWayCuts,
        CoverageEvent::SegmentsLost,
        CoverageEvent::Clones,
        CoverageEvent::OldStates,
        CoverageEvent::Upgrades,
        CoverageEvent::Downgrades,
        CoverageEvent::StartsRefusedByData,
        CoverageEvent::NewCommandsRefused,
        CoverageEvent::LevelsRaised,
        CoverageEvent::LogTailsLost,
        CoverageEvent::DisksWiped,
        CoverageEvent::CopiesRefused,
        CoverageEvent::WritesRefused,
        CoverageEvent::EnginesHung,
        CoverageEvent::StartsFailed,
        CoverageEvent::LateStartsRefused,
        CoverageEvent::SettingsChanged,
        CoverageEvent::Joins,
        CoverageEvent::Departures,
        CoverageEvent::Adoptions,
        CoverageEvent::LeaderChanges,
        CoverageEvent::LeaseStops,
        CoverageEvent::Fences,
        CoverageEvent::FencesFailed,
        CoverageEvent::FencesLied,
        CoverageEvent::Rejoins,
        CoverageEvent::EndedByAcknowledgement,
        CoverageEvent::EndedByFence,
        CoverageEvent::EndedByReboot,
        CoverageEvent::EndedBySilence,
        CoverageEvent::MigrationsDone,
        CoverageEvent::MigrationsRolledBack,
        CoverageEvent::Retried,
        CoverageEvent::RestartsWithoutLease,
        CoverageEvent::PartsTaken,
        CoverageEvent::StartsOnNewestData,
        CoverageEvent::LossesAllowed,
        CoverageEvent::PreparationsFailed,
        CoverageEvent::FoldersTakenBack,
        CoverageEvent::FoldersErased,
        CoverageEvent::DataMoved,
        CoverageEvent::ViewsJudged,
        CoverageEvent::ViewsJudgedWithoutQuorum,
    ];
    for what in rare {
        let times = report.counts.get(&what).copied().unwrap_or(0);
        assert!(times > 0, "{what} never happened in {} seeds", report.seeds);
    }
    report
}

#[test]
fn seeds_0_to_49_break_no_invariant() {
    clean(0..50);
}

#[test]
fn seeds_50_to_99_break_no_invariant() {
    let counts = clean(50..100).counts;
    // These events are too rare to require in every range of seeds.
    assert!(counts.contains_key(&CoverageEvent::MachinesMoved));
    assert!(counts.contains_key(&CoverageEvent::OlderNodesRefused));
    assert!(counts.contains_key(&CoverageEvent::EndedByAttestation));
}

#[test]
fn seeds_100_to_199_break_no_invariant() {
    clean(100..200);
}

#[test]
fn seeds_200_to_299_break_no_invariant() {
    clean(200..300);
}

#[test]
fn a_failover_to_a_missing_copy_ends_when_the_newest_data_return() {
    run_without_violation([264_500_234]);
}

#[test]
fn a_standby_copy_outlives_a_revert_that_a_restore_of_the_cluster_has_hidden() {
    run_without_violation([4_014_942_572]);
}

#[test]
fn a_keeper_that_stops_right_after_its_inventory_keeps_a_claim() {
    run_without_violation([978_424_918]);
}

#[test]
fn a_release_restarts_a_failing_instance_of_the_release_before_it() {
    run_without_violation([978_424_848]);
}

#[test]
fn an_instance_starts_once_the_choice_of_a_missing_backup_is_withdrawn() {
    run_without_violation([939_090_238]);
}

#[test]
fn a_host_that_has_rebooted_beside_its_clone_returns_by_the_advice_of_the_alert() {
    run_without_violation([939_090_330]);
}

#[test]
fn a_restore_separates_two_members_whose_data_are_on_one_node() {
    run_without_violation([3_026_652_517]);
}

#[test]
fn an_old_version_gives_up_its_address_on_a_dead_link() {
    run_without_violation([264_501_291]);
}

#[test]
fn an_instance_under_a_frozen_guard_is_not_shown_as_stopped() {
    run_without_violation([264_502_275]);
}

#[test]
fn replayed_moves_a_restore_and_advice_to_migrate_are_no_violations() {
    run_without_violation([264_500_856, 264_501_278, 264_500_039]);
}

#[test]
fn a_service_that_may_lose_all_data_may_restart_on_a_disk_that_was_just_wiped() {
    run_without_violation([7_000_000_985]);
}

#[test]
fn a_choice_of_other_data_replaces_a_restore_in_the_same_entry() {
    let outcome = run(7_000_001_682, &SimOptions { site: true, ..SimOptions::default() });
    assert_eq!(outcome.violations.first(), None);
}

#[test]
fn a_node_that_has_shut_down_beside_its_clone_says_how_it_returns() {
    let outcome = run(7_000_001_782, &SimOptions { site: true, ..SimOptions::default() });
    assert_eq!(outcome.violations.first(), None);
}

/// Each of these worlds has shown a fault that no other test covers.
#[test]
fn worlds_that_once_broke_an_invariant_stay_clean() {
    let worlds = [
        (17_179_900_382, "a restore to before a step that was changed alone"),
        (17_179_901_060, "a replaced database, and a node whose clock is behind"),
        (34_362_830_002, "an advised fence of a host that is then to be brought back"),
        (34_362_830_660, "a recovery that forgets the newest of two rollbacks with data"),
        (34_362_830_934, "a clone under the name of one that a recovery has forgotten"),
        (34_362_831_068, "a job that waits for a release without room"),
        (34_362_831_128, "the restore of a backup whose database the cluster has not heard of"),
        (34_362_831_286, "the advice for a clone that has not got its data"),
        (34_362_831_914, "a proof whose server loses the database"),
        (34_362_832_024, "a container of a clone whose disk is wiped during its start"),
        (34_365_738_468, "a failover to a copy from before a step that a slow clock has dated"),
        (34_366_738_699, "a held dependant on a host that shuts down"),
        (34_366_738_711, "a patience that is set, and a lease that is shortened, while a node is cut off"),
        (34_368_738_384, "a restore of the cluster to before a database's first password"),
        (34_368_740_898, "a failed step that a release tries again after its backup"),
        (34_370_738_712, "an earlier rollback with data that the survivors of a forced quorum replay"),
        (34_370_738_766, "the way back from a release that has renamed a database"),
        (34_370_738_838, "a clone that starts empty after its migration"),
        (34_370_739_577, "a write that is missed while a former standby is cut off"),
        (34_370_740_452, "a restore to a moment at which a clone was being deleted"),
        (34_371_738_534, "a reboot between the copy of a clone's data and its record"),
        (34_371_739_275, "a return to reverted data whose standby copy is newer"),
        (34_371_739_370, "a pinned service when only a witness is left"),
        (34_371_739_994, "reverted data whose host and standby are gone for good"),
        (34_370_740_576, "a proof whose server is started empty"),
        (34_373_738_438, "a paused rollout whose earlier version has lost its volume to another service"),
        (
            34_371_742_674,
            "a restore that forgets a clone between the preparation of its folder and its start",
        ),
        (34_371_742_682, "a container without volumes that starts on a disk which has just been wiped"),
        (34_370_740_498, "a release that asks for a backup of reverted data"),
        (34_373_739_154, "a node that has shut down beside its clone, long before it boots again"),
        (34_373_739_000, "a stopped stack that a one-off container wakes"),
        (34_373_739_436, "an empty start of a database whose first primary was never recorded"),
        (34_372_739_642, "a proof that is made again while an operator follows advice"),
        (34_372_740_132, "a rollback with data that gives a step a later mount"),
        (34_373_739_798, "a step whose image fails only its health check"),
        (34_373_740_751, "an instance that a restore adopts on a disk without its data"),
        (34_372_740_984, "a proof of a project with a service that is scaled to zero"),
        (34_373_740_451, "a newer standby copy that a recovery has put aside before a revert is known"),
        (34_373_741_241, "a restore of a database with the data of two members on one node"),
        (34_373_741_831, "a copy that is chosen just before its host goes back to a snapshot"),
        (34_373_741_830, "an inventory while the last writer of a stack is still stopping"),
        (34_373_742_340, "a clone with only a database, whose stack begins again on a new disk"),
        (34_372_742_341, "a revert after the file has dropped its standby copies"),
        (34_373_742_878, "a failing service whose earlier folder has passed to another one"),
        (34_375_738_704, "a forced quorum that forgets the rotation of a database's password"),
        (34_375_738_838, "data from before a step whose release differs only in a mount"),
        (34_374_738_992, "a proof in which a prerequisite has no replicas"),
        (34_375_738_802, "a restore that finds the stack of a deleted clone running"),
        (34_374_739_651, "a forced first primary beside a silent member with the data of a deleted service"),
        (34_374_739_970, "a forced promotion after a recovery, while the only member is still starting"),
        (34_374_739_798, "a fenced node beside its clone"),
        (34_374_740_260, "a purged project that is deployed again before its database is erased"),
        (34_374_740_167, "a standby whose clock stands still, and which then reboots"),
        (34_376_738_582, "an attestation that crosses the new facts of its rebooted host"),
        (34_376_738_900, "a recovery that leaves a proof with the server of a later one"),
        (34_377_838_386, "a failing instance and a waiting replica, for which the same host returns"),
        (34_378_738_429, "a patient service that runs with a stopped one"),
        (34_378_738_505, "a promotion that crosses an accepted loss and the choice of an older copy"),
        (34_378_738_526, "a leader of two that loses the entry which took the other's vote"),
        (34_379_740_364, "a standby copy that a failed move has installed, and a revert at its source"),
        (34_379_740_729, "standby copies that the file drops while their source is going back to a snapshot"),
        (34_379_741_244, "a clone's database whose stop signal is lost just before the faults end"),
        (34_379_741_534, "a node that loses power while its clone is in doubt"),
        (34_379_744_760, "a removal that is repeated after another voter has lost its disk"),
        (17_179_901_231, "an older copy while the displaced data are on a replaced disk"),
        (17_179_901_009, "a node that replays an old recovery"),
        (17_179_902_979, "the end of a run that is due when a move is called off"),
        (17_179_903_396, "a copy that is chosen in the entry that answers a restore"),
        (34_359_738_414, "a clone whose host is gone for good"),
        (34_362_820_444, "a clone whose node is lost between the copy of its data and its start"),
        (34_362_820_498, "a way back from the restore of a database that its server had lost"),
        (34_362_820_544, "a clone that expires under a leader whose clock is behind"),
    ];
    for (seed, about) in worlds {
        let outcome = run(seed, &SimOptions { site: u64::is_multiple_of(seed, 2), ..SimOptions::default() });
        assert!(outcome.violations.is_empty(), "{about}: {:?}", outcome.violations);
    }
}
