//! This node's copy of State, and its place in Raft.

use std::sync::{Arc, Mutex};

use quorate_model::units::BootMs;
use quorate_raft::{RaftRole, RaftStatus};
use quorate_state::{SpecMeter, State};
use tokio::sync::watch;

use crate::context::replicated_state::{AppliedState, KvLog, RecentStateHashes};
use crate::reporting::audit_trail::AuditTrail;

/// The replicated State as applied on this node, and Raft's status. On an agent, its part and its knowledge of the
/// leader stand in for both.
pub(crate) struct Replica {
    pub(crate) raft: super::raft_access::RaftAccess,
    pub(crate) status: watch::Receiver<RaftStatus>,
    pub(crate) applied: AppliedState,
    /// Signals changes of State other than in the key-value store.
    pub(crate) table_changes: watch::Receiver<u64>,
    pub(crate) kv_log: Arc<KvLog>,
    pub(crate) state_hashes: RecentStateHashes,
    pub(crate) spec_meter: Mutex<SpecMeter>,
    pub(crate) audit: AuditTrail,
    /// The term, the id of the leader that this node follows, and since when it has followed that leader.
    pub(crate) following_since: Mutex<Option<(u64, u64, BootMs)>>,
}

impl Replica {
    pub(crate) fn applied_state(&self) -> Arc<State> {
        self.applied.latest()
    }

    /// True if this node is the leader, as far as it knows.
    pub(crate) fn is_leader(&self) -> bool {
        self.status.borrow().role == RaftRole::Leader
    }
}
