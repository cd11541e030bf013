//! Packs the proposals of many callers into few log entries. While a large entry is in flight, new proposals wait and
//! are sent together in the next entry. Proposals are opaque to this module.
//!
//! Because one entry holds many proposals, a token is unique for its slot but not for the cluster, and the numbers of
//! nodes and operations come from counters instead of log indexes.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use bytes::Bytes;
use openraft::errors::{ClientWriteError, ForwardReason, RaftError};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::Instant;

use crate::batch_queue::{BatchReceiver, BatchSender, MAX_BATCHES_IN_FLIGHT, batch_channel, may_overlap};
use crate::handle::{NotLeading, ProposeError, RETRY_INTERVAL, RaftShared};
use crate::types::Proposals;

/// The maximum size of one proposal, and of a group of proposals that are proposed together.
pub const MAX_PROPOSAL_BYTES: usize = 1024 * 1024;
/// An entry takes no further proposals once it has reached this size.
const MAX_ENTRY_BYTES: usize = 128 * 1024;
const MAX_ENTRY_PROPOSALS: usize = 1024;
/// Limits on the queued proposals, by count and by size.
const QUEUE_LENGTH: usize = 8 * 1024;
const QUEUE_BYTES: usize = 32 * 1024 * 1024;

const WAITING: u8 = 0;
const TAKEN: u8 = 1;
const GIVEN_UP: u8 = 2;

type ProposeResult = Result<Vec<Bytes>, ProposeError>;

struct ProposalJob {
    /// These proposals are committed together, in one entry.
    proposals: Vec<Bytes>,
    bytes: usize,
    state: Arc<AtomicU8>,
    answer: oneshot::Sender<ProposeResult>,
    /// Released when the job is done.
    _room: OwnedSemaphorePermit,
}

#[derive(Clone)]
pub struct ProposalSender {
    jobs: BatchSender<ProposalJob>,
    free_bytes: Arc<Semaphore>,
    timeout: Duration,
}

pub struct ProposalQueue(BatchReceiver<ProposalJob>);

/// Creates a queue whose proposals expire after `timeout`.
pub fn proposal_channel(timeout: Duration) -> (ProposalSender, ProposalQueue) {
    let (jobs, inbox) = batch_channel(QUEUE_LENGTH);
    (
        ProposalSender { jobs, free_bytes: Arc::new(Semaphore::new(QUEUE_BYTES)), timeout },
        ProposalQueue(inbox),
    )
}

impl ProposalSender {
    /// Appends `proposals` in one entry, waits until they are applied, and returns their responses in the same order.
    pub async fn propose(&self, proposals: Vec<Bytes>) -> ProposeResult {
        let bytes = proposals.iter().map(Bytes::len).sum();
        if bytes > MAX_PROPOSAL_BYTES {
            return Err(ProposeError::TooLarge { bytes, limit: MAX_PROPOSAL_BYTES });
        }
        let state = Arc::new(AtomicU8::new(WAITING));
        match tokio::time::timeout(self.timeout, self.send_and_wait(proposals, bytes, state.clone())).await {
            Ok(outcome) => outcome,
            Err(_) => {
                let given_up =
                    state.compare_exchange(WAITING, GIVEN_UP, Ordering::AcqRel, Ordering::Acquire).is_ok();
                Err(if given_up { NotLeading::NoQuorum.into() } else { ProposeError::Unknown })
            }
        }
    }

    async fn send_and_wait(
        &self,
        proposals: Vec<Bytes>,
        bytes: usize,
        state: Arc<AtomicU8>,
    ) -> ProposeResult {
        let cost = u32::try_from(bytes.max(64)).unwrap_or(u32::MAX);
        let permit = self.free_bytes.clone().acquire_many_owned(cost).await;
        let permit = permit.map_err(|_| NotLeading::Shutdown)?;
        let (answer, outcome) = oneshot::channel();
        let taken = state.clone();
        let job = ProposalJob { proposals, bytes, state, answer, _room: permit };
        self.jobs.send(job).await.map_err(|_| NotLeading::Shutdown)?;
        outcome.await.unwrap_or_else(|_| {
            // Raft has stopped. A job that was never taken from the queue was not appended.
            let untouched = taken.load(Ordering::Acquire) != TAKEN;
            Err(if untouched { NotLeading::Shutdown.into() } else { ProposeError::Unknown })
        })
    }
}

