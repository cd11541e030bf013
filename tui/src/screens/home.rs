//! The home screen unless the cluster is split: the board, and below it the choices of an incident, the selection,
//! running operations, changes and events. A wide screen shows the selection beside the board instead.
//! While all is calm, a tall screen also has the charts of the selection below the board.

use quorate_paint::format;
use quorate_paint::graph::LoadKind;
use quorate_paint::pane_heights::{PaneRows, share_rows};
use quorate_paint::surface::{split_bottom, split_left, split_top};
use quorate_paint::theme::TextRole;
use quorate_status::rollouts::explain_failed_deploy;
use quorate_view::{ClusterView, PrimaryPhase, PrimaryView, Severity};
use ratatui::layout::Rect;
use ratatui::text::Line;
use unicode_width::UnicodeWidthStr;

use crate::app::App;
use crate::canvas::Canvas;
use crate::commands::UiCommand;
use crate::location::Pane;
use crate::popup_state::Popup;
use crate::popups::dialog_layout::docked_height;
use crate::rows::{CellContext, RowKind};
use crate::screens::draw_table_pane;
use crate::table_model::TableId;
use crate::widgets::board_grid::BoardGrid;
use crate::widgets::decision_pane::DecisionPane;
use crate::widgets::{details, side_pane, table, trend_pane};

/// The rows of the frame around the body.
const FRAME_HEIGHT: u16 = 7;
/// The screen height from which the panes below the board get more than their minimum.
const TALL_HEIGHT: u16 = 30;
/// The panes below the board leave it at least this many services.
const MIN_SERVICE_ROWS: u16 = 3;
/// The most rows for the selection with its charts.
const MAX_CHARTED_ROWS: u16 = 27;
/// The rows of output that a single host shows before it spends any on gaps.
const LOG_ROWS: u16 = 6;
const MAX_SWITCHOVERS: usize = 3;
/// The most rows for the nodes' cpu and memory together, on a calm screen and in an incident.
const MAX_GRAPH_ROWS: u16 = 9;
const MAX_INCIDENT_GRAPH_ROWS: u16 = 4;
/// A graph of cpu that stays below this percentage is nearly empty even on the smallest scale.
const MIN_DRAWN_PERCENT: u64 = 3;

/// The panes below the board, from top to bottom.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum LowerPane {
    FailedDeploy,
    Choices,
    Countdowns,
    Selection,
    Running,
    Changes,
    Events,
}

impl LowerPane {
    fn table(self) -> Option<TableId> {
        match self {
            Self::Countdowns => Some(TableId::Countdowns),
            Self::Running => Some(TableId::Running),
            Self::Changes => Some(TableId::Changes),
            Self::Events => Some(TableId::Timeline),
            Self::FailedDeploy | Self::Choices | Self::Selection => None,
        }
    }
}

