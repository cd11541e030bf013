//! Navigation between screens, panes, rows and cells, including the way back.

use crate::app::{App, can_focus};
use crate::location::{Location, Pane, ScreenId};
use crate::rows::RowSubject;
use crate::screens;
use crate::table_model::{TableId, TableModel};

/// The most screens kept in the navigation history.
const MAX_HISTORY: usize = 32;
/// How long rows keep their order after the cursor has moved.
const ORDER_HOLD_MS: u64 = 1_500;

/// Switches to a screen, and records the current screen in the navigation history.
pub(crate) fn go_to_screen(app: &mut App, screen: ScreenId) {
    if app.location.screen == screen {
        return;
    }
    app.queries.asked_place = None;
    share_selection(app);
    // During an outage, home must show the worst service, which the one whose log was read may scroll away.
    if screen == ScreenId::Overview && app.location.screen == ScreenId::Logs && app.has_outage {
        for id in [TableId::Board, TableId::TopServices] {
            let table = app.table_mut(id);
            (table.cursor, table.selected_id) = (0, None);
        }
    }
    let before = std::mem::replace(&mut app.location, Location::new(screen));
    app.history.push(before);
    if app.history.len() > MAX_HISTORY {
        app.history.remove(0);
    }
    app.refresh_tables();
}

pub(crate) fn move_focus(app: &mut App, by: isize) {
    app.has_moved_cursor = true;
    let panes = app.screen_panes();
    // An empty pane cannot have the focus, so start from the pane that has it.
    let from = panes.iter().position(|pane| *pane == app.focused_pane()).unwrap_or_default();
    let steps =
        (1..=panes.len() as isize).map(|step| (from as isize + by * step).rem_euclid(panes.len() as isize));
    if let Some(next) = steps.map(|at| at as usize).find(|at| can_focus(app, panes[*at])) {
        app.location.focus = next;
    }
    app.location.scroll = 0;
}

pub(crate) fn half_page(app: &App) -> isize {
    isize::try_from(app.size.1 / 2).unwrap_or(1).max(1)
}

pub(crate) fn move_cursor(app: &mut App, by: isize) {
    app.has_moved_cursor = true;
    app.order_held_until_ms = app.now_ms + ORDER_HOLD_MS;
    match app.focused_pane() {
        Pane::Table(TableId::Board) => app.move_down_board(by),
        Pane::Table(_) => {
            if let Some(table) = app.focused_table_mut() {
                table.move_cursor(by);
            }
        }
        Pane::Releases => app.queries.releases.move_cursor(by),
        Pane::Log => app.logs.scroll_by(by.saturating_neg()),
        Pane::Facts | Pane::Fences | Pane::Spec | Pane::Versions => {
            let most = count_text_lines(app).saturating_sub(1);
            app.location.scroll = app.location.scroll.saturating_add_signed(by).min(most);
        }
    }
}

pub(crate) fn change_table(app: &mut App, change: impl FnOnce(&mut TableModel)) {
    if let Some(table) = app.focused_table_mut() {
        change(table);
    }
    app.refresh_tables();
}

pub(crate) fn go_back(app: &mut App) {
    if let Some(table) = app.focused_table_mut()
        && (!table.filter.is_empty() || !table.marked.is_empty())
    {
        table.set_filter("");
        table.marked.clear();
        app.refresh_tables();
        return;
    }
    if app.location.screen == ScreenId::Logs && app.logs.cancel_search() {
        return;
    }
    if app.location.screen == ScreenId::Logs && app.logs.clear_selection() {
        return;
    }
    if app.is_home() && app.board.close_group() {
        return app.refresh_board();
    }
    if app.location.screen == ScreenId::Overview {
        return;
    }
    share_selection(app);
    if let Some(place) = app.history.pop() {
        app.location = place;
        app.refresh_tables();
    } else if app.location.screen != ScreenId::Overview {
        app.location = Location::new(ScreenId::Overview);
        app.refresh_tables();
    }
}

/// Carries the current selection over to the tables of other screens.
fn share_selection(app: &mut App) {
    let subject = app.subject_under_cursor();
    let (name, tables) = match (&subject, app.service_under(&subject)) {
        _ if app
            .focused_table()
            .is_some_and(|table| table.id.is_newest_first() || table.id == TableId::Links) =>
        {
            return;
        }
        (RowSubject::Node(node), _) => (node.to_string(), vec![TableId::Nodes, TableId::Fencing]),
        (_, Some(service)) => {
            (service.name.to_string(), vec![TableId::Board, TableId::Services, TableId::TopServices])
        }
        _ => return,
    };
    if !app.is_on_board() {
        match subject {
            RowSubject::Node(node) if app.board.cursor.is_on_node => app.board.cursor.node = Some(node),
            RowSubject::Node(_) => {}
            _ => app.board.cursor.is_on_node = false,
        }
    }
    for id in tables {
        app.table_mut(id).selected_id = Some(name.clone());
    }
}

pub(crate) fn move_sideways(app: &mut App, by: isize) {
    app.has_moved_cursor = true;
    if app.is_on_board() {
        return app.move_along_board(by);
    }
    if app.focused_pane() == Pane::Log {
        return app.logs.scroll_sideways(by);
    }
    if let Some(table) = app.focused_table_mut() {
        table.hidden_columns = table
            .hidden_columns
            .saturating_add_signed(by)
            .min(table.id.row_kind().column_headers().len() - 1);
    }
}

/// Returns the number of lines in the focused text pane, which limits scrolling.
pub(crate) fn count_text_lines(app: &App) -> usize {
    let width = usize::from(app.size.0);
    match (&app.location.screen, app.focused_pane(), &app.view) {
        (ScreenId::Node(node), Pane::Facts, Some(view)) => {
            view.nodes.get(node).map_or(0, |n| screens::node::fact_lines(&app.theme, n, width).len())
        }
        (ScreenId::Raft, _, Some(view)) => view.nodes.len(),
        (ScreenId::Releases(_), _, Some(view)) => screens::releases::count_text_lines(app, view),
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
