//! Decides whether a disk runs out of space or inodes: by its used share, and by the growth in its hourly samples.
//!
//! A fitted line would take one image pull for a trend. So each estimate here counts only growth that repeats.

use serde::{Deserialize, Serialize};

use crate::units::{Millis, WallMs};

const HOUR_MS: u64 = 3_600_000;
/// A warning begins at the first figure, and lasts while the second holds, so that it does not flap.
const HIGH_PERCENT: (u8, u8) = (90, 88);
const SOON_HOURS: (u64, u64) = (3 * 24, 5 * 24);
/// The growth that raised a warning is still assumed during a pause of this length.
const PAUSE_HOURS: u64 = 6;
const KEPT_HOURS: usize = 4 * 24;
/// After a longer time without samples, the earlier ones say nothing about the present.
const MAX_GAP_HOURS: u64 = 12;
/// A few days of samples support no forecast beyond this.
const MAX_FORECAST_HOURS: u64 = 90 * 24;

/// The bytes or the inodes of a file system. Blocks that are reserved for root count as neither used nor free.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FillLevel {
    pub used: u64,
    pub free: u64,
}

impl FillLevel {
    /// The used share, rounded up as by `df`. It is 0 if the file system reports no size.
    pub fn percent(self) -> u8 {
        let used = u128::from(self.used);
        (used * 100).div_ceil((used + u128::from(self.free)).max(1)) as u8
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FillForecast {
    /// True if the operator is warned.
    pub is_low: bool,
    /// In whole hours. `None` without a trend.
    pub full_in: Option<Millis>,
}

/// What a node remembers of the bytes or the inodes of one disk, also over a restart.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FillHistory {
    /// The used amount in each hour, oldest first.
    samples: Vec<u64>,
    /// The hour of the last sample, counted from 1970.
    hour: u64,
    is_high: bool,
    /// While growth is warned of: the last hour in which it was seen, and its amount in a day.
    warned_growth: Option<(u64, u64)>,
}

impl FillHistory {
    /// Takes a measurement into account. Only the first one of each hour becomes a sample.
    pub fn observe(&mut self, level: FillLevel, now: WallMs) -> FillForecast {
        self.add_sample(level.used, now.0 / HOUR_MS);
        self.is_high = level.percent() >= if self.is_high { HIGH_PERCENT.1 } else { HIGH_PERCENT.0 };

        // A few busy hours say nothing about the next days, so they count only if the disk would not last one.
        let surge = estimate_surge(&self.samples).filter(|daily| *daily >= level.free);
        let growth = surge.max(estimate_last_day(&self.samples)).max(estimate_daily_lows(&self.samples));
        let hours_left = |daily: u64| level.free.saturating_mul(24).checked_div(daily);
        let limit = if self.warned_growth.is_some() { SOON_HOURS.1 } else { SOON_HOURS.0 };
        let is_soon = |daily: u64| hours_left(daily).is_some_and(|hours| hours < limit);
        let paused = self
            .warned_growth
            .filter(|(hour, daily)| self.hour.abs_diff(*hour) <= PAUSE_HOURS && is_soon(*daily));
        self.warned_growth =
            growth.filter(|daily| is_soon(*daily)).map(|daily| (self.hour, daily)).or(paused);

        let hours = self.warned_growth.map(|(_, daily)| daily).or(growth).and_then(hours_left);
        FillForecast {
            is_low: self.is_high || self.warned_growth.is_some(),
            full_in: hours
                .filter(|hours| *hours <= MAX_FORECAST_HOURS)
                .map(|hours| Millis(hours.max(1) * HOUR_MS)),
        }
    }

