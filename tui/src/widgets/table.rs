//! A virtual table, which builds only the visible rows. Columns are fitted to the available width, and the least
//! important are dropped first.

use quorate_paint::format;
use quorate_paint::labels::ClusterNames;
use quorate_paint::surface::split_top;
use quorate_paint::theme::TextRole;
use ratatui::layout::Rect;
use ratatui::text::{Line, Span};
use unicode_width::UnicodeWidthStr;

use crate::canvas::{Canvas, ClickTarget};
use crate::one_host::is_one_host;
use crate::places::Place;
use crate::rows::{Cell, CellContext, ColumnHeader, RowKind, TableRow};
use crate::table_model::{TableId, TableModel};
use crate::widgets::name_columns::NameColumn;

/// Below this width a countdown takes two lines, to make room for its reason and consequence.
const TWO_LINE_BELOW_WIDTH: u16 = 110;
/// The width from which a countdown's consequence keeps a quarter of the row.
const WIDE_COUNTDOWN_WIDTH: u16 = 170;
/// The width from which columns are two spaces apart, if the last column can spare that.
const AIRY_WIDTH: u16 = 130;
/// The width from which an operation always has its progress bar.
const PROGRESS_WIDTH: u16 = 80;
const MAX_COLUMN_WIDTH: usize = 60;
/// The width of the cursor and mark glyphs.
const GUTTER: u16 = 2;
/// The sign of a group and a space.
const GROUP_INDENT: u16 = 2;

/// Draws a titled table. `empty` is the text shown if the table has no rows.
pub(crate) fn draw_titled(
    canvas: &mut Canvas<'_>,
    area: Rect,
    title: &str,
    table: Option<&TableModel>,
    ctx: &CellContext<'_>,
    focused: bool,
    empty: &str,
) {
    let right = table.map_or_else(String::new, |table| describe_table(table, ctx));
    let inner = canvas.draw_rule(area, title, &right, focused);
    if let Some(table) = table {
        draw(canvas, inner, table, ctx, focused, empty);
    }
}

/// Position, filter, order and marks in a few words.
pub(crate) fn describe_table(table: &TableModel, ctx: &CellContext<'_>) -> String {
    let mut parts = Vec::new();
    if !table.filter.is_empty() {
        parts.push(format!("/{} {} of {}", table.filter, table.rows.len(), table.total_rows));
    } else if table.total_rows > 0 {
        let total = if table.group_rows.is_empty() { table.total_rows } else { table.rows.len() };
        parts.push(format!("{}/{total}", table.cursor + 1));
    }
    if let Some((column, _)) = table.sort {
        let arrow = if table.is_descending() { ctx.glyphs.down } else { ctx.glyphs.up };
        let name = table.id.row_kind().column_headers().get(column).map_or("", |head| head.title);
        parts.push(format!("by {} {arrow}", name.to_ascii_lowercase()));
    }
    if !table.marked.is_empty() {
        parts.push(format!("{} marked", table.marked.len()));
    }
    parts.join("  ")
}

