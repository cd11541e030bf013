//! The first screen in an incident: what will happen by itself, nodes, services with the worst first, operations, events. While the
//! cluster is split: the sides, what stops and why, fencing, the timeline. The most important panes get their rows
//! first.

use quorate_core::view::ClusterView;
use ratatui::layout::Rect;

use super::draw_table_pane;
use crate::app::{App, ROOMY_HEIGHT};
use crate::canvas::{Canvas, split_left, split_top};
use crate::rows::RowKind;
use crate::table_model::TableId;
use crate::widgets::{fencing_summary, link_matrix, table};

/// From here on nodes and services stand side by side.
const TWO_COLUMN_WIDTH: u16 = 160;

/// From here on the sides of a split and the links stand side by side.
const INCIDENT_TWO_COLUMN_WIDTH: u16 = 110;

/// A pane's claim to rows: the least with which it is of use, and all it could use.
#[derive(Debug, Clone, Copy)]
struct PaneRows {
    least: u16,
    most: u16,
}

const NO_ROWS: PaneRows = PaneRows { least: 0, most: 0 };

/// Rule, header and this many rows, none at all where there is nothing.
fn pane_rows(count: u16, least: u16, most: u16) -> PaneRows {
    if count == 0 {
        return NO_ROWS;
    }
    PaneRows { least: count.min(least) + 2, most: count.min(most).saturating_add(2) }
}

/// Gives each claim its least in turn, then shares what is left in the same order.
fn share_rows(claims: &[PaneRows], height: u16) -> Vec<u16> {
    let mut left = height;
    let mut given: Vec<u16> = claims
        .iter()
        .map(|claim| {
            // Less than a rule, a header and a row says nothing.
            let take = if left >= claim.least.min(3) { claim.least.min(left) } else { 0 };
            left -= take;
            take
        })
        .collect();
    for (given, claim) in given.iter_mut().zip(claims) {
        if *given > 0 {
            let more = claim.most.saturating_sub(*given).min(left);
            *given += more;
            left -= more;
        }
    }
    given
}

/// While the cluster is split: the sides and, where there is room, who reaches whom. Returns what is left.
fn draw_partition(canvas: &mut Canvas<'_>, area: Rect, app: &App, view: &ClusterView) -> Rect {
    let beside = area.width >= INCIDENT_TWO_COLUMN_WIDTH;
    let tall = view.links.sides.len() + 1;
    let wanted = if beside { tall.max(view.nodes.len() + 1) } else { tall };
    let height = u16::try_from(wanted + 1).unwrap_or(u16::MAX).min(area.height / 2);
    let (band, rest) = split_top(area, height);
    let left = if beside {
        split_left(band, area.width - link_matrix::matrix_width(view).min(area.width * 3 / 5), 2)
    } else {
        (band, Rect { width: 0, ..band })
    };
    let inner = canvas.draw_rule(left.0, "SIDES: who can decide", "", false);
    let sides = link_matrix::side_lines(canvas, view, app.view_age_ms(), inner.width);
    canvas.draw_lines(inner, &sides, 0);
    if beside {
        let inner = canvas.draw_rule(left.1, "[7] LINKS, the best of all segments", "", false);
        let lines =
            link_matrix::matrix_lines(canvas, view, None, app.view_age_ms(), (inner.width, inner.height));
        canvas.draw_lines(inner, &lines, 0);
    }
    rest
}

/// What stops and why by its deadline, fencing and the timeline; services and nodes where there is room.
fn draw_split(canvas: &mut Canvas<'_>, area: Rect, app: &App, view: &ClusterView) {
    let ctx = app.cell_context(view);
    let area = draw_partition(canvas, area, app, view);
    let beside = area.width >= INCIDENT_TWO_COLUMN_WIDTH;
    let width = if beside { area.width / 2 } else { area.width };
    let fencing = fencing_summary::fencing_lines(canvas, view, app.view_age_ms(), usize::from(width));
    let fence_rows = u16::try_from(fencing.len()).unwrap_or(u16::MAX);
    let tall = table::row_height(RowKind::Countdowns, area.width);
    let soon = pane_rows(app.count_rows(TableId::Countdowns).saturating_mul(tall), 2 * tall, 12 * tall);
    let happened = pane_rows(app.count_rows(TableId::Timeline).max(1), 3, u16::MAX);
    let fence = PaneRows { least: fence_rows.min(3) + 1, most: fence_rows.saturating_add(1) };
    let roomy = app.size.1 >= ROOMY_HEIGHT;
    let listed = |id: TableId, most: u16| match roomy {
        true => pane_rows(app.count_rows(id), 3, most),
        false => NO_ROWS,
    };
    let (services, nodes) = (listed(TableId::TopServices, 30), listed(TableId::TopNodes, 9));
    let running = pane_rows(app.count_rows(TableId::Running), 1, 4);
    let running = if roomy { running } else { NO_ROWS };
    let heights = if beside {
        let both = PaneRows { least: fence.least.max(happened.least), most: u16::MAX };
        let lists =
            PaneRows { least: services.least.max(nodes.least), most: services.most.max(nodes.most).min(12) };
        let parts = share_rows(&[soon, lists, NO_ROWS, both], area.height);
        let running = running.most.min(parts[3].saturating_sub(both.least));
        // Fencing comes before the lists where there is no room for both.
        let parts = if parts[3] < both.least {
            share_rows(&[soon, NO_ROWS, NO_ROWS, both], area.height)
        } else {
            parts
        };
        vec![parts[0], parts[3] - running, parts[1], 0, running]
    } else {
        let parts = share_rows(&[soon, fence, happened, services, nodes, running], area.height);
        vec![parts[0], parts[1] + parts[2], parts[3], parts[4], parts[5]]
    };
    let affected = format!("{} services", view.services.len());
    let (top, rest) = split_top(area, heights[0]);
    if top.height > 0 {
        let title = format!("WHAT STOPS, STARTS OR STAYS, AND WHY: by deadline, of {affected}");
        draw_table_pane(canvas, top, app, &ctx, TableId::Countdowns, &title, "");
    }
    let (both, mut rest) = split_top(rest, heights[1]);
    let (left, right) = if beside {
        split_left(both, both.width / 2, 2)
    } else {
        split_top(both, fence.most.min(both.height.saturating_sub(happened.least)).max(fence.least))
    };
    if left.height > 1 {
        let inner = canvas.draw_rule(left, "[8] FENCING", "", false);
        canvas.draw_lines(inner, &fencing, 0);
    }
    if right.height > 1 {
        draw_table_pane(
            canvas,
            right,
            app,
            &ctx,
            TableId::Timeline,
            "[5] TIMELINE, newest first",
            "nothing happened yet",
        );
    }
    for (height, id, title) in [
        (heights[2], TableId::TopServices, "[3] SERVICES"),
        (heights[3], TableId::TopNodes, "[2] NODES"),
        (heights[4], TableId::Running, "4 UNDER WAY"),
    ] {
        let (here, below) = split_top(rest, height);
        if here.height > 1 && beside && id == TableId::TopServices {
            let (left, right) = split_left(here, here.width / 2, 2);
            draw_table_pane(canvas, left, app, &ctx, id, title, "");
            draw_table_pane(canvas, right, app, &ctx, TableId::TopNodes, "[2] NODES", "");
        } else if here.height > 1 {
            draw_table_pane(canvas, here, app, &ctx, id, title, "");
        }
        rest = below;
    }
}

