//! When the requests for a service succeeded at one front, and when they failed. Downtime is dated by these times.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::site_visits::convert_time;
use crate::units::{Millis, WallMs};

/// The streaks travel in each heartbeat, so a host keeps no more than this for a service.
pub const MAX_STREAKS: usize = 16;
/// A service counts as available between two answers that are this close.
const ANSWERS_WITHIN: Millis = Millis(5_000);
/// After a longer silence, the front may have been sending its visitors to another host.
const FAILURES_WITHIN: Millis = Millis(15_000);
/// Failures that an answer follows this soon are errors of single requests.
const SHORTEST_FAILURE: Millis = Millis(1_000);

/// Consecutive requests that were all answered, or that all failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct RequestStreak {
    pub from: WallMs,
    pub until: WallMs,
    /// The number of failed requests, which is zero in a streak of answers.
    pub failed: u32,
}

/// The newest streaks of one service, oldest first.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecentStreaks(pub Vec<RequestStreak>);

impl RecentStreaks {
    pub fn add_answer(&mut self, now: WallMs) {
        self.0.pop_if(|last| last.failed > 0 && now.duration_since(last.from) < SHORTEST_FAILURE);
        match self.0.last_mut() {
            Some(last) if last.failed == 0 && (last.until..=last.until + ANSWERS_WITHIN).contains(&now) => {
                last.until = now;
            }
            _ => self.begin(RequestStreak { from: now, until: now, failed: 0 }),
        }
    }

    /// The failure dates from the request's arrival, unless another request has been answered since then.
    pub fn add_failure(&mut self, waited: Millis, now: WallMs) {
        let from = (now - waited).max(self.0.last().map_or(WallMs(0), |last| last.until)).min(now);
        match self.0.last_mut() {
            Some(last) if last.failed > 0 && (last.until..=last.until + FAILURES_WITHIN).contains(&from) => {
                last.until = now;
                last.failed = last.failed.saturating_add(1);
            }
            _ => self.begin(RequestStreak { from, until: now, failed: 1 }),
        }
    }

    fn begin(&mut self, streak: RequestStreak) {
        if self.0.len() >= MAX_STREAKS {
            self.0.remove(0);
        }
        self.0.push(streak);
    }

    /// Converts a front's times to the cluster's, and drops what no front can have seen.
    pub(super) fn convert_times(&mut self, host_now: WallMs, cluster_now: WallMs) {
        self.0.truncate(MAX_STREAKS);
        self.0.retain(|streak| streak.from <= streak.until && streak.until <= host_now);
        for time in self.0.iter_mut().flat_map(|streak| [&mut streak.from, &mut streak.until]) {
            *time = convert_time(*time, host_now, cluster_now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lone_error_breaks_no_streak_and_a_failure_dates_from_its_arrival() {
        let mut streaks = RecentStreaks::default();
        streaks.add_answer(WallMs(60_000));
        streaks.add_failure(Millis(30_000), WallMs(60_100));
        streaks.add_answer(WallMs(60_200));
        streaks.add_failure(Millis(4_000), WallMs(65_000));
        streaks.add_failure(Millis(0), WallMs(66_000));
        streaks.add_answer(WallMs(99_000));
        streaks.convert_times(WallMs(70_000), WallMs(10_001));
        let found = Vec::from_iter(streaks.0.iter().map(|it| (it.from.0, it.until.0, it.failed)));
        assert_eq!(found, [(0, 200, 0), (1_000, 6_000, 2)]);
    }
}
