//! The list of past incidents, and below it the selected one with a timeline for each subject.

use quorate_model::units::Millis;
use quorate_paint::format;
use quorate_paint::surface::{indent_area, split_top};
use quorate_paint::theme::TextRole;
use quorate_view::ClusterView;
use quorate_view::incidents::{AffectedSubject, IncidentReport, TimeSpan};
use ratatui::layout::Rect;
use ratatui::text::Line;

use crate::app::App;
use crate::canvas::Canvas;
use crate::places::Place;
use crate::screens::{draw_table_pane, place};
use crate::table_model::TableId;

/// Full blocks would join the bars of neighbouring rows.
const DOWN_LEVEL: usize = 7;

pub(crate) fn draw(canvas: &mut Canvas<'_>, area: Rect, app: &App, view: &ClusterView) {
    let Some(report) = app.selected_incident() else {
        return place::draw(canvas, area, app, view, Place::Incidents);
    };
    let id = TableId::Place(Place::Incidents);
    let height = if app.is_wide { area.height } else { (app.count_rows(id) + 3).min(area.height / 2) };
    let (top, below) = split_top(area, height);
    let title = match &app.queries.incidents.missing_nodes[..] {
        [] => "INCIDENTS".to_owned(),
        missing => format!("INCIDENTS, without the records of {}", format::name_some(missing)),
    };
    draw_table_pane(canvas, top, app, &app.cell_context(view), id, &title, "");
    let glyphs = canvas.glyphs();
    let legend =
        format!("{} down  {} degraded  {} unknown", glyphs.levels[DOWN_LEVEL], glyphs.empty, glyphs.dot);
    let inner = indent_area(canvas.draw_rule(below, "TIMELINE", &legend, false), 2);
    let lines = build_lines(canvas, inner, app, report);
    canvas.draw_cut_lines(inner, &lines, 0);
}

fn build_lines(canvas: &Canvas<'_>, area: Rect, app: &App, report: &IncidentReport) -> Vec<Line<'static>> {
    let width = usize::from(area.width).max(40);
    let height = usize::from(area.height);
    let text_line = |text: &str, role: TextRole| {
        let shortened = canvas.labels.fit_prose(&format::clean(text), width);
        Line::from(canvas.styled_span(format::fit_width(&shortened, width, canvas.glyphs().cut), role))
    };
    let cause = format::wrap_text(&format::clean(&report.cause), width);
    let mut lines: Vec<Line<'static>> = cause.iter().map(|part| text_line(part, TextRole::Title)).collect();
    lines.extend(
        report.lost_writes.iter().take(height).map(|loss| text_line(&loss.describe(), TextRole::Critical)),
    );

    // The timelines leave room for the axis, for the count of the others, and for the first changes.
    let room = height.saturating_sub(lines.len() + 2 + report.changes.len().min(3)).max(2);
    let shown = &report.affected[..room.min(report.affected.len())];
    let name_width = shown.iter().map(|row| row.name().len()).max().unwrap_or(0).min(width / 3);
    let state_width = shown.iter().map(|row| row.describe_state().len()).max().unwrap_or(0);
    let cells = width.saturating_sub(name_width + state_width + 3).max(1);
    let start = app.clock.clock_time(report.span.from);
    let end = app.clock.clock_time(report.span.until);
    let end_width = cells.saturating_sub(start.len());
    lines.push(text_line(&format!("{} {start}{end:>end_width$}", " ".repeat(name_width)), TextRole::Dim));
    let time_at =
        |cell: usize| report.span.from + Millis(report.span.length().0 * cell as u64 / cells as u64);
    for row in shown {
        let label = canvas.labels.limit_names(&row.name(), name_width);
        let name = format::fit_name(&label, name_width, canvas.glyphs().cut);
        let mut spans = vec![canvas.styled_span(format!("{name:name_width$} "), TextRole::Base)];
        for cell in 0..cells {
            let (mark, role) =
                choose_mark(canvas, report, row, TimeSpan { from: time_at(cell), until: time_at(cell + 1) });
            spans.push(canvas.styled_span(mark, role));
        }
        spans.push(canvas.styled_span(format!(" {}", row.describe_state()), TextRole::Base));
        lines.push(Line::from(spans));
    }
    if shown.len() < report.affected.len() {
        lines.push(text_line(
            &format!("and {} more in the report", report.affected.len() - shown.len()),
            TextRole::Dim,
        ));
    }
    // Of the changes before the incident only the last is shown, or they would push out what was done about it.
    let earlier = report.changes.partition_point(|change| change.at < report.span.from);
    for change in report.changes.iter().skip(earlier.saturating_sub(1)).take(height) {
        lines.push(text_line(
            &format!("{}  {}", app.clock.clock_time(change.at), change.describe()),
            if change.at < report.span.from { TextRole::Dim } else { TextRole::Base },
        ));
    }
    lines
}

fn choose_mark(
    canvas: &Canvas<'_>,
    report: &IncidentReport,
    row: &AffectedSubject,
    cell: TimeSpan,
) -> (String, TextRole) {
    let glyphs = canvas.glyphs();
    let touches = |spans: &[TimeSpan]| {
        spans
            .get(spans.partition_point(|span| span.until < cell.from))
            .is_some_and(|span| span.from <= cell.until)
    };
    if touches(&row.down) || touches(&row.unanswered) {
        (glyphs.levels[DOWN_LEVEL].to_string(), TextRole::Critical)
    } else if touches(&report.unknown) || touches(&row.cut_off) {
        (glyphs.dot.to_owned(), TextRole::Dim)
    } else if touches(&row.degraded) {
        (glyphs.empty.to_owned(), TextRole::Warning)
    } else {
        (glyphs.steady.to_owned(), TextRole::Ok)
    }
}
