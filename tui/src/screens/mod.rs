//! The screens, one file each. Views are pure: they read the cockpit's memory and write cells.

pub(crate) mod fencing;
pub(crate) mod home;
pub(crate) mod incident;
pub(crate) mod jobs;
pub(crate) mod links;
pub(crate) mod lists;
pub(crate) mod logs;
pub(crate) mod node;
pub(crate) mod node_cards;
pub(crate) mod raft;
pub(crate) mod service;

use ratatui::layout::Rect;

use crate::app::{App, Pane};
use crate::canvas::{Canvas, split_top};
use crate::rows::CellContext;
use crate::table_model::TableId;
use crate::widgets::{details, table};

/// A titled table of the cockpit's memory.
pub(crate) fn draw_table_pane(
    canvas: &mut Canvas<'_>,
    area: Rect,
    app: &App,
    ctx: &CellContext<'_>,
    id: TableId,
    title: &str,
    empty: &str,
) {
    let focused = app.focused_pane() == Pane::Table(id);
    table::draw_titled(canvas, area, title, app.tables.get(&id), ctx, focused, empty);
}

/// A titled table, and in the rows that it leaves, all about its selected row.
pub(crate) fn draw_table_with_details(
    canvas: &mut Canvas<'_>,
    area: Rect,
    app: &App,
    ctx: &CellContext<'_>,
    id: TableId,
    title: &str,
    empty: &str,
) {
    let rows = app.count_rows(id);
    let height = if app.is_wide || rows == 0 || area.height < 10 {
        area.height
    } else {
        (rows + 3).min(area.height * 2 / 3)
    };
    let (table, below) = split_top(area, height);
    draw_table_pane(canvas, table, app, ctx, id, title, empty);
    match id {
        // Lists stand still while nothing changes, so they have no graphs.
        TableId::Services | TableId::Operations => details::draw_reasons(canvas, below, app),
        _ => details::draw(canvas, below, app, ctx),
    }
}
