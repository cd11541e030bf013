//! The log of the Raft model: entries, membership, what survives a crash, and the messages between replicas.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_model::ids::RaftId;
use quorate_state::command::Proposal;

#[derive(Debug, Clone)]
pub(super) struct SimLogEntry {
    pub(super) term: u64,
    pub(super) payload: SimPayload,
}

impl SimLogEntry {
    /// The proposals that applying this entry carries out.
    pub(super) fn proposals(&self) -> &[Proposal] {
        match &self.payload {
            SimPayload::Proposals(proposals) | SimPayload::Recovery(_, proposals) => proposals,
            SimPayload::Empty | SimPayload::Members(_) => &[],
        }
    }
}

#[derive(Debug, Clone)]
pub(super) enum SimPayload {
    /// The first entry of a leader's term.
    Empty,
    Proposals(Arc<[Proposal]>),
    Members(Arc<SimMembership>),
    /// A recovery begins a separate log with these members.
    Recovery(Arc<SimMembership>, Arc<[Proposal]>),
}

/// The voters and learners. While `old_voters` is not empty, a quorum needs a majority of both voter sets.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct SimMembership {
    pub(super) voters: BTreeSet<RaftId>,
    pub(super) old_voters: BTreeSet<RaftId>,
    pub(super) learners: BTreeSet<RaftId>,
}

impl SimMembership {
    pub(super) fn has_quorum(&self, has: impl Fn(RaftId) -> bool) -> bool {
        let most = |set: &BTreeSet<RaftId>| set.iter().filter(|id| has(**id)).count() * 2 > set.len();
        most(&self.voters) && (self.old_voters.is_empty() || most(&self.old_voters))
    }

    pub(super) fn is_voter(&self, id: RaftId) -> bool {
        self.voters.contains(&id) || self.old_voters.contains(&id)
    }

    pub(super) fn all_members(&self) -> BTreeSet<RaftId> {
        self.voters.iter().chain(&self.old_voters).chain(&self.learners).copied().collect()
    }
}

/// A replica's persistent state. Entries beyond `synced_index` are lost in a crash.
#[derive(Debug, Clone, Default)]
pub(super) struct SimLog {
    pub(super) term: u64,
    pub(super) vote: Option<RaftId>,
    pub(super) entries: Vec<SimLogEntry>,
    /// Every membership in the log with its index.
    pub(super) memberships: Vec<(u64, Arc<SimMembership>)>,
    /// The index of the last recovery entry; 0 if there is none. All earlier entries are sent and applied in one step,
    /// because in a real cluster they are a snapshot.
    pub(super) recovery_index: u64,
    pub(super) synced_index: u64,
    pub(super) disk_full: bool,
    /// A write failed: the process must end.
    pub(super) write_failed: bool,
}

impl SimLog {
    /// A log that all hosts begin with.
    pub(super) fn with_first_entries(members: SimMembership, proposals: Vec<Proposal>) -> Self {
        let mut disk = Self { term: 1, ..Self::default() };
        disk.append_payload(SimPayload::Members(Arc::new(members)));
        disk.append_payload(SimPayload::Proposals(proposals.into()));
        disk.synced_index = disk.last_index();
        disk
    }

    pub(super) fn last_index(&self) -> u64 {
        self.entries.len() as u64
    }

    pub(super) fn last_term(&self) -> u64 {
        self.term_at(self.last_index())
    }

    /// The entry of an index, from 1.
    pub(super) fn entry_at(&self, index: u64) -> Option<&SimLogEntry> {
        self.entries.get(usize::try_from(index).ok()?.checked_sub(1)?)
    }

    pub(super) fn newest_membership(&self) -> Arc<SimMembership> {
        self.memberships.last().map(|(_, members)| members.clone()).unwrap_or_default()
    }

    /// The membership that a crash would bring back, if the newest is not synced yet.
    pub(super) fn membership_before_unsynced(&self) -> Option<Arc<SimMembership>> {
        let synced = self.memberships.partition_point(|(index, _)| *index <= self.synced_index);
        self.memberships[..synced]
            .last()
            .filter(|_| synced < self.memberships.len())
            .map(|(_, members)| members.clone())
    }

