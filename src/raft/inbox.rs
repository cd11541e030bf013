//! Receives Raft messages from peers. The sender has already been authenticated.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use openraft::raft::{AppendEntriesRequest, TransferLeaderResponse};
use quorate_host::ports::{InboxError, PeerCall, PeerInbox};
use quorate_model::ids::ClusterId;
use xxhash_rust::xxh3::xxh3_64;

use super::codec::{
    AppendRequestV1, AppendResponseV1, SnapshotHeaderV1, TransferRequestV1, TransferResponseV1,
    VoteRequestV1, VoteV1, WireFormat,
};
use super::elections::{answer_pre_vote, answer_vote};
use super::handle::RaftShared;
use super::types::{Snapshot, TypeConfig};

pub fn boot_now_ms() -> u64 {
    let now = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
    u64::try_from(now.tv_sec).unwrap_or(0) * 1_000 + u64::try_from(now.tv_nsec).unwrap_or(0) / 1_000_000
}

/// Passes messages to Raft, and records when a leader was last heard from.
pub struct RaftInbox {
    cluster: ClusterId,
    shared: Arc<RaftShared>,
}

impl RaftInbox {
    pub fn new(cluster: ClusterId, shared: Arc<RaftShared>) -> Self {
        Self { cluster, shared }
    }
}

fn unreadable_error(error: impl ToString) -> InboxError {
    InboxError::Unreadable(error.to_string())
}

fn stopped_error(error: impl ToString) -> InboxError {
    InboxError::Stopped(error.to_string())
}

async fn answer_call(shared: Arc<RaftShared>, call: PeerCall, message: Bytes) -> Result<Bytes, InboxError> {
    let vote_request = || VoteRequestV1::decode(&message).map_err(unreadable_error);
    match call {
        PeerCall::Vote => Ok(answer_vote(&shared, vote_request()?).await.map_err(stopped_error)?.encode()),
        PeerCall::PreVote => {
            Ok(answer_pre_vote(&shared, vote_request()?).await.map_err(stopped_error)?.encode())
        }
        PeerCall::TransferLeader => {
            let transfer = TransferRequestV1::decode(&message).map_err(unreadable_error)?.into();
            let answer: TransferLeaderResponse<TypeConfig> =
                shared.raft.handle_transfer_leader(transfer).await.map_err(stopped_error)?;
            Ok(TransferResponseV1::from(&answer).encode())
        }
        PeerCall::ConfirmTerm => Ok(shared.read_vote().await.map_err(stopped_error)?.encode()),
    }
}

impl PeerInbox for RaftInbox {
    fn raft_id(&self) -> u64 {
        self.shared.id
    }

    fn cluster_id(&self) -> &ClusterId {
        &self.cluster
    }

    fn receive_append(&self, message: Bytes) -> BoxFuture<'static, Result<Bytes, InboxError>> {
        let shared = self.shared.clone();
        Box::pin(async move {
            let RaftShared { raft, contact_times, .. } = &*shared;
            let (append, lost) = AppendRequestV1::decode_with_loss(&message).map_err(unreadable_error)?;
            if let Some(lost) = lost {
                contact_times.reverted_logs.note_own_loss(lost);
            }
            let request = AppendEntriesRequest::try_from(append).map_err(unreadable_error)?;
            let pending = contact_times.elections.begin_append();
            let answer = AppendResponseV1::from(&raft.append_entries(request).await.map_err(stopped_error)?);
            if !matches!(answer, AppendResponseV1::HigherVote(_)) {
                pending.accept();
                contact_times.note_append(boot_now_ms());
            }
            Ok(answer.encode())
        })
    }

    fn receive_call(&self, call: PeerCall, message: Bytes) -> BoxFuture<'static, Result<Bytes, InboxError>> {
        Box::pin(answer_call(self.shared.clone(), call, message))
    }

    fn receive_snapshot(&self, head: Bytes, body: Bytes) -> BoxFuture<'static, Result<Bytes, InboxError>> {
        let raft = self.shared.raft.clone();
        Box::pin(async move {
            let head = SnapshotHeaderV1::decode(&head).map_err(unreadable_error)?;
            if head.length != body.len() as u64 || head.hash != xxh3_64(&body) {
                return Err(unreadable_error("the snapshot was damaged on its way"));
            }
            let meta = head.meta.try_into().map_err(unreadable_error)?;
            let snapshot = Snapshot { meta, snapshot: body };
            let answer =
                raft.install_full_snapshot(head.vote.into(), snapshot).await.map_err(stopped_error)?;
            Ok(VoteV1::from(&answer.vote).encode())
        })
    }
}
