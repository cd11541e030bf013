//! The details pane for the selection: its state, the consequences of losing its node, its last output and its load.

use quorate_paint::format;
use quorate_paint::graph;
use quorate_paint::graph::{LoadGraph, LoadKind};
use quorate_paint::program_style::styled_parts;
use quorate_paint::surface::{indent_area, split_bottom, split_left, split_top};
use quorate_paint::theme::TextRole;
use quorate_paint::yaml_colours::colour_yaml;
use quorate_view::{InstanceState, InstanceView, NodeView, ServiceView, Severity};
use ratatui::layout::Rect;
use ratatui::text::{Line, Span};

use crate::app::App;
use crate::canvas::Canvas;
use crate::commands::UiCommand;
use crate::folds::ServiceFold;
use crate::log_lines::ShownLine;
use crate::log_pane::LogPane;
use crate::morning_text::RowMorning;
use crate::one_host::is_one_host;
use crate::queries::MAX_SUMMED;
use crate::rows::{CellContext, RowSubject, TableRow, level_role, nodes};
use crate::selection_text::{self, Sentences};
use crate::widgets::explanation::{answer_lines, next_step_lines, push_section};
use crate::widgets::trend_pane;

/// The width from which graphs or a spec are shown beside the text.
const TWO_COLUMN_WIDTH: u16 = 110;
/// The height from which a narrow pane has room for graphs below the text.
const STACKED_HEIGHT: u16 = 7;
/// The height from which there is room for charts above the details.
pub(crate) const CHARTED_HEIGHT: u16 = 11;
const HEIGHT_BELOW_CHARTS: u16 = 5;
/// A rule, three charts of three rows, and the axis.
const CHARTS_HEIGHT_ON_ONE_HOST: u16 = 11;
/// What the rule above the charts needs beside its title.
const SPANS_WIDTH: u16 = 26;

pub(crate) fn draw(canvas: &mut Canvas<'_>, area: Rect, app: &App, ctx: &CellContext<'_>) {
    draw_pane(canvas, area, app, ctx, false);
}

/// Names the selection on the board with its site, such as `shop: https://shop.example, certificate for 61 days`.
fn title_site(app: &App, ctx: &CellContext<'_>, width: u16) -> Option<String> {
    let row = app.current_row().filter(|_| app.is_on_board() && !app.board.cursor.is_on_node)?;
    let sites = RowMorning::of(row, &app.outlook.morning).word_site(ctx.view.at);
    let titles: Vec<String> = sites.iter().map(|site| format!("{}: {site}", name_selection(app))).collect();
    (!titles.is_empty()).then(|| format::first_fitting(&titles, width).to_owned())
}

fn name_selection(app: &App) -> String {
    match (find_selected_fold(app).and_then(ServiceFold::group), app.subject_under_cursor()) {
        (Some(group), _) => group.name.to_string(),
        (None, RowSubject::Node(node)) => node.to_string(),
        (None, subject) => app
            .service_under(&subject)
            .map_or_else(|| "GRAPHS".to_owned(), |service| service.name.to_string()),
    }
}

/// Draws the charts of the selection and, unless the side pane has them, its details.
pub(crate) fn draw_with_trends(canvas: &mut Canvas<'_>, area: Rect, app: &App, ctx: &CellContext<'_>) {
    let has_details = app.side_pane_width() == 0;
    let subject = app.subject_under_cursor();
    // The charts have no single instances, and the words about a problem matter more than the last day.
    let needs_details = (matches!(subject, RowSubject::Instance(_)) && find_selected_fold(app).is_none())
        || app.service_under(&subject).is_some_and(|service| service.verdict.level >= Severity::Warning);
    if has_details
        && (needs_details || area.height < CHARTED_HEIGHT || trend_pane::wanted_rows(app).is_none())
    {
        return draw(canvas, area, app, ctx);
    }
    // On one host, the rows that the charts can spare go to the log.
    let spare = if app.has_one_host() { area.height.saturating_sub(CHARTS_HEIGHT_ON_ONE_HOST) } else { 0 };
    let (charts, text) = split_bottom(area, if has_details { HEIGHT_BELOW_CHARTS.max(spare) } else { 0 });
    let title =
        title_site(app, ctx, area.width.saturating_sub(SPANS_WIDTH)).unwrap_or_else(|| name_selection(app));
    trend_pane::draw(canvas, charts, app, &title);
    draw_pane(canvas, text, app, ctx, true);
}

