//! Quorum rounds, which confirm that this node was still the leader at some time after a call began. One round serves
//! all waiting callers.
//!
//! Reads and node leases depend on these rounds. If a deposed leader renewed a lease, the node could keep running an
//! instance that the new leader has already started elsewhere. A round prevents that as follows:
//!
//! - The leader may have been replaced without knowing it. A majority of each voter set must confirm, after the round
//!   began, that it knows no newer term. Every election needs one of those voters.
//! - openraft may mistake the acknowledgement of an older append for that of a newer one with the same last log id. So
//!   a round does not use openraft's acknowledgements. It asks the voters directly, or counts only appends that were
//!   sent after it began (see `acks`).
//! - A voter whose log went backwards may have forgotten a newer term. It is not asked (see `reverted_logs`).
//! - This node may itself vote for another during the round. Its vote is read again at the end.
//! - The local State may lag behind the log. Callers get their result only once the read index is applied.
//!
//! A voter answers a direct question from memory, so a round does not wait for the sync of an append.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use openraft::LinearizerOption;
use openraft::errors::{LinearizableReadError, RaftError};
use openraft::raft::linearizable_read::Linearizer;
use quorate_host::ports::PeerCall;
use quorate_host::ticks::next_tick;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::batch_queue::BatchReceiver;
use crate::codec::{VoteV1, WireFormat};
use crate::handle::{NotLeading, RaftShared};
use crate::heartbeats::idle_interval_ms;
use crate::inbox::boot_now_ms;
use crate::status::RaftRole;
use crate::types::{StoredMembership, TypeConfig};

type ReadResult = Result<u64, NotLeading>;
/// A caller that waits for a round.
pub type ReadWaiter = oneshot::Sender<ReadResult>;

/// Bounds the age of a leader's last quorum acknowledgement, so that the age is meaningful. Appends normally refresh
/// the acknowledgement; without appends, a round is run at this interval.
const IDLE_ROUND_INTERVAL: Duration = Duration::from_millis(250);
/// How long a round waits for the quickest voters before it asks the others too.
const OTHER_VOTERS_DELAY: Duration = Duration::from_millis(5);
/// How long applying may take after the round has completed.
const APPLY_TIMEOUT: Duration = Duration::from_secs(10);

/// Serves waiting callers in rounds until every sender is dropped.
pub async fn serve_reads(shared: Arc<RaftShared>, mut waiting: BatchReceiver<ReadWaiter>) {
    let mut quickest = BTreeSet::new();
    let mut ask_all_at = next_tick(IDLE_ROUND_INTERVAL);
    loop {
        let tick = next_tick(IDLE_ROUND_INTERVAL);
        let waiters = match tokio::time::timeout_at(tick, waiting.receive_all()).await {
            Ok(Some(waiters)) => waiters,
            Ok(None) => return,
            Err(_) if needs_idle_round(&shared) => Vec::new(),
            Err(_) => continue,
        };
        // One round in each interval asks all voters at once, to find out which are the quickest now.
        if Instant::now() >= ask_all_at {
            quickest.clear();
            ask_all_at = next_tick(IDLE_ROUND_INTERVAL);
        }
        match run_quorum_round(&shared, ConfirmBy::Question, &mut quickest).await {
            Ok(read) => {
                shared.quorum_rounds.notify_one();
                if !waiters.is_empty() {
                    // A caller that reads on another node waits until the revision is applied there.
                    shared.peers.flush_held_appends();
                }
                let shared = shared.clone();
                tokio::spawn(async move { answer_waiters(waiters, &wait_for_applied(&shared, read).await) });
            }
            Err(error) => answer_waiters(waiters, &Err(error)),
        }
    }
}

/// True if this node is the leader and has had no quorum acknowledgement within `IDLE_ROUND_INTERVAL`. This is normal
/// when nothing is being written.
fn needs_idle_round(shared: &RaftShared) -> bool {
    let (is_leader, term) = {
        let status = shared.status.borrow();
        (status.role == RaftRole::Leader, status.term)
    };
    // This check runs on a tick, and the previous round began slightly after its tick, so allow a margin.
    let max_age = IDLE_ROUND_INTERVAL.as_millis() as u64 * 9 / 10;
    is_leader
        && shared
            .contact_times
            .quorum_acked_at(term)
            .is_none_or(|at| boot_now_ms().saturating_sub(at) > max_age)
}

/// Runs a round that counts responses to the appends that the leader sends anyway. Asks the voters directly only if
/// those responses do not arrive in time.
pub async fn read_index_lazily(shared: &RaftShared) -> ReadResult {
    let read = run_quorum_round(shared, ConfirmBy::Appends, &mut BTreeSet::new()).await?;
    wait_for_applied(shared, read).await
}

fn answer_waiters(waiters: Vec<ReadWaiter>, outcome: &ReadResult) {
    for waiter in waiters {
        // The caller may have stopped waiting.
        drop(waiter.send(outcome.clone()));
    }
}

/// Waits until the read index is applied locally, and returns it.
async fn wait_for_applied(shared: &RaftShared, read: Linearizer<TypeConfig>) -> ReadResult {
    let index = read.read_log_id().index();
    match read.try_await_ready(&shared.raft, Some(APPLY_TIMEOUT)).await {
        Ok(Ok(_)) => Ok(index),
        // Applying took longer than `APPLY_TIMEOUT`. Callers treat that like a missing quorum: they get no answer now,
        // and may ask again.
        Ok(Err(_)) => Err(NotLeading::NoQuorum),
        Err(_) => Err(NotLeading::Shutdown),
    }
}

