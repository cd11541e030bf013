//! Shows that each invariant can fail. It has a row here, and so a test of its name, in which it has to find a fault that
//! is planted in a running world. The other test files have further faults for some of them.

use crate::advice::tests::find_in_advice;
use crate::choices::tests::{
    find_before_incident, find_in_choices, is_cut_with_late_fence, is_death_with_fence,
    is_death_with_late_fence, is_split_without_fence,
};
use crate::host::images::ImageFlaw;
use crate::planted_bugs::BugKind as Bug;
use crate::shutdown_tests::find_in_shutdown;
use crate::sites::clone_tests::find_with_clone;
use crate::sites::database_tests::find_with_database;
use crate::sites::release_bug_tests::{
    find_during_step, find_in_bad_release, find_in_good_release, find_in_renaming,
};
use crate::standby_tests::find_in_failover;
use crate::tests::{finds_in, without_disasters};
use crate::{
    Invariant, PlantedBugs, Scenario, SimOptions, address_tests, cell_tests, copy_fault_tests, data_tests,
    notification_tests, patience_tests, previews, primary_tests, proxied_tests, sick_host_tests, sites,
    stack_tests,
};

/// Each function of a row gets the invariant as its first argument, and panics unless that very invariant breaks.
macro_rules! plant_faults {
    ($($invariant:ident: $($($find:ident)::+($($argument:expr),*)),+;)*) => {
        const WITH_PLANTED_FAULT: &[Invariant] = &[$(Invariant::$invariant),*];

        $(
            #[test]
            #[expect(non_snake_case, reason = "the test has the name of its invariant")]
            fn $invariant() {
                $($($find)::+(Invariant::$invariant, $($argument),*);)+
            }
        )*
    };
}

