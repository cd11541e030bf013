//! Adds up the counts of the fronts on one host, across their restarts and those of the node.
//!
//! The totals are stored together with the readings that they include. So a node that continues from any stored ledger
//! counts no request twice, and catches up with a front that has outlived it.

use std::collections::{BTreeMap, VecDeque};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::counts::{FrontCounts, MAX_COUNTED_SERVICES, MAX_COUNTED_SITES, RequestCounts};
use super::site_visits::VisitsByHost;
use super::streaks::{MAX_STREAKS, RequestStreak};
use crate::ids::ServiceName;
use crate::units::{Millis, WallMs};

/// How often a node advances its ledger.
pub const TRAFFIC_STEP: Millis = Millis(5_000);
/// Failures are reported for this long, which is longer than any pause between two recorded views.
pub const FAILURES_KEPT: Millis = Millis(120_000);
/// How many processes of fronts a ledger remembers.
pub const MAX_FRONT_RUNS: usize = 8;
const STEPS_PER_MINUTE: usize = 12;
/// A longer burst is split, so that an incident is not charged with failures from long before it.
const LONGEST_BURST: Millis = Millis(12_000);
/// This many streaks are reported at any age, so that the last answers before a power cut are known after it.
const LASTING_STREAKS: usize = 3;

pub type TrafficByService = BTreeMap<ServiceName, HostTraffic>;

/// The requests for one service that came in at one host.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct HostTraffic {
    /// Since the service's first request there.
    pub total: RequestCounts,
    pub last_minute: RequestCounts,
    /// The failures of the last two minutes, oldest first.
    pub recent_failures: Vec<FailureBurst>,
    /// When the latest requests were answered, and when they failed. Oldest first.
    pub streaks: Vec<RequestStreak>,
    /// The recent visits of each host name. `None` while the front's process is of a release before 0.14.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sites: Option<VisitsByHost>,
}

/// Failed requests that were close in time. The host numbers them, so that overlapping records of them can be joined.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct FailureBurst {
    pub from: WallMs,
    pub until: WallMs,
    /// The host's total of failures before the burst.
    pub before: u64,
    /// That total after it.
    pub after: u64,
}

