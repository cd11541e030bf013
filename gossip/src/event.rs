//! What an engine tells its program, and how a query is asked.

use std::net::SocketAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::member::{GossipMember, MemberFilter};

/// What an engine tells its program.
#[derive(Debug, Clone, PartialEq)]
pub enum GossipEvent {
    /// Something changed about a member, which is shown as it is afterwards.
    Member(MemberChange, GossipMember),
    /// Somebody sent an event; this member's own come back here too.
    User(UserEvent),
    /// Somebody asks this member. The program answers or declines by `answer_query`.
    Query(IncomingQuery),
    /// News of a query that this member asked.
    Progress(QueryId, QueryProgress),
    /// Two processes claim one name. The holder keeps it until it has failed or left.
    NameConflict {
        /// The name.
        name: String,
        /// Who has it.
        holder: SocketAddr,
        /// Who was refused.
        claimant: SocketAddr,
    },
}

/// What changed about a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MemberChange {
    /// It is new, or back.
    Joined,
    /// Its tags changed.
    Updated,
    /// It has a first accuser, or one more.
    Suspected,
    /// It objected in time.
    Cleared,
    /// It did not.
    Failed,
    /// It said goodbye, or somebody did so for it.
    Left,
    /// It is forgotten.
    Reaped,
}

/// An event of a program. Each member gets it at most once, in no promised order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserEvent {
    /// Lamport time: higher than that of every event which its sender had seen.
    pub time: u64,
    /// The member that sent it.
    pub from: String,
    /// What kind of event it is.
    pub name: String,
    /// Any bytes.
    #[serde(with = "serde_bytes")]
    pub payload: Vec<u8>,
}

/// Names one query among all members.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct QueryId {
    /// Lamport time among queries.
    pub time: u64,
    pub(crate) nonce: u32,
}

/// A question to members.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct QueryRequest {
    /// What kind of question it is.
    pub name: String,
    /// Any bytes.
    pub payload: Vec<u8>,
    /// Who is asked.
    pub filter: MemberFilter,
    /// How long answers are waited for; by default as the timing says.
    pub timeout: Option<Duration>,
}

/// A question to this member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IncomingQuery {
    /// What the answer has to name.
    pub id: QueryId,
    /// The member that asks.
    pub from: String,
    /// What kind of question it is.
    pub name: String,
    /// Any bytes.
    pub payload: Vec<u8>,
    /// How long the other member waits.
    pub timeout: Duration,
}

/// News of a query that this member asked. Each member acknowledges and answers at most once.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum QueryProgress {
    /// The query has reached this member.
    Acknowledged(String),
    /// A member, and its answer.
    Answered(String, Vec<u8>),
    /// All have answered or declined, or the time is up. Nothing follows.
    Ended {
        /// Who was asked and has not even acknowledged.
        silent: Vec<String>,
        /// Who has acknowledged, and then failed or said nothing more.
        unfinished: Vec<String>,
    },
}
