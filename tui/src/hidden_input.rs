//! A secret value that the operator types or pastes, and that a command gets as its input.

use std::fmt;

use crossterm::event::{KeyCode, KeyEvent, KeyModifiers};

/// It has no `Display`, and its `Debug` has no content. Unlike a `TextInput`, it keeps long values and line breaks.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct HiddenInput(String);

impl fmt::Debug for HiddenInput {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("HiddenInput")
    }
}

impl HiddenInput {
    /// For the command that reads the value.
    pub fn expose(&self) -> &str {
        &self.0
    }

    pub(crate) fn count_characters(&self) -> usize {
        self.0.chars().count()
    }

    pub(crate) fn type_key(&mut self, key: KeyEvent) {
        match (key.code, key.modifiers.intersects(KeyModifiers::CONTROL | KeyModifiers::ALT)) {
            (KeyCode::Char('u'), true) => self.0.clear(),
            (KeyCode::Char(c), false) => self.0.push(c),
            (KeyCode::Backspace, _) => _ = self.0.pop(),
            _ => {}
        }
    }

    /// A terminal sends the line breaks of a paste as carriage returns. As on the command line, a final one is dropped.
    pub(crate) fn paste(&mut self, text: &str) {
        let text = text.replace("\r\n", "\n").replace('\r', "\n");
        self.0.push_str(text.strip_suffix('\n').unwrap_or(&text));
    }
}