/// Header and visible rows.
pub(crate) fn draw(
    canvas: &mut Canvas<'_>,
    area: Rect,
    table: &TableModel,
    ctx: &CellContext<'_>,
    focused: bool,
    empty: &str,
) {
    if area.height == 0 || area.width == 0 {
        return;
    }
    if table.rows.is_empty() {
        let text = match (&table.filter_error, table.filter.is_empty()) {
            (Some(wrong), _) => wrong.clone(),
            (None, false) => format!("none of {} matches /{}; esc shows all", table.total_rows, table.filter),
            (None, true) => empty.to_owned(),
        };
        let lines = format::wrap_text(&text, usize::from(area.width.saturating_sub(GUTTER)));
        for (row, text) in lines.iter().enumerate().take(usize::from(area.height)) {
            canvas.draw_text(area, row as u16, &format!("  {text}"), TextRole::Dim);
        }
        return;
    }
    // With rows to spare, a second line is better than a reason that is cut off.
    let has_spare_lines = table.id == TableId::Countdowns
        && area.width < WIDE_COUNTDOWN_WIDTH
        && usize::from(area.height) > 2 * table.rows.len();
    let wanted_height = if has_spare_lines { 2 } else { row_height(table.id.row_kind(), area.width) };
    let tall = wanted_height.min(area.height);
    // On the home screen these rows are plain without their titles, so a small pane spends no row on those.
    let is_plain = matches!(table.id, TableId::Changes | TableId::Timeline | TableId::Running);
    let has_spare_row = table.id == TableId::Running && usize::from(area.height) > table.rows.len();
    let has_header = has_spare_row || area.height > if is_plain { 3 } else { tall };
    let (top, body) = split_top(area, u16::from(has_header));
    let visible = table.visible_rows(usize::from(body.height / tall));
    let columns = table.id.row_kind().column_headers().len();
    let cells_of = |row: &TableRow| (0..columns).map(|column| row.cell(column, ctx)).collect();
    let drawn: Vec<usize> = visible.clone().map(|at| table.find_drawn_row(at, visible.start)).collect();
    let cells: Vec<Vec<Cell>> = drawn.iter().map(|at| &table.rows[*at]).map(cells_of).collect();
    let mut layout = lay_out_columns(table, &cells, canvas.labels.names, area.width, wanted_height);
    if is_one_host(ctx.view) {
        layout.drop_cluster_columns(table.id.row_kind());
    }
    draw_header(canvas, top, &layout, table);
    for (row, at) in drawn.into_iter().enumerate() {
        canvas.rows_built += 1;
        let line = row_line(canvas, table, at, &layout, &cells[row], focused);
        let target = ClickTarget::Row { table: table.id, at, top: visible.start };
        canvas.on_click(Rect { y: body.y + row as u16 * tall, height: tall, ..body }, target);
        let row = row as u16 * tall;
        canvas.draw_line(body, row, &line);
        if let (2, TableRow::Countdown(c)) = (tall, &table.rows[at]) {
            let then = crate::rows::countdowns::describe_followup(c, ctx);
            let then = if then.len() > 1 { format!("; {then}") } else { String::new() };
            let text = format::clean(&format!("         {}{then}", c.why));
            canvas.draw_text(body, row + 1, &text, TextRole::Dim);
        }
        if focused && at == table.cursor {
            canvas.restyle_area(Rect { y: body.y + row, height: tall, ..body }, TextRole::Selected);
        }
    }
}

struct ColumnLayout {
    heads: Vec<ColumnHeader>,
    /// The index and width of each shown column.
    shown: Vec<(usize, u16)>,
    /// The spaces between two columns.
    gap: u16,
    /// Set for each column whose names need more than its usual width.
    named: Vec<Option<NameColumn>>,
}

impl ColumnLayout {
    /// Drops the columns that say nothing on a single host. The last column gets their room.
    fn drop_cluster_columns(&mut self, kind: RowKind) {
        let titles: &[&str] = match kind {
            RowKind::Services | RowKind::Instances => &["PRIORITY", "EXCLUSIVE", "NODE", "NODES"],
            RowKind::Nodes => &["RAFT", "LEASE"],
            _ => return,
        };
        let heads = kind.column_headers();
        let is_dropped = |column: usize| titles.contains(&heads[column].title);
        let freed: u16 = self
            .shown
            .iter()
            .filter(|(column, _)| is_dropped(*column))
            .map(|(_, width)| width + self.gap)
            .sum();
        self.shown.retain(|(column, _)| !is_dropped(*column));
        if let Some((_, width)) = self.shown.last_mut().filter(|(column, _)| column + 1 == heads.len()) {
            *width += freed;
        }
    }
}

