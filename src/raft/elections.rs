//! Decides when this node stands for election, and when it lets another node do so.
//!
//! All of this concerns only how soon there is a leader. openraft checks and stores every vote, and nothing depends on
//! a follower's support for its leader: reads and node leases use their own quorum round (see `read_index`). A campaign
//! starts with a pre-vote, which fails unless a majority has also given up on the leader.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use openraft::errors::{Fatal, RaftError};
use openraft::raft::{TransferLeaderRequest, VoteRequest};
use quorate_host::lock::lock;
use tokio::sync::Notify;
use tokio::time::sleep;

use crate::codec::{VoteRequestV1, VoteResponseV1, VoteV1};
use crate::handle::{RaftHandle, RaftShared};
use crate::inbox::boot_now_ms;
use crate::status::RaftRole;
use crate::timing::RaftIntervals;
use crate::types::TypeConfig;

type RaftResult<T> = Result<T, RaftError<TypeConfig>>;

/// After the leader's process has died, even the first voter waits this long, so that the others can notice.
const NOTICE_DELAY_MS: u64 = 12;
/// Slow syncs stretch the time between campaigns, but no more than syncs of this length do.
const MAX_SYNC_ALLOWANCE_MS: u64 = 2_000;
/// In how many campaigns in a row the lower id wins a tie.
const MAX_TIES_WON: u32 = 3;
/// A Raft id that no node has.
const NOBODY: u64 = u64::MAX;

/// What this node has heard of leaders and candidates.
#[derive(Debug, Default)]
pub struct ElectionWatch {
    heard: Mutex<Heard>,
    /// Notified when a campaign may be due sooner than was planned.
    pub replan: Notify,
}

/// Times are on the boot clock.
#[derive(Debug, Default)]
struct Heard {
    /// When this node last answered its leader. `None` once it has given that leader up.
    leader_at: Option<u64>,
    gave_up_at: u64,
    voted_at: Option<u64>,
    /// The appends that wait for this node's disk. The leader sends no further heartbeat until they are answered.
    pending_appends: usize,
    /// When this node last campaigned, saw a new term, or let another candidate go first.
    waiting_since: u64,
    /// The campaigns since a leader was last heard.
    campaigns: u32,
    /// True if another candidate has gone first since a leader was last heard.
    has_yielded: bool,
    /// The voters that have yet to answer this node's pre-vote.
    asked: BTreeSet<u64>,
}

impl Heard {
    /// True if this node supports a leader, or a candidate that it has just voted for.
    fn supports_another(&self, now: u64, timing: RaftIntervals) -> bool {
        self.pending_appends > 0
            || self.leader_at.is_some_and(|at| now < at + timing.election_max_ms)
            || self.voted_at.is_some_and(|at| now < at + timing.election_min_ms)
    }

    /// `draw` is a random number. A vote takes a sync on each side, so slow disks need more time between campaigns.
    fn next_campaign_at(&self, now: u64, timing: RaftIntervals, sync_ms: u64, draw: u64) -> u64 {
        let spread = timing.election_max_ms.saturating_sub(timing.election_min_ms).max(1);
        let leader_at = if self.pending_appends > 0 { Some(now) } else { self.leader_at };
        let after_leader = leader_at.map_or(0, |at| at + timing.election_max_ms + draw % spread);
        let waiting_since = self.waiting_since.max(self.voted_at.unwrap_or(0));
        let after_campaign = waiting_since + sync_ms + draw % (spread + sync_ms * 2);
        after_leader.max(after_campaign) + timing.election_min_ms
    }
}

/// An append that has arrived and is not answered yet.
pub struct PendingAppend<'a> {
    watch: &'a ElectionWatch,
    arrived_at: u64,
}

impl PendingAppend<'_> {
    /// Notes that the append came from the current leader.
    pub fn accept(self) {
        let mut heard = lock(&self.watch.heard);
        if self.arrived_at > heard.gave_up_at {
            heard.leader_at = Some(boot_now_ms());
            heard.voted_at = None;
            heard.campaigns = 0;
            heard.has_yielded = false;
        }
    }
}

impl Drop for PendingAppend<'_> {
    fn drop(&mut self) {
        lock(&self.watch.heard).pending_appends -= 1;
    }
}

