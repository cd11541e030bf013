//! What a front counts for each service. The numbers only grow, so a reading that is lost or repeated changes no sum.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::site_visits::VisitsByHost;
use super::streaks::RecentStreaks;
use crate::ids::ServiceName;
use crate::units::{Millis, WallMs};

/// The inclusive upper bounds of the histogram's buckets. They can never change, because releases add up each other's counts.
pub const RESPONSE_BOUNDS_MS: [u64; 12] = [5, 10, 25, 50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000, 30_000];
/// The counts travel in each heartbeat, so a host counts no more services than this.
pub const MAX_COUNTED_SERVICES: usize = 500;
/// The limit for the host names of all those services together.
pub const MAX_COUNTED_SITES: usize = 700;
const MAX_HOST_BYTES: usize = 253;

/// The counts of one process of a front.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FrontCounts {
    /// A random number that tells this process from others, each of which counts from zero.
    pub run: u64,
    /// Only the services that have had a request.
    pub services: BTreeMap<ServiceName, RequestCounts>,
    pub streaks: BTreeMap<ServiceName, RecentStreaks>,
    /// Only the names that have had a visitor.
    pub sites: BTreeMap<ServiceName, VisitsByHost>,
}

impl FrontCounts {
    /// Converts a front's times to the cluster's. The counts come from another account, so their size is limited too.
    pub fn convert_from_front(&mut self, host_now: WallMs, cluster_now: WallMs) {
        self.streaks.retain(|name, _| self.services.contains_key(name));
        self.streaks.values_mut().for_each(|streaks| streaks.convert_times(host_now, cluster_now));
        self.sites.retain(|name, _| self.services.contains_key(name));
        let mut count = 0;
        for sites in self.sites.values_mut() {
            sites.retain(|host, _| {
                count += 1;
                count <= MAX_COUNTED_SITES && host.len() <= MAX_HOST_BYTES
            });
            sites.values_mut().for_each(|visits| visits.convert_from_front(host_now, cluster_now));
        }
    }
}

/// Requests that have ended.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct RequestCounts {
    /// All of them, whatever their outcome.
    pub requests: u64,
    /// The application answered with a status from 500 to 599.
    pub application_failures: u64,
    /// The front answered with such a status, because it got no answer from the application.
    pub front_failures: u64,
    /// The visitor left before any answer.
    pub abandoned: u64,
    /// The responses by their time: up to 5, 10, 25, 50, 100, 250 and 500 ms, up to 1, 2.5, 5, 10 and 30 s, and longer.
    /// Each is in one bucket. WebSockets, event streams and abandoned requests are in none.
    pub buckets: [u64; 13],
    /// The sum of those times, in microseconds.
    pub time_us: u64,
}

impl RequestCounts {
    pub fn failures(&self) -> u64 {
        self.application_failures.saturating_add(self.front_failures)
    }

    /// The number of responses in the histogram.
    pub fn count_timed(&self) -> u64 {
        self.buckets.into_iter().fold(0, u64::saturating_add)
    }

    pub fn add_response_time(&mut self, micros: u64) {
        self.buckets[RESPONSE_BOUNDS_MS.partition_point(|bound| bound * 1_000 < micros)] += 1;
        self.time_us = self.time_us.saturating_add(micros);
    }

    /// Returns the lowest bound within which this share of the responses came, if there is one.
    pub fn find_percentile(&self, percent: u64) -> Option<Millis> {
        let wanted = self.count_timed().saturating_mul(percent).div_ceil(100).max(1);
        let mut seen: u64 = 0;
        for (bound, count) in RESPONSE_BOUNDS_MS.into_iter().zip(self.buckets) {
            seen = seen.saturating_add(count);
            if seen >= wanted {
                return Some(Millis(bound));
            }
        }
        None
    }

    pub fn plus(self, other: Self) -> Self {
        self.combine(other, u64::saturating_add)
    }

    /// Returns what was counted after an earlier reading. Fewer requests mean that the counting began again.
    pub fn since(self, earlier: Self) -> Self {
        if self.requests < earlier.requests { self } else { self.combine(earlier, u64::saturating_sub) }
    }

    fn combine(self, other: Self, combine: fn(u64, u64) -> u64) -> Self {
        Self {
            requests: combine(self.requests, other.requests),
            application_failures: combine(self.application_failures, other.application_failures),
            front_failures: combine(self.front_failures, other.front_failures),
            abandoned: combine(self.abandoned, other.abandoned),
            buckets: std::array::from_fn(|index| combine(self.buckets[index], other.buckets[index])),
            time_us: combine(self.time_us, other.time_us),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bucket_includes_its_bound_and_the_last_has_none() {
        let mut counts = RequestCounts::default();
        assert_eq!(counts.find_percentile(50), None);
        for micros in [0, 5_000, 5_001, u64::MAX] {
            counts.add_response_time(micros);
        }
        let bounds = [50, 75, 95].map(|percent| counts.find_percentile(percent));
        assert_eq!(bounds, [Some(Millis(5)), Some(Millis(10)), None]);
    }
}
