//! The drawing surface: a buffer with a theme, which clips everything to its bounds. Provides lines, rules and boxes,
//! and knows nothing about their content.

use ratatui::buffer::{Buffer, Cell};
use ratatui::layout::{Position, Rect};
use ratatui::style::Style;
use ratatui::text::{Line, Span};

use crate::format::{self, text_width};
use crate::ink::CellInk;
use crate::labels::{ClusterNames, Labels};
use crate::theme::{Glyphs, TextRole, Theme};

/// A buffer with its theme, and the by-products of drawing. `Target` says what a click means.
pub struct Surface<'a, Target> {
    pub buf: &'a mut Buffer,
    pub theme: &'a Theme,
    pub labels: Labels<'a>,
    /// The number of table rows built, so that tests can check that only visible rows are built.
    pub rows_built: usize,
    pub cursor: Option<Position>,
    /// The clickable areas. Later entries cover earlier ones.
    pub click_areas: Vec<(Rect, Target)>,
}

impl<'a, Target> Surface<'a, Target> {
    pub fn new(buf: &'a mut Buffer, theme: &'a Theme, names: &'a ClusterNames) -> Self {
        let labels = names.labels(theme.glyphs);
        Self { buf, theme, labels, rows_built: 0, cursor: None, click_areas: Vec::new() }
    }

    pub fn on_click(&mut self, area: Rect, target: Target) {
        self.click_areas.push((area, target));
    }

    /// Draws parts side by side in the first row, each with an optional click target.
    pub fn draw_buttons(
        &mut self,
        mut area: Rect,
        parts: impl IntoIterator<Item = (Line<'static>, Option<Target>)>,
    ) {
        for (line, target) in parts {
            let here;
            let width: usize = line.spans.iter().map(|span| text_width(&span.content)).sum();
            (here, area) = split_left(area, width as u16, 0);
            self.draw_line(here, 0, &line);
            self.click_areas.extend(target.map(|target| (split_top(here, 1).0, target)));
        }
    }

    pub fn glyphs(&self) -> Glyphs {
        self.theme.glyphs
    }

    pub fn style_for(&self, role: TextRole) -> Style {
        self.theme.style_for(role)
    }

    pub fn styled_span(&self, text: impl Into<String>, role: TextRole) -> Span<'static> {
        Span::styled(text.into(), self.theme.style_for(role))
    }

    /// Writes one line into row `row` of an area, cut at its right edge.
    pub fn draw_line(&mut self, area: Rect, row: u16, line: &Line<'_>) {
        let Some(row) = row_area(area.intersection(self.buf.area), row) else { return };
        let right = row.right();
        let mut x = row.x;
        let mut cut_style = None;
        for span in &line.spans {
            let text: &str = &span.content;
            if text.is_empty() {
                continue;
            }
            let style = line.style.patch(span.style);
            let room = usize::from(right - x);
            // A text has at least as many bytes as columns, so most spans need no measuring.
            if text.len() > room && text_width(text.trim_end()) > room {
                cut_style = cut_style.or(Some(style));
            }
            x = self.write_text(x, row.y, text, room, style);
        }
        if let Some(style) = cut_style {
            self.buf[(right - 1, row.y)].set_symbol(self.theme.glyphs.cut).set_style(style);
        }
    }

    /// Writes into at most `room` cells, which must lie in the buffer. Returns the column after the text.
    fn write_text(&mut self, x: u16, y: u16, text: &str, room: usize, style: Style) -> u16 {
        let width = match format::measure_plain(text) {
            _ if room == 0 => return x,
            Some(width) => width.min(room),
            None => return self.buf.set_stringn(x, y, text, room, style).0,
        };
        let ink = CellInk::new(style);
        let start = self.buf.index_of(x, y);
        let cells = &mut self.buf.content[start..start + width];
        let mut letters = text.chars();
        for cell in cells {
            match letters.next() {
                // Most spaces are padding on cells that are still empty.
                Some(' ') if matches!(cell.symbol().as_bytes(), b" ") => ink.apply(cell),
                Some(letter) => ink.apply(cell.set_char(letter)),
                None => break,
            }
        }
        x + width as u16
    }

