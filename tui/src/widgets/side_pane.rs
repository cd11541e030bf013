//! The pane right of the board on a wide screen: tall graphs of the selection, why it is as it is, and its live output.

use quorate_paint::chart::ChartUnit;
use quorate_paint::format;
use quorate_paint::graph::{self, LoadGraph, LoadKind};
use quorate_paint::surface::{indent_area, split_left, split_top};
use quorate_paint::theme::TextRole;
use quorate_view::{NodeState, NodeView, ServiceView, Severity};
use ratatui::layout::Rect;
use ratatui::text::Line;

use crate::app::App;
use crate::canvas::Canvas;
use crate::folds::ServiceFold;
use crate::graphs::release_effects::list_effects;
use crate::groups::is_unlisted;
use crate::rows::instances::is_quiet_helper;
use crate::rows::{CellContext, RowSubject, level_glyph, level_role, nodes};
use crate::selection_text::{self, Sentences};
use crate::widgets::board_cells::instance_label;
use crate::widgets::details;
use crate::widgets::explanation::{push_section, push_wrapped, reason_lines};
use crate::widgets::table::pad_text;

/// The log scrolls by this many lines at a time, because each scroll repaints the whole pane.
const SCROLL_LINES: usize = 4;
/// The most releases above the log of a project.
const MAX_RELEASES: usize = 5;

pub(crate) fn draw(canvas: &mut Canvas<'_>, area: Rect, app: &App, ctx: &CellContext<'_>) {
    let (edge, area) = split_left(area, 1, 0);
    let line = Line::from(canvas.styled_span(ctx.glyphs.vertical, TextRole::Rule));
    for row in 0..edge.height {
        canvas.draw_line(edge, row, &line);
    }
    if let Some(fold) = details::find_selected_fold(app) {
        return draw_fold(canvas, area, app, fold, ctx);
    }
    let subject = match app.subject_under_cursor() {
        RowSubject::Nothing => RowSubject::Node(ctx.view.me.clone()),
        subject => subject,
    };
    let node = if let RowSubject::Node(name) = &subject { app.find_node(name) } else { None };
    match (node, app.service_under(&subject)) {
        (Some(node), _) => draw_node(canvas, area, app, node, ctx),
        (None, Some(service)) => draw_service(canvas, area, app, service, &subject, ctx),
        (None, None) => details::draw_reasons(canvas, area, app),
    }
}

/// Draws graphs one above the other, in the upper part of an area. Returns the area below them.
fn draw_graphs(canvas: &mut Canvas<'_>, mut area: Rect, graphs: &[LoadGraph]) -> Rect {
    let height = (area.height * 2 / 5 / graphs.len().max(1) as u16).clamp(2, 12);
    for graph in graphs {
        let here;
        (here, area) = split_top(area, height);
        graph::draw_labelled(canvas, indent_area(here, 2), std::slice::from_ref(graph));
    }
    area
}

/// Draws sentences and the explanation of a subject, in at most three fifths of an area. Returns the area below them.
fn draw_why(
    canvas: &mut Canvas<'_>,
    area: Rect,
    app: &App,
    subject: &RowSubject,
    sentences: &[(String, TextRole)],
) -> Rect {
    let inner = canvas.draw_rule(area, "WHY", "", false);
    let width = usize::from(inner.width.saturating_sub(1));
    let mut lines = Vec::new();
    push_section(&mut lines, canvas.theme, width, "", sentences);
    lines.extend(reason_lines(app, subject, width));
    let inset =
        |at: usize| lines.get(at).map(|line| line.to_string().chars().take_while(|c| *c == ' ').count());
    // The text ends neither within a sentence, whose further lines are inset by four, nor with a heading.
    let mut end = lines.len().min(usize::from(inner.height * 3 / 5));
    while end > 0 && (inset(end) == Some(4) || inset(end - 1) == Some(0)) {
        end -= 1;
    }
    let (text, rest) = split_top(inner, end as u16);
    canvas.draw_lines(indent_area(text, 1), &lines, 0);
    rest
}

