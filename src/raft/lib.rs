//! Replication: openraft behind an adapter that moves opaque bytes. Here live the log on disk, the
//! batching of proposals, quorum rounds and the changes of membership. Does not know what a
//! proposal means, nor how messages travel.

mod acks;
mod batch_queue;
mod codec;
mod commit_coalescing;
mod early_election;
mod handle;
mod heartbeats;
mod inbox;
mod membership;
mod network;
mod node;
pub mod offline_recovery;
mod proposal_queue;
mod read_index;
mod snapshots;
mod state_machine;
mod status;
mod storage;
#[cfg(test)]
mod store_tests;
mod types;

pub use crate::raft::batch_queue::{
    BatchReceiver, BatchSender, MAX_BATCHES_IN_FLIGHT, batch_channel, may_overlap,
};
pub use crate::raft::proposal_queue::MAX_PROPOSAL_BYTES;
pub use crate::raft::storage::log_backend::RaftStorageError;
pub use handle::{ChangeError, NotLeading, ProposeError, RaftHandle};
pub use node::{RaftIntervals, RaftLimits, RaftNode, RaftOptions};
pub use status::{RaftMembers, RaftRole, RaftStanding, RaftStatus};
