//! Sends the leader's heartbeats. While a quorum responds, every other heartbeat is skipped:
//! heartbeats travel over TCP, where a second one cannot arrive before the first.
//!
//! Heartbeats stay on the replication connection, although datagrams would be cheaper. Their answers renew leases, so
//! they have to show that this connection works.

use std::sync::Arc;
use std::time::Duration;

use quorate_host::ticks::next_tick;
use tokio::sync::watch;
use tokio::time::sleep_until;

use crate::handle::RaftShared;
use crate::inbox::boot_now_ms;
use crate::status::{RaftRole, RaftStanding};
use crate::timing::{HUNG_DISKS_AFTER, RaftIntervals};

/// Heartbeats renew leases, so they must not be far apart.
const MAX_IDLE_INTERVAL_MS: u64 = 250;

/// The interval between heartbeats while a quorum responds. A leader that got no response for the maximum election
/// timeout stops accepting writes and sending, so the interval leaves time for three more heartbeats before then.
pub fn idle_interval_ms(timing: &RaftIntervals) -> u64 {
    let spare = timing.election_max_ms.saturating_sub(timing.heartbeat_ms * 3);
    spare.min(MAX_IDLE_INTERVAL_MS).clamp(timing.heartbeat_ms, timing.heartbeat_ms * 2)
}

/// Sends heartbeats while this node is the leader, until Raft stops.
pub async fn send_heartbeats(shared: Arc<RaftShared>, mut standing: watch::Receiver<RaftStanding>) {
    let mut sent_at = 0;
    while standing.wait_for(|current| current.role == RaftRole::Leader).await.is_ok() {
        let timing = shared.timing.get();
        let now = boot_now_ms();
        let silence = shared.quorum_silence_ms();
        // Followers that hear this leader elect no other, so one without a quorum has to be quiet. `StaleLeaderBackoff`
        // takes over at the end of this range. A quorum round that succeeds ends both.
        let quiet = timing.election_max_ms * 3 / 2..timing.leader_lost_after().as_millis() as u64;
        if !quiet.contains(&silence) && shared.raft.trigger().heartbeat().await.is_err() {
            return;
        }
        let is_answered = silence <= boot_now_ms() - sent_at;
        let interval = if is_answered { idle_interval_ms(&timing) } else { timing.heartbeat_ms };
        sent_at = now;
        sleep_until(next_tick(Duration::from_millis(interval).min(HUNG_DISKS_AFTER / 4))).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heartbeats_are_left_out_only_where_elections_leave_time_for_it() {
        let of = |heartbeat_ms, election_min_ms, election_max_ms| {
            idle_interval_ms(&RaftIntervals { heartbeat_ms, election_min_ms, election_max_ms })
        };
        assert_eq!((of(50, 150, 250), of(25, 75, 150)), (100, 50));
        assert_eq!((of(250, 1_000, 2_000), of(100, 200, 201)), (250, 100));
    }
}