    /// True if `me` may campaign: it is a voter in the newest membership, or in the newest one known to be committed.
    /// Until the change that removes a voter is committed, that voter's log may be needed to complete the change.
    pub(super) fn may_campaign(&self, me: RaftId, commit: u64) -> bool {
        // A restart forgets the commit index. A change begins only once the one before it is committed, so the log tells.
        let mut newest_first = self.memberships.iter().rev();
        let committed = newest_first.next().filter(|(index, _)| *index <= commit).or(newest_first.next());
        self.newest_membership().is_voter(me) || committed.is_some_and(|(_, members)| members.is_voter(me))
    }

    pub(super) fn drop_unsynced(&mut self) {
        self.truncate(self.synced_index);
        self.write_failed = false;
    }

    /// Truncates the log to `length` entries, and appends a recovery with these members in a new term.
    pub(super) fn restart_with(&mut self, length: u64, members: SimMembership, recovery: Proposal) {
        self.truncate(length);
        (self.term, self.vote) = (self.term + 1, None);
        self.append_payload(SimPayload::Recovery(Arc::new(members), Arc::from([recovery])));
        self.synced_index = self.last_index();
    }

    /// Term and index of the last entry.
    pub(super) fn last_position(&self) -> (u64, u64) {
        (self.last_term(), self.last_index())
    }

    /// True if the log can be written. Otherwise records a failed write, which ends the process.
    pub(super) fn can_write(&mut self) -> bool {
        self.write_failed |= self.disk_full;
        !self.disk_full
    }

    pub(super) fn term_at(&self, index: u64) -> u64 {
        self.entry_at(index).map_or(0, |entry| entry.term)
    }

    pub(super) fn append_payload(&mut self, payload: SimPayload) -> u64 {
        self.append_entry(SimLogEntry { term: self.term, payload });
        self.last_index()
    }

    pub(super) fn append_entry(&mut self, entry: SimLogEntry) {
        if let SimPayload::Members(members) | SimPayload::Recovery(members, _) = &entry.payload {
            self.memberships.push((self.last_index() + 1, members.clone()));
        }
        if matches!(entry.payload, SimPayload::Recovery(..)) {
            self.recovery_index = self.last_index() + 1;
        }
        self.entries.push(entry);
    }

    pub(super) fn truncate(&mut self, length: u64) {
        self.entries.truncate(usize::try_from(length).unwrap_or(0));
        self.memberships.retain(|(index, _)| *index <= length);
        if self.recovery_index > length {
            let begun =
                self.entries.iter().rposition(|entry| matches!(entry.payload, SimPayload::Recovery(..)));
            self.recovery_index = begun.map_or(0, |at| at as u64 + 1);
        }
        self.synced_index = self.synced_index.min(length);
    }
}

#[derive(Debug, Clone)]
pub(super) enum SimRaftMessage {
    VoteRequest {
        term: u64,
        last: u64,
        last_term: u64,
        forced: bool,
    },
    VoteReply {
        term: u64,
        granted: bool,
    },
    /// Asks for a pre-vote: nothing is written, and no term rises.
    PreVoteRequest {
        term: u64,
        last: u64,
        last_term: u64,
    },
    PreVoteReply {
        term: u64,
    },
    AppendRequest {
        term: u64,
        before: u64,
        before_term: u64,
        entries: Vec<SimLogEntry>,
        commit: u64,
        round: u64,
    },
    AppendReply {
        term: u64,
        fits: bool,
        matched: u64,
        round: u64,
    },
    /// Campaign at once.
    TimeoutNow {
        term: u64,
    },
}

impl SimRaftMessage {
    /// True if a replica in term `current` must write to disk to handle this message.
    pub(super) fn needs_write(&self, current: u64) -> bool {
        match self {
            SimRaftMessage::VoteRequest { term, .. } => *term >= current,
            SimRaftMessage::AppendRequest { term, entries, .. } => *term > current || !entries.is_empty(),
            SimRaftMessage::VoteReply { term, .. }
            | SimRaftMessage::AppendReply { term, .. }
            | SimRaftMessage::TimeoutNow { term } => *term > current,
            SimRaftMessage::PreVoteRequest { .. } | SimRaftMessage::PreVoteReply { .. } => false,
        }
    }
}