pub(crate) fn draw(canvas: &mut Canvas<'_>, area: Rect, app: &App, view: &ClusterView) {
    if app.is_partitioned() {
        return draw_split(canvas, area, app, view);
    }
    let ctx = app.cell_context(view);
    let nodes = PaneRows {
        least: app.count_rows(TableId::TopNodes).clamp(1, if app.size.1 >= ROOMY_HEIGHT { 5 } else { 3 }) + 2,
        ..pane_rows(app.count_rows(TableId::TopNodes), 3, 9)
    };
    let nodes = PaneRows { most: nodes.most.max(nodes.least), ..nodes };
    let services = app.count_rows(TableId::TopServices);
    let services = PaneRows { least: services.clamp(1, 5) + 2, most: services.max(1).saturating_add(2) };
    let tall = table::row_height(RowKind::Countdowns, area.width);
    let soon = pane_rows(app.count_rows(TableId::Countdowns).saturating_mul(tall), 3 * tall, 8 * tall);
    let running = pane_rows(app.count_rows(TableId::Running), 2, 8);
    let events = pane_rows(app.count_rows(TableId::Timeline).max(1), 2, u16::MAX);
    let heights = if area.width >= TWO_COLUMN_WIDTH {
        let both = PaneRows { least: nodes.least.max(services.least), most: nodes.most.max(services.most) };
        share_rows(&[soon, both, running, events], area.height)
    } else {
        share_rows(&[soon, services, running, nodes, events], area.height)
    };
    let (top, mut rest) = split_top(area, heights[0]);
    if top.height > 0 {
        draw_table_pane(canvas, top, app, &ctx, TableId::Countdowns, "WHAT WILL HAPPEN BY ITSELF", "");
    }
    let none = "no service yet: press d to deploy one";
    if area.width >= TWO_COLUMN_WIDTH {
        let (both, below) = split_top(rest, heights[1]);
        let (left, right) = split_left(both, area.width / 2, 2);
        draw_table_pane(canvas, left, app, &ctx, TableId::TopNodes, "[2] NODES", "no node is known");
        draw_table_pane(canvas, right, app, &ctx, TableId::TopServices, "[3] SERVICES", none);
        rest = below;
        if heights[2] > 0 {
            let (running, below) = split_top(rest, heights[2]);
            draw_table_pane(canvas, running, app, &ctx, TableId::Running, "4 UNDER WAY", "");
            rest = below;
        }
        draw_table_pane(
            canvas,
            rest,
            app,
            &ctx,
            TableId::Timeline,
            "[5] EVENTS, newest first",
            "nothing happened yet",
        );
        return;
    }
    let (nodes, below) = split_top(rest, heights[3]);
    if nodes.height > 0 {
        draw_table_pane(canvas, nodes, app, &ctx, TableId::TopNodes, "[2] NODES", "no node is known");
    }
    let (services, below) = split_top(below, heights[1]);
    if services.height > 0 {
        draw_table_pane(canvas, services, app, &ctx, TableId::TopServices, "[3] SERVICES", none);
    }
    let (running, below) = split_top(below, heights[2]);
    if running.height > 0 {
        draw_table_pane(canvas, running, app, &ctx, TableId::Running, "4 UNDER WAY", "");
    }
    if below.height > 1 {
        draw_table_pane(
            canvas,
            below,
            app,
            &ctx,
            TableId::Timeline,
            "[5] EVENTS, newest first",
            "nothing happened yet",
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_go_to_the_most_important_first_and_never_beyond_the_screen() {
        let claims = [
            PaneRows { least: 6, most: 12 },
            PaneRows { least: 7, most: 30 },
            PaneRows { least: 4, most: 90 },
        ];
        assert_eq!(share_rows(&claims, 100), [12, 30, 58]);
        assert_eq!(share_rows(&claims, 20), [9, 7, 4]);
        assert_eq!(share_rows(&claims, 8), [8, 0, 0]);
        for height in 0..60 {
            assert!(share_rows(&claims, height).iter().sum::<u16>() <= height);
        }
    }
}
