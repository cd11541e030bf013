//! Sends Raft's messages over the links that the caller provides. Independent of how a link is implemented.

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures::{Stream, StreamExt, future};
use openraft::OptionalSend;
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};
use quorate_host::lock::lock;
use quorate_host::ports::{PeerCall, PeerError, PeerNetwork, PeerSender};
use quorate_model::units::BootMs;
use tokio::sync::Notify;
use xxhash_rust::xxh3::xxh3_64;

use super::codec::{
    AppendRequestV1, AppendResponseV1, RaftCodecError, SnapshotHeaderV1, TransferRequestV1,
    TransferResponseV1, VoteRequestV1, VoteResponseV1, VoteV1, WireFormat, to_log_id_v1,
};
use super::inbox::boot_now_ms;
use super::status::ContactTimes;
use super::types::{MemberEndpoints, RaftVote, Snapshot, TypeConfig};
use crate::commit_coalescing;
use crate::timing::{DISK_CALL_TIMEOUT, LiveTiming};

const MAX_APPENDS_IN_FLIGHT: usize = 8;

/// How long an append without entries may wait for entries. Timers round this up.
const EMPTY_APPEND_DELAY: Duration = Duration::from_millis(1);

/// How long a snapshot may make no progress.
const SNAPSHOT_STALL: Duration = Duration::from_secs(10);

/// Periodically silences a leader that no quorum acknowledges. While other nodes hear from that leader, they will not
/// elect a new one, even if they could.
#[derive(Clone)]
pub struct StaleLeaderBackoff {
    contact_times: Arc<ContactTimes>,
    timing: Arc<LiveTiming>,
}

impl StaleLeaderBackoff {
    pub fn new(contact_times: Arc<ContactTimes>, timing: Arc<LiveTiming>) -> Self {
        Self { contact_times, timing }
    }

    fn is_silent(&self) -> bool {
        let timing = self.timing.get();
        let last = self.contact_times.last_quorum_contact();
        let over =
            boot_now_ms().saturating_sub(last).checked_sub(timing.leader_lost_after().as_millis() as u64);
        // Each silence, and each gap between two, is long enough for an election.
        let period = (timing.election_max_ms * 4).max(1);
        last > 0 && over.is_some_and(|over| (over / period).is_multiple_of(2))
    }
}

/// Creates a [`RaftPeer`] for each node that Raft contacts, and caches the links.
#[derive(Clone)]
pub struct RaftPeers {
    net: Arc<dyn PeerNetwork>,
    backoff: StaleLeaderBackoff,
    links: Arc<Mutex<BTreeMap<u64, Arc<dyn PeerSender>>>>,
    flush_signal: Arc<Notify>,
}

impl RaftPeers {
    pub fn new(net: Arc<dyn PeerNetwork>, backoff: StaleLeaderBackoff) -> Self {
        Self { net, backoff, links: Arc::default(), flush_signal: Arc::default() }
    }

    /// Sends delayed appends immediately, because a caller is waiting to see the commit on another node.
    pub fn flush_held_appends(&self) {
        self.flush_signal.notify_waiters();
    }

    /// Creates and caches a link to the peer at these endpoints.
    pub fn make_link(&self, peer: u64, member: &MemberEndpoints) -> Arc<dyn PeerSender> {
        let link = self.net.sender_to(peer, &member.endpoints);
        lock(&self.links).insert(peer, link.clone());
        link
    }

    /// Returns the cached link to a peer, or creates one.
    pub fn find_or_make_link(&self, peer: u64, member: &MemberEndpoints) -> Arc<dyn PeerSender> {
        let known = lock(&self.links).get(&peer).cloned();
        known.unwrap_or_else(|| self.make_link(peer, member))
    }
}

impl RaftNetworkFactory<TypeConfig> for RaftPeers {
    type Network = RaftPeer;

    async fn new_client(&mut self, target: u64, node: &MemberEndpoints) -> RaftPeer {
        let link = self.make_link(target, node);
        let backoff = self.backoff.clone();
        let flush_signal = self.flush_signal.clone();
        RaftPeer { target, link, backoff, flush_signal }
    }
}

pub struct RaftPeer {
    target: u64,
    link: Arc<dyn PeerSender>,
    backoff: StaleLeaderBackoff,
    flush_signal: Arc<Notify>,
}

fn unreachable_error(error: &PeerError) -> RPCError<TypeConfig> {
    RPCError::Unreachable(Unreachable::new(error))
}

fn unreadable_error(error: &RaftCodecError) -> RPCError<TypeConfig> {
    RPCError::Network(NetworkError::new(error))
}

/// Sends appends. Separate from [`RaftPeer`] so that a stream can own it.
struct AppendSender {
    target: u64,
    link: Arc<dyn PeerSender>,
    timeout: Duration,
    backoff: StaleLeaderBackoff,
}

