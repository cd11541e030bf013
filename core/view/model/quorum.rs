//! What a viewer knows about the quorum.

use quorate_model::ids::NodeId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The quorum status of the viewer's side.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct QuorumStatus {
    /// True if the viewer's side has a quorum, as far as the viewer can tell.
    pub quorum: bool,
    /// The number of voters that the viewer hears, directly or through the leader, including itself.
    pub voters_heard: u32,
    /// All voters.
    pub voters: u32,
    /// The number of voters needed for a quorum.
    pub voters_needed: u32,
    /// How many more voters can be lost without losing the quorum.
    pub voters_spare: u32,
    /// True if this side has no quorum and another side may have one.
    #[serde(default)]
    pub others_may_decide: bool,
    /// The leader according to the viewer.
    pub leader: Option<NodeId>,
    /// True if the leader accepts proposals, as far as the viewer knows.
    pub accepting_proposals: bool,
    /// How long ago a quorum acknowledged the leader.
    pub quorum_ack_age_ms: Option<u64>,
    /// Raft's term.
    pub term: u64,
    /// The remaining time of the viewer's own lease.
    pub lease_left_ms: u64,
    /// How old the newest report of the leader is.
    pub data_age_ms: u64,
    /// The status in words, such as `3 of 3 voters heard, quorum, 1 spare`.
    pub sentence: String,
}

impl QuorumStatus {
    /// True if enough voters are heard for a quorum, but no leader has one yet.
    pub fn is_electing(&self) -> bool {
        !self.quorum && self.voters_heard >= self.voters_needed
    }
}
