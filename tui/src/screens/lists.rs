//! The screens that are one table: services, operations, events.

use quorate_core::view::ClusterView;
use ratatui::layout::Rect;

use super::{draw_table_pane, draw_table_with_details};
use crate::app::App;
use crate::canvas::Canvas;
use crate::table_model::TableId;

pub(crate) fn draw_services(canvas: &mut Canvas<'_>, area: Rect, app: &App, view: &ClusterView) {
    let empty = "no service is deployed; press d to write one, or run quorate deploy -f FILE";
    draw_table_with_details(
        canvas,
        area,
        app,
        &app.cell_context(view),
        TableId::Services,
        "[3] SERVICES",
        empty,
    );
}

pub(crate) fn draw_operations(canvas: &mut Canvas<'_>, area: Rect, app: &App, view: &ClusterView) {
    let empty =
        "nothing is under way and nothing was lately: drains, migrations, rollouts and fencing show here";
    draw_table_with_details(
        canvas,
        area,
        app,
        &app.cell_context(view),
        TableId::Operations,
        "[4] OPERATIONS",
        empty,
    );
}

pub(crate) fn draw_events(canvas: &mut Canvas<'_>, area: Rect, app: &App, view: &ClusterView) {
    let empty = "nothing happened since this node started to record";
    draw_table_pane(
        canvas,
        area,
        app,
        &app.cell_context(view),
        TableId::Events,
        "[5] EVENTS, newest first",
        empty,
    );
}
