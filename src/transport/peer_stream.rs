//! The one persistent stream to a peer, and the requests and snapshots beside it. A stream that breaks or is stuck is
//! closed, so that the next message finds another segment.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use quorate_core::ids::{Endpoint, Epoch};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Status, Streaming};

use crate::ports::{PeerCall, PeerError, PeerNetwork, PeerSender};
use crate::ticks::aligned_interval;
use crate::transport::dial::{Dialer, TrafficClass};
use crate::transport::proto::peer_client::PeerClient;
use crate::transport::proto::{CallKind, CallRequest, Chunk, Frame};
use crate::transport::tls::WrongSecret;

/// Messages that wait for the stream, and those on it that wait for an answer.
const MAX_QUEUED: usize = 256;
const OPEN_TIMEOUT: Duration = Duration::from_secs(3);
/// After a failure everything fails at once for so long, instead of dialling for each message.
const RETRY_DELAY: Duration = Duration::from_millis(20);
/// A peer that answers pings and nothing else for so many times the allowed silence is stuck.
const STUCK_FACTOR: u32 = 5;
const CHUNK_BYTES: usize = 256 * 1024;
/// Messages are at most a little larger than one log read.
pub const MAX_MESSAGE_BYTES: usize = 16 * 1024 * 1024;
/// Metadata with the cluster that a call is meant for.
pub const CLUSTER_KEY: &str = "quorate-cluster";
/// Metadata with the raft id that a call is meant for.
pub const TO_KEY: &str = "quorate-to";
/// Metadata with the raft id that a call comes from.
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

/// The connection to one peer.
pub struct PeerStream {
    peer: u64,
    dialer: Dialer,
    jobs: mpsc::Sender<StreamJob>,
    /// Set when a request on the stream was not answered, until anything is.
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
    /// Starts the stream's task, which connects with the first message and ends with the link.
    pub(super) fn start(dialer: Dialer, peer: u64) -> Arc<Self> {
        let (jobs, inbox) = mpsc::channel(MAX_QUEUED);
        let stuck = Arc::new(AtomicBool::new(false));
        tokio::spawn(run_stream(dialer.clone(), peer, inbox, stuck.clone()));
        Arc::new(Self { peer, dialer, jobs, stuck })
    }

    fn peer_client(&self, lane: TrafficClass) -> PeerClient<crate::transport::PeerChannel> {
        PeerClient::new(self.dialer.peer_channel(self.peer, lane))
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
            .max_encoding_message_size(MAX_MESSAGE_BYTES)
    }

    fn send_on_stream(
        &self,
        kind: CallKind,
        message: Bytes,
        within: Duration,
    ) -> impl Future<Output = Result<Bytes, PeerError>> + Send + use<> {
        let (answer, outcome) = oneshot::channel();
        let sent = self.jobs.try_send(StreamJob { kind, message, answer });
        let peer = self.peer;
        async move {
            if let Err(error) = sent {
                return Err(PeerError::Unreachable { peer, reason: format!("its stream has {error}") });
            }
            match tokio::time::timeout(within, outcome).await {
                Ok(Ok(outcome)) => outcome,
                Ok(Err(_)) => Err(PeerError::Unreachable { peer, reason: "its stream has ended".to_owned() }),
                Err(_) => Err(timeout_error(peer, within)),
            }
        }
    }
}

