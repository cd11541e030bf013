//! The simulator's invariants, one per file.
//!
//! Checkers examine what really happens on the simulated hosts. They use State only if the invariant is about State.

mod acknowledged;
mod agreement;
mod backups;
mod capacity;
mod cell_instances;
pub(crate) mod choice_advice;
pub(crate) mod choice_effect;
pub(crate) mod choice_loss;
pub(crate) mod choice_power;
pub(crate) mod choice_target;
pub(crate) mod choice_time;
mod clone_data;
mod clone_ends;
mod clone_neighbours;
mod clone_seal;
mod copy_trust;
mod critical;
mod data_history;
mod data_rollbacks;
mod database_access;
mod database_choice;
mod database_liveness;
mod database_lookups;
mod database_neighbours;
mod deadline;
mod event_coverage;
mod evidence;
mod excused_hosts;
mod explained;
mod finished_work;
mod full_pass;
mod healthy_minimum;
mod held_data;
mod jobs;
mod kept_data;
mod kept_databases;
mod lease;
mod least_patience;
mod liveness;
mod look;
pub(crate) mod loss_trigger;
mod migration;
mod needless_stops;
mod newest_data;
mod no_livelock;
#[cfg(test)]
pub(crate) mod notified;
mod one_address;
mod one_fence;
mod one_instance;
mod parts;
mod ports;
mod preemption;
mod primaries;
mod project_clones;
mod project_databases;
mod recent_past;
mod recoveries;
mod relations;
pub(crate) mod release_outcomes;
pub(crate) mod release_pairs;
pub(crate) mod release_roles;
pub(crate) mod release_steps;
pub(crate) mod release_trials;
mod releases;
mod shutdowns;
mod sick_hosts;
pub(crate) mod stack_members;
mod standby_copies;
mod start_first;
mod view_catalogue;
mod view_countdowns;
mod view_data;
mod view_health;
mod view_problems;
mod view_quorum;
mod view_second_copies;
mod view_steps;
mod view_stops;
mod views;
mod volume_writers;

use quorate_model::ids::{Revision, Token};

use crate::ground_truth::{CheckResult, TrueEvent};
use crate::host::SimHost;
use crate::host::context::SimContext;
use crate::host::messages::SimMessage;
use crate::host::process::SimProcess;
use crate::operator::OperatorRequest;
use crate::scenario::node_name;
use crate::{CoverageEvent, Invariant};

/// Comparing every plan would take a quarter of a site's time.
const SITE_PLANS_PER_FULL_PASS: u64 = 8;

#[derive(Clone, Default)]
pub(super) struct InvariantCheckers {
    agreement: agreement::AgreementChecker,
    lease: lease::LeaseTracker,
    evidence: evidence::EvidenceChecker,
    migration: migration::MigrationChecker,
    acknowledged: acknowledged::AcknowledgedChecker,
    no_livelock: no_livelock::LivelockChecker,
    moves: sick_hosts::MoveCounter,
    minimum: healthy_minimum::MinimumChecker,
    fence_attempts: one_fence::FenceAttemptChecker,
    critical: critical::CriticalChecker,
    needless_stops: needless_stops::NeedlessStopChecker,
    finished_work: finished_work::FinishedWorkChecker,
    jobs: jobs::JobChecker,
    writes: primaries::WriteHistory,
    relations: relations::RelationHistory,
    releases: releases::ReleaseHistory,
    data: data_history::DataHistory,
    databases: project_databases::DatabaseHistory,
    clones: project_clones::CloneHistory,
    stack_files: stack_members::StackFiles,
    full_pass: full_pass::FullPassChecker,
    views: views::ViewJudge,
    /// The last revision that the last recovery is certain to keep, and the revision of the recovery itself.
    last_fork: (Revision, Revision),
    /// If set by a test, the only invariant that is checked.
    only_invariant: Option<Invariant>,
}

/// The invariant and what was observed.
type InvariantBreach = (Invariant, String);

impl InvariantCheckers {
    pub(super) fn new(hosts: &[SimHost], only: Option<Invariant>) -> Self {
        Self {
            lease: lease::LeaseTracker::new(hosts.len()),
            views: views::ViewJudge::new(hosts.len()),
            only_invariant: only,
            ..Self::default()
        }
    }

