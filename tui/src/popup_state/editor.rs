//! The state of the spec editor: the text, the result of parsing it, and its plan.

use crossterm::event::{KeyCode, KeyEvent, KeyModifiers};
use quorate_model::spec;
use quorate_model::spec::{KeyDoc, ServiceSpec, SpecDefaults, SpecErrors};
use quorate_paint::theme::{TextRole, Theme};
use ratatui::style::{Modifier, Style};
use tui_textarea::TextArea;

use crate::deploy_messages::ReleasedFile;
use crate::deploy_state::EditBase;
use crate::msg::PlanPreview;
use crate::popup_state::completion::complete_key;

/// The planner is asked once typing has paused this long.
const TYPING_PAUSE_MS: u64 = 300;

/// The size limit of the text. The parser's own limit is far higher.
pub(crate) const MAX_BYTES: usize = 256 * 1024;

/// Marks the cell that holds the terminal's cursor. The modifier is removed before painting.
pub(crate) const CURSOR_MARK: Modifier = Modifier::RAPID_BLINK;

/// True if a line begins as in a Compose file, a unit or a crontab, so that the errors of a service file would mislead.
fn looks_foreign(text: &str) -> bool {
    text.lines().any(|line| {
        let is_schedule = line.trim_start().starts_with(|c: char| c.is_ascii_digit() || c == '*')
            && line.split_whitespace().count() > 5;
        is_schedule
            || line.contains("\"services\":")
            || ["services:", "include:", "[Service]", "@"].iter().any(|start| line.starts_with(*start))
    })
}

/// The spec being written.
#[derive(Debug)]
pub(crate) struct Editor {
    pub title: String,
    pub area: TextArea<'static>,
    original: String,
    /// True if the original text is only an example.
    pub is_template: bool,
    pub parsed: Result<Vec<ServiceSpec>, SpecErrors>,
    /// True if the text is not a service file. It is then checked when its deploy is planned, and `parsed` is empty.
    pub is_foreign: bool,
    /// The files of the edited release. The first one is open.
    pub files: Vec<ReleasedFile>,
    /// Set if something that is deployed is being edited.
    pub base: Option<EditBase>,
    /// When the text last changed; `None` once the pause before the preview has passed.
    changed_ms: Option<u64>,
    /// The open request to the planner.
    pub open_request: Option<u64>,
    pub plan: Option<Result<PlanPreview, String>>,
    pub discard_armed: bool,
}

impl Editor {
    pub fn new(
        title: impl Into<String>,
        text: &str,
        now_ms: u64,
        defaults: &SpecDefaults,
        theme: &Theme,
    ) -> Editor {
        let text = text.trim_start_matches('\u{feff}');
        let mut area = TextArea::new(text.lines().map(str::to_owned).collect());
        area.set_max_histories(200);
        area.set_tab_length(2);
        area.set_style(theme.style_for(TextRole::Base));
        area.set_line_number_style(theme.style_for(TextRole::Dim));
        area.set_cursor_line_style(Style::new());
        area.set_cursor_style(Style::new().add_modifier(CURSOR_MARK));
        area.set_selection_style(theme.style_for(TextRole::Selected));
        let mut editor = Editor {
            title: title.into(),
            area,
            original: text.replace("\r\n", "\n"),
            is_template: false,
            parsed: Ok(Vec::new()),
            is_foreign: false,
            files: Vec::new(),
            base: None,
            changed_ms: Some(now_ms),
            open_request: None,
            plan: None,
            discard_armed: false,
        };
        editor.check_text(now_ms, defaults);
        editor
    }

    pub fn text(&self) -> String {
        let mut text = self.area.lines().join("\n");
        text.push('\n');
        text
    }

    pub fn has_changes(&self) -> bool {
        self.text().trim_end() != self.original.trim_end()
    }

    pub fn paste(&mut self, text: &str, now_ms: u64, defaults: &SpecDefaults) {
        let text: String = text.trim_start_matches('\u{feff}').replace("\r\n", "\n").replace('\r', "\n");
        if self.text().len() + text.len() <= MAX_BYTES {
            if self.is_replaced_by(&text, defaults) {
                self.area.select_all();
            }
            self.area.insert_str(text);
            self.check_text(now_ms, defaults);
        }
    }

