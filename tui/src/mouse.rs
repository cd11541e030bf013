//! Clicks and the wheel. Drawing notes what lies where; a click selects, a second one opens, and none confirms anything.

use crossterm::event::KeyCode;
use ratatui::layout::Position;

use crate::app::{App, Pane};
use crate::board::BoardCursor;
use crate::commands::UiCommand;
use crate::keymap::Chord;
use crate::msg::CockpitRequest;
use crate::table_model::TableId;
use crate::{draw, navigation, popups, update};

/// What a click on a part of the screen means.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ClickTarget {
    Command(UiCommand),
    /// The first key of a sequence.
    Menu(Chord),
    /// `top` is the first row on screen.
    Row {
        table: TableId,
        at: usize,
        top: usize,
    },
    Cell {
        cursor: BoardCursor,
        at: usize,
        top: usize,
    },
    Column(TableId, usize),
    /// A line of the list in the topmost popup.
    Choice(usize),
}

pub(crate) fn on_click(app: &mut App, column: u16, row: u16) -> Vec<CockpitRequest> {
    let target = draw::find_click_target(app, Position::new(column, row));
    app.note_input();
    app.pending_keys.clear();
    let is_second = match target {
        None => false,
        Some(ClickTarget::Command(cmd)) => return update::run_command(app, cmd, Chord::ENTER),
        Some(ClickTarget::Choice(at)) => return popups::choose_line(app, at),
        Some(ClickTarget::Menu(key)) => {
            app.pending_keys.push(key);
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
    if is_second { navigation::open_selected(app) } else { Vec::new() }
}

/// Says whether the cursor was there already.
fn select_row(app: &mut App, id: TableId, at: usize, top: usize) -> bool {
    let was_there = app.focused_table().is_some_and(|table| table.id == id && table.cursor == at);
    if let Some(focus) = app.screen_panes().iter().position(|pane| *pane == Pane::Table(id)) {
        app.location.focus = focus;
    }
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
    let rows = if app.focused_table().is_some() { 1 } else { 3 };
    navigation::move_cursor(app, if is_up { -rows } else { rows });
    Vec::new()
}
