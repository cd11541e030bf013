//! The graphs screen: the charts of a project, a service or a host with the releases of their span, or all hosts side
//! by side. One line says what was going on at the cursor.

use quorate_model::units::WallMs;
use quorate_paint::chart::ChartUnit;
use quorate_paint::format;
use quorate_paint::surface::{split_bottom, split_left, split_top};
use quorate_paint::theme::TextRole;
use quorate_trends::{TrendMark, TrendMarkKind};
use quorate_view::ClusterView;
use ratatui::layout::Rect;
use ratatui::text::Line;

use crate::app::App;
use crate::canvas::{Canvas, ClickTarget};
use crate::graphs::chart_set::{ChartSet, GraphSubject, count_traffic, has_failed, share_of};
use crate::graphs::layout::{ChartColumns, measure_host_names};
use crate::graphs::release_effects::{PeriodFigures, ReleaseEffect, list_effects};
use crate::widgets::chart_stack::{ChartStack, draw_span_rule, split_among_charts};

const AXIS_ROWS: u16 = 2;
/// The height below the readout from which the releases are listed.
const RELEASES_MIN_HEIGHT: u16 = 12;
/// The width from which a release has its memory beside its response time and errors.
const MEMORY_MIN_WIDTH: u16 = 110;

pub(crate) fn draw(canvas: &mut Canvas<'_>, area: Rect, app: &App, view: &ClusterView) {
    let shown = app.shown_charts();
    let totals = shown.and_then(describe_totals).map(|text| format!(": {text}")).unwrap_or_default();
    let body = draw_span_rule(canvas, area, app, &format!("{}{totals}", app.graphs.page.name()));
    let Some(set) = shown.filter(|set| !set.charts.is_empty()) else {
        let text = match (&app.graphs.error, shown) {
            (Some(why), _) => format!("The graphs could not be read: {}", format::clean(why)),
            (None, Some(_)) => "Nothing was recorded in this span.".to_owned(),
            (None, None) => "The graphs are being read.".to_owned(),
        };
        for (row, line) in
            (0..body.height).zip(format::wrap_text(&text, usize::from(body.width.saturating_sub(3))))
        {
            canvas.draw_text(body, row, &format!("  {line}"), TextRole::Dim);
        }
        return;
    };
    let columns = ChartColumns::of(&set.window.subject, body.width);
    let stack = ChartStack { app, set, columns, cursor: app.graphs.cursor, axis_rows: AXIS_ROWS };
    let (readout, body) = split_top(body, 1);
    draw_readout(canvas, readout, &stack);
    if set.window.subject == GraphSubject::Hosts {
        return draw_hosts(canvas, body, &stack, view.nodes.len());
    }
    let effects = list_effects(set);
    let room = if body.height >= RELEASES_MIN_HEIGHT { body.height / 5 } else { 0 };
    let listed = effects.len().min(usize::from(room)) as u16;
    let (upper, lower) = split_bottom(body, listed + listed.min(1));
    let charts: Vec<_> =
        set.charts.iter().take(usize::from(upper.height.saturating_sub(AXIS_ROWS))).collect();
    stack.draw(canvas, upper, &charts);
    draw_releases(canvas, lower, &stack, effects);
}

/// Such as `1,204 requests`.
fn count_exactly(count: u64, noun: &str) -> String {
    let mut digits = count.to_string();
    for at in (1..digits.len()).rev().skip(2).step_by(3) {
        digits.insert(at, ',');
    }
    format!("{digits} {noun}{}", if count == 1 { "" } else { "s" })
}

fn describe_totals(set: &ChartSet) -> Option<String> {
    let size = |mib: u64| ChartUnit::Mebibytes.format_value(mib);
    match set.window.subject {
        GraphSubject::Hosts => {
            let host = set.hosts.iter().max_by_key(|host| host.disk_growth_mib)?;
            let growth = host.disk_growth_mib;
            (growth > 0).then(|| format!("the disk of {} grew by {}", host.node, size(growth)))
        }
        GraphSubject::Node(_) => {
            let point = set.hosts.first()?.newest.filter(|point| point.disk_size_mib > 0)?;
            Some(format!(
                "its fullest disk holds {} of {}",
                size(point.disk_used_mib),
                size(point.disk_size_mib)
            ))
        }
        GraphSubject::Project(_) | GraphSubject::Service(_) => {
            let (requests, errors) = count_traffic(&set.points);
            let share = ChartUnit::Share.format_value(share_of(errors, requests));
            (requests > 0).then(|| {
                format!(
                    "{}, {} ({share})",
                    count_exactly(requests, "request"),
                    count_exactly(errors, "error")
                )
            })
        }
    }
}

