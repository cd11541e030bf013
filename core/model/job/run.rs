//! A run of a job as State keeps it: its shards, and their attempts.

use std::fmt;
use std::ops::{Range, RangeInclusive};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::format_utc;
use crate::ids::{NodeId, ServiceName, Token};
use crate::session::SessionId;
use crate::spec::JobPolicy;
use crate::units::{Millis, WallMs};

/// A run that takes its host down must not do so to one after another for ever.
const MAX_LOST_ATTEMPTS: usize = 3;

/// Names a run.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RunKey {
    /// Its job.
    pub job: ServiceName,
    /// Counted from 1 for each job.
    pub number: u64,
}

impl RunKey {
    /// Every run that a job can have.
    pub fn range_of(job: &ServiceName) -> RangeInclusive<Self> {
        Self { job: job.clone(), number: 0 }..=Self { job: job.clone(), number: u64::MAX }
    }
}

impl fmt::Display for RunKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "run {} of {}", self.number, self.job)
    }
}

/// What one tick, or one request, has a job do.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobRun {
    /// Its tick, or when it was asked for.
    pub scheduled_at: WallMs,
    /// Why there is this run.
    pub cause: RunCause,
    /// The ordinal of its first shard's slot; the others follow.
    pub first_slot: u32,
    /// Empty until it is its turn.
    pub shards: Vec<Shard>,
    /// Once it is set nothing more starts. The run ends with its last attempt.
    pub result: Option<RunResult>,
}

/// Why there is a run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RunCause {
    /// Its time came.
    Schedule,
    /// This operator asked for it.
    ByHand(String),
    /// This run succeeded.
    After(RunKey),
}

impl RunCause {
    /// Its name for programs.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Schedule => "schedule",
            Self::ByHand(_) => "by_hand",
            Self::After(_) => "after",
        }
    }
}

/// How a run or an attempt ended, the best first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum RunOutcome {
    /// With code 0.
    Succeeded,
    /// Left out, as the job's policies say.
    Skipped,
    /// By an operator, or by the next run.
    Cancelled,
    /// It could not start in time.
    Missed,
    /// Its node or worker went away. It may have done all of its work, or none.
    Lost,
    /// Stopped at its time-out.
    TimedOut,
    /// With another code, or it could not be started.
    Failed,
}

impl RunOutcome {
    /// Every one.
    pub const ALL: [Self; 7] = [
        Self::Succeeded,
        Self::Skipped,
        Self::Cancelled,
        Self::Missed,
        Self::Lost,
        Self::TimedOut,
        Self::Failed,
    ];

    /// Did work stay undone although nobody wanted that?
    pub fn is_bad(self) -> bool {
        self >= Self::Missed
    }

    /// Its name in lists and filters.
    pub fn name(self) -> &'static str {
        match self {
            Self::Succeeded => "succeeded",
            Self::Skipped => "skipped",
            Self::Cancelled => "cancelled",
            Self::Missed => "missed",
            Self::Lost => "lost",
            Self::TimedOut => "timed_out",
            Self::Failed => "failed",
        }
    }

    /// With its reason.
    pub fn with_detail(self, detail: impl Into<String>) -> RunResult {
        RunResult { outcome: self, detail: detail.into() }
    }
}

/// An outcome with its reason.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunResult {
    /// Which way it ended.
    pub outcome: RunOutcome,
    /// Empty for a success.
    pub detail: String,
}

/// As it follows the name of a run.
impl fmt::Display for RunResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.outcome {
            RunOutcome::Succeeded => f.write_str("succeeded"),
            RunOutcome::Failed => write!(f, "failed: {}", self.detail),
            RunOutcome::TimedOut => write!(f, "timed out: {}", self.detail),
            other => write!(f, "was {}: {}", other.name(), self.detail),
        }
    }
}

/// One part of a run.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Shard {
    /// How far it is.
    pub status: ShardStatus,
    /// Oldest first; only the last may be under way.
    pub attempts: Vec<Attempt>,
}

/// How far a shard is.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum ShardStatus {
    /// It waits for a node or worker.
    #[default]
    Ready,
    /// Its last attempt is under way.
    Running,
    /// That is to stop, and then has this result.
    Stopping(RunResult),
    /// It waits before its next attempt.
    BackingOff,
    /// No attempt follows.
    Done,
}