pub(crate) fn draw(canvas: &mut Canvas<'_>, area: Rect, app: &App, view: &ClusterView) {
    let Some(table) = app.tables.get(&TableId::Board) else { return };
    let ctx = &app.cell_context(view);
    let moving = app
        .popups
        .last()
        .and_then(|popup| if let Popup::Dialog(dialog) = popup { dialog.board_move.as_ref() } else { None });
    let area = area.intersection(split_bottom(canvas.buf.area, docked_height(app)).0);
    let (area, side) = split_left(area, area.width.saturating_sub(app.side_pane_width()), 0);
    if !side.is_empty() {
        side_pane::draw(canvas, side, app, ctx);
    }
    let graph_rows = count_graph_rows(app).min(area.height.saturating_sub(6));
    let grid = BoardGrid { app, ctx, table, moving, graph_rows };
    let decision = DecisionPane::of(app, view);
    let banner = word_failed_deploy(app, view, area.width);
    let mut requests = request_rows(app, decision.as_ref(), banner.len() as u16, area.width);

    // A filter does not shrink the board, so that the panes below stay in place while the operator types.
    let listed = if table.filter.is_empty() { table.rows.len() } else { table.total_rows };
    let wanted = listed.clamp(1, 1_000) as u16;
    let is_bare = moving.is_some() || app.is_wide;
    let is_essential = |pane: LowerPane| match pane {
        _ if is_bare => false,
        _ if has_focus(app, pane) => true,
        LowerPane::Changes => app.size.1 >= TALL_HEIGHT,
        LowerPane::Running => app.size.1 >= TALL_HEIGHT || (!app.has_outage && decision.is_none()),
        LowerPane::Events => false,
        LowerPane::FailedDeploy | LowerPane::Choices | LowerPane::Countdowns | LowerPane::Selection => true,
    };
    let reserved: u16 =
        requests.iter().filter(|(pane, _)| is_essential(*pane)).map(|(_, rows)| rows.least).sum();
    let room = area.height.saturating_sub(grid.head_height() + reserved).max(MIN_SERVICE_ROWS);
    let (board, mut rest) = split_top(area, grid.head_height() + wanted.min(room));
    grid.draw(canvas, board);

    requests.sort_by_key(|(pane, _)| !has_focus(app, *pane));
    let shown =
        allot_rows(app, &requests, rest.height).iter().filter(|(_, height)| *height > 0).count() as u16;
    let least: u16 = requests.iter().map(|(_, rows)| rows.least).sum();
    // An empty row precedes each pane if that leaves every pane more than its minimum.
    // On one host, the log below the charts gets those rows first.
    let wanted_spare = 3 * shown + if app.board.is_one_host && side.is_empty() { LOG_ROWS } else { 0 };
    let gap = u16::from(app.size.1 >= TALL_HEIGHT && least + wanted_spare <= rest.height);
    for (pane, height) in allot_rows(app, &requests, rest.height - gap * shown) {
        let here;
        (here, rest) = split_top(split_top(rest, gap.min(height)).1, height);
        match pane {
            _ if here.is_empty() => {}
            LowerPane::FailedDeploy => {
                for (row, line) in (0..).zip(&banner) {
                    canvas.draw_text(here, row, line, TextRole::Warning);
                }
            }
            LowerPane::Choices => decision.iter().for_each(|decision| decision.draw(canvas, here)),
            LowerPane::Countdowns => {
                draw_table_pane(
                    canvas,
                    here,
                    app,
                    ctx,
                    TableId::Countdowns,
                    "WHAT WILL HAPPEN AUTOMATICALLY",
                    "",
                );
            }
            LowerPane::Selection if has_trends(app) => details::draw_with_trends(canvas, here, app, ctx),
            LowerPane::Selection => details::draw(canvas, here, app, ctx),
            LowerPane::Running => draw_running(canvas, here, app, ctx),
            LowerPane::Changes => {
                draw_table_pane(canvas, here, app, ctx, TableId::Changes, "RECENT CHANGES", "");
            }
            LowerPane::Events => {
                draw_table_pane(canvas, here, app, ctx, TableId::Timeline, "EVENTS", "nothing happened yet");
            }
        }
    }
}

fn has_focus(app: &App, pane: LowerPane) -> bool {
    pane.table().is_some_and(|id| app.focused_pane() == Pane::Table(id))
}

fn has_trends(app: &App) -> bool {
    app.size.1 >= TALL_HEIGHT && !app.board.is_troubled && app.past.is_none()
}

/// A column of several nodes has no history, and so nothing that a tall graph could show.
fn has_load_to_draw(app: &App) -> bool {
    let mut nodes = app.board.columns.iter().filter_map(|column| app.find_node(column.single_node()?));
    nodes.any(|node| app.graph_load(LoadKind::Cpu, &[node]).peak_percent() >= MIN_DRAWN_PERCENT)
}

