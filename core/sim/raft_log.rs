//! The log of the Raft model: its entries, its members, what a crash leaves of it, and the messages about it.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::command::Proposal;
use crate::ids::RaftId;

/// One entry of the log.
#[derive(Debug, Clone)]
pub(super) struct SimLogEntry {
    pub(super) term: u64,
    pub(super) payload: SimPayload,
}

/// What an entry carries.
#[derive(Debug, Clone)]
pub(super) enum SimPayload {
    /// The first entry of a leader's term.
    Empty,
    Proposals(Arc<[Proposal]>),
    Members(Arc<SimMembership>),
    /// A recovery begins a separate log with these members.
    Recovery(Arc<SimMembership>, Arc<[Proposal]>),
}

/// Who votes and who only listens. While `old` is set, both sets of voters must agree.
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

/// What survives a crash. Entries beyond `synced` do not.
#[derive(Debug, Clone, Default)]
pub(super) struct SimLog {
    pub(super) term: u64,
    pub(super) vote: Option<RaftId>,
    pub(super) entries: Vec<SimLogEntry>,
    /// Every membership in the log with its index.
    pub(super) memberships: Vec<(u64, Arc<SimMembership>)>,
    /// Where the last recovery began the log again; 0 if none did. Everything before is sent and applied at once: in a
    /// real cluster it is a snapshot.
    pub(super) recovery_index: u64,
    pub(super) synced_index: u64,
    /// Nothing can be written.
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

    /// May it campaign? It must be a voter of the newest membership, or of the newest that is known to be committed.
    /// While the change that removes it is not, its log may be needed to complete that change.
    pub(super) fn may_campaign(&self, me: RaftId, commit: u64) -> bool {
        let committed = self.memberships.iter().rev().find(|(index, _)| *index <= commit);
        self.newest_membership().is_voter(me) || committed.is_some_and(|(_, members)| members.is_voter(me))
    }

    /// Drops what was written and not synced.
    pub(super) fn drop_unsynced(&mut self) {
        self.truncate(self.synced_index);
        self.write_failed = false;
    }

    /// Continues from its first `length` entries as the log of these members alone, in a new term.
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

    /// Can it be written to? If not, the process has failed.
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

/// Messages between replicas.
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
    /// A pre-vote.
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
    /// Does receiving it write to a disk in this term?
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
