//! Draws the head of the board: each node with its state, its load, its disk, and what its death would lead to.

use std::cmp::Reverse;

use quorate_paint::format;
use quorate_paint::format::first_fitting;
use quorate_paint::graph::{LoadGraph, LoadKind, describe_span, share_role};
use quorate_paint::surface::{split_left, split_top};
use quorate_paint::theme::TextRole;
use quorate_view::{NodeState, NodeView, OperationKindView, Severity, ShutdownView};
use ratatui::layout::Rect;
use ratatui::text::Line;
use unicode_width::UnicodeWidthStr;

use crate::app::App;
use crate::board::{Board, BoardColumn, CELL_GAP, HOUR_WIDTH, PRIORITY_WIDTH};
use crate::canvas::{Canvas, ClickTarget};
use crate::location::BoardCursor;
use crate::loss_text;
use crate::morning_text::{find_disk, word_disk};
use crate::rows::{CellContext, TableRow, level_glyph, level_role, nodes};
use crate::table_model::TableId;
use crate::widgets::board_figures;

/// The tops that a graph of cpu may have, in percent. The lowest that fits every node is used, so that a small load has
/// a shape too.
const CPU_SCALES: [u64; 4] = [10, 25, 50, 100];
/// The lowest top of a graph of one row, which has no scale to show that its load is small.
const MIN_UNSCALED_TOP: u64 = 25;
/// The screen height from which a line separates the head from the services.
const RULED_HEIGHT: u16 = 30;
/// The screen height from which the disks and the titles of the figures have rows.
const MORNING_HEIGHT: u16 = 20;
/// `disk, full in` and the gap.
const CAPTION_WIDTH: u16 = 15;
/// The dot before the name of a node, and a space.
const DOT_WIDTH: usize = 2;
const NEARLY_FULL_PERCENT: u8 = 90;
const PRIORITY_TITLE: &str = " priority ";
/// `cpu 40%  memory 30%`.
const LABELLED_LOADS_WIDTH: u16 = 19;
/// A space and `LOST`.
const CONDITION_WIDTH: usize = 5;

/// Returns a column's area within some rows, without the gap before the next column.
pub(crate) fn column_area(board: &Board, rows: Rect, at: usize) -> Rect {
    split_left(split_left(rows, board.column_start(at), 0).1, board.column_width.saturating_sub(CELL_GAP), 0)
        .0
}

pub(crate) fn hour_area(board: &Board, row: Rect) -> Rect {
    let rest = split_left(row, board.column_start(board.columns.len()), 0).1;
    split_left(rest, if board.has_hour { HOUR_WIDTH } else { 0 }, 0).0
}

/// Highlights an area as selected, and draws the cursor glyph before it.
pub(crate) fn mark_cursor(canvas: &mut Canvas<'_>, area: Rect) {
    if !area.is_empty() && area.x > 0 {
        let wider = Rect { x: area.x - 1, width: area.width + 2, ..area };
        canvas.draw_text(wider, 0, canvas.glyphs().cursor, TextRole::Selected);
        canvas.restyle_area(wider, TextRole::Selected);
    }
}

pub(crate) struct BoardHead<'a> {
    pub app: &'a App,
    pub ctx: &'a CellContext<'a>,
    /// The rows for cpu and memory together.
    pub graph_rows: u16,
}

