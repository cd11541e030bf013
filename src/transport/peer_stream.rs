//! The single persistent stream to a peer, and the calls and snapshots that are sent outside it. A broken or stuck
//! stream is closed, so that the next message tries another segment.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use quorate_host::ports::{PeerCall, PeerError, PeerNetwork, PeerSender};
use quorate_host::ticks::aligned_interval;
use quorate_model::ids::{Endpoint, Epoch};
use quorate_proto::internal::peer_client::PeerClient;
use quorate_proto::internal::{CallKind, CallRequest, Chunk, Frame};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Status, Streaming};

use crate::dial::{Dialer, TrafficClass};
use crate::tls::WrongSecret;

/// The limit on messages queued for the stream, and on sent messages that await a response.
const MAX_QUEUED: usize = 256;
const OPEN_TIMEOUT: Duration = Duration::from_secs(3);
/// After a failure, messages fail immediately for this long instead of each dialling again.
const RETRY_DELAY: Duration = Duration::from_millis(20);
/// A peer that answers only pings for this multiple of `max_silence` is considered stuck.
const STUCK_FACTOR: u32 = 5;
const CHUNK_BYTES: usize = 256 * 1024;
/// Messages are at most a little larger than one log read.
pub const MAX_MESSAGE_BYTES: usize = 16 * 1024 * 1024;
/// The metadata key for the recipient's cluster id.
pub const CLUSTER_KEY: &str = "quorate-cluster";
/// The metadata key for the recipient's Raft id.
pub const TO_KEY: &str = "quorate-to";
/// The metadata key for the sender's Raft id.
pub const FROM_KEY: &str = "quorate-from";

type PeerAnswer = oneshot::Sender<Result<Bytes, PeerError>>;

struct StreamJob {
    kind: CallKind,
    message: Bytes,
    answer: PeerAnswer,
}

impl StreamJob {
    fn fail(self, error: PeerError) {
        drop(self.answer.send(Err(error)));
    }
}

pub struct PeerStream {
    peer: u64,
    dialer: Dialer,
    jobs: mpsc::Sender<StreamJob>,
    /// Set when a term confirmation on the stream times out, and cleared by the next response of any kind.
    stuck: Arc<AtomicBool>,
}

impl PeerNetwork for Dialer {
    fn sender_to(&self, peer: u64, endpoints: &[Endpoint]) -> Arc<dyn PeerSender> {
        self.set_endpoints(peer, endpoints);
        self.shared_stream(peer)
    }
}

fn to_peer_error(dialer: &Dialer, peer: u64, status: &Status) -> PeerError {
    dialer.state().local_epoch.learn_from_refusal(status);
    if let Some(wrong) = WrongSecret::find(status) {
        return PeerError::Refused { peer, reason: wrong.to_string() };
    }
    let reason = status.message().to_owned();
    match status.code() {
        Code::Unauthenticated | Code::FailedPrecondition | Code::PermissionDenied | Code::InvalidArgument => {
            PeerError::Refused { peer, reason }
        }
        _ => PeerError::Unreachable { peer, reason: format!("{}: {reason}", status.code()) },
    }
}

fn build_request<T>(dialer: &Dialer, peer: u64, message: T) -> Result<Request<T>, PeerError> {
    let inner = dialer.state();
    inner.local_epoch.check_may_send().map_err(|reason| PeerError::Refused { peer, reason })?;
    let mut request = Request::new(message);
    let metadata = request.metadata_mut();
    let cluster = inner.cluster.0.parse().map_err(|_| PeerError::Refused {
        peer,
        reason: format!("cluster id {:?} cannot be sent", inner.cluster.0),
    })?;
    metadata.insert(CLUSTER_KEY, cluster);
    metadata.insert(TO_KEY, peer.into());
    metadata.insert(FROM_KEY, inner.me.into());
    Ok(request)
}

impl PeerStream {
    /// Starts the stream's task, which connects on the first message and exits when the `PeerStream` is dropped.
    pub(super) fn start(dialer: Dialer, peer: u64) -> Arc<Self> {
        let (jobs, inbox) = mpsc::channel(MAX_QUEUED);
        let stuck = Arc::new(AtomicBool::new(false));
        tokio::spawn(run_stream(dialer.clone(), peer, inbox, stuck.clone()));
        Arc::new(Self { peer, dialer, jobs, stuck })
    }

    fn peer_client(&self, class: TrafficClass) -> PeerClient<crate::PeerChannel> {
        PeerClient::new(self.dialer.peer_channel(self.peer, class))
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
            .max_encoding_message_size(MAX_MESSAGE_BYTES)
    }

    fn send_on_stream(
        &self,
        kind: CallKind,
        message: Bytes,
        timeout: Duration,
    ) -> impl Future<Output = Result<Bytes, PeerError>> + Send + use<> {
        let (answer, outcome) = oneshot::channel();
        let sent = self.jobs.try_send(StreamJob { kind, message, answer });
        let peer = self.peer;
        async move {
            if let Err(error) = sent {
                return Err(PeerError::Unreachable { peer, reason: format!("its stream has {error}") });
            }
            match tokio::time::timeout(timeout, outcome).await {
                Ok(Ok(outcome)) => outcome,
                Ok(Err(_)) => Err(PeerError::Unreachable { peer, reason: "its stream has ended".to_owned() }),
                Err(_) => Err(timeout_error(peer, timeout)),
            }
        }
    }
}

