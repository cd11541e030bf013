//! How fast new connections to one instance are opened.
//!
//! While a server's listen queue is full, its kernel ignores attempts to connect. The sender's kernel would repeat each after
//! a second or more, and all of them together. So the hop abandons an attempt after a few round trips and makes a new one.
//! It begins with one attempt at a time: several can all be answered while only one fits into the queue, and the
//! requests of the others would then be sent into connections that the server does not have.

use std::time::Duration;

use tokio::time::Instant;

/// Long enough for any round trip.
pub(crate) const DIAL_LIMIT: Duration = Duration::from_millis(1_300);
const SHORTEST_DIAL: Duration = Duration::from_millis(10);
/// An instance can close its port before this host has heard of its restart.
pub(super) const REFUSED_LIMIT: Duration = Duration::from_secs(2);
/// A host needs some seconds to learn that it is cut off. An error page would keep a browser from trying another host.
const SILENCE_LIMIT: Duration = Duration::from_secs(15);
/// An instance that is avoided is tried again this often, and after a miss the pace stays low for this long.
const RECOVERY_TIME: Duration = Duration::from_secs(1);
const SUCCESSES_PER_STEP: usize = 16;
const MAX_ATTEMPTS: usize = 32;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DialMiss {
    Refused,
    /// The listen queue is full, or the host cannot be reached.
    Silent,
    /// A connection has ended without an answer. That may be the fault of its request.
    Broken,
}

#[derive(Debug, Default)]
pub(super) struct DialPace {
    /// What has happened to the last attempt, unless it succeeded.
    miss: Option<DialMiss>,
    last_miss: Option<Instant>,
    /// When the instance last accepted a connection or answered.
    last_sign: Option<Instant>,
    successes: usize,
    timeout: Duration,
}

impl DialPace {
    pub(super) fn has_missed(&self) -> bool {
        self.miss.is_some()
    }

    /// How many attempts may be in progress together.
    pub(super) fn allowed_attempts(&self) -> usize {
        (1 + self.successes / SUCCESSES_PER_STEP).min(MAX_ATTEMPTS)
    }

    pub(super) fn timeout(&self) -> Duration {
        self.timeout.clamp(SHORTEST_DIAL, DIAL_LIMIT)
    }

    pub(super) fn has_recovered(&self, now: Instant) -> bool {
        self.last_miss.is_none_or(|missed| now >= missed + RECOVERY_TIME)
    }

    /// Only a success with a queue behind it widens the pace. Otherwise a quiet hour would prepare a flood.
    pub(super) fn add_success(&mut self, took: Duration, has_queue: bool, now: Instant) {
        self.successes = if has_queue && self.has_recovered(now) { self.successes + 1 } else { 0 };
        self.miss = None;
        self.timeout = took * 3;
        self.add_sign(now);
    }

    pub(super) fn add_sign(&mut self, now: Instant) {
        self.last_sign = Some(now);
    }

    pub(super) fn add_miss(&mut self, miss: DialMiss, now: Instant) {
        if miss == DialMiss::Silent {
            self.timeout = self.timeout() * 2;
        }
        self.miss = Some(miss);
        self.last_miss = Some(now);
        self.successes = 0;
    }

    /// Until when a request that arrived at `began` has reason to wait for this instance.
    pub(super) fn find_patience(&self, began: Instant) -> Instant {
        let limit = if self.miss == Some(DialMiss::Refused) { REFUSED_LIMIT } else { SILENCE_LIMIT };
        self.last_sign.map_or(began, |sign| sign.max(began)) + limit
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pace_widens_under_load_and_one_miss_resets_it() {
        let now = Instant::now();
        let mut pace = DialPace::default();
        for _ in 0..2 * SUCCESSES_PER_STEP {
            pace.add_success(Duration::from_millis(20), true, now);
        }
        assert_eq!((pace.allowed_attempts(), pace.timeout().as_millis()), (3, 60));
        pace.add_miss(DialMiss::Silent, now);
        assert_eq!((pace.allowed_attempts(), pace.timeout().as_millis()), (1, 120));
        for _ in 0..2 * SUCCESSES_PER_STEP {
            pace.add_success(Duration::ZERO, true, now);
        }
        assert_eq!((pace.allowed_attempts(), pace.timeout()), (1, SHORTEST_DIAL));
    }

    #[test]
    fn a_request_waits_for_as_long_as_the_instance_makes_progress() {
        let began = Instant::now();
        let later = began + Duration::from_secs(40);
        let mut pace = DialPace::default();
        pace.add_miss(DialMiss::Refused, began);
        assert_eq!(pace.find_patience(began), began + REFUSED_LIMIT);
        pace.add_sign(later);
        pace.add_miss(DialMiss::Silent, later);
        assert_eq!(pace.find_patience(began), later + SILENCE_LIMIT);
    }
}
