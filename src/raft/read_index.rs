//! Quorum rounds: is this node still the leader, as of a moment after the call? openraft may
//! take the ack of an older append for that of a newer one with the same last log id. So the voters are asked directly,
//! with one round for all waiting callers.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use openraft::LinearizerOption;
use openraft::errors::{LinearizableReadError, RaftError};
use openraft::raft::linearizable_read::Linearizer;
use tokio::sync::{mpsc, oneshot};

use crate::ports::PeerCall;
use crate::raft::codec::{VoteV1, WireFormat};
use crate::raft::handle::{NotLeading, RaftShared};
use crate::raft::heartbeats::idle_interval_ms;
use crate::raft::inbox::boot_now_ms;
use crate::raft::status::RaftRole;
use crate::raft::types::{StoredMembership, TypeConfig};
use crate::ticks::next_tick;

type ReadResult = Result<u64, NotLeading>;
/// A caller that waits for a round.
pub type ReadWaiter = oneshot::Sender<ReadResult>;

/// A leader's last acknowledgement by a quorum is never much older than this, so that its age means something. Appends
/// bring it; where there are none, a round asks for it.
const IDLE_ROUND_INTERVAL: Duration = Duration::from_millis(250);
/// How long applying may take once the round is through.
const APPLY_TIMEOUT: Duration = Duration::from_secs(10);

/// Answers waiters in rounds until every sender is gone.
pub async fn serve_reads(shared: Arc<RaftShared>, mut waiting: mpsc::Receiver<ReadWaiter>) {
    let mut waiters = Vec::new();
    loop {
        let received = tokio::time::timeout_at(
            next_tick(IDLE_ROUND_INTERVAL),
            waiting.recv_many(&mut waiters, usize::MAX >> 1),
        )
        .await;
        match received {
            Ok(0) => return,
            Ok(_) => {}
            Err(_) if needs_idle_round(&shared) => {}
            Err(_) => continue,
        }
        match run_quorum_round(&shared, ConfirmBy::Question).await {
            Ok(read) => {
                shared.quorum_rounds.notify_one();
                if !waiters.is_empty() {
                    // Those who read elsewhere wait until it is applied there.
                    shared.peers.flush_held_appends();
                }
                let (shared, waiters) = (shared.clone(), std::mem::take(&mut waiters));
                tokio::spawn(async move { answer_waiters(waiters, &wait_for_applied(&shared, read).await) });
            }
            Err(error) => answer_waiters(std::mem::take(&mut waiters), &Err(error)),
        }
    }
}

/// Does this node lead, without an acknowledgement from a quorum within `IDLE_ROUND_INTERVAL`? That is usual where
/// nothing is written.
fn needs_idle_round(shared: &RaftShared) -> bool {
    let (leads, term) = {
        let status = shared.status.borrow();
        (status.role == RaftRole::Leader, status.term)
    };
    // Asked at ticks, and the last round began a moment after its own.
    let within = IDLE_ROUND_INTERVAL.as_millis() as u64 * 9 / 10;
    leads
        && shared
            .contact_times
            .quorum_acked_at(term)
            .is_none_or(|at| boot_now_ms().saturating_sub(at) > within)
}

/// A round that counts answers to appends, which a leader sends anyway. It asks the voters only if none come in time.
pub async fn read_index_lazily(shared: &RaftShared) -> ReadResult {
    let read = run_quorum_round(shared, ConfirmBy::Appends).await?;
    wait_for_applied(shared, read).await
}

fn answer_waiters(waiters: Vec<ReadWaiter>, outcome: &ReadResult) {
    for waiter in waiters {
        // Whoever no longer waits needs no answer.
        drop(waiter.send(outcome.clone()));
    }
}

/// The revision read, once it is applied here.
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
    /// They are asked at once.
    Question,
    /// They accept an append that was sent after the round began; asked only if there is none.
    Appends,
}

/// One round. The order matters: the vote first, then what is to be read, then the voters, then the
/// vote again. A leader elected in between shows in one of the last two.
async fn run_quorum_round(shared: &RaftShared, by: ConfirmBy) -> Result<Linearizer<TypeConfig>, NotLeading> {
    let began = boot_now_ms();
    let (vote, membership) = read_vote_and_members(shared).await?;
    if vote.node != shared.id {
        return Err(shared.not_leader_error(vote.committed.then_some(vote.node)));
    }
    let read = shared.raft.get_read_linearizer(LinearizerOption::new(None, false)).await;
    let read = read.map_err(|error| match error {
        RaftError::Fatal(_) => NotLeading::Shutdown,
        RaftError::APIError(LinearizableReadError::ForwardToLeader(forward)) => {
            shared.not_leader_error(forward.leader_id)
        }
        RaftError::APIError(_) => NotLeading::NoQuorum,
    })?;
    if by == ConfirmBy::Question || !has_quorum_accepted(shared, vote.term, &membership, began).await {
        confirm_with_voters(shared, vote, &membership).await?;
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

/// Waits until a majority of each set accepted an append of `term` that was sent after `began`; false if that
/// takes longer than it does in a healthy cluster.
async fn has_quorum_accepted(
    shared: &RaftShared,
    term: u64,
    membership: &StoredMembership,
    began: u64,
) -> bool {
    let (acks, sets) = (&shared.contact_times.acks, membership.get_joint_config());
    let within = Duration::from_millis(idle_interval_ms(&shared.timing) + shared.timing.heartbeat_ms * 2);
    let waiting = async {
        loop {
            let news = acks.wait_for_ack();
            tokio::pin!(news);
            news.as_mut().enable();
            // Of the same millisecond is not surely after it.
            if acks.quorum_time(term, shared.id, sets).is_some_and(|at| at > began) {
                return;
            }
            news.await;
        }
    };
    // A leader that needs nobody sends no appends.
    !is_quorum(membership, &BTreeSet::from([shared.id]))
        && tokio::time::timeout(within, waiting).await.is_ok()
}

/// Asks the voters until a majority of each set says that it knows of no newer term.
async fn confirm_with_voters(
    shared: &RaftShared,
    vote: VoteV1,
    membership: &StoredMembership,
) -> Result<(), NotLeading> {
    let mut agreed = BTreeSet::from([shared.id]);
    let message = vote.encode();
    let mut asked: FuturesUnordered<_> = membership
        .voter_ids()
        .filter(|id| *id != shared.id)
        .filter_map(|id| {
            membership.get_node(&id).map(|member| (id, shared.peers.find_or_make_link(id, member)))
        })
        .map(|(id, link)| {
            let answer = link.send_call(PeerCall::ConfirmTerm, message.clone(), shared.timing.call_timeout());
            async move { (id, answer.await) }
        })
        .collect();
    loop {
        if is_quorum(membership, &agreed) {
            return Ok(());
        }
        match asked.next().await {
            None => return Err(NotLeading::NoQuorum),
            Some((id, Ok(bytes))) => match VoteV1::decode(&bytes) {
                Ok(theirs) if theirs.term > vote.term => return Err(shared.not_leader_error(None)),
                Ok(_) => {
                    agreed.insert(id);
                }
                Err(error) => tracing::warn!(peer = id, %error, "a voter's answer cannot be read"),
            },
            Some((id, Err(error))) => tracing::debug!(peer = id, %error, "a voter did not answer a round"),
        }
    }
}

/// A majority of every set of voters.
pub fn is_quorum(membership: &StoredMembership, agreed: &BTreeSet<u64>) -> bool {
    membership.get_joint_config().iter().all(|voters| voters.intersection(agreed).count() * 2 > voters.len())
}
