//! The screens, one file each. Drawing is pure: a screen reads the cockpit's state and writes cells.

pub(crate) mod fencing;
pub(crate) mod graphs;
pub(crate) mod home;
pub(crate) mod incident;
pub(crate) mod jobs;
pub(crate) mod links;
pub(crate) mod lists;
pub(crate) mod logs;
pub(crate) mod node;
pub(crate) mod node_cards;
pub(crate) mod past_incidents;
pub(crate) mod place;
pub(crate) mod raft;
pub(crate) mod releases;
pub(crate) mod service;

use quorate_paint::surface::split_top;
use ratatui::layout::Rect;

use crate::app::App;
use crate::canvas::Canvas;
use crate::location::Pane;
use crate::rows::CellContext;
use crate::table_model::TableId;
use crate::widgets::{details, table};

/// Draws one of the cockpit's tables with a title.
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
    let empty = if app.count_rows(id) == 0 { app.keymap.fill_keys(empty) } else { String::new() };
    table::draw_titled(canvas, area, title, app.tables.get(&id), ctx, focused, &empty);
}

/// Draws a titled table, and the details of its selected row in the remaining room.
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
        // These lists have no graphs, so that they cause no output while nothing changes.
        TableId::Services | TableId::Operations | TableId::Instances | TableId::Agents => {
            details::draw_reasons(canvas, below, app);
        }
        _ => details::draw(canvas, below, app, ctx),
    }
}
