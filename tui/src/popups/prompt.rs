//! A prompt for one line at the bottom of the screen: a filter, a search, a number of instances.

use crossterm::event::{KeyCode, KeyEvent};
use quorate_paint::chord::Chord;
use quorate_paint::input::TextInput;
use quorate_paint::theme::TextRole;
use quorate_view::Severity;
use ratatui::layout::Rect;
use ratatui::text::Line;

use crate::actions::logs::{choose_time, search_logs};
use crate::actions::places::{confirm_line, run_line};
use crate::actions::services::ask_scale;
use crate::app::App;
use crate::canvas::Canvas;
use crate::log_lines::SearchDirection;
use crate::log_pane::SearchGoal;
use crate::logs::pattern::LogPattern;
use crate::msg::CockpitRequest;
use crate::popup_state::{Popup, Prompt, PromptKind};

pub(crate) fn on_key(app: &mut App, mut prompt: Prompt, key: KeyEvent) -> Vec<CockpitRequest> {
    match key.code {
        KeyCode::Esc => {
            let before = match &prompt.kind {
                PromptKind::Filter { before } | PromptKind::Search { before } => before.clone(),
                PromptKind::Scale { .. }
                | PromptKind::LogTime
                | PromptKind::Argument(_)
                | PromptKind::Value(..) => {
                    return Vec::new();
                }
            };
            prompt.input = TextInput::with_text(&before);
            apply_while_typing(app, &prompt);
            Vec::new()
        }
        KeyCode::Enter => submit_prompt(app, prompt, Chord::from(key)),
        _ => {
            if let PromptKind::Value(_, value) = &mut prompt.kind {
                value.type_key(key);
            } else if prompt.input.type_key(key) {
                apply_while_typing(app, &prompt);
            }
            app.popups.push(Popup::Prompt(prompt));
            Vec::new()
        }
    }
}

fn submit_prompt(app: &mut App, prompt: Prompt, chord: Chord) -> Vec<CockpitRequest> {
    match &prompt.kind {
        PromptKind::Filter { .. } => Vec::new(),
        PromptKind::LogTime => {
            if !prompt.input.text().trim().is_empty() && !choose_time(app, prompt.input.text()) {
                app.show_notice(
                    Severity::Warning,
                    "type a time such as 14:30 or 10m, or a past span such as 14:30..14:45",
                );
                app.popups.push(Popup::Prompt(prompt));
            }
            Vec::new()
        }
        PromptKind::Argument(line) => {
            let mut line = line.clone();
            if let Some(last) = line.arguments.last_mut() {
                last.push_str(prompt.input.text());
            }
            run_line(app, &line)
        }
        PromptKind::Value(line, value) => {
            confirm_line(app, line, Some(value.clone()));
            Vec::new()
        }
        PromptKind::Search { .. } => {
            let is_there =
                app.logs.lines.get(app.logs.cursor()).is_some_and(|line| app.logs.is_search_match(line));
            if !prompt.input.text().is_empty() && !is_there {
                search_logs(app, SearchGoal::Pattern, SearchDirection::Older);
            }
            Vec::new()
        }
        PromptKind::Scale { services, .. } => match prompt.input.text().trim().parse::<u32>() {
            Ok(replicas) => {
                ask_scale(app, services, replicas, chord);
                Vec::new()
            }
            Err(_) => {
                app.show_notice(
                    Severity::Warning,
                    format!("{:?} is not a number of instances", prompt.input.text()),
                );
                app.popups.push(Popup::Prompt(prompt));
                Vec::new()
            }
        },
    }
}

/// Applies a filter or search immediately, while it is being typed.
fn apply_while_typing(app: &mut App, prompt: &Prompt) {
    match &prompt.kind {
        PromptKind::Filter { .. } => {
            let text = prompt.input.text().to_owned();
            if let Some(table) = app.focused_table_mut() {
                table.set_filter(&text);
            } else {
                app.logs.set_filter(&text);
            }
            app.refresh_tables();
        }
        PromptKind::Search { .. } => app.logs.search = LogPattern::new(prompt.input.text()),
        PromptKind::Scale { .. } | PromptKind::LogTime | PromptKind::Argument(_) | PromptKind::Value(..) => {}
    }
}

pub(crate) fn paste(prompt: &mut Prompt, text: &str) {
    match &mut prompt.kind {
        PromptKind::Value(_, value) => value.paste(text),
        _ => prompt.input.paste(text),
    }
}

/// Applies the prompt's filter or search after a paste.
pub(crate) fn apply_pasted_text(app: &mut App) {
    if let Some(Popup::Prompt(prompt)) = app.popups.pop_if(|popup| matches!(popup, Popup::Prompt(_))) {
        apply_while_typing(app, &prompt);
        app.popups.push(Popup::Prompt(prompt));
    }
}

pub(crate) fn draw(canvas: &mut Canvas<'_>, area: Rect, prompt: &Prompt) {
    if area.height == 0 {
        return;
    }
    let bar = Rect { y: area.y + area.height - 1, height: 1, ..area };
    let (label, hint) = match &prompt.kind {
        PromptKind::Filter { .. } => {
            ("/".to_owned(), "   words, column:word, !not   enter keeps, esc restores")
        }
        PromptKind::Argument(line) => (
            quorate_paint::format::clean(&format!("{} {}", line.form.words, line.arguments.join(" "))),
            "   enter continues, esc cancels",
        ),
        PromptKind::Value(line, value) => {
            let name = quorate_paint::format::clean(line.arguments.get(1).map_or("", String::as_str));
            let count = value.count_characters();
            let label = format!("value of {name} (hidden, length {count}): ");
            (label, "   enter continues, ctrl-u clears, esc cancels")
        }
        PromptKind::Search { .. } => ("search: ".to_owned(), "   enter finds older, n/N repeat, esc closes"),
        PromptKind::LogTime => {
            ("time: ".to_owned(), "   14:30 or 10m goes there; 14:30..14:45 or 1h.. shows only that")
        }
        PromptKind::Scale { label, .. } => (label.clone(), "   enter continues, esc cancels"),
    };
    canvas.fill_area(bar, TextRole::Input);
    let column = label.chars().count() + prompt.input.cursor_column();
    let line = Line::from(vec![
        canvas.styled_span(label, TextRole::Key),
        canvas.styled_span(prompt.input.text().to_owned(), TextRole::Title),
        canvas.styled_span(hint, TextRole::Dim),
    ]);
    canvas.draw_line(bar, 0, &line);
    canvas.place_cursor(bar, 0, column);
}
