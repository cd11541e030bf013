//! What a node asks of a member of a service with `primary:`, and what the member answers. `core/state/primaries/` has
//! the election and its safety argument.

use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::ids::{InstanceId, Token};
use crate::observation::InstanceReport;
use crate::units::Millis;

/// The prefix of a [`MemberReport`] under [`InstanceReport::unenforced`]. That report cannot get new fields.
pub const MEMBER_NOTE: &str = "member ";
/// The prefix of the variables that are set only while a primary serves.
pub const PRIMARY_VARIABLES: &str = "QUORATE_PRIMARY_";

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
    /// The position, if it is known.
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

/// What a member has to do. Within one round, a member's duties only advance in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum MemberDuty {
    /// Stop receiving, and report the position.
    Position,
    /// Create the service's first data.
    Init,
    /// Become the primary.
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
    /// The instance.
    pub id: InstanceId,
    /// The run, by its number of restarts in place.
    pub restart: u32,
    /// The token of the entry that began the newest election.
    pub round: Token,
    /// The duty.
    pub duty: MemberDuty,
    /// How long a hook may take.
    pub timeout: Millis,
    /// The variables that describe the members and the primary.
    pub variables: Vec<(String, String)>,
}

/// How far a member has come with its duty.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum DutyProgress {
    /// The hook has not succeeded yet.
    Pending,
    /// The hook has succeeded.
    Done,
    /// The replica cannot follow until `before_start` has repaired its data.
    NeedsRestart,
    /// The hook has failed for longer than its timeout. A replica keeps trying.
    Failed,
}

/// A run's answer to its newest order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberReport {
    /// The round of the order.
    pub round: Token,
    /// The duty of the order.
    pub duty: MemberDuty,
    /// How far the member has come.
    pub progress: DutyProgress,
    /// The newest answer of `position` or `status` under this order.
    pub data: Option<MemberData>,
    /// Why the last call of a hook failed.
    pub error: Option<String>,
}

impl MemberReport {
    /// The report of an order that has just arrived.
    pub fn pending(round: Token, duty: MemberDuty) -> Self {
        Self { round, duty, progress: DutyProgress::Pending, data: None, error: None }
    }

    /// True if an order comes after the reported one. Other orders are ignored, so a delayed `follow` cannot attach a
    /// member to an old primary after the member has answered in a later election.
    pub fn precedes(&self, round: Token, duty: MemberDuty) -> bool {
        (self.round, self.duty) < (round, duty)
    }

    /// The form in which the report travels.
    pub fn to_note(&self) -> String {
        format!("{MEMBER_NOTE}{}", serde_json::to_string(self).unwrap_or_default())
    }
}

impl InstanceReport {
    /// What this run has answered as a member of a service with a primary.
    pub fn member_report(&self) -> Option<MemberReport> {
        serde_json::from_str(self.unenforced.iter().find_map(|note| note.strip_prefix(MEMBER_NOTE))?).ok()
    }

    /// The notes that are meant for people.
    pub fn readable_notes(&self) -> impl Iterator<Item = &String> {
        self.unenforced.iter().filter(|note| !note.starts_with(MEMBER_NOTE))
    }
}