impl FailureBurst {
    pub fn count(self) -> u64 {
        self.after.saturating_sub(self.before)
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TrafficLedger {
    pub services: TrafficByService,
    /// The last reading of each process, the most recent last.
    readings: Vec<FrontCounts>,
    /// What each step of the last minute has added, newest first.
    #[serde(skip)]
    steps: VecDeque<BTreeMap<ServiceName, RequestCounts>>,
}

impl TrafficLedger {
    /// Takes one step, and forgets the services that no longer exist. Returns true if the ledger has to be stored.
    pub fn advance(
        &mut self,
        readings: impl IntoIterator<Item = FrontCounts>,
        exists: impl Fn(&ServiceName) -> bool,
        now: WallMs,
    ) -> bool {
        let count_before = self.services.len();
        self.services.retain(|name, _| exists(name));
        let has_forgotten = self.services.len() < count_before;
        let mut step = BTreeMap::new();
        for reading in readings {
            self.add_to_step(reading, &mut step);
        }
        let has_changed = has_forgotten || !step.is_empty();
        step.retain(|name, _| exists(name));
        for (name, added) in &step {
            if self.services.len() < MAX_COUNTED_SERVICES || self.services.contains_key(name) {
                self.services.entry(name.clone()).or_default().add_requests(*added, now);
            }
        }
        // The first step catches up with a time of unknown length, so it says nothing of the last minute.
        if self.steps.is_empty() {
            step.clear();
        }
        self.steps.push_front(step);
        self.steps.truncate(STEPS_PER_MINUTE);
        let mut room = MAX_COUNTED_SITES;
        for (name, traffic) in &mut self.services {
            let recent = self.steps.iter().filter_map(|step| step.get(name)).copied();
            traffic.last_minute = recent.fold(RequestCounts::default(), RequestCounts::plus);
            traffic.recent_failures.retain(|burst| burst.until.0.abs_diff(now.0) <= FAILURES_KEPT.0);
            traffic.streaks = list_streaks(&self.readings, name, now);
            traffic.sites = add_up_sites(&self.readings, name, now);
            if let Some(sites) = &mut traffic.sites {
                *sites = std::mem::take(sites).into_iter().take(room).collect();
                room -= sites.len();
            }
        }
        has_changed
    }

    fn add_to_step(&mut self, reading: FrontCounts, step: &mut BTreeMap<ServiceName, RequestCounts>) {
        let position = self.readings.iter().position(|known| known.run == reading.run);
        let earlier = position.map(|position| self.readings.remove(position)).unwrap_or_default();
        for (name, counts) in &reading.services {
            let added = counts.since(earlier.services.get(name).copied().unwrap_or_default());
            if added.requests > 0 {
                let sum = step.entry(name.clone()).or_default();
                *sum = sum.plus(added);
            }
        }
        self.readings.push(reading);
        if self.readings.len() > MAX_FRONT_RUNS {
            self.readings.remove(0);
        }
    }
}

fn list_streaks(readings: &[FrontCounts], service: &ServiceName, now: WallMs) -> Vec<RequestStreak> {
    let own = readings.iter().filter_map(|reading| reading.streaks.get(service));
    let mut streaks: Vec<RequestStreak> = own.flat_map(|recent| &recent.0).copied().collect();
    streaks.sort_unstable();
    let recent = streaks.iter().filter(|streak| now.duration_since(streak.until) <= FAILURES_KEPT).count();
    streaks.split_off(streaks.len().saturating_sub(recent.clamp(LASTING_STREAKS, MAX_STREAKS)))
}

fn add_up_sites(readings: &[FrontCounts], service: &ServiceName, now: WallMs) -> Option<VisitsByHost> {
    let mut sum: Option<VisitsByHost> = None;
    for sites in readings.iter().filter_map(|reading| reading.sites.get(service)) {
        let sum = sum.get_or_insert_default();
        sites.iter().for_each(|(host, visits)| sum.entry(host.clone()).or_default().add_visits(visits));
    }
    sum.iter_mut().flat_map(VisitsByHost::values_mut).for_each(|visits| visits.drop_outdated(now));
    sum
}

impl HostTraffic {
    fn add_requests(&mut self, added: RequestCounts, now: WallMs) {
        let before = self.total.failures();
        self.total = self.total.plus(added);
        let after = self.total.failures();
        if after == before {
            return;
        }
        match self.recent_failures.last_mut() {
            Some(last) if (last.until..=last.from + LONGEST_BURST).contains(&now) => {
                last.until = now;
                last.after = after;
            }
            _ => self.recent_failures.push(FailureBurst {
                from: now - TRAFFIC_STEP,
                until: now,
                before,
                after,
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_failures(ledger: &mut TrafficLedger, run: u64, requests: u64, step: u64) -> HostTraffic {
        let web: ServiceName = "web".parse().unwrap();
        let counts = RequestCounts { requests, front_failures: requests, ..RequestCounts::default() };
        let reading =
            FrontCounts { run, services: BTreeMap::from([(web.clone(), counts)]), ..FrontCounts::default() };
        ledger.advance([reading], |_| true, WallMs(step * TRAFFIC_STEP.0));
        ledger.services[&web].clone()
    }

    #[test]
    fn restarts_of_front_and_node_count_each_request_once() {
        let mut ledger = TrafficLedger::default();
        read_failures(&mut ledger, 1, 10, 1);
        assert_eq!(read_failures(&mut ledger, 2, 30, 2).total.requests, 40);
        assert_eq!(read_failures(&mut ledger, 1, 10, 3).total.requests, 40);
        let stored = serde_json::to_string(&ledger).unwrap();
        let traffic = read_failures(&mut serde_json::from_str(&stored).unwrap(), 2, 35, 100);
        assert_eq!((traffic.total.requests, traffic.last_minute.requests), (45, 0));
    }

    #[test]
    fn recent_figures_expire_and_a_deleted_service_begins_anew() {
        let mut ledger = TrafficLedger::default();
        for step in 1..100 {
            read_failures(&mut ledger, 1, step, step);
        }
        let traffic = read_failures(&mut ledger, 1, 100, 100);
        assert_eq!((traffic.last_minute.requests, traffic.recent_failures.len()), (12, 13));
        assert!(!ledger.advance([], |_| true, WallMs(505_000)));
        assert!(ledger.advance([], |_| false, WallMs(510_000)));
        assert_eq!(read_failures(&mut ledger, 1, 103, 103).total.requests, 3);
    }
}