    fn name_breach(&self, name: Invariant, result: CheckResult) -> Result<(), InvariantBreach> {
        match result {
            Err(detail) if self.only_invariant.is_none_or(|only| only == name) => Err((name, detail)),
            Err(_) | Ok(()) => Ok(()),
        }
    }

    pub(super) fn check_event(
        &mut self,
        event: &TrueEvent,
        hosts: &[SimHost],
        ctx: &mut SimContext,
    ) -> Result<(), InvariantBreach> {
        let agreed = self.agreement.check_event(event);
        self.name_breach(Invariant::EqualRevisionMeansEqualStateHash, agreed)?;
        match event {
            // Each commit is checked once, when the first replica applies it.
            TrueEvent::Applied { revision, history, .. }
                if self.agreement.newly_applied() == Some(*revision) && *history == ctx.current_history =>
            {
                self.check_commit(event, hosts, ctx)?;
            }
            TrueEvent::Spawned { host, process } => self.check_start(*host, process, hosts, ctx)?,
            TrueEvent::Ended { host, process, end } => {
                let judged = self.critical.check_end(&hosts[*host], process, *end);
                self.name_breach(Invariant::CriticalKeepsRunningOnANodeThatIsCutOff, judged)?;
            }
            TrueEvent::FolderErased { host, slot, folder } => {
                let kept = kept_data::check_erasure(
                    &self.data,
                    &ctx.copy_truth,
                    &hosts[*host],
                    slot,
                    *folder,
                    hosts,
                );
                self.name_breach(Invariant::NoNewestDataAreErased, kept)?;
                let told = copy_trust::check_erasure(&ctx.copy_truth, slot, folder.writes, hosts);
                self.name_breach(Invariant::NoNewestDataAreErased, told)?;
            }
            TrueEvent::StandbyStored { host, slot, halves, replaced, .. } => {
                let whole = standby_copies::check_whole(&hosts[*host], slot, halves);
                self.name_breach(Invariant::AStandbyCopyIsOfOneMoment, whole)?;
                let newer = standby_copies::check_not_older(&hosts[*host], slot, halves, *replaced);
                self.name_breach(Invariant::AStandbyCopyNeverGetsOlder, newer)?;
            }
            TrueEvent::Forked { kept, at, .. } => {
                self.last_fork = (*kept, *at);
                self.evidence.observe_fork(*kept);
                self.critical.observe_fork(hosts);
                self.jobs.observe_fork();
                self.finished_work.observe_fork();
                let lost = self.acknowledged.observe_fork(*kept);
                (0..lost).for_each(|_| ctx.count_event(CoverageEvent::WritesLost));
                self.migration = migration::MigrationChecker::after_fork();
            }
            TrueEvent::PartSent { whole, part, report } => {
                self.name_breach(
                    Invariant::AnAgentDecidesAsOnTheWholeState,
                    parts::check_part(whole, part, report),
                )?;
            }
            TrueEvent::Planned(planned) => {
                let (state, observed, plan) = planned.as_ref();
                let explanations = explained::check_explanations(state, observed, plan);
                self.name_breach(Invariant::EverythingThatDoesNotRunSaysWhy, explanations)?;
                self.name_breach(
                    Invariant::OneFenceForEachTargetAtATime,
                    one_fence::check_single_fence(state),
                )?;
                let alone =
                    self.fence_attempts.check_plan((state, observed.raft.term), plan, hosts, ctx.now_us);
                self.name_breach(Invariant::OneFenceForEachTargetAtATime, alone)?;
                let downward = preemption::check_preemptions(state, observed, plan, ctx);
                self.name_breach(Invariant::PreemptionIsOnlyDownward, downward)?;
                let kept = self.minimum.check_plan(state, observed, plan, hosts, ctx.now_us);
                self.name_breach(Invariant::AnOperationNeverBreaksAMinimum, kept)?;
                let spared = start_first::check_plan(&self.minimum, planned, hosts, ctx.now_us);
                self.name_breach(Invariant::StartFirstKeepsTheHealthyCount, spared)?;
                // Planted bugs change plans, and each bug must be found by its own checker, not by this one.
                let is_compared = !ctx.has_planted_bugs()
                    || self.only_invariant == Some(Invariant::WorkingByChangesEqualsAFullPass);
                if is_compared && (!ctx.is_site || ctx.step_count.is_multiple_of(SITE_PLANS_PER_FULL_PASS)) {
                    let same = self.full_pass.check_plan(state, observed, plan);
                    self.name_breach(Invariant::WorkingByChangesEqualsAFullPass, same)?;
                }
            }
            _ => {}
        }
        self.check_relations(event, hosts, ctx)?;
        self.check_primaries(event, hosts, ctx)?;
        self.check_releases(event, hosts, ctx)?;
        self.check_project_clones(event, hosts, ctx)?;
        self.check_project_databases(event, hosts, ctx)?;
        self.name_breach(Invariant::AShutdownLosesNoWrite, shutdowns::check_grants(event, hosts))?;
        let kept = self.acknowledged.check_event(event);
        self.name_breach(Invariant::AcknowledgedCommandsAreNeverLost, kept)?;
        let possible = self.no_livelock.check_event(event);
        self.name_breach(Invariant::ThePlanAsksForWhatIsPossible, possible)?;
        let bounded = self.moves.check_event(event, ctx.now_us);
        self.name_breach(Invariant::WhatIsBrokenEverywhereComesToRest, bounded)?;
        let stayed = held_data::check_commit(self.data.state.as_ref(), event);
        self.name_breach(Invariant::HeldDataStayWhereTheyAre, stayed)?;
        self.stack_files.observe_event(event);
        self.lease.observe_event(event, hosts, ctx.now_us);
        self.migration.observe_event(event, hosts);
        copy_trust::observe_event(&mut ctx.copy_truth, event);
        if let TrueEvent::Committed { state, .. } = event {
            let real = copy_trust::check_no_false_revert(&ctx.copy_truth, state);
            self.name_breach(Invariant::OnlyARevertIsTakenForOne, real)?;
        }
        self.data.observe_event(event, hosts, ctx.now_us);
        self.minimum.observe_event(event, hosts, ctx.now_us);
        self.fence_attempts.observe_event(event, ctx.now_us);
        self.views.past.observe_event(event, ctx.now_us);
        self.views.steps.observe_event(event, hosts);
        Ok(())
    }

