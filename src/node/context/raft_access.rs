//! Raft as the parts of a node use it. An agent has none, and only knows who leads.

use tokio::runtime::Handle;
use tokio::sync::watch;

use crate::raft::{NotLeading, RaftHandle, RaftStanding};

pub(in crate::node) enum RaftAccess {
    Member(RaftHandle),
    Agent { standing: watch::Receiver<RaftStanding>, runtime: Handle },
}

impl RaftAccess {
    /// For what takes a log.
    pub(in crate::node) fn member(&self) -> Result<&RaftHandle, NotLeading> {
        match self {
            Self::Member(raft) => Ok(raft),
            Self::Agent { .. } => Err(NotLeading::NotLeader { leader: self.other_leader() }),
        }
    }

    pub(in crate::node) fn subscribe_standing(&self) -> watch::Receiver<RaftStanding> {
        match self {
            Self::Member(raft) => raft.subscribe_standing(),
            Self::Agent { standing, .. } => standing.clone(),
        }
    }

    /// The other node that leads, if one is known.
    pub(in crate::node) fn other_leader(&self) -> Option<u64> {
        match self {
            Self::Member(raft) => raft.other_leader(),
            Self::Agent { standing, .. } => standing.borrow().leader,
        }
    }

    /// The runtime for what must not be delayed.
    pub(in crate::node) fn runtime(&self) -> &Handle {
        match self {
            Self::Member(raft) => raft.runtime(),
            Self::Agent { runtime, .. } => runtime,
        }
    }

    /// Makes sure that this node leads, by a quorum round that begins after this call.
    pub(in crate::node) async fn read_index(&self) -> Result<u64, NotLeading> {
        self.member()?.read_index().await
    }
}
