//! Formats tables, durations, sizes and times for people.

use quorate_model::text::clean_line;
use quorate_view::search::contains_text;
pub use quorate_view::table_cells::{format_duration, format_time};
use serde::Serialize;
use unicode_width::UnicodeWidthStr;

/// A table with fixed column headings.
pub struct TextTable(Grid);

impl TextTable {
    pub fn new<const N: usize>(heading: [&'static str; N]) -> Self {
        Self(Grid::new(heading.map(str::to_owned).to_vec()))
    }

    /// Adds a row; an empty cell shows as a dash.
    pub fn add_row<const N: usize>(&mut self, cells: [String; N]) {
        self.0.add_row(cells.to_vec());
    }

    /// Adds a last column with one cell for each row, unless all are empty.
    pub(super) fn add_column_if_used(&mut self, heading: &str, cells: impl Iterator<Item = String>) {
        let cells = Vec::from_iter(cells);
        if cells.iter().any(|cell| !cell.is_empty()) {
            self.0.heading.push(heading.to_owned());
            for (row, cell) in self.0.rows.iter_mut().zip(cells) {
                row.push(if cell.is_empty() { "-".to_owned() } else { clean_line(&cell) });
            }
        }
    }

    /// Adds a row if the filter is in one of its cells, or in the item that the row shows.
    pub(super) fn add_match<const N: usize>(
        &mut self,
        filter: &str,
        item: &impl Serialize,
        cells: [String; N],
    ) {
        if cells.iter().any(|cell| cell.contains(filter)) || contains_text(item, filter) {
            self.add_row(cells);
        }
    }

    /// Renders a filtered table. `empty` says that nothing exists, so it is used only without a filter.
    pub(super) fn render_matches(&self, filter: &str, empty: &str) -> String {
        if filter.is_empty() {
            self.render(empty)
        } else {
            self.render(&format!("no row contains {filter:?}"))
        }
    }

    /// Renders the table, or the message `empty` if there are no rows.
    pub fn render(&self, empty: &str) -> String {
        if self.0.rows.is_empty() { format!("{empty}\n") } else { self.0.render() }
    }
}

/// A table whose headings are computed at run time. Each column is as wide as its widest cell.
pub(super) struct Grid {
    heading: Vec<String>,
    rows: Vec<Vec<String>>,
}

impl Grid {
    pub(super) fn new(heading: Vec<String>) -> Self {
        Self { heading, rows: Vec::new() }
    }

    /// Adds a row; an empty cell shows as a dash.
    pub(super) fn add_row(&mut self, cells: Vec<String>) {
        let shown = cells.iter().map(|cell| if cell.is_empty() { "-".to_owned() } else { clean_line(cell) });
        self.rows.push(shown.collect());
    }

    pub(super) fn render(&self) -> String {
        let widths: Vec<usize> = (0..self.heading.len())
            .map(|column| {
                let cells = self.rows.iter().chain([&self.heading]).filter_map(|row| row.get(column));
                cells.map(|cell| cell.width()).max().unwrap_or_default()
            })
            .collect();
        let mut text = String::new();
        for row in [&self.heading].into_iter().chain(&self.rows) {
            let mut line = String::new();
            for (cell, width) in row.iter().zip(&widths) {
                line.push_str(cell);
                line.push_str(&" ".repeat(width - cell.width() + 2));
            }
            text.push_str(line.trim_end());
            text.push('\n');
        }
        text
    }
}

/// Indents every line of a text except the first.
pub fn indent_lines(text: &str, columns: usize) -> String {
    text.trim_end().lines().collect::<Vec<_>>().join(&format!("\n{}", " ".repeat(columns)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn moments_are_told_in_utc() {
        assert_eq!(format_time(0), "1970-01-01T00:00:00Z");
        assert_eq!(format_time(951_782_400_999), "2000-02-29T00:00:00Z");
        assert_eq!(format_time(u64::MAX), "");
    }

    #[test]
    fn columns_are_as_wide_as_their_widest_cell() {
        let mut table = TextTable::new(["NODE", "STATE"]);
        table.add_row(["n1".to_owned(), "alive".to_owned()]);
        table.add_row(["node-twelve".to_owned(), String::new()]);
        table.add_row(["n3".to_owned(), "two\nlines\u{1b}[2J".to_owned()]);
        let text =
            "NODE         STATE\nn1           alive\nnode-twelve  -\nn3           two lines\u{fffd}[2J\n";
        assert_eq!(table.render(""), text);
    }
}
