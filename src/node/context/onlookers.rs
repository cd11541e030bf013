//! Whether anybody looks at the cluster through this node. Only then does the leader send it the loads of the others.

use std::sync::Mutex;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use super::{NodeContext, lock};

/// A node counts as watched for so long after a single look: scripts ask again and again.
const WATCHED_AFTER_LOOK: Duration = Duration::from_secs(10);
/// The longest that a look waits for the leader; then it takes what is known here.
const REFRESH_TIMEOUT: Duration = Duration::from_millis(300);

#[derive(Debug, Default)]
pub(in crate::node) struct Onlookers {
    /// The first and the last of the looks that came close after one another.
    looks: Mutex<Option<(Instant, Instant)>>,
    /// Does a leader hold back loads that it would send if asked?
    pub is_held_back: watch::Sender<bool>,
}

impl Onlookers {
    fn has_recent_look(&self) -> bool {
        lock(&self.looks).is_some_and(|(_, last)| last.elapsed() < WATCHED_AFTER_LOOK)
    }

    /// Returns when the first of the recent looks came.
    fn note_look(&self) -> Instant {
        let (mut looks, now) = (lock(&self.looks), Instant::now());
        let first =
            looks.filter(|(_, last)| now - *last < WATCHED_AFTER_LOOK).map_or(now, |(first, _)| first);
        *looks = Some((first, now));
        first
    }
}

impl NodeContext {
    /// Does anybody hold a view of this node, or did anybody look just now?
    pub(in crate::node) fn is_watched(&self) -> bool {
        self.views.receiver_count() > 0 || self.onlookers.has_recent_look() || !self.listings.is_empty()
    }

    /// Asks the leader for what it held back, and waits for it. All looks share the deadline of the first: a leader that is
    /// cut off must not slow down each of them.
    pub(in crate::node) async fn refresh_reports(&self) {
        let deadline = self.onlookers.note_look() + REFRESH_TIMEOUT;
        let mut held_back = self.onlookers.is_held_back.subscribe();
        if Instant::now() < deadline && *held_back.borrow() {
            self.early_heartbeat.notify_one();
            drop(timeout_at(deadline, held_back.wait_for(|is_held_back| !is_held_back)).await);
        }
    }
}
