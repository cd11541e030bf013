//! This node's Raft status, published on every change.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use openraft::async_runtime::WatchReceiver;
use openraft::metrics::RaftMetrics;
use openraft::{LogIdOptionExt, ServerState};
pub use quorate_host::ports::RaftRole;
use quorate_model::ids::Endpoint;
use quorate_model::units::{BootMs, Millis};
use tokio::sync::watch;

use super::acks::AppendAcks;
use super::elections::ElectionWatch;
use super::reverted_logs::RevertedLogs;
use super::types::{Raft, StoredMembership, TypeConfig};

/// Raft's members, according to the newest membership in the log.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RaftMembers {
    /// The voters. During a voter change, this is the union of the old and the new set.
    pub voters: BTreeSet<u64>,
    /// Members without a vote.
    pub learners: BTreeSet<u64>,
    pub endpoints: BTreeMap<u64, Vec<Endpoint>>,
    /// The voter sets. A decision needs a majority of each set. There is more than one only during a voter change.
    pub voter_sets: Vec<BTreeSet<u64>>,
}

impl RaftMembers {
    fn from_membership(membership: &StoredMembership) -> Self {
        Self {
            voters: membership.voter_ids().collect(),
            learners: membership.membership().non_write_voter_ids().collect(),
            endpoints: membership.nodes().map(|(id, member)| (*id, member.endpoints.clone())).collect(),
            voter_sets: membership.get_joint_config().to_vec(),
        }
    }

    /// The established voters: during a voter change, the old set. Nothing is decided without a majority of this set
    /// until the change completes, so the new voters count only from then on.
    pub fn deciding_voters(&self) -> &BTreeSet<u64> {
        self.voter_sets.first().unwrap_or(&self.voters)
    }

    /// True if a voter change is in progress.
    pub fn is_changing(&self) -> bool {
        self.voter_sets.len() > 1
    }
}

/// Raft as this node sees it. Log positions are 0 before the first entry.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RaftStatus {
    pub id: u64,
    pub role: RaftRole,
    pub term: u64,
    /// The last known leader. May be stale after a long silence.
    pub leader: Option<u64>,
    /// When a leader was last heard from. On the leader: when a quorum last acknowledged it.
    pub leader_heard: Option<BootMs>,
    /// On the leader: the start time of the last round that a quorum acknowledged.
    pub quorum_acked: Option<BootMs>,
    pub last_log: u64,
    /// The last entry known to be committed.
    pub committed: u64,
    pub applied: u64,
    pub applied_term: u64,
    /// The last entry that a snapshot covers.
    pub snapshot: u64,
    /// The last entry removed from the log's front.
    pub purged: u64,
    pub members: Arc<RaftMembers>,
    /// On the leader: how many entries each other member is behind. A member whose progress is unknown counts as
    /// missing all entries.
    pub lag: BTreeMap<u64, u64>,
    pub stopped: Option<String>,
}

impl RaftStatus {
    /// As leader: the age of the last quorum acknowledgement.
    pub fn quorum_ack_age(&self, now: BootMs) -> Option<Millis> {
        self.quorum_acked.map(|at| now.duration_since(at))
    }

    /// Like [`Self::quorum_ack_age`], but `None` while a new leader's State may lack committed entries. Views present
    /// State as current only if this age is small.
    pub fn established_quorum_age(&self, now: BootMs) -> Option<Millis> {
        self.quorum_ack_age(now).filter(|_| self.may_propose_plans())
    }

    /// True on a new leader until it has applied an entry of its own term.
    pub fn is_catching_up(&self) -> bool {
        self.role == RaftRole::Leader && self.applied_term != self.term
    }

    /// True if this node is the leader, a quorum has acknowledged it, and it has applied an entry of its own term.
    /// Until then its State may lack entries that were committed under earlier leaders.
    pub fn may_propose_plans(&self) -> bool {
        self.quorum_acked.is_some() && self.applied_term == self.term
    }
}