/// Appends batches of queued proposals until every [`ProposalSender`] is dropped.
pub async fn append_batches(shared: Arc<RaftShared>, mut queue: ProposalQueue) {
    let in_flight = Arc::new(Semaphore::new(MAX_BATCHES_IN_FLIGHT));
    loop {
        let Ok(permit) = wait_or_refuse(in_flight.clone().acquire_owned(), &shared, &mut queue).await else {
            return;
        };
        let Some(first) = queue.0.receive_first().await else { return };
        let batch = collect_batch(first, &mut queue.0);
        queue.0.note_batch(batch.len());
        if batch.is_empty() {
            continue;
        }
        let count = batch.iter().map(|job| job.proposals.len()).sum();
        let raft = shared.clone();
        let writing = async move {
            append_batch(&raft, batch).await;
            drop(permit);
        };
        if may_overlap(count) {
            tokio::spawn(writing);
        } else {
            wait_or_refuse(writing, &shared, &mut queue).await;
        }
    }
}

/// Waits for `work`, which blocks the queue. An isolated leader's entries stay in flight until it learns of another
/// leader, so the callers queued behind them are refused as soon as the quorum is lost.
async fn wait_or_refuse<F: Future>(work: F, shared: &RaftShared, queue: &mut ProposalQueue) -> F::Output {
    tokio::pin!(work);
    let check_interval = Duration::from_millis(shared.timing.get().heartbeat_ms);
    loop {
        match tokio::time::timeout(check_interval, &mut work).await {
            Ok(done) => return done,
            Err(_) if shared.has_lost_contact() => queue.refuse_all(),
            Err(_) => {}
        }
    }
}

impl ProposalQueue {
    /// Refuses every waiting caller; none of their proposals was appended.
    fn refuse_all(&mut self) {
        while let Some(job) = self.0.try_receive() {
            if job.state.compare_exchange(WAITING, GIVEN_UP, Ordering::AcqRel, Ordering::Acquire).is_ok() {
                drop(job.answer.send(Err(NotLeading::NoQuorum.into())));
            }
        }
    }
}

/// Takes queued jobs up to the size of one entry, skipping those whose caller has given up.
fn collect_batch(first: ProposalJob, queue: &mut BatchReceiver<ProposalJob>) -> Vec<ProposalJob> {
    let mut batch = Vec::new();
    let mut bytes = 0;
    let mut count = 0;
    let mut next = Some(first);
    while let Some(job) = next {
        let wanted = !job.answer.is_closed()
            && job.state.compare_exchange(WAITING, TAKEN, Ordering::AcqRel, Ordering::Acquire).is_ok();
        if wanted {
            (bytes, count) = (bytes + job.bytes, count + job.proposals.len());
            batch.push(job);
        }
        let has_room = bytes < MAX_ENTRY_BYTES && count < MAX_ENTRY_PROPOSALS;
        next = if has_room { queue.try_receive() } else { None };
    }
    batch
}

async fn append_batch(shared: &RaftShared, mut batch: Vec<ProposalJob>) {
    let counts: Vec<usize> = batch.iter().map(|job| job.proposals.len()).collect();
    let proposals = Proposals(batch.iter_mut().flat_map(|job| std::mem::take(&mut job.proposals)).collect());
    let outcome = append_entry(shared, proposals).await;
    match outcome {
        Ok(answers) => {
            let mut answers = answers.into_iter();
            for (job, count) in batch.into_iter().zip(counts) {
                let own: Vec<Bytes> = answers.by_ref().take(count).collect();
                // The caller may have stopped waiting.
                drop(job.answer.send(if own.len() == count { Ok(own) } else { Err(ProposeError::Unknown) }));
            }
        }
        Err(error) => {
            for job in batch {
                drop(job.answer.send(Err(error.clone())));
            }
        }
    }
}

async fn append_entry(shared: &RaftShared, proposals: Proposals) -> Result<Vec<Bytes>, ProposeError> {
    let deadline = Instant::now() + shared.timing.get().leader_lost_after();
    loop {
        shared.wait_for_quorum().await?;
        let error = match shared.raft.client_write(proposals.clone()).await {
            Ok(done) => return Ok(done.data.0),
            Err(error) => error,
        };
        match error {
            RaftError::Fatal(_) => return Err(ProposeError::Unknown),
            RaftError::APIError(ClientWriteError::LogEntryDiscarded(_)) => return Err(ProposeError::Unknown),
            RaftError::APIError(ClientWriteError::ForwardToLeader(forward)) => match forward.reason {
                // This node is the leader, but no quorum currently acknowledges it. Nothing was appended.
                ForwardReason::LeaseExpired if Instant::now() < deadline && !shared.has_lost_contact() => {
                    tokio::time::sleep(RETRY_INTERVAL).await;
                }
                ForwardReason::LeaseExpired => return Err(NotLeading::NoQuorum.into()),
                ForwardReason::NotLeader | ForwardReason::LeadershipTransfer => {
                    return Err(shared.not_leader_error(forward.leader_id).into());
                }
            },
            RaftError::APIError(
                error
                @ (ClientWriteError::ChangeMembershipError(_) | ClientWriteError::PreconditionFailed(_)),
            ) => {
                tracing::error!(%error, "a proposal was answered as if it were a change of membership");
                return Err(ProposeError::Unknown);
            }
        }
    }
}
