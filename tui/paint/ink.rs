//! A style that is made ready once, and then applied to many cells.

use ratatui::buffer::Cell;
use ratatui::style::Style;

#[derive(Debug, Clone, Copy)]
pub(crate) struct CellInk {
    style: Style,
    has_modifiers: bool,
}

impl CellInk {
    pub fn new(style: Style) -> CellInk {
        CellInk { style, has_modifiers: !style.add_modifier.is_empty() || !style.sub_modifier.is_empty() }
    }

    pub fn apply(&self, cell: &mut Cell) {
        if self.has_modifiers {
            cell.set_style(self.style);
            return;
        }
        if let Some(colour) = self.style.fg {
            cell.fg = colour;
        }
        if let Some(colour) = self.style.bg {
            cell.bg = colour;
        }
    }
}