impl BoardHead<'_> {
    pub fn height(&self) -> u16 {
        if self.app.board.is_one_host {
            return 2;
        }
        let has_line = self.app.size.1 >= RULED_HEIGHT || self.shows_facts();
        self.count_name_rows() + self.graph_rows + u16::from(self.has_spare_rows()) + 1 + u16::from(has_line)
    }

    fn has_spare_rows(&self) -> bool {
        !self.app.board.is_troubled && self.app.size.1 >= MORNING_HEIGHT
    }

    /// True if there are figures, and a row for their titles.
    pub fn shows_facts(&self) -> bool {
        let board = &self.app.board;
        // The errors are what trouble costs, so they keep their row of titles on a low screen too.
        let has_row = board.is_one_host
            || (board.is_troubled && board.known.has_sites)
            || self.has_spare_rows()
            || self.app.size.1 >= RULED_HEIGHT;
        has_row && !board.facts.shown.is_empty()
    }

    /// Names a row of the head, next to the first node.
    fn draw_caption(&self, canvas: &mut Canvas<'_>, row: Rect, text: &str) {
        let indent = self.app.board.column_start(0).saturating_sub(CAPTION_WIDTH);
        canvas.draw_text(split_left(row, indent, 0).1, 0, text, TextRole::Dim);
    }

    /// A group of nodes shows a disk that is nearly full, or else the one that fills first, or else the fullest.
    fn draw_disks(&self, canvas: &mut Canvas<'_>, row: Rect, members: &[Vec<&NodeView>]) {
        if row.is_empty() {
            return;
        }
        let mut has_forecast = false;
        for (at, nodes) in members.iter().enumerate() {
            let heard = nodes.iter().filter(|node| node.state < NodeState::Lost);
            let worst =
                heard.filter_map(|node| find_disk(node, &self.app.outlook.morning)).max_by_key(|disk| {
                    (
                        disk.used_percent >= NEARLY_FULL_PERCENT,
                        disk.full_in_ms.map(Reverse),
                        disk.used_percent,
                    )
                });
            let Some((texts, role)) = worst.map(word_disk) else { continue };
            has_forecast |= texts.len() > 1;
            let area = column_area(&self.app.board, row, at);
            let role = if self.ctx.certain { role } else { TextRole::Inferred };
            canvas.draw_text(area, 0, first_fitting(&texts, area.width), role);
        }
        self.draw_caption(canvas, row, if has_forecast { "disk, full in" } else { "disk" });
    }

    /// Long names take two rows, unless they fit one in full, or with a condition once their shared words are dropped.
    fn count_name_rows(&self) -> u16 {
        let board = &self.app.board;
        let names = &self.app.names;
        let needed = DOT_WIDTH + names.nodes.longest().min(names.nodes.longest_stem() + CONDITION_WIDTH);
        let is_tight =
            names.has_long_nodes() && needed > usize::from(board.column_width.saturating_sub(CELL_GAP));
        1 + u16::from(is_tight && board.columns.iter().any(|column| column.single_node().is_some()))
    }

    /// `cursor_row` and `top_row` are the board's selected and first visible rows, which a click on a node keeps.
    pub fn draw(&self, canvas: &mut Canvas<'_>, area: Rect, cursor_row: usize, top_row: usize) {
        let board = &self.app.board;
        if let Some(node) = self.ctx.view.nodes.values().next().filter(|_| board.is_one_host) {
            let cursor = BoardCursor { node: Some(node.name.clone()), nth: 0, is_on_node: true };
            canvas.on_click(split_top(area, 1).0, ClickTarget::Cell { cursor, at: cursor_row, top: top_row });
            return self.draw_only_host(canvas, area, node);
        }
        let (names, rest) = split_top(area, self.count_name_rows());
        let (graphs, rest) = split_top(rest, self.graph_rows);
        let (disks, rest) = split_top(rest, u16::from(self.has_spare_rows()));
        let (losses, line) = split_top(rest, 1);
        let members: Vec<Vec<&NodeView>> = board
            .columns
            .iter()
            .map(|column| column.nodes.iter().filter_map(|node| self.app.find_node(node)).collect())
            .collect();
        self.draw_loads(canvas, graphs, &members);
        self.draw_disks(canvas, disks, &members);
        // A range of names is not lost as a whole, so its column shows its worst node.
        let has_ranges = board.columns.iter().all(|column| column.zone.is_none())
            && board.columns.iter().any(|column| column.nodes.len() > 1);
        self.draw_caption(canvas, losses, if has_ranges { "if one dies" } else { "if it dies" });
        canvas.draw_text(hour_area(board, losses), 0, "last hour", TextRole::Dim);
        let dashes = canvas.glyphs().horizontal.repeat(usize::from(line.width.saturating_sub(3)));
        canvas.draw_text(line, 0, &format!("  {dashes}"), TextRole::Rule);
        // The title ends where the priorities do. It is longer than they are, and the names need no title.
        let before_title =
            (board.name_width + PRIORITY_WIDTH + 3).saturating_sub(PRIORITY_TITLE.len() as u16 - 1);
        canvas.draw_text(split_left(line, before_title, 0).1, 0, PRIORITY_TITLE, TextRole::Dim);
        if self.shows_facts() {
            board_figures::draw_titles(canvas, line, self.app);
        }
        for (at, (column, members)) in board.columns.iter().zip(&members).enumerate() {
            let name = column_area(board, names, at);
            match &members[..] {
                [node] => self.draw_node_name(canvas, name, node),
                _ => draw_group_name(canvas, name, column, members),
            }
            if board.cursor.is_on_node && board.cursor_column() == Some(at) && self.app.is_on_board() {
                mark_cursor(canvas, name);
            }
            self.draw_loss(canvas, column_area(board, losses, at), column, members);
            let cursor = BoardCursor { node: column.nodes.first().cloned(), nth: 0, is_on_node: true };
            let target = ClickTarget::Cell { cursor, at: cursor_row, top: top_row };
            canvas.on_click(column_area(board, area, at), target);
        }
    }

    /// Draws the only host in one row, with its load and its disk, and below it the titles of the columns.
    fn draw_only_host(&self, canvas: &mut Canvas<'_>, area: Rect, node: &NodeView) {
        let app = self.app;
        let (row, titles) = split_top(area, 1);
        let level = nodes::alert_level(node);
        let name = canvas.labels.fit_node(node.name.as_str(), usize::from(row.width / 3));
        let (name_area, rest) = split_left(split_left(row, 3, 0).1, name.width() as u16, 3);
        canvas.draw_text(name_area, 0, &name, TextRole::Title);
        if app.board.cursor.is_on_node && app.is_on_board() {
            mark_cursor(
                canvas,
                Rect { x: name_area.x - 2.min(name_area.x), width: name_area.width + 2, ..name_area }
                    .intersection(row),
            );
        }
        let mut spans = Vec::new();
        if level > Severity::Ok {
            let glyph = level_glyph(level, canvas.glyphs());
            spans.push(
                canvas.styled_span(format!("{glyph} {}   ", self.name_condition(node)[0]), level_role(level)),
            );
        }
        let loads = [("cpu", LoadKind::Cpu), ("memory", LoadKind::Memory)].map(|(label, kind)| {
            let percent = app.graph_load(kind, &[node]).percent_used();
            percent.map(|percent| (label, format!("{:<4}", format!("{percent}%")), share_role(percent)))
        });
        let disk = find_disk(node, &app.outlook.morning).map(word_disk);
        let disk = disk.map(|(texts, role)| ("disk", texts[0].clone(), role));
        for (label, figure, role) in loads.into_iter().chain([disk]).flatten() {
            spans.push(canvas.styled_span(format!("{label} "), TextRole::Dim));
            spans.push(
                canvas.styled_span(figure + "  ", if self.ctx.certain { role } else { TextRole::Inferred }),
            );
        }
        canvas.draw_line(rest, 0, &Line::from(spans));
        if app.board.known.has_services {
            let dashes =
                canvas.glyphs().horizontal.repeat(usize::from(app.board.facts_start().saturating_sub(4)));
            canvas.draw_text(titles, 0, &format!("   {dashes}"), TextRole::Rule);
            board_figures::draw_titles(canvas, titles, app);
            canvas.draw_text(column_area(&app.board, titles, 0), 0, "state", TextRole::Dim);
            canvas.draw_text(hour_area(&app.board, titles), 0, "last hour", TextRole::Dim);
        }
    }

    fn draw_node_name(&self, canvas: &mut Canvas<'_>, area: Rect, node: &NodeView) {
        let glyphs = canvas.glyphs();
        let level = nodes::alert_level(node);
        let is_leader = node.leader && self.ctx.certain;
        let dot = match node.state {
            NodeState::Lost | NodeState::Fenced => glyphs.lost,
            _ if is_leader => glyphs.leader,
            _ if node.voter => glyphs.voter,
            _ => glyphs.non_voter,
        };
        let dot_role = match level {
            Severity::Ok if !node.observed || !self.ctx.certain => TextRole::Inferred,
            level => level_role(level),
        };
        let has_two_rows = area.height > 1;
        let room = usize::from(area.width).saturating_sub(DOT_WIDTH);
        let mut name = canvas.labels.fit_node(node.name.as_str(), room);
        let name_role = if level == Severity::Critical { TextRole::Critical } else { TextRole::Title };
        if has_two_rows {
            let upper_room = usize::from(area.width).saturating_sub(CONDITION_WIDTH);
            let width = self.app.names.nodes.longest_stem().min(upper_room + room);
            let lower;
            (name, lower) = break_label(&canvas.labels.fit_node(node.name.as_str(), width), upper_room, room);
            canvas.draw_text(area, 1, &lower, name_role);
        }
        // A problem may take a column of the gap.
        let area = Rect { width: area.width + u16::from(level > Severity::Ok && !area.is_empty()), ..area };
        let spare = area.width.saturating_sub(name.width() as u16 + 3);
        let notes: Vec<String> = if level > Severity::Ok {
            self.name_condition(node).into_iter().map(str::to_owned).collect()
        } else {
            list_roles(node, is_leader)
        };
        let note = first_fitting(&notes, spare);
        // The name is truncated to make room for a problem, but not for a role.
        let reserved = if level > Severity::Ok { note.width() + 3 } else { 2 };
        let room = usize::from(area.width).saturating_sub(reserved).max(2);
        if !has_two_rows {
            name = canvas.labels.fit_node(node.name.as_str(), room);
        }
        // A label of two rows never changes, so there the dot makes room for a problem.
        let dot = if has_two_rows && name.width() > room { String::new() } else { format!("{dot} ") };
        let spans = vec![
            canvas.styled_span(dot, dot_role),
            canvas.styled_span(name, name_role),
            canvas.styled_span(
                format!(" {note}"),
                if level == Severity::Ok { TextRole::Dim } else { level_role(level) },
            ),
        ];
        canvas.draw_line(area, 0, &Line::from(spans));
    }

    /// Names what is the matter with a node, the longest form first.
    fn name_condition(&self, node: &NodeView) -> Vec<&'static str> {
        match (node.state, node.shutdown) {
            (NodeState::Suspect, _) => vec!["suspect", "quiet"],
            (_, Some(ShutdownView::InProgress)) => vec!["shutting down", "stopping", "stops"],
            (_, Some(ShutdownView::Complete)) => vec!["shut down", "off"],
            (NodeState::Lost, None) => vec!["LOST"],
            (NodeState::Fenced, None) => vec!["DEAD"],
            _ if node.isolated => vec!["isolated", "alone"],
            _ if node.disk.is_some() => vec![nodes::condition_name(node), "disk"],
            _ if node.drained => vec!["drained", "empty"],
            _ if self.is_draining(node) => vec!["draining", "drain"],
            _ => vec!["cordoned", "cordon"],
        }
    }

    fn is_draining(&self, node: &NodeView) -> bool {
        let mut running =
            self.app.tables.get(&TableId::Running).into_iter().flat_map(|it| &it.rows).take(256);
        running.any(|row| {
            matches!(row, TableRow::Operation(it) if it.kind == OperationKindView::Drain && it.target == node.name.as_str())
        })
    }

    fn draw_loads(&self, canvas: &mut Canvas<'_>, area: Rect, members: &[Vec<&NodeView>]) {
        if area.is_empty() {
            return;
        }
        let [cpu, memory] = [LoadKind::Cpu, LoadKind::Memory].map(|kind| -> Vec<LoadGraph> {
            members.iter().map(|nodes| self.app.graph_load(kind, nodes)).collect()
        });
        let peak = cpu.iter().map(LoadGraph::peak_percent).max().unwrap_or(0);
        let cpu_top = CPU_SCALES.into_iter().find(|top| *top >= peak).unwrap_or(100);
        if area.height == 1 {
            self.draw_caption(canvas, area, "cpu/memory");
            for (at, (cpu, memory)) in cpu.into_iter().zip(&memory).enumerate() {
                self.draw_both_loads(canvas, area, at, cpu, memory, cpu_top);
            }
            return;
        }
        let memory_rows = if area.height < 6 { 1 } else { area.height / 3 };
        let (upper, lower) = split_top(area, area.height - memory_rows);
        self.draw_caption(canvas, upper, &format!("cpu, {}", describe_span(&self.app.outlook)));
        self.draw_caption(canvas, lower, "memory");
        self.draw_graphs(canvas, upper, &cpu, cpu_top);
        self.draw_graphs(canvas, lower, &memory, 100);
    }

    /// The load of a column in percent. That of a lost node is stale.
    fn find_percent(&self, at: usize, graph: &LoadGraph) -> Option<u64> {
        graph.percent_used().filter(|_| !self.app.board.is_lost_column(at))
    }

    /// Draws a short graph of cpu, followed by the newest figures of cpu and memory.
    fn draw_both_loads(
        &self,
        canvas: &mut Canvas<'_>,
        row: Rect,
        at: usize,
        cpu: LoadGraph,
        memory: &LoadGraph,
        top: u64,
    ) {
        let area = column_area(&self.app.board, row, at);
        let (labels, figures_width) = if area.width >= LABELLED_LOADS_WIDTH {
            (["cpu ", "  memory "], LABELLED_LOADS_WIDTH)
        } else {
            (["", "/"], 7)
        };
        // A graph of one or two cells shows no trend.
        let width = Some(area.width.saturating_sub(figures_width + 1).min(20)).filter(|width| *width > 2);
        let (bars, rest) = split_left(area, width.unwrap_or(0), u16::from(width.is_some()));
        if let Some((of_cpu, of_memory)) = self.find_percent(at, &cpu).zip(self.find_percent(at, memory)) {
            // Two digits keep the figures in their places.
            let spans = vec![
                canvas.styled_span(labels[0], TextRole::Dim),
                canvas.styled_span(format!("{:>2}%", of_cpu.min(99)), cpu.figure_role()),
                canvas.styled_span(labels[1], TextRole::Dim),
                canvas.styled_span(format!("{}%", of_memory.min(99)), memory.figure_role()),
            ];
            canvas.draw_line(rest, 0, &Line::from(spans));
        }
        cpu.stretch().draw_percent(canvas, bars, top.max(MIN_UNSCALED_TOP));
    }

    /// Draws one graph in each column. Tall graphs have their figures above them, and share a scale up to `top` percent.
    fn draw_graphs(&self, canvas: &mut Canvas<'_>, area: Rect, graphs: &[LoadGraph], top: u64) {
        let board = &self.app.board;
        let (captions, bars) = split_top(area, 1);
        let scale = split_left(split_left(bars, board.column_start(0).saturating_sub(5), 0).1, 4, 0).0;
        canvas.draw_text(scale, 0, &format!("{top:>3}%"), TextRole::Dim);
        if scale.height > 1 {
            canvas.draw_text(scale, scale.height - 1, "   0", TextRole::Dim);
        }
        for (at, graph) in graphs.iter().enumerate() {
            let caption = column_area(board, captions, at);
            let percent = self.find_percent(at, graph);
            let (figure, rest) = split_left(caption, if percent >= Some(100) { 4 } else { 3 }, 1);
            if let Some(percent) = percent {
                canvas.draw_text(figure, 0, &format!("{percent}%"), graph.figure_role());
            }
            if bars.is_empty() {
                graph.draw_percent(canvas, rest, top.max(MIN_UNSCALED_TOP));
                continue;
            }
            graph.draw_percent(canvas, column_area(board, bars, at), top);
            if percent.is_some() {
                let amounts =
                    [graph.describe_newest(), graph.describe_newest().replace(" of ", "/"), String::new()];
                canvas.draw_text(rest, 0, first_fitting(&amounts, rest.width), TextRole::Dim);
            }
        }
    }

    fn draw_loss(&self, canvas: &mut Canvas<'_>, area: Rect, column: &BoardColumn, members: &[&NodeView]) {
        let outlook = &self.app.outlook;
        let losses = members
            .iter()
            .filter(|node| node.state < NodeState::Lost)
            // A zone has a forecast of its own, so it matters only whether any of its nodes is left.
            .take(if column.zone.is_some() { 1 } else { usize::MAX })
            .map(|node| (&node.name, outlook.losses.get(&node.name)));
        // For a group, show a loss that is not survived first, then an unknown one, then one that leaves data.
        let worst = losses.min_by_key(|(node, loss)| match loss {
            None => 1,
            Some(_) if !self.app.queries.risky_nodes.contains(*node) => 3,
            Some(loss) if loss.is_survived() => 2,
            Some(_) => 0,
        });
        let shown =
            worst.map(|(_, loss)| column.zone.as_ref().map_or(loss, |zone| outlook.zone_losses.get(zone)));
        let (texts, role) = match shown {
            None => return,
            Some(None) => (vec!["?".to_owned()], TextRole::Inferred),
            // The forecasts for the nodes of a group list only one instance each, so their time is not known.
            Some(Some(loss)) if members.len() > 1 && loss.is_survived() && !loss_text::leaves_data(loss) => {
                (vec![format!("{} safe", canvas.glyphs().ok)], TextRole::Ok)
            }
            Some(Some(loss)) => loss_text::summarize_loss(loss, canvas.glyphs(), area.width),
        };
        let is_outdated = members.iter().any(|node| loss_text::is_outdated(outlook, &node.name));
        if (is_outdated || !self.ctx.certain) && role != TextRole::Inferred {
            let text = format!("{}?", first_fitting(&texts, area.width.saturating_sub(1)));
            return canvas.draw_text(area, 0, &text, TextRole::Inferred);
        }
        canvas.draw_text(area, 0, first_fitting(&texts, area.width), role);
    }
}

