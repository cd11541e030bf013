//! Draws the table of a decision: each choice with its key, when the instance is back, and which writes are lost. The
//! caller draws the title. Nothing is cut: if the columns do not fit, each choice takes several lines.

use quorate_state::plan_report::ChoiceAction;
use quorate_status::{ChoiceRow, ChoiceTable, RemedyInput};
use ratatui::layout::Rect;
use ratatui::text::{Line, Span};
use unicode_width::UnicodeWidthStr;

use crate::format::{clean, wrap_text};
use crate::labels::{LABEL_WIDTHS, Labels, READABLE_WIDTH};
use crate::surface::Surface;
use crate::theme::{TextRole, Theme};

const GAP: usize = 2;
/// The mark, and the spaces after the mark and the key.
const KEY_PADDING: usize = 3;
/// The widths of the first two columns if there is room. They keep the table still while its times count down.
const STEADY_WIDTHS: [usize; 2] = [22, 24];
const ADVISED: &str = "advised";
const SHORT_LOSS_HEAD: &str = "lost writes";

/// The parts of one line.
type RowParts = Vec<(String, TextRole)>;

/// Shortens long names, and the head of the losses, until each choice fits one row.
pub fn fit_names(table: &ChoiceTable, labels: Labels<'_>, width: usize) -> ChoiceTable {
    let room = width.saturating_sub(measure_keys(table) + KEY_PADDING);
    if !labels.names.has_long_names() || fit_columns(table, room).is_some() {
        return table.clone();
    }
    for limit in LABEL_WIDTHS {
        let mut shortened = shorten_cells(table, labels, limit);
        for loss_head in [table.loss_head, SHORT_LOSS_HEAD] {
            shortened.loss_head = loss_head;
            if fit_columns(&shortened, room).is_some() {
                return shortened;
            }
        }
    }
    shorten_cells(table, labels, READABLE_WIDTH)
}

fn shorten_cells(table: &ChoiceTable, labels: Labels<'_>, limit: usize) -> ChoiceTable {
    let mut table = table.clone();
    let cells = table.rows.iter_mut().flat_map(|row| [&mut row.action, &mut row.comeback, &mut row.loss]);
    for text in cells.chain([&mut table.comeback_head]).chain(table.others.as_mut()) {
        *text = labels.shorten_names(text, limit);
    }
    table
}

/// Returns the number of rows that the table takes at this width.
pub fn height(table: &ChoiceTable, width: u16) -> u16 {
    u16::try_from(lay_out(table, None, " ", usize::from(width)).len()).unwrap_or(u16::MAX)
}

/// Draws the table, and marks the advised choice.
pub fn draw<T>(canvas: &mut Surface<'_, T>, area: Rect, table: &ChoiceTable) {
    let lines = table_lines(table, None, canvas.theme, usize::from(area.width));
    canvas.draw_lines(area, &lines, 0);
}

/// Renders the table as lines. It marks the `chosen` row if one is given, and otherwise the advised one.
pub fn table_lines(
    table: &ChoiceTable,
    chosen: Option<&ChoiceAction>,
    theme: &Theme,
    width: usize,
) -> Vec<Line<'static>> {
    let mark = if chosen.is_some() { theme.glyphs.cursor } else { theme.glyphs.arrow };
    let to_span = |(text, role): (String, TextRole)| Span::styled(text, theme.style_for(role));
    let to_line = |parts: RowParts| Line::from(parts.into_iter().map(to_span).collect::<Vec<_>>());
    lay_out(table, chosen, mark, width).into_iter().map(to_line).collect()
}

fn lay_out(table: &ChoiceTable, chosen: Option<&ChoiceAction>, mark: &str, width: usize) -> Vec<RowParts> {
    let key_width = measure_keys(table);
    let indent = key_width + KEY_PADDING;
    let room = width.saturating_sub(indent);
    let columns = fit_columns(table, room);
    let mut lines = Vec::new();
    if let Some([action_width, comeback_width, _]) = columns {
        let comeback_head = pad(&table.comeback_head, comeback_width);
        let heads = format!("{}{comeback_head}{}", pad("", indent + action_width), table.loss_head);
        lines.push(vec![(heads, TextRole::Dim)]);
    }
    for row in &table.rows {
        let is_marked = chosen.map_or(row.is_advised, |chosen| *chosen == row.choice);
        let text_role = if is_marked { TextRole::Title } else { TextRole::Base };
        let loss_role = if row.loses_writes { TextRole::Warning } else { TextRole::Ok };
        let mut parts = vec![
            (pad(if is_marked { mark } else { "" }, 2), TextRole::Accent),
            (pad(key_of(row), key_width + 1), TextRole::Key),
        ];
        if let Some([action_width, comeback_width, loss_width]) = columns {
            parts.push((pad(&row.action, action_width), text_role));
            parts.push((pad(&row.comeback, comeback_width), text_role));
            parts.push((pad(&row.loss, loss_width), loss_role));
            if row.is_advised && action_width + comeback_width + loss_width + GAP + ADVISED.len() <= room {
                parts.push((pad("", GAP) + ADVISED, TextRole::Accent));
            }
            lines.push(parts);
        } else {
            let mut action = wrap_text(&clean(&row.action), room).into_iter();
            parts.push((action.next().unwrap_or_default(), text_role));
            lines.push(parts);
            lines.extend(action.map(|rest| vec![(pad("", indent) + &rest, text_role)]));
            lines.extend(stack_outcome(table, row, loss_role, indent + GAP, width));
        }
    }
    if let Some(others) = &table.others {
        lines.extend(wrap_indented(others, TextRole::Dim, indent, width));
    }
    lines
}

