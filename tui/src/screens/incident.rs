//! The home screen during an incident: countdowns, nodes, services (worst first), operations and events. During a
//! partition: a picture of the sides, what stops and why, and the timeline. The most important panes get their rows first.

use quorate_view::ClusterView;
use ratatui::layout::{Margin, Rect};

use super::draw_table_pane;
use crate::app::{App, ROOMY_HEIGHT};
use crate::canvas::{Canvas, split_left, split_top};
use crate::location::Pane;
use crate::rows::RowKind;
use crate::table_model::TableId;
use crate::widgets::split_picture::SplitPicture;
use crate::widgets::table;

/// The screen width from which nodes and services are side by side.
const TWO_COLUMN_WIDTH: u16 = 160;

/// The rows that a pane requests: the minimum that is useful, and the maximum that it can fill.
#[derive(Debug, Clone, Copy)]
struct PaneRows {
    least: u16,
    most: u16,
}

const NO_ROWS: PaneRows = PaneRows { least: 0, most: 0 };

/// Returns the request of a table with `count` rows, plus its rule and header. An empty table requests nothing.
fn pane_rows(count: u16, least: u16, most: u16) -> PaneRows {
    if count == 0 {
        return NO_ROWS;
    }
    PaneRows { least: count.min(least) + 2, most: count.min(most).saturating_add(2) }
}

/// Allots each pane its minimum in order, then distributes the remaining rows in the same order.
fn share_rows(requests: &[PaneRows], height: u16) -> Vec<u16> {
    let mut left = height;
    let mut allotted: Vec<u16> = requests
        .iter()
        .map(|request| {
            // A pane is useless without room for a rule, a header and one row.
            let take = if left >= request.least.min(3) { request.least.min(left) } else { 0 };
            left -= take;
            take
        })
        .collect();
    for (allotted, request) in allotted.iter_mut().zip(requests) {
        if *allotted > 0 {
            let more = request.most.saturating_sub(*allotted).min(left);
            *allotted += more;
            left -= more;
        }
    }
    allotted
}

/// Draws the picture of the split, and below it the countdowns, the services and the timeline.
fn draw_split(canvas: &mut Canvas<'_>, area: Rect, app: &App, view: &ClusterView) {
    let ctx = app.cell_context(view);
    let roomy = app.size.1 >= ROOMY_HEIGHT;
    let picture = SplitPicture::new(app, view, area.width);
    let most = if roomy { area.height / 2 } else { area.height * 2 / 3 };
    // The picture gets an empty row above and below it if the screen is high enough.
    let margin = u16::from(roomy && picture.full_height() + 2 <= most);
    let (top, area) = split_top(area, picture.full_height().min(most) + 2 * margin);
    picture.draw(canvas, top.inner(Margin::new(0, margin)));

    let tall = table::row_height(RowKind::Countdowns, area.width);
    let soon = pane_rows(app.count_rows(TableId::Countdowns).saturating_mul(tall), 3 * tall, 12 * tall);
    let services = if roomy { pane_rows(app.count_rows(TableId::TopServices), 2, 12) } else { NO_ROWS };
    let running = if roomy { pane_rows(app.count_rows(TableId::Running), 1, 4) } else { NO_ROWS };
    let happened = pane_rows(app.count_rows(TableId::Timeline).max(1), 2, u16::MAX);
    let panes = [
        (TableId::Countdowns, "WHAT STOPS, STARTS OR STAYS, AND WHY", soon),
        (TableId::TopServices, "[3] SERVICES", services),
        (TableId::Timeline, "[5] TIMELINE, newest first", happened),
        (TableId::Running, "[4] IN PROGRESS", running),
    ];
    let mut heights = share_rows(&panes.map(|(_, _, rows)| rows), area.height);
    // A pane that has the focus must be visible, even if that hides another.
    let focused = panes.iter().position(|(id, ..)| app.focused_pane() == Pane::Table(*id));
    if let Some(at) = focused.filter(|at| heights[*at] == 0) {
        heights.swap(0, at);
    }
    let mut rest = area;
    for ((id, title, _), height) in panes.into_iter().zip(heights) {
        let here;
        (here, rest) = split_top(rest, height);
        if here.height > 1 {
            draw_table_pane(canvas, here, app, &ctx, id, title, "nothing to show");
        }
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
        draw_table_pane(canvas, top, app, &ctx, TableId::Countdowns, "WHAT WILL HAPPEN AUTOMATICALLY", "");
    }
    let none = "no service yet: press {deploy} to deploy one";
    if area.width >= TWO_COLUMN_WIDTH {
        let (both, below) = split_top(rest, heights[1]);
        let (left, right) = split_left(both, area.width / 2, 2);
        draw_table_pane(canvas, left, app, &ctx, TableId::TopNodes, "[2] NODES", "no node is known");
        draw_table_pane(canvas, right, app, &ctx, TableId::TopServices, "[3] SERVICES", none);
        rest = below;
        if heights[2] > 0 {
            let (running, below) = split_top(rest, heights[2]);
            draw_table_pane(canvas, running, app, &ctx, TableId::Running, "[4] IN PROGRESS", "");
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
        draw_table_pane(canvas, running, app, &ctx, TableId::Running, "[4] IN PROGRESS", "");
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
