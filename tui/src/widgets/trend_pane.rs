//! The charts of home's selection, below the board or beside it.

use quorate_paint::pane_heights::PaneRows;
use quorate_paint::surface::split_top;
use ratatui::layout::Rect;

use crate::app::App;
use crate::canvas::Canvas;
use crate::graphs::layout::ChartColumns;
use crate::widgets::chart_stack::{ChartStack, draw_span_rule};

/// So many charts are shown even if each has only one row. Further ones wait until all have three.
const MAIN_CHARTS: u16 = 3;
/// The height from which the marks have a row of their own.
const TALL_HEIGHT: u16 = 12;

/// Returns `None` if there is nothing to chart. The last answer decides, whatever its subject, so that the pane keeps
/// its place while the next answer is on its way.
pub(crate) fn wanted_rows(app: &App) -> Option<PaneRows> {
    let count = app.graphs.charts.as_ref()?.charts.len() as u16;
    (count > 0 && app.wanted_window().is_some()).then_some(PaneRows { least: 4, most: 3 + 4 * count })
}

pub(crate) fn draw(canvas: &mut Canvas<'_>, area: Rect, app: &App, title: &str) {
    let body = draw_span_rule(canvas, area, app, title);
    let Some(set) = app.shown_charts().filter(|set| !set.charts.is_empty()) else { return };
    let axis_rows = 1 + u16::from(body.height >= TALL_HEIGHT);
    let rows = split_top(body, axis_rows).1.height;
    let count = (rows / 3).max(rows.min(MAIN_CHARTS));
    let charts: Vec<_> = set.charts.iter().take(usize::from(count)).collect();
    let columns = ChartColumns::of(&set.window.subject, body.width);
    ChartStack { app, set, columns, cursor: None, axis_rows }.draw(canvas, body, &charts);
}
