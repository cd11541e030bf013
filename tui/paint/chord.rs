//! Parses and prints single keys such as `ctrl-x`, and knows the keys that scroll.

use std::fmt;

use crossterm::event::{KeyCode, KeyEvent, KeyModifiers};

/// One key with its modifiers; shift is part of a character.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Chord {
    code: KeyCode,
    ctrl: bool,
    alt: bool,
}

impl From<KeyEvent> for Chord {
    fn from(key: KeyEvent) -> Chord {
        Chord {
            code: key.code,
            ctrl: key.modifiers.contains(KeyModifiers::CONTROL),
            alt: key.modifiers.contains(KeyModifiers::ALT),
        }
    }
}

const KEY_NAMES: [(&str, KeyCode); 15] = [
    ("space", KeyCode::Char(' ')),
    ("enter", KeyCode::Enter),
    ("esc", KeyCode::Esc),
    ("tab", KeyCode::Tab),
    ("backtab", KeyCode::BackTab),
    ("backspace", KeyCode::Backspace),
    ("delete", KeyCode::Delete),
    ("up", KeyCode::Up),
    ("down", KeyCode::Down),
    ("left", KeyCode::Left),
    ("right", KeyCode::Right),
    ("home", KeyCode::Home),
    ("end", KeyCode::End),
    ("pageup", KeyCode::PageUp),
    ("pagedown", KeyCode::PageDown),
];

impl Chord {
    /// Reads `x`, `D`, `ctrl-x`, `alt-x`, `space`, `pageup`.
    pub fn parse(text: &str) -> Option<Chord> {
        let mut rest = text;
        let mut ctrl = false;
        let mut alt = false;
        loop {
            if let Some(tail) = rest.strip_prefix("ctrl-").filter(|tail| !tail.is_empty()) {
                (rest, ctrl) = (tail, true);
            } else if let Some(tail) = rest.strip_prefix("alt-").filter(|tail| !tail.is_empty()) {
                (rest, alt) = (tail, true);
            } else {
                break;
            }
        }
        let named = KEY_NAMES.iter().find(|(name, _)| *name == rest).map(|(_, code)| *code);
        let mut chars = rest.chars();
        let single = match (chars.next(), chars.next()) {
            (Some(c), None) => Some(KeyCode::Char(c)),
            (Some('f' | 'F'), Some(_)) => rest[1..].parse().ok().map(KeyCode::F),
            _ => None,
        };
        named.or(single).map(|code| Chord { code, ctrl, alt })
    }

    /// The chord used for a click or a choice from a list. Neither ever confirms an action.
    pub const ENTER: Chord = Chord { code: KeyCode::Enter, ctrl: false, alt: false };

    /// Returns the zero-based index that this key selects in a numbered list.
    pub fn line_number(self) -> Option<usize> {
        (self.code.as_char()?.to_digit(10)? as usize).checked_sub(1)
    }

    pub fn is_any_of(self, names: &[&str]) -> bool {
        names.iter().any(|name| self.is_key(name))
    }

    pub fn is_key(self, name: &str) -> bool {
        Chord::parse(name) == Some(self)
    }
}

impl fmt::Display for Chord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ctrl = if self.ctrl { "ctrl-" } else { "" };
        let alt = if self.alt { "alt-" } else { "" };
        let name = KEY_NAMES.iter().find(|(_, code)| *code == self.code).map(|(name, _)| (*name).to_owned());
        let name = name.unwrap_or_else(|| match self.code {
            KeyCode::Char(c) => c.to_string(),
            KeyCode::F(n) => format!("f{n}"),
            _ => "?".to_owned(),
        });
        f.pad(&format!("{ctrl}{alt}{name}"))
    }
}

/// Returns the scroll position after a scrolling key, or `None` for any other key.
pub fn scroll_by_key(scroll: usize, chord: Chord, page: usize, lines: usize) -> Option<usize> {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chords_read_back_as_they_print() {
        for text in ["x", "D", "ctrl-x", "alt-x", "space", "pageup", "/", "-", "ctrl-alt-k"] {
            let chord = Chord::parse(text);
            assert_eq!(chord.map(|c| c.to_string()).as_deref(), Some(text));
        }
        assert_eq!(Chord::parse("hyper-x"), None);
        assert_eq!(Chord::parse(""), None);
    }
}
