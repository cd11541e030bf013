//! Replication: openraft behind an adapter that handles opaque bytes. This crate contains the on-disk log, proposal
//! batching, quorum rounds and membership changes. It neither interprets proposals nor implements the transport.

mod acks;
mod batch_queue;
mod codec;
mod commit_coalescing;
mod elections;
#[cfg(test)]
mod fault_tests;
mod handle;
mod heartbeats;
mod inbox;
pub mod log_folder;
mod log_retention;
mod membership;
mod network;
mod node;
pub mod offline_recovery;
mod proposal_queue;
mod read_index;
mod reverted_logs;
mod snapshot_timer;
mod snapshots;
mod state_machine;
mod status;
mod storage;
#[cfg(test)]
mod store_tests;
mod timing;
mod types;

pub use handle::{ChangeError, NotLeading, ProposeError, RaftHandle};
pub use node::{RaftLimits, RaftNode, RaftOptions};
pub use reverted_logs::RevertedLog;
pub use status::{RaftMembers, RaftRole, RaftStanding, RaftStatus};
pub use timing::RaftIntervals;

pub use crate::batch_queue::{BatchReceiver, BatchSender, MAX_BATCHES_IN_FLIGHT, batch_channel, may_overlap};
pub use crate::proposal_queue::MAX_PROPOSAL_BYTES;
pub use crate::storage::log_backend::RaftStorageError;