/// Chooses the columns, which grow to fit their visible cells.
fn lay_out_columns(
    table: &TableModel,
    cells: &[Vec<Cell>],
    names: &ClusterNames,
    width: u16,
    lines_in_row: u16,
) -> ColumnLayout {
    let kind = table.id.row_kind();
    let room = width.saturating_sub(GUTTER);
    let mut heads = kind.column_headers();
    let widest = if kind == RowKind::Changes {
        MAX_COLUMN_WIDTH.max(usize::from(width / 2))
    } else if kind == RowKind::Countdowns {
        usize::from(width)
    } else {
        MAX_COLUMN_WIDTH
    };
    let named: Vec<_> = heads.iter().map(|head| NameColumn::of(head, kind, names, width)).collect();
    for (head, column) in heads.iter_mut().zip(&named) {
        head.width = head.width.max(column.map_or(0, NameColumn::width));
        if head.title == "SERVICE" && !table.group_rows.is_empty() {
            head.width += GROUP_INDENT;
        }
        // The note of an operation gives way to a wide target, but its progress does not.
        if head.title == "PROGRESS" && width >= PROGRESS_WIDTH {
            head.drop_rank = 0;
        }
    }
    let needed = |column: usize| {
        if let Some(fixed) = named[column] {
            return fixed.width();
        }
        cells.iter().map(|row| row[column].text.width().min(widest) as u16).max().unwrap_or(0)
    };
    if lines_in_row == 2 {
        // The second line shows the remaining columns.
        heads.truncate(5);
        heads[4].width = 0;
    }
    if kind == RowKind::Countdowns {
        // Spare room goes to the reason and the consequence, which would otherwise be cut off.
        for (column, head) in heads.iter_mut().enumerate().skip(1) {
            head.width = head.width.min(needed(column).max(head.title.len() as u16) + 1);
        }
    }
    // A state is never truncated, nor what an operation is about.
    for (column, head) in heads
        .iter_mut()
        .enumerate()
        .filter(|(_, head)| ["STATE", "PHASE", "RAFT", "KIND", "TARGET"].contains(&head.title))
    {
        head.width = head.width.max(needed(column));
    }
    if table.id == TableId::Instances {
        heads
            .iter_mut()
            .filter(|head| ["CPU", "MEM"].contains(&head.title))
            .for_each(|head| head.drop_rank = 1);
    }
    let last = heads.len() - 1;
    // While everything is healthy, the last column is empty and needs no room.
    // The list of all instances is for comparing their loads, and explains the selection below.
    // On the home screen, the explanation matters more than the details that the other screens show.
    let mut least_rest = match table.id {
        TableId::Instances => 0,
        TableId::Countdowns if width >= WIDE_COUNTDOWN_WIDTH => (width / 4).min(needed(last)),
        TableId::TopServices if width >= 100 => (width / 2).min(needed(last)),
        // The note of an operation changes from second to second, and must not take other columns with it.
        TableId::Running if width >= AIRY_WIDTH => width / 3,
        TableId::Running if width >= 100 => width / 4,
        TableId::Running | TableId::Operations => min_rest_width(kind),
        TableId::Timeline => width - width / 4,
        TableId::Place(Place::Backups) => (width * 2 / 5).min(needed(last)),
        TableId::Place(_) => min_rest_width(kind).min(needed(last)).max(heads[last].title.len() as u16),
        _ => min_rest_width(kind).min(needed(last)),
    };
    let hidden = table.hidden_columns.min(last);
    let fit = |heads: &[ColumnHeader]| fit_columns(&heads[hidden..], room, least_rest);
    let narrow = shorten_titles(&heads, kind);
    if fit(&narrow).len() > fit(&heads).len() {
        heads = narrow;
    }
    let mut shown: Vec<(usize, u16)> =
        fit(&heads).into_iter().map(|(column, width)| (column + hidden, width)).collect();
    let mut gap = 1;
    if let Some(((_, rest), others)) = shown.split_last_mut().filter(|((column, _), _)| *column == last) {
        let gaps = others.len() as u16;
        if width >= AIRY_WIDTH && *rest >= gaps + min_rest_width(kind).min(needed(last)) {
            gap = 2;
            *rest -= gaps;
            // The last column pays for the gaps, unless it has reserved exactly what its text needs.
            if least_rest != needed(last) {
                least_rest = least_rest.saturating_sub(gaps);
            }
        }
        for (column, width) in others {
            let more = needed(*column).saturating_sub(*width).min(rest.saturating_sub(least_rest));
            (*width, *rest) = (*width + more, *rest - more);
        }
    }
    shown.retain(|(column, width)| *column != last || (needed(last) > 0 && *width >= needed(last).min(12)));
    ColumnLayout { heads, shown, gap, named }
}