/// Breaks a label into two rows, at a hyphen if possible. The lower row is indented like the upper one, and one column
/// less if the break is not at a hyphen, so that `ab-c` and `abc` differ.
fn break_label(label: &str, upper_room: usize, lower_room: usize) -> (String, String) {
    let mut breaks = label.match_indices('-').map(|(at, _)| (&label[..at], &label[at + 1..]));
    if let Some((upper, lower)) =
        breaks.find(|(upper, lower)| upper.width() <= upper_room && lower.width() <= lower_room)
    {
        return (upper.to_owned(), format!("  {lower}"));
    }
    let at = label.char_indices().nth(upper_room).map_or(label.len(), |(at, _)| at);
    (label[..at].to_owned(), format!(" {}", &label[at..]))
}

/// Describes a node that is well, the longest form first. The last form is empty.
fn list_roles(node: &NodeView, is_leader: bool) -> Vec<String> {
    let role = match (is_leader, node.witness) {
        (true, _) => "leader",
        (false, true) => "witness",
        (false, false) if !node.voter => "no vote",
        (false, false) => "",
    };
    let mut notes = Vec::new();
    // The cells show a few instances at a glance, but not many.
    if node.instances >= 10 {
        notes.push(format!("({} instances) {role}", node.instances));
        notes.push(format!("({}) {role}", node.instances));
    }
    notes.extend([role.to_owned(), String::new()]);
    notes.iter().map(|note| note.trim_end().to_owned()).collect()
}

