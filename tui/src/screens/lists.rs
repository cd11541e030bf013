//! The screens that are one table: services, instances, agents, operations, events.

use quorate_view::ClusterView;
use ratatui::layout::Rect;

use super::{draw_table_pane, draw_table_with_details};
use crate::app::App;
use crate::canvas::Canvas;
use crate::table_model::TableId;

pub(crate) fn draw_services(canvas: &mut Canvas<'_>, area: Rect, app: &App, view: &ClusterView) {
    let empty = "no service is deployed; press {deploy} to write one, or run quorate deploy -f FILE";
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
    let empty = "No recent operations. Drains, migrations, rollouts and fencing appear here.";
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

pub(crate) fn draw_instances(canvas: &mut Canvas<'_>, area: Rect, app: &App, view: &ClusterView) {
    draw_table_with_details(
        canvas,
        area,
        app,
        &app.cell_context(view),
        TableId::Instances,
        "INSTANCES",
        "No instances.",
    );
}

pub(crate) fn draw_agents(canvas: &mut Canvas<'_>, area: Rect, app: &App, view: &ClusterView) {
    let empty = "No agents or cells have joined. They are nodes that run instances without a log or a vote.";
    draw_table_with_details(
        canvas,
        area,
        app,
        &app.cell_context(view),
        TableId::Agents,
        "AGENTS AND CELLS",
        empty,
    );
}