fn draw_header(canvas: &mut Canvas<'_>, area: Rect, layout: &ColumnLayout, table: &TableModel) {
    let ColumnLayout { heads, shown, gap, .. } = layout;
    let glyphs = canvas.glyphs();
    let mut x = area.x + GUTTER;
    let mut spans =
        vec![canvas.styled_span(if table.hidden_columns > 0 { "< " } else { "  " }, TextRole::Accent)];
    for (column, width) in shown {
        let head = heads[*column];
        let (arrow, role) = match table.sort.filter(|(at, _)| at == column) {
            Some(_) => (if table.is_descending() { glyphs.down } else { glyphs.up }, TextRole::Accent),
            None => (" ", TextRole::Dim),
        };
        spans.push(canvas.styled_span(
            pad_text(&format!("{}{arrow}", head.title), width + 1, head.align_right, glyphs.cut),
            role,
        ));
        spans.push(Span::raw(&"  "[..usize::from(gap - 1)]));
        canvas.on_click(
            Rect { x, width: *width, ..area }.intersection(area),
            ClickTarget::Column(table.id, *column),
        );
        x += width + gap;
    }
    canvas.draw_line(area, 0, &Line::from(spans));
}

fn row_line(
    canvas: &Canvas<'_>,
    table: &TableModel,
    at: usize,
    layout: &ColumnLayout,
    cells: &[Cell],
    focused: bool,
) -> Line<'static> {
    let ColumnLayout { heads, shown, gap, named } = layout;
    let row = &table.rows[at];
    let g = canvas.glyphs();
    let cursor = if focused && at == table.cursor { g.cursor } else { " " };
    let marked = !table.marked.is_empty() && table.marked.contains(&row.id());
    let mut spans = vec![
        canvas.styled_span(cursor, TextRole::Accent),
        canvas.styled_span(if marked { g.marked } else { " " }, TextRole::Accent),
    ];
    for (index, (column, width)) in shown.iter().enumerate() {
        let cell = &cells[*column];
        let fit_cell = |room: u16| {
            let text = format::clean(&cell.text);
            let text = match named[*column] {
                Some(names) => names.fit_cell(&text, canvas.labels),
                // The other sentences may quote a command, whose names must stay whole.
                None if table.id.row_kind() == RowKind::Operations
                    || ["ACTION", "CHANGE", "OUTCOME", "USED BY", "MISSING ON"]
                        .contains(&heads[*column].title) =>
                {
                    canvas.labels.fit_text(&text, usize::from(room))
                }
                None => text,
            };
            let text = match (heads[*column].title, row) {
                ("SERVICE", TableRow::Fold(fold)) if fold.group().is_some() => {
                    let width = usize::from(room.saturating_sub(GROUP_INDENT));
                    format!("{} {}", fold.sign(g), canvas.labels.fit_group(&cell.text, width))
                }
                ("SERVICE", _) if table.find_group_above(at).is_some() => {
                    let group = table.find_group_above(at).and_then(|(_, fold)| fold.group());
                    let width = usize::from(room.saturating_sub(GROUP_INDENT));
                    format!(
                        "  {}",
                        group.and_then(|group| group.shorten_member(&cell.text, width)).unwrap_or(&text)
                    )
                }
                _ => text,
            };
            pad_text(&text, room, heads[*column].align_right, g.cut)
        };
        let later = &shown[index + 1..];
        // A change without a duration or an outcome may use their room.
        if table.id == TableId::Changes && later.iter().all(|(column, _)| cells[*column].text.is_empty()) {
            let room = later.iter().fold(*width, |room, (_, width)| room + width + gap);
            spans.push(canvas.styled_span(fit_cell(room), cell.role));
            break;
        }
        spans.push(canvas.styled_span(fit_cell(*width), cell.role));
        spans.push(Span::raw(&"  "[..usize::from(*gap)]));
    }
    Line::from(spans)
}

pub(crate) fn pad_text(text: &str, width: u16, right: bool, cut: &str) -> String {
    let width = usize::from(width);
    let text = format::fit_width(text, width, cut);
    let fill = " ".repeat(width.saturating_sub(format::text_width(&text)));
    if right { fill + &text } else { text + &fill }
}

