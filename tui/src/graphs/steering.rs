//! The keys and clicks of the graphs: their subject, their span, and the cursor.

use quorate_model::units::WallMs;
use quorate_paint::time_axis::TimeAxis;
use quorate_trends::TrendSpan;
use quorate_view::{ClusterView, Severity};

use crate::app::App;
use crate::commands::UiCommand;
use crate::graphs::chart_set::GraphSubject;
use crate::graphs::layout::ChartColumns;
use crate::location::ScreenId;
use crate::navigation::go_to_screen;

/// The bars that the keys for a page move the cursor by.
const PAGE_BARS: usize = 10;

/// Opens the graphs of the selection, or else those of all hosts.
pub(crate) fn open_graphs(app: &mut App) {
    let is_open = app.location.screen == ScreenId::Graphs;
    if let Some(subject) = app.find_graph_subject(&app.current_subject()) {
        app.graphs.page = subject;
    } else if !is_open {
        app.graphs.page = GraphSubject::Hosts;
    }
    if !is_open {
        app.graphs.cursor = None;
        app.graphs.until = None;
    }
    app.popups.clear();
    go_to_screen(app, ScreenId::Graphs);
}

/// Opens the graphs with the cursor at a time. Returns true if the cursor was already there.
pub(crate) fn select_moment(app: &mut App, at: WallMs) -> bool {
    open_graphs(app);
    app.graphs.cursor.replace(at) == Some(at)
}

/// Carries out a general command of movement. Returns false if the command is none, or the graphs are not open.
pub(crate) fn move_in_graphs(app: &mut App, cmd: UiCommand) -> bool {
    if app.location.screen != ScreenId::Graphs {
        return false;
    }
    match cmd {
        UiCommand::Up => turn_page(app, -1),
        UiCommand::Down => turn_page(app, 1),
        UiCommand::Left | UiCommand::Right => step_cursor(app, cmd == UiCommand::Left),
        UiCommand::PageUp | UiCommand::PageDown => {
            for _ in 0..PAGE_BARS {
                step_cursor(app, cmd == UiCommand::PageUp);
            }
        }
        UiCommand::Top => app.graphs.cursor = app.shown_charts().map(|set| set.axis.from),
        UiCommand::Bottom => {
            app.graphs.cursor = None;
            app.graphs.until = None;
        }
        _ => return false,
    }
    true
}

pub(crate) fn choose_next_span(app: &mut App) {
    let current = app.graphs.span();
    choose_span(app, TrendSpan::ALL.into_iter().find(|span| *span > current).unwrap_or(TrendSpan::Hour));
}

pub(crate) fn choose_span(app: &mut App, span: TrendSpan) {
    app.graphs.chosen_span = Some(span);
    centre_on_cursor(app);
}

/// Puts the cursor in the middle of the axis, as far as the recorded week allows.
fn centre_on_cursor(app: &mut App) {
    let Some(now) = app.view.as_ref().map(|view| view.at) else { return };
    let length = app.graphs.span().length().0;
    let earliest = (now.0 + length).saturating_sub(TrendSpan::Week.length().0);
    let until = app.graphs.cursor.map(|cursor| WallMs((cursor.0 + length / 2).max(earliest)));
    app.graphs.until = until.filter(|until| *until < now);
}

/// Moves the cursor by one bar. At an edge of a span that the operator has chosen, the axis moves along.
fn step_cursor(app: &mut App, is_back: bool) {
    let Some(set) = app.shown_charts() else { return };
    let Some(now) = app.view.as_ref().map(|view| view.at) else { return };
    let axis = TimeAxis { columns: ChartColumns::of(&set.window.subject, app.size.0).bars, ..set.axis };
    let start_of_column = |column: u16| axis.start_of(axis.points_in(column).start);
    let Some(column) = app.graphs.cursor.and_then(|cursor| axis.column_at(cursor)) else {
        // While the axis is on its way to the cursor, the cursor waits.
        if app.wanted_window().as_ref() == Some(&set.window) {
            app.graphs.cursor = Some(start_of_column(axis.columns.saturating_sub(1)));
        }
        return;
    };
    let next = if is_back {
        WallMs(start_of_column(column).0.saturating_sub(axis.step_ms))
    } else {
        axis.start_of(axis.points_in(column).end)
    };
    let is_in_week = next <= now && now.0 - next.0 < TrendSpan::Week.length().0;
    if let Some(column) = axis.column_at(next) {
        app.graphs.cursor = Some(start_of_column(column));
    } else if is_in_week && app.graphs.chosen_span.is_some() {
        app.graphs.cursor = Some(next);
        centre_on_cursor(app);
    }
}

/// Moves the cursor to the nearest release or incident in a direction.
pub(crate) fn jump_to_mark(app: &mut App, is_back: bool) {
    let Some(set) = app.shown_charts() else { return };
    let incidents = app.list_charted_incidents(set).into_iter().map(|report| report.span.from);
    let mut times: Vec<WallMs> = set.marks.iter().map(|mark| mark.at).chain(incidents).collect();
    times.retain(|at| {
        let is_ahead = |cursor: WallMs| if is_back { *at < cursor } else { *at > cursor };
        set.axis.point_at(*at).is_some() && app.graphs.cursor.is_none_or(is_ahead)
    });
    let found = if is_back { times.into_iter().max() } else { times.into_iter().min() };
    if found.is_some() {
        app.graphs.cursor = found;
    } else {
        let direction = if is_back { "earlier" } else { "later" };
        app.show_notice(Severity::Notice, format!("this span has no {direction} release or incident"));
    }
}

/// Goes to the comparison of the hosts, or back from it.
pub(crate) fn toggle_hosts(app: &mut App) {
    if app.graphs.page == GraphSubject::Hosts {
        let first = app.view.as_deref().and_then(|view| list_pages(view).into_iter().next());
        app.graphs.page = app.graphs.page_before_hosts.take().or(first).unwrap_or_default();
    } else {
        app.graphs.page_before_hosts = Some(std::mem::replace(&mut app.graphs.page, GraphSubject::Hosts));
    }
}

/// Lists the projects and the services outside them by name, then all hosts, then each host.
fn list_pages(view: &ClusterView) -> Vec<GraphSubject> {
    let services = view.services.values().filter(|service| !service.is_helper());
    let mut pages: Vec<GraphSubject> = services.map(|service| GraphSubject::containing(service)).collect();
    pages.sort_by_cached_key(|page| (page.name().to_owned(), matches!(page, GraphSubject::Service(_))));
    pages.dedup();
    pages.push(GraphSubject::Hosts);
    pages.extend(view.nodes.keys().cloned().map(GraphSubject::Node));
    pages
}

fn turn_page(app: &mut App, by: isize) {
    let Some(mut pages) = app.view.as_deref().map(list_pages) else { return };
    let current = match &app.graphs.page {
        GraphSubject::Service(name) => app.find_service(name).map(GraphSubject::containing),
        other => Some(other.clone()),
    };
    let position = pages.iter().position(|page| Some(page) == current.as_ref());
    let next = position.map_or(0, |at| (at as isize + by).rem_euclid(pages.len() as isize) as usize);
    app.graphs.page = pages.swap_remove(next);
}
