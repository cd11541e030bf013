//! The list of all that the simulator checks. `docs/dev/simulator.md` says what each check leaves unjudged, and why.

use std::fmt;

use serde::Serialize;

macro_rules! list_invariants {
    ($($name:ident,)*) => {
        /// A statement that holds in every world. Each needs a row in `planted_fault_tests.rs`.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
        #[serde(rename_all = "snake_case")]
        pub enum Invariant {
            $($name,)*
        }

        impl Invariant {
            #[cfg(test)]
            pub(crate) const ALL: &[Self] = &[$(Self::$name,)*];
        }
    };
}

list_invariants! {
    // Claims, leases and the log
    NoExclusiveSlotRunsTwice,
    NoClaimEndsWhileItsInstanceRuns,
    NothingStartsUnderATokenThatIsNotCurrent,
    NothingStartsWithoutALiveLease,
    WhatLostItsLeaseIsDeadByItsDeadline,
    CriticalKeepsRunningOnANodeThatIsCutOff,
    OnlyWhatCouldRunTwiceStopsWithoutALease,
    NoAddressIsOnTwoHosts,
    OneFenceForEachTargetAtATime,
    AShutdownLeavesNothingRunning,
    EqualRevisionMeansEqualStateHash,
    AcknowledgedCommandsAreNeverLost,
    AnAgentDecidesAsOnTheWholeState,
    ACellRunsNothingThatItsParentHasTakenBack,

    // Placement
    AfterTheHealAllPlaceableWorkRuns,
    EverythingThatDoesNotRunSaysWhy,
    ThePlanAsksForWhatIsPossible,
    WorkingByChangesEqualsAFullPass,
    CapacityIsNeverExceeded,
    EachAutomaticPortHasOneProcess,
    PreemptionIsOnlyDownward,
    AnOperationNeverBreaksAMinimum,
    StartFirstKeepsTheHealthyCount,
    AMigrationEndsWithOneOwner,
    WhatItsHostHasBrokenIsSoonHealthyElsewhere,
    WhatIsBrokenEverywhereComesToRest,
    NothingIsPlacedBeforeItsPrerequisites,
    DependantsStopFirst,
    CompanionsEndUpTogether,
    ServicesThatStayApartShareNoHost,
    EveryNodeEndsUpWithOneInstance,
    AHeldServiceIsLeftAlone,
    RebalancingComesToRest,

    // Jobs and finished work
    WhatHasFinishedNeverRunsAgain,
    ATickRunsOnce,
    NothingIsFiredForTheTimeBeforeAnEdit,
    RunsOverlapNoMoreThanAllowed,
    EveryTickRunsOrSaysWhyNot,

    // Data
    NothingStartsWithoutItsNewestData,
    NoNewestDataAreErased,
    NothingStartsWithoutItsBackup,
    AMigrationLosesNoState,
    AShutdownLosesNoWrite,
    AStandbyCopyIsOfOneMoment,
    AStandbyCopyNeverGetsOlder,
    AFailoverStaysWithinMaxLoss,
    NothingStartsOnRevertedDataUnasked,
    OnlyARevertIsTakenForOne,
    NoFailoverUsesASuspectCopy,
    HeldDataStayWhereTheyAre,
    AKeeperOutlastsItsWriters,
    NoMemberRunsUnderTwoNames,
    NoDataHaveTwoWritersUnasked,

    // Databases
    OneProcessTakesWrites,
    EveryPrimaryHasAllAcknowledgedWrites,
    InitRunsOnce,
    NoContainerIsWithoutItsDatabaseOrLogin,
    FilesAndDatabaseBelongToOneChoice,
    AWayBackChangesNoOtherDatabase,
    NoDatabaseWithUnacceptedWritesIsErased,
    ARollbackWithDataUndoesTheMigration,

    // Releases
    NoStepIsCutShortUnasked,
    NoRollbackRunsAStep,
    AMemberHasTheRoleOfItsProgram,
    NoReleaseStopsItsOwnServer,
    WhatIsSaidOfAReleaseHasHappened,
    AReleaseIsJudgedByItsAnswersAndItsData,
    AProjectSettlesOnOneRelease,
    NoExclusivePairRunsOnTwoHosts,

    // Clones
    ACloneHasNothingOfItsOriginal,
    NoCloneStartsWithoutItsData,
    NoCloneKeepsProductionFromRunning,
    ClonesAndProofsEndAndLeaveNothing,

    // Views and messages
    AViewClaimsNoQuorumThatItLacks,
    AViewCallsHealthyOnlyWhatRuns,
    AViewCallsStoppedOnlyWhatHasStopped,
    AViewAgreesOnWhetherThereIsAProblem,
    AViewWarnsOfASecondCopy,
    AViewSaysWhereTheNewestDataAre,
    AViewWarnsOfDataFromBeforeAStep,
    AViewForetellsOnlyWhatHappens,
    AViewOfTheCatalogueIsTrueOrStale,
    AServiceThatStaysDownIsAnnounced,

    // Previews, forecasts and advice
    PreviewsComeTrue,
    TheDrawnIncidentHappens,
    WhatIsForetoldToRunRunsThere,
    ARestartComesWhenItIsForetold,
    AHostIsPoweredOffAsForetold,
    ALossNeverExceedsItsForecast,
    AFailoverWaitsForTheForetoldEvidence,
    AnOfferedChoiceChangesSomething,
    AdviceHelps,
    AdviceEndsTheTroubleThatItWasGivenFor,
    AdviceNeverRunsAnythingTwice,
    AdviceLosesOnlyDataThatItNames,
}

impl Invariant {
    pub(crate) fn to_words(self) -> String {
        self.to_string().replace('_', " ")
    }
}

impl fmt::Display for Invariant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = serde_json::to_value(self).unwrap_or_default();
        f.pad(name.as_str().unwrap_or_default())
    }
}
