//! Queries the terminal's background colour. The reply arrives as key events, possibly long after startup on a slow
//! connection. This module filters the reply out, because its characters must never run as commands.

use crossterm::event::{KeyCode, KeyEvent, KeyModifiers};

/// xterm's OSC 11.
pub const BACKGROUND_QUERY: &str = "\x1b]11;?\x07";
const ANSWER_PREFIX: &str = "]11;";
const MAX_ANSWER_KEYS: usize = 40;

/// False for consoles without OSC support, which would print the query.
pub fn can_be_asked(term: &str) -> bool {
    !term.is_empty() && !["linux", "vt", "dumb", "ansi", "cons"].iter().any(|old| term.starts_with(old))
}

/// A key that the operator pressed, or the terminal's reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TerminalInput {
    Key(KeyEvent),
    Background { is_light: bool },
}

/// Forwards key events, except those that make up the terminal's reply.
#[derive(Debug, Default)]
pub struct AnswerFilter {
    held: Vec<KeyEvent>,
    follows_esc: bool,
}

impl AnswerFilter {
    pub fn filter_key(&mut self, key: KeyEvent) -> Vec<TerminalInput> {
        // ESC followed by a letter is read as one key with alt, unless the two arrive in separate packets.
        let is_escaped = std::mem::replace(&mut self.follows_esc, key.code == KeyCode::Esc)
            || key.modifiers.contains(KeyModifiers::ALT);
        if self.held.is_empty() && !(is_escaped && key.code == KeyCode::Char(']')) {
            return vec![TerminalInput::Key(key)];
        }
        let text = self.held_text();
        let is_bell = key.code == KeyCode::Char('g') && key.modifiers.contains(KeyModifiers::CONTROL);
        let is_end = is_bell || key.code == KeyCode::Char('\\') || self.held.len() >= MAX_ANSWER_KEYS;
        if let Some(colour) = text.strip_prefix(ANSWER_PREFIX).filter(|_| is_end) {
            self.held.clear();
            return parse_lightness(colour)
                .map(|lightness| TerminalInput::Background { is_light: lightness > 0.5 })
                .into_iter()
                .collect();
        }
        self.held.push(key);
        if ANSWER_PREFIX.starts_with(&self.held_text()) { Vec::new() } else { self.release_keys() }
    }

    /// Releases the keys that were held back and turned out not to be the reply.
    pub fn release_keys(&mut self) -> Vec<TerminalInput> {
        if self.held_text().starts_with(ANSWER_PREFIX) {
            return Vec::new();
        }
        self.held.drain(..).map(TerminalInput::Key).collect()
    }

    fn held_text(&self) -> String {
        self.held.iter().map(|key| key.code.as_char().unwrap_or(' ')).collect()
    }
}

/// Returns the lightness, from 0 to 1, of a colour such as `rgb:ffff/ffff/dddd`. Each part has one to four digits.
fn parse_lightness(colour: &str) -> Option<f64> {
    let mut parts = colour.trim().split_once(':')?.1.split('/');
    let weigh = |weight: f64| {
        let digits = parts.next()?;
        Some(
            weight * f64::from(u16::from_str_radix(digits, 16).ok()?)
                / (16_f64.powi(digits.len() as i32) - 1.0),
        )
    };
    [0.3, 0.59, 0.11].map(weigh).into_iter().sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What gets through of these keys; `^` is esc.
    fn filter_all(typed: &str) -> String {
        let mut filter = AnswerFilter::default();
        let keys =
            typed.chars().map(|c| KeyEvent::from(if c == '^' { KeyCode::Esc } else { KeyCode::Char(c) }));
        let show = |input| match input {
            TerminalInput::Key(key) => key.code.as_char().unwrap_or('^'),
            TerminalInput::Background { is_light: true } => 'L',
            TerminalInput::Background { is_light: false } => 'D',
        };
        keys.flat_map(|key| filter.filter_key(key)).map(show).collect()
    }

    #[test]
    fn an_answer_is_no_key_and_keys_are_no_answer() {
        assert_eq!(filter_all("j^]11;rgb:cccc/dddd/eeee^\\k"), "j^Lk");
        assert_eq!(filter_all("^]11;rgb:1/c/0f^\\"), "^D");
        assert_eq!(filter_all("]11;^]12"), "]11;^]12");
    }
}
