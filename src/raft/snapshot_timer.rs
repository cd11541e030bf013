//! Triggers snapshots by time, for a log that grows too slowly to reach its limits on entries and bytes.

use std::time::{Duration, Instant};

use openraft::async_runtime::WatchReceiver;
use quorate_host::ticks::next_tick;

use crate::types::Raft;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

struct SnapshotTimer {
    interval: Duration,
    /// The last entry that the newest snapshot covers.
    covered: u64,
    /// When that snapshot was first seen, or when Raft started if there is none.
    since: Instant,
}

impl SnapshotTimer {
    /// Every new snapshot restarts the interval, including one that another limit caused or the leader sent.
    fn note_snapshot(&mut self, covered: u64, now: Instant) {
        if covered != self.covered {
            self.covered = covered;
            self.since = now;
        }
    }

    fn is_due(&self, applied: u64, now: Instant) -> bool {
        applied > self.covered && now.duration_since(self.since) >= self.interval
    }
}

pub(crate) async fn snapshot_on_time(raft: Raft, interval: Duration) {
    let metrics = raft.metrics();
    let mut timer = SnapshotTimer { interval, covered: 0, since: Instant::now() };
    loop {
        tokio::time::sleep_until(next_tick(CHECK_INTERVAL)).await;
        let [applied, covered] = {
            let latest = metrics.borrow_watched();
            [latest.last_applied, latest.snapshot].map(|id| id.map_or(0, |id| id.index))
        };
        let now = Instant::now();
        timer.note_snapshot(covered, now);
        // openraft ignores the trigger while it is building a snapshot.
        if timer.is_due(applied, now) && raft.trigger().snapshot().await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_is_due_one_interval_after_the_last_if_anything_was_written() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut timer = SnapshotTimer { interval: Duration::from_secs(5), covered: 0, since: start };
        assert!(!timer.is_due(3, at(4)));
        assert!(timer.is_due(3, at(5)));
        timer.note_snapshot(3, at(6));
        timer.note_snapshot(3, at(10));
        assert!(!timer.is_due(4, at(10)));
        assert!(timer.is_due(4, at(11)));
        assert!(!timer.is_due(3, at(1_000)));
    }
}