impl ElectionWatch {
    pub fn begin_append(&self) -> PendingAppend<'_> {
        lock(&self.heard).pending_appends += 1;
        PendingAppend { watch: self, arrived_at: boot_now_ms() }
    }

    /// Awaits this node's request for the pre-vote of `voter`.
    pub async fn track_pre_vote<T>(&self, voter: u64, request: impl Future<Output = T>) -> T {
        lock(&self.heard).asked.insert(voter);
        let answer = request.await;
        lock(&self.heard).asked.remove(&voter);
        answer
    }

    fn restart_wait(&self) {
        lock(&self.heard).waiting_since = boot_now_ms();
    }
}

/// Campaigns whenever no leader was heard for too long, until Raft stops.
pub async fn run_election_timer(shared: Arc<RaftShared>) -> RaftResult<()> {
    let watch = &shared.contact_times.elections;
    let me = shared.id;
    let is_only_voter =
        shared.raft.with_raft_state(move |state| state.membership_state.effective().voter_ids().eq([me]));
    if is_only_voter.await? {
        campaign(&shared).await?;
    }
    watch.restart_wait();
    let mut standing = shared.standing.clone();
    let mut known_term = 0;
    let mut draw = rand::random();
    let mut has_excused_stall = false;
    loop {
        let (role, term) = {
            let current = standing.borrow_and_update();
            (current.role, current.term)
        };
        if std::mem::replace(&mut known_term, term) != term {
            watch.restart_wait();
            draw = rand::random();
        }
        let timing = shared.timing.get();
        let now = boot_now_ms();
        let sync_ms = shared.sync_times.usual_ms().min(MAX_SYNC_ALLOWANCE_MS);
        let due = lock(&watch.heard).next_campaign_at(now, timing, sync_ms, draw);
        if role == RaftRole::Leader || now < due {
            has_excused_stall = false;
            tokio::select! {
                () = sleep(Duration::from_millis(due.saturating_sub(now))), if role != RaftRole::Leader => {}
                () = watch.replan.notified() => {}
                changed = standing.changed() => changed.map_err(|_| RaftError::Fatal(Fatal::Stopped))?,
            }
        } else if now > due + timing.heartbeat_ms && !has_excused_stall {
            // This process did not run for a while, so the leader's messages may be waiting unread.
            has_excused_stall = true;
            sleep(Duration::from_millis(timing.heartbeat_ms * 2)).await;
        } else {
            campaign(&shared).await?;
            draw = rand::random();
        }
    }
}

async fn campaign(shared: &RaftShared) -> RaftResult<()> {
    let watch = &shared.contact_times.elections;
    // This waits while openraft stores a vote, which may make the campaign needless.
    let vote = shared.read_vote().await?;
    watch.restart_wait();
    if refuses_candidates(shared) {
        return Ok(());
    }
    lock(&watch.heard).campaigns += 1;
    if vote.committed {
        // A transfer to another node is the only way to end openraft's own, much longer support for the leader.
        drop(
            shared.raft.handle_transfer_leader(TransferLeaderRequest::new(vote.into(), NOBODY, None)).await?,
        );
    }
    Ok(shared.raft.trigger().elect(true).await?)
}

fn refuses_candidates(shared: &RaftShared) -> bool {
    let timing = shared.timing.get();
    if shared.status.borrow().role == RaftRole::Leader {
        return shared.quorum_silence_ms() < timing.election_max_ms;
    }
    lock(&shared.contact_times.elections.heard).supports_another(boot_now_ms(), timing)
}

pub async fn answer_vote(shared: &RaftShared, request: VoteRequestV1) -> RaftResult<VoteResponseV1> {
    let own_vote = shared.read_vote().await?;
    if !shared.contact_times.reverted_logs.may_elect(request.last)
        || (!request.transfer && refuses_candidates(shared))
    {
        return Ok(VoteResponseV1 { vote: own_vote, granted: false, last: None });
    }
    // A transfer from this node's own leader makes openraft skip its support for that leader, and no other check.
    let request = VoteRequest { leadership_transfer_from: Some(own_vote.into()), ..request.into() };
    let answer = shared.raft.vote(request).await?;
    if answer.vote_granted {
        let mut heard = lock(&shared.contact_times.elections.heard);
        heard.leader_at = None;
        heard.voted_at = Some(boot_now_ms());
    }
    Ok(VoteResponseV1::from(&answer))
}

