//! What a node asks of a member of a service with `primary:`, and what the member answers. `core/state/primaries/` has
//! the election and its safety argument. A member's answers travel to the leader in its instance's report.

use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::ids::{InstanceId, Token};
use crate::units::Millis;

/// The prefix of the variables that are set only while a primary serves.
pub const PRIMARY_VARIABLES: &str = "QUORATE_PRIMARY_";

/// Each recovery skips to a multiple of this, so that no term of the lost log is used again.
pub const TERMS_PER_EPOCH: u64 = 1_000_000;

/// How far a member's data reach. The term decides first: a longer log of an older term ends in writes that were never
/// acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ReplicationPosition {
    /// The newest term in the data.
    pub term: u64,
    /// The length of the log, in a unit that the program chooses.
    pub offset: u64,
}

/// The answer of the hooks `position` and `status`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum MemberData {
    /// The member has no data.
    Empty,
    /// The member may lack writes that it has acknowledged.
    Unknown,
    /// The member has every write that it has acknowledged.
    At(ReplicationPosition),
}

impl MemberData {
    pub fn position(self) -> Option<ReplicationPosition> {
        match self {
            Self::At(position) => Some(position),
            Self::Empty | Self::Unknown => None,
        }
    }
}

impl FromStr for MemberData {
    type Err = String;

    fn from_str(line: &str) -> Result<Self, String> {
        let parsed = match line.split_whitespace().collect::<Vec<_>>()[..] {
            ["empty"] => Some(Self::Empty),
            ["unknown"] => Some(Self::Unknown),
            [term, offset] => {
                let numbers = term.parse().ok().zip(offset.parse().ok());
                numbers.map(|(term, offset)| Self::At(ReplicationPosition { term, offset }))
            }
            _ => None,
        };
        parsed.ok_or_else(|| format!("printed {line:?} instead of TERM OFFSET, unknown or empty"))
    }
}

/// What is wrong with a member that otherwise does its duty.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum MemberProblemKind {
    /// The replica receives writes, but applies them late or not at all.
    Replay,
    /// A login that a failover needs does not work.
    Login,
    /// A replication slot holds back the log, or has lost it.
    Slot,
    /// The log does not reach its archive.
    Archive,
    /// A write may be acknowledged although a failover would lose it.
    Durability,
    /// The server has rejected new settings, and keeps the earlier ones.
    Settings,
    /// A setting waits for the member's next restart. This is only a note.
    Restart,
    /// A setting of the service file is overridden in the server. This is only a note.
    Overridden,
    /// The member's host lacks something that a database needs, such as the library of an extension.
    Unfit,
    /// Anything else.
    #[serde(other)]
    Other,
}

/// One problem of a member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MemberProblem {
    /// The kind of problem.
    pub kind: MemberProblemKind,
    /// What is wrong and what to do, as a sentence without its subject, the member.
    pub text: String,
    /// Set if it blocks or refuses clients: for how long it has done so when it is first reported.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stopped_clients_ms: Option<Millis>,
}

impl MemberProblem {
    /// Marks a problem that has blocked or refused clients for this long.
    #[must_use]
    pub fn stopping_clients(self, time: Millis) -> Self {
        Self { stopped_clients_ms: Some(time), ..self }
    }

    /// True if the problem needs an operator.
    pub fn is_warning(&self) -> bool {
        !matches!(self.kind, MemberProblemKind::Restart | MemberProblemKind::Overridden)
    }
}

/// What the hooks of a built-in database say besides the position.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct MemberCondition {
    /// Set while the duty is making progress, and is not done yet: such as `is cloning the primary`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stage: Option<String>,
    /// The offset up to which a replica has applied what it received.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub applied: Option<u64>,
    /// The digest of the newest settings that the member has applied or rejected.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub settings: Option<u64>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub problems: Vec<MemberProblem>,
    /// In an election: true if the host has rebooted since the member last served or followed.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_rebooted: bool,
    /// In an election: the end of the log on disk, for a server that forgets its offset when it restarts. It has a unit of
    /// its own, and says that the member has every write that it has acknowledged.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub log_end: Option<ReplicationPosition>,
    /// True if the member's files have damage that its position does not show. The first problem names it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_damaged: bool,
    /// The major version of PostgreSQL, which every other member needs too.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub server_version: Option<u32>,
    /// True if a forecast has assumed the answer, whose offset then proves nothing.
    #[serde(skip)]
    pub is_forecast: bool,
}

impl MemberCondition {
    /// True if the member has a problem of this kind.
    pub fn has_problem(&self, kind: MemberProblemKind) -> bool {
        self.problems.iter().any(|problem| problem.kind == kind)
    }
}

/// The answer of a hook that has succeeded. The hooks of built-in databases print it as JSON.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct HookAnswer {
    /// The position, if it was asked for and is known.
    pub data: Option<MemberData>,
    /// Everything else.
    pub condition: MemberCondition,
}

/// The exit code with which a member says that it cannot do its duty in this run.
pub const RESTART_CODE: u8 = 10;

/// What a member has to do. Within one round, a member's duties only advance in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum MemberDuty {
    /// Stop receiving, and report the position.
    Position,
    /// Create the service's first data.
    Init,
    Promote,
    /// Remain the primary, and report the position regularly.
    Lead,
    /// Receive from the primary, and report the position regularly.
    Follow,
    /// End this run, as its hook has requested.
    Restart,
}

/// Gives one run of a member its next duty.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberOrder {
    pub id: InstanceId,
    /// The run, by its number of restarts in place.
    pub restart: u32,
    /// The token of the entry that began the newest election.
    pub round: Token,
    pub duty: MemberDuty,
    pub timeout: Millis,
    /// The variables that describe the members and the primary.
    pub variables: Vec<(String, String)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum DutyProgress {
    /// The hook has not succeeded yet.
    Pending,
    /// The hook has succeeded.
    Done,
    /// The replica cannot do its duty until it has restarted, for example to repair its data.
    NeedsRestart,
    /// The hook has failed for longer than its timeout. A replica keeps trying, and a primary is stopped.
    Failed,
}

/// A run's answer to its newest order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberReport {
    pub round: Token,
    pub duty: MemberDuty,
    pub progress: DutyProgress,
    /// The newest answer of `position` or `status` under this order.
    pub data: Option<MemberData>,
    /// Why the last call of a hook failed.
    pub error: Option<String>,
    /// What a built-in database has said besides its position.
    #[serde(default)]
    pub condition: MemberCondition,
}

impl MemberReport {
    /// The report of an order that has just arrived.
    pub fn pending(round: Token, duty: MemberDuty) -> Self {
        let condition = MemberCondition::default();
        Self { round, duty, progress: DutyProgress::Pending, data: None, error: None, condition }
    }

    /// True if an order comes after the reported one. Other orders are ignored, so a delayed `follow` cannot attach a
    /// member to an old primary after the member has answered in a later election.
    pub fn precedes(&self, round: Token, duty: MemberDuty) -> bool {
        (self.round, self.duty) < (round, duty)
    }
}
