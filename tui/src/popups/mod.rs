//! Popups, which lie over a screen and take all keys: answers, dialogs, the editor. Nothing typed into one ever reaches
//! the screen below.

mod completion;
pub(crate) mod dialog;
pub(crate) mod editor;
pub(crate) mod fence;
pub(crate) mod help;
pub(crate) mod palette;
pub(crate) mod picker;
pub(crate) mod prompt;
pub(crate) mod which_key;
pub(crate) mod why;

use crossterm::event::{KeyCode, KeyEvent};
use ratatui::layout::Rect;

use crate::app::App;
use crate::canvas::{Canvas, split_top};
use crate::keymap::Chord;
use crate::msg::{CockpitRequest, PlanPreview};
use crate::theme::TextRole;

/// One popup.
#[derive(Debug)]
pub(crate) enum Popup {
    Why(why::WhyPopup),
    Help(help::Help),
    Palette(palette::Palette),
    Prompt(prompt::Prompt),
    Picker(picker::Picker),
    Dialog(Box<dialog::Dialog>),
    Editor(Box<editor::Editor>),
}

/// Gives a key to the topmost popup.
pub(crate) fn on_key(app: &mut App, key: KeyEvent) -> Vec<CockpitRequest> {
    let chord = Chord::from(key);
    let Some(popup) = app.popups.pop() else { return Vec::new() };
    match popup {
        Popup::Why(why) => why::on_key(app, why, chord),
        Popup::Help(help) => help::on_key(app, help, chord),
        Popup::Palette(palette) => palette::on_key(app, palette, key),
        Popup::Prompt(prompt) => prompt::on_key(app, prompt, key),
        Popup::Picker(picker) => picker::on_key(app, picker, chord),
        Popup::Dialog(dialog) => dialog::on_key(app, dialog, key),
        Popup::Editor(editor) => editor::on_key(app, editor, key),
    }
}

/// A line of the topmost popup's list was clicked.
pub(crate) fn choose_line(app: &mut App, at: usize) -> Vec<CockpitRequest> {
    match app.popups.last_mut() {
        Some(Popup::Picker(picker)) => picker.selected = at,
        Some(Popup::Palette(palette)) => palette.selected = at,
        _ => return Vec::new(),
    }
    on_key(app, KeyCode::Enter.into())
}

/// Gives the planner's answer to the popup that asked.
pub(crate) fn receive_plan(app: &mut App, id: u64, outcome: &Result<PlanPreview, String>) {
    for popup in &mut app.popups {
        match popup {
            Popup::Editor(editor) if editor.open_request == Some(id) => editor.plan = Some(outcome.clone()),
            Popup::Dialog(dialog) if dialog.plan_id == Some(id) => dialog.plan = Some(outcome.clone()),
            _ => {}
        }
    }
}

/// Gives pasted text to the topmost popup.
pub(crate) fn paste_text(app: &mut App, text: &str) {
    let defaults = app.spec_defaults();
    match app.popups.last_mut() {
        Some(Popup::Palette(palette)) => palette.input.paste(text),
        Some(Popup::Prompt(prompt)) => prompt.input.paste(text),
        Some(Popup::Dialog(dialog)) => dialog.paste(text),
        Some(Popup::Editor(editor)) => editor.paste(text, app.now_ms, &defaults),
        Some(Popup::Why(_) | Popup::Help(_) | Popup::Picker(_)) | None => {}
    }
    prompt::apply_pasted_text(app);
    palette::refresh_lines(app);
}

pub(crate) fn draw(canvas: &mut Canvas<'_>, area: Rect, app: &App) {
    for popup in &app.popups {
        canvas.cursor = None;
        canvas.click_areas.clear();
        // What lies behind a box steps back, but for the verdict.
        if !matches!(popup, Popup::Prompt(_))
            && !matches!(popup, Popup::Dialog(dialog) if dialog.board_move.is_some())
            && canvas.theme.has_shades()
        {
            canvas.restyle_area(split_top(area, 3).1, TextRole::Rule);
        }
        match popup {
            Popup::Why(why) => why::draw(canvas, area, app, why),
            Popup::Help(help) => help::draw(canvas, area, app, help),
            Popup::Palette(palette) => palette::draw(canvas, area, palette),
            Popup::Prompt(prompt) => prompt::draw(canvas, area, prompt),
            Popup::Picker(picker) => picker::draw(canvas, area, picker),
            Popup::Dialog(dialog) => dialog::draw(canvas, area, app, dialog),
            Popup::Editor(editor) => editor::draw(canvas, area, app, editor),
        }
    }
    if app.popups.is_empty() && !app.pending_keys.is_empty() {
        which_key::draw(canvas, area, app);
    }
}

/// Moves a scroll position by the usual keys; `None` when the key is another.
pub(crate) fn scroll_by_key(scroll: usize, chord: Chord, page: usize, lines: usize) -> Option<usize> {
    let most = lines.saturating_sub(page);
    let is = |names: &[&str]| chord.is_any_of(names);
    let to = if is(&["j", "down"]) {
        scroll + 1
    } else if is(&["k", "up"]) {
        scroll.saturating_sub(1)
    } else if is(&["pagedown", "ctrl-d", "ctrl-f", "space"]) {
        scroll + page.max(2) / 2
    } else if is(&["pageup", "ctrl-u", "ctrl-b"]) {
        scroll.saturating_sub(page.max(2) / 2)
    } else if is(&["g", "home"]) {
        0
    } else if is(&["G", "end"]) {
        most
    } else {
        return None;
    };
    Some(to.min(most))
}