    /// True if a pasted text takes the place of the untouched template. An operator who has moved the cursor wants to
    /// insert the text there, unless it is a whole service file.
    fn is_replaced_by(&self, pasted: &str, defaults: &SpecDefaults) -> bool {
        let cursor = self.area.cursor();
        self.is_template
            && !self.has_changes()
            && ((cursor.0, cursor.1) == (0, 0)
                || looks_foreign(pasted)
                || spec::parse_services(pasted, defaults).is_ok())
    }

    pub fn check_text(&mut self, now_ms: u64, defaults: &SpecDefaults) {
        let text = self.text();
        self.parsed = spec::parse_services(&text, defaults);
        self.is_foreign = !self.files.is_empty() || (self.parsed.is_err() && looks_foreign(&text));
        if self.is_foreign {
            self.parsed = Ok(Vec::new());
        }
        self.changed_ms = Some(now_ms);
        self.plan = None;
        self.open_request = None;
        self.discard_armed = false;
    }

    /// True if the text changed and the planner has not been asked yet.
    pub fn needs_plan(&self) -> bool {
        self.changed_ms.is_some()
    }

    /// Returns the text to preview, once typing has paused and if the text parses.
    pub fn take_due_text(&mut self, now_ms: u64) -> Option<String> {
        let since = self.changed_ms?;
        if now_ms < since + TYPING_PAUSE_MS {
            return None;
        }
        self.changed_ms = None;
        (self.parsed.is_ok() && !self.is_foreign).then(|| self.text())
    }

    pub fn possible_keys(&self) -> Option<(String, Vec<&'static KeyDoc>)> {
        let cursor = self.area.cursor();
        complete_key(self.area.lines(), cursor.0, cursor.1).filter(|_| !self.is_foreign)
    }

    /// Applies a key. Returns true if the text changed.
    pub fn edit_text(&mut self, key: KeyEvent) -> bool {
        let ctrl = key.modifiers.contains(KeyModifiers::CONTROL);
        match key.code {
            KeyCode::Char('z') if ctrl => self.undo_word(),
            KeyCode::Char('y') if ctrl => self.area.redo(),
            KeyCode::Tab => match self.possible_keys().and_then(|(begun, keys)| {
                keys.first()?.name().strip_prefix(&begun).filter(|_| !begun.is_empty())
            }) {
                Some(rest) => self.area.insert_str(format!("{rest}: ")),
                None => self.area.input(key),
            },
            _ => self.area.input(key),
        }
    }

    /// Undoes the last edit or, if that typed a letter, the typing of its whole word.
    fn undo_word(&mut self) -> bool {
        let mut has_changed = false;
        loop {
            let before = self.area.cursor();
            let length = self.text().len();
            let letter =
                self.area.lines()[before.0].chars().take(before.1).last().filter(|c| c.is_alphanumeric());
            if !self.area.undo() {
                return has_changed;
            }
            let was_typed = letter.is_some_and(|c| self.text().len() + c.len_utf8() == length)
                && self.area.cursor().1 + 1 == before.1;
            if !was_typed {
                if has_changed {
                    self.area.redo();
                }
                return true;
            }
            has_changed = true;
        }
    }

    /// Moves the cursor to the end of the first line with this key. Returns false if there is none.
    pub fn jump_to_key(&mut self, key: &str) -> bool {
        let Some(row) = self.area.lines().iter().position(|line| line.contains(key)) else { return false };
        self.area
            .move_cursor(tui_textarea::CursorMove::Jump(u16::try_from(row).unwrap_or(u16::MAX), u16::MAX));
        true
    }

    pub fn jump_to_error(&mut self) {
        if let Err(errors) = &self.parsed
            && let Some(error) = errors.0.first()
        {
            let row = error.line.saturating_sub(1);
            let column = error.column.saturating_sub(1);
            let clamp = |n: u32| u16::try_from(n).unwrap_or(u16::MAX);
            self.area.move_cursor(tui_textarea::CursorMove::Jump(clamp(row), clamp(column)));
        }
    }
}
