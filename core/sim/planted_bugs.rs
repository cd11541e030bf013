//! What tests may switch off or break, to prove that the simulator would notice: rules of the safety model, and planted
//! bugs. They are in the simulated parts around the real decisions, never in shipped code, and exist in test builds
//! only.

#[cfg(test)]
use std::collections::BTreeSet;

/// What is broken in a world; nothing outside tests of the simulator.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct PlantedBugs {
    #[cfg(test)]
    bugs: BTreeSet<BugKind>,
    #[cfg(test)]
    rules_off: BTreeSet<SafetyRule>,
    #[cfg(test)]
    only_invariant: Option<&'static str>,
}

#[cfg(test)]
impl PlantedBugs {
    pub(super) fn with_bug(plant: BugKind) -> Self {
        Self { bugs: BTreeSet::from([plant]), ..Self::default() }
    }

    pub(super) fn without_rules(rules: &[SafetyRule]) -> Self {
        Self { rules_off: rules.iter().copied().collect(), ..Self::default() }
    }

    /// Judges only this invariant, because others would notice the bug earlier.
    pub(super) fn judged_only_by(self, invariant: &'static str) -> Self {
        Self { only_invariant: Some(invariant), ..self }
    }
}

impl PlantedBugs {
    #[cfg(test)]
    pub(super) fn has_bug(&self, plant: BugKind) -> bool {
        self.bugs.contains(&plant)
    }

    #[cfg(test)]
    pub(super) fn is_rule_off(&self, rule: SafetyRule) -> bool {
        self.rules_off.contains(&rule)
    }

    #[cfg(test)]
    pub(super) fn judging_invariant(&self) -> Option<&'static str> {
        self.only_invariant
    }

    #[cfg(not(test))]
    #[expect(clippy::unused_self, reason = "everything is judged outside of tests")]
    pub(super) fn judging_invariant(&self) -> Option<&'static str> {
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
    /// A node starts only after it has applied the revision that its lease's answer names.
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
    /// New terms take force only with a renewal, never on an expired lease.
    TermsByRenewal,
    /// A wiped disk is a new voter.
    WipedIsNewVoter,
    /// Every start passes the guard, which cancels late ones.
    StartGate,
    /// Whether a guard is armed is in State before its heartbeat is answered.
    PromiseInState,
    /// A new leader counts silence from its own election, not from the stored `lost` entry.
    CountFromOwnElection,
    /// After a recovery nothing exclusive is granted until it is known what runs on every node.
    InventoriesFirst,
    /// After a recovery a node tells what runs there only once its lease is no longer than the recovered terms give.
    OldLeaseEndsFirst,
    /// A node that a recovery left behind is no member until it has joined again as a new node.
    FormerMembersStayOut,
    /// Commands of a new release wait until every node can read them: before they are logged, and when they are
    /// applied.
    NewCommandsWait,
    /// Once a new feature level is in use, no node of an older release is admitted or heard.
    OlderReleasesStayOut,
    /// Once a new feature level is in use, an older release refuses to start on the node's data.
    DataRefuseOlderReleases,
    /// A release neither logs what it cannot read nor helps others to log it.
    UnreadableIsNotLogged,
    /// An agent concludes nothing from a row that its part was not cut for.
    PartSaysWhatItCovers,
    /// The leader of a cell renews no lease under which an instance could outlive the parent's claim.
    CellWithholdsLeases,
    /// A parent waits longer for a silent cell than for a node.
    ParentWaitsForCell,
}

/// Bugs that can be planted, at least one for each checker.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum BugKind {
    /// Claims of a lost node are forgotten without evidence.
    ForgetClaimsOfLost,
    /// The leader assumes that a lost node has been silent for long.
    ImpatientSilence,
    /// Nobody kills at the deadline.
    ForgetDeadlines,
    /// A node believes that it has a lease, and its guard does not check.
    StartWithoutLease,
    /// A restarted guard has forgotten what runs.
    ForgetRegistry,
    /// Clients are answered before their entry is committed.
    AnswerBeforeCommit,
    /// One replica applies something of its own.
    UnequalApply,
    /// A fence device reports off and does nothing.
    FenceByWord,
    /// The last pass of a migration is dropped.
    KeepOldCopy,
    /// State is never copied.
    DropFetches,
    /// The plan does not say what slots wait for.
    SilentPlan,
    /// The plan grants in a lease epoch that is not the node's.
    GrantInWrongEpoch,
    /// Nodes are assumed to be larger than they are.
    OversizedNodes,
    /// A stop is acknowledged while the instance still runs.
    FalseAcknowledgement,
    /// A second fence operation is begun beside one that runs.
    SecondFence,
    /// The guard ends critical instances too when the lease runs out.
    KillCritical,
    /// A rollout replaces all instances of a service at once.
    HastyRollout,
    /// The leader takes every instance for unhealthy, and believes that it may replace all of them.
    BlindRollout,
    /// Another attempt to fence a node is ordered while one is being made.
    RepeatedFence,
    /// The plan asks again and again for what is refused, each time with another number in it.
    RestlessPlan,
    /// A node starts what was granted to others.
    StartForeignClaims,
    /// An instance is stopped for a more important one that does not need its room.
    IdlePreemption,
    /// Nobody remembers which work has ended.
    ForgetFinishedWork,
    /// A job's schedule falls back behind its last tick.
    ForgetTicks,
    /// A changed schedule goes on where the old one stood.
    ResumeInThePast,
    /// A run begins whatever is under way.
    IgnoreOverlap,
    /// Times pass without a run or a record.
    DropTicks,
    /// An agent is told of no operation.
    PartWithoutOperations,
    /// A node that lacks the data of a generation prepares whatever it has.
    PrepareAnyFolder,
    /// A node erases what it has put aside without asking State.
    EraseKeptData,
}

impl BugKind {
    pub(super) const OF_DATA: [Self; 2] = [Self::PrepareAnyFolder, Self::EraseKeptData];
    pub(super) const OF_JOBS: [Self; 4] =
        [Self::ForgetTicks, Self::ResumeInThePast, Self::IgnoreOverlap, Self::DropTicks];
}
