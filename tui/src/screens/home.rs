//! The first screen while there is no incident: the board, the thing under the cursor, what is under way, and what changed.

use quorate_core::view::ClusterView;
use ratatui::layout::Rect;

use super::draw_table_pane;
use crate::app::{App, Pane};
use crate::canvas::{Canvas, split_bottom, split_top};
use crate::popups::{Popup, dialog};
use crate::table_model::TableId;
use crate::widgets::board_grid::BoardGrid;
use crate::widgets::details;

pub(crate) fn draw(canvas: &mut Canvas<'_>, area: Rect, app: &App, view: &ClusterView) {
    let (ctx, Some(table)) = (&app.cell_context(view), app.tables.get(&TableId::Board)) else { return };
    let moving = app
        .popups
        .last()
        .and_then(|popup| if let Popup::Dialog(dialog) = popup { dialog.board_move.as_ref() } else { None });
    let area = area.intersection(
        split_bottom(canvas.buf.area, moving.map_or(0, |_| dialog::docked_height(app.size.1))).0,
    );
    let grid = BoardGrid { app, ctx, table, moving };
    let wanted = grid.head_height() + app.count_rows(TableId::Board).max(1) + u16::from(app.size.1 >= 30);
    let most = if moving.is_some() || app.is_wide || area.height < 16 {
        area.height
    } else {
        area.height - (area.height / 3).max(6)
    };
    let (board, rest) = split_top(area, wanted.min(most));
    grid.draw(canvas, board);

    let (selected, rest) = split_top(
        rest,
        if view.services.is_empty() && !app.board.cursor.is_on_node {
            0
        } else {
            rest.height.div_ceil(2).min(9)
        },
    );
    details::draw(canvas, selected, app, ctx);
    // What is under way takes its rows from the changes, so that nothing above moves.
    let running = app.count_rows(TableId::Running);
    let (under_way, changes) = split_top(
        rest,
        if running == 0 || (app.focused_pane() == Pane::Table(TableId::Changes) && rest.height < running + 5)
        {
            0
        } else {
            running + 2
        },
    );
    draw_table_pane(canvas, under_way, app, ctx, TableId::Running, "UNDER WAY", "");
    if changes.height > 1 {
        draw_table_pane(
            canvas,
            changes,
            app,
            ctx,
            TableId::Changes,
            "CHANGES by people and faults",
            "the events have every step",
        );
    }
}
