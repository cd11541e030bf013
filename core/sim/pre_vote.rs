//! Pre-votes, as in the real Raft engine: a replica that was cut off does not depose the leader when it returns.
//!
//! Only worlds without random faults use pre-votes. In the others, the log behaves as badly as Raft permits.

use std::collections::BTreeSet;

use quorate_model::ids::RaftId;
use quorate_model::units::BootMs;

use crate::raft_log::{SimLog, SimRaftMessage};
use crate::raft_model::{ReplicaRole, SimReplica};
use crate::random::SimRandom;

impl SimReplica {
    /// Finds out whether a campaign could be won.
    pub(super) fn start_pre_vote(&mut self, disk: &mut SimLog, now: BootMs, random: &mut SimRandom) {
        // Abandon any previous campaign, so that late votes for it are not counted.
        self.role = ReplicaRole::Follower;
        self.leader = None;
        self.votes = BTreeSet::from([self.id]);
        self.heard_leader_at = now;
        self.draw_timeout(random);
        let term = disk.term + 1;
        let last = disk.last_index();
        let last_term = disk.last_term();
        for id in disk.newest_membership().all_members().into_iter().filter(|id| *id != self.id) {
            self.outbox.push((id, SimRaftMessage::PreVoteRequest { term, last, last_term }));
        }
        self.count_pre_votes(disk, now, random);
    }

    fn count_pre_votes(&mut self, disk: &mut SimLog, now: BootMs, random: &mut SimRandom) {
        if disk.newest_membership().has_quorum(|id| self.votes.contains(&id)) {
            self.start_campaign(disk, now, random, false);
        }
    }

    /// True if this replica has recently heard from a leader, or is itself a leader with a quorum.
    pub(super) fn has_live_leader(&self, now: BootMs) -> bool {
        let heard =
            self.leader.is_some() && now.duration_since(self.heard_leader_at) < self.timing.election_min;
        heard
            || self.is_leader() && self.quorum_ack_age(now).is_some_and(|age| age < self.timing.election_min)
    }

    /// Answers whether this replica would vote for another.
    pub(super) fn answer_pre_vote(
        &mut self,
        disk: &SimLog,
        from: RaftId,
        request: (u64, u64, u64),
        now: BootMs,
    ) {
        let (term, last, last_term) = request;
        let newer = (last_term, last) >= (disk.last_term(), disk.last_index());
        if term > disk.term && newer && !self.has_live_leader(now) {
            self.outbox.push((from, SimRaftMessage::PreVoteReply { term }));
        }
    }

    /// Counts a replica that would vote for this one.
    pub(super) fn receive_pre_vote(
        &mut self,
        disk: &mut SimLog,
        from: RaftId,
        term: u64,
        now: BootMs,
        random: &mut SimRandom,
    ) {
        if term == disk.term + 1 && self.role == ReplicaRole::Follower && self.leader.is_none() {
            self.votes.insert(from);
            self.count_pre_votes(disk, now, random);
        }
    }
}