plant_faults! {
    // Claims, leases and the log
    NoExclusiveSlotRunsTwice: find_alone(Bug::ForgetRegistry, 120);
    NoClaimEndsWhileItsInstanceRuns:
        find_first(Bug::ImpatientSilence, 15),
        find_first(Bug::FenceByWord, 30),
        find_first(Bug::ForgetClaimsOfLost, 30);
    NothingStartsUnderATokenThatIsNotCurrent: find_alone(Bug::StartForeignClaims, 3);
    NothingStartsWithoutALiveLease: find_first(Bug::StartWithoutLease, 5);
    WhatLostItsLeaseIsDeadByItsDeadline: find_first(Bug::ForgetDeadlines, 5);
    CriticalKeepsRunningOnANodeThatIsCutOff: find_first(Bug::KillCritical, 10);
    OnlyWhatCouldRunTwiceStopsWithoutALease: patience_tests::find_guard_that_ignores_patience();
    NoAddressIsOnTwoHosts:
        address_tests::find_in_freeze(Bug::AddressWithoutGrace),
        address_tests::find_in_freeze(Bug::AddressReadsClockOnce),
        address_tests::find_in_migration(Bug::StopLeavesAddress);
    OneFenceForEachTargetAtATime: find_first(Bug::SecondFence, 30), find_first(Bug::RepeatedFence, 30);
    AShutdownLeavesNothingRunning: find_in_shutdown(Bug::ExitBeforeHandover);
    EqualRevisionMeansEqualStateHash: find_first(Bug::UnequalApply, 5);
    AcknowledgedCommandsAreNeverLost: find_first(Bug::AnswerBeforeCommit, 10);
    AnAgentDecidesAsOnTheWholeState: cell_tests::find_misleading_part();
    ACellRunsNothingThatItsParentHasTakenBack:
        cell_tests::find_parent_that_does_not_wait(),
        cell_tests::find_cell_that_renews_its_leases();

    // Placement
    AfterTheHealAllPlaceableWorkRuns: find_first(Bug::DropFetches, 60);
    EverythingThatDoesNotRunSaysWhy: find_first(Bug::SilentPlan, 3);
    ThePlanAsksForWhatIsPossible: find_first(Bug::GrantInWrongEpoch, 3), find_first(Bug::RestlessPlan, 3);
    WorkingByChangesEqualsAFullPass: find_alone(Bug::SilentPlan, 3);
    CapacityIsNeverExceeded: find_first(Bug::OversizedNodes, 5);
    EachAutomaticPortHasOneProcess: proxied_tests::find_in_restart(Bug::IgnoreTakenPorts, 4);
    PreemptionIsOnlyDownward: find_first(Bug::IdlePreemption, 3);
    AnOperationNeverBreaksAMinimum: find_alone(Bug::HastyRollout, 60), find_alone(Bug::BlindRollout, 60);
    StartFirstKeepsTheHealthyCount: proxied_tests::find_in_restart(Bug::StopBeforeSpare, 1);
    AMigrationEndsWithOneOwner: find_alone(Bug::FalseAcknowledgement, 30);
    WhatItsHostHasBrokenIsSoonHealthyElsewhere: sick_host_tests::find_instance_that_stays_for_each_cause();
    WhatIsBrokenEverywhereComesToRest: sick_host_tests::find_host_that_is_tried_again();
    NothingIsPlacedBeforeItsPrerequisites: find_with_relations(Bug::IgnoreAfter);
    DependantsStopFirst: find_with_relations(Bug::NeedsIsOnlyAfter);
    CompanionsEndUpTogether: find_with_relations(Bug::IgnoreWith);
    ServicesThatStayApartShareNoHost: find_with_relations(Bug::IgnoreApart);
    EveryNodeEndsUpWithOneInstance: find_with_relations(Bug::SkipOneNode);
    AHeldServiceIsLeftAlone: find_with_relations(Bug::RestartHeld);
    RebalancingComesToRest: find_with_relations(Bug::RestlessRebalance);

    // Jobs and finished work
    WhatHasFinishedNeverRunsAgain: find_alone(Bug::ForgetFinishedWork, 10);
    ATickRunsOnce: find_alone(Bug::ForgetTicks, 12);
    NothingIsFiredForTheTimeBeforeAnEdit: find_alone(Bug::ResumeInThePast, 12);
    RunsOverlapNoMoreThanAllowed: find_alone(Bug::IgnoreOverlap, 12);
    EveryTickRunsOrSaysWhyNot: find_alone(Bug::DropTicks, 12);

    // Data
    NothingStartsWithoutItsNewestData: data_tests::find_node_that_prepares_any_folder();
    NoNewestDataAreErased: data_tests::find_node_that_erases_kept_data();
    NothingStartsWithoutItsBackup: stack_tests::find_first_start_without_backup();
    AMigrationLosesNoState: find_first(Bug::KeepOldCopy, 30);
    AShutdownLosesNoWrite: find_in_shutdown(Bug::ShutdownIsLoss);
    AStandbyCopyIsOfOneMoment: find_in_failover(Bug::HalfCopyCounts, "500ms");
    AStandbyCopyNeverGetsOlder:
        find_in_failover(Bug::OldSourceOverwrites, "500ms"),
        copy_fault_tests::find_copy_of_reverted_data();
    AFailoverStaysWithinMaxLoss: find_in_failover(Bug::CopyNeverAges, "5s");
    NothingStartsOnRevertedDataUnasked: copy_fault_tests::find_revert_while_standby_is_down();
    OnlyARevertIsTakenForOne: copy_fault_tests::find_power_cut_taken_for_revert();
    NoFailoverUsesASuspectCopy: copy_fault_tests::find_failover_to_suspect_copy();
    HeldDataStayWhereTheyAre: sites::tests::find_failover_of_held_data();
    AKeeperOutlastsItsWriters: stack_tests::find_other_data_under_a_writer();
    NoMemberRunsUnderTwoNames: sites::tests::find_member_under_two_names();
    NoDataHaveTwoWritersUnasked: find_in_renaming(Bug::FalseAcknowledgement);

    // Databases
    OneProcessTakesWrites: primary_tests::find_with_primary_cut_off(Bug::ForgetDeadlines);
    EveryPrimaryHasAllAcknowledgedWrites:
        primary_tests::find_with_both_copies_away(Bug::OneAnswerFewer),
        primary_tests::find_with_both_copies_away(Bug::EmptyMemberCounts);
    InitRunsOnce: primary_tests::find_with_both_copies_away(Bug::EmptyMemberInitializes);
    NoContainerIsWithoutItsDatabaseOrLogin:
        find_with_database(Bug::ProvisionIsAssumed),
        find_with_database(Bug::RotationClosesBothLogins);
    FilesAndDatabaseBelongToOneChoice:
        find_with_database(Bug::RestoreKeepsDatabase),
        find_with_database(Bug::ServerForgetsToken);
    AWayBackChangesNoOtherDatabase: find_with_database(Bug::RestoreTakesWholeServer);
    NoDatabaseWithUnacceptedWritesIsErased: find_with_database(Bug::EraseReplacedDatabase);
    ARollbackWithDataUndoesTheMigration: find_with_database(Bug::LoadCopiesLiveDatabase);

    // Releases
    NoStepIsCutShortUnasked: find_during_step(Bug::StepsAreCutShort);
    NoRollbackRunsAStep: find_in_bad_release(Bug::TakingBackForgetsSteps, ImageFlaw::Crashes);
    AMemberHasTheRoleOfItsProgram: find_in_good_release(Bug::EveryMemberIsAServer);
    NoReleaseStopsItsOwnServer: find_in_good_release(Bug::ReleaseStopsItsServers);
    WhatIsSaidOfAReleaseHasHappened: find_in_bad_release(Bug::FailedReleaseIsDone, ImageFlaw::Crashes);
    AReleaseIsJudgedByItsAnswersAndItsData:
        find_in_bad_release(Bug::FailedReleaseIsDone, ImageFlaw::AnswersErrors);
    AProjectSettlesOnOneRelease: find_in_good_release(Bug::NodeKeepsFirstVersion);
    NoExclusivePairRunsOnTwoHosts: find_in_good_release(Bug::PairIsSplit);

    // Clones
    ACloneHasNothingOfItsOriginal:
        find_with_clone(&[Bug::CloneMountsOriginal, Bug::CloneUsesOriginalDatabase]),
        find_with_clone(&[Bug::CloneKeepsHostName, Bug::CloneMakesBackups]);
    NoCloneStartsWithoutItsData: find_with_clone(&[Bug::CloneStartsEmpty, Bug::CloneLacksDatabase]);
    NoCloneKeepsProductionFromRunning: find_with_clone(&[Bug::ClonesComeFirst]);
    ClonesAndProofsEndAndLeaveNothing:
        find_with_clone(&[Bug::CloneFoldersAreKept, Bug::ClonesNeverExpire, Bug::ProofsNeverEnd]);

    // Views and messages
    AViewClaimsNoQuorumThatItLacks: find_alone(Bug::ViewKeepsQuorum, 40);
    AViewCallsHealthyOnlyWhatRuns: find_alone(Bug::ViewKeepsReports, 40);
    AViewCallsStoppedOnlyWhatHasStopped:
        find_alone(Bug::ViewTakesLostForStopped, 40),
        find_alone(Bug::ViewTakesCordonedForDrained, 40);
    AViewAgreesOnWhetherThereIsAProblem:
        find_alone(Bug::VerdictIgnoresNodes, 40),
        find_alone(Bug::VerdictWarnsOfCordons, 40);
    AViewWarnsOfASecondCopy: find_with_second_copy(Bug::ViewHidesSecondCopy);
    AViewSaysWhereTheNewestDataAre: find_alone(Bug::ViewKeepsDataNode, 40);
    AViewWarnsOfDataFromBeforeAStep: sites::release_tests::find_healthy_verdict_on_data_from_before_a_step();
    AViewForetellsOnlyWhatHappens: find_alone(Bug::ViewForetellsEveryStop, 40);
    AViewOfTheCatalogueIsTrueOrStale: find_alone(Bug::CatalogueIsNeverStale, 40);
    AServiceThatStaysDownIsAnnounced: notification_tests::find_in_messages(Bug::OpenIncidentHidesOutages);

    // Previews, forecasts and advice
    PreviewsComeTrue: find_in_previews(Bug::PreviewOmitsInstance), find_in_previews(Bug::PreviewTakesNoTime);
    TheDrawnIncidentHappens: find_before_incident(Bug::NothingIsGranted);
    WhatIsForetoldToRunRunsThere: find_in_choices(Bug::RestartOnWrongNode, is_cut_with_late_fence);
    ARestartComesWhenItIsForetold: find_in_choices(Bug::RestartBySlowerEvidence, is_cut_with_late_fence);
    AHostIsPoweredOffAsForetold:
        find_in_choices(Bug::WrongHostPoweredOff, is_cut_with_late_fence),
        find_in_choices(Bug::MinorityExpectsNoFence, is_cut_with_late_fence);
    ALossNeverExceedsItsForecast: find_in_choices(Bug::WaitingLosesLikeFencing, is_cut_with_late_fence);
    AFailoverWaitsForTheForetoldEvidence: find_in_choices(Bug::ForecastNamesFence, is_death_with_late_fence);
    AnOfferedChoiceChangesSomething:
        find_in_choices(Bug::NeedlessFenceAdvised, is_death_with_fence),
        find_in_choices(Bug::FenceWithoutDevice, is_split_without_fence);
    AdviceHelps: find_in_choices(Bug::NeedlessFenceAdvised, is_death_with_fence);
    AdviceEndsTheTroubleThatItWasGivenFor: find_in_advice(Bug::AdviceForgetsRecovery, "vital");
    AdviceNeverRunsAnythingTwice: find_in_advice(Bug::AdviceForgetsRecovery, "vital");
    AdviceLosesOnlyDataThatItNames: find_in_advice(Bug::AdviceHidesLoss, "db");
}

