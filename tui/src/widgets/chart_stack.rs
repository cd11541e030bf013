//! Draws charts one above the other on one axis of time, with releases, incidents and the cursor across all of them.

use std::ops::RangeInclusive;

use quorate_model::units::WallMs;
use quorate_paint::surface::{split_bottom, split_left, split_top};
use quorate_paint::theme::TextRole;
use quorate_paint::time_axis::TimeAxis;
use quorate_trends::TrendSpan;
use ratatui::layout::Rect;
use ratatui::style::Modifier;
use ratatui::text::{Line, Span};
use unicode_width::UnicodeWidthStr;

use crate::app::App;
use crate::canvas::{Canvas, ClickTarget};
use crate::graphs::chart_set::{ChartSet, NamedChart};
use crate::graphs::layout::ChartColumns;

/// The width of ` 1 h [24 h] 7 d ` with a space on each side and the end of the rule.
const SPANS_WIDTH: u16 = 20;
/// Charts of at least this height give up a row to stand apart.
const SPACED_HEIGHT: u16 = 5;

/// Draws a rule with a title and the spans, and returns the area below it.
pub(crate) fn draw_span_rule(canvas: &mut Canvas<'_>, area: Rect, app: &App, title: &str) -> Rect {
    if area.width < 2 * SPANS_WIDTH {
        return canvas.draw_rule(area, title, app.graphs.span().label(), false);
    }
    let (left, right) = split_left(area, area.width - SPANS_WIDTH, 1);
    canvas.draw_rule(left, title, "", false);
    let mut buttons = Vec::from(TrendSpan::ALL.map(|span| {
        let text = if span == app.graphs.span() {
            canvas.styled_span(format!("[{}]", span.label()), TextRole::Accent)
        } else {
            canvas.styled_span(format!(" {} ", span.label()), TextRole::Dim)
        };
        (Line::from(text), Some(ClickTarget::Span(span)))
    }));
    let end = format!(" {}", canvas.glyphs().horizontal.repeat(2));
    buttons.push((Line::from(canvas.styled_span(end, TextRole::Rule)), None));
    canvas.draw_buttons(right, buttons);
    split_top(area, 1).1
}

/// Divides an area among charts. The first ones get the spare rows.
pub(crate) fn split_among_charts(mut area: Rect, count: u16) -> Vec<Rect> {
    let height = area.height / count.max(1);
    let spare = area.height % count.max(1);
    let mut areas = Vec::new();
    for index in 0..count {
        let here;
        (here, area) = split_top(area, height + u16::from(index < spare));
        areas.push(split_top(here, u16::from(height >= SPACED_HEIGHT)).1);
    }
    areas
}

pub(crate) struct ChartStack<'a> {
    pub app: &'a App,
    pub set: &'a ChartSet,
    pub columns: ChartColumns,
    pub cursor: Option<WallMs>,
    /// With one row, the marks and the times share it. With two, each has its own.
    pub axis_rows: u16,
}