/// The part of the status that rarely changes: role, term, leader and members, without log positions and times.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RaftStanding {
    pub role: RaftRole,
    pub term: u64,
    /// The last known leader.
    pub leader: Option<u64>,
    pub members: Arc<RaftMembers>,
    pub is_catching_up: bool,
}

impl RaftStanding {
    fn from_status(status: &RaftStatus) -> Self {
        let RaftStatus { role, term, leader, members, .. } = status;
        Self {
            role: *role,
            term: *term,
            leader: *leader,
            members: members.clone(),
            is_catching_up: status.is_catching_up(),
        }
    }
}

/// When this node last had contact with a leader or a quorum, tracked separately from openraft's metrics. Zero means
/// never.
#[derive(Debug, Default)]
pub struct ContactTimes {
    pub elections: ElectionWatch,
    pub leader_heard: AtomicU64,
    /// The start time of the last round that a quorum acknowledged.
    pub quorum_acked: AtomicU64,
    /// The term of that round.
    pub quorum_acked_term: AtomicU64,
    pub vote_won: AtomicU64,
    /// On the leader: which voters accepted its appends.
    pub acks: AppendAcks,
    /// The members whose log went backwards, this node included.
    pub reverted_logs: RevertedLogs,
}

impl ContactTimes {
    /// When a leader was last heard, this node included.
    pub fn leader_heard_at(&self) -> u64 {
        self.leader_heard.load(Ordering::Relaxed)
    }

    /// Records that an append was accepted.
    pub fn note_append(&self, now: u64) {
        self.leader_heard.store(now, Ordering::Relaxed);
    }

    /// When this node, as leader of `term`, was last acknowledged.
    pub fn quorum_acked_at(&self, term: u64) -> Option<u64> {
        let at = self.quorum_acked.load(Ordering::Relaxed);
        (at > 0 && self.quorum_acked_term.load(Ordering::Relaxed) == term).then_some(at)
    }

    /// Notes that another node voted for this one.
    pub fn note_vote_won(&self, at: u64) {
        self.vote_won.fetch_max(at, Ordering::Relaxed);
    }

    /// When this node last heard from a quorum or a leader, or won a vote that may have elected it.
    pub fn last_quorum_contact(&self) -> u64 {
        self.leader_heard_at().max(self.vote_won.load(Ordering::Relaxed))
    }

    /// Counts acknowledged appends as a quorum round, but only if this term has already had a round. The first round of
    /// each term must be explicit, because the leader has to learn what was committed before its term.
    fn note_append_round(&self, term: u64, me: u64, members: &RaftMembers) {
        if self.quorum_acked_at(term).is_some()
            && let Some(at) = self.acks.quorum_time(term, me, &members.voter_sets)
        {
            self.note_quorum_round(term, at);
        }
    }

    /// Notes a round that began at `at`.
    pub fn note_quorum_round(&self, term: u64, at: u64) {
        if self.quorum_acked_at(term).is_some_and(|last| last >= at) {
            return;
        }
        self.quorum_acked.store(at, Ordering::Relaxed);
        self.quorum_acked_term.store(term, Ordering::Relaxed);
        self.leader_heard.fetch_max(at, Ordering::Relaxed);
    }
}

fn raft_role(metrics: &RaftMetrics<TypeConfig>) -> RaftRole {
    match (&metrics.running_state, metrics.state) {
        (Err(_), _) | (Ok(()), ServerState::Shutdown) => RaftRole::Stopped,
        (Ok(()), ServerState::Leader) => RaftRole::Leader,
        (Ok(()), ServerState::Follower) => RaftRole::Follower,
        (Ok(()), ServerState::Candidate) => RaftRole::Candidate,
        (Ok(()), ServerState::Learner) => RaftRole::Learner,
    }
}

/// The members as last read from the log.
#[derive(Default)]
pub struct MembersCache(Option<(Arc<StoredMembership>, Arc<RaftMembers>)>);

