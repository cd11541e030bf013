//! A cockpit in true colours, and its screen as text with colour sequences.

use std::error::Error;
use std::sync::Arc;

use quorate_paint::theme::{TerminalEnv, Theme};
use quorate_tui::{ClusterConnection, CockpitSettings, Msg};
use quorate_view::ClusterView;
use ratatui::buffer::{Buffer, Cell};
use ratatui::style::{Color, Modifier};

use super::Keys;

const MODIFIER_CODES: [(Modifier, u8); 6] = [
    (Modifier::BOLD, 1),
    (Modifier::DIM, 2),
    (Modifier::ITALIC, 3),
    (Modifier::UNDERLINED, 4),
    (Modifier::REVERSED, 7),
    (Modifier::CROSSED_OUT, 9),
];

pub fn open_in_colours(
    view: ClusterView,
    width: u16,
    height: u16,
    theme: &str,
) -> Result<Keys, Box<dyn Error>> {
    let terminal_env =
        TerminalEnv { colorterm: "truecolor".to_owned(), theme: theme.to_owned(), ..TerminalEnv::default() };
    // `Keys` would panic at an unknown name.
    Theme::for_terminal(theme, &terminal_env)?;
    let mut cockpit =
        Keys::new(width, height, CockpitSettings { terminal_env, ..CockpitSettings::default() });
    cockpit.take(Msg::Connection(ClusterConnection::Attached { to: view.me.to_string() }));
    cockpit.take(Msg::View(Arc::new(view)));
    Ok(cockpit)
}

/// Returns the rows with their styles and without any movement of the cursor, as `tmux capture-pane -e` does.
pub fn format_in_colours(buffer: &Buffer) -> String {
    let mut text = String::new();
    for row in buffer.content.chunks(usize::from(buffer.area.width.max(1))) {
        for run in row.chunk_by(|one, next| one.style() == next.style()) {
            text.push_str(&encode_style(&run[0]));
            text.extend(run.iter().map(Cell::symbol));
        }
        text.push_str("\x1b[0m\n");
    }
    text
}

fn encode_style(cell: &Cell) -> String {
    let mut codes = vec!["0".to_owned()];
    let modifiers = MODIFIER_CODES.iter().filter(|(modifier, _)| cell.modifier.contains(*modifier));
    codes.extend(modifiers.map(|(_, code)| code.to_string()));
    for (layer, colour) in [(38, cell.fg), (48, cell.bg)] {
        if let Color::Rgb(red, green, blue) = colour {
            codes.push(format!("{layer};2;{red};{green};{blue}"));
        }
    }
    format!("\x1b[{}m", codes.join(";"))
}
