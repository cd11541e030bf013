//! Encodes the difference between two frames for the terminal. ratatui's backend sends both colours whenever one
//! changes, and resets them after every frame; for a few new graph cells that would be most of the output.

use std::io::{self, Write};

use crossterm::cursor::{MoveRight, MoveTo};
use crossterm::queue;
use crossterm::style::{Attribute, SetAttribute, SetBackgroundColor, SetForegroundColor};
use ratatui::backend::IntoCrossterm;
use ratatui::buffer::{Buffer, Cell, CellWidth};
use ratatui::style::{Color, Modifier};

use crate::format::measure_plain;

const ATTRIBUTES: [(Modifier, Attribute); 5] = [
    (Modifier::BOLD, Attribute::Bold),
    (Modifier::DIM, Attribute::Dim),
    (Modifier::ITALIC, Attribute::Italic),
    (Modifier::UNDERLINED, Attribute::Underlined),
    (Modifier::REVERSED, Attribute::Reverse),
];

/// Asks for the previous character to be drawn as an emoji, which is two cells wide.
const EMOJI_SELECTOR: char = '\u{fe0f}';

/// The terminal's current colours and attributes.
#[derive(Debug, Default)]
pub(crate) struct TerminalPen {
    fg: Color,
    bg: Color,
    modifier: Modifier,
}

/// True if only the cell's background is visible.
fn is_blank(cell: &Cell) -> bool {
    cell.symbol() == " " && !cell.modifier.intersects(Modifier::UNDERLINED | Modifier::REVERSED)
}

fn measure_cell(cell: &Cell) -> u16 {
    match measure_plain(cell.symbol()) {
        Some(1) => 1,
        _ => cell.cell_width(),
    }
}

/// Without optimisation, the derived comparison makes a call for each channel, and takes a tenth of a frame.
fn is_same_colour(one: Color, other: Color) -> bool {
    match (one, other) {
        (Color::Rgb(r1, g1, b1), Color::Rgb(r2, g2, b2)) => r1 == r2 && g1 == g2 && b1 == b2,
        _ => one == other,
    }
}

/// Compares only what is sent to the terminal.
fn looks_same(old: &Cell, new: &Cell) -> bool {
    if !is_same_colour(old.bg, new.bg) {
        return false;
    }
    if is_same_colour(old.fg, new.fg) && old.modifier == new.modifier {
        return match (old.symbol().as_bytes(), new.symbol().as_bytes()) {
            ([one], [other]) => *one == *other,
            (one, other) => one == other,
        };
    }
    is_blank(old) && is_blank(new)
}

/// Returns the foreground SGR code of one of the sixteen basic colours. Terminals without a palette need this form.
fn basic_code(color: Color) -> Option<usize> {
    crate::program_style::NAMED
        .iter()
        .position(|named| *named == color)
        .map(|at| if at < 8 { 30 + at } else { 82 + at })
}

impl TerminalPen {
    pub fn reset_style(&mut self, bytes: &mut Vec<u8>) -> io::Result<()> {
        *self = TerminalPen::default();
        queue!(bytes, SetAttribute(Attribute::Reset))
    }

    /// Appends the bytes that turn `shown` into `next`. Both frames must have the same size.
    pub fn encode_changes(&mut self, bytes: &mut Vec<u8>, shown: &Buffer, next: &Buffer) -> io::Result<()> {
        let width = usize::from(next.area.width);
        for (y, (old, new)) in (0..).zip(shown.content.chunks(width).zip(next.content.chunks(width))) {
            let mut end = old.len();
            while end > 0 && looks_same(&old[end - 1], &new[end - 1]) {
                end -= 1;
            }
            // A wide character covers the following cell, which is undefined once that character is replaced.
            let mut cursor = None;
            let mut covered_to = 0;
            let mut damaged_to = 0;
            for (x, (old, new)) in (0_u16..).zip(old.iter().zip(new)) {
                if usize::from(x) >= end && x >= damaged_to && x >= covered_to {
                    break;
                }
                let is_same = x >= damaged_to && looks_same(old, new);
                if !is_same || x < covered_to {
                    damaged_to = damaged_to.max(x + measure_cell(old));
                }
                if x < covered_to {
                    continue;
                }
                covered_to = x + measure_cell(new);
                if !is_same {
                    match cursor {
                        Some(at) if at == x => {}
                        Some(at) => queue!(bytes, MoveRight(x - at))?,
                        None => queue!(bytes, MoveTo(x, y))?,
                    }
                    self.select_style(bytes, new)?;
                    // Some terminals give an emoji such as U+26A0 U+FE0F only one cell, and would leave the old
                    // character in the second.
                    if covered_to > x + 1 && new.symbol().contains(EMOJI_SELECTOR) {
                        bytes.write_all(b"  ")?;
                        queue!(bytes, MoveTo(x, y))?;
                    }
                    bytes.write_all(new.symbol().as_bytes())?;
                    // Terminals disagree about character widths, so the cursor is unknown after a wide character.
                    cursor = Some(covered_to).filter(|end| *end == x + 1);
                }
            }
        }
        Ok(())
    }

