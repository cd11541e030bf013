//! The types that openraft is instantiated with. They are never serialised directly; see `codec`.

use std::fmt;

use bytes::Bytes;
use openraft::alias;
use quorate_model::ids::Endpoint;

/// One log entry's worth of proposals.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Proposals(pub Vec<Bytes>);

impl fmt::Display for Proposals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let bytes: usize = self.0.iter().map(Bytes::len).sum();
        write!(f, "{} proposals of {bytes} bytes", self.0.len())
    }
}

/// The answers to one log entry's proposals, in their order.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ProposalAnswers(pub Vec<Bytes>);

/// The data that the membership stores for a node: its addresses.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MemberEndpoints {
    /// Tried in this order.
    pub endpoints: Vec<Endpoint>,
}

openraft::declare_raft_types!(
    /// Raft as this cluster uses it: one leader a term, opaque batches of proposals.
    pub TypeConfig:
        D = Proposals,
        R = ProposalAnswers,
        NodeId = u64,
        Node = MemberEndpoints,
        Term = u64,
        LeaderId = openraft::impls::leader_id_std::LeaderId<u64, u64>,
);

pub type LogId = alias::LogIdOf<TypeConfig>;
/// A vote, given or won.
pub type RaftVote = alias::VoteOf<TypeConfig>;
pub type LogEntry = alias::EntryOf<TypeConfig>;
pub type RaftPayload = openraft::EntryPayload<Proposals, Membership>;
pub type Membership = openraft::Membership<u64, MemberEndpoints>;
/// Voters and learners, with the id of the log entry that set them.
pub type StoredMembership = alias::StoredMembershipOf<TypeConfig>;
pub type SnapshotMeta = alias::SnapshotMetaOf<TypeConfig>;
pub type Snapshot = alias::SnapshotOf<TypeConfig, Bytes>;
pub type Raft = openraft::Raft<TypeConfig, crate::state_machine::StateMachineAdapter>;
