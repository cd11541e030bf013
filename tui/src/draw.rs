//! Draws the whole screen as a pure function of the cockpit's memory: the headline, the current screen, the keys.
//! Changes nothing.

use quorate_core::view::ClusterView;
use ratatui::buffer::Buffer;
use ratatui::layout::{Position, Rect};

use crate::app::{App, Pane, ScreenId};
use crate::canvas::{Canvas, split_bottom, split_top};
use crate::footer::{draw_footer, draw_notice, draw_remedies};
use crate::header::{draw_header, draw_tabs, draw_verdict};
use crate::mouse::ClickTarget;
use crate::msg::ClusterConnection;
use crate::popups::{self, Popup};
use crate::rows::{self, TableRow};
use crate::table_model::TableId;
use crate::theme::TextRole;
use crate::widgets::table;
use crate::{format, screens};

/// What a drawing leaves beside the picture.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DrawResult {
    /// Where the terminal's cursor belongs, when something is typed.
    pub cursor: Option<Position>,
    /// Table rows that were built for it.
    pub rows_built: usize,
}

/// Draws everything into a buffer.
pub fn draw(app: &App, buf: &mut Buffer) -> DrawResult {
    let canvas = draw_canvas(app, buf);
    DrawResult { cursor: canvas.cursor, rows_built: canvas.rows_built }
}

/// What lies at this place of the picture.
pub(crate) fn find_click_target(app: &App, at: Position) -> Option<ClickTarget> {
    let mut buf = Buffer::empty(Rect::new(0, 0, app.size.0, app.size.1));
    draw_canvas(app, &mut buf)
        .click_areas
        .into_iter()
        .rfind(|(area, _)| area.contains(at))
        .map(|(_, target)| target)
}

fn draw_canvas<'a>(app: &'a App, buf: &'a mut Buffer) -> Canvas<'a> {
    let mut canvas = Canvas::new(buf, &app.theme);
    let area = canvas.buf.area;
    canvas.fill_area(area, TextRole::Base);
    match &app.view {
        Some(view) => draw_view(&mut canvas, area, app, view),
        None => draw_waiting(&mut canvas, area, app),
    }
    // A message never lies over what is typed or over keys: a prompt is drawn after it, boxes before.
    let prompts = matches!(app.popups.last(), Some(Popup::Prompt(_)));
    if app.popups.is_empty() || prompts {
        draw_notice(&mut canvas, area, app);
    }
    popups::draw(&mut canvas, area, app);
    if !app.popups.is_empty() && !prompts {
        draw_notice(&mut canvas, area, app);
    }
    canvas
}

fn draw_waiting(canvas: &mut Canvas<'_>, area: Rect, app: &App) {
    let text = match &app.connection {
        ClusterConnection::Connecting { to } => format!("waiting for the first view from {to}"),
        ClusterConnection::Attached { to } => format!("attached to {to}, waiting for the first view"),
        ClusterConnection::Lost { from, why } => format!("lost {from}: {why}"),
        ClusterConnection::Switching { from, to } => format!("lost {from}, asking {to}"),
    };
    canvas.draw_text(area, 0, " Quorate", TextRole::Title);
    for (row, line) in format::wrap_text(&text, usize::from(area.width.saturating_sub(2))).iter().enumerate()
    {
        canvas.draw_text(area, row as u16 + 1, &format!(" {line}"), TextRole::Dim);
    }
    draw_footer(canvas, area, app);
}

fn draw_view(canvas: &mut Canvas<'_>, area: Rect, app: &App, view: &ClusterView) {
    let (top, rest) = split_top(area, 1);
    draw_header(canvas, top, app, view);
    let rest = draw_banner(canvas, rest, app);
    let rest = draw_verdict(canvas, rest, app, view);
    let (body, _) = split_bottom(draw_tabs(canvas, rest, app), 1);
    let body = draw_remedies(canvas, body, app, view);
    // The other screens have a pane for it.
    let has_selection_row = match app.location.screen {
        ScreenId::Overview => app.is_incident,
        ScreenId::Events | ScreenId::Links => true,
        _ => false,
    };
    let body = if has_selection_row { draw_selection(canvas, body, app, view) } else { body };
    match &app.location.screen {
        ScreenId::Overview if app.is_incident => screens::incident::draw(canvas, body, app, view),
        ScreenId::Overview => screens::home::draw(canvas, body, app, view),
        ScreenId::Jobs => screens::jobs::draw_all(canvas, body, app, view),
        ScreenId::Job(name) => screens::jobs::draw_one(canvas, body, app, view, name),
        ScreenId::Raft => screens::raft::draw(canvas, body, app, view),
        ScreenId::Nodes => screens::node_cards::draw(canvas, body, app, view),
        ScreenId::Node(node) => screens::node::draw(canvas, body, app, view, node),
        ScreenId::Services => screens::lists::draw_services(canvas, body, app, view),
        ScreenId::Service(service) => screens::service::draw(canvas, body, app, view, service),
        ScreenId::Operations => screens::lists::draw_operations(canvas, body, app, view),
        ScreenId::Events => screens::lists::draw_events(canvas, body, app, view),
        ScreenId::Logs => screens::logs::draw(canvas, body, app),
        ScreenId::Links => screens::links::draw(canvas, body, app, view),
        ScreenId::Fencing => screens::fencing::draw(canvas, body, app, view),
    }
    draw_footer(canvas, area, app);
}