fn draw_group_name(canvas: &mut Canvas<'_>, area: Rect, column: &BoardColumn, members: &[&NodeView]) {
    let worst = members.iter().map(|node| nodes::alert_level(node)).max().unwrap_or(Severity::Ok);
    let (note, role) = if worst == Severity::Ok {
        let notes = [format!("({} nodes)", members.len()), format!("({})", members.len()), String::new()];
        let spare = area.width.saturating_sub(column.title.width() as u16 + 1);
        (first_fitting(&notes, spare).to_owned(), TextRole::Dim)
    } else {
        let affected = members.iter().filter(|node| nodes::alert_level(node) == worst).count();
        (format!("{}{affected}", level_glyph(worst, canvas.glyphs())), level_role(worst))
    };
    let room =
        usize::from(area.width).saturating_sub(if worst > Severity::Ok { note.width() + 1 } else { 0 });
    let cut = canvas.glyphs().cut;
    let name = match &column.zone {
        _ if column.title.width() <= room => column.title.clone(),
        Some(zone) => format::clean(&canvas.labels.names.zones.label(zone, room.max(2), cut)),
        // The title of a range is the name of its first node and two dots.
        None => canvas.labels.limit_names(&column.title, room.saturating_sub(2).max(2)),
    };
    let spans = vec![canvas.styled_span(name, TextRole::Title), canvas.styled_span(format!(" {note}"), role)];
    canvas.draw_line(area, 0, &Line::from(spans));
}