impl PeerSender for PeerStream {
    fn send_append(&self, message: Bytes, within: Duration) -> BoxFuture<'static, Result<Bytes, PeerError>> {
        Box::pin(self.send_on_stream(CallKind::Unspecified, message, within))
    }

    fn send_call(
        &self,
        call: PeerCall,
        message: Bytes,
        within: Duration,
    ) -> BoxFuture<'static, Result<Bytes, PeerError>> {
        // The most frequent request goes with the appends, and beside them only where those are stuck.
        if call == PeerCall::ConfirmTerm && !self.stuck.load(Ordering::Relaxed) {
            let (answer, stuck) =
                (self.send_on_stream(CallKind::Confirm, message, within), self.stuck.clone());
            return Box::pin(async move {
                let answer = answer.await;
                stuck.fetch_or(matches!(answer, Err(PeerError::TimedOut { .. })), Ordering::Relaxed);
                answer
            });
        }
        let (peer, dialer, mut client) =
            (self.peer, self.dialer.clone(), self.peer_client(TrafficClass::Raft));
        let kind = match call {
            PeerCall::Vote => CallKind::Vote,
            PeerCall::PreVote => CallKind::PreVote,
            PeerCall::TransferLeader => CallKind::Transfer,
            PeerCall::ConfirmTerm => CallKind::Confirm,
        };
        Box::pin(async move {
            let request = build_request(&dialer, peer, CallRequest { kind: kind.into(), body: message })?;
            match tokio::time::timeout(within, client.call(request)).await {
                Ok(Ok(answer)) => {
                    dialer.record_answered(peer, TrafficClass::Raft);
                    Ok(answer.into_inner().body)
                }
                Ok(Err(status)) => Err(to_peer_error(&dialer, peer, &status)),
                Err(_) => {
                    dialer.record_unanswered(peer, TrafficClass::Raft);
                    Err(timeout_error(peer, within))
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
        let (peer, dialer, mut client) =
            (self.peer, self.dialer.clone(), self.peer_client(TrafficClass::Snapshot));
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
                    // All is sent: what remains is that the peer installs it.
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

/// Sends the chunks as fast as they are taken; false when none was for `stall`.
async fn send_chunks(head: Bytes, body: Bytes, chunks: mpsc::Sender<Chunk>, stall: Duration) -> bool {
    let (mut head, mut rest) = (Some(head), body);
    while head.is_some() || !rest.is_empty() {
        let body = rest.split_to(rest.len().min(CHUNK_BYTES));
        let chunk = Chunk { head: head.take().unwrap_or_default(), body };
        match tokio::time::timeout(stall, chunks.send(chunk)).await {
            Ok(Ok(())) => {}
            // The call has ended, and says why itself.
            Ok(Err(_)) => return true,
            Err(_) => return false,
        }
    }
    true
}

fn timeout_error(peer: u64, within: Duration) -> PeerError {
    PeerError::TimedOut { peer, within_ms: u64::try_from(within.as_millis()).unwrap_or(u64::MAX) }
}

async fn run_stream(dialer: Dialer, peer: u64, mut jobs: mpsc::Receiver<StreamJob>, stuck: Arc<AtomicBool>) {
    while let Some(first) = jobs.recv().await {
        let opened = dialer.state().local_epoch.current();
        let failed = match open_stream(&dialer, peer).await {
            Ok((out, inbound)) => {
                let pending = BTreeMap::new();
                let mut session =
                    StreamSession { peer, opened_in: opened, out, pending, next_id: 0, stuck: &stuck };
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
        let rest = tokio::time::sleep(RETRY_DELAY);
        tokio::pin!(rest);
        loop {
            tokio::select! {
                () = &mut rest => break,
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
    /// The recovery epoch it was opened in; it ends with that.
    opened_in: Epoch,
    out: mpsc::Sender<Frame>,
    /// Sent and not answered, with when they were sent.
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
        // Whoever no longer waits needs no answer.
        drop(answer.send(outcome));
    }

    fn fail_pending(&mut self, error: &PeerError) {
        for (_, (answer, _)) in std::mem::take(&mut self.pending) {
            drop(answer.send(Err(error.clone())));
        }
    }

    /// Runs until the stream breaks, is silent for too long while an answer is due, or nobody needs it.
    async fn run(
        &mut self,
        mut inbound: Streaming<Frame>,
        jobs: &mut mpsc::Receiver<StreamJob>,
        dialer: &Dialer,
    ) -> PeerError {
        let (peer, silence) = (self.peer, dialer.state().max_silence * STUCK_FACTOR);
        let (epochs, opened) = (&dialer.state().local_epoch, self.opened_in);
        let mut heard = Instant::now();
        let mut check = aligned_interval(silence / 4);
        loop {
            tokio::select! {
                frame = inbound.message() => match frame {
                    Ok(Some(frame)) => {
                        heard = Instant::now();
                        self.stuck.store(false, Ordering::Relaxed);
                        self.deliver_answer(frame);
                    }
                    Ok(None) => {
                        return PeerError::Unreachable { peer, reason: "it closed its stream".to_owned() };
                    }
                    Err(status) => return to_peer_error(dialer, peer, &status),
                },
                job = jobs.recv() => match job {
                    Some(job) if epochs.is_current(opened) => self.send_job(job),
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
                    if oldest.is_some_and(|sent| now.duration_since(sent.max(heard)) > silence) {
                        return timeout_error(peer, silence);
                    }
                }
            }
        }
    }
}
