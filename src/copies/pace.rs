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

/// Rests for a third of the time. The busier the disk is, the longer a piece of work takes, and so does the rest.
///
/// Waiting for a processor counts as rest. Otherwise a copy would rest most when it gets the least done, and a service that
/// keeps writing would outrun it.
pub(crate) struct Pace {
    working_since: Instant,
    /// How long the thread had waited for a processor when the current piece of work began.
    waited: Duration,
    link: LinkShare,
}

impl Pace {
    pub(crate) fn begin() -> Self {
        Self { working_since: Instant::now() + GRACE, waited: read_processor_wait(), link: LinkShare::new() }
    }

    /// Like [`Self::rest`], after sending so many bytes has taken since `began`.
    pub(crate) fn rest_after_sending(&mut self, count: usize, began: Instant) {
        if began < self.working_since {
            return;
        }
        match self.link.add_sent(count as u64, began, Instant::now()) {
            Some(rest) if count > 0 => self.sleep(rest),
            Some(_) | None => self.rest(),
        }
    }

    /// Call this between small pieces of work, and never while an instance waits or a lock is held.
    pub(crate) fn rest(&mut self) {
        let worked = self.working_since.elapsed();
        if worked >= SLICE {
            self.sleep(choose_rest(worked, read_processor_wait().saturating_sub(self.waited)));
        }
    }

    fn sleep(&mut self, rest: Duration) {
        let rest = rest.min(LONGEST_REST);
        // The wait for a processor after this sleep belongs to the next piece of work.
        self.waited = read_processor_wait();
        let began = Instant::now();
        std::thread::sleep(rest);
        self.working_since = began + rest;
    }
}

/// The rest after a piece of work that `took` so long, and `waited` for a processor during a part of that time.
fn choose_rest(took: Duration, waited: Duration) -> Duration {
    (took.saturating_sub(waited) / 2).saturating_sub(waited)
}

/// For how long this thread has been ready to run without running. Zero if the kernel does not count that.
fn read_processor_wait() -> Duration {
    let counters = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap_or_default();
    Duration::from_nanos(counters.split(' ').nth(1).and_then(|field| field.parse().ok()).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_wait_for_a_processor_counts_as_rest() {
        let rest = |waited| choose_rest(Duration::from_millis(60), Duration::from_millis(waited)).as_millis();
        assert_eq!([0, 10, 20, 55, 90].map(rest), [30, 15, 0, 0, 0]);
    }
}