/// Returns the rows for the nodes' graphs: what the screen can spare.
fn count_graph_rows(app: &App) -> u16 {
    let body = app.size.1.saturating_sub(FRAME_HEIGHT);
    if app.size.1 < TALL_HEIGHT {
        return u16::from(app.size.1 >= 18);
    }
    let selection = match has_trends(app) {
        // How the sites did all day says more than ten minutes of the hosts' load.
        true if app.board.known.has_sites => return 1,
        // With these further rows, each chart has two.
        true => details::CHARTED_HEIGHT + 4,
        false if app.side_pane_width() > 0 => 0,
        false => 7,
    };
    // The board's other head rows, and a few changes.
    let fixed = 5 + 6;
    let groups = app.tables.get(&TableId::Board).map_or(0, |table| table.group_rows.len().min(1_000) as u16);
    let spare = body.saturating_sub(app.count_rows(TableId::Board) + groups + selection + fixed);
    if !has_load_to_draw(app) {
        return spare.clamp(1, 2);
    }
    let most = if app.has_outage || app.has_decision() { MAX_INCIDENT_GRAPH_ROWS } else { MAX_GRAPH_ROWS };
    spare.max(body / 8).min(body / 3).min(most)
}

/// Lists the rows that each pane requests, the most important pane first.
fn request_rows(
    app: &App,
    decision: Option<&DecisionPane<'_>>,
    banner_rows: u16,
    width: u16,
) -> Vec<(LowerPane, PaneRows)> {
    let is_tall = app.size.1 >= TALL_HEIGHT;
    let has_selection = app.count_rows(TableId::Board) > 0 || app.board.cursor.is_on_node;
    let is_busy = app.count_rows(TableId::Running) > 0;
    // A site has twice as many charts as another service.
    let share = if app.board.known.has_sites { app.size.1 / 2 } else { app.size.1 / 5 * 2 };
    // Running operations and a pane with the focus get their rows before the charts do.
    let charted_rows = if is_busy || !app.is_on_board() { 8 } else { share.min(MAX_CHARTED_ROWS) };
    let selection = match is_tall {
        _ if !has_selection => PaneRows::NONE,
        _ if app.side_pane_width() > 0 => match trend_pane::wanted_rows(app) {
            Some(_) if has_trends(app) => PaneRows { least: 7, most: charted_rows },
            _ => PaneRows::NONE,
        },
        true if has_trends(app) => PaneRows {
            least: if app.board.known.has_sites && !is_busy { details::CHARTED_HEIGHT } else { 5 },
            most: charted_rows,
        },
        true => PaneRows { least: 5, most: 8 },
        false if decision.is_some() || app.has_outage => PaneRows { least: 3, most: 6 },
        false => PaneRows { least: 4, most: 5 },
    };
    // On one host the selection has the log of the application, and takes the rows that two changes leave.
    let is_log_wanted =
        app.board.is_one_host && has_selection && app.side_pane_width() == 0 && app.is_on_board();
    let selection =
        if is_log_wanted && !is_busy { PaneRows { most: app.size.1, ..selection } } else { selection };
    let row_height = table::row_height(RowKind::Countdowns, width);
    let countdowns = if app.has_outage { app.count_rows(TableId::Countdowns) } else { 0 };
    let running = app.count_rows(TableId::Running) + app.board.switching.len().min(MAX_SWITCHOVERS) as u16;
    let operations = if is_tall && app.count_rows(TableId::Running) > 0 {
        PaneRows::for_table(running, 3, 8)
    } else {
        PaneRows::for_plain_table(running, if is_tall { 3 } else { 2 }, 8)
    };
    let changes = app.count_rows(TableId::Changes);
    let events = if has_focus(app, LowerPane::Events) { app.count_rows(TableId::Timeline).max(1) } else { 0 };
    vec![
        (LowerPane::Choices, PaneRows::exactly(decision.map_or(0, |decision| decision.height(width)))),
        (LowerPane::Countdowns, PaneRows::for_table(countdowns * row_height, 2, 6 * row_height)),
        (LowerPane::Selection, selection),
        (LowerPane::FailedDeploy, PaneRows::exactly(banner_rows)),
        (LowerPane::Running, operations),
        (LowerPane::Changes, PaneRows::for_plain_table(changes, 2, u16::MAX)),
        (LowerPane::Events, PaneRows::for_plain_table(events, 3, 3)),
    ]
}

