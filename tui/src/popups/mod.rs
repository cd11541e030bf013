//! Popups, which cover a screen and receive all keys: explanations, dialogs and the editor. Input to a popup never
//! reaches the screen below.

pub(crate) mod action_menu;
mod choices;
pub(crate) mod dialog;
pub(crate) mod dialog_layout;
pub(crate) mod editor;
pub(crate) mod fence;
pub(crate) mod help;
pub(crate) mod output;
pub(crate) mod palette;
pub(crate) mod picker;
pub(crate) mod prompt;
pub(crate) mod which_key;
pub(crate) mod why;

use crossterm::event::{KeyCode, KeyEvent};
use quorate_paint::chord::Chord;
use quorate_paint::surface::split_top;
use quorate_paint::theme::TextRole;
use quorate_view::Severity;
use ratatui::layout::Rect;
use ratatui::style::Style;

use crate::app::App;
use crate::canvas::Canvas;
use crate::msg::{CockpitRequest, PlanPreview};
use crate::popup_state::Popup;

/// Passes a key to the topmost popup.
pub(crate) fn on_key(app: &mut App, key: KeyEvent) -> Vec<CockpitRequest> {
    let chord = Chord::from(key);
    let Some(popup) = app.popups.pop() else { return Vec::new() };
    match popup {
        Popup::Actions(menu) => action_menu::on_key(app, menu, chord),
        Popup::Why(why) => why::on_key(app, why, chord),
        Popup::Output(output) => output::on_key(app, output, chord),
        Popup::Help(help) => help::on_key(app, help, chord),
        Popup::Palette(palette) => palette::on_key(app, palette, key),
        Popup::Prompt(prompt) => prompt::on_key(app, prompt, key),
        Popup::Picker(picker) => picker::on_key(app, picker, key),
        Popup::Dialog(dialog) => dialog::on_key(app, dialog, key),
        Popup::Editor(editor) => editor::on_key(app, editor, key),
    }
}

/// Handles a click on a line of the topmost popup's list.
pub(crate) fn choose_line(app: &mut App, at: usize) -> Vec<CockpitRequest> {
    match app.popups.last_mut() {
        Some(Popup::Actions(menu)) => menu.selected = at,
        Some(Popup::Picker(picker)) => picker.selected = at,
        Some(Popup::Palette(palette)) => palette.selected = at,
        Some(Popup::Why(_)) => return why::choose_way(app, at),
        _ => return Vec::new(),
    }
    on_key(app, KeyCode::Enter.into())
}

/// Passes the planner's answer to the popup that requested it.
pub(crate) fn receive_plan(app: &mut App, id: u64, outcome: &Result<PlanPreview, String>) {
    for popup in &mut app.popups {
        match popup {
            Popup::Editor(editor) if editor.open_request == Some(id) => editor.plan = Some(outcome.clone()),
            Popup::Dialog(dialog) if dialog.plan_id == Some(id) => dialog.plan = Some(outcome.clone()),
            _ => {}
        }
    }
}

/// Passes pasted text to the topmost popup.
pub(crate) fn paste_text(app: &mut App, text: &str) {
    let defaults = app.spec_defaults();
    match app.popups.last_mut() {
        Some(Popup::Palette(palette)) => palette.input.paste(text),
        Some(Popup::Prompt(prompt)) => prompt::paste(prompt, text),
        Some(Popup::Dialog(dialog)) if dialog.editing_reason => dialog.reason.paste(text),
        // Pasting a name would defeat the purpose of typing it.
        Some(Popup::Dialog(_)) => app.show_notice(Severity::Notice, "pasted text never confirms"),
        Some(Popup::Editor(editor)) => editor.paste(text, app.now_ms, &defaults),
        Some(Popup::Actions(_) | Popup::Why(_) | Popup::Help(_) | Popup::Picker(_) | Popup::Output(_))
        | None => {}
    }
    prompt::apply_pasted_text(app);
    palette::refresh_lines(app);
}

/// Draws the popups over the whole screen, whose body begins in row `body_top`.
pub(crate) fn draw(canvas: &mut Canvas<'_>, area: Rect, mut body_top: u16, app: &App) {
    for popup in &app.popups {
        canvas.cursor = None;
        canvas.click_areas.clear();
        // Dim everything behind a box, except the title, the tabs and the status lines.
        if !matches!(popup, Popup::Prompt(_))
            && !matches!(popup, Popup::Dialog(dialog) if dialog.board_move.is_some())
            && canvas.theme.has_shades()
        {
            // The reset drops backgrounds too, which would stay bright.
            let base = Style::reset().patch(canvas.theme.style_for(TextRole::Base));
            let dimmed = base.patch(canvas.theme.style_for(TextRole::Rule));
            canvas.buf.set_style(split_top(area, body_top.saturating_sub(area.y)).1, dimmed);
        }
        match popup {
            Popup::Actions(menu) => action_menu::draw(canvas, area, menu),
            Popup::Why(why) => why::draw(canvas, area, app, why),
            Popup::Output(output) => output::draw(canvas, area, output),
            Popup::Help(help) => help::draw(canvas, area, app, help),
            Popup::Palette(palette) => palette::draw(canvas, area, palette),
            Popup::Prompt(prompt) => prompt::draw(canvas, area, prompt),
            Popup::Picker(picker) => picker::draw(canvas, area, app, picker),
            Popup::Dialog(dialog) => dialog::draw(canvas, area, app, dialog),
            Popup::Editor(editor) => {
                editor::draw(canvas, area, app, editor);
                // The editor covers the status lines, and is dimmed as a whole.
                body_top = area.y + 1;
            }
        }
    }
    if app.popups.is_empty() && !app.pending_keys.is_empty() {
        which_key::draw(canvas, area, app);
    }
}