#[test]
fn every_invariant_has_a_planted_fault() {
    let missing = Vec::from_iter(Invariant::ALL.iter().filter(|it| !WITH_PLANTED_FAULT.contains(it)));
    assert!(missing.is_empty(), "no planted fault shows that these can fail: {missing:?}");
}

#[test]
fn every_invariant_has_a_row_in_the_manual() {
    let page = include_str!("../../docs/dev/simulator.md");
    let mut listed =
        Vec::from_iter(page.lines().filter_map(|line| Some(line.strip_prefix("| `")?.split_once('`')?.0)));
    let mut known = Vec::from_iter(Invariant::ALL.iter().map(ToString::to_string));
    listed.sort_unstable();
    known.sort_unstable();
    assert_eq!(listed, known);
}

/// In one of so many drawn worlds, the invariant is the first to break.
fn find_first(invariant: Invariant, bug: Bug, seeds: u64) {
    finds_in(&without_disasters(PlantedBugs::with_bug(bug)), seeds, &[invariant]);
}

/// For a bug that other invariants would notice first.
fn find_alone(invariant: Invariant, bug: Bug, seeds: u64) {
    finds_in(&without_disasters(PlantedBugs::with_bug(bug).judged_only_by(invariant)), seeds, &[invariant]);
}

fn find_with_relations(invariant: Invariant, bug: Bug) {
    let options = without_disasters(PlantedBugs::with_bug(bug).judged_only_by(invariant));
    finds_in(&SimOptions { relations: Some(true), heal_ms: 20_000, ..options }, 30, &[invariant]);
}

fn find_with_second_copy(invariant: Invariant, bug: Bug) {
    let text = include_str!("../../tests/sim/scenarios/exclusive-during-a-cut/scenario.yaml");
    let mut options = Scenario::parse(text).unwrap_or_else(|errors| panic!("{errors}")).to_options();
    options.planted_bugs = PlantedBugs::with_bug(bug).judged_only_by(invariant);
    finds_in(&options, 3, &[invariant]);
}

fn find_in_previews(invariant: Invariant, bug: Bug) {
    let outcome = previews::try_with_bugs(1, false, PlantedBugs::with_bug(bug));
    assert_eq!(outcome.violations.first().map(|found| found.invariant), Some(invariant), "{bug:?}");
}
