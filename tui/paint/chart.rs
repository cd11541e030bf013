//! Draws a measure over time as bars, and gives it a round scale. A column shows the highest of its points, so a spike
//! is visible at every width. Zero has no bar, and a time without a record is dotted.

use ratatui::layout::Rect;

use crate::graph::{find_highest, share_role};
use crate::ink::CellInk;
use crate::surface::Surface;
use crate::theme::{FADED_DEPTH, TextRole};
use crate::time_axis::TimeAxis;

/// 100 % in the units `Share` and `Usage`.
pub const WHOLE_SHARE: u64 = 100_000;
/// A value that is nearly zero is as faint as a bar is at so many eighths below its edge.
const TRACE_DEPTH: usize = 12;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChartUnit {
    /// Events in 1,000 seconds.
    Rate,
    Milliseconds,
    /// Thousandths of a percent.
    Share,
    /// Thousandths of a percent of something that can run out.
    Usage,
    /// Thousandths of a core.
    Cores,
    Mebibytes,
}

impl ChartUnit {
    /// Such as `34/s`, `480 ms` or `0.12%`.
    pub fn format_value(self, value: u64) -> String {
        match self {
            Self::Rate if value >= 10_000_000 => format!("{}k/s", format_thousandths(value / 1_000)),
            Self::Rate => format!("{}/s", format_thousandths(value)),
            Self::Milliseconds if value < 1_000 => format!("{value} ms"),
            Self::Milliseconds => format!("{} s", format_thousandths(value)),
            Self::Share => format!("{}%", format_thousandths(value)),
            // It is rounded up, as on the board and by `df`.
            Self::Usage => format!("{}%", value.div_ceil(1_000)),
            Self::Cores => format_thousandths(value),
            Self::Mebibytes if value < 1_024 => format!("{value}M"),
            Self::Mebibytes => format!("{}G", format_thousandths(value.saturating_mul(1_000) / 1_024)),
        }
    }

    /// Returns a round top for a scale, whose half is round too. Each unit has a least top, so that noise stays flat.
    pub fn round_top(self, peak: u64) -> u64 {
        let least = match self {
            Self::Rate | Self::Cores => 100,
            Self::Milliseconds => 10,
            Self::Share => WHOLE_SHARE / 100,
            Self::Usage => WHOLE_SHARE / 10,
            Self::Mebibytes => {
                // Memory is nearly constant, and would be a solid block without room above it.
                let wanted = peak.saturating_add(peak / 4).max(16);
                return wanted.checked_next_power_of_two().unwrap_or(wanted);
            }
        };
        let mut tops = (0..18).flat_map(|power| [2, 3, 4, 6, 8, 10].map(|step| step * 10_u64.pow(power)));
        tops.find(|top| *top >= peak.max(least)).unwrap_or(peak)
    }
}

/// Formats with about two significant digits, and without trailing zeros.
fn format_thousandths(value: u64) -> String {
    let number = value as f64 / 1_000.0;
    let decimals: usize = match value {
        0..10 => 3,
        10..1_000 => 2,
        1_000..10_000 => 1,
        _ => return format!("{number:.0}"),
    };
    format!("{number:.decimals$}").trim_end_matches('0').trim_end_matches('.').to_owned()
}

#[derive(Debug, Clone)]
pub struct BarSeries {
    pub unit: ChartUnit,
    pub colour: TextRole,
    /// One for each point of the axis.
    pub values: Vec<Option<u64>>,
    /// The value at the top of the scale.
    pub top: u64,
}

impl BarSeries {
    pub fn new(unit: ChartUnit, colour: TextRole, values: Vec<Option<u64>>) -> BarSeries {
        let top = unit.round_top(find_highest(&values).unwrap_or(0));
        BarSeries { unit, colour, values, top }
    }

    pub fn value_in_column(&self, axis: &TimeAxis, column: u16) -> Option<u64> {
        find_highest(self.values.get(axis.points_in(column))?)
    }

    /// The last point may have only just begun, so the one before it also counts as current.
    pub fn newest_value(&self) -> Option<u64> {
        self.values.iter().rev().take(2).find_map(|value| *value)
    }

    /// The role of a value: the measure's own colour, unless something is running out.
    pub fn role_of(&self, value: u64) -> TextRole {
        match share_role(value.div_ceil(1_000)) {
            role if self.unit == ChartUnit::Usage && role != TextRole::Base => role,
            _ => self.colour,
        }
    }

