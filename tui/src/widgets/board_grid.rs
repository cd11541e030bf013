//! Draws the board: below the nodes, a row for each service or fold with its priority, its count, its figures and its
//! last hour.

use quorate_model::spec::Priority;
use quorate_paint::format;
use quorate_paint::surface::{split_left, split_top};
use quorate_paint::theme::{Glyphs, TextRole};
use quorate_status::Trouble;
use quorate_status::rollouts::explain_failed_deploy;
use quorate_view::{ServiceView, Severity, VerdictWord};
use ratatui::layout::Rect;
use ratatui::text::Line;

use crate::app::App;
use crate::board::{BoardColumn, PRIORITY_WIDTH};
use crate::canvas::{Canvas, ClickTarget};
use crate::folds::{FoldReason, GroupEntry, ServiceFold};
use crate::location::BoardCursor;
use crate::popup_state::dialog::BoardMove;
use crate::rows::{CellContext, TableRow, level_glyph, level_role, services};
use crate::table_model::TableModel;
use crate::widgets::board_cells::RowCells;
use crate::widgets::board_figures::RowFigures;
use crate::widgets::board_head::{BoardHead, column_area, hour_area, mark_cursor};
use crate::widgets::table::{describe_table, pad_text};

/// The board on one screen.
pub(crate) struct BoardGrid<'a> {
    pub app: &'a App,
    pub ctx: &'a CellContext<'a>,
    pub table: &'a TableModel,
    /// The migration that is awaiting confirmation.
    pub moving: Option<&'a BoardMove>,
    /// The rows for the nodes' cpu and memory together.
    pub graph_rows: u16,
}

/// The part of a row that stands left of the nodes.
struct RowTitle<'a> {
    sign: &'a str,
    label: String,
    role: TextRole,
    priority: Priority,
    healthy: u32,
    wanted: u32,
    /// Set unless the row is simply healthy.
    state: Option<(String, TextRole)>,
}

fn health_mark(level: Option<Severity>, glyphs: Glyphs) -> (&'static str, TextRole) {
    match level {
        None => (glyphs.dot, TextRole::Rule),
        Some(Severity::Ok) => (glyphs.steady, TextRole::Ok),
        Some(Severity::Notice) => ("~", TextRole::Notice),
        Some(level) => (level_glyph(level, glyphs), level_role(level)),
    }
}