    fn select_style(&mut self, bytes: &mut Vec<u8>, cell: &Cell) -> io::Result<()> {
        if !cell.modifier.contains(self.modifier) {
            self.reset_style(bytes)?;
        }
        let added = cell.modifier - std::mem::replace(&mut self.modifier, cell.modifier);
        for (_, attribute) in ATTRIBUTES.iter().filter(|(modifier, _)| added.contains(*modifier)) {
            queue!(bytes, SetAttribute(*attribute))?;
        }
        if !is_blank(cell) && std::mem::replace(&mut self.fg, cell.fg) != cell.fg {
            match basic_code(cell.fg) {
                Some(code) => write!(bytes, "\x1b[{code}m")?,
                None => queue!(bytes, SetForegroundColor(cell.fg.into_crossterm()))?,
            }
        }
        if std::mem::replace(&mut self.bg, cell.bg) != cell.bg {
            match basic_code(cell.bg) {
                Some(code) => write!(bytes, "\x1b[{}m", code + 10)?,
                None => queue!(bytes, SetBackgroundColor(cell.bg.into_crossterm()))?,
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use ratatui::backend::{Backend, CrosstermBackend};
    use ratatui::layout::Rect;
    use ratatui::style::Style;

    use super::*;

    fn make_terminal(area: Rect) -> vt100::Parser {
        vt100::Parser::new(area.height.try_into().unwrap(), area.width.try_into().unwrap(), 0)
    }

    #[test]
    fn an_emoji_leaves_no_old_character_on_a_terminal_that_gives_it_one_cell() -> io::Result<()> {
        let mut pen = TerminalPen::default();
        let mut shown = Buffer::empty(Rect::new(0, 0, 12, 1));
        let mut bytes = Vec::new();
        for text in ["99 lines", "\u{26a0}\u{fe0f} 5 errors"] {
            let mut next = Buffer::empty(shown.area);
            next.set_string(0, 0, text, Style::new());
            pen.encode_changes(&mut bytes, &shown, &next)?;
            shown = next;
        }
        let mut terminal = make_terminal(shown.area);
        terminal.process(&bytes);
        let row = terminal.screen().contents();
        assert!(row.contains("5 errors") && !row.contains('9'), "{row}");
        Ok(())
    }

    #[test]
    fn a_terminal_shows_after_each_change_what_ratatui_paints_on_an_empty_one() -> io::Result<()> {
        crossterm::style::force_color_output(true);
        let empty = Buffer::empty(Rect::new(0, 0, 24, 3));
        let mut seed = 1_u32;
        let mut draw = |limit: usize| {
            seed = seed.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
            (seed >> 16) as usize % limit
        };
        let mut pen = TerminalPen::default();
        let mut shown = empty.clone();
        let mut terminal = make_terminal(empty.area);
        let colours = [Color::Reset, Color::Red, Color::LightBlue, Color::Indexed(99), Color::Rgb(1, 2, 3)];
        for round in 0..3_000 {
            let mut next = if draw(9) == 0 { empty.clone() } else { shown.clone() };
            let style = Style::reset()
                .fg(colours[draw(5)])
                .bg(colours[draw(5)])
                .add_modifier(ATTRIBUTES.get(draw(9)).map_or(Modifier::empty(), |it| it.0));
            next.set_string(draw(20) as u16, draw(3) as u16, ["a b", "日本", "▁█é", "   "][draw(4)], style);
            let mut ours = Vec::new();
            let mut theirs = Vec::new();
            let mut fresh = make_terminal(empty.area);
            pen.encode_changes(&mut ours, &shown, &next)?;
            CrosstermBackend::new(&mut theirs).draw(empty.diff(&next).into_iter())?;
            terminal.process(&ours);
            fresh.process(&theirs);
            for at in next.area.positions() {
                let look = |parser: &vt100::Parser| {
                    parser.screen().cell(at.y, at.x).filter(|it| !it.is_wide_continuation()).map(|it| {
                        let ink = (!it.contents().trim().is_empty())
                            .then(|| (it.contents().to_owned(), it.fgcolor(), it.bold(), it.italic()));
                        (ink, it.bgcolor(), it.inverse(), it.underline())
                    })
                };
                assert_eq!(look(&terminal), look(&fresh), "round {round} at {at}");
            }
            shown = next;
        }
        Ok(())
    }
}