/// What is under the cursor, in full, at the bottom: a table has to cut it. Returns what is left above.
fn draw_selection(canvas: &mut Canvas<'_>, area: Rect, app: &App, view: &ClusterView) -> Rect {
    let Some(row) = app.focused_table().and_then(|table| table.current_row()).filter(|_| area.height >= 14)
    else {
        return area;
    };
    let ctx = app.cell_context(view);
    let (text, next) = match row {
        TableRow::Node(n) => {
            (format!("{}: {}", n.name, n.why.verdict), popups::why::next_step_lines(&n.why, ctx.age_ms))
        }
        TableRow::Service(s) => {
            (format!("{}: {}", s.name, s.verdict.sentence), popups::why::next_step_lines(&s.why, ctx.age_ms))
        }
        TableRow::Instance(i) => {
            (format!("{}: {}", i.slot, i.why.verdict), popups::why::next_step_lines(&i.why, ctx.age_ms))
        }
        TableRow::Job(j) => {
            (format!("{}: {}", j.name, j.why.verdict), popups::why::next_step_lines(&j.why, ctx.age_ms))
        }
        TableRow::Run(r) => (format!("run {} of {}: {}", r.run, r.job, r.detail), Vec::new()),
        TableRow::Operation(o) => (rows::operations::note_text(o), Vec::new()),
        TableRow::Countdown(c) if area.width >= table::TWO_LINE_BELOW_WIDTH => (
            format!(
                "{} {}: {}; {}",
                c.subject,
                c.action,
                c.why,
                rows::countdowns::describe_followup(c, &ctx)
            ),
            Vec::new(),
        ),
        // The details stand below already.
        TableRow::Change(_) | TableRow::Fencing(_) | TableRow::Countdown(_) => return area,
        TableRow::Event(e) => (format!("{}: {}", e.subject, e.text), Vec::new()),
        TableRow::Link(l) => (rows::links::describe_link_pair(l, &view.links, ctx.age_ms), Vec::new()),
    };
    let next = next.into_iter().next().map_or_else(String::new, |(next, _)| format!("; next: {next}"));
    let width = usize::from(area.width.saturating_sub(4));
    let mut lines = format::wrap_text(&format::clean(&format!("{text}{next}")), width);
    if lines.len() > 2 {
        lines[1].push_str(canvas.glyphs().cut);
    }
    let (above, below) = split_bottom(area, 2);
    let cursor = canvas.glyphs().cursor;
    for (row, line) in lines.iter().enumerate() {
        let lead = if row == 0 { cursor } else { " " };
        canvas.draw_text(below, row as u16, &format!(" {lead} {line}"), TextRole::Accent);
    }
    above
}

/// What whoever started the cockpit has to say; not where there is no room for it.
fn draw_banner(canvas: &mut Canvas<'_>, area: Rect, app: &App) -> Rect {
    if app.banner.is_empty() || area.height < 12 {
        return area;
    }
    let width = usize::from(area.width.saturating_sub(2));
    let most = match area.height {
        0..30 if app.is_partitioned() => 1,
        0..30 => 2,
        _ => 3,
    };
    let lines: Vec<String> =
        format::wrap_text(&format::clean(&app.banner), width).into_iter().take(most).collect();
    let (top, rest) = split_top(area, lines.len() as u16);
    for (row, text) in lines.iter().enumerate() {
        canvas.draw_text(top, row as u16, &format!(" {text}"), TextRole::Accent);
    }
    rest
}

/// Can this pane get the focus, given what there is to show?
pub(crate) fn can_focus(app: &App, pane: Pane) -> bool {
    let filled = |id: TableId| app.tables.get(&id).is_some_and(|table| table.total_rows > 0);
    match pane {
        Pane::Table(id @ (TableId::Changes | TableId::Countdowns | TableId::Running)) => filled(id),
        _ => true,
    }
}

/// Lines of the focused text pane, so that scrolling ends with them.
pub(crate) fn count_text_lines(app: &App) -> usize {
    let width = usize::from(app.size.0);
    match (&app.location.screen, app.focused_pane(), &app.view) {
        (ScreenId::Node(node), Pane::Facts, Some(view)) => {
            view.nodes.get(node).map_or(0, |n| screens::node::fact_lines(&app.theme, n, width).len())
        }
        (ScreenId::Raft, _, Some(view)) => view.nodes.len(),
        (ScreenId::Fencing, _, Some(view)) => screens::fencing::count_text_lines(app, view, width),
        (ScreenId::Service(service), Pane::Spec, _) => {
            app.find_service(service).map_or(0, |s| s.spec.to_yaml().lines().count())
        }
        (ScreenId::Service(service), Pane::Versions, _) => {
            app.find_service(service).map_or(0, |s| s.versions.len())
        }
        _ => 0,
    }
}