fn draw_service(
    canvas: &mut Canvas<'_>,
    area: Rect,
    app: &App,
    service: &ServiceView,
    subject: &RowSubject,
    ctx: &CellContext<'_>,
) {
    let shown = app.instances_under(subject);
    let title = selection_text::title_service(service, subject, &shown);
    let inner = canvas.draw_rule(area, &title, &details::describe_history(app, shown.len()), false);
    let rest = draw_graphs(canvas, inner, &details::instance_graphs(app, service, &shown));
    let mut sentences: Sentences = selection_text::quote_runbook(service).into_iter().collect();
    sentences.extend(selection_text::describe_instances(app, service, &shown, ctx));
    sentences.extend(service.traffic.iter().map(|traffic| (traffic.describe_last_minute(), TextRole::Base)));
    let rest = draw_why(canvas, rest, app, subject, &sentences);
    draw_log(canvas, rest, app, subject, ctx);
}

fn draw_log(canvas: &mut Canvas<'_>, area: Rect, app: &App, subject: &RowSubject, ctx: &CellContext<'_>) {
    let Some(instance) = app.find_logged_instance(subject) else { return };
    let log = details::find_selected_log(app, subject);
    let state = if log.is_some() && app.queries.is_log_live() { "live" } else { "last lines" };
    let title = format!("LOG of {}", selection_text::name_instance(ctx.view, instance));
    let inner = indent_area(canvas.draw_rule(area, &title, state, false), 2);
    let Some(log) = log else { return };
    if log.lines.is_empty() {
        let host = instance.node.as_ref().or_else(|| ctx.view.data.get(&instance.slot)?.node.as_ref());
        let note = match host.and_then(|name| app.find_node(name)) {
            Some(node) if node.state != NodeState::Alive => format!("{} does not answer.", node.name),
            _ => log.end_reason.as_deref().unwrap_or("nothing yet").to_owned(),
        };
        let mut lines = Vec::new();
        push_wrapped(&mut lines, canvas.theme, usize::from(inner.width), &note, TextRole::Dim);
        return canvas.draw_lines(inner, &lines, 0);
    }
    let height = usize::from(inner.height);
    let dropped = log.dropped as usize;
    let step = if height > 2 * SCROLL_LINES { SCROLL_LINES } else { 1 };
    let first =
        (dropped + log.lines.len()).saturating_sub(height).next_multiple_of(step).saturating_sub(dropped);
    for (row, line) in (0..inner.height).zip(log.lines.iter().skip(first)) {
        details::draw_log_line(canvas, inner, row, line, ctx);
    }
}

fn draw_node(canvas: &mut Canvas<'_>, area: Rect, app: &App, node: &NodeView, ctx: &CellContext<'_>) {
    let title = format!("{}: {}", node.name, details::summarize_node(node, ctx));
    let inner = canvas.draw_rule(area, &title, &details::describe_history(app, 0), false);
    let graphs =
        [LoadKind::Cpu, LoadKind::Memory, LoadKind::Network].map(|kind| app.graph_load(kind, &[node]));
    let rest = draw_graphs(canvas, inner, &graphs);
    let mut sentences = vec![selection_text::describe_reservations(node)];
    let level = nodes::alert_level(node);
    if level > Severity::Ok {
        sentences.insert(0, (node.why.verdict.clone(), level_role(level)));
    }
    let rest = draw_why(canvas, rest, app, &RowSubject::Node(node.name.clone()), &sentences);
    let instances = app.board.keys_on(&node.name).filter_map(|key| app.find_instance(key));
    let instances = instances.filter(|instance| !is_quiet_helper(instance, ctx.view));
    // If all instances have a row, their count must not include the helpers.
    let instances: Vec<_> = instances.take(usize::from(rest.height)).collect();
    let count =
        if instances.len() < usize::from(rest.height) { instances.len() } else { node.instances as usize };
    let inner = indent_area(canvas.draw_rule(rest, "INSTANCES", &count.to_string(), false), 2);
    for (row, instance) in (0..inner.height).zip(instances) {
        let (name, role) = instance_label(&instance.slot, " ", instance, ctx);
        let name = canvas.labels.fit_text(&name, usize::from(inner.width / 2));
        let mut spans =
            vec![canvas.styled_span(pad_text(&name, inner.width / 2, false, ctx.glyphs.cut), role)];
        if instance.observed && instance.pid.is_some() {
            let cpu = format::cpu_cores(instance.usage.cpu);
            let memory = format::memory_size(instance.usage.memory);
            spans.push(canvas.styled_span(format!("{cpu:>5} cores {memory:>6}"), TextRole::Dim));
        }
        canvas.draw_line(inner, row, &Line::from(spans));
    }
}