/// Returns the number of lines in one row.
pub(crate) fn row_height(kind: RowKind, width: u16) -> u16 {
    if kind == RowKind::Countdowns && width < TWO_LINE_BELOW_WIDTH { 2 } else { 1 }
}

/// Returns the minimum width of the flexible column. Other columns are dropped before it gets narrower.
fn min_rest_width(kind: RowKind) -> u16 {
    match kind {
        RowKind::Nodes | RowKind::Services | RowKind::Instances | RowKind::Fencing => 30,
        RowKind::Events => 44,
        RowKind::Countdowns | RowKind::Changes => 22,
        RowKind::Operations => 14,
        RowKind::Jobs | RowKind::Runs => 24,
        RowKind::Links => 12,
        RowKind::Place(_) => 24,
    }
}

/// Returns the columns with shorter titles, for use when the full titles would force a column to be dropped.
fn shorten_titles(heads: &[ColumnHeader], kind: RowKind) -> Vec<ColumnHeader> {
    let shorten = |head: &ColumnHeader| {
        let (title, width) = match head.title {
            "INSTANCES" if kind == RowKind::Nodes => ("RUNS", 4),
            "INSTANCES" => ("READY", 6),
            "LAST SEEN" => ("SEEN", 6),
            _ => (head.title, head.width),
        };
        ColumnHeader { title, width, ..*head }
    };
    heads.iter().map(shorten).collect()
}

/// Returns the index and width of each column that fits. At least one column is kept.
fn fit_columns(heads: &[ColumnHeader], width: u16, least_rest: u16) -> Vec<(usize, u16)> {
    let mut shown: Vec<usize> = (0..heads.len()).collect();
    let needed = |shown: &[usize]| {
        let fixed: u16 = shown.iter().map(|at| heads[*at].width + 1).sum();
        let rest = shown.iter().any(|at| heads[*at].width == 0);
        fixed + if rest { least_rest } else { 0 }
    };
    while needed(&shown) > width && shown.len() > 1 {
        let least = shown.iter().enumerate().max_by_key(|(_, at)| heads[**at].drop_rank);
        match least {
            Some((at, column)) if heads[*column].drop_rank > 0 => {
                shown.remove(at);
            }
            _ => break,
        }
    }
    let fixed: u16 = shown.iter().map(|at| heads[*at].width + 1).sum();
    let rest = width.saturating_sub(fixed);
    shown
        .into_iter()
        .map(|at| (at, if heads[at].width == 0 { rest } else { heads[at].width }))
        .filter(|(_, width)| *width > 0)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rows::RowKind;

    #[test]
    fn the_least_important_columns_go_first_and_the_rest_takes_what_is_left() {
        let heads = RowKind::Nodes.column_headers();
        let titles = |width: u16| -> Vec<&str> {
            fit_columns(&heads, width, 18).iter().map(|(at, _)| heads[*at].title).collect()
        };
        assert_eq!(titles(300).len(), heads.len());
        assert_eq!(titles(47), ["STATE", "NODE", "RAFT", "WHY"]);
        for width in 0..200 {
            let sum: u16 = fit_columns(&heads, width, 18).iter().map(|(_, width)| width + 1).sum();
            assert!(width < 60 || sum <= width + 1, "{width}: {sum}");
        }
    }

    #[test]
    fn full_titles_never_cost_a_narrow_screen_its_columns() {
        let heads = RowKind::Nodes.column_headers();
        let narrow = shorten_titles(&heads, RowKind::Nodes);
        let titles = |heads: &[ColumnHeader], width: u16| -> Vec<&str> {
            fit_columns(heads, width, 30).iter().map(|(at, _)| heads[*at].title).collect()
        };
        assert_eq!(titles(&narrow, 65), ["STATE", "NODE", "RAFT", "RUNS", "WHY"]);
        assert_eq!(titles(&heads, 65), ["STATE", "NODE", "RAFT", "WHY"]);
    }

    #[test]
    fn cells_are_cut_and_padded_to_their_column() {
        assert_eq!(pad_text("abc", 5, true, "~"), "  abc");
        assert_eq!(pad_text("abcdef", 4, false, "~"), "abc~");
    }
}
