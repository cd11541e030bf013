//! Tracks whether a client reads the cluster through this node. Only then does the leader send this node the resource
//! usage of the other nodes.

use std::sync::Mutex;
use std::time::Duration;

use quorate_host::lock::lock;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout_at};

/// A node counts as watched for this long after a single read, because scripts poll.
const WATCHED_AFTER_LOOK: Duration = Duration::from_secs(10);
/// How long a read waits for the leader before it uses the reports that are already here.
const REFRESH_TIMEOUT: Duration = Duration::from_millis(300);

#[derive(Debug, Default)]
pub(crate) struct Onlookers {
    /// The times of the first and the last read in the current series of reads.
    looks: Mutex<Option<(Instant, Instant)>>,
    /// True if the leader withholds resource usage that it would send on request.
    pub is_held_back: watch::Sender<bool>,
}

impl Onlookers {
    pub fn has_recent_look(&self) -> bool {
        lock(&self.looks).is_some_and(|(_, last)| last.elapsed() < WATCHED_AFTER_LOOK)
    }

    /// Asks the leader for the reports that it withheld, and waits for them. All reads of a series share the deadline
    /// of the first, so that an unreachable leader does not slow down each of them.
    pub async fn refresh(&self, early_heartbeat: &Notify) {
        let deadline = self.note_look() + REFRESH_TIMEOUT;
        let mut held_back = self.is_held_back.subscribe();
        if Instant::now() < deadline && *held_back.borrow() {
            early_heartbeat.notify_one();
            drop(timeout_at(deadline, held_back.wait_for(|is_held_back| !is_held_back)).await);
        }
    }

    /// Records a read, and returns when the current series of reads began.
    fn note_look(&self) -> Instant {
        let mut reads = lock(&self.looks);
        let now = Instant::now();
        let first =
            reads.filter(|(_, last)| now - *last < WATCHED_AFTER_LOOK).map_or(now, |(first, _)| first);
        *reads = Some((first, now));
        first
    }
}
