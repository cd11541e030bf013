//! The moment that a backup or a copy shows, and which backup a restore to a time gets.
//!
//! A freeze shows an instant. A base backup of PostgreSQL or a snapshot command shows some moment while it ran, and
//! nobody knows which. So a moment is a span: a restore to a time chooses by its end, and a loss counts from its start.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::job::format_utc;
use crate::units::{Millis, WallMs};

const SECOND: u64 = 1_000;
/// Rounding both ends to whole seconds may stretch an instant to this length.
const LONGEST_INSTANT: Millis = Millis(2 * SECOND);
/// Data that are dated further ahead were dated by a wrong clock.
pub const MAX_CLOCK_ERROR: Millis = Millis(10 * 60_000);

/// The span in which some data were read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DataMoment {
    /// The data have every write that was made before this time.
    pub from: WallMs,
    /// The data have no write that was made after this time.
    pub until: WallMs,
}

impl DataMoment {
    /// The span never ends before it begins, even if the clock was set back in between.
    pub fn between(from: WallMs, until: WallMs) -> Self {
        Self { from, until: until.max(from) }
    }

    /// The time by which people name these data: the first whole second for which a restore gets them.
    pub fn round_end(self) -> WallMs {
        WallMs(self.until.0.div_ceil(SECOND).saturating_mul(SECOND))
    }

    /// The time since which writes may be missing, in whole seconds.
    pub fn round_start(self) -> WallMs {
        WallMs(self.from.0 / SECOND * SECOND)
    }

    /// True if the span is too long to be named by one time.
    pub fn is_long(self) -> bool {
        self.round_end().duration_since(self.round_start()) > LONGEST_INSTANT
    }

    /// Such as `2027-01-31T02:30:01Z`, or `2027-01-31T02:30:00Z to 2027-01-31T02:41:07Z`.
    pub fn describe(self) -> String {
        let end = format_utc(self.round_end());
        if self.is_long() { format!("{} to {end}", format_utc(self.round_start())) } else { end }
    }
}

/// The indexes of the backups that certainly have no write after `time`. A restore to that time gets the first.
/// `moments` is in the order in which the backups were made, newest first.
pub fn select_until(moments: &[DataMoment], time: WallMs, now: WallMs) -> Vec<usize> {
    let mut selected = select_well_dated(moments, now);
    selected.retain(|index| moments[*index].until <= time);
    selected
}

/// The longest series of backups whose dates agree with their order. The others were dated by a wrong clock. Of two
/// backups that contradict each other, the one with the later date counts, because it cannot hide a later write.
fn select_well_dated(moments: &[DataMoment], now: WallMs) -> Vec<usize> {
    // The length of the longest series that begins at each index, and the index at which that series continues.
    let mut series: Vec<(usize, Option<usize>)> = vec![(0, None); moments.len()];
    let find_best = |series: &[(usize, Option<usize>)], first: usize, latest: WallMs| {
        let fitting = (first..moments.len()).filter(|index| moments[*index].from <= latest);
        fitting.max_by_key(|index| (series[*index].0, moments[*index].from))
    };
    for index in (0..moments.len()).rev() {
        let next = find_best(&series, index + 1, moments[index].from);
        series[index] = (next.map_or(0, |next| series[next].0) + 1, next);
    }
    let newest = find_best(&series, 0, now + MAX_CLOCK_ERROR);
    std::iter::successors(newest, |index| series[*index].1).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 3_600_000;

    /// Each backup has its first and its last hour, and the newest comes first. It is hour 100.
    fn choose(spans: &[(u64, u64)], hour: u64) -> Option<usize> {
        let read =
            |(from, until): &(u64, u64)| DataMoment::between(WallMs(from * HOUR), WallMs(until * HOUR));
        let moments = Vec::from_iter(spans.iter().map(read));
        select_until(&moments, WallMs(hour * HOUR), WallMs(100 * HOUR)).first().copied()
    }

    #[test]
    fn a_restore_to_a_time_within_a_backup_gets_the_backup_before() {
        let chosen = [9, 10, 20, 24, 25].map(|hour| choose(&[(20, 25), (10, 10)], hour));
        assert_eq!(chosen, [None, Some(1), Some(1), Some(1), Some(0)]);
    }

    #[test]
    fn a_backup_with_a_wrong_date_is_not_chosen_and_hides_no_other() {
        for wrong in [1, 9_000] {
            let spans = [(40, 40), (wrong, wrong), (20, 20), (10, 10)];
            assert_eq!([5, 25, 45].map(|hour| choose(&spans, hour)), [None, Some(2), Some(0)], "{wrong}");
            assert_eq!(choose(&spans[1..3], 25), Some(1), "{wrong}");
        }
        assert_eq!(choose(&[(40, 40), (9_002, 9_002), (9_001, 9_001), (10, 10)], 45), Some(0));
    }

    #[test]
    fn the_wording_of_a_moment_ends_with_a_time_that_chooses_it() {
        let describe = |from, until| DataMoment::between(WallMs(from), WallMs(until)).describe();
        assert_eq!(describe(1_900, 2_100), "1970-01-01T00:00:03Z");
        assert_eq!(describe(1_900, 17_000), "1970-01-01T00:00:01Z to 1970-01-01T00:00:17Z");
    }
}
