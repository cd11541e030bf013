//! Checks the invariants of jobs, mostly from the environment variables that their processes receive.
//!
//! Each tick has one run and each attempt has one process. Runs overlap no more than the job allows, and nothing runs
//! for a time before a schedule edit. In the log, every scheduled time is either run or recorded as missed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_model::ids::{Epoch, Revision, ServiceName, Token};
use quorate_model::units::{Millis, WallMs};
use quorate_state::State;
use quorate_state::command::{Command, RunStep};
use quorate_state::event::{Event, EventRecord};

use crate::ground_truth::CheckResult;
use crate::host::SimHost;
use crate::host::process::SimProcess;
use crate::invariants::evidence::EvidenceChecker;
use crate::jobs::JOBS;
use crate::raft_log::SimLogEntry;

/// One incarnation of a job. A deletion or a recovery starts a new one, in which run numbers restart.
type JobLife = (ServiceName, Epoch, Option<Token>);

#[derive(Clone)]
struct ScheduleEdit {
    /// The true time.
    at: WallMs,
    /// The numbers of the runs that had an attempt by then. They may continue.
    begun_runs: BTreeSet<u64>,
}

#[derive(Clone, Default)]
pub(super) struct JobChecker {
    deletions: BTreeMap<ServiceName, BTreeSet<Token>>,
    edits: BTreeMap<ServiceName, BTreeMap<Token, ScheduleEdit>>,
    /// The lowest and highest offset that any wall clock has had.
    offsets_ms: (i64, i64),
    runs_by_tick: BTreeMap<(JobLife, String), String>,
    attempts: BTreeSet<(JobLife, [String; 3])>,
    next_times: BTreeMap<(ServiceName, Revision, WallMs), Option<WallMs>>,
}

/// The value of the process's `QUORATE_<name>` variable; empty if it is not set.
fn read_variable(process: &SimProcess, name: &str) -> String {
    process
        .spec
        .workload
        .environment()
        .and_then(|all| all.get(&format!("QUORATE_{name}")).cloned())
        .unwrap_or_default()
}

pub(super) fn is_attempt(process: &SimProcess) -> bool {
    process.spec.is_job_attempt()
}

impl JobChecker {
    pub(super) fn observe_clock(&mut self, host: &SimHost) {
        self.offsets_ms =
            (self.offsets_ms.0.min(host.wall_offset_ms), self.offsets_ms.1.max(host.wall_offset_ms));
    }

    pub(super) fn observe_fork(&mut self) {
        self.next_times.clear();
    }

    pub(super) fn observe_deletions(&mut self, at: Token, events: &[Arc<EventRecord>]) {
        for record in events {
            if let Event::ServiceDeleted(name) = &record.event {
                self.deletions.entry(name.clone()).or_default().insert(at);
            }
        }
    }

    pub(super) fn observe_edits(&mut self, at: Token, state: &State, now_us: u64) {
        for (name, _) in state.jobs.iter().filter(|(_, job)| job.schedule_revision == at.revision) {
            let begun = state.open_runs_of(name).filter(|(_, run)| run.all_attempts().next().is_some());
            let edit = ScheduleEdit {
                at: WallMs(3_600_000 + now_us / 1_000),
                begun_runs: begun.map(|(key, _)| key.number).collect(),
            };
            self.edits.entry(name.clone()).or_default().insert(at, edit);
        }
    }

    pub(super) fn check_ticks(&mut self, entry: &SimLogEntry) -> CheckResult {
        for proposal in entry.proposals() {
            let Command::AdvanceRun(RunStep::Tick(tick)) = &proposal.command else { continue };
            let promised = tick
                .from
                .and_then(|from| self.next_times.get(&(tick.job.clone(), tick.schedule_revision, from)));
            if promised.is_some_and(|next| {
                *next != tick.missed.map(|(first, _)| first).or(tick.due.first().copied())
            }) {
                return Err(format!("{promised:?} is neither run nor missed by {tick:?}"));
            }
            self.next_times.insert((tick.job.clone(), tick.schedule_revision, tick.through), tick.next);
        }
        Ok(())
    }

    pub(super) fn check_once(&mut self, process: &SimProcess) -> CheckResult {
        let job = &process.slot.service;
        let deleted = self.deletions.get(job).and_then(|all| all.range(..process.token).next_back());
        let life = (job.clone(), process.token.epoch, deleted.copied());
        let [run, shard, attempt, at, trigger] =
            ["RUN", "SHARD", "ATTEMPT", "SCHEDULED_AT", "TRIGGER"].map(|name| read_variable(process, name));
        if !self.attempts.insert((life.clone(), [run.clone(), shard, attempt.clone()])) {
            return Err(format!("attempt {attempt} of run {run} of {job} starts again as {}", process.token));
        }
        let first = (trigger == "schedule")
            .then(|| self.runs_by_tick.insert((life, at.clone()), run.clone()))
            .flatten();
        first
            .filter(|first| *first != run)
            .map_or(Ok(()), |first| Err(format!("{job} has the runs {first} and {run} for {at}")))
    }

    pub(super) fn check_after_edit(&self, process: &SimProcess) -> CheckResult {
        let [trigger, run, at] = ["TRIGGER", "RUN", "SCHEDULED_AT"].map(|name| read_variable(process, name));
        let edit =
            self.edits.get(&process.slot.service).and_then(|all| all.range(..process.token).next_back());
        let Some((_, edit)) =
            edit.filter(|(token, _)| trigger == "schedule" && token.epoch == process.token.epoch)
        else {
            return Ok(());
        };
        if run.parse().is_ok_and(|number| edit.begun_runs.contains(&number)) {
            return Ok(());
        }
        // A leader with a wrong clock relies on other nodes' clock readings, which may have been delayed.
        let slack =
            Millis(self.offsets_ms.0.unsigned_abs() + if self.offsets_ms == (0, 0) { 0 } else { 30_000 });
        let due =
            at.parse::<jiff::Timestamp>().map_err(|error| error.to_string())?.as_millisecond().unsigned_abs();
        if WallMs(due) + slack < edit.at {
            return Err(format!("{} runs for {due}, and was edited at {}", process.slot, edit.at.0));
        }
        Ok(())
    }
}

pub(super) fn check_overlap(
    host: usize,
    process: &SimProcess,
    hosts: &[SimHost],
    evidence: &EvidenceChecker,
    excused: &[usize],
) -> CheckResult {
    let job = &process.slot.service;
    let all = hosts.iter().flat_map(|host| host.processes.iter().map(|other| (host.index, other)));
    let beside = all.filter(|(there, other)| {
        other.slot.service == *job
            && !evidence.is_excused_beside((*there, other), process, excused)
            && !evidence.is_excused_beside((host, process), other, excused)
    });
    let runs: BTreeSet<_> = beside
        .map(|(_, other)| other)
        .chain([process])
        .map(|it| ["RUN", "SCHEDULED_AT"].map(|name| read_variable(it, name)))
        .collect();
    if JOBS.iter().any(|(name, most, _)| *name == job.as_str() && runs.len() > *most) {
        return Err(format!("{job} has these runs at once: {runs:?}"));
    }
    Ok(())
}
