//! Draws the whole screen as a pure function of the cockpit's state. The frame around the current screen depends only on
//! the size of the terminal, so nothing in it moves when the cluster changes.

use std::io::{self, Write};

use quorate_paint::format;
use quorate_paint::surface::{split_bottom, split_top};
use quorate_paint::terminal::Painter;
use quorate_paint::theme::TextRole;
use quorate_view::{ClusterKind, ClusterView};
use ratatui::buffer::Buffer;
use ratatui::layout::{Position, Rect};

use crate::app::App;
use crate::canvas::{Canvas, ClickTarget};
use crate::footer::{draw_keys, draw_message, draw_notice};
use crate::header::{draw_tabs, draw_title};
use crate::location::ScreenId;
use crate::msg::ClusterConnection;
use crate::places::Place;
use crate::popup_state::Popup;
use crate::rows::TableRow;
use crate::{popups, rows, screens, status_lines, timeline};

/// The parts of the frame, from top to bottom. A low screen gives up the tabs first, then the second and third status
/// line, then the message line.
struct FrameAreas {
    title: Rect,
    tabs: Rect,
    status: Rect,
    body: Rect,
    message: Rect,
    keys: Rect,
}

impl FrameAreas {
    fn of(area: Rect) -> FrameAreas {
        let rows_from = |height: u16| u16::from(area.height >= height);
        let (title, rest) = split_top(area, 1);
        let (rest, keys) = split_bottom(rest, rows_from(3));
        let (rest, message) = split_bottom(rest, rows_from(10));
        let (tabs, rest) = split_top(rest, rows_from(18));
        let (status, body) = split_top(rest, 1 + 2 * rows_from(14));
        FrameAreas { title, tabs, status, body, message, keys }
    }
}

/// The results of drawing, other than the buffer's content.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DrawResult {
    pub cursor: Option<Position>,
    pub rows_built: usize,
}

pub fn draw(app: &App, buf: &mut Buffer) -> DrawResult {
    let canvas = draw_canvas(app, buf);
    DrawResult { cursor: canvas.cursor, rows_built: canvas.rows_built }
}

/// Draws the app and writes the changes to the terminal. Returns true if anything changed.
pub fn paint_app<W: Write>(painter: &mut Painter<W>, app: &App) -> io::Result<bool> {
    painter.paint_with(app.has_mouse(), |frame| draw(app, frame).cursor)
}

/// Returns the click target at a position on the screen.
pub(crate) fn find_click_target(app: &App, at: Position) -> Option<ClickTarget> {
    let mut buf = Buffer::empty(Rect::new(0, 0, app.size.0, app.size.1));
    draw_canvas(app, &mut buf)
        .click_areas
        .into_iter()
        .rfind(|(area, _)| area.contains(at))
        .map(|(_, target)| target)
}

fn draw_canvas<'a>(app: &'a App, buf: &'a mut Buffer) -> Canvas<'a> {
    let mut canvas = Canvas::new(buf, &app.theme, &app.names);
    let area = canvas.buf.area;
    canvas.fill_area(area, TextRole::Base);
    let frame = FrameAreas::of(area);
    let (body, message) = share_with_banner(&frame, app);
    match &app.view {
        Some(view) => {
            draw_title(&mut canvas, frame.title, app, view);
            draw_tabs(&mut canvas, frame.tabs, app);
            status_lines::draw(&mut canvas, frame.status, app, view);
            draw_body(&mut canvas, body, app, view);
        }
        None => draw_waiting(&mut canvas, area, app),
    }
    draw_message(&mut canvas, message, app);
    draw_keys(&mut canvas, frame.keys, app);
    // A notice must not cover a prompt, but must be visible over a box. A box shows its own keys, so their row is free.
    let has_box = app.popups.last().is_some_and(|popup| !matches!(popup, Popup::Prompt(_)));
    if let Some(notice) = app.notice.as_ref().filter(|_| !has_box) {
        draw_notice(&mut canvas, if frame.message.is_empty() { frame.keys } else { frame.message }, notice);
    }
    popups::draw(&mut canvas, area, frame.body.y, app);
    if let Some(notice) = app.notice.as_ref().filter(|_| has_box) {
        draw_notice(&mut canvas, split_bottom(area, 1).1, notice);
    }
    canvas
}

/// Returns the areas of the body and of the message. The directions of a demo's scenario are too long for one line, so
/// they have the last rows of the body for as long as the scenario runs.
fn share_with_banner(frame: &FrameAreas, app: &App) -> (Rect, Rect) {
    let is_demo = app.view.as_ref().is_some_and(|view| view.cluster.kind == ClusterKind::Demo);
    if app.banner.is_empty() || !is_demo || frame.body.height < 16 {
        return (frame.body, frame.message);
    }
    let (body, lent) = split_bottom(frame.body, if frame.body.height < 24 { 1 } else { 2 });
    (body, lent.union(frame.message))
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
}

fn draw_body(canvas: &mut Canvas<'_>, area: Rect, app: &App, view: &ClusterView) {
    let body = timeline::draw(canvas, area, app, view);
    // The other screens show the selection in a details pane.
    let has_selection_rows =
        matches!(app.location.screen, ScreenId::Events | ScreenId::Links) && body.height >= 14;
    let (body, selection) = split_bottom(body, if has_selection_rows { 2 } else { 0 });
    if has_selection_rows {
        draw_selection(canvas, selection, app, view);
    }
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
        ScreenId::Releases(project) => screens::releases::draw(canvas, body, app, view, project),
        ScreenId::Operations => screens::lists::draw_operations(canvas, body, app, view),
        ScreenId::Events => screens::lists::draw_events(canvas, body, app, view),
        ScreenId::Instances => screens::lists::draw_instances(canvas, body, app, view),
        ScreenId::Agents => screens::lists::draw_agents(canvas, body, app, view),
        ScreenId::Place(Place::Incidents) => screens::past_incidents::draw(canvas, body, app, view),
        ScreenId::Place(place) => screens::place::draw(canvas, body, app, view, *place),
        ScreenId::Logs => screens::logs::draw(canvas, body, app),
        ScreenId::Graphs => screens::graphs::draw(canvas, body, app, view),
        ScreenId::Links => screens::links::draw(canvas, body, app, view),
        ScreenId::Fencing => screens::fencing::draw(canvas, body, app, view),
    }
}

/// Draws the full text of the selected event or link, since tables truncate it.
fn draw_selection(canvas: &mut Canvas<'_>, area: Rect, app: &App, view: &ClusterView) {
    let text = match app.current_row() {
        Some(TableRow::Event(event)) => format!("{}: {}", event.describe_subject(), event.text),
        Some(TableRow::Link(link)) => rows::links::describe_link_pair(link, &view.links, app.view_age_ms()),
        _ => return,
    };
    let mut lines = format::wrap_text(&format::clean(&text), usize::from(area.width.saturating_sub(4)));
    if lines.len() > 2 {
        lines[1].push_str(canvas.glyphs().cut);
    }
    let cursor = canvas.glyphs().cursor;
    for (row, line) in (0..area.height).zip(&lines) {
        let lead = if row == 0 { cursor } else { " " };
        canvas.draw_text(area, row, &format!(" {lead} {line}"), TextRole::Accent);
    }
}
