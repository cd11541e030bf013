//! Maps the points of a series to the columns of a chart, and finds the round times at which the axis has labels.

use std::ops::Range;

use quorate_model::units::WallMs;

use crate::clock::LocalClock;

const MINUTE_MS: u64 = 60_000;
const DAY_MS: u64 = 86_400_000;
/// The possible distances between two labels, in minutes.
const LABEL_STEPS: [u64; 14] = [1, 2, 5, 10, 15, 30, 60, 120, 180, 360, 720, 1_440, 2_880, 5_760];
const MIN_LABEL_COLUMNS: u64 = 8;
const MAX_LABELS: u64 = 12;

/// The points always fill all columns, however many there are of either.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TimeAxis {
    pub from: WallMs,
    pub step_ms: u64,
    pub points: usize,
    pub columns: u16,
}

impl TimeAxis {
    pub fn start_of(&self, point: usize) -> WallMs {
        WallMs(self.from.0.saturating_add(self.step_ms.saturating_mul(point as u64)))
    }

    pub fn end(&self) -> WallMs {
        self.start_of(self.points)
    }

    pub fn point_at(&self, at: WallMs) -> Option<usize> {
        let point = at.0.checked_sub(self.from.0)?.checked_div(self.step_ms)? as usize;
        (point < self.points).then_some(point)
    }

    /// The points that a column shows, which are at least one.
    pub fn points_in(&self, column: u16) -> Range<usize> {
        let edge = |index: usize| index * self.points / usize::from(self.columns.max(1));
        let first = edge(usize::from(column));
        first..edge(usize::from(column) + 1).max(first + 1)
    }

    /// The column of a time, which is always one that shows the point of that time.
    pub fn column_at(&self, at: WallMs) -> Option<u16> {
        let point = self.point_at(at)? as u64;
        let columns = u64::from(self.columns);
        let points = self.points as u64;
        let first = (point * columns).div_ceil(points);
        let last = ((point + 1) * columns).checked_sub(1)? / points;
        let exact = (at.0 - self.from.0).saturating_mul(columns) / self.step_ms / points;
        Some(exact.clamp(first.min(last), last) as u16)
    }

    /// Lists the round times of the operator's zone with their columns. Midnight has the name of its day.
    pub fn list_labels(&self, clock: &LocalClock) -> Vec<(u16, String)> {
        let length = self.end().0 - self.from.0;
        let most = (u64::from(self.columns) / MIN_LABEL_COLUMNS).min(MAX_LABELS);
        let mut steps = LABEL_STEPS.into_iter().map(|minutes| minutes * MINUTE_MS);
        let Some(step) = steps.find(|step| step * most >= length) else { return Vec::new() };
        let offset = clock.offset_ms(self.from);
        let first = self.from.0.saturating_add_signed(offset).div_ceil(step);
        let labels = (first..=first + most).filter_map(|count| {
            let local = count.checked_mul(step)?;
            // Daylight saving time may begin or end within the axis.
            let estimate = WallMs(local.checked_add_signed(-offset)?);
            let at = WallMs(local.checked_add_signed(-clock.offset_ms(estimate))?);
            let text = if local.is_multiple_of(DAY_MS) { clock.day_name(at) } else { clock.hour_minute(at) };
            Some((self.column_at(at)?, text))
        });
        labels.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_column_of_a_time_shows_the_point_of_that_time() {
        for (points, columns) in [(1, 60), (7, 60), (60, 60), (60, 61), (288, 61), (336, 1)] {
            let axis = TimeAxis { from: WallMs(MINUTE_MS), step_ms: MINUTE_MS, points, columns };
            for point in 0..points {
                let column = axis.column_at(axis.start_of(point)).unwrap();
                assert!(column < columns && axis.points_in(column).contains(&point), "{axis:?} {point}");
            }
            assert_eq!(axis.column_at(axis.end()), None);
        }
    }

    #[test]
    fn labels_are_round_in_the_zone_of_the_operator() {
        let axis = TimeAxis { from: WallMs(0), step_ms: 5 * MINUTE_MS, points: 288, columns: 48 };
        let labels = axis.list_labels(&LocalClock::from_name("Asia/Kolkata").unwrap());
        let expected = [(1, "06:00"), (13, "12:00"), (25, "18:00"), (37, "Fri 2")];
        assert_eq!(labels, expected.map(|(column, text)| (column, text.to_owned())));
    }
}
