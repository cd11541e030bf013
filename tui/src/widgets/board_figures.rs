//! Draws the columns between the names and the nodes of the board: release, requests, errors and backup.

use quorate_paint::format::{self, first_fitting};
use quorate_paint::surface::split_left;
use quorate_paint::theme::{Glyphs, TextRole};
use quorate_trends::ServicePoint;
use ratatui::layout::Rect;
use ratatui::style::Style;
use ratatui::text::{Line, Span};
use unicode_width::UnicodeWidthStr;

use crate::app::App;
use crate::board::Board;
use crate::board_facts::{BoardFact, count_last_minute};
use crate::canvas::Canvas;
use crate::morning_text::{RowMorning, word_error_share, word_rate};
use crate::rows::{CellContext, TableRow};

const GRAPH_WIDTH: u16 = 12;
/// The share of the last minute's requests from which failures are shown in place of those of the day.
const FAILING_PERCENT: u64 = 5;

fn list_areas(board: &Board, row: Rect) -> impl Iterator<Item = (BoardFact, Rect)> {
    let mut rest = split_left(row, board.facts_start(), 0).1;
    board.facts.shown.iter().map(move |&(fact, width)| {
        let here;
        (here, rest) = split_left(rest, width, board.facts.gap);
        (fact, here)
    })
}

pub(super) fn draw_titles(canvas: &mut Canvas<'_>, row: Rect, app: &App) {
    let board = &app.board;
    let from_gap = split_left(row, board.facts_start() - 1, 0).1;
    canvas.fill_area(split_left(from_gap, board.facts.width() + 1, 0).0, TextRole::Base);
    for (fact, area) in list_areas(board, row) {
        let (long, short) = match fact {
            BoardFact::Release => ("release", ""),
            BoardFact::Requests if app.are_rows_detailed() => ("requests        now", ""),
            BoardFact::Requests => ("requests, 24 h  now", ""),
            BoardFact::Rate => ("requests", "rate"),
            BoardFact::Errors => ("errors", "err"),
            BoardFact::Backup => ("backup", ""),
        };
        canvas.draw_text(
            area,
            0,
            if long.len() <= usize::from(area.width) { long } else { short },
            TextRole::Dim,
        );
    }
}

/// The figures of one row.
pub(super) struct RowFigures<'a> {
    pub app: &'a App,
    pub ctx: &'a CellContext<'a>,
    pub row: &'a TableRow,
    /// True below the row of a group, whose facts are not repeated.
    pub is_member: bool,
    /// A state other than healthy, which takes the place of the release.
    pub state: Option<(String, TextRole)>,
}

impl RowFigures<'_> {
    pub fn draw(&self, canvas: &mut Canvas<'_>, row: Rect) {
        let app = self.app;
        let now = self.ctx.view.at;
        let morning = RowMorning::of(self.row, &app.outlook.morning);
        let minute = match self.row {
            TableRow::Service(service) => count_last_minute(service),
            TableRow::Fold(fold) => fold.last_minute,
            _ => None,
        };
        let day = minute.and_then(|_| app.day_of_row(self.row)).unwrap_or_default();
        let is_in_stack =
            self.row.board_service().is_some_and(|service| service.spec.stack_owner().is_some());
        let project = match self.row {
            TableRow::Service(service) => service.group.as_ref(),
            TableRow::Fold(fold) => fold.group().map(|group| &group.name),
            _ => None,
        };
        let newer = project.and_then(|project| self.ctx.view.find_project_release(project));
        for (fact, mut area) in list_areas(&app.board, row) {
            let (texts, role) = match (fact, minute) {
                (BoardFact::Release, _) => match &self.state {
                    Some((word, role)) if word.width() <= usize::from(area.width) => {
                        (vec![word.clone()], *role)
                    }
                    _ if self.is_member && (morning.is_of_project || newer.is_some()) => continue,
                    _ => morning.label_release(newer, now),
                },
                (BoardFact::Backup, _) if self.is_member && is_in_stack => continue,
                (BoardFact::Backup, _) => morning.word_backup(now),
                (BoardFact::Requests | BoardFact::Rate | BoardFact::Errors, None) => continue,
                (BoardFact::Requests, Some(minute)) => {
                    let graph;
                    (graph, area) = split_left(area, GRAPH_WIDTH, 1);
                    let bars = Span::styled(
                        plot_requests(day, self.ctx.glyphs),
                        canvas.theme.chart_style(TextRole::Accent),
                    );
                    canvas.draw_line(graph, 0, &Line::from(bars));
                    (
                        vec![format!("{:>6}", first_fitting(&word_rate(minute.requests), area.width))],
                        TextRole::Base,
                    )
                }
                (BoardFact::Rate, Some(minute)) => (word_rate(minute.requests), TextRole::Base),
                (BoardFact::Errors, Some(minute)) => word_errors(minute.failures(), minute.requests, day),
            };
            let role = if role == TextRole::Base && !self.ctx.certain { TextRole::Inferred } else { role };
            // The background of the selected row stays.
            let style = Style { bg: None, ..canvas.style_for(role) };
            canvas.draw_line(area, 0, &Line::from(Span::styled(first_fitting(&texts, area.width), style)));
        }
    }
}

/// Words the failures of the day. A good day must not hide that requests are failing now.
fn word_errors(errors_now: u64, requests_now: u64, day: &[Option<ServicePoint>]) -> (Vec<String>, TextRole) {
    let percent = format::percent_of(errors_now, requests_now);
    if percent >= FAILING_PERCENT {
        return (
            vec![format!("! {percent}%"), format!("!{percent}%"), format!("{percent}%")],
            TextRole::Warning,
        );
    }
    let errors = day.iter().flatten().map(|point| point.errors).fold(0, u64::saturating_add).max(errors_now);
    let requests =
        day.iter().flatten().map(|point| point.requests).fold(0, u64::saturating_add).max(requests_now);
    let role = if format::percent_of(errors, requests) > 0 { TextRole::Warning } else { TextRole::Base };
    (word_error_share(errors, requests), role)
}

/// Plots rates instead of counts, because the newest point is not complete. Time without a record stays blank.
fn plot_requests(day: &[Option<ServicePoint>], glyphs: Glyphs) -> String {
    let width = usize::from(GRAPH_WIDTH);
    let find_rate = |at: usize| {
        let points = day[at * day.len() / width..(at + 1) * day.len() / width].iter().flatten();
        let seconds: u64 = points.clone().map(|point| u64::from(point.seconds)).sum();
        let requests = points.map(|point| point.requests).fold(0, u64::saturating_add);
        requests.saturating_mul(86_400).checked_div(seconds)
    };
    let rates: Vec<Option<u64>> = (0..width).map(find_rate).collect();
    let top = rates.iter().flatten().copied().max().unwrap_or(0).max(1);
    // The tallest bar leaves an eighth free, so that the graphs of two rows do not touch.
    rates
        .iter()
        .map(|rate| glyphs.levels[rate.map_or(0, |rate| 1 + rate.saturating_mul(6) / top) as usize])
        .collect()
}
