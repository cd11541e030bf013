//! Makes long work leave the disk, the processor and the network to the services and the node's log.
//!
//! Disk priorities would not do: most hosts run without a scheduler that knows them, and where one does, a read that
//! is held back keeps a lock for which the service waits.

use std::time::{Duration, Instant};

use crate::link_share::LinkShare;

/// Work that is over within this time never rests.
const GRACE: Duration = Duration::from_secs(2);
const SLICE: Duration = Duration::from_millis(20);
/// The other node gives up on a stream that is silent for long.
const LONGEST_REST: Duration = Duration::from_secs(1);

/// Rests for a third of the time. The busier the host is, the longer a piece of work takes, and so does the rest.
pub(crate) struct Pace {
    working_since: Instant,
    link: LinkShare,
}

impl Pace {
    pub(crate) fn begin() -> Self {
        Self { working_since: Instant::now() + GRACE, link: LinkShare::new() }
    }

    /// Like [`Self::rest`], after sending so many bytes has taken since `began`.
    pub(crate) fn rest_after_sending(&mut self, count: usize, began: Instant) {
        if began < self.working_since {
            return;
        }
        match self.link.add_sent(count as u64, began, Instant::now()) {
            Some(rest) if count > 0 => {
                std::thread::sleep(rest.min(LONGEST_REST));
                self.working_since = Instant::now();
            }
            Some(_) | None => self.rest(),
        }
    }

    /// Call this between small pieces of work, and never while an instance waits or a lock is held.
    pub(crate) fn rest(&mut self) {
        let worked = self.working_since.elapsed();
        if worked >= SLICE {
            std::thread::sleep((worked / 2).min(LONGEST_REST));
            self.working_since = Instant::now();
        }
    }
}
