//! Pauses openraft's timer while the timer has nothing to do. The timer ticks five times per heartbeat interval and
//! wakes a CPU each time, although a follower that just heard from its leader starts no election, and a leader only has
//! heartbeats to send. No election is delayed: the timer resumes before the earliest time at which one could start.
//!
//! This module also sends the leader's heartbeats. While a quorum responds, every other heartbeat is skipped:
//! heartbeats travel over TCP, where a second one cannot arrive before the first.
//!
//! Heartbeats stay on the replication connection, although datagrams would be cheaper. Their answers renew leases, so
//! they have to show that this connection works.

use std::sync::Arc;
use std::time::Duration;

use quorate_host::ticks::next_tick;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use crate::handle::RaftShared;
use crate::inbox::boot_now_ms;
use crate::node::RaftIntervals;
use crate::status::{RaftRole, RaftStanding};
use crate::types::Raft;

/// Heartbeats renew leases, so they must not be far apart.
const MAX_IDLE_INTERVAL_MS: u64 = 250;

/// The interval between heartbeats while a quorum responds. A leader that got no response for the maximum election
/// timeout stops accepting writes and sending, so the interval leaves time for three more heartbeats before then.
pub fn idle_interval_ms(timing: &RaftIntervals) -> u64 {
    let spare = timing.election_max_ms.saturating_sub(timing.heartbeat_ms * 3);
    spare.min(MAX_IDLE_INTERVAL_MS).clamp(timing.heartbeat_ms, timing.heartbeat_ms * 2)
}

/// openraft's timer. Dropping this value resumes the timer.
struct LibraryClock(Raft);

impl Drop for LibraryClock {
    fn drop(&mut self) {
        self.0.runtime_config().tick(true);
    }
}

/// Returns how long the timer of a follower or learner may stay paused. `accepted_at` is when the last accepted append
/// arrived.
fn time_to_rest(
    status: &RaftStanding,
    accepted_at: u64,
    now: u64,
    timing: &RaftIntervals,
) -> Option<Duration> {
    if !matches!(status.role, RaftRole::Follower | RaftRole::Learner)
        || status.leader.is_none()
        || accepted_at == 0
    {
        return None;
    }
    // openraft waits for the leader's lease (the maximum election timeout) to expire before it starts its own election
    // timeout. The timer needs up to one tick to resume, which is less than half a heartbeat interval.
    let until = (accepted_at + timing.election_max_ms + timing.election_min_ms)
        .saturating_sub(timing.heartbeat_ms / 2);
    (until > now).then(|| Duration::from_millis(until - now))
}

/// Sends heartbeats while this node is the leader, and pauses the timer where possible, until Raft stops.
pub async fn send_heartbeats(shared: Arc<RaftShared>, mut status: watch::Receiver<RaftStanding>) {
    let timing = shared.timing;
    let contact_times = &shared.contact_times;
    let clock = LibraryClock(shared.raft.clone());
    let mut sent_at = 0;
    let mut due = Instant::now();
    loop {
        let now = boot_now_ms();
        let current = status.borrow_and_update().clone();
        let is_leader = current.role == RaftRole::Leader;
        let pause = time_to_rest(&current, contact_times.append_accepted_at(), now, &timing);
        clock.0.runtime_config().tick(!is_leader && pause.is_none());
        // The status changes much more often than heartbeats are due.
        if is_leader && due <= Instant::now() {
            let acked = contact_times.acks.quorum_time(current.term, shared.id, &current.members.voter_sets);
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
            Instant::now() + pause.unwrap_or(Duration::from_millis(timing.heartbeat_ms))
        };
        if let Ok(Err(_)) = timeout_at(wake, status.changed()).await {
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