/// Says whether this node would vote for the candidate.
///
/// Two candidates within one round trip would split the vote. So a node that grants a pre-vote postpones its own campaign,
/// and of two equal candidates whose requests cross, the lower id wins. Both rules apply only to the first attempts, so
/// that a candidate that cannot win does not hold up one that can.
pub async fn answer_pre_vote(shared: &RaftShared, request: VoteRequestV1) -> RaftResult<VoteResponseV1> {
    let VoteRequestV1 { vote, last, .. } = request;
    let own = VoteResponseV1::from(&shared.raft.pre_vote(VoteRequest::from(request)).await?);
    let is_eligible = vote.term > own.vote.term
        && last >= own.last
        && shared.contact_times.reverted_logs.may_elect(last)
        && !refuses_candidates(shared);
    let mut heard = lock(&shared.contact_times.elections.heard);
    let wins_tie = heard.campaigns <= MAX_TIES_WON
        && heard.asked.contains(&vote.node)
        && last == own.last
        && shared.id < vote.node;
    let granted = is_eligible && !wins_tie;
    if granted && !std::mem::replace(&mut heard.has_yielded, true) {
        heard.waiting_since = boot_now_ms();
    }
    Ok(VoteResponseV1 { granted, ..own })
}

impl RaftShared {
    pub async fn read_vote(&self) -> RaftResult<VoteV1> {
        Ok(self.raft.with_raft_state(|state| VoteV1::from(state.vote_ref())).await?)
    }
}

impl RaftHandle {
    /// Stops waiting for a leader whose process is gone, and starts an election unless another voter does so first. The
    /// election timeout is only needed for a leader that may merely be slow.
    pub async fn give_up_leader(&self, leader: u64) {
        let shared = &self.shared;
        let watch = &shared.contact_times.elections;
        let Ok(vote) = shared.read_vote().await else { return };
        let members = shared.status.borrow().members.clone();
        let rank = members.voters.iter().filter(|id| **id != leader).position(|id| *id == shared.id);
        let Some(rank) = rank.filter(|_| vote.node == leader && vote.committed) else { return };
        {
            let mut heard = lock(&watch.heard);
            heard.gave_up_at = boot_now_ms();
            if heard.leader_at.take().is_some() {
                heard.waiting_since = heard.gave_up_at;
            }
        }
        watch.replan.notify_one();
        // Voters campaign in turn to avoid a split vote.
        sleep(Duration::from_millis(NOTICE_DELAY_MS + shared.timing.get().heartbeat_ms * rank as u64)).await;
        if shared.read_vote().await.is_ok_and(|now| now == vote) && !lock(&watch.heard).has_yielded {
            tracing::info!(leader, "the leader's process is gone: this node stands for election");
            drop(campaign(shared).await);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMING: RaftIntervals =
        RaftIntervals { heartbeat_ms: 100, election_min_ms: 400, election_max_ms: 800 };

    #[test]
    fn a_follower_campaigns_only_after_the_others_have_stopped_supporting_the_leader() {
        let heard = Heard { leader_at: Some(10_000), ..Heard::default() };
        assert_eq!([10_799, 10_800].map(|now| heard.supports_another(now, TIMING)), [true, false]);
        assert_eq!([0, 399].map(|draw| heard.next_campaign_at(10_000, TIMING, 0, draw)), [11_200, 11_599]);
    }

    #[test]
    fn the_wait_for_its_own_disk_is_not_the_silence_of_the_leader() {
        let heard = Heard { leader_at: Some(10_000), pending_appends: 1, ..Heard::default() };
        assert!(heard.supports_another(13_000, TIMING));
        assert_eq!(heard.next_campaign_at(13_000, TIMING, 1_500, 0), 14_200);
    }

    #[test]
    fn slow_syncs_leave_a_candidate_time_to_store_its_vote() {
        let heard = Heard { waiting_since: 10_000, ..Heard::default() };
        assert_eq!([0, 1_500].map(|sync| heard.next_campaign_at(10_000, TIMING, sync, 0)), [10_400, 11_900]);
    }
}