impl ChartStack<'_> {
    pub fn axis(&self) -> TimeAxis {
        TimeAxis { columns: self.columns.bars, ..self.set.axis }
    }

    pub fn cursor_column(&self) -> Option<u16> {
        self.axis().column_at(self.cursor?)
    }

    fn bars_of(&self, area: Rect) -> Rect {
        split_left(split_left(area, self.columns.label + self.columns.figure, 0).1, self.columns.bars, 0).0
    }

    pub fn draw(&self, canvas: &mut Canvas<'_>, area: Rect, charts: &[&NamedChart]) {
        let area = area.intersection(canvas.buf.area);
        let (upper, lower) = split_bottom(area, self.axis_rows);
        let bars = self.bars_of(upper);
        if bars.is_empty() {
            return;
        }
        let axis = self.axis();
        let glyphs = canvas.glyphs();
        let strip = |column: u16| split_left(split_left(bars, column, 0).1, 1, 0).0;
        let incidents = self.list_incident_columns();
        for column in incidents.iter().flat_map(Clone::clone) {
            canvas.restyle_area(strip(column), TextRole::LostTint);
        }
        let releases = self.set.marks.iter().filter_map(|mark| axis.column_at(mark.at));
        let lines = releases.map(|column| (column, glyphs.crack));
        let faint = canvas.style_for(TextRole::Rule);
        for (column, sign) in lines.chain(self.cursor_column().map(|column| (column, glyphs.vertical))) {
            for cell in strip(column).rows().filter(|cell| !cell.is_empty()) {
                canvas.buf[(cell.x, cell.y)].set_symbol(sign).set_style(faint);
            }
        }
        for (chart, here) in charts.iter().zip(split_among_charts(upper, charts.len() as u16)) {
            self.draw_name(canvas, here, chart);
            self.draw_scale(canvas, here, chart);
            chart.series.draw(canvas, self.bars_of(here), &axis);
        }
        if let Some(column) = self.cursor_column() {
            canvas.restyle_area(strip(column), TextRole::Selected);
        }
        for column in 0..bars.width {
            canvas.on_click(strip(column), ClickTarget::Moment(axis.start_of(axis.points_in(column).start)));
        }
        self.draw_axis(canvas, self.bars_of(lower), &incidents);
    }

    fn list_incident_columns(&self) -> Vec<RangeInclusive<u16>> {
        let axis = self.axis();
        let ranges = self.app.list_charted_incidents(self.set).into_iter().filter_map(|report| {
            let first = axis.column_at(report.span.from.max(axis.from))?;
            let last = axis.column_at(report.span.until).filter(|_| !report.ongoing);
            Some(first..=last.unwrap_or(axis.columns.saturating_sub(1)))
        });
        ranges.collect()
    }

    /// Draws the name with the value at the cursor, or else the newest.
    fn draw_name(&self, canvas: &mut Canvas<'_>, area: Rect, chart: &NamedChart) {
        let series = &chart.series;
        let value = match self.cursor_column() {
            Some(column) => series.value_in_column(&self.axis(), column),
            None => series.newest_value(),
        };
        let figure = value.map_or_else(|| "-".to_owned(), |value| series.unit.format_value(value));
        let role = value.filter(|value| *value > 0).map_or(TextRole::Dim, |value| series.role_of(value));
        let (label, rest) = split_left(area, self.columns.label, 0);
        let row = area.height / 2;
        canvas.draw_text(label, row, &format!("  {}", chart.label), TextRole::Base);
        let width = usize::from(self.columns.figure - 2);
        let style = canvas.style_for(role).add_modifier(Modifier::BOLD);
        canvas.draw_line(rest, row, &Line::from(Span::styled(format!("{figure:>width$}"), style)));
        if series.values.iter().all(|value| *value == Some(0)) {
            canvas.draw_text(self.bars_of(area), row, "none in this span", TextRole::Dim);
        }
    }

    /// Draws the scale right of the bars, where it cannot be taken for the current value.
    fn draw_scale(&self, canvas: &mut Canvas<'_>, area: Rect, chart: &NamedChart) {
        let series = &chart.series;
        let glyphs = canvas.glyphs();
        let ChartColumns { label, figure, bars, scale } = self.columns;
        let area = split_left(split_left(area, label + figure + bars, 0).1, scale, 0).0;
        for row in 0..area.height {
            let value = match row {
                _ if label == 0 => None,
                0 => Some(series.top),
                _ => (area.height >= 5 && row == area.height / 2).then_some(series.top / 2),
            };
            let edge = match value {
                Some(_) if row == 0 => glyphs.corners[0],
                Some(_) => glyphs.tick,
                None => glyphs.vertical,
            };
            let mut spans = vec![canvas.styled_span(edge, TextRole::Rule)];
            let text = value.map(|value| format!(" {}", series.unit.format_value(value)));
            spans.extend(text.map(|text| canvas.styled_span(text, TextRole::Dim)));
            canvas.draw_line(area, row, &Line::from(spans));
        }
    }

    fn draw_axis(&self, canvas: &mut Canvas<'_>, area: Rect, incidents: &[RangeInclusive<u16>]) {
        let axis = self.axis();
        let glyphs = canvas.glyphs();
        let mut row = AxisRow::new(split_top(area, 1).0);
        if area.height > 1 {
            let line = glyphs.horizontal.repeat(usize::from(area.width)) + glyphs.corners[3];
            let with_corner = Rect { width: area.width + 1, ..area };
            canvas.draw_text(with_corner, 0, &line, TextRole::Rule);
        }
        // The newest release gets its number first. One that has no room keeps its sign.
        for mark in self.set.marks.iter().rev() {
            let Some(column) = axis.column_at(mark.at) else { continue };
            let (label, role) = self.set.label_mark(mark, glyphs);
            let (sign, name) = label.split_at(label.chars().next().map_or(0, char::len_utf8));
            let placed = row
                .place(canvas, column, &label, role)
                .or_else(|| {
                    row.place(
                        canvas,
                        column.checked_sub(name.width() as u16)?,
                        &format!("{name}{sign}"),
                        role,
                    )
                })
                .or_else(|| row.place(canvas, column, sign, role));
            if let Some(placed) = placed {
                canvas.on_click(placed, ClickTarget::Moment(mark.at));
            }
        }
        for columns in incidents {
            // A release often starts an incident, whose sign then follows the release's label.
            for column in *columns.start()..columns.start() + 6 {
                if row.place(canvas, column, glyphs.warning, TextRole::Critical).is_some() {
                    break;
                }
            }
            for column in columns.clone() {
                row.place(canvas, column, glyphs.steady, TextRole::Critical);
            }
        }
        if area.height > 1 {
            row = AxisRow::new(split_top(area, 1).1);
        }
        let clock = &self.app.clock;
        let mut labels = axis.list_labels(clock);
        labels.retain(|(column, text)| usize::from(*column) + text.width() < usize::from(area.width));
        // A single round time does not tell how long the axis is, so its ends are named instead.
        if labels.len() < 2 {
            let is_long = axis.end().duration_since(axis.from).0 > TrendSpan::Day.length().0 / 2;
            let [first, last] = [axis.from, axis.start_of(axis.points.saturating_sub(1))]
                .map(|at| if is_long { clock.day_name(at) } else { clock.hour_minute(at) });
            labels = vec![(0, first), (area.width.saturating_sub(last.width() as u16 + 1), last)];
        }
        for (column, text) in labels {
            let lead = if column == 0 { "" } else { " " };
            row.place(canvas, column.saturating_sub(1), &format!("{lead}{text} "), TextRole::Dim);
        }
    }
}

/// A row in which no label covers an earlier one.
struct AxisRow {
    area: Rect,
    is_taken: Vec<bool>,
}

impl AxisRow {
    fn new(area: Rect) -> AxisRow {
        AxisRow { area, is_taken: vec![false; usize::from(area.width)] }
    }

    /// Draws a label if its columns are free, and returns them.
    fn place(&mut self, canvas: &mut Canvas<'_>, column: u16, text: &str, role: TextRole) -> Option<Rect> {
        let cells = self.is_taken.get_mut(usize::from(column)..usize::from(column) + text.width())?;
        if cells.contains(&true) {
            return None;
        }
        cells.fill(true);
        let area = Rect { x: self.area.x + column, width: text.width() as u16, ..self.area };
        canvas.fill_area(area, TextRole::Base);
        canvas.draw_text(area, 0, text, role);
        Some(area)
    }
}