    /// Draws text in row `row`, with a mark if the text is truncated.
    pub fn draw_text(&mut self, area: Rect, row: u16, text: &str, role: TextRole) {
        let Some(cells) = row_area(area.intersection(self.buf.area), row) else { return };
        let room = usize::from(cells.width);
        if text_width(text) <= room {
            self.write_text(cells.x, cells.y, text, room, self.style_for(role));
            return;
        }
        let cut = format::fit_width(text, usize::from(area.width), self.glyphs().cut);
        let line = Line::from(self.styled_span(cut, role));
        self.draw_line(area, row, &line);
    }

    /// Writes lines from the top, skipping the first `skip`.
    pub fn draw_lines(&mut self, area: Rect, lines: &[Line<'_>], skip: usize) {
        for (row, line) in lines.iter().skip(skip).take(usize::from(area.height)).enumerate() {
            self.draw_line(area, row as u16, line);
        }
    }

    /// Like `draw_lines`, with a mark at the end of the last row if more lines follow.
    pub fn draw_cut_lines(&mut self, area: Rect, lines: &[Line<'_>], skip: usize) {
        self.draw_lines(area, lines, skip);
        let end = skip + usize::from(area.height);
        if lines.len() > end && !area.is_empty() {
            let column = (lines[end - 1].width().min(1_000) as u16 + 1).min(area.width - 1);
            self.draw_text(split_left(area, column, 0).1, area.height - 1, self.glyphs().cut, TextRole::Dim);
        }
    }

    /// Clears an area with the style of a role.
    pub fn fill_area(&mut self, area: Rect, role: TextRole) {
        let area = area.intersection(self.buf.area);
        let ink = CellInk::new(self.style_for(role));
        for row in area.rows().filter(|row| !row.is_empty()) {
            let start = self.buf.index_of(row.x, row.y);
            for cell in &mut self.buf.content[start..start + usize::from(row.width)] {
                *cell = Cell::EMPTY;
                ink.apply(cell);
            }
        }
    }

    /// Applies a role's style to the existing content of an area.
    pub fn restyle_area(&mut self, area: Rect, role: TextRole) {
        let ink = CellInk::new(self.style_for(role));
        for row in area.intersection(self.buf.area).rows().filter(|row| !row.is_empty()) {
            let start = self.buf.index_of(row.x, row.y);
            for cell in &mut self.buf.content[start..start + usize::from(row.width)] {
                ink.apply(cell);
            }
        }
    }

    /// Draws a titled rule in the top row, and returns the area below it.
    pub fn draw_rule(&mut self, area: Rect, title: &str, right: &str, focused: bool) -> Rect {
        if area.height == 0 {
            return area;
        }
        let dash = self.glyphs().horizontal;
        let role = if focused { TextRole::Accent } else { TextRole::Rule };
        let width = usize::from(area.width);
        let title = &self.labels.fit_text(title, width.saturating_sub(6));
        let right = if text_width(right) + text_width(title) + 8 > width { "" } else { right };
        let title = format::fit_width(title, width.saturating_sub(6), self.glyphs().cut);
        let used = 4 + text_width(&title) + if right.is_empty() { 0 } else { text_width(right) + 4 };
        let mut spans = vec![self.styled_span(dash.repeat(2), role), Span::raw(" ")];
        spans.push(self.styled_span(title, if focused { TextRole::Accent } else { TextRole::Title }));
        spans.push(Span::raw(" "));
        spans.push(self.styled_span(dash.repeat(width.saturating_sub(used)), role));
        if !right.is_empty() {
            spans.push(Span::raw(" "));
            spans.push(self.styled_span(right, TextRole::Dim));
            spans.push(Span::raw(" "));
            spans.push(self.styled_span(dash.repeat(2), role));
        }
        self.draw_line(area, 0, &Line::from(spans));
        Rect { y: area.y + 1, height: area.height - 1, ..area }
    }

    /// Draws an empty box with a border and a title, and returns its inner area.
    pub fn draw_box(&mut self, area: Rect, title: &str, role: TextRole) -> Rect {
        let area = area.intersection(self.buf.area);
        self.fill_area(area, TextRole::Base);
        if area.width < 4 || area.height < 3 {
            return area;
        }
        let g = self.glyphs();
        let inner = usize::from(area.width) - 2;
        let title = self.labels.fit_text(title, inner.saturating_sub(4));
        let title = format::fit_width(&format!(" {title} "), inner.saturating_sub(2), g.cut);
        let fill = g.horizontal.repeat(inner.saturating_sub(text_width(&title) + 1));
        let top = Line::from(vec![
            self.styled_span(format!("{}{}", g.corners[0], g.horizontal), role),
            self.styled_span(title, if role == TextRole::Rule { TextRole::Title } else { role }),
            self.styled_span(format!("{fill}{}", g.corners[1]), role),
        ]);
        self.draw_line(area, 0, &top);
        let bottom = format!("{}{}{}", g.corners[2], g.horizontal.repeat(inner), g.corners[3]);
        let bottom = Line::from(self.styled_span(bottom, role));
        self.draw_line(area, area.height - 1, &bottom);
        let side = Line::from(self.styled_span(g.vertical, role));
        let last = Rect { x: area.x + area.width - 1, width: 1, ..area };
        for row in 1..area.height - 1 {
            self.draw_line(area, row, &side);
            self.draw_line(last, row, &side);
        }
        Rect { x: area.x + 2, y: area.y + 1, width: area.width.saturating_sub(4), height: area.height - 2 }
    }

    /// Puts the terminal's cursor into an area.
    pub fn place_cursor(&mut self, area: Rect, row: u16, column: usize) {
        if row < area.height && area.width > 0 {
            let column = column.min(usize::from(area.width) - 1) as u16;
            let at = Position { x: area.x + column, y: area.y + row };
            self.cursor = self.buf.area.contains(at).then_some(at);
        }
    }
}

fn row_area(area: Rect, row: u16) -> Option<Rect> {
    (row < area.height && area.width > 0).then(|| Rect { y: area.y + row, height: 1, ..area })
}

/// The first `height` rows of an area, and the rest.
pub fn split_top(area: Rect, height: u16) -> (Rect, Rect) {
    let height = height.min(area.height);
    (Rect { height, ..area }, Rect { y: area.y + height, height: area.height - height, ..area })
}

/// The first `width` columns of an area and the rest, with a gap between them.
pub fn split_left(area: Rect, width: u16, gap: u16) -> (Rect, Rect) {
    let width = width.min(area.width);
    let skip = (width + gap).min(area.width);
    (Rect { width, ..area }, Rect { x: area.x + skip, width: area.width - skip, ..area })
}

/// A box of at most this size in the middle of an area.
pub fn centered_area(area: Rect, width: u16, height: u16) -> Rect {
    let width = width.min(area.width);
    let height = height.min(area.height);
    Rect { x: area.x + (area.width - width) / 2, y: area.y + (area.height - height) / 2, width, height }
}

/// Splits an area into the part above its last `height` rows, and those rows.
pub fn split_bottom(area: Rect, height: u16) -> (Rect, Rect) {
    split_top(area, area.height.saturating_sub(height))
}

/// Shrinks an area by `columns` on the left and by one column on the right.
pub fn indent_area(area: Rect, columns: u16) -> Rect {
    let inner = split_left(area, columns, 0).1;
    Rect { width: inner.width.saturating_sub(1), ..inner }
}
