//! Handles clicks and the wheel. Drawing records the click targets. A click selects, a second click opens, and no click
//! ever confirms an action.

use crossterm::event::KeyCode;
use quorate_paint::chord::Chord;
use ratatui::layout::Position;

use crate::app::App;
use crate::canvas::ClickTarget;
use crate::commands::UiCommand;
use crate::dispatch::{open_selected, run_command};
use crate::graphs::steering::{choose_span, select_moment};
use crate::location::Pane;
use crate::msg::CockpitRequest;
use crate::table_model::TableId;
use crate::{draw, navigation, popups};

pub(crate) fn on_click(app: &mut App, column: u16, row: u16) -> Vec<CockpitRequest> {
    let target = draw::find_click_target(app, Position::new(column, row));
    app.note_input();
    app.pending_keys.clear();
    let is_second = match target {
        None => false,
        Some(ClickTarget::Command(cmd)) => return run_command(app, cmd, Chord::ENTER),
        Some(ClickTarget::Choice(at)) => return popups::choose_line(app, at),
        Some(ClickTarget::Time(at)) => return app.go_to_time(at),
        Some(ClickTarget::Moment(at)) => {
            if select_moment(app, at) {
                return run_command(app, UiCommand::MomentLogs, Chord::ENTER);
            }
            false
        }
        Some(ClickTarget::Span(span)) => {
            choose_span(app, span);
            false
        }
        Some(ClickTarget::Menu(key)) => {
            app.pending_keys.push(key);
            false
        }
        Some(ClickTarget::Release(row)) => {
            app.queries.releases.select_row(row);
            app.location.focus = 0;
            app.location.scroll = 0;
            false
        }
        Some(ClickTarget::Column(table, column)) => {
            app.table_mut(table).sort_by_column(Some(column));
            app.refresh_tables();
            false
        }
        Some(ClickTarget::Row { table, at, top }) => select_row(app, table, at, top),
        Some(ClickTarget::Cell { cursor, at, top }) => {
            let was_there = std::mem::replace(&mut app.board.cursor, cursor) == app.board.cursor;
            select_row(app, TableId::Board, at, top) && was_there
        }
    };
    if is_second { open_selected(app) } else { Vec::new() }
}

/// Selects a row. Returns true if the row was already selected.
fn select_row(app: &mut App, id: TableId, at: usize, top: usize) -> bool {
    let was_there = app.focused_table().is_some_and(|table| table.id == id && table.cursor == at);
    if let Some(focus) = app.screen_panes().iter().position(|pane| *pane == Pane::Table(id)) {
        app.location.focus = focus;
    }
    app.has_moved_cursor = true;
    let table = app.table_mut(id);
    table.select_row(at);
    table.pinned_top = Some(top);
    app.refresh_board();
    was_there
}

pub(crate) fn on_wheel(app: &mut App, is_up: bool) -> Vec<CockpitRequest> {
    if !app.popups.is_empty() {
        return popups::on_key(app, if is_up { KeyCode::Up } else { KeyCode::Down }.into());
    }
    let rows = if app.focused_table().is_some() || app.focused_pane() == Pane::Releases { 1 } else { 3 };
    navigation::move_cursor(app, if is_up { -rows } else { rows });
    Vec::new()
}