/// Returns the widths of the columns for action, comeback and loss, or `None` if they do not fit side by side. The first
/// two include the gap that follows them.
fn fit_columns(table: &ChoiceTable, room: usize) -> Option<[usize; 3]> {
    let action = table.rows.iter().map(|row| row.action.width()).max().unwrap_or(0) + GAP;
    let comeback =
        table.rows.iter().map(|row| row.comeback.width()).fold(table.comeback_head.width(), usize::max) + GAP;
    let loss = table.rows.iter().map(|row| row.loss.width()).fold(table.loss_head.width(), usize::max);
    let steady = [action.max(STEADY_WIDTHS[0]), comeback.max(STEADY_WIDTHS[1]), loss];
    [steady, [action, comeback, loss]].into_iter().find(|widths| widths.iter().sum::<usize>() <= room)
}

/// Puts the comeback and the loss of a choice below its action, on one line if they fit.
fn stack_outcome(
    table: &ChoiceTable,
    row: &ChoiceRow,
    loss_role: TextRole,
    indent: usize,
    width: usize,
) -> Vec<RowParts> {
    let comeback = format!("{}: {}", table.comeback_head, row.comeback);
    let loss = format!("{}: {}", table.loss_head, row.loss);
    let comeback_width = comeback.width() + GAP;
    if indent + comeback_width + loss.width() <= width {
        let first = pad("", indent) + &pad(&comeback, comeback_width);
        return vec![vec![(first, TextRole::Base), (clean(&loss), loss_role)]];
    }
    let mut lines = wrap_indented(&comeback, TextRole::Base, indent, width);
    lines.extend(wrap_indented(&loss, loss_role, indent, width));
    lines
}

fn wrap_indented(text: &str, role: TextRole, indent: usize, width: usize) -> Vec<RowParts> {
    let parts = wrap_text(&clean(text), width.saturating_sub(indent));
    parts.into_iter().map(|part| vec![(pad("", indent) + &part, role)]).collect()
}

fn measure_keys(table: &ChoiceTable) -> usize {
    table.rows.iter().map(|row| key_of(row).width()).max().unwrap_or(0)
}

fn key_of(row: &ChoiceRow) -> &str {
    row.input.as_ref().map_or("", RemedyInput::as_str)
}

/// Cleans a text, and fills it with spaces up to a number of columns.
fn pad(text: &str, columns: usize) -> String {
    let text = clean(text);
    let fill = " ".repeat(columns.saturating_sub(text.width()));
    text + &fill
}

#[cfg(test)]
mod tests {
    use quorate_status::FittedText;

    use super::*;

    fn table_about(node: &str) -> ChoiceTable {
        let row = |choice, key: Option<&str>, action: String, loss: &str| ChoiceRow {
            is_advised: choice == ChoiceAction::Wait,
            choice,
            remedy: None,
            on_host: None,
            input: key.map(|key| RemedyInput::Key(key.to_owned())),
            action,
            comeback: format!("in about 5 s, on {node}"),
            loss: loss.to_owned(),
            loses_writes: true,
        };
        let attest = ChoiceAction::Attest { node: node.parse().unwrap() };
        ChoiceTable {
            service: None,
            title: FittedText::default(),
            comeback_head: "db/0 is back".to_owned(),
            loss_head: "writes that are lost",
            rows: vec![
                row(attest, Some("A"), format!("power {node} off, and attest"), "some, with no known limit"),
                row(ChoiceAction::Wait, None, "do nothing".to_owned(), "up to 10 min"),
            ],
            others: None,
        }
    }

    fn texts_of(table: &ChoiceTable, chosen: Option<&ChoiceAction>, width: usize) -> Vec<String> {
        let join = |parts: RowParts| parts.into_iter().map(|(text, _)| text).collect::<String>();
        lay_out(table, chosen, ">", width).into_iter().map(join).collect()
    }

    #[test]
    fn short_names_take_one_row_a_choice_and_long_ones_lose_no_word() {
        assert_eq!(height(&table_about("n2"), 76), 3);
        for node in ["n2", "database-frankfurt-2"] {
            let table = table_about(node);
            for width in [40, 76, 120] {
                let texts = texts_of(&table, None, width);
                assert!(texts.iter().all(|text| text.width() <= width), "{texts:#?}");
                let words =
                    texts.iter().flat_map(|text| text.split_whitespace()).collect::<Vec<_>>().join(" ");
                for row in &table.rows {
                    assert!(
                        [&row.action, &row.comeback, &row.loss]
                            .iter()
                            .all(|cell| words.contains(cell.as_str())),
                        "{words}"
                    );
                }
            }
        }
    }

    #[test]
    fn the_chosen_row_is_marked_instead_of_the_advised_one() {
        let table = table_about("n2");
        let marked = |chosen| texts_of(&table, chosen, 76).iter().position(|text| text.starts_with('>'));
        assert_eq!([marked(None), marked(Some(&table.rows[0].choice))], [Some(2), Some(1)]);
    }
}
