//! Elects a new leader at once when the process of the old one is known to be gone. Waiting for silence is for a leader
//! that may only be slow.
//!
//! A wrong guess does no harm. It begins with a pre-vote, which fails unless a majority has given the leader up too. And
//! nothing rests on the library's leader lease: reads and node leases take a quorum round of their own (`read_index`).

use std::time::Duration;

use openraft::raft::TransferLeaderRequest;
use tokio::time::sleep;

use crate::raft::codec::VoteV1;
use crate::raft::handle::RaftHandle;
use crate::raft::inbox::boot_now_ms;

impl RaftHandle {
    /// Stops waiting for this leader, and stands for election unless another voter does first.
    pub async fn give_up_leader(&self, leader: u64) {
        let (shared, raft) = (&self.shared, &self.shared.raft);
        let read_vote = || raft.with_raft_state(|state| VoteV1::from(state.vote_ref()));
        let Ok(vote) = read_vote().await else { return };
        let place = shared
            .status
            .borrow()
            .members
            .voters
            .iter()
            .filter(|id| **id != leader)
            .position(|id| *id == shared.id);
        let Some(place) = place.filter(|_| vote.node == leader && vote.committed) else { return };
        shared.contact_times.note_leader_given_up(boot_now_ms());
        // A transfer to somebody else is the one way to end the leader's lease here, so that this node votes again.
        if raft.handle_transfer_leader(TransferLeaderRequest::new(vote.into(), leader, None)).await.is_err() {
            return;
        }
        // One after the other, so that votes are not split; the first leaves the others time to notice.
        let heartbeat = Duration::from_millis(shared.timing.heartbeat_ms);
        sleep(heartbeat / 4 + heartbeat * place as u32).await;
        if read_vote().await.is_ok_and(|now| now == vote) {
            tracing::info!(leader, "the leader's process is gone: this node stands for election");
            drop(raft.trigger().elect(true).await);
        }
    }
}