    fn add_sample(&mut self, used: u64, hour: u64) {
        if hour.abs_diff(self.hour) > MAX_GAP_HOURS {
            self.samples.clear();
        }
        if hour > self.hour || self.samples.is_empty() {
            self.hour = hour;
            self.samples.push(used);
            let excess = self.samples.len().saturating_sub(KEPT_HOURS);
            self.samples.drain(..excess);
        }
    }
}

/// The last `count` changes between samples, smallest first. `None` if there are fewer.
fn sort_changes(samples: &[u64], count: usize) -> Option<Vec<i128>> {
    let recent = &samples[samples.len().checked_sub(count + 1)?..];
    let mut changes: Vec<i128> =
        recent.windows(2).map(|pair| i128::from(pair[1]) - i128::from(pair[0])).collect();
    changes.sort_unstable();
    Some(changes)
}

/// The daily growth at the pace that five of the last six hours have reached, as with a runaway log.
fn estimate_surge(samples: &[u64]) -> Option<u64> {
    const HOURS: usize = 6;
    let hourly = u64::try_from(sort_changes(samples, HOURS)?[1]).ok()?;
    // A disk that only returns to about an earlier peak is probably cleaned up regularly.
    let earlier_peak = *samples[..samples.len() - HOURS].iter().max()?;
    (*samples.last()? >= earlier_peak.saturating_add(hourly.saturating_mul(3)))
        .then_some(hourly.saturating_mul(24))
}

/// The net growth of the last day, in which the four busiest hours count only as much as the fifth.
fn estimate_last_day(samples: &[u64]) -> Option<u64> {
    let over = |hours: usize| {
        let changes = sort_changes(samples, hours)?;
        let cap = changes[hours - 5];
        let net: i128 = changes.into_iter().map(|change| change.min(cap)).sum();
        u64::try_from(net * 24 / hours as i128).ok()
    };
    // Two more hours include a nightly cleanup even if it is late.
    over(24).min(over(26))
}

/// The least rise of the daily low over four days. This finds growth in steps, such as dumps that nobody removes.
fn estimate_daily_lows(samples: &[u64]) -> Option<u64> {
    let days = samples.rchunks(24).rev().filter(|day| day.len() == 24);
    let lows: Vec<u64> = days.filter_map(|day| day.iter().min().copied()).collect();
    u64::try_from(sort_changes(&lows, 3)?[0]).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const SIZE: u64 = 100_000;

    /// Returns the hours at which a warning begins or ends.
    fn list_turns(hours: u64, used_at: impl Fn(u64) -> u64) -> Vec<u64> {
        let mut history = FillHistory::default();
        let mut was_low = false;
        let mut turns = Vec::new();
        for hour in 0..hours {
            let used = used_at(hour);
            let is_low =
                history.observe(FillLevel { used, free: SIZE - used }, WallMs(hour * HOUR_MS)).is_low;
            if is_low != was_low {
                turns.push(hour);
            }
            was_low = is_low;
        }
        turns
    }

    #[test]
    fn the_share_is_that_of_df() {
        let shares = [(13, 79), (0, 0), (5, 0)].map(|(used, free)| FillLevel { used, free }.percent());
        assert_eq!(shares, [15, 0, 100]);
    }

    #[test]
    fn a_disk_that_hovers_at_the_limit_warns_once() {
        let percents = [89, 90, 89, 91, 88, 87, 89];
        assert_eq!(list_turns(7, |hour| percents[hour as usize] * 1_000), [1, 5]);
    }

    #[test]
    fn steady_growth_warns_three_days_ahead() {
        assert_eq!(list_turns(160, |hour| 20_000 + hour * 500), [160 - 71]);
    }

    #[test]
    fn a_runaway_warns_after_hours_and_the_warning_outlasts_a_pause() {
        assert_eq!(list_turns(20, |hour| 10_000 + hour.min(8) * 5_000), [6, 16]);
    }

    #[test]
    fn nightly_dumps_that_stay_are_a_trend() {
        assert_eq!(list_turns(240, |hour| 10_000 + hour / 24 * 8_000), [9 * 24]);
    }

    #[test]
    fn a_pull_a_restore_and_a_sawtooth_are_no_trend() {
        for start in [1, 30, 120] {
            for length in [1, 4] {
                let used_at =
                    |hour: u64| 20_000 + hour * 5 + hour.saturating_sub(start).min(length) * 60_000 / length;
                assert!(list_turns(300, used_at).is_empty(), "{length} hours from {start}");
            }
        }
        assert!(list_turns(300, |hour| 40_000 + hour % 24 * 1_000).is_empty());
        // So steep a rise looks like a runaway until the first cleanup has been seen.
        let turns = list_turns(300, |hour| 30_000 + hour * 10 + hour % 24 * 2_000);
        assert!(turns.len() == 2 && turns[1] < 36, "{turns:?}");
    }

    #[test]
    fn minutes_of_growth_and_jumps_of_the_clock_are_no_evidence() {
        for step_ms in [60_000, 100 * HOUR_MS] {
            let mut history = FillHistory::default();
            for step in 0..17 {
                let level = FillLevel { used: step * 5_000, free: SIZE - step * 5_000 };
                assert_eq!(history.observe(level, WallMs(step * step_ms)).full_in, None);
            }
        }
    }
}
