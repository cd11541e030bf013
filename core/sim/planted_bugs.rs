//! Safety rules that tests can switch off and bugs that they can plant, to prove that the simulator would notice.
//!
//! The effects are implemented in the simulated code around the real decision functions, and can be enabled only in
//! test builds.

#[cfg(test)]
use std::collections::BTreeSet;

use crate::Invariant;

/// The bugs and disabled rules of a world. Always empty outside the simulator's tests.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct PlantedBugs {
    #[cfg(test)]
    bugs: BTreeSet<BugKind>,
    #[cfg(test)]
    rules_off: BTreeSet<SafetyRule>,
    #[cfg(test)]
    only_invariant: Option<Invariant>,
}

#[cfg(test)]
impl PlantedBugs {
    pub(super) fn with_bug(bug: BugKind) -> Self {
        Self { bugs: BTreeSet::from([bug]), ..Self::default() }
    }

    pub(super) fn without_rules(rules: &[SafetyRule]) -> Self {
        Self { rules_off: rules.iter().copied().collect(), ..Self::default() }
    }

    /// Checks only this invariant, because other checkers would notice the bug first.
    pub(super) fn judged_only_by(self, invariant: Invariant) -> Self {
        Self { only_invariant: Some(invariant), ..self }
    }
}

impl PlantedBugs {
    #[cfg(test)]
    pub(super) fn has_bug(&self, bug: BugKind) -> bool {
        self.bugs.contains(&bug)
    }

    #[cfg(test)]
    pub(super) fn is_rule_off(&self, rule: SafetyRule) -> bool {
        self.rules_off.contains(&rule)
    }

    #[cfg(test)]
    pub(super) fn judging_invariant(&self) -> Option<Invariant> {
        self.only_invariant
    }

    #[cfg(not(test))]
    #[expect(clippy::unused_self, reason = "everything is judged outside of tests")]
    pub(super) fn judging_invariant(&self) -> Option<Invariant> {
        None
    }

    #[cfg(not(test))]
    #[expect(clippy::unused_self, reason = "nothing is broken outside of tests")]
    pub(super) fn has_bug(&self, _: BugKind) -> bool {
        false
    }

    #[cfg(not(test))]
    #[expect(clippy::unused_self, reason = "nothing is broken outside of tests")]
    pub(super) fn is_rule_off(&self, _: SafetyRule) -> bool {
        false
    }
}

/// Rules of the safety model. Without any one of them an exclusive slot can run twice.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum SafetyRule {
    /// An expired or lost lease returns only by a committed rejoin.
    RejoinAfterExpiry,
    /// A node starts instances only after it has applied the revision named in its lease answer.
    AppliedRevision,
    /// A node starts an instance only if its token is not below the slot's highest, and in the lease epoch of its own
    /// State.
    CurrentToken,
    /// Without a live lease, a node process restarts a crashed critical instance only if it has had a lease itself.
    RestartAfterOwnLease,
    /// A claim names the boot to which it was granted.
    ClaimNamesBoot,
    /// A heartbeat is answered only after a quorum round that began after it arrived.
    QuorumBeforeAnswer,
    /// A twin enforces the deadlines too.
    GuardTwin,
    /// Evidence uses the stricter of old and new terms.
    StricterTerms,
    /// New terms count once the guard holds them.
    TermsHeldByGuard,
    /// A shorter patience counts once the guard holds it.
    PatienceHeldByGuard,
    /// New terms take effect only with a renewal, never on an expired lease.
    TermsByRenewal,
    /// A wiped disk is a new voter.
    WipedIsNewVoter,
    /// The boot of a clone is not taken for a reboot of its node.
    CloneIsNoReboot,
    /// A leader sends a member the entries that it has lost in a revert again.
    RevertedLogIsSentAgain,
    /// Every start passes the guard, which cancels late ones.
    StartGate,
    /// Whether a guard is armed is in State before its heartbeat is answered.
    PromiseInState,
    /// A new leader counts silence from its own election, not from the stored `lost` entry.
    CountFromOwnElection,
    /// After a recovery nothing exclusive is granted until it is known what runs on every node.
    InventoriesFirst,
    /// After a recovery, a node reports its instances only once its remaining lease fits the recovered terms.
    OldLeaseEndsFirst,
    /// After a recovery, silence counts only once the guard holds a table of patience from the new epoch.
    PatienceDoubtedAfterRecovery,
    /// A node that a recovery left out is not a member until it has rejoined as a new node.
    FormerMembersStayOut,
    /// Commands of a new release wait until every node can read them: before they are logged, and when they are
    /// applied.
    NewCommandsWait,
    /// Once a new feature level is in use, no node of an older release is admitted or heard.
    OlderReleasesStayOut,
    /// Once a new feature level is in use, an older release refuses to start on the node's data.
    DataRefuseOlderReleases,
    /// A node neither stores a command that its release cannot read nor forwards it to the leader.
    UnreadableIsNotLogged,
    /// An agent draws no conclusion from the absence of a row that is outside its part's scope.
    PartSaysWhatItCovers,
    /// The leader of a cell renews no lease under which an instance could outlive the parent's claim.
    CellWithholdsLeases,
    /// A parent waits longer for a silent cell than for a node.
    ParentWaitsForCell,
}

