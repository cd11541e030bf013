//! The spec editor: the text on one side, and on the other its errors, changes and plan. Nothing is submitted until a
//! dialog is confirmed.

use crossterm::event::{KeyCode, KeyEvent, KeyModifiers};
use quorate_model::spec::{KeyDoc, SpecErrors};
use quorate_paint::chord::Chord;
use quorate_paint::format;
use quorate_paint::input::TextInput;
use quorate_paint::surface::{split_bottom, split_left, split_top};
use quorate_paint::theme::{TextRole, Theme};
use quorate_paint::yaml_colours::colour_yaml;
use quorate_view::Severity;
use ratatui::layout::Rect;
use ratatui::style::Style;
use ratatui::text::Line;
use ratatui::widgets::Widget;

use crate::actions::deploy::{build_editor_dialog, describe_original};
use crate::actions::edit::edit_first_file;
use crate::app::App;
use crate::canvas::Canvas;
use crate::msg::{CockpitRequest, PlanPreview, Program};
use crate::popup_state::editor::{CURSOR_MARK, Editor, MAX_BYTES};
use crate::popup_state::{Output, Popup};
use crate::rows::{level_glyph, level_role};
use crate::spec_changes::describe_changes;
use crate::typed_command::build_palette;
use crate::widgets::explanation::push_section;

const KEY_HINTS: [&str; 2] =
    ["ctrl-o $EDITOR  ctrl-a selects all  ctrl-z undo  ctrl-y redo", "ctrl-o $EDITOR  ctrl-z undo"];

pub(crate) fn on_key(app: &mut App, mut editor: Box<Editor>, key: KeyEvent) -> Vec<CockpitRequest> {
    let ctrl = key.modifiers.contains(KeyModifiers::CONTROL);
    match key.code {
        KeyCode::Esc if editor.discard_armed || !editor.has_changes() => {
            app.notice = None;
            return Vec::new();
        }
        KeyCode::Esc => {
            editor.discard_armed = true;
            app.show_notice(
                Severity::Warning,
                "the text was changed: esc again discards it, any other key continues",
            );
        }
        KeyCode::Char('s') if ctrl => return submit_spec(app, editor, Chord::from(key)),
        KeyCode::Char('a') if ctrl => editor.area.select_all(),
        KeyCode::Char('o') if ctrl && app.explain_detached().is_none() => {
            let program = Program::Editor(editor.text());
            app.popups.push(Popup::Editor(editor));
            return vec![CockpitRequest::LendTerminal(program)];
        }
        KeyCode::Char('t') if ctrl && name_path_key(&editor).is_some() => {
            choose_path(app, editor);
            return Vec::new();
        }
        KeyCode::Char('e') if ctrl && editor.files.iter().skip(1).any(|file| file.has_variables) => {
            let skipped = editor.files.iter().skip(1).take_while(|file| !file.has_variables).count();
            open_file(app, editor, skipped + 1);
            return Vec::new();
        }
        KeyCode::Char('n') if ctrl => editor.jump_to_error(),
        _ => {
            editor.discard_armed = false;
            let room =
                editor.text().len() < MAX_BYTES || matches!(key.code, KeyCode::Backspace | KeyCode::Delete);
            if room && editor.edit_text(key) {
                editor.check_text(app.now_ms, &app.spec_defaults());
            }
        }
    }
    app.popups.push(Popup::Editor(editor));
    Vec::new()
}

/// Says what ctrl-t does in this editor.
fn name_path_key(editor: &Editor) -> Option<&'static str> {
    match &editor.base {
        Some(_) => (editor.files.len() > 1).then_some(if editor.has_changes() {
            "next file, once deployed"
        } else {
            "next file"
        }),
        None if editor.is_foreign => Some("chooses the folder"),
        None => (!editor.has_changes()).then_some("deploys a file or folder"),
    }
}

fn choose_path(app: &mut App, editor: Box<Editor>) {
    if editor.files.is_empty() {
        let typed = if editor.is_foreign { "folder " } else { "deploy " };
        let palette = build_palette(app, TextInput::with_text(typed));
        if editor.is_foreign {
            app.popups.push(Popup::Editor(editor));
        }
        app.popups.push(Popup::Palette(palette));
    } else {
        open_file(app, editor, 1);
    }
}

