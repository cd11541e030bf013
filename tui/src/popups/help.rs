//! All commands with their keys, made from the registry: those that work here first.

use quorate_core::view::Severity;
use ratatui::layout::Rect;
use ratatui::text::{Line, Span};

use super::{Popup, scroll_by_key};
use crate::app::App;
use crate::canvas::{Canvas, centered_area};
use crate::command_table::ALL;
use crate::commands::{ANY, CommandEntry, Confirmation, LOG, NODE, SERVICE, SIM, UiCommand};
use crate::format;
use crate::keymap::Chord;
use crate::msg::CockpitRequest;
use crate::theme::TextRole;

/// Where help was opened.
#[derive(Debug)]
pub(crate) struct Help {
    /// What applied there.
    pub context: u16,
    /// What would do something there.
    pub available: Vec<UiCommand>,
    pub scroll: usize,
}

pub(crate) fn on_key(app: &mut App, mut help: Help, chord: Chord) -> Vec<CockpitRequest> {
    let area = popup_area(app.size);
    let lines = help_lines(app, &help).len();
    if let Some(scroll) = scroll_by_key(help.scroll, chord, usize::from(area.height.saturating_sub(2)), lines)
    {
        help.scroll = scroll;
        app.popups.push(Popup::Help(help));
    } else if chord.is_any_of(&["/", ":"]) {
        return crate::update::run_command(app, UiCommand::Palette, chord);
    } else if !chord.is_any_of(&["esc", "q", "?", "f1", "enter"]) {
        app.show_notice(Severity::Notice, "/ searches the commands and runs one; esc closes the help");
        app.popups.push(Popup::Help(help));
    }
    Vec::new()
}

/// Below this width names give way to what a command does.
const NAMES_MIN_WIDTH: u16 = 100;

fn popup_area(size: (u16, u16)) -> Rect {
    centered_area(Rect { x: 0, y: 0, width: size.0, height: size.1 }, 120, size.1.saturating_sub(2))
}

pub(crate) fn draw(canvas: &mut Canvas<'_>, area: Rect, app: &App, help: &Help) {
    let lines = help_lines(app, help);
    let full = popup_area(app.size).intersection(area);
    let last = lines.len().min(help.scroll + usize::from(full.height.saturating_sub(2)));
    let title = format!(
        "HELP   / searches, j/k scroll, esc closes   lines {} to {last} of {}",
        help.scroll + 1,
        lines.len()
    );
    let inner = canvas.draw_box(full, &title, TextRole::Accent);
    canvas.draw_lines(inner, &lines, help.scroll);
}

fn help_lines(app: &App, help: &Help) -> Vec<Line<'static>> {
    // A simulated cluster is steered and never changed; any other is never steered.
    let sim = help.context & SIM != 0;
    let known =
        ALL.iter().filter(|entry| entry.all_of & !help.context == 0 && !(sim && entry.none_of & SIM != 0));
    let is_here = |entry: &&CommandEntry| {
        help.available.contains(&entry.cmd)
            || (entry.any_of == ANY && entry.confirmation == Confirmation::ReadOnly)
    };
    let (mut here, elsewhere): (Vec<&CommandEntry>, Vec<&CommandEntry>) = known.partition(is_here);
    // People guess how to move about; they come here for the rest.
    here.sort_by_key(|entry| {
        (
            entry.confirmation == Confirmation::ReadOnly && entry.any_of & (NODE | SERVICE | LOG) == 0,
            entry.all_of == 0,
        )
    });
    let file = format!("theme, mouse and keys: {}", format::clean(&app.settings.preferences_path));
    let mut out = vec![Line::styled(file, app.theme.style_for(TextRole::Dim)), heading_line(app, "HERE")];
    out.extend(here.into_iter().flat_map(|entry| command_lines(app, entry)));
    out.push(Line::default());
    out.push(heading_line(app, "ELSEWHERE (on a row that it fits)"));
    out.extend(elsewhere.into_iter().flat_map(|entry| command_lines(app, entry)));
    out.push(Line::default());
    out.push(heading_line(app, "SIGNS"));
    let g = app.theme.glyphs;
    for text in [
        format!(
            "{} as it should be   {} worth knowing   {} waits or is less safe   {} does not run",
            g.ok, g.notice, g.warning, g.critical
        ),
        "? and a dim style: not observed from here, but inferred from what was last heard".to_owned(),
        format!("[db/0] is exclusive. Last hour: {} well   ~ planned work   {} not known", g.steady, g.dot),
        format!("theme {}; NO_COLOR and QUORATE_ASCII are obeyed", app.theme.name()),
    ] {
        out.push(Line::styled(format!("  {text}"), app.theme.style_for(TextRole::Base)));
    }
    out
}

fn heading_line(app: &App, text: &str) -> Line<'static> {
    Line::styled(text.to_owned(), app.theme.style_for(TextRole::Title))
}

fn command_lines(app: &App, entry: &'static CommandEntry) -> Vec<Line<'static>> {
    let keys = format::fit_width(&app.keymap.keys_for(entry.cmd).join(", "), 17, app.theme.glyphs.cut);
    let risk = app.explain_denial(entry.cmd).unwrap_or_else(|| entry.confirmation.help_text().to_owned());
    let risk = if risk.is_empty() { String::new() } else { format!(" ({risk})") };
    let wide = app.size.0 >= NAMES_MIN_WIDTH;
    let name = if wide { format!("{:<16} ", entry.name) } else { String::new() };
    let room = usize::from(popup_area(app.size).width).saturating_sub(24 + name.len());
    let mut out = Vec::new();
    for (at, text) in format::wrap_text(&format!("{}{risk}", entry.help), room).into_iter().enumerate() {
        let keys = if at == 0 { keys.as_str() } else { "" };
        let shown = if at == 0 { name.clone() } else { " ".repeat(name.len()) };
        out.push(Line::from(vec![
            Span::styled(format!("  {keys:<18}"), app.theme.style_for(TextRole::Key)),
            Span::styled(shown, app.theme.style_for(TextRole::Title)),
            Span::styled(text, app.theme.style_for(TextRole::Base)),
        ]));
    }
    out
}
