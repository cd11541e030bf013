//! The handle through which the rest of the node uses Raft. It can be used from any runtime; the work itself happens on
//! Raft's runtime.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_model::units::Millis;
use tokio::sync::{Notify, oneshot, watch};

use super::inbox::boot_now_ms;
use super::network::RaftPeers;
use super::status::{ContactTimes, RaftRole, RaftStanding, RaftStatus};
use super::types::Raft;
use crate::batch_queue::BatchSender;
use crate::proposal_queue::ProposalSender;
use crate::read_index;
use crate::read_index::ReadWaiter;
use crate::reverted_logs::RevertedLog;
use crate::storage::sync_times::SyncTimes;
use crate::timing::{LiveTiming, RaftIntervals};

/// How often a leader without a recent acknowledgement checks for one.
pub const RETRY_INTERVAL: Duration = Duration::from_millis(5);

/// Why this node cannot serve a request that needs the leader. Nothing was appended or changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NotLeading {
    /// Another node is the leader, or there is no leader yet.
    #[error("this node does not lead; ask {}", leader.map_or("again shortly".to_owned(), |id| format!("node {id}")))]
    NotLeader {
        /// The leader to ask, if one is known.
        leader: Option<u64>,
    },
    /// No majority of the voters acknowledges this node, and this node knows of no leader that has a majority.
    #[error("no quorum")]
    NoQuorum,
    #[error("raft has stopped on this node; see its status")]
    Shutdown,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// The proposal was not appended.
    #[error(transparent)]
    NotLeading(#[from] NotLeading),
    /// The proposal may have been appended, and it is not yet known whether it will be committed.
    #[error("the outcome is unknown; ask again with the same request id")]
    Unknown,
    /// The proposal exceeds the size limit and was not appended.
    #[error("a proposal of {bytes} bytes is larger than {limit}; split it")]
    TooLarge {
        bytes: usize,
        /// The maximum size in bytes.
        limit: usize,
    },
}

/// Why a change of membership or leadership was not made.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// This node cannot act as the leader. Nothing was changed.
    #[error(transparent)]
    NotLeading(#[from] NotLeading),
    /// An earlier change is still in progress. Nothing was changed.
    #[error("another change of membership is under way; ask again when it is done")]
    Busy,
    /// The change is not possible in the current state. Nothing was changed.
    #[error("{reason}")]
    Refused {
        /// The cause and the remedy.
        reason: String,
    },
    /// The outcome is unknown: the change may still take effect.
    #[error("the change has not finished in time; see `quorate raft status`")]
    Unknown,
}

pub struct RaftShared {
    pub(super) id: u64,
    pub(super) raft: Raft,
    pub(super) timing: Arc<LiveTiming>,
    pub(super) sync_times: Arc<SyncTimes>,
    pub(super) peers: RaftPeers,
    pub(super) contact_times: Arc<ContactTimes>,
    pub(super) status: watch::Receiver<RaftStatus>,
    pub(super) standing: watch::Receiver<RaftStanding>,
    /// Notified after each round that a quorum acknowledged.
    pub(super) quorum_rounds: Arc<Notify>,
    /// When this node started, on the boot-time clock.
    pub(super) started_at: u64,
}

impl RaftShared {
    /// On the leader: how long ago a quorum last elected or acknowledged it.
    pub fn quorum_silence_ms(&self) -> u64 {
        let status = self.status.borrow();
        if status.members.voters.iter().eq([&self.id]) {
            return 0;
        }
        let acked_at = self.contact_times.acks.quorum_time(status.term, self.id, &status.members.voter_sets);
        boot_now_ms().saturating_sub(self.contact_times.last_quorum_contact().max(acked_at.unwrap_or(0)))
    }