fn open_file(app: &mut App, mut editor: Box<Editor>, index: usize) {
    if editor.has_changes() {
        app.show_notice(Severity::Warning, "deploy or undo the changes to this file first");
        app.popups.push(Popup::Editor(editor));
    } else {
        editor.files.rotate_left(index);
        edit_first_file(app, std::mem::take(&mut editor.files), editor.base.take());
    }
}

/// Says what a text that is no service file will be deployed with.
fn describe_foreign_text(app: &App, editor: &Editor) -> Vec<(String, TextRole)> {
    let mut lines = vec![("ctrl-s checks the file and shows the plan.".to_owned(), TextRole::Base)];
    if let Some(file) = editor.files.first() {
        lines.push((
            format!("The other files and the built images of release {} are kept.", file.release),
            TextRole::Base,
        ));
        lines.extend(describe_original(file).map(|text| (text, TextRole::Notice)));
    } else {
        let folder =
            if app.deploys.folder.is_empty() { "the current folder" } else { app.deploys.folder.as_str() };
        lines.push((format!(".env and relative paths are read in {folder}"), TextRole::Base));
    }
    lines
}

/// Takes the text back from the operator's own editor, or reports that a program on the terminal failed.
pub(crate) fn receive_edited(app: &mut App, outcome: Result<Option<String>, String>) {
    let defaults = app.spec_defaults();
    match (outcome, app.popups.last_mut()) {
        // A box takes the keys that were meant for the program, which would otherwise run as commands.
        (Err(why), _) => {
            let text = format::wrap_text(&why, usize::from(app.size.0.saturating_sub(6))).join("\n");
            let output =
                Output { title: "FAILED".to_owned(), request: 0, answer: Some(Err(text)), scroll: 0 };
            app.popups.push(Popup::Output(output));
        }
        (Ok(Some(text)), _) if text.len() > MAX_BYTES => app.show_notice(
            Severity::Warning,
            format!("the edited text has more than {MAX_BYTES} bytes, and was not taken"),
        ),
        (Ok(Some(text)), Some(Popup::Editor(editor))) => {
            editor.area.select_all();
            editor.area.cut();
            editor.paste(text.trim_end(), app.now_ms, &defaults);
        }
        (Ok(_), _) => {}
    }
}

fn submit_spec(app: &mut App, editor: Box<Editor>, chord: Chord) -> Vec<CockpitRequest> {
    let dialog = match (&editor.parsed, app.explain_detached()) {
        (_, Some(why)) => {
            app.show_notice(Severity::Warning, format!("cannot deploy: {why}"));
            None
        }
        _ if app.deploys.running.is_some() => {
            app.show_notice(Severity::Warning, "cannot deploy: another deploy is in progress");
            None
        }
        (Ok(_), None) => Some(build_editor_dialog(app, &editor, chord)),
        (Err(errors), None) => {
            let first = errors.0.first().map(ToString::to_string).unwrap_or_default();
            app.show_notice(Severity::Warning, format!("not a service yet: {first}"));
            None
        }
    };
    app.popups.push(Popup::Editor(editor));
    app.popups.extend(dialog.map(|dialog| Popup::Dialog(Box::new(dialog))));
    Vec::new()
}

pub(crate) fn plan_lines(
    plan: Option<&Result<PlanPreview, String>>,
    theme: &Theme,
) -> Vec<(String, TextRole)> {
    match plan {
        None => vec![("asking the planner".into(), TextRole::Dim)],
        Some(Err(why)) => vec![(format!("no plan: {why}"), TextRole::Warning)],
        Some(Ok(preview)) if preview.lines.is_empty() => vec![("nothing to do".into(), TextRole::Dim)],
        Some(Ok(preview)) => preview
            .lines
            .iter()
            .map(|line| {
                (format!("{} {}", level_glyph(line.level, theme.glyphs), line.text), level_role(line.level))
            })
            .collect(),
    }
}