fn draw_fold(canvas: &mut Canvas<'_>, area: Rect, app: &App, fold: &ServiceFold, ctx: &CellContext<'_>) {
    let (title, sentences) = selection_text::describe_fold(app, fold, ctx);
    let inner = canvas.draw_rule(area, &title, "", false);
    let mut lines = Vec::new();
    push_section(&mut lines, canvas.theme, usize::from(inner.width), "", &sentences);
    canvas.draw_cut_lines(inner, &lines, 0);
    let rest = split_top(inner, lines.len().min(1_000) as u16 + 1).1;
    if app.has_one_host() && fold.stack_owner().is_some() {
        // The board lists the project's services already, so their room goes to the log.
        let releases = app.shown_charts().map_or(0, |set| list_effects(set).len().min(MAX_RELEASES) as u16);
        let (releases, log) = split_top(rest, if releases > 0 { releases + 1 } else { 0 });
        draw_releases(canvas, releases, app);
        return draw_log(
            canvas,
            split_top(log, releases.height.min(1)).1,
            app,
            &app.subject_under_cursor(),
            ctx,
        );
    }
    let listed: Vec<_> = fold.services.iter().filter(|service| !is_unlisted(service)).collect();
    let (rest, below) = split_top(rest, listed.len().min(1_000) as u16 + 2);
    if fold.group().is_some() {
        draw_releases(canvas, below, app);
    }
    let inner = indent_area(canvas.draw_rule(rest, "SERVICES", &listed.len().to_string(), false), 2);
    for (row, service) in (0..inner.height).zip(listed) {
        let level = service.verdict.level;
        let name = canvas.labels.fit_service(service.name.as_str(), usize::from(inner.width / 2));
        let name = pad_text(&name, inner.width / 2, false, ctx.glyphs.cut);
        let spans = vec![
            canvas.styled_span(format!("{} ", level_glyph(level, ctx.glyphs)), level_role(level)),
            canvas.styled_span(name, TextRole::Title),
            canvas.styled_span(
                if app.has_one_host() {
                    " ".to_owned()
                } else {
                    format!(" {:<9}", service.priority.to_string())
                },
                TextRole::for_priority(service.priority),
            ),
            canvas.styled_span(
                format!("{}/{}", service.replicas.healthy, service.replicas.wanted),
                TextRole::Dim,
            ),
        ];
        canvas.draw_line(inner, row, &Line::from(spans));
    }
}

/// Lists the releases in the charts of the selection, each with what it did to the response time.
fn draw_releases(canvas: &mut Canvas<'_>, area: Rect, app: &App) {
    let Some(set) = app.shown_charts() else { return };
    let effects = list_effects(set);
    if effects.is_empty() || area.height < 2 {
        return;
    }
    let glyphs = canvas.glyphs();
    let inner = indent_area(canvas.draw_rule(area, "RELEASES", set.window.span.label(), false), 2);
    for (row, effect) in (0..inner.height).zip(effects) {
        let (label, label_role) = set.label_mark(effect.mark, glyphs);
        let (verdict, role) = effect.judge().describe();
        let mut spans = vec![
            canvas.styled_span(format!("{label:<5} "), label_role),
            canvas.styled_span(format!("{verdict:<14}"), role),
        ];
        if let Some((before, after)) = effect.before.p95_ms.zip(effect.after.p95_ms) {
            let [before, after] = [before, after].map(|ms| ChartUnit::Milliseconds.format_value(ms));
            spans.push(canvas.styled_span("p95 ", TextRole::Dim));
            spans.push(canvas.styled_span(format!("{before:>6} {} {after}", glyphs.arrow), TextRole::Base));
        }
        canvas.draw_line(inner, row, &Line::from(spans));
    }
}
