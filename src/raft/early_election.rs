//! Elects a new leader immediately when the old leader's process is known to be gone. The election timeout is only
//! needed for a leader that may merely be slow.
//!
//! A wrong guess is safe. The election starts with a pre-vote, which fails unless a majority has also given up on the
//! leader. And nothing depends on openraft's leader lease: reads and node leases use their own quorum round (see
//! `read_index`).

use std::time::Duration;

use openraft::raft::TransferLeaderRequest;
use tokio::time::sleep;

use crate::codec::VoteV1;
use crate::handle::RaftHandle;
use crate::inbox::boot_now_ms;

impl RaftHandle {
    /// Stops waiting for this leader, and starts an election unless another voter does so first.
    pub async fn give_up_leader(&self, leader: u64) {
        let shared = &self.shared;
        let raft = &self.shared.raft;
        let read_vote = || raft.with_raft_state(|state| VoteV1::from(state.vote_ref()));
        let Ok(vote) = read_vote().await else { return };
        let rank = shared
            .status
            .borrow()
            .members
            .voters
            .iter()
            .filter(|id| **id != leader)
            .position(|id| *id == shared.id);
        let Some(rank) = rank.filter(|_| vote.node == leader && vote.committed) else { return };
        shared.contact_times.note_leader_given_up(boot_now_ms());
        // A leadership transfer to another node is the only way to end openraft's leader lease on this node, which lets
        // this node vote again.
        if raft.handle_transfer_leader(TransferLeaderRequest::new(vote.into(), leader, None)).await.is_err() {
            return;
        }
        // Voters campaign in turn to avoid a split vote. Even the first waits, so that the others can notice.
        let heartbeat = Duration::from_millis(shared.timing.heartbeat_ms);
        sleep(heartbeat / 4 + heartbeat * rank as u32).await;
        if read_vote().await.is_ok_and(|now| now == vote) {
            tracing::info!(leader, "the leader's process is gone: this node stands for election");
            drop(raft.trigger().elect(true).await);
        }
    }
}