fn draw_pane(canvas: &mut Canvas<'_>, area: Rect, app: &App, ctx: &CellContext<'_>, is_below_charts: bool) {
    if area.is_empty() {
        return;
    }
    let subject = app.subject_under_cursor();
    let node = if let RowSubject::Node(name) = &subject { app.find_node(name) } else { None };
    let mut right = describe_history(app, 0);
    let (title, graphs, sentences) = match (find_selected_fold(app), node, app.service_under(&subject)) {
        (Some(fold), ..) => {
            let (title, sentences) = selection_text::describe_fold(app, fold, ctx);
            (title, Vec::new(), sentences)
        }
        (None, Some(node), _) => {
            let graphs = [LoadKind::Cpu, LoadKind::Memory].map(|kind| app.graph_load(kind, &[node]));
            let mut sentences = describe_trouble(node, ctx);
            if app.is_home() {
                // The status lines and the table of choices say what comes next.
                sentences.truncate(usize::from(nodes::alert_level(node) > Severity::Ok));
            }
            sentences.extend(selection_text::forecast_node(app, node, ctx));
            sentences.push(selection_text::describe_reservations(node));
            (format!("{}: {}", node.name, summarize_node(node, ctx)), Vec::from(graphs), sentences)
        }
        (None, None, Some(service)) => {
            let shown = app.instances_under(&subject);
            right = describe_history(app, shown.len());
            let title = selection_text::title_service(service, &subject, &shown);
            (
                title,
                Vec::from(instance_graphs(app, service, &shown)),
                describe_service(app, service, &shown, ctx),
            )
        }
        (None, None, None) => return draw_reasons(canvas, area, app),
    };
    let below = split_top(area, 1).1;
    let (text, bars) = match below.height {
        _ if graphs.is_empty() || is_below_charts => split_bottom(below, 0),
        // On one host, a service's output needs the room more than its load does.
        _ if app.has_one_host() && app.is_home() && node.is_none() => split_bottom(below, 0),
        2.. if below.width >= TWO_COLUMN_WIDTH => split_left(below, below.width * 3 / 5, 0),
        STACKED_HEIGHT.. => split_bottom(below, below.height / 2),
        _ => split_bottom(below, 0),
    };
    let height = usize::from(text.height);
    let mut lines = Vec::new();
    let mut is_complete = sentences.len() <= height;
    for sentence in sentences.iter().take(2 * height) {
        let before = lines.len();
        push_section(&mut lines, canvas.theme, usize::from(text.width), "", std::slice::from_ref(sentence));
        // The home screen shows a sentence whole or not at all.
        if lines.len() > height && app.is_home() {
            lines.truncate(before);
            is_complete = false;
        }
    }
    if !is_complete && subject != RowSubject::Nothing {
        right = format!("{} tells more", app.keymap.name_key(UiCommand::Why));
    } else if bars.is_empty() {
        right.clear();
    }
    let names_site = !is_below_charts && !matches!(subject, RowSubject::Instance(_));
    let title = title_site(app, ctx, area.width.saturating_sub(6)).filter(|_| names_site).unwrap_or(title);
    canvas.draw_rule(area, &title, &right, false);
    graph::draw_labelled(canvas, indent_area(bars, 2), &graphs);
    canvas.draw_cut_lines(text, &lines, 0);
    if let Some(log) = find_selected_log(app, &subject) {
        let rest = split_top(indent_area(text, 2), lines.len() as u16).1;
        let newest = log.lines.iter().skip(log.lines.len().saturating_sub(usize::from(rest.height)));
        for (row, line) in (0..).zip(newest) {
            draw_log_line(canvas, rest, row, line, ctx);
        }
    }
}

/// Returns the fold under the cursor.
pub(crate) fn find_selected_fold(app: &App) -> Option<&ServiceFold> {
    match app.current_row()? {
        TableRow::Fold(fold) if !(app.is_on_board() && app.board.cursor.is_on_node) => Some(fold),
        _ => None,
    }
}

/// Returns the last output, if that is the subject's.
pub(crate) fn find_selected_log<'a>(app: &'a App, subject: &RowSubject) -> Option<&'a LogPane> {
    let log = &app.queries.last_lines;
    (app.find_logged_instance(subject)?.slot == log.target).then_some(log)
}

/// Draws a line of output after its time, cut at the right edge.
pub(crate) fn draw_log_line(
    canvas: &mut Canvas<'_>,
    area: Rect,
    row: u16,
    line: &ShownLine,
    ctx: &CellContext<'_>,
) {
    let lead = line.at.map_or_else(|| ctx.glyphs.vertical.to_owned(), |at| ctx.clock.clock_time(at));
    let mut spans = vec![canvas.styled_span(format!("{lead} "), TextRole::Dim)];
    let parts = styled_parts(&line.output, canvas.style_for(TextRole::Base), canvas.theme.color_depth());
    spans.extend(parts.into_iter().map(|(text, style)| Span::styled(text, style)));
    canvas.draw_line(area, row, &Line::from(spans));
}