    /// Draws the bars. The cells above them keep their content.
    pub fn draw<T>(&self, canvas: &mut Surface<'_, T>, area: Rect, axis: &TimeAxis) {
        let area = area.intersection(canvas.buf.area);
        if area.is_empty() {
            return;
        }
        let glyphs = canvas.glyphs();
        let faint = canvas.style_for(TextRole::Rule);
        let top = self.top.max(1);
        // The scale ends at its tick in the middle of the top row, so no bar touches the chart above it.
        let tallest = (8 * u64::from(area.height) - 4).max(6);
        let theme = canvas.theme;
        let stride = usize::from(canvas.buf.area.width);
        let corner = canvas.buf.index_of(area.x, area.bottom() - 1);
        let cells = canvas.buf.content.as_mut_slice();
        // A chart has many cells and few shades, so each shade is blended once.
        let mut shades = [[None; FADED_DEPTH + 1]; 3];
        for column in 0..area.width {
            let base = corner + usize::from(column);
            match self.value_in_column(axis, column) {
                None => {
                    cells[base].set_symbol(glyphs.dot).set_style(faint);
                }
                Some(value) => {
                    let scaled = value.min(top).saturating_mul(tallest);
                    let eighths = scaled.div_ceil(top) as usize;
                    // The lowest bar overstates a value that is nearly zero, so there it is faint.
                    let is_trace = scaled < top / 4;
                    let role = self.role_of(value);
                    let shades = match role {
                        TextRole::Warning => &mut shades[1],
                        TextRole::Critical => &mut shades[2],
                        _ => &mut shades[0],
                    };
                    for row in 0..eighths.div_ceil(8) {
                        let left = eighths - 8 * row;
                        let depth = if is_trace { TRACE_DEPTH } else { left.min(FADED_DEPTH) };
                        let ink: &CellInk = shades[depth].get_or_insert_with(|| {
                            CellInk::new(theme.fade_bar(theme.chart_style(role), depth))
                        });
                        ink.apply(cells[base - row * stride].set_char(glyphs.levels[left.min(8)]));
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_model::units::WallMs;
    use ratatui::buffer::Buffer;

    use super::*;
    use crate::labels::ClusterNames;
    use crate::theme::{ColorDepth, Theme};

    fn draw_row(values: Vec<Option<u64>>, columns: u16) -> String {
        let theme = Theme::find_built_in("dark", ColorDepth::TrueColor, true).unwrap();
        let names = ClusterNames::default();
        let area = Rect::new(0, 0, columns, 1);
        let mut buffer = Buffer::empty(area);
        let axis = TimeAxis { from: WallMs(0), step_ms: 60_000, points: values.len(), columns };
        let series = BarSeries::new(ChartUnit::Milliseconds, TextRole::Ok, values);
        series.draw(&mut Surface::<()>::new(&mut buffer, &theme, &names), area, &axis);
        buffer.content.iter().map(|cell| cell.symbol()).collect()
    }

    #[test]
    fn a_spike_keeps_its_height_at_every_width() {
        for columns in 1..40 {
            let values = (0..288).map(|at| Some(if at == 101 { 800 } else { 1 })).collect();
            assert_eq!(draw_row(values, columns).matches('▆').count(), 1, "{columns}");
        }
    }

    #[test]
    fn few_points_fill_the_width_and_a_gap_is_not_zero() {
        assert_eq!(draw_row(vec![Some(0), None, Some(40), Some(80)], 8), "  ··▃▃▆▆");
    }

    #[test]
    fn scales_are_round_and_have_units() {
        let top = |unit: ChartUnit, peak| unit.format_value(unit.round_top(peak));
        assert_eq!(top(ChartUnit::Rate, 34_200), "40/s");
        assert_eq!(top(ChartUnit::Milliseconds, 1_480), "2 s");
        assert_eq!(top(ChartUnit::Mebibytes, 610), "1G");
        assert_eq!(top(ChartUnit::Share, 0), "1%");
        assert_eq!(ChartUnit::Usage.format_value(25_300), "26%");
        assert_eq!([0, 3, 120, 9_999].map(format_thousandths), ["0", "0.003", "0.12", "10"]);
    }
}