/// Returns the panes from top to bottom with their heights. Spare rows go to the events, or else to the selection.
fn allot_rows(app: &App, requests: &[(LowerPane, PaneRows)], height: u16) -> Vec<(LowerPane, u16)> {
    let heights = share_rows(&requests.iter().map(|(_, rows)| *rows).collect::<Vec<_>>(), height);
    let spare = height - heights.iter().sum::<u16>();
    let has_events = app.screen_panes().contains(&Pane::Table(TableId::Timeline));
    let shows_events = has_events && (spare >= 3 || has_focus(app, LowerPane::Events));
    let mut panes: Vec<(LowerPane, u16)> = requests.iter().map(|(pane, _)| *pane).zip(heights).collect();
    for (pane, rows) in &mut panes {
        let takes_spare = if shows_events {
            *pane == LowerPane::Events
        } else {
            *pane == LowerPane::Selection && *rows > 0
        };
        if takes_spare {
            *rows += spare;
        }
    }
    panes.sort_unstable();
    panes
}

/// Draws the switchovers, which are not operations, and below them the running operations.
fn draw_running(canvas: &mut Canvas<'_>, area: Rect, app: &App, ctx: &CellContext<'_>) {
    let operations = app.tables.get(&TableId::Running).filter(|table| table.total_rows > 0);
    let is_focused = has_focus(app, LowerPane::Running);
    let position = operations.map(|operations| table::describe_table(operations, ctx)).unwrap_or_default();
    let mut rest = canvas.draw_rule(area, "IN PROGRESS", &position, is_focused);
    let switching = app.board.switching.iter().filter_map(|name| app.find_service(name));
    for service in switching.take(MAX_SWITCHOVERS) {
        let Some(primary) = &service.primary else { continue };
        let line = Line::from(vec![
            canvas.styled_span("  switchover ", TextRole::Title),
            canvas.styled_span(
                format!("{}  ", canvas.labels.fit_text(service.name.as_str(), usize::from(area.width / 4))),
                TextRole::Base,
            ),
            canvas.styled_span(
                format::clean(&format!("{} {}", ctx.glyphs.notice, describe_switchover(primary))),
                TextRole::Notice,
            ),
        ]);
        canvas.draw_line(rest, 0, &line);
        rest = split_top(rest, 1).1;
    }
    if let Some(operations) = operations {
        table::draw(canvas, rest, operations, ctx, is_focused, "");
    }
}

fn describe_switchover(primary: &PrimaryView) -> String {
    let (Some(instance), Some(node)) = (&primary.instance, &primary.node) else {
        return "the next primary is being chosen".to_owned();
    };
    let step = match primary.phase {
        PrimaryPhase::Serving if primary.switching => "is about to hand over",
        PrimaryPhase::Serving => "is the primary, and waits for its replicas",
        PrimaryPhase::Stopping => "is stopping as the primary",
        PrimaryPhase::Electing | PrimaryPhase::Initializing | PrimaryPhase::Promoting => "is being promoted",
    };
    format!("{instance} on {node} {step}")
}

/// Announces deploys that failed and were rolled back, since their services look healthy again. During an outage they
/// are only alerts, so that they draw no attention from it.
fn word_failed_deploy(app: &App, view: &ClusterView, width: u16) -> Vec<String> {
    let Some(first) = app.failed_deploys.first() else { return Vec::new() };
    let has_worse =
        app.situation.troubles().iter().any(|trouble| {
            trouble.level == Severity::Critical && trouble.services.first() != Some(&first.name)
        });
    if app.has_outage || has_worse {
        return Vec::new();
    }
    let glyphs = app.theme.glyphs;
    let names: Vec<_> = app.failed_deploys.iter().map(|service| &service.name).collect();
    let why = format::clean(explain_failed_deploy(view, first).unwrap_or_default());
    let dismissal = format!(" ({} dismisses)", app.keymap.name_key(UiCommand::Dismiss));
    let failure = format!(" {} Deploy of {} failed", glyphs.warning, format::name_some(&names));
    let room = width.saturating_sub(dismissal.width() as u16 + 1);
    let texts = [format!("{failure} and was rolled back: {why}"), format!("{failure}: {why}")];
    let text = format::first_fitting(&texts, room);
    if first.verdict.level < Severity::Warning || text.width() <= usize::from(room) {
        return vec![format::fit_width(text, usize::from(room), glyphs.cut) + &dismissal];
    }
    vec![format!("{failure} and was rolled back{dismissal}"), format!("   {why}")]
}
