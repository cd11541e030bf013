//! Tells an operator's keys from text that was meant for a shell, so that such text changes nothing.
//!
//! `r` and `y` restart a service, and they also begin `rye` and end `retry`. A word shows in the letters before a key
//! or in those after it. So a key that would change something is refused after other letters, and otherwise held back
//! for a moment, in which another letter cancels it. A fixed wait before `y` counts would slow down every operator, and
//! would not stop `yarn` in a dialog that is already open. Keys that only move around never count as text.

use crossterm::event::{KeyCode, KeyEvent, KeyModifiers};

use crate::preferences::OwnCommand;

/// For how long a key is held back. A typist's next letter comes sooner.
const HOLD_MS: u64 = 400;
/// A key that follows another one within this time cannot be an answer to what the screen showed in between.
const READING_MS: u64 = 600;
/// After a pause of this length, the earlier letters are forgotten.
const PAUSE_MS: u64 = 3_000;
/// One letter opens a dialog. An operator who reads the screen may have needed another one to get there.
const MOST_LETTERS: u32 = 2;
/// The characters that select a screen, a row or a column, filter or mark rows, or close a popup.
const MOVING_CHARACTERS: &str = "0123456789bjkgGhHLK/ q";
/// The characters with which an operator continues after `y`, and no usual word does.
const CONTINUING_CHARACTERS: &str = "0123456789jkw";

/// What takes effect unless text follows.
#[derive(Debug)]
pub(crate) enum HeldAction {
    /// The answer to the topmost dialog.
    Confirmation,
    OwnCommand(OwnCommand),
}

#[derive(Debug)]
pub(crate) struct HeldKey {
    pub action: HeldAction,
    pub due_ms: u64,
    is_quick: bool,
}

impl HeldKey {
    /// True if this key, which follows the held one, shows that both belong to a word, or takes the held one back.
    pub fn is_cancelled_by(&self, key: KeyEvent) -> bool {
        match KeyKind::of(key) {
            KeyKind::Character(character) => !CONTINUING_CHARACTERS.contains(character),
            // Many people end their answer to a question with enter.
            KeyKind::LineEnd => self.is_quick,
            KeyKind::Editing => true,
            KeyKind::Steering => {
                key.code == KeyCode::Esc
                    || (key.code == KeyCode::Char('c') && key.modifiers == KeyModifiers::CONTROL)
            }
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum KeyKind {
    Character(char),
    LineEnd,
    /// Tab and backspace, which occur both in a shell's line and in the cockpit.
    Editing,
    /// A key that no text contains, such as an arrow.
    Steering,
}

impl KeyKind {
    pub fn of(key: KeyEvent) -> KeyKind {
        let is_plain = !key.modifiers.intersects(KeyModifiers::CONTROL | KeyModifiers::ALT);
        match key.code {
            KeyCode::Char(character) if is_plain => KeyKind::Character(character),
            // In raw mode, a pasted line feed arrives as ctrl-j.
            KeyCode::Enter | KeyCode::Char('j') => KeyKind::LineEnd,
            KeyCode::Tab | KeyCode::Backspace => KeyKind::Editing,
            _ => KeyKind::Steering,
        }
    }
}

/// What receives a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum KeyReceiver {
    Commands,
    TextField,
    /// A dialog that `y` confirms.
    Question,
}

#[derive(Debug, Default)]
pub(crate) struct Typing {
    /// The characters that were taken as commands since the last pause, steering key or confirmation.
    letters: u32,
    last_key_ms: u64,
    /// True if the last key came too soon for the screen to have been read.
    is_quick: bool,
    pub held: Option<HeldKey>,
}

impl Typing {
    pub fn note_key(&mut self, key: KeyEvent, receiver: KeyReceiver, now_ms: u64) {
        let gap = now_ms.saturating_sub(std::mem::replace(&mut self.last_key_ms, now_ms));
        self.is_quick = gap < READING_MS;
        // A question that text has opened stays in doubt, because the next line may be `y`.
        if gap >= PAUSE_MS && receiver != KeyReceiver::Question {
            self.letters = 0;
        }
        let added = match (KeyKind::of(key), receiver) {
            (KeyKind::Steering, _) => return self.letters = 0,
            // An operator may type one command after the other.
            (KeyKind::Character(':'), KeyReceiver::Commands) => self.letters > 0,
            (KeyKind::Character(character), KeyReceiver::Commands) => !MOVING_CHARACTERS.contains(character),
            // `l` chooses a node or a time span there.
            (KeyKind::Character(character), KeyReceiver::Question) => !"yhHlL".contains(character),
            (KeyKind::LineEnd, KeyReceiver::Question) => self.letters >= MOST_LETTERS,
            _ => false,
        };
        self.letters = self.letters.saturating_add(added.into());
    }

    pub fn note_click(&mut self) {
        self.letters = 0;
    }

    /// True if more letters came before the last key than an operator needs.
    pub fn has_stray_letters(&self) -> bool {
        self.letters > MOST_LETTERS
    }

    /// Holds the last key back. Returns false if that key may end a word; it then counts if it is repeated after a moment.
    pub fn hold(&mut self, action: HeldAction) -> bool {
        if self.has_stray_letters() || (self.is_quick && self.letters == MOST_LETTERS) {
            // The key of an own command is a letter itself, and is counted again.
            self.letters = MOST_LETTERS - u32::from(matches!(action, HeldAction::OwnCommand(_)));
            return false;
        }
        self.letters = 0;
        self.held = Some(HeldKey { action, due_ms: self.last_key_ms + HOLD_MS, is_quick: self.is_quick });
        true
    }

    /// Records that the keys so far have turned out to be text.
    pub fn note_text(&mut self) {
        self.letters = MOST_LETTERS + 1;
    }
}