    /// Must be called before `self.data` has seen the event.
    fn check_releases(
        &mut self,
        event: &TrueEvent,
        hosts: &[SimHost],
        ctx: &mut SimContext,
    ) -> Result<(), InvariantBreach> {
        let Some(known) = self.data.state.as_ref().filter(|_| ctx.has_releases) else { return Ok(()) };
        match event {
            TrueEvent::Committed { state, entry, .. } => {
                self.finished_work.allow_repeated_steps(known, state);
                let verdicts = self.releases.check_entry(known, state, entry.proposals(), hosts, ctx);
                verdicts.into_iter().try_for_each(|(name, result)| self.name_breach(name, result))
            }
            TrueEvent::Spawned { host, process }
                if known.services.get(&process.slot.service).is_some_and(|service| service.exclusive)
                    && !self.releases.was_one_of_several(process) =>
            {
                let excused = self.excused_hosts(hosts, ctx.now_us);
                let together = release_pairs::check_start(*host, process, hosts, |there, other| {
                    self.releases.was_one_of_several(other)
                        || self.evidence.is_excused_beside((there, other), process, &excused)
                        || self.evidence.is_excused_beside((*host, process), other, &excused)
                });
                self.name_breach(Invariant::NoExclusivePairRunsOnTwoHosts, together)
            }
            _ => Ok(()),
        }
    }

    /// Notes a message that has crossed the network.
    pub(super) fn observe_message(&mut self, from: usize, to: &SimHost, message: &SimMessage, now_us: u64) {
        self.views.past.observe_message(from, to, message, now_us);
    }

