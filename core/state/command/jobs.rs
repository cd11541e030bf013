//! Commands about jobs and sessions. Known since level 7.

use serde::{Deserialize, Serialize};

use crate::ids::{Revision, ServiceName, Token};
use crate::job::{AttemptEnd, RunKey, RunResult};
use crate::session::{SessionId, SessionSpec};
use crate::units::WallMs;

/// What an operator does with a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum JobAction {
    /// One more run, now. Answered with its number.
    Run,
    /// No more ticks; what is under way goes on.
    Pause,
    /// Ticks again, from now on.
    Resume,
    /// The same, even if later times were fired already, by clocks that were wrong.
    Rewind,
    /// Stops this run, or all that wait or are under way.
    Cancel(Option<u64>),
}

impl JobAction {
    /// As it follows `quorate` on the command line.
    pub fn to_command_line(self, job: &ServiceName) -> String {
        match self {
            Self::Run => format!("job run {job}"),
            Self::Pause => format!("job pause {job}"),
            Self::Resume => format!("job resume {job}"),
            Self::Rewind => format!("job resume {job} --rewind"),
            Self::Cancel(None) => format!("job cancel {job}"),
            Self::Cancel(Some(run)) => format!("job cancel {job} {run}"),
        }
    }
}

/// Takes a job's schedule through a span of time. Refused unless it begins where the last one ended, so each time is
/// fired once, whoever leads.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tick {
    /// The job.
    pub job: ServiceName,
    /// When the schedule that it was worked out from was set.
    pub schedule_revision: Revision,
    /// `None` for the first one of that schedule, which fires nothing.
    pub from: Option<WallMs>,
    /// Where the span ends.
    pub through: WallMs,
    /// The first and last of the times that get no run.
    pub missed: Option<(WallMs, WallMs)>,
    /// The times that get one, in order.
    pub due: Vec<WallMs>,
    /// The first time after the span.
    pub next: Option<WallMs>,
}

/// Names an attempt.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct AttemptId {
    /// Its run.
    pub run: RunKey,
    /// From 0.
    pub shard: usize,
    /// Its fencing token.
    pub token: Token,
}

/// What the leader, or a worker, has happen to a run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RunStep {
    /// Time has passed.
    Tick(Tick),
    /// It is this run's turn.
    Begin(RunKey),
    /// It has not started within its deadline.
    Miss(RunKey),
    /// Gives a shard to a worker. Nodes get theirs by a grant.
    Assign(RunKey, usize, SessionId),
    /// An attempt is to stop, with this result.
    Stop(AttemptId, RunResult),
    /// An attempt has ended. A node also tells when it started.
    End(AttemptId, Option<WallMs>, AttemptEnd),
    /// The back-off after this attempt is over.
    Retry(AttemptId),
}

/// What happens to a session.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SessionChange {
    /// A program joins a group.
    Open(SessionId, SessionSpec),
    /// Its holder has given it up.
    Close(SessionId),
    /// Its holder was silent for so long that it must have.
    Expire(SessionId),
    /// An operator ends the renewals of this group's sessions with this identifier.
    Evict(ServiceName, String),
}