    /// Holds a write back while this node leads without a recent acknowledgement. If the quorum is gone, the caller
    /// then learns that nothing was changed, instead of being left with an unknown outcome.
    pub async fn wait_for_quorum(&self) -> Result<(), NotLeading> {
        let is_leader = || self.status.borrow().role == RaftRole::Leader;
        while is_leader() && self.quorum_silence_ms() >= self.timing.get().election_max_ms {
            if self.has_lost_contact() {
                return Err(NotLeading::NoQuorum);
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
        Ok(())
    }

    /// Builds the error for a node that is not the leader. The error names the leader only if one was heard from
    /// recently, because a stale hint does not help the caller.
    pub fn not_leader_error(&self, leader: Option<u64>) -> NotLeading {
        if self.has_lost_contact() {
            return NotLeading::NoQuorum;
        }
        NotLeading::NotLeader { leader: leader.filter(|id| *id != self.id) }
    }

    /// True if this node has neither heard from a leader nor been acknowledged by a quorum for longer than
    /// `leader_lost_after`.
    pub fn has_lost_contact(&self) -> bool {
        let silent_ms =
            boot_now_ms().saturating_sub(self.contact_times.leader_heard_at().max(self.started_at));
        u128::from(silent_ms) > self.timing.get().leader_lost_after().as_millis()
    }
}

/// A handle on raft. Clones are cheap.
#[derive(Clone)]
pub struct RaftHandle {
    pub(super) shared: Arc<RaftShared>,
    pub(super) proposer: ProposalSender,
    pub(super) reads: BatchSender<ReadWaiter>,
    pub(super) runtime: tokio::runtime::Handle,
}

impl RaftHandle {
    /// Changes the timings at once.
    pub fn set_timing(&self, timing: RaftIntervals) {
        self.shared.timing.set(timing);
        self.shared.contact_times.elections.replan.notify_one();
    }

    /// The longest sync of the log that ended since the last call.
    pub fn take_longest_sync(&self) -> Millis {
        Millis(self.shared.sync_times.take_longest_ms())
    }

    /// Term and index of the last entry of this node's log; zeros before the first.
    pub fn last_log_position(&self) -> (u64, u64) {
        use openraft::async_runtime::WatchReceiver;
        let metrics = self.shared.raft.data_metrics();
        let last = metrics.borrow_watched().last_log;
        last.map_or((0, 0), |id| (id.committed_leader_id().term, id.index))
    }

    /// On the leader: the members whose log it has found reverted in this term.
    pub fn list_reverted_logs(&self) -> Vec<RevertedLog> {
        let term = self.shared.status.borrow().term;
        self.shared.contact_times.reverted_logs.list(term)
    }

    pub fn id(&self) -> u64 {
        self.shared.id
    }

    /// Commits and applies `proposal`, and returns the state machine's response. Concurrent callers share log entries
    /// and syncs.
    pub async fn propose(&self, proposal: Bytes) -> Result<Bytes, ProposeError> {
        let answers = self.proposer.propose(vec![proposal]).await?;
        answers.into_iter().next().ok_or(ProposeError::Unknown)
    }

    /// Like [`RaftHandle::propose`], but for several proposals, of which either all or none are committed. The
    /// responses are in the same order as the proposals.
    pub async fn propose_all(&self, proposals: Vec<Bytes>) -> Result<Vec<Bytes>, ProposeError> {
        self.proposer.propose(proposals).await
    }

    /// Returns the leader if it is another node and was heard from recently.
    pub fn other_leader(&self) -> Option<u64> {
        let leader = {
            let status = self.shared.status.borrow();
            if status.role == RaftRole::Leader { None } else { status.leader }
        };
        match self.shared.not_leader_error(leader) {
            NotLeading::NotLeader { leader } => leader,
            NotLeading::NoQuorum | NotLeading::Shutdown => None,
        }
    }

    /// Confirms that this node is the leader with a quorum round that starts after this call, and waits until
    /// everything committed before the call is applied locally. Returns that revision.
    pub async fn read_index(&self) -> Result<u64, NotLeading> {
        let (waiter, outcome) = oneshot::channel();
        self.reads.send(waiter).await.map_err(|_| NotLeading::Shutdown)?;
        outcome.await.unwrap_or(Err(NotLeading::Shutdown))
    }

    /// Like [`RaftHandle::read_index`], but normally sends no extra messages. It can take a few heartbeat intervals.
    pub async fn read_index_lazily(&self) -> Result<u64, NotLeading> {
        read_index::read_index_lazily(&self.shared).await
    }

    /// Subscribes to this node's Raft status. The status includes log positions that change with every entry, so a
    /// subscriber sees the latest value and may miss intermediate ones.
    pub fn subscribe_status(&self) -> watch::Receiver<RaftStatus> {
        self.shared.status.clone()
    }

    /// Subscribes to the part of the status that rarely changes.
    pub fn subscribe_standing(&self) -> watch::Receiver<RaftStanding> {
        self.shared.standing.clone()
    }

    /// Raft's runtime, for tasks that must run next to Raft (heartbeats and the node-to-node server).
    pub fn runtime(&self) -> &tokio::runtime::Handle {
        &self.runtime
    }
}