/// How the voters confirm that they know of no newer term.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ConfirmBy {
    /// The voters are asked immediately.
    Question,
    /// The voters accept an append that was sent after the round began. They are asked only if that times out.
    Appends,
}

/// Runs one round. The order matters: read this node's vote, get the read index, confirm with the voters, then read the
/// vote again. One of the last two steps detects a leader that was elected in between.
async fn run_quorum_round(
    shared: &RaftShared,
    by: ConfirmBy,
    quickest: &mut BTreeSet<u64>,
) -> Result<Linearizer<TypeConfig>, NotLeading> {
    let began = boot_now_ms();
    let (vote, membership) = read_vote_and_members(shared).await?;
    if vote.node != shared.id {
        return Err(shared.not_leader_error(vote.committed.then_some(vote.node)));
    }
    let option = LinearizerOption::new(None, false).with_wait_timeout(shared.timing.get().call_timeout());
    let read = shared.raft.get_read_linearizer(option).await;
    let read = read.map_err(|error| match error {
        RaftError::Fatal(_) => NotLeading::Shutdown,
        RaftError::APIError(LinearizableReadError::ForwardToLeader(forward)) => {
            shared.not_leader_error(forward.leader_id)
        }
        RaftError::APIError(_) => NotLeading::NoQuorum,
    })?;
    if by == ConfirmBy::Question || !has_quorum_accepted(shared, vote.term, &membership, began).await {
        *quickest = confirm_with_voters(shared, vote, &membership, quickest).await?;
    }
    let (after, _) = read_vote_and_members(shared).await?;
    if after.term != vote.term || after.node != vote.node {
        return Err(shared.not_leader_error(None));
    }
    shared.contact_times.note_quorum_round(vote.term, began);
    Ok(read)
}

async fn read_vote_and_members(shared: &RaftShared) -> Result<(VoteV1, Arc<StoredMembership>), NotLeading> {
    let state = shared.raft.with_raft_state(|state| {
        (VoteV1::from(state.vote_ref()), state.membership_state.effective().clone())
    });
    state.await.map_err(|_| NotLeading::Shutdown)
}

/// Waits until a majority of each voter set has accepted an append of `term` that was sent after `began`. Returns false
/// if this takes longer than it would in a healthy cluster.
async fn has_quorum_accepted(
    shared: &RaftShared,
    term: u64,
    membership: &StoredMembership,
    began: u64,
) -> bool {
    let acks = &shared.contact_times.acks;
    let sets = membership.get_joint_config();
    let timing = shared.timing.get();
    let timeout = Duration::from_millis(idle_interval_ms(&timing) + timing.heartbeat_ms * 2);
    let waiting = async {
        loop {
            let next_ack = acks.wait_for_ack();
            tokio::pin!(next_ack);
            next_ack.as_mut().enable();
            // An append from the same millisecond may have been sent before the round began.
            if acks.quorum_time(term, shared.id, sets).is_some_and(|at| at > began) {
                return;
            }
            next_ack.await;
        }
    };
    // A leader that is a quorum by itself has no acknowledgements to wait for.
    !is_quorum(membership, &BTreeSet::from([shared.id]))
        && tokio::time::timeout(timeout, waiting).await.is_ok()
}

/// Asks the voters, and waits until a majority of each voter set confirms that it knows no newer term. Returns that
/// majority. If the `quickest` voters of the last round are a majority, the others are asked only after a delay.
async fn confirm_with_voters(
    shared: &RaftShared,
    vote: VoteV1,
    membership: &StoredMembership,
    quickest: &BTreeSet<u64>,
) -> Result<BTreeSet<u64>, NotLeading> {
    let are_enough = is_quorum(membership, quickest);
    let mut agreed = BTreeSet::from([shared.id]);
    let message = &vote.encode();
    let mut responses: FuturesUnordered<_> = membership
        .voter_ids()
        .filter(|id| *id != shared.id && !shared.contact_times.reverted_logs.is_behind(*id, vote.term))
        .filter_map(|id| {
            membership.get_node(&id).map(|member| (id, shared.peers.find_or_make_link(id, member)))
        })
        .map(|(id, link)| async move {
            if are_enough && !quickest.contains(&id) {
                tokio::time::sleep(OTHER_VOTERS_DELAY).await;
            }
            (
                id,
                link.send_call(PeerCall::ConfirmTerm, message.clone(), shared.timing.get().call_timeout())
                    .await,
            )
        })
        .collect();
    loop {
        if is_quorum(membership, &agreed) {
            return Ok(agreed);
        }
        match responses.next().await {
            None => return Err(NotLeading::NoQuorum),
            Some((id, Ok(bytes))) => match VoteV1::decode(&bytes) {
                Ok(peer_vote) if peer_vote.term > vote.term => return Err(shared.not_leader_error(None)),
                Ok(_) => {
                    agreed.insert(id);
                }
                Err(error) => tracing::warn!(peer = id, %error, "a voter's answer cannot be read"),
            },
            Some((id, Err(error))) => tracing::debug!(peer = id, %error, "a voter did not answer a round"),
        }
    }
}

/// True if `agreed` contains a majority of every voter set.
pub fn is_quorum(membership: &StoredMembership, agreed: &BTreeSet<u64>) -> bool {
    membership.get_joint_config().iter().all(|voters| voters.intersection(agreed).count() * 2 > voters.len())
}
