//! The simulator's invariants, one per file.
//!
//! Checkers examine what really happens on the simulated hosts. They use State only if the invariant is about State.

mod acknowledged;
mod agreement;
mod backups;
mod capacity;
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
pub(crate) mod project_clones;
pub(crate) mod project_databases;
mod recent_past;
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

use crate::CoverageEvent;
use crate::ground_truth::{CheckResult, TrueEvent};
use crate::host::SimHost;
use crate::host::context::SimContext;
use crate::host::messages::SimMessage;
use crate::host::process::SimProcess;
use crate::operator::OperatorRequest;
use crate::scenario::node_name;

const SAME_AS_FULL_PASS: &str = "working_by_changes_equals_a_full_pass";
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
    only_invariant: Option<&'static str>,
}

/// The invariant's name and what was observed.
type InvariantBreach = (&'static str, String);

impl InvariantCheckers {
    pub(super) fn new(hosts: &[SimHost], only: Option<&'static str>) -> Self {
        Self {
            lease: lease::LeaseTracker::new(hosts.len()),
            views: views::ViewJudge::new(hosts.len()),
            only_invariant: only,
            ..Self::default()
        }
    }

    fn name_breach(&self, name: &'static str, result: CheckResult) -> Result<(), InvariantBreach> {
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
        self.name_breach("equal_revision_means_equal_state_hash", agreed)?;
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
                self.name_breach("critical_keeps_running_on_a_node_that_is_cut_off", judged)?;
            }
            TrueEvent::FolderErased { host, slot, folder } => {
                let kept = kept_data::check_erasure(&self.data, &hosts[*host], slot, *folder, hosts);
                self.name_breach("no_newest_data_are_erased", kept)?;
                let told = copy_trust::check_erasure(&ctx.copy_truth, slot, folder.writes, hosts);
                self.name_breach("no_newest_data_are_erased", told)?;
            }
            TrueEvent::StandbyStored { host, slot, halves, replaced } => {
                let whole = standby_copies::check_whole(&hosts[*host], slot, halves);
                self.name_breach("a_standby_copy_is_of_one_moment", whole)?;
                let newer = standby_copies::check_not_older(&hosts[*host], slot, halves, *replaced);
                self.name_breach("a_standby_copy_never_gets_older", newer)?;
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
                    "an_agent_decides_as_on_the_whole_state",
                    parts::check_part(whole, part, report),
                )?;
            }
            TrueEvent::Planned(planned) => {
                let (state, observed, plan) = planned.as_ref();
                let explanations = explained::check_explanations(state, observed, plan);
                self.name_breach("everything_that_does_not_run_says_why", explanations)?;
                self.name_breach(
                    "one_fence_for_each_target_at_a_time",
                    one_fence::check_single_fence(state),
                )?;
                let alone =
                    self.fence_attempts.check_plan((state, observed.raft.term), plan, hosts, ctx.now_us);
                self.name_breach("one_fence_for_each_target_at_a_time", alone)?;
                let downward = preemption::check_preemptions(state, observed, plan, ctx);
                self.name_breach("preemption_is_only_downward", downward)?;
                // Instances in a cell run on none of this world's hosts, so the checker would count them as missing.
                if !ctx.has_cell {
                    let kept = self.minimum.check_plan(state, observed, plan, hosts, ctx.now_us);
                    self.name_breach("an_operation_never_breaks_a_minimum", kept)?;
                    let spared = start_first::check_plan(&self.minimum, planned, hosts, ctx.now_us);
                    self.name_breach("start_first_keeps_the_healthy_count", spared)?;
                }
                // Planted bugs change plans, and each bug must be found by its own checker, not by this one.
                let is_compared = !ctx.has_planted_bugs() || self.only_invariant == Some(SAME_AS_FULL_PASS);
                if is_compared && (!ctx.is_site || ctx.step_count.is_multiple_of(SITE_PLANS_PER_FULL_PASS)) {
                    let same = self.full_pass.check_plan(state, observed, plan);
                    self.name_breach(SAME_AS_FULL_PASS, same)?;
                }
            }
            _ => {}
        }
        self.check_relations(event, hosts, ctx)?;
        self.check_primaries(event, hosts, ctx)?;
        self.check_releases(event, hosts, ctx)?;
        self.check_project_clones(event, hosts, ctx)?;
        self.check_project_databases(event, hosts, ctx)?;
        self.name_breach("a_shutdown_loses_no_write", shutdowns::check_grants(event, hosts))?;
        let kept = self.acknowledged.check_event(event);
        self.name_breach("acknowledged_commands_are_never_lost", kept)?;
        let possible = self.no_livelock.check_event(event);
        self.name_breach("the_plan_asks_for_what_is_possible", possible)?;
        let bounded = self.moves.check_event(event, ctx.now_us);
        self.name_breach("what_is_broken_everywhere_comes_to_rest", bounded)?;
        let stayed = held_data::check_commit(self.data.state.as_ref(), event);
        self.name_breach("held_data_stay_where_they_are", stayed)?;
        self.stack_files.observe_event(event);
        self.lease.observe_event(event, hosts, ctx.now_us);
        self.migration.observe_event(event);
        copy_trust::observe_event(&mut ctx.copy_truth, event);
        if let TrueEvent::Committed { state, .. } = event {
            let real = copy_trust::check_no_false_revert(&ctx.copy_truth, state);
            self.name_breach("only_a_revert_is_taken_for_one", real)?;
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
                    && !self.releases.scaled.contains(&process.slot.service) =>
            {
                let excused = self.excused_hosts(hosts, ctx.now_us);
                let together = release_pairs::check_start(*host, process, hosts, |there, other| {
                    self.evidence.is_excused_beside((there, other), process, &excused)
                        || self.evidence.is_excused_beside((*host, process), other, &excused)
                });
                self.name_breach("no_exclusive_pair_runs_on_two_hosts", together)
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
        self.name_breach("every_tick_runs_or_says_why_not", accounted)?;
        let excused = excused_hosts::excused_hosts(hosts, &self.lease, ctx.now_us);
        if is_replay {
            self.evidence.observe_replay(*revision, events);
        } else {
            let ended = self.evidence.check_commit(*revision, events, hosts, &excused);
            self.name_breach("no_claim_ends_while_its_instance_runs", ended)?;
            let outlasted = volume_writers::check_commit(events, state.as_deref(), hosts, &excused);
            self.name_breach("a_keeper_outlasts_its_writers", outlasted)?;
        }
        if let Some(state) = state {
            self.critical.observe_inventories(at, events, state);
            self.evidence.observe_inventories(events, state);
            let owned = migration::check_migration_end(events, state, hosts, &self.evidence, &excused);
            self.name_breach("a_migration_ends_with_one_owner", owned)?;
        }
        let lost = self.acknowledged.observe_commit(event);
        self.name_breach("acknowledged_commands_are_never_lost", lost)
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
        self.name_breach("no_exclusive_slot_runs_twice", alone.map(|_| ()))?;
        if !excused.contains(&host) {
            let single = self.stack_files.check_start(&hosts[host], process);
            self.name_breach("no_member_runs_under_two_names", single)?;
            let alone = self.stack_files.check_writers(&hosts[host], process);
            self.name_breach("no_data_have_two_writers_unasked", alone)?;
        }
        if jobs::is_attempt(process) {
            ctx.count_event(CoverageEvent::JobAttempts);
            let once = self.jobs.check_once(process);
            self.name_breach("a_tick_runs_once", once)?;
            self.name_breach(
                "nothing_is_fired_for_the_time_before_an_edit",
                self.jobs.check_after_edit(process),
            )?;
            self.name_breach(
                "runs_overlap_no_more_than_allowed",
                jobs::check_overlap(host, process, hosts, &self.evidence, &excused),
            )?;
        }
        let repeated = self.finished_work.check_start(process);
        self.name_breach("what_has_finished_never_runs_again", repeated)?;
        let leased = self.lease.check_start(host, process, hosts, ctx);
        self.name_breach("nothing_starts_without_a_live_lease", leased)?;
        let current = self.evidence.check_start(host, process, &excused);
        self.name_breach("nothing_starts_under_a_token_that_is_not_current", current)?;
        let fits = capacity::check_capacity(host, hosts, &self.evidence, &excused);
        self.name_breach("capacity_is_never_exceeded", fits)?;
        self.name_breach("each_automatic_port_has_one_process", ports::check_ports(&hosts[host], process))?;
        let current = copy_trust::check_not_reverted(&mut ctx.copy_truth, &self.data, process);
        self.name_breach("nothing_starts_on_reverted_data_unasked", current)?;
        let sound = copy_trust::check_not_suspect(&mut ctx.copy_truth, process);
        self.name_breach("no_failover_uses_a_suspect_copy", sound)?;
        let whole = self.migration.check_start(host, process, hosts, ctx.now_us);
        self.name_breach("a_migration_loses_no_state", whole)?;
        let bounded = standby_copies::check_loss(&self.data, &hosts[host], process);
        self.name_breach("a_failover_stays_within_max_loss", bounded)?;
        let restored = backups::check_start(&self.data, &ctx.repository, &hosts[host], process);
        self.name_breach("nothing_starts_without_its_backup", restored)?;
        let newest = newest_data::check_start(&self.data, host, process, hosts, ctx);
        self.name_breach("nothing_starts_without_its_newest_data", newest)
    }

    /// Checks one host; called at short intervals.
    pub(super) fn check_host(&mut self, host: &SimHost, ctx: &SimContext) -> Result<(), InvariantBreach> {
        self.jobs.observe_clock(host);
        self.views.past.observe_host(host, ctx.now_us);
        self.name_breach("a_shutdown_leaves_nothing_running", shutdowns::check_empty(host))?;
        let dead = deadline::check_deadlines(host, self.lease.valid_until(host, ctx.now_us), ctx);
        self.name_breach("what_lost_its_lease_is_dead_by_its_deadline", dead)
    }

    /// Checks one host against the others; called at short intervals.
    pub(super) fn check_among_hosts(
        &mut self,
        host: usize,
        hosts: &[SimHost],
        ctx: &mut SimContext,
    ) -> Result<(), InvariantBreach> {
        let needed = self.needless_stops.check_host(host, hosts, ctx);
        self.name_breach("only_what_could_run_twice_stops_without_a_lease", needed)?;
        let alone = one_address::check_addresses(&hosts[host], hosts, ctx.now_us);
        self.name_breach("no_address_is_on_two_hosts", alone)?;
        let left = sick_hosts::check_left(&hosts[host], hosts, ctx);
        self.name_breach("what_its_host_has_broken_is_soon_healthy_elsewhere", left)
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
        // The edits of single services are not followed through a recovery.
        if let Some(state) = self.data.state.as_ref().filter(|state| state.cluster.recovery.is_none()) {
            let whole = release_outcomes::check_settled(state, hosts, &self.releases.edited);
            self.name_breach("a_project_settles_on_one_release", whole)?;
        }
        self.name_breach(
            "acknowledged_commands_are_never_lost",
            self.acknowledged.check_final_logs(hosts, requests),
        )
    }
}