pub(crate) fn draw(canvas: &mut Canvas<'_>, area: Rect, app: &App, editor: &Editor) {
    let name = if editor.is_foreign && editor.base.is_none() { "PASTED FILE" } else { editor.title.as_str() };
    let title = format!("{name}   ctrl-s deploys, esc leaves");
    let path_hint = name_path_key(editor).map(|words| format!("ctrl-t {words}  ")).unwrap_or_default();
    let spec_hint = match &editor.parsed {
        _ if editor.is_foreign => "",
        Ok(_) => "tab completes  ",
        Err(_) => "tab completes  ctrl-n to error  ",
    };
    // The header stays visible, so that a lost quorum or an alert is noticed while typing.
    let area = split_top(area, u16::from(area.height >= 10)).1;
    let (inner, hints) = split_bottom(canvas.draw_box(area, &title, TextRole::Accent), 1);
    canvas.draw_text(
        hints,
        0,
        format::first_fitting(&KEY_HINTS.map(|keys| format!("{path_hint}{spec_hint}{keys}")), hints.width),
        TextRole::Dim,
    );
    let (text, side) = if inner.width >= 96 {
        split_left(inner, inner.width * 11 / 20, 2)
    } else {
        split_top(inner, inner.height * 3 / 5)
    };
    draw_text(canvas, text, editor);
    let width = usize::from(side.width);
    let mut lines: Vec<Line<'static>> = Vec::new();
    if let Some((base, view)) = editor.base.as_ref().zip(app.view.as_ref())
        && let Some(text) = base.describe_newer_change(view, &app.clock)
    {
        push_section(&mut lines, canvas.theme, width, "OUTDATED", &[(text, TextRole::Critical)]);
    }
    match &editor.parsed {
        Err(errors) => {
            let items: Vec<_> = errors.0.iter().map(|e| (e.to_string(), TextRole::Critical)).collect();
            push_section(&mut lines, canvas.theme, width, &format::count_noun(items.len(), "error"), &items);
        }
        Ok(_) if editor.is_foreign => {
            push_section(&mut lines, canvas.theme, width, "PLAN", &describe_foreign_text(app, editor));
        }
        Ok(specs) => {
            let changes = describe_changes(specs, app.view.as_deref());
            push_section(&mut lines, canvas.theme, width, "CHANGES", &changes);
            let plan = plan_lines(editor.plan.as_ref(), canvas.theme);
            push_section(&mut lines, canvas.theme, width, "PLAN", &plan);
        }
    }
    if let Some((begun, keys)) = editor.possible_keys() {
        let describe = |doc: &KeyDoc| {
            format::fit_width(
                &format!("{}: {}", doc.name(), doc.meaning),
                width.saturating_sub(4),
                canvas.glyphs().cut,
            )
        };
        let keys: Vec<_> = keys.into_iter().map(|doc| (describe(doc), TextRole::Notice)).collect();
        // Hide the errors while a key is only partly typed.
        if !begun.is_empty() && !keys.is_empty() {
            lines.clear();
        }
        let heading = if begun.is_empty() { "KEYS HERE" } else { "TAB TAKES THE FIRST" };
        push_section(&mut lines, canvas.theme, width, heading, &keys);
    }
    canvas.draw_lines(side, &lines, 0);
}

fn draw_text(canvas: &mut Canvas<'_>, area: Rect, editor: &Editor) {
    let area = area.intersection(canvas.buf.area);
    if area.is_empty() {
        return;
    }
    editor.area.render(area, canvas.buf);
    colour_yaml(canvas, area);
    canvas.cursor = area.positions().find(|at| canvas.buf[*at].modifier.contains(CURSOR_MARK));
    canvas.buf.set_style(area, Style::new().remove_modifier(CURSOR_MARK));
    if let Err(errors) = &editor.parsed {
        mark_errors(canvas, area, editor, errors);
    }
}

/// Highlights the visible line numbers that have an error.
fn mark_errors(canvas: &mut Canvas<'_>, area: Rect, editor: &Editor, errors: &SpecErrors) {
    let (top, _) = editor.area.scroll_offset();
    let numbers = editor.area.line_number_width().min(area.width);
    for error in &errors.0 {
        let row =
            error.line.saturating_sub(1).checked_sub(u32::from(top)).and_then(|row| u16::try_from(row).ok());
        if let Some(row) = row.filter(|row| *row < area.height) {
            canvas.restyle_area(
                Rect { y: area.y + row, height: 1, width: numbers, ..area },
                TextRole::Critical,
            );
        }
    }
}
