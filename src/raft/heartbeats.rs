//! Pauses the library's clock while it has nothing to do. The clock ticks five times in each heartbeat and wakes a core
//! each time, though a follower that has just heard its leader starts no election, and a leader only has its heartbeats
//! to send. Delays no election: the clock runs again before the earliest moment at which one could begin.
//!
//! Sends a leader's heartbeats too. While a quorum answers them, every other one is left out: they travel over TCP, where
//! a second one arrives only behind the first.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use crate::raft::handle::RaftShared;
use crate::raft::inbox::boot_now_ms;
use crate::raft::node::RaftIntervals;
use crate::raft::status::{RaftRole, RaftStanding};
use crate::raft::types::Raft;
use crate::ticks::next_tick;

/// Heartbeats renew leases, so they must not be far apart.
const MAX_IDLE_INTERVAL_MS: u64 = 250;

/// The time from one heartbeat to the next while a quorum answers. A leader that had no answer for the longest election
/// time takes no writes and sends nothing, so there has to be time for three more before that.
pub fn idle_interval_ms(timing: &RaftIntervals) -> u64 {
    let spare = timing.election_max_ms.saturating_sub(timing.heartbeat_ms * 3);
    spare.min(MAX_IDLE_INTERVAL_MS).clamp(timing.heartbeat_ms, timing.heartbeat_ms * 2)
}

/// The library's clock, which runs again when this is dropped.
struct LibraryClock(Raft);

impl Drop for LibraryClock {
    fn drop(&mut self) {
        self.0.runtime_config().tick(true);
    }
}

/// For how long the clock of a node that does not lead may rest. `kept` is when the last accepted append came.
fn time_to_rest(standing: &RaftStanding, kept: u64, now: u64, timing: &RaftIntervals) -> Option<Duration> {
    if !matches!(standing.role, RaftRole::Follower | RaftRole::Learner)
        || standing.leader.is_none()
        || kept == 0
    {
        return None;
    }
    // The library waits out the leader's lease, the longest election time, before its own begins. The clock takes up to
    // one tick to run again, which is less than half of a heartbeat.
    let until =
        (kept + timing.election_max_ms + timing.election_min_ms).saturating_sub(timing.heartbeat_ms / 2);
    (until > now).then(|| Duration::from_millis(until - now))
}

/// Sends heartbeats as leader and pauses the clock where it can, until raft ends.
pub async fn send_heartbeats(shared: Arc<RaftShared>, mut standing: watch::Receiver<RaftStanding>) {
    let (timing, marks) = (shared.timing, &shared.contact_times);
    let clock = LibraryClock(shared.raft.clone());
    let (mut sent_at, mut due) = (0, Instant::now());
    loop {
        let (now, current) = (boot_now_ms(), standing.borrow_and_update().clone());
        let is_leader = current.role == RaftRole::Leader;
        let rest = time_to_rest(&current, marks.append_accepted_at(), now, &timing);
        clock.0.runtime_config().tick(!is_leader && rest.is_none());
        // The standing changes much more often than heartbeats are due.
        if is_leader && due <= Instant::now() {
            let acked = marks.acks.quorum_time(current.term, shared.id, &current.members.voter_sets);
            let is_answered = current.members.voters.len() == 1 || acked.is_some_and(|at| at >= sent_at);
            if shared.raft.trigger().heartbeat().await.is_err() {
                return;
            }
            let interval = if is_answered { idle_interval_ms(&timing) } else { timing.heartbeat_ms };
            (sent_at, due) = (now, next_tick(Duration::from_millis(interval)));
        }
        let wake = if is_leader {
            due
        } else {
            Instant::now() + rest.unwrap_or(Duration::from_millis(timing.heartbeat_ms))
        };
        if let Ok(Err(_)) = timeout_at(wake, standing.changed()).await {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMING: RaftIntervals =
        RaftIntervals { heartbeat_ms: 50, election_min_ms: 150, election_max_ms: 250 };

    #[test]
    fn the_clock_rests_only_while_a_leader_was_just_heard_and_runs_before_anyone_may_be_elected() {
        let at = |role, leader, kept, now| {
            let standing = RaftStanding { role, leader, ..RaftStanding::default() };
            time_to_rest(&standing, kept, now, &TIMING).map(|rest| rest.as_millis())
        };
        let follower = |now| at(RaftRole::Follower, Some(2), 1_000, now);
        assert_eq!([1_000, 1_374, 1_375, 9_000].map(follower), [Some(375), Some(1), None, None]);
        assert_eq!(at(RaftRole::Follower, Some(2), 0, 10), None, "never heard");
        assert_eq!(at(RaftRole::Follower, None, 1_000, 1_000), None);
        assert_eq!(at(RaftRole::Candidate, Some(2), 1_000, 1_000), None);
        assert_eq!(at(RaftRole::Learner, Some(2), 1_000, 1_000), Some(375));
    }

    #[test]
    fn heartbeats_are_left_out_only_where_elections_leave_time_for_it() {
        let of = |heartbeat_ms, election_min_ms, election_max_ms| {
            idle_interval_ms(&RaftIntervals { heartbeat_ms, election_min_ms, election_max_ms })
        };
        assert_eq!((of(50, 150, 250), of(25, 75, 150)), (100, 50));
        assert_eq!((of(250, 1_000, 2_000), of(100, 200, 201)), (250, 100));
    }
}