/// One start of a shard.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attempt {
    /// Its fencing token.
    pub token: Token,
    /// Who got it.
    pub runner: Runner,
    /// When it was given out, until its node tells when it started.
    pub started_at: WallMs,
    /// `None` while it may run.
    pub end: Option<AttemptEnd>,
}

/// Who makes an attempt.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Runner {
    /// A node, under its guard.
    Node(NodeId),
    /// A program, with its identifier. Nothing proves that it has stopped.
    Worker(SessionId, String),
}

impl Runner {
    /// `None` for a worker.
    pub fn as_node(&self) -> Option<&NodeId> {
        if let Self::Node(node) = self { Some(node) } else { None }
    }
}

impl fmt::Display for Runner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node(node) => node.fmt(f),
            Self::Worker(_, identifier) => write!(f, "worker {identifier}"),
        }
    }
}

/// How an attempt ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttemptEnd {
    /// Which way, and why.
    pub result: RunResult,
    /// Its exit code, if it exited.
    pub code: Option<i32>,
    /// For how long it ran.
    pub took: Millis,
    /// The last lines of a failure, or what a worker reported. All else stays on the node.
    pub output: String,
}

impl JobRun {
    /// Has it had its turn?
    pub fn has_begun(&self) -> bool {
        !self.shards.is_empty()
    }

    /// The ordinals of its slots.
    pub fn slot_ordinals(&self) -> Range<u32> {
        self.first_slot..self.first_slot + self.shards.len() as u32
    }

    /// Of all its shards.
    pub fn all_attempts(&self) -> impl Iterator<Item = &Attempt> {
        self.shards.iter().flat_map(|shard| &shard.attempts)
    }

    /// What the newest attempt of a shard is told.
    pub fn attempt_variables(&self, key: &RunKey, shard: usize) -> [(String, String); 7] {
        [
            ("QUORATE_JOB", key.job.to_string()),
            ("QUORATE_RUN", key.number.to_string()),
            ("QUORATE_TRIGGER", self.cause.name().to_owned()),
            ("QUORATE_SCHEDULED_AT", format_utc(self.scheduled_at)),
            ("QUORATE_ATTEMPT", self.shards.get(shard).map_or(0, |it| it.attempts.len()).to_string()),
            ("QUORATE_SHARD", shard.to_string()),
            ("QUORATE_SHARDS", self.shards.len().to_string()),
        ]
        .map(|(name, value)| (name.to_owned(), value))
    }
}

impl Shard {
    /// The one that may still run.
    pub fn open_attempt(&self) -> Option<&Attempt> {
        self.attempts.last().filter(|attempt| attempt.end.is_none())
    }

    /// How its newest attempt ended.
    pub fn last_result(&self) -> Option<&RunResult> {
        Some(&self.attempts.last()?.end.as_ref()?.result)
    }

    fn count_lost(&self) -> usize {
        self.attempts
            .iter()
            .filter_map(|it| it.end.as_ref())
            .filter(|end| end.result.outcome == RunOutcome::Lost)
            .count()
    }

    fn count_failures(&self) -> u32 {
        (self.attempts.len() - self.count_lost()) as u32
    }

    /// What follows the end of its last attempt. One that was lost is no fault of the job, and uses up no retry.
    pub fn status_after_attempt(&self, policy: &JobPolicy) -> ShardStatus {
        match self.last_result().map(|result| result.outcome) {
            Some(RunOutcome::Lost) if policy.retries_lost && self.count_lost() <= MAX_LOST_ATTEMPTS => {
                ShardStatus::Ready
            }
            Some(RunOutcome::Failed | RunOutcome::TimedOut) if self.count_failures() <= policy.retries => {
                ShardStatus::BackingOff
            }
            _ => ShardStatus::Done,
        }
    }

    /// The wait before its next attempt: doubled by each failure.
    pub fn retry_delay(&self, policy: &JobPolicy) -> Millis {
        let (least, most) = policy.backoff;
        Millis(least.0.saturating_mul(1 << self.count_failures().saturating_sub(1).min(32))).min(most)
    }
}
