//! Access to Raft for the tasks of a node. An agent has no Raft, and only knows which node leads.

use quorate_raft::{NotLeading, RaftHandle, RaftStanding};
use tokio::runtime::Handle;
use tokio::sync::watch;

pub(crate) enum RaftAccess {
    Member(RaftHandle),
    Agent { standing: watch::Receiver<RaftStanding>, runtime: Handle },
}

impl RaftAccess {
    /// Returns the Raft handle, for operations that need a log. Fails on an agent.
    pub(crate) fn member(&self) -> Result<&RaftHandle, NotLeading> {
        match self {
            Self::Member(raft) => Ok(raft),
            Self::Agent { .. } => Err(NotLeading::NotLeader { leader: self.other_leader() }),
        }
    }

    pub(crate) fn subscribe_standing(&self) -> watch::Receiver<RaftStanding> {
        match self {
            Self::Member(raft) => raft.subscribe_standing(),
            Self::Agent { standing, .. } => standing.clone(),
        }
    }

    /// Returns the leader's id, if a leader is known and is not this node.
    pub(crate) fn other_leader(&self) -> Option<u64> {
        match self {
            Self::Member(raft) => raft.other_leader(),
            Self::Agent { standing, .. } => standing.borrow().leader,
        }
    }

    /// The runtime for tasks that must not be delayed.
    pub(crate) fn runtime(&self) -> &Handle {
        match self {
            Self::Member(raft) => raft.runtime(),
            Self::Agent { runtime, .. } => runtime,
        }
    }

    /// Confirms that this node leads, by a quorum round that begins after this call.
    pub(crate) async fn read_index(&self) -> Result<u64, NotLeading> {
        self.member()?.read_index().await
    }
}