    fn check_commit(
        &mut self,
        event: &TrueEvent,
        hosts: &[SimHost],
        ctx: &mut SimContext,
    ) -> Result<(), InvariantBreach> {
        let TrueEvent::Applied { events, revision, epoch, state, entry, .. } = event else { return Ok(()) };
        event_coverage::count_events(ctx, events);
        self.finished_work.observe_commit(entry, events);
        let at = Token { epoch: *epoch, revision: *revision };
        self.critical.observe_commit(at, events);
        // Entries that were not known to be committed are applied together with the recovery that follows them. No node
        // acts on them before the recovery has marked all nodes as lost.
        let (kept, begun) = self.last_fork;
        let is_replay = *revision > kept && *revision < begun;
        self.jobs.observe_deletions(at, events);
        // A replayed edit was made earlier than now, and hosts of the old history may still start what followed it.
        if let Some(state) = state.as_deref().filter(|_| !is_replay) {
            self.jobs.observe_edits(at, state, ctx.now_us);
        }
        let accounted = self.jobs.check_ticks(entry);
        self.name_breach(Invariant::EveryTickRunsOrSaysWhyNot, accounted)?;
        let excused = excused_hosts::excused_hosts(hosts, &self.lease, ctx.now_us);
        if is_replay {
            self.evidence.observe_replay(*revision, events);
        } else {
            let ended = self.evidence.check_commit(*revision, events, hosts, &excused);
            self.name_breach(Invariant::NoClaimEndsWhileItsInstanceRuns, ended)?;
            let outlasted = volume_writers::check_commit(events, state.as_deref(), hosts, &excused);
            self.name_breach(Invariant::AKeeperOutlastsItsWriters, outlasted)?;
        }
        if let Some(state) = state {
            self.critical.observe_inventories(at, events, state);
            self.evidence.observe_inventories(events, state);
            let owned = migration::check_migration_end(events, state, hosts, &self.evidence, &excused);
            self.name_breach(Invariant::AMigrationEndsWithOneOwner, owned)?;
        }
        let lost = self.acknowledged.observe_commit(event);
        self.name_breach(Invariant::AcknowledgedCommandsAreNeverLost, lost)
    }

    fn check_start(
        &mut self,
        host: usize,
        process: &SimProcess,
        hosts: &[SimHost],
        ctx: &mut SimContext,
    ) -> Result<(), InvariantBreach> {
        let excused = excused_hosts::excused_hosts(hosts, &self.lease, ctx.now_us);
        let alone = one_instance::check_single_instance(host, process, hosts, &self.evidence, &excused);
        if alone == Ok(true) {
            ctx.count_event(CoverageEvent::ResidualRuns);
            let slot = &process.slot;
            let here = node_name(host);
            for (other, _) in one_instance::duplicate_processes(host, process, hosts) {
                let there = node_name(other);
                ctx.tell_story(
                    "TWICE",
                    format_args!("{slot} on {here} and on {there}: nothing inside of a host that stands still prevents it"),
                );
            }
        }
        self.name_breach(Invariant::NoExclusiveSlotRunsTwice, alone.map(|_| ()))?;
        if !excused.contains(&host) {
            let single = self.stack_files.check_start(&hosts[host], process);
            self.name_breach(Invariant::NoMemberRunsUnderTwoNames, single)?;
            let alone = self.stack_files.check_writers(&hosts[host], process);
            self.name_breach(Invariant::NoDataHaveTwoWritersUnasked, alone)?;
        }
        if jobs::is_attempt(process) {
            ctx.count_event(CoverageEvent::JobAttempts);
            let once = self.jobs.check_once(process);
            self.name_breach(Invariant::ATickRunsOnce, once)?;
            self.name_breach(
                Invariant::NothingIsFiredForTheTimeBeforeAnEdit,
                self.jobs.check_after_edit(process),
            )?;
            self.name_breach(
                Invariant::RunsOverlapNoMoreThanAllowed,
                jobs::check_overlap(host, process, hosts, &self.evidence, &excused),
            )?;
        }
        let repeated = self.finished_work.check_start(process);
        self.name_breach(Invariant::WhatHasFinishedNeverRunsAgain, repeated)?;
        let leased = self.lease.check_start(host, process, hosts, ctx);
        self.name_breach(Invariant::NothingStartsWithoutALiveLease, leased)?;
        let current = self.evidence.check_start(host, process, &excused);
        self.name_breach(Invariant::NothingStartsUnderATokenThatIsNotCurrent, current)?;
        let fits = capacity::check_capacity(host, hosts, &self.evidence, &excused);
        self.name_breach(Invariant::CapacityIsNeverExceeded, fits)?;
        self.name_breach(
            Invariant::EachAutomaticPortHasOneProcess,
            ports::check_ports(&hosts[host], process),
        )?;
        let current = copy_trust::check_not_reverted(&mut ctx.copy_truth, &self.data, process);
        self.name_breach(Invariant::NothingStartsOnRevertedDataUnasked, current)?;
        let sound = copy_trust::check_not_suspect(&mut ctx.copy_truth, process);
        self.name_breach(Invariant::NoFailoverUsesASuspectCopy, sound)?;
        let whole = self.migration.check_start(host, process, hosts, ctx.now_us);
        self.name_breach(Invariant::AMigrationLosesNoState, whole)?;
        let bounded = standby_copies::check_loss(&self.data, &hosts[host], process);
        self.name_breach(Invariant::AFailoverStaysWithinMaxLoss, bounded)?;
        let restored = backups::check_start(&self.data, &ctx.repository, &hosts[host], process);
        self.name_breach(Invariant::NothingStartsWithoutItsBackup, restored)?;
        let newest = newest_data::check_start(&self.data, host, process, hosts, ctx);
        self.name_breach(Invariant::NothingStartsWithoutItsNewestData, newest)
    }