fn name_moment(app: &App, at: WallMs) -> String {
    format!("{} {}", app.clock.day_name(at), app.clock.hour_minute(at))
}

fn name_release(set: &ChartSet, mark: &TrendMark) -> String {
    let (text, owner) = match &mark.kind {
        TrendMarkKind::Release { project, number, .. } => (format!("release {number}"), project.as_str()),
        TrendMarkKind::Version { service, version } => (format!("version {version}"), service.as_str()),
    };
    if owner == set.window.subject.name() { text } else { format!("{text} of {owner}") }
}

/// Names the release that began at the cursor or in the rest of its bar, or else the one that ran then.
fn describe_release(app: &App, set: &ChartSet, cursor: WallMs, until: WallMs) -> Option<String> {
    if let Some(mark) = set.marks.iter().find(|mark| (cursor..until).contains(&mark.at)) {
        let outcome = if has_failed(mark) { ", which failed" } else { "" };
        return Some(format!("{} at {}{outcome}", name_release(set, mark), app.clock.hour_minute(mark.at)));
    }
    if set.window.subject.is_about_hosts() {
        return None;
    }
    if let Some(mark) = set.marks.iter().rfind(|mark| mark.at < cursor && !has_failed(mark)) {
        return Some(format!("{} ran", name_release(set, mark)));
    }
    if let Some(mark) = set.marks.iter().find(|mark| !has_failed(mark)) {
        return Some(format!("before {}", name_release(set, mark)));
    }
    let current = app.outlook.morning.services.get(set.services.first()?)?;
    let noun = if current.project.is_some() { "release" } else { "version" };
    (current.released_at? <= cursor).then(|| format!("{noun} {} ran", current.release))
}

fn draw_readout(canvas: &mut Canvas<'_>, area: Rect, stack: &ChartStack<'_>) {
    let app = stack.app;
    let glyphs = canvas.glyphs();
    let Some((cursor, column)) = stack.cursor.zip(stack.cursor_column()) else {
        let legend = format!(
            "  {} {} cursor   {} {} project or host   {} release   {} failed   {} incident",
            glyphs.left_arrow,
            glyphs.arrow,
            glyphs.up,
            glyphs.down,
            glyphs.release,
            glyphs.critical,
            glyphs.warning
        );
        return canvas.draw_text(area, 0, &legend, TextRole::Dim);
    };
    let axis = stack.axis();
    let points = axis.points_in(column);
    let from = axis.start_of(points.start);
    let until = axis.start_of(points.end);
    let time = format!("{} {} to {}", glyphs.cursor, name_moment(app, from), app.clock.hour_minute(until));
    let mut spans = vec![canvas.styled_span(time, TextRole::Accent)];
    if let Some(release) = describe_release(app, stack.set, cursor, until) {
        spans.push(canvas.styled_span(format!("   {release}"), TextRole::Base));
    }
    for report in app.list_charted_incidents(stack.set) {
        if report.span.from < until && (report.ongoing || report.span.until >= from) {
            let text = format!("   {} {}", glyphs.warning, format::clean(&report.cause));
            spans.push(canvas.styled_span(text, TextRole::Critical));
        }
    }
    canvas.draw_line(area, 0, &Line::from(spans));
}