impl MembersCache {
    fn get_or_build(&mut self, membership: &Arc<StoredMembership>) -> Arc<RaftMembers> {
        if let Some((from, members)) = &self.0
            && Arc::ptr_eq(from, membership)
        {
            return members.clone();
        }
        let members = Arc::new(RaftMembers::from_membership(membership));
        self.0 = Some((membership.clone(), members.clone()));
        members
    }
}

/// Builds the status from openraft's metrics and the contact times. The metrics change with every heartbeat but the
/// members rarely do, so `members_cache` shares them between statuses.
pub fn build_status(
    metrics: &RaftMetrics<TypeConfig>,
    contact_times: &ContactTimes,
    members_cache: &mut MembersCache,
) -> RaftStatus {
    let role = raft_role(metrics);
    let leading = role == RaftRole::Leader;
    let members = members_cache.get_or_build(&metrics.membership_config);
    if leading {
        contact_times.note_append_round(metrics.current_term, metrics.id, &members);
    }
    let last_log = metrics.last_log_index.unwrap_or(0);
    let lag = metrics.replication.iter().flatten().map(|(id, matched)| {
        let matched = matched.as_ref().map_or(0, |id| id.index);
        (*id, last_log.saturating_sub(matched))
    });
    let heard = contact_times.leader_heard_at();
    RaftStatus {
        id: metrics.id,
        role,
        term: metrics.current_term,
        leader: metrics.current_leader.filter(|_| role != RaftRole::Stopped),
        leader_heard: (heard > 0).then_some(BootMs(heard)),
        quorum_acked: if leading {
            contact_times.quorum_acked_at(metrics.current_term).map(BootMs)
        } else {
            None
        },
        last_log,
        committed: metrics.local_committed.index().unwrap_or(0),
        applied: metrics.last_applied.index().unwrap_or(0),
        applied_term: metrics.last_applied.as_ref().map_or(0, |id| id.committed_leader_id().term),
        snapshot: metrics.snapshot.index().unwrap_or(0),
        purged: metrics.purged.index().unwrap_or(0),
        members,
        lag: if leading { lag.filter(|(id, _)| *id != metrics.id).collect() } else { BTreeMap::new() },
        stopped: metrics.running_state.as_ref().err().map(ToString::to_string),
    }
}

/// Publishes every change of the status until Raft stops.
pub async fn publish_changes(
    raft: Raft,
    contact_times: Arc<ContactTimes>,
    status_sender: watch::Sender<RaftStatus>,
    standing_sender: watch::Sender<RaftStanding>,
    quorum_rounds: Arc<tokio::sync::Notify>,
) {
    let mut metrics = raft.metrics();
    let mut members_cache = MembersCache::default();
    loop {
        let status = build_status(&metrics.borrow_watched(), &contact_times, &mut members_cache);
        let stopped = status.stopped.is_some();
        let current = RaftStanding::from_status(&status);
        status_sender.send_if_modified(|last| {
            let changed = *last != status;
            *last = status;
            changed
        });
        // Publish this after the full status, because a task woken by this channel then reads the full status.
        standing_sender.send_if_modified(|last| {
            let changed = *last != current;
            *last = current;
            changed
        });
        if stopped {
            // Keep the channels open: the node runs on without Raft, and its loops would take their end for a shutdown.
            return std::future::pending().await;
        }
        tokio::select! {
            changed = metrics.changed() => if changed.is_err() { return },
            () = quorum_rounds.notified() => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leader_plans_only_once_an_entry_of_its_own_term_is_applied() {
        let acked = RaftStatus { term: 3, quorum_acked: Some(BootMs(1)), ..RaftStatus::default() };
        assert!(!RaftStatus { applied_term: 2, ..acked.clone() }.may_propose_plans());
        assert!(RaftStatus { applied_term: 3, ..acked.clone() }.may_propose_plans());
        assert!(!RaftStatus { applied_term: 3, quorum_acked: None, ..acked }.may_propose_plans());
    }
}
