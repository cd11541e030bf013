//! Decides which backups stay.
//!
//! No rule reads the current time. Each counts back from the newest good backup, and counts only the hours, days, weeks
//! and months that have a backup. So a long failure erodes nothing, neither while it lasts nor when it ends. The backups
//! come in the order in which they were made, not in that of their dates, so a wrong date costs at most one period of
//! each length, and ages like any other.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::units::{DAY, Millis, WallMs};

/// How many of the newest backups stay, unless `keep` names another number.
pub const DEFAULT_KEEP: u32 = 14;
/// For how many days, weeks and months a backup stays if a file has no `keep` key.
pub const DEFAULT_CALENDAR: BackupCalendar = BackupCalendar { daily: 14, weekly: 8, monthly: 6 };
const DEFAULT_HOURS: u32 = 24;
/// Those hours lie within so many days, or a daily schedule would keep a backup of 24 days for them.
const DAYS_WITH_HOURS: u32 = 3;

/// Data that have shrunk by more than this factor were probably lost.
const SUSPECT_SHRINKAGE: u64 = 100;
/// A fall in size is sharp if it takes a tenth of the data, and at least this much. Tiny folders vary too widely.
const LEAST_FALL_BYTES: u64 = 4096;
/// How long an operator has to notice that a sharp fall was a loss.
const FALL_KEPT: Millis = Millis(30 * DAY.0);
/// Limits the extra backups of a folder that shrinks regularly.
const MAX_KEPT_FALLS: usize = 3;

/// For how many days, weeks and months a backup stays, besides the newest ones.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct BackupCalendar {
    pub daily: u32,
    pub weekly: u32,
    pub monthly: u32,
}

impl BackupCalendar {
    /// The calendar that keeps what either of the two keeps.
    #[must_use]
    pub fn join(self, other: Self) -> Self {
        Self {
            daily: self.daily.max(other.daily),
            weekly: self.weekly.max(other.weekly),
            monthly: self.monthly.max(other.monthly),
        }
    }

    fn list_counts(self) -> [(Period, u32); 3] {
        [(Period::Day, self.daily), (Period::Week, self.weekly), (Period::Month, self.monthly)]
    }
}

#[derive(Clone, Copy)]
enum Period {
    Hour,
    Day,
    Week,
    Month,
}

/// The indexes of the first and the last backup of a period.
struct PeriodEnds {
    first: usize,
    last: usize,
}

impl Period {
    /// A number that all times of one period share, in UTC.
    fn identify(self, at: WallMs) -> u64 {
        let day = at.0 / DAY.0;
        match self {
            Self::Hour => at.0 / 3_600_000,
            Self::Day => day,
            // Day 0 was a Thursday, and a week begins on Monday.
            Self::Week => (day + 3) / 7,
            Self::Month => {
                let time =
                    jiff::Timestamp::from_millisecond(at.0.cast_signed()).unwrap_or(jiff::Timestamp::MAX);
                day + 31 - u64::from(jiff::tz::Offset::UTC.to_datetime(time).day().unsigned_abs())
            }
        }
    }

    /// The newest `count` periods that have a backup. `dated` has the index and the time of each backup, newest first.
    fn list_newest(self, count: u32, dated: &[(usize, WallMs)]) -> Vec<PeriodEnds> {
        let mut periods: BTreeMap<u64, PeriodEnds> = BTreeMap::new();
        for &(index, at) in dated {
            let period = self.identify(at);
            if let Some(ends) = periods.get_mut(&period) {
                ends.first = index;
            } else if periods.len() < count as usize {
                periods.insert(period, PeriodEnds { first: index, last: index });
            }
        }
        periods.into_values().collect()
    }
}

/// What retention needs to know of a backup that has passed its check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GoodBackup {
    pub at: WallMs,
    pub bytes: u64,
}