    /// Checks one host; called at short intervals.
    pub(super) fn check_host(&mut self, host: &SimHost, ctx: &SimContext) -> Result<(), InvariantBreach> {
        self.jobs.observe_clock(host);
        self.views.past.observe_host(host, ctx.now_us);
        self.name_breach(Invariant::AShutdownLeavesNothingRunning, shutdowns::check_empty(host))?;
        let dead = deadline::check_deadlines(host, self.lease.valid_until(host, ctx.now_us), ctx);
        self.name_breach(Invariant::WhatLostItsLeaseIsDeadByItsDeadline, dead)
    }

    /// Checks one host against the others; called at short intervals.
    pub(super) fn check_among_hosts(
        &mut self,
        host: usize,
        hosts: &[SimHost],
        ctx: &mut SimContext,
    ) -> Result<(), InvariantBreach> {
        let needed = self.needless_stops.check_host(host, hosts, ctx);
        self.name_breach(Invariant::OnlyWhatCouldRunTwiceStopsWithoutALease, needed)?;
        let alone = one_address::check_addresses(&hosts[host], hosts, ctx.now_us);
        self.name_breach(Invariant::NoAddressIsOnTwoHosts, alone)?;
        let left = sick_hosts::check_left(&hosts[host], hosts, ctx);
        self.name_breach(Invariant::WhatItsHostHasBrokenIsSoonHealthyElsewhere, left)
    }

    pub(super) fn excused_hosts(&self, hosts: &[SimHost], now_us: u64) -> Vec<usize> {
        excused_hosts::excused_hosts(hosts, &self.lease, now_us)
    }

    /// Checks, after the heal, that all wanted work runs.
    pub(super) fn check_liveness(&self, hosts: &[SimHost], ctx: &SimContext) -> Result<(), String> {
        one_address::check_held(hosts)?;
        liveness::check_liveness(hosts, ctx)
    }

    /// Runs the checks that are possible only at the end of a run.
    pub(super) fn check_final_logs(
        &self,
        hosts: &[SimHost],
        requests: &[OperatorRequest],
    ) -> Result<(), InvariantBreach> {
        self.check_final_places(hosts)?;
        self.check_final_databases(hosts)?;
        if let Some(state) = &self.data.state {
            let whole = release_outcomes::check_settled(state, hosts, &self.releases.edited);
            self.name_breach(Invariant::AProjectSettlesOnOneRelease, whole)?;
        }
        self.name_breach(
            Invariant::AcknowledgedCommandsAreNeverLost,
            self.acknowledged.check_final_logs(hosts, requests),
        )
    }
}