/// Bugs that can be planted, at least one for each invariant.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum BugKind {
    /// Claims of a lost node are forgotten without evidence.
    ForgetClaimsOfLost,
    /// The leader assumes that a lost node has been silent for long.
    ImpatientSilence,
    /// Neither guard nor twin kills instances at the deadline.
    ForgetDeadlines,
    /// A signal to all processes ends guard and twin.
    HoldersObeySignals,
    /// A node exits as soon as its host begins to shut down.
    ExitBeforeHandover,
    /// The planner takes a node that has shut down for any lost node.
    ShutdownIsLoss,
    /// An instance is restarted on its node for ever.
    NeverLeavesNode,
    /// The nodes on which an instance has failed are forgotten when it moves on.
    ForgetFailedNodes,
    /// A node believes that it has a lease, and its guard does not check.
    StartWithoutLease,
    /// A restarted guard has forgotten what runs.
    ForgetRegistry,
    /// Clients are answered before their entry is committed.
    AnswerBeforeCommit,
    /// One replica changes its State outside of `apply`.
    UnequalApply,
    /// A fence device reports off and does nothing.
    FenceByWord,
    /// The last pass of a migration is dropped.
    KeepOldCopy,
    /// State is never copied.
    DropFetches,
    /// The plan gives no waiting reasons.
    SilentPlan,
    /// The plan grants in a lease epoch that is not the node's.
    GrantInWrongEpoch,
    /// Nodes are assumed to be larger than they are.
    OversizedNodes,
    /// A stop is acknowledged while the instance still runs.
    FalseAcknowledgement,
    /// A second fence operation starts while one is running.
    SecondFence,
    /// The guard ends critical instances too when the lease runs out.
    KillCritical,
    /// The guard confirms a table of patience, and does not use it.
    IgnorePatience,
    /// A rollout replaces all instances of a service at once.
    HastyRollout,
    /// A rollout with `start_first` stops an old instance as soon as its spare is granted.
    StopBeforeSpare,
    /// Automatic ports are chosen without regard to the other claims on the node.
    IgnoreTakenPorts,
    /// The leader sees every instance as unhealthy, and concludes that it may replace all of them at once.
    BlindRollout,
    /// Another attempt to fence a node is ordered while one is in progress.
    RepeatedFence,
    /// The plan keeps proposing a command that is refused, with a different number in it each time.
    RestlessPlan,
    /// A node starts instances that were granted to other nodes.
    StartForeignClaims,
    /// An instance is stopped for a more important one that does not need its room.
    IdlePreemption,
    /// State forgets which work has finished.
    ForgetFinishedWork,
    /// A job's schedule falls back behind its last tick.
    ForgetTicks,
    /// A changed schedule continues from the old schedule's last tick.
    ResumeInThePast,
    /// A run starts regardless of the runs in progress.
    IgnoreOverlap,
    /// Scheduled times pass without a run or a record.
    DropTicks,
    /// The planner overlooks `after`.
    IgnoreAfter,
    /// `needs` orders starts, but no stops.
    NeedsIsOnlyAfter,
    /// The planner overlooks `placement.with`.
    IgnoreWith,
    /// The planner and `apply` overlook `placement.apart`.
    IgnoreApart,
    /// One node gets no slot of a service that runs on every node.
    SkipOneNode,
    /// A node restarts the instances of a held service.
    RestartHeld,
    /// Rebalancing makes moves that gain nothing.
    RestlessRebalance,
    /// An agent's part contains no operations.
    PartWithoutOperations,
    /// A node that lacks the data of a generation prepares any folder that it has.
    PrepareAnyFolder,
    /// A node erases folders that it has put aside without checking State.
    EraseKeptData,
    /// State forgets where the existing data of a deploy are.
    ForgetExistingData,
    /// A node takes a repository that it cannot read for an empty one.
    UnreadableIsEmpty,
    /// State forgets that an operator's choice is one of a backup.
    ForgetChosenBackup,
    /// A restore erases the folder that it replaces.
    RestoreOverwrites,
    /// The planner overlooks who writes to the volumes of a keeper.
    ForgetWriters,
    /// Only a deploy knows which members have left the file of their stack.
    ForgetWhoLeftStack,
    /// A step counts as finished whichever data its stack gets.
    StepsStayFinished,
    /// The hold of a member does not keep the volumes of its stack from failing over.
    HoldLeavesDataFree,
    /// A standby changes its copy in place, so that half a copy counts.
    HalfCopyCounts,
    /// A former home sends whatever it has, and a standby takes that.
    OldSourceOverwrites,
    /// A standby reports that its copy lacks next to nothing, however old it is.
    CopyNeverAges,
    /// A standby takes a synchronised clock for exact.
    ClockErrorIsIgnored,
    /// A standby believes a clock that is not synchronised.
    AnyClockIsBelieved,
    /// A node does not compare the number of the last copy on its disk with the cluster's.
    RevertGoesUnnoticed,
    /// A power cut takes the number of the last copy away.
    CopyNumberIsNotSynced,
    /// A standby copy does not carry its number.
    CopyCarriesNoNumber,
    /// A node counts a copy before its State has caught up with the cluster.
    StaleSourceCounts,
    /// A standby only updates a suspect copy, and calls it sound.
    SuspectCopyIsPatched,
    /// The leader does not wait for the kernel to remove an address.
    AddressWithoutGrace,
    /// The guard reports a stop, and leaves the address to the kernel.
    StopLeavesAddress,
    /// The guard does not read the clock again after it has renewed an address.
    AddressReadsClockOnce,
    /// An election ends with one answer fewer than it needs.
    OneAnswerFewer,
    /// A member reports its position, and keeps receiving from the old primary.
    AnswerWhileAttached,
    /// An election compares offsets without their terms.
    ElectByOffset,
    /// A member that has lost its data reports a position.
    EmptyMemberCounts,
    /// An election believes a member whose host has rebooted like one that has kept running.
    RebootIsBelieved,
    /// A view takes the last acknowledgement of a quorum as current, however old it is.
    ViewKeepsQuorum,
    /// A view takes the last report of each node as current, however old it is.
    ViewKeepsReports,
    /// A view shows the instances of a lost node as stopped, without evidence.
    ViewTakesLostForStopped,
    /// A view shows a node as drained as soon as it is cordoned.
    ViewTakesCordonedForDrained,
    /// A view shows the newest data on the node where the previous instance ran.
    ViewKeepsDataNode,
    /// A view foretells that instances which need no lease stop too.
    ViewForetellsEveryStop,
    /// The verdict is healthy whenever all services are, whatever is wrong with the nodes.
    VerdictIgnoresNodes,
    /// An unconfirmed second copy of an exclusive instance is no problem.
    ViewHidesSecondCopy,
    /// The verdict warns of a cordoned node, which is no problem.
    VerdictWarnsOfCordons,
    /// While an incident is open, every further outage counts as told.
    #[cfg(test)]
    OpenIncidentHidesOutages,
    /// The catalogue marks no listing as stale.
    CatalogueIsNeverStale,
    /// A decision announces a fence for a host whose instances silence frees first.
    WrongHostPoweredOff,
    /// A minority is told nothing about the fence that the other side prepares.
    MinorityExpectsNoFence,
    /// A fence is advised although nothing waits for it.
    NeedlessFenceAdvised,
    /// A fence is offered for a node that has no fence device.
    FenceWithoutDevice,
    /// The loss of waiting is given as that of fencing now.
    WaitingLosesLikeFencing,
    /// The time of a restart is that of the fence, although silence is faster.
    RestartBySlowerEvidence,
    /// A decision names another node for a restart than the planner will choose.
    RestartOnWrongNode,
    /// The forecast of a death names the fence as the trigger, although silence is faster.
    ForecastNamesFence,
    /// Once a node that a recovery left behind is proven off, the status advises powering it on.
    AdviceForgetsRecovery,
    /// The command that is said to keep the current data starts the instance empty.
    AdviceHidesLoss,
    /// A restore gives an instance the data that it has already.
    RestoreKeepsData,
    /// A node reports that a project has its database, without asking the server.
    ProvisionIsAssumed,
    /// The end of a rotation closes the new login too.
    RotationClosesBothLogins,
    /// A way back exchanges the files, and leaves the database as it is.
    RestoreKeepsDatabase,
    /// The server carries out a late exchange.
    ServerForgetsToken,
    /// An exchange takes the other projects of the server back too.
    RestoreTakesWholeServer,
    /// A node erases the databases that restores have replaced without waiting for `--keep`.
    EraseReplacedDatabase,
    /// A restore loads the present database in place of the dump.
    LoadCopiesLiveDatabase,
    /// A container of a clone gets the volumes of the original.
    CloneMountsOriginal,
    /// A container of a clone logs in to the database of the original.
    CloneUsesOriginalDatabase,
    /// A container of a clone keeps the host name of the original.
    CloneKeepsHostName,
    /// A node backs the stack of a clone up like any other.
    CloneMakesBackups,
    /// A node prepares an empty folder for a clone.
    CloneStartsEmpty,
    /// A node copies the files for a clone, and leaves its database empty.
    CloneLacksDatabase,
    /// While a clone exists, the plan grants nothing else.
    ClonesComeFirst,
    /// A node keeps the folders of a clone like those of any deleted service.
    CloneFoldersAreKept,
    /// The leader overlooks that a clone has expired.
    ClonesNeverExpire,
    /// The leader never concludes a proof.
    ProofsNeverEnd,
    /// A member that finds no data runs `init` unasked.
    EmptyMemberInitializes,
    /// The planner stops the step of a release while it runs.
    StepsAreCutShort,
    /// State forgets which members are steps.
    EveryMemberIsAServer,
    /// The end of a release stops its servers, as if they were steps.
    ReleaseStopsItsServers,
    /// When a release is taken back, State forgets that its steps have run.
    TakingBackForgetsSteps,
    /// A release that has failed is recorded as done.
    FailedReleaseIsDone,
    /// The second of two overlapping instances is granted to another node.
    PairIsSplit,
    /// A node starts the first version of a service under every claim.
    NodeKeepsFirstVersion,
    /// A preview leaves out one of the instances that change.
    PreviewOmitsInstance,
    /// A preview says that a command takes no time at worst.
    PreviewTakesNoTime,
    /// The plan has no grants.
    NothingIsGranted,
}

impl BugKind {
    pub(super) const OF_RELATIONS: [Self; 5] =
        [Self::IgnoreAfter, Self::NeedsIsOnlyAfter, Self::IgnoreWith, Self::IgnoreApart, Self::SkipOneNode];
    pub(super) const OF_DATA: [Self; 3] =
        [Self::PrepareAnyFolder, Self::EraseKeptData, Self::AdviceHidesLoss];
    pub(super) const OF_JOBS: [Self; 4] =
        [Self::ForgetTicks, Self::ResumeInThePast, Self::IgnoreOverlap, Self::DropTicks];
}
