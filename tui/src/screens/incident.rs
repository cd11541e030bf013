//! The home screen while the cluster is split: a picture of the sides, the choices of the most urgent decision, what stops
//! and why, and the timeline. A minority knows only what stops, so it has no other table.

use quorate_paint::format;
use quorate_paint::pane_heights::{PaneRows, share_rows};
use quorate_paint::surface::{centered_area, split_top};
use quorate_view::ClusterView;
use ratatui::layout::{Margin, Rect};

use super::draw_table_pane;
use crate::app::{App, ROOMY_HEIGHT};
use crate::canvas::Canvas;
use crate::location::Pane;
use crate::rows::RowKind;
use crate::split::{describe_power_off, describe_urgent_step};
use crate::table_model::TableId;
use crate::widgets::decision_pane::DecisionPane;
use crate::widgets::split_picture::SplitPicture;
use crate::widgets::table;

/// A box with its quorum, its nodes and one more row.
const MIN_PICTURE_HEIGHT: u16 = 5;

pub(crate) fn draw(canvas: &mut Canvas<'_>, area: Rect, app: &App, view: &ClusterView) {
    let ctx = app.cell_context(view);
    let roomy = app.size.1 >= ROOMY_HEIGHT;
    let decision = DecisionPane::of(app, view);
    let decision_height = decision.as_ref().map_or(0, |decision| decision.height(area.width));
    let is_compact = app.is_compact_split();
    let is_minority = app.is_in_minority();
    let step = describe_urgent_step(view, ctx.age_ms)
        .or_else(|| describe_power_off(view, ctx.age_ms).filter(|_| is_compact || decision.is_none()));
    let step_height = u16::from(step.is_some());

    let picture = SplitPicture::new(app, view, area.width);
    let is_on_picture = is_compact && app.focused_pane() == Pane::Table(TableId::TopServices);
    // A table that has the focus keeps three rows.
    let kept = if is_on_picture { 0 } else { 3 };
    let left = area.height.saturating_sub(decision_height + step_height + kept).max(MIN_PICTURE_HEIGHT);
    let most = if roomy && !is_minority {
        left.min(area.height / 2)
    } else {
        left.min(area.height * 2 / 3 + u16::from(is_compact))
    };
    // The picture gets an empty row above and below it if the screen is high enough.
    let margin = u16::from(roomy && picture.full_height() + 2 <= most);
    let (top, area) = split_top(area, picture.full_height().min(most) + 2 * margin);
    picture.draw(canvas, top.inner(Margin::new(0, margin)));

    let (line, area) = split_top(area, step_height);
    if let Some((text, role)) = step {
        let text = format::clean(&text);
        canvas.draw_text(centered_area(line, text.chars().count().min(1_000) as u16, 1), 0, &text, role);
    }
    let (choices, mut rest) = split_top(area, decision_height);
    if let Some(decision) = &decision {
        decision.draw(canvas, choices);
    }

    let tall = table::row_height(RowKind::Countdowns, rest.width);
    let count = |id: TableId| if roomy && !is_minority { app.count_rows(id) } else { 0 };
    let countdowns = if is_compact { 0 } else { app.count_rows(TableId::Countdowns) };
    let mut soon = PaneRows::for_table(countdowns * tall, 3 * tall, 12 * tall);
    if is_minority && countdowns > 0 {
        soon.most = soon.most.max(rest.height);
    }
    let listed =
        app.tables.get(&TableId::TopServices).map_or(0, |table| table.rows.len().clamp(1, 1_000) as u16);
    let services = PaneRows::for_table(listed.min(count(TableId::TopServices)), 2, 12);
    let running = PaneRows::for_plain_table(count(TableId::Running), 1, 4);
    let events = if is_minority { 0 } else { app.count_rows(TableId::Timeline).max(1) };
    let happened = PaneRows::for_plain_table(events, 2, u16::MAX);
    let panes = [
        (TableId::Countdowns, "WHAT STOPS, STARTS OR STAYS, AND WHY", soon),
        (TableId::TopServices, "[3] SERVICES", services),
        (TableId::Running, "[4] IN PROGRESS", running),
        (TableId::Timeline, "[5] TIMELINE, newest first", happened),
    ];
    let mut heights = share_rows(&panes.map(|(_, _, rows)| rows), rest.height);
    // A pane that has the focus must be visible, even if that hides another.
    let focused = panes.iter().position(|(id, ..)| app.focused_pane() == Pane::Table(*id));
    if let Some(at) = focused.filter(|at| heights[*at] == 0 && !is_on_picture) {
        let first = heights.iter().position(|height| *height > 0).unwrap_or(at);
        heights.swap(first, at);
    }
    for ((id, title, _), height) in panes.into_iter().zip(heights) {
        let here;
        (here, rest) = split_top(rest, height);
        if here.height > 1 {
            draw_table_pane(canvas, here, app, &ctx, id, title, "nothing to show");
        }
    }
}