impl BoardGrid<'_> {
    fn head(&self) -> BoardHead<'_> {
        BoardHead { app: self.app, ctx: self.ctx, graph_rows: self.graph_rows }
    }

    /// Returns the number of rows above the first service.
    pub fn head_height(&self) -> u16 {
        1 + self.head().height()
    }

    pub fn draw(&self, canvas: &mut Canvas<'_>, area: Rect) {
        let app = self.app;
        let title = match app.board.opened.last() {
            Some(group) => format!("WHERE IT RUNS in {} (esc: back)", group.title),
            None if app.board.is_one_host => "THIS SERVER".to_owned(),
            None => "WHERE IT RUNS".to_owned(),
        };
        // Above a few rows that are all visible, the position would be taken for a count of healthy services.
        let is_plain = app.board.is_one_host
            && self.table.rows.len() <= usize::from(area.height.saturating_sub(self.head_height()))
            && self.table.filter.is_empty()
            && self.table.sort.is_none()
            && self.table.marked.is_empty();
        let position = if is_plain { String::new() } else { describe_table(self.table, self.ctx) };
        let inner = canvas.draw_rule(area, &title, &position, app.is_on_board());
        let (head, body) = split_top(inner, self.head().height());
        let visible = self.table.visible_rows(usize::from(body.height));
        let is_in_rows = app.is_on_board() && !app.board.cursor.is_on_node;
        let current = Some(self.table.cursor).filter(|at| is_in_rows && visible.contains(at));
        self.shade(canvas, inner, current.and_then(|at| body.rows().nth(at - visible.start)));
        self.head().draw(canvas, head, self.table.cursor, visible.start);
        if self.table.rows.is_empty() {
            let unmatched = self.table.filter_error.as_deref().unwrap_or("no service matches; esc shows all");
            let text = if self.table.total_rows == 0 {
                "no service yet: press {deploy} to deploy one"
            } else {
                unmatched
            };
            canvas.draw_text(body, 0, &format!("  {}", app.keymap.fill_keys(text)), TextRole::Dim);
        }
        for (row, at) in body.rows().zip(visible.clone()) {
            let top = visible.start;
            let at = self.table.find_drawn_row(at, top);
            canvas.rows_built += 1;
            canvas.on_click(row, ClickTarget::Cell { cursor: BoardCursor::default(), at, top });
            match &self.table.rows[at] {
                TableRow::Service(service) => {
                    self.draw_service(canvas, row, service, (at, top), current == Some(at));
                }
                TableRow::Fold(fold) => match &fold.reason {
                    FoldReason::Group(group) => {
                        self.draw_group(canvas, row, fold, group, (at, top), current == Some(at));
                    }
                    FoldReason::Trouble { trouble, .. } => {
                        self.draw_trouble(canvas, row, fold, trouble, current == Some(at));
                    }
                },
                _ => {}
            }
        }
    }

    /// Draws the backgrounds of the current row and of the columns of lost nodes, before any text.
    fn shade(&self, canvas: &mut Canvas<'_>, area: Rect, current_row: Option<Rect>) {
        let board = &self.app.board;
        if let Some(row) = current_row.filter(|_| canvas.theme.has_shades()) {
            canvas.restyle_area(row, TextRole::Input);
        }
        for at in (0..board.columns.len()).filter(|at| board.is_lost_column(*at)) {
            let rest = split_left(area, board.column_start(at).saturating_sub(1), 0).1;
            canvas.restyle_area(split_left(rest, board.column_width, 0).0, TextRole::LostTint);
        }
    }

    /// Draws the title of a row, and returns the area of its sign and name.
    fn draw_title(&self, canvas: &mut Canvas<'_>, row: Rect, at: usize, title: RowTitle<'_>) -> Rect {
        let board = &self.app.board;
        let cut = canvas.glyphs().cut;
        let priority = if board.is_one_host {
            String::new()
        } else {
            pad_text(services::short_priority(title.priority), PRIORITY_WIDTH, false, cut)
        };
        let counts = [format!("{}/{}", title.healthy, title.wanted), title.healthy.to_string()];
        let count = pad_text(format::first_fitting(&counts, board.count_width), board.count_width, true, cut);
        let spans = vec![
            canvas.styled_span(
                format!(" {} {} ", title.sign, pad_text(&title.label, board.name_width, false, cut)),
                title.role,
            ),
            canvas.styled_span(priority, TextRole::for_priority(title.priority)),
            canvas.styled_span(
                count,
                if title.healthy < title.wanted { TextRole::Warning } else { TextRole::Dim },
            ),
        ];
        let left = split_left(row, board.column_start(0).saturating_sub(1), 0).0;
        canvas.draw_line(left, 0, &Line::from(spans));
        if self.head().shows_facts() {
            let is_member = self.table.find_group_above(at).is_some();
            let figures = RowFigures {
                app: self.app,
                ctx: self.ctx,
                row: &self.table.rows[at],
                is_member,
                state: title.state,
            };
            figures.draw(canvas, row);
        } else if let Some((word, role)) = title.state {
            canvas.draw_text(split_left(left, board.facts_start(), 0).1, 0, &word, role);
        }
        split_left(split_left(left, 1, 0).1, board.name_width + 2, 0).0
    }

    fn draw_service(
        &self,
        canvas: &mut Canvas<'_>,
        row: Rect,
        service: &ServiceView,
        (at, top): (usize, usize),
        is_current: bool,
    ) {
        let board = &self.app.board;
        let level = self.find_level(service);
        let mut state = self.word_state(service);
        // One host has a column for the state, which a service without an instance there would leave empty.
        let is_vacant = board.cell_at(&service.name, 0).is_none_or(|cell| cell.count == 0);
        let is_troubled =
            service.verdict.level >= Severity::Warning && service.verdict.word != VerdictWord::Down;
        let own_state = state.take_if(|_| board.is_one_host && (is_vacant || is_troubled));
        state.take_if(|_| board.is_one_host && service.verdict.word == VerdictWord::Down);
        let title = RowTitle {
            sign: self.choose_sign(service.name.as_str(), level),
            label: self.label_service(canvas, service, at),
            role: match self.table.find_group_above(at) {
                _ if level > Severity::Notice => level_role(level),
                Some(_) => TextRole::Base,
                None => TextRole::Title,
            },
            priority: service.priority,
            healthy: service.replicas.healthy,
            wanted: service.replicas.wanted,
            state,
        };
        let name = self.draw_title(canvas, row, at, title);
        if is_current && (board.cursor_column().is_none() || own_state.is_some()) {
            mark_cursor(canvas, name);
        }
        match own_state {
            Some((word, role)) => canvas.draw_text(column_area(board, row, 0), 0, &word, role),
            None => self.draw_cells(canvas, row, service, (at, top), is_current),
        }
        if let Some(hour) = self.app.outlook.health.get(&service.name) {
            self.draw_hour(canvas, row, hour);
        }
    }

    fn find_level(&self, service: &ServiceView) -> Severity {
        match service.verdict.level {
            level if !self.table.urgent.contains(&service.name) => level,
            level if self.app.has_decision() => level.max(Severity::Warning),
            level => level.max(Severity::Notice),
        }
    }

    fn choose_sign(&self, id: &str, level: Severity) -> &'static str {
        match level {
            _ if self.table.marked.contains(id) => self.ctx.glyphs.marked,
            Severity::Ok => " ",
            _ => level_glyph(level, self.ctx.glyphs),
        }
    }

    /// Below the row of its group, a service does not repeat the group's name.
    fn label_service(&self, canvas: &Canvas<'_>, service: &ServiceView, at: usize) -> String {
        let name = service.name.as_str();
        let width = usize::from(self.app.board.name_width);
        let room = width.saturating_sub(2);
        match self.table.find_group_above(at).and_then(|(_, fold)| fold.group()) {
            Some(group) => match group.shorten_member(name, room) {
                Some(rest) => format!("  {rest}"),
                None => format!("  {}", canvas.labels.fit_service(name, room)),
            },
            None => canvas.labels.fit_service(name, width),
        }
    }

    fn draw_cells(
        &self,
        canvas: &mut Canvas<'_>,
        row: Rect,
        service: &ServiceView,
        (at, top): (usize, usize),
        is_current: bool,
    ) {
        let board = &self.app.board;
        let mut cells = RowCells::new(self.app, self.ctx, service, self.moving);
        cells.is_running_stack = matches!(&self.table.rows[at], TableRow::Fold(fold) if fold.healthy > 0);
        if let TableRow::Fold(fold) = &self.table.rows[at] {
            cells.ailing = fold.find_ailing_member().filter(|_| self.ctx.certain);
        }
        cells.cursor_column = board.cursor_column().filter(|_| is_current);
        for (column, BoardColumn { nodes, .. }) in board.columns.iter().enumerate() {
            let mut rest = column_area(board, row, column);
            let labels = cells.list_labels(column, rest.width);
            let instances = board.cell_at(&service.name, column).map_or(0, |cell| cell.keys.len());
            let last_stop = instances.min(labels.len()).saturating_sub(1);
            let mut selected = None;
            for (nth, label) in labels.into_iter().enumerate() {
                let cursor =
                    BoardCursor { node: nodes.first().cloned(), nth: nth.min(last_stop), is_on_node: false };
                canvas.on_click(rest, ClickTarget::Cell { cursor, at, top });
                let here;
                (here, rest) = split_left(rest, label.width() as u16, 1);
                if label.signs.is_empty() {
                    canvas.draw_text(here, 0, &label.text, label.role);
                } else {
                    let sign_role = if label.role == TextRole::Ok { TextRole::Accent } else { label.role };
                    let spans = vec![
                        canvas.styled_span(label.signs, sign_role),
                        canvas.styled_span(label.text, label.role),
                    ];
                    canvas.draw_line(here, 0, &Line::from(spans));
                }
                if is_current
                    && board.cursor_column() == Some(column)
                    && nth == board.cursor.nth.min(last_stop)
                {
                    selected = Some(here);
                }
            }
            if let Some(area) = selected {
                mark_cursor(canvas, area);
            }
        }
    }

    fn draw_hour(&self, canvas: &mut Canvas<'_>, row: Rect, levels: &[Option<Severity>]) {
        let area = hour_area(&self.app.board, row).intersection(canvas.buf.area);
        if area.is_empty() {
            return;
        }
        let start = canvas.buf.index_of(area.x, area.y);
        let cells = &mut canvas.buf.content[start..start + usize::from(area.width)];
        for (cell, level) in cells.iter_mut().zip(levels) {
            let (mark, role) = health_mark(*level, self.ctx.glyphs);
            cell.set_symbol(mark).set_style(canvas.theme.style_for(role));
        }
    }

    /// Returns the state of a service that is not simply healthy.
    fn word_state(&self, service: &ServiceView) -> Option<(String, TextRole)> {
        let level = service.verdict.level;
        if level == Severity::Ok && service.replicas.running > 0 {
            return None;
        }
        let word = match &service.verdict.word {
            VerdictWord::Healthy if explain_failed_deploy(self.ctx.view, service).is_some() => "rolled back",
            VerdictWord::Healthy => return None,
            _ if services::is_seen_running(service, self.ctx) => "running",
            word => word.as_str(),
        };
        Some((format::clean(word), level_role(level.max(Severity::Notice))))
    }

    /// Such as `clone 2d`, with the time until it expires.
    fn mark_clone(&self, group: &GroupEntry) -> Option<(String, TextRole)> {
        let view = self.ctx.view;
        let left = match view.find_clone(group.name.as_str())?.expires.duration_since(view.at).0 / 60_000 {
            minutes @ ..60 => format!("{minutes}m"),
            minutes @ 60..2_880 => format!("{}h", minutes / 60),
            minutes => format!("{}d", minutes / 1_440),
        };
        Some((format!("clone {left}"), TextRole::Notice))
    }

    fn draw_trouble(
        &self,
        canvas: &mut Canvas<'_>,
        row: Rect,
        fold: &ServiceFold,
        trouble: &Trouble,
        is_current: bool,
    ) {
        // The sentence belongs to no column, so the tint of a lost node does not cross it.
        canvas.fill_area(row, TextRole::Base);
        let area = split_left(split_left(row, 1, 0).1, row.width.saturating_sub(2), 0).0;
        let glyph = level_glyph(trouble.level, self.ctx.glyphs);
        let sentence = canvas.labels.fit_sentence(&trouble.sentence(), area.width.saturating_sub(6).into());
        let text = format!("{glyph} {} [{}]", format::clean(&sentence), fold.sign(self.ctx.glyphs));
        canvas.draw_text(area, 0, &text, level_role(trouble.level));
        if is_current {
            mark_cursor(canvas, area);
        }
    }

    fn draw_group(
        &self,
        canvas: &mut Canvas<'_>,
        row: Rect,
        fold: &ServiceFold,
        group: &GroupEntry,
        place: (usize, usize),
        is_current: bool,
    ) {
        let board = &self.app.board;
        let glyphs = self.ctx.glyphs;
        let of_owner = group.owner.as_ref().map_or(Severity::Ok, |owner| self.find_level(owner));
        let level = group.telling.verdict.level.max(of_owner);
        let room = usize::from(board.name_width.saturating_sub(2));
        let (healthy, wanted) = fold.count_listed_instances();
        let name = canvas.labels.fit_group(group.name.as_str(), room);
        let title = RowTitle {
            sign: self.choose_sign(&fold.id(), level),
            label: format!("{} {name}", fold.sign(glyphs)),
            role: if level > Severity::Notice { level_role(level) } else { TextRole::Accent },
            priority: fold.highest_priority(),
            healthy,
            wanted,
            state: group
                .owner
                .as_ref()
                .filter(|owner| owner.verdict.level > Severity::Ok)
                .and_then(|owner| self.word_state(owner))
                .or_else(|| self.mark_clone(group)),
        };
        let name = self.draw_title(canvas, row, place.0, title);
        if is_current && (group.owner.is_none() || board.cursor_column().is_none()) {
            mark_cursor(canvas, name);
        }
        match &group.owner {
            Some(owner) => self.draw_cells(canvas, row, owner, place, is_current),
            None if group.is_open => {}
            None => self.draw_counts(canvas, row, fold, level),
        }
        if let Some(hour) = self.merge_hours(fold) {
            self.draw_hour(canvas, row, &hour);
        }
    }

    /// Draws the number of a group's services in each column.
    fn draw_counts(&self, canvas: &mut Canvas<'_>, row: Rect, fold: &ServiceFold, level: Severity) {
        let board = &self.app.board;
        let mut counts = vec![0_usize; board.columns.len()];
        for (node, count) in fold.count_by_node() {
            if let Some(column) = board.column_with(node) {
                counts[column] += count;
            }
        }
        let role = match level {
            _ if !self.ctx.certain => TextRole::Inferred,
            Severity::Ok => TextRole::Ok,
            _ => TextRole::Dim,
        };
        for (column, count) in counts.into_iter().enumerate() {
            let area = column_area(board, row, column);
            match count {
                0 => canvas.draw_text(area, 0, self.ctx.glyphs.dot, TextRole::Rule),
                _ if board.is_lost_column(column) => {
                    canvas.draw_text(area, 0, &format!("({count})"), TextRole::Dim);
                }
                _ => {
                    let words = match (role, count) {
                        (TextRole::Ok, 1) => "running".to_owned(),
                        (TextRole::Ok, _) => format!("{count} running"),
                        _ => format::count_noun(count, "service"),
                    };
                    canvas.draw_text(
                        area,
                        0,
                        format::first_fitting(&[words, count.to_string()], area.width),
                        role,
                    );
                }
            }
        }
    }

    /// Returns the worst health of a fold's services in each period. `None` unless the history of each is known.
    fn merge_hours(&self, fold: &ServiceFold) -> Option<Vec<Option<Severity>>> {
        let mut worst: Vec<Option<Severity>> = Vec::new();
        for service in fold.services.iter().chain(fold.stack_owner()) {
            let hour = self.app.outlook.health.get(&service.name)?;
            worst.resize(worst.len().max(hour.len()), None);
            for (merged, level) in worst.iter_mut().zip(hour) {
                *merged = (*merged).max(*level);
            }
        }
        Some(worst)
    }
}
