//! Moves the operator: between screens, panes, rows and cells, and back.

use crate::actions;
use crate::app::{App, Location, Pane, ScreenId};
use crate::commands::UiCommand;
use crate::draw;
use crate::keymap::Chord;
use crate::msg::CockpitRequest;
use crate::popups::why;
use crate::rows::{RowSubject, TableRow};
use crate::table_model::{TableId, TableModel};

/// Screens that are remembered for the way back.
const MAX_HISTORY: usize = 32;
/// For so long after the cursor moved, rows keep their order.
const ORDER_HOLD_MS: u64 = 1_500;

/// Goes to a screen; the way back stays known.
pub(crate) fn go_to_screen(app: &mut App, screen: ScreenId) {
    if app.location.screen == screen {
        return;
    }
    share_selection(app);
    let before = std::mem::replace(&mut app.location, Location::new(screen));
    app.history.push(before);
    if app.history.len() > MAX_HISTORY {
        app.history.remove(0);
    }
    app.refresh_tables();
}

pub(crate) fn move_focus(app: &mut App, by: isize) {
    let panes = app.screen_panes();
    // An empty pane cannot have the focus, so start from the pane that has it.
    let from = panes.iter().position(|pane| *pane == app.focused_pane()).unwrap_or_default();
    let steps =
        (1..=panes.len() as isize).map(|step| (from as isize + by * step).rem_euclid(panes.len() as isize));
    if let Some(next) = steps.map(|at| at as usize).find(|at| draw::can_focus(app, panes[*at])) {
        app.location.focus = next;
    }
    app.location.scroll = 0;
}

pub(crate) fn half_page(app: &App) -> isize {
    isize::try_from(app.size.1 / 2).unwrap_or(1).max(1)
}

pub(crate) fn move_cursor(app: &mut App, by: isize) {
    app.order_held_until_ms = app.now_ms + ORDER_HOLD_MS;
    match app.focused_pane() {
        Pane::Table(TableId::Board) => app.move_down_board(by),
        Pane::Table(_) => {
            if let Some(table) = app.focused_table_mut() {
                table.move_cursor(by);
            }
        }
        Pane::Log => app.logs.scroll_by(by.saturating_neg()),
        Pane::Facts | Pane::Fences | Pane::Spec | Pane::Versions => {
            let most = draw::count_text_lines(app).saturating_sub(1);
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

pub(crate) fn open_selected(app: &mut App) -> Vec<CockpitRequest> {
    if app.is_on_board() && app.board.is_on_group() {
        app.board.open_group();
        app.refresh_board();
        return Vec::new();
    }
    if app.focused_pane() == Pane::Versions {
        return crate::update::run_command(app, UiCommand::Rollback, Chord::ENTER);
    }
    let subject = app.current_subject();
    let is_instance_row = matches!(app.current_row(), Some(TableRow::Instance(_)));
    let service = app.service_under(&subject).map(|service| ScreenId::Service(service.name.clone()));
    match (subject, service.filter(|service| *service != app.location.screen && !is_instance_row)) {
        (RowSubject::Node(node), _) => go_to_screen(app, ScreenId::Node(node)),
        (RowSubject::Job(name, _), _) if app.location.screen != ScreenId::Job(name.clone()) => {
            go_to_screen(app, ScreenId::Job(name));
        }
        (RowSubject::Job(..), _) => return actions::show_logs(app),
        (RowSubject::Instance(key), _)
            if is_instance_row && app.find_instance(&key).is_some_and(|it| it.pid.is_some()) =>
        {
            return actions::show_logs(app);
        }
        (_, Some(service)) => go_to_screen(app, service),
        (subject @ (RowSubject::Instance(_) | RowSubject::Operation(_)), None) => {
            why::open_answer(app, subject);
        }
        (RowSubject::Service(_) | RowSubject::Nothing, None) => {}
    }
    Vec::new()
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
    if app.is_home() && app.board.close_group() {
        return app.refresh_board();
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

/// What is selected here is selected on the next screen too.
fn share_selection(app: &mut App) {
    let subject = app.subject_under_cursor();
    let (name, tables) = match (&subject, app.service_under(&subject)) {
        _ if app
            .focused_table()
            .is_some_and(|table| table.id.is_newest_first() || table.id == TableId::Links) =>
        {
            return;
        }
        (RowSubject::Node(node), _) => {
            (node.to_string(), [TableId::Nodes, TableId::TopNodes, TableId::Fencing])
        }
        (_, Some(service)) => {
            (service.name.to_string(), [TableId::Board, TableId::Services, TableId::TopServices])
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
    if app.is_on_board() {
        return app.move_along_board(by);
    }
    if let Some(table) = app.focused_table_mut() {
        table.hidden_columns = table
            .hidden_columns
            .saturating_add_signed(by)
            .min(table.id.row_kind().column_headers().len() - 1);
    }
}