impl AppendSender {
    /// Sends the request before returning. The returned future resolves to the response.
    fn send_append(
        &self,
        request: &AppendEntriesRequest<TypeConfig>,
    ) -> impl Future<Output = Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>> + Send + use<> {
        let target = self.target;
        let contact_times = self.backoff.contact_times.clone();
        let term = request.vote.leader_id.term;
        let sent = boot_now_ms();
        let append = AppendRequestV1::from(request);
        let previous = request.prev_log_id;
        let last = request.entries.last().map(|entry| entry.log_id).or(previous);
        let sent_append =
            contact_times.reverted_logs.note_append(target, &append, to_log_id_v1(last.as_ref()));
        let reason = "this leader has no quorum and keeps silent, so that others may elect one";
        let answer = if self.backoff.is_silent() {
            let silent = PeerError::Unreachable { peer: self.target, reason: reason.to_owned() };
            Box::pin(future::ready(Err(silent)))
        } else {
            self.link.send_append(append.encode_with_loss(sent_append.lost_entry()), self.timeout)
        };
        async move {
            let bytes = answer.await.map_err(|error| unreachable_error(&error))?;
            let answer = AppendResponseV1::decode(&bytes).map_err(|error| unreadable_error(&error))?;
            if contact_times.reverted_logs.note_answer(&sent_append, &answer, BootMs(boot_now_ms())) {
                contact_times.acks.note_ack(target, term, sent);
            }
            answer.into_result(previous, last).map_err(|error| unreadable_error(&error))
        }
    }
}

type AppendItem = Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>;

impl RaftPeer {
    fn append_sender(&self) -> AppendSender {
        let link = self.link.clone();
        let backoff = self.backoff.clone();
        let timeout = backoff.timing.get().leader_lost_after().max(DISK_CALL_TIMEOUT);
        AppendSender { target: self.target, link, timeout, backoff }
    }

    /// Asks for a vote or a pre-vote, unless this node lacks entries that it once had.
    async fn request_vote(
        &self,
        call: PeerCall,
        request: &VoteRequest<TypeConfig>,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let request = VoteRequestV1::from(request);
        if !self.backoff.contact_times.reverted_logs.may_elect(request.last) {
            let reason = "this node's log went backwards, so it does not stand for election".to_owned();
            return Err(unreachable_error(&PeerError::Unreachable { peer: self.target, reason }));
        }
        self.call_peer::<VoteResponseV1>(call, request.encode()).await.map(Into::into)
    }

    async fn call_peer<A: WireFormat>(
        &self,
        call: PeerCall,
        message: Bytes,
    ) -> Result<A, RPCError<TypeConfig>> {
        let bytes = self
            .link
            .send_call(call, message, DISK_CALL_TIMEOUT)
            .await
            .map_err(|error| unreachable_error(&error))?;
        A::decode(&bytes).map_err(|error| unreadable_error(&error))
    }
}

impl RaftNetworkV2<TypeConfig> for RaftPeer {
    type SnapshotData = Bytes;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RPCError<TypeConfig>> {
        self.append_sender().send_append(&rpc).await
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        _option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, AppendItem>, RPCError<TypeConfig>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        let sender = self.append_sender();
        let flush_signal = self.flush_signal.clone();
        let answers = commit_coalescing::delay_empty_appends(input, flush_signal, EMPTY_APPEND_DELAY)
            .map(move |request| sender.send_append(&request));
        // End the stream after a rejection: every later append depends on the rejected one.
        let until_refused =
            answers.buffered(MAX_APPENDS_IN_FLIGHT).scan(false, |refused, item: AppendItem| {
                let proceed = (!*refused).then_some(());
                *refused = !matches!(item, Ok(Ok(_)));
                future::ready(proceed.map(|()| item))
            });
        let stream: BoxStream<'s, AppendItem> = Box::pin(until_refused);
        Box::pin(future::ready(Ok(stream)))
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let answer = self.request_vote(PeerCall::Vote, &rpc).await?;
        if answer.vote_granted {
            self.backoff.contact_times.note_vote_won(boot_now_ms());
        }
        Ok(answer)
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        let request = self.request_vote(PeerCall::PreVote, &rpc);
        self.backoff.contact_times.elections.track_pre_vote(self.target, request).await
    }

    async fn full_snapshot(
        &mut self,
        vote: RaftVote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let body = snapshot.snapshot;
        let head = SnapshotHeaderV1 {
            vote: (&vote).into(),
            meta: (&snapshot.meta).into(),
            length: body.len() as u64,
            hash: xxh3_64(&body),
        };
        let sending = self.link.send_snapshot(head.encode(), body, SNAPSHOT_STALL);
        let bytes = tokio::select! {
            closed = cancel => return Err(StreamingError::Closed(closed)),
            answer = sending => answer.map_err(|error| StreamingError::Unreachable(Unreachable::new(&error)))?,
        };
        let vote =
            VoteV1::decode(&bytes).map_err(|error| StreamingError::Network(NetworkError::new(&error)))?;
        Ok(SnapshotResponse::new(vote.into()))
    }

    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.call_peer::<TransferResponseV1>(PeerCall::TransferLeader, TransferRequestV1::from(&req).encode())
            .await
            .map(Into::into)
    }
}
