//! The primary of a service and its replicas, as people and scripts see them. Scripts rely on the field names.

use quorate_model::ids::NodeId;
use quorate_model::primary::MemberProblem;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The primary of a service, and its replicas.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PrimaryView {
    /// How far the current primary has come.
    pub phase: PrimaryPhase,
    /// Rises with each promotion.
    pub term: u64,
    /// How many replicas confirm a write in this term.
    pub sync: u32,
    /// The major version of PostgreSQL on the primary.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub server_version: Option<u32>,
    /// The instance that has the role.
    pub instance: Option<String>,
    /// Its node.
    pub node: Option<NodeId>,
    /// Why the service is not known to take writes.
    pub waiting: Option<String>,
    /// True from the request of a switchover until the next primary is chosen.
    pub switching: bool,
    /// True until a change of `replicas` or `sync` has taken effect.
    pub resizing: bool,
    /// True until every member has applied or rejected the newest settings of the database.
    #[serde(default)]
    pub reloading: bool,
    /// All members, by ordinal.
    pub members: Vec<ServiceMemberView>,
}

/// The stages of a primary.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum PrimaryPhase {
    /// There is no primary, and the members are asked for their positions.
    Electing,
    /// The chosen member creates the first data.
    Initializing,
    /// The chosen member is being promoted.
    Promoting,
    /// The promotion is complete.
    Serving,
    /// The primary was told to stop.
    Stopping,
}

/// One member of a service with a primary.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ServiceMemberView {
    /// As `SERVICE/ORDINAL`.
    pub instance: String,
    /// The node on which it runs, or has its data.
    pub node: Option<NodeId>,
    /// `primary` or `replica`.
    pub role: String,
    /// True for a serving primary, and for a replica that follows it and has its term.
    pub ready: bool,
    /// The primary's offset minus the replica's, each measured once a second. For PostgreSQL, these are the bytes of WAL
    /// that the replica has not replayed.
    pub lag: Option<u64>,
    /// What the member is doing.
    pub detail: String,
    /// What is wrong with the member.
    #[serde(default)]
    pub problems: Vec<MemberProblem>,
}

impl PrimaryView {
    /// True if the service takes writes, and no switchover is due.
    pub fn is_settled(&self) -> bool {
        self.waiting.is_none() && !self.switching && !self.resizing && !self.reloading
    }
}

impl ServiceMemberView {
    /// Such as `db/1 on n2 follows the primary, lag 0`.
    pub fn describe(&self) -> String {
        let node = self.node.as_ref().map(|node| format!(" on {node}")).unwrap_or_default();
        let lag = self.lag.map(|lag| format!(", lag {lag}")).unwrap_or_default();
        format!("{}{node} {}{lag}", self.instance, self.detail)
    }
}
