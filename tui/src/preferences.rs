//! What the operator's file says, and which theme follows from it, from the terminal and from the key for themes.

use quorate_core::view::Severity;

use crate::app::App;
use crate::keymap::Keymap;
use crate::memory::ThemeChoice;
use crate::theme::{Theme, ThemeError};

/// The content of `cockpit.toml`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Preferences {
    /// A built-in theme; empty to follow the terminal's background.
    pub theme: String,
    /// Is the mouse left to the terminal?
    pub without_mouse: bool,
    /// Keys in place of the built-in ones: a command's name and its keys, such as `drain` and `ctrl-d`.
    pub key_overrides: Vec<(String, Vec<String>)>,
}

impl App {
    /// The theme that the environment, the file or the background asks for, in this order.
    fn configured_theme(&self) -> Result<Theme, ThemeError> {
        let terminal = &self.settings.terminal_env;
        let name = if terminal.theme.is_empty() { &self.settings.preferences.theme } else { &terminal.theme };
        Theme::for_terminal(name, terminal)
    }

    /// A theme that was chosen by key lasts as long as what it was chosen over.
    pub(crate) fn apply_theme(&mut self) -> Result<(), ThemeError> {
        let configured = self.configured_theme()?;
        let choice =
            self.settings.memory.theme.as_ref().filter(|choice| choice.instead_of == configured.name());
        let chosen =
            choice.and_then(|choice| Theme::for_terminal(&choice.name, &self.settings.terminal_env).ok());
        self.theme = chosen.unwrap_or(configured);
        Ok(())
    }

    pub(crate) fn choose_theme(&mut self, name: String) {
        let instead_of = self.configured_theme().map(|theme| theme.name().to_owned()).unwrap_or_default();
        self.settings.memory.theme = Some(ThemeChoice { name, instead_of });
        match self.apply_theme() {
            Ok(()) => self.show_notice(Severity::Notice, format!("theme {}", self.theme.name())),
            Err(error) => self.show_notice(Severity::Warning, error.to_string()),
        }
    }

    pub(crate) fn apply_keys(&mut self) {
        let problems;
        (self.keymap, problems) = Keymap::new(&self.settings.preferences.key_overrides);
        if !problems.is_empty() {
            self.show_notice(Severity::Warning, format!("keys: {}", problems.join("; ")));
        }
    }

    /// A file with a mistake in it changes nothing.
    pub(crate) fn replace_preferences(&mut self, preferences: Preferences) {
        let before = std::mem::replace(&mut self.settings.preferences, preferences);
        if let Err(error) = self.apply_theme() {
            self.settings.preferences = before;
            return self.show_notice(Severity::Warning, format!("cockpit.toml: {error}"));
        }
        self.show_notice(Severity::Ok, "cockpit.toml was read again");
        self.apply_keys();
    }

    pub(crate) fn has_mouse(&self) -> bool {
        self.settings.preferences.without_mouse == self.is_mouse_toggled
    }
}