/// Says what the graphs cover. `summed` is the number of instances that they add up.
pub(crate) fn describe_history(app: &App, summed: usize) -> String {
    match &app.queries.outlook_error {
        Some(why) => format::clean(&format!("no history: {why}")),
        None if summed == MAX_SUMMED => {
            format!("first {MAX_SUMMED} instances, {}", graph::describe_span(&app.outlook))
        }
        None => graph::describe_span(&app.outlook),
    }
}

/// Draws the explanation of the selection and, for a service, its spec.
pub(crate) fn draw_reasons(canvas: &mut Canvas<'_>, mut area: Rect, app: &App) {
    let subject = app.subject_under_cursor();
    if area.is_empty() || subject == RowSubject::Nothing {
        return;
    }
    if let Some(service) = app.service_under(&subject).filter(|_| area.width >= TWO_COLUMN_WIDTH) {
        let side;
        (area, side) = split_left(area, area.width * 11 / 20, 2);
        draw_spec(canvas, side, service, 0, false);
    }
    let inner = indent_area(canvas.draw_rule(area, "WHY", "", false), 1);
    canvas.draw_cut_lines(inner, &answer_lines(app, &subject, usize::from(inner.width)), 0);
}

pub(crate) fn draw_spec(
    canvas: &mut Canvas<'_>,
    area: Rect,
    service: &ServiceView,
    scroll: usize,
    focused: bool,
) {
    let inner = indent_area(canvas.draw_rule(area, "SPEC", "", focused), 2);
    let text = service.spec.to_yaml();
    canvas.draw_cut_lines(inner, &text.lines().map(Line::raw).collect::<Vec<_>>(), scroll);
    colour_yaml(canvas, inner);
}

/// Such as `alive, leader, zone a`.
pub(crate) fn summarize_node(node: &NodeView, ctx: &CellContext<'_>) -> String {
    if is_one_host(ctx.view) {
        return nodes::state_cell(node, ctx).text;
    }
    let zone =
        node.labels.get("zone").map(|zone| format::clean(&format!(", zone {zone}"))).unwrap_or_default();
    format!("{}, {}{zone}", nodes::state_cell(node, ctx).text, nodes::raft_cell(node, ctx).text)
}

/// Describes a node's problem and the next steps. Empty for a healthy node.
pub(crate) fn describe_trouble(node: &NodeView, ctx: &CellContext<'_>) -> Sentences {
    let level = nodes::alert_level(node);
    let verdict = (level > Severity::Ok).then(|| (node.why.verdict.clone(), level_role(level)));
    verdict.into_iter().chain(next_step_lines(&node.why, ctx.age_ms)).collect()
}

pub(crate) fn instance_graphs(app: &App, service: &ServiceView, shown: &[&InstanceView]) -> [LoadGraph; 2] {
    let mut slots: Vec<&String> = shown.iter().map(|instance| &instance.slot).collect();
    slots.dedup();
    let series: Vec<_> = slots.iter().filter_map(|slot| app.outlook.instance_loads.get(*slot)).collect();
    let asked = service.spec.resources;
    [(LoadKind::Cpu, u64::from(asked.cpu.0)), (LoadKind::Memory, asked.memory.0)].map(|(kind, each)| {
        let mut graph =
            LoadGraph::of_series(&app.outlook, kind, &series, each.saturating_mul(slots.len() as u64));
        if shown.iter().all(|it| {
            matches!(it.state, InstanceState::Waiting | InstanceState::Stopped | InstanceState::Failed)
        }) {
            graph.end_samples();
        }
        graph
    })
}

fn describe_service(
    app: &App,
    service: &ServiceView,
    shown: &[&InstanceView],
    ctx: &CellContext<'_>,
) -> Sentences {
    let mut sentences: Sentences = selection_text::quote_runbook(service).into_iter().collect();
    if service.verdict.level > Severity::Ok && !app.is_home() {
        sentences.push((service.verdict.sentence.clone(), TextRole::Base));
        sentences.extend(next_step_lines(&service.why, ctx.age_ms).into_iter().take(2));
    }
    sentences.extend(selection_text::describe_instances(app, service, shown, ctx));
    // The board of a single host has the figures, and the log needs the rows.
    let is_told = app.is_home() && app.has_one_host() && service.verdict.level < Severity::Warning;
    let traffic = service.traffic.iter().filter(|_| !is_told);
    sentences.extend(traffic.map(|traffic| (traffic.describe_last_minute(), TextRole::Base)));
    sentences
}