impl PeerSender for PeerStream {
    fn send_append(&self, message: Bytes, timeout: Duration) -> BoxFuture<'static, Result<Bytes, PeerError>> {
        Box::pin(self.send_on_stream(CallKind::Unspecified, message, timeout))
    }

    fn send_call(
        &self,
        call: PeerCall,
        message: Bytes,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Bytes, PeerError>> {
        // Term confirmations are the most frequent call, so they share the append stream unless it is stuck.
        if call == PeerCall::ConfirmTerm && !self.stuck.load(Ordering::Relaxed) {
            let answer = self.send_on_stream(CallKind::Confirm, message, timeout);
            let stuck = self.stuck.clone();
            return Box::pin(async move {
                let answer = answer.await;
                stuck.fetch_or(matches!(answer, Err(PeerError::TimedOut { .. })), Ordering::Relaxed);
                answer
            });
        }
        let peer = self.peer;
        let dialer = self.dialer.clone();
        let mut client = self.peer_client(TrafficClass::Raft);
        let kind = match call {
            PeerCall::Vote => CallKind::Vote,
            PeerCall::PreVote => CallKind::PreVote,
            PeerCall::TransferLeader => CallKind::Transfer,
            PeerCall::ConfirmTerm => CallKind::Confirm,
        };
        Box::pin(async move {
            let request = build_request(&dialer, peer, CallRequest { kind: kind.into(), body: message })?;
            match tokio::time::timeout(timeout, client.call(request)).await {
                Ok(Ok(answer)) => {
                    dialer.record_answered(peer, TrafficClass::Raft);
                    Ok(answer.into_inner().body)
                }
                Ok(Err(status)) => Err(to_peer_error(&dialer, peer, &status)),
                Err(_) => {
                    dialer.record_unanswered(peer, TrafficClass::Raft);
                    Err(timeout_error(peer, timeout))
                }
            }
        })
    }

    fn send_snapshot(
        &self,
        head: Bytes,
        body: Bytes,
        stall: Duration,
    ) -> BoxFuture<'static, Result<Bytes, PeerError>> {
        let peer = self.peer;
        let dialer = self.dialer.clone();
        let mut client = self.peer_client(TrafficClass::Snapshot);
        Box::pin(async move {
            let (chunks, outbound) = mpsc::channel(4);
            let feed = send_chunks(head, body, chunks, stall);
            let request = build_request(&dialer, peer, ReceiverStream::new(outbound))?;
            let answer = client.snapshot(request);
            tokio::pin!(answer, feed);
            let answer = tokio::select! {
                answer = &mut answer => answer,
                fed = &mut feed => {
                    if !fed {
                        dialer.reset_connection(peer, TrafficClass::Snapshot);
                        return Err(timeout_error(peer, stall));
                    }
                    // All chunks are sent. Wait for the peer to install the snapshot.
                    match tokio::time::timeout(stall * 6, &mut answer).await {
                        Ok(answer) => answer,
                        Err(_) => return Err(timeout_error(peer, stall * 6)),
                    }
                }
            };
            answer
                .map(|answer| answer.into_inner().body)
                .map_err(|status| to_peer_error(&dialer, peer, &status))
        })
    }
}

/// Sends the chunks as fast as the peer accepts them. Returns false if no chunk was accepted for `stall`.
async fn send_chunks(head: Bytes, body: Bytes, chunks: mpsc::Sender<Chunk>, stall: Duration) -> bool {
    let mut head = Some(head);
    let mut rest = body;
    while head.is_some() || !rest.is_empty() {
        let body = rest.split_to(rest.len().min(CHUNK_BYTES));
        let chunk = Chunk { head: head.take().unwrap_or_default(), body };
        match tokio::time::timeout(stall, chunks.send(chunk)).await {
            Ok(Ok(())) => {}
            // The call has ended, and its own result reports why.
            Ok(Err(_)) => return true,
            Err(_) => return false,
        }
    }
    true
}

fn timeout_error(peer: u64, timeout: Duration) -> PeerError {
    PeerError::TimedOut { peer, within_ms: u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX) }
}