/// The rule by which backups stay.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Retention {
    /// The default: the newest backups, and the first one of each recent hour, day, week and month. No later backup can
    /// displace the first of its period, so a burst of backups after a mistake keeps the one from before it.
    ByTime,
    /// What the `keep` keys ask for: the newest backups, and the last one of each period of the calendar.
    ByKeys { newest: u32, calendar: BackupCalendar },
}

impl Retention {
    /// The indexes of the backups that stay, by this rule or as an exemption. `backups` has the newest first.
    pub fn select(self, backups: &[GoodBackup]) -> BTreeSet<usize> {
        let mut kept = self.select_by_dates(&Vec::from_iter(backups.iter().map(|backup| backup.at)));
        // Backups of a folder that was wiped must not push out the last one that has the data.
        let full_bytes = backups.first().map_or(0, |newest| newest.bytes).saturating_mul(SUSPECT_SHRINKAGE);
        kept.extend(backups.iter().position(|backup| backup.bytes > full_bytes));
        kept.extend(select_around_falls(backups));
        kept
    }

    /// Like [`Self::select`], without the exemptions. The newest backup always stays.
    pub fn select_by_dates(self, times: &[WallMs]) -> BTreeSet<usize> {
        let mut dated = Vec::from_iter(times.iter().copied().enumerate());
        let mut kept = BTreeSet::new();
        match self {
            Self::ByKeys { newest, calendar } => {
                kept.extend(0..times.len().min(newest.max(1) as usize));
                for (period, count) in calendar.list_counts() {
                    kept.extend(period.list_newest(count, &dated).iter().map(|ends| ends.last));
                }
            }
            Self::ByTime => {
                kept.extend(0..times.len().min(DEFAULT_KEEP as usize));
                dated.retain(|(index, _)| !is_out_of_line(times, *index));
                for (period, count) in DEFAULT_CALENDAR.list_counts() {
                    kept.extend(period.list_newest(count, &dated).iter().map(|ends| ends.first));
                }
                let days = Period::Day.list_newest(DAYS_WITH_HOURS, &dated);
                dated.retain(|(index, _)| days.iter().any(|day| *index <= day.first));
                kept.extend(Period::Hour.list_newest(DEFAULT_HOURS, &dated).iter().map(|ends| ends.first));
            }
        }
        kept
    }
}

/// True if the two neighbours of this backup are dated in order, and its own date does not lie between theirs.
fn is_out_of_line(times: &[WallMs], index: usize) -> bool {
    let newer = index.checked_sub(1).and_then(|newer| times.get(newer));
    let neighbours = times.get(index + 1).zip(newer);
    neighbours.is_some_and(|(older, newer)| older <= newer && !(*older..=*newer).contains(&times[index]))
}

/// The indexes of the backups on both sides of the largest recent falls in size.
///
/// The backup before a fall may be the last with the data. The one after it is the only record of the fall and its time,
/// because the folder may grow again.
fn select_around_falls(backups: &[GoodBackup]) -> BTreeSet<usize> {
    let [newest, previous, ..] = backups else { return BTreeSet::new() };
    // One backup alone does not prove that so much time has passed.
    let present = if newest.at.duration_since(previous.at) > FALL_KEPT { previous.at } else { newest.at };
    let mut falls = Vec::new();
    for (index, (after, before)) in backups.iter().zip(&backups[1..]).enumerate() {
        let lost = before.bytes.saturating_sub(after.bytes);
        // Either backup may have a wrong date.
        let fell_at = [after.at, before.at].into_iter().filter(|at| *at <= present).max();
        let is_recent = index == 0 || fell_at.is_none_or(|at| present.duration_since(at) <= FALL_KEPT);
        if lost >= LEAST_FALL_BYTES.max(before.bytes / 10) && is_recent {
            falls.push((Reverse(lost), index));
        }
    }
    falls.sort_unstable();
    falls.into_iter().take(MAX_KEPT_FALLS).flat_map(|(_, index)| [index, index + 1]).collect()
}

#[cfg(test)]
mod tests;