/// Lists the releases, newest first. If not all fit, those that made something worse stay.
fn draw_releases(
    canvas: &mut Canvas<'_>,
    area: Rect,
    stack: &ChartStack<'_>,
    mut effects: Vec<ReleaseEffect<'_>>,
) {
    let count = effects.len();
    effects.sort_by_key(|effect| (Some(effect.mark.at) != stack.cursor, effect.judge()));
    effects.truncate(usize::from(area.height.saturating_sub(1)));
    effects.sort_by_key(|effect| std::cmp::Reverse(effect.mark.at));
    let position =
        if effects.len() < count { format!("{} of {count}", effects.len()) } else { String::new() };
    let body = canvas.draw_rule(area, "BEFORE AND AFTER EACH RELEASE", &position, false);
    let glyphs = canvas.glyphs();
    let has_traffic = count_traffic(&stack.set.points).0 > 0;
    for (effect, row) in effects.iter().zip(body.rows()) {
        let (label, label_role) = stack.set.label_mark(effect.mark, glyphs);
        let (verdict, role) = effect.judge().describe();
        let lead = if stack.cursor == Some(effect.mark.at) { glyphs.cursor } else { " " };
        let mut spans = vec![
            canvas.styled_span(format!("{lead} {label:<4} "), label_role),
            canvas.styled_span(format!("{:<14}", name_moment(stack.app, effect.mark.at)), TextRole::Dim),
            canvas.styled_span(format!("{verdict:<12}"), role),
        ];
        let mut has_figures = false;
        let mut figures = Vec::new();
        let mut compare = |name: &str, unit: ChartUnit, read: fn(PeriodFigures) -> Option<u64>| {
            let sides =
                [effect.before, effect.after].map(|side| read(side).map(|value| unit.format_value(value)));
            let text = match sides {
                [Some(before), Some(after)] => format!("{before:>6} {} {after}", glyphs.arrow),
                [Some(before), None] => format!("{before:>6} before"),
                [None, Some(after)] => format!("{after:>6} after"),
                [None, None] => String::new(),
            };
            has_figures |= !text.is_empty();
            let label = if text.is_empty() { " ".repeat(name.len()) } else { name.to_owned() };
            figures.push(canvas.styled_span(format!("  {label} "), TextRole::Dim));
            figures.push(canvas.styled_span(format!("{text:<15}"), TextRole::Base));
        };
        if has_traffic {
            compare("p95", ChartUnit::Milliseconds, |side| side.p95_ms);
            compare("errors", ChartUnit::Share, |side| side.error_share);
        }
        if !has_traffic || area.width >= MEMORY_MIN_WIDTH {
            compare("memory", ChartUnit::Mebibytes, |side| side.memory_mib);
        }
        if has_figures {
            spans.append(&mut figures);
        } else {
            spans.push(canvas.styled_span("  too little is recorded to compare", TextRole::Dim));
        }
        canvas.draw_line(row, 0, &Line::from(spans));
        canvas.on_click(row, ClickTarget::Moment(effect.mark.at));
    }
}

/// Draws a row for each host, and a column for each measure. All rows are equally high, so that they can be compared.
fn draw_hosts(canvas: &mut Canvas<'_>, area: Rect, stack: &ChartStack<'_>, total: usize) {
    let room = area.height.saturating_sub(1 + AXIS_ROWS);
    let hosts = &stack.set.hosts[..stack.set.hosts.len().min(usize::from(room))];
    let Some(first) = hosts.first() else { return };
    let count = hosts.len() as u16;
    let area = split_top(area, area.height - room % count).0;
    let (names, mut rest) = split_left(area, measure_host_names(area.width), 0);
    let (rows, below) = split_bottom(split_top(names, 1).1, AXIS_ROWS);
    for (host, row) in hosts.iter().zip(split_among_charts(rows, count)) {
        let name = canvas.labels.fit_text(host.node.as_str(), usize::from(row.width.saturating_sub(2)));
        canvas.draw_text(row, row.height / 2, &format!("  {name}"), TextRole::Title);
    }
    if total > hosts.len() {
        canvas.draw_text(below, 0, &format!("  {} more", total - hosts.len()), TextRole::Dim);
    }
    for (measure, chart) in first.charts.iter().enumerate() {
        let here;
        (here, rest) = split_left(rest, stack.columns.total(), 0);
        let top = chart.series.unit.format_value(chart.series.top);
        let heading = Line::from(vec![
            canvas.styled_span(chart.label, TextRole::Title),
            canvas.styled_span(format!(" 0-{top}"), TextRole::Dim),
        ]);
        canvas.draw_line(split_left(here, stack.columns.figure, 0).1, 0, &heading);
        let charts: Vec<_> = hosts.iter().map(|host| &host.charts[measure]).collect();
        stack.draw(canvas, split_top(here, 1).1, &charts);
    }
}