async fn run_stream(dialer: Dialer, peer: u64, mut jobs: mpsc::Receiver<StreamJob>, stuck: Arc<AtomicBool>) {
    while let Some(first) = jobs.recv().await {
        let opened_in = dialer.state().local_epoch.current();
        let failed = match open_stream(&dialer, peer).await {
            Ok((out, inbound)) => {
                let pending = BTreeMap::new();
                let mut session = StreamSession { peer, opened_in, out, pending, next_id: 0, stuck: &stuck };
                session.send_job(first);
                let ended = session.run(inbound, &mut jobs, &dialer).await;
                session.fail_pending(&ended);
                ended
            }
            Err(error) => {
                first.fail(error.clone());
                error
            }
        };
        dialer.reset_connection(peer, TrafficClass::Raft);
        tracing::debug!(peer, error = %failed, "the stream to a peer has ended");
        let retry_delay = tokio::time::sleep(RETRY_DELAY);
        tokio::pin!(retry_delay);
        loop {
            tokio::select! {
                () = &mut retry_delay => break,
                job = jobs.recv() => match job {
                    Some(job) => job.fail(failed.clone()),
                    None => return,
                }
            }
        }
    }
}

type OpenPeerStream = (mpsc::Sender<Frame>, Streaming<Frame>);

async fn open_stream(dialer: &Dialer, peer: u64) -> Result<OpenPeerStream, PeerError> {
    let mut client = PeerClient::new(dialer.peer_channel(peer, TrafficClass::Raft))
        .max_decoding_message_size(MAX_MESSAGE_BYTES)
        .max_encoding_message_size(MAX_MESSAGE_BYTES);
    let (out, outbound) = mpsc::channel(MAX_QUEUED);
    let request = build_request(dialer, peer, ReceiverStream::new(outbound))?;
    match tokio::time::timeout(OPEN_TIMEOUT, client.stream(request)).await {
        Ok(Ok(answer)) => Ok((out, answer.into_inner())),
        Ok(Err(status)) => Err(to_peer_error(dialer, peer, &status)),
        Err(_) => Err(timeout_error(peer, OPEN_TIMEOUT)),
    }
}

struct StreamSession<'a> {
    peer: u64,
    /// The recovery epoch in which the stream was opened. The stream ends when that epoch does.
    opened_in: Epoch,
    out: mpsc::Sender<Frame>,
    /// Messages that await a response, with their send times.
    pending: BTreeMap<u64, (PeerAnswer, Instant)>,
    next_id: u64,
    stuck: &'a AtomicBool,
}

impl StreamSession<'_> {
    fn send_job(&mut self, job: StreamJob) {
        if job.answer.is_closed() {
            return;
        }
        if self.pending.len() >= MAX_QUEUED {
            let reason = "too many messages wait for it".to_owned();
            return job.fail(PeerError::Unreachable { peer: self.peer, reason });
        }
        let id = self.next_id;
        self.next_id += 1;
        let body = job.message.clone();
        match self.out.try_send(Frame { id, body, error: String::new(), kind: job.kind.into() }) {
            Ok(()) => {
                self.pending.insert(id, (job.answer, Instant::now()));
            }
            Err(error) => {
                let reason = format!("its stream has {error}");
                job.fail(PeerError::Unreachable { peer: self.peer, reason });
            }
        }
    }

    fn deliver_answer(&mut self, frame: Frame) {
        let Some((answer, _)) = self.pending.remove(&frame.id) else { return };
        let outcome = if frame.error.is_empty() {
            Ok(frame.body)
        } else {
            Err(PeerError::Refused { peer: self.peer, reason: frame.error })
        };
        // The caller may have stopped waiting.
        drop(answer.send(outcome));
    }

    fn fail_pending(&mut self, error: &PeerError) {
        for (_, (answer, _)) in std::mem::take(&mut self.pending) {
            drop(answer.send(Err(error.clone())));
        }
    }

    /// Runs until the stream breaks, a response is overdue, the epoch changes, or the `PeerStream` is dropped.
    async fn run(
        &mut self,
        mut inbound: Streaming<Frame>,
        jobs: &mut mpsc::Receiver<StreamJob>,
        dialer: &Dialer,
    ) -> PeerError {
        let peer = self.peer;
        let silence = dialer.max_silence() * STUCK_FACTOR;
        let local_epoch = &dialer.state().local_epoch;
        let opened_in = self.opened_in;
        let mut last_heard = Instant::now();
        let mut check = aligned_interval(silence / 4);
        loop {
            tokio::select! {
                frame = inbound.message() => match frame {
                    Ok(Some(frame)) => {
                        last_heard = Instant::now();
                        self.stuck.store(false, Ordering::Relaxed);
                        self.deliver_answer(frame);
                    }
                    Ok(None) => {
                        return PeerError::Unreachable { peer, reason: "it closed its stream".to_owned() };
                    }
                    Err(status) => return to_peer_error(dialer, peer, &status),
                },
                job = jobs.recv() => match job {
                    Some(job) if local_epoch.is_current(opened_in) => self.send_job(job),
                    Some(_) => {
                        let reason = "this node is in another epoch now".to_owned();
                        return PeerError::Unreachable { peer, reason };
                    }
                    None => {
                        return PeerError::Unreachable { peer, reason: "its link was dropped".to_owned() };
                    }
                },
                now = check.tick() => {
                    let oldest = self.pending.values().next().map(|(_, sent)| *sent);
                    if oldest.is_some_and(|sent| now.duration_since(sent.max(last_heard)) > silence) {
                        return timeout_error(peer, silence);
                    }
                }
            }
        }
    }
}
