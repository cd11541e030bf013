//! What State keeps of jobs beside their specs, and what is often asked of it.

use serde::{Deserialize, Serialize};

use super::{ServiceRecord, State};
use crate::command::{Actor, AttemptId, Command, Proposal};
use crate::ids::{GroupName, Revision, ServiceName, SlotId, Token};
use crate::job::{JobRun, RunKey, RunOutcome, RunResult, Runner, ShardStatus};
use crate::session::{SessionId, SessionRecord};
use crate::spec::JobPolicy;
use crate::units::{Millis, WallMs};

/// One cell of a job's time line.
pub const TIMELINE_STEP: Millis = Millis(15 * 60_000);

/// How far a job's schedule has come, and how its runs went.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct JobRecord {
    /// Who has paused it.
    pub paused_by: Option<String>,
    /// When its times were last changed, paused or resumed.
    pub schedule_revision: Revision,
    /// Every time up to this one is dealt with. `None` after a change: the leader then begins at its present.
    pub through: Option<WallMs>,
    /// The latest time that was fired. No schedule begins before it, whatever clocks say.
    pub last_tick: WallMs,
    /// The first time after `through`.
    pub next: Option<WallMs>,
    /// The number of its newest run.
    pub last_run: u64,
    /// Of all its runs.
    pub succeeded: u64,
    /// Those with a bad outcome.
    pub failed: u64,
    /// The newest of those, by its number, unless one has succeeded since.
    pub last_failure: Option<(u64, RunResult)>,
    /// The worst outcome in each [`TIMELINE_STEP`] since 1970 in which a run was due; the newest ones.
    pub timeline: std::collections::BTreeMap<u64, RunOutcome>,
    /// The first time that gave way to a later one since a run last came to its own end. It keeps the job's place in line.
    pub unserved_since: Option<WallMs>,
}

impl ServiceRecord {
    /// Are its slots wanted by runs, and not all the time?
    pub fn is_job(&self) -> bool {
        self.spec.job.is_some()
    }
}

impl State {
    /// `None` if no job has that name.
    pub fn job_policy(&self, job: &ServiceName) -> Option<&JobPolicy> {
        self.services.get(job)?.spec.job.as_deref()
    }

    /// Those that wait or are under way, oldest first.
    pub fn open_runs_of(&self, job: &ServiceName) -> impl DoubleEndedIterator<Item = (&RunKey, &JobRun)> {
        self.open_runs.range(RunKey::range_of(job))
    }

    /// The run that has a slot, and which of its shards that is for.
    pub fn run_in_slot(&self, slot: &SlotId) -> Option<(&RunKey, &JobRun, usize)> {
        let (key, run) =
            self.open_runs_of(&slot.service).find(|(_, run)| run.slot_ordinals().contains(&slot.ordinal))?;
        Some((key, run, (slot.ordinal - run.first_slot) as usize))
    }

    /// The attempt that a claim was made for, until that has ended.
    pub fn attempt_of_claim(&self, slot: &SlotId, token: Token) -> Option<(AttemptId, &ShardStatus)> {
        let (key, run, shard) = self.run_in_slot(slot)?;
        run.shards[shard].open_attempt().filter(|attempt| attempt.token == token)?;
        Some((AttemptId { run: key.clone(), shard, token }, &run.shards[shard].status))
    }

    /// Does a run need a node to work in this slot?
    pub(super) fn is_wanted_by_run(&self, slot: &SlotId, policy: &JobPolicy) -> bool {
        self.run_in_slot(slot).map(|(_, run, shard)| &run.shards[shard]).is_some_and(|shard| {
            match shard.status {
                ShardStatus::Ready => policy.workers.is_none(),
                ShardStatus::Running => {
                    shard.open_attempt().is_some_and(|it| matches!(it.runner, Runner::Node(_)))
                }
                ShardStatus::Stopping(_) | ShardStatus::BackingOff | ShardStatus::Done => false,
            }
        })
    }

    /// The first of the slots that one more run would get, if `overlap` allows one.
    pub fn find_free_slots(&self, job: &ServiceName) -> Option<u32> {
        let policy = self.job_policy(job)?;
        let taken: Vec<_> = self
            .open_runs_of(job)
            .filter(|(_, run)| run.has_begun())
            .map(|(_, run)| run.slot_ordinals())
            .collect();
        let is_free = |first: &u32| {
            taken.iter().all(|other| other.end <= *first || other.start >= first + policy.shards)
        };
        (0..policy.max_running)
            .map(|at| at * policy.shards)
            .find(is_free)
            .filter(|_| taken.len() < policy.max_running as usize)
    }

    /// A job's group and its `max_running`, if that is set.
    pub fn run_limit_of(&self, job: &ServiceName) -> Option<(&GroupName, u32)> {
        let group = self.services.get(job)?.spec.group.as_ref()?;
        Some((group, *self.run_limits.get(group)?))
    }

    /// The runs that count against a group's limit.
    pub fn count_begun_runs(&self, group: &GroupName) -> u32 {
        let begun = self.open_runs.iter().filter(|(_, run)| run.has_begun());
        begun.filter(|(key, _)| self.run_limit_of(&key.job).is_some_and(|(own, _)| own == group)).count()
            as u32
    }

    /// The attempts that workers are making.
    pub fn worker_attempts(&self) -> impl Iterator<Item = (&SessionId, AttemptId, &JobRun)> {
        self.open_runs.iter().flat_map(|(key, run)| {
            run.shards.iter().enumerate().filter_map(move |(shard, part)| {
                let attempt = part.open_attempt()?;
                let Runner::Worker(session, _) = &attempt.runner else { return None };
                Some((session, AttemptId { run: key.clone(), shard, token: attempt.token }, run))
            })
        })
    }

    /// The sessions of a group.
    pub fn sessions_of(&self, group: &ServiceName) -> impl Iterator<Item = (&SessionId, &SessionRecord)> {
        self.sessions.range(SessionId::range_of(group))
    }

    /// Applies commands to a copy that the leader plans on, so that what follows from them shares their log entry. They
    /// must make no token: their revision is not known yet.
    pub fn assume_applied(&mut self, commands: &[Command], at: WallMs) {
        let propose = |command: &Command| Proposal {
            request_id: None,
            actor: Actor::Planner,
            proposed_at: at,
            expected_revision: None,
            command: command.clone(),
        };
        let revision = self.revision;
        self.apply(Revision(revision.0 + 1), &commands.iter().map(propose).collect::<Vec<_>>());
        self.revision = revision;
    }
}
