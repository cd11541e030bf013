//! Applies the operator's preferences and saved state to the cockpit: theme, keys, mouse and position.

use quorate_paint::chord::Chord;
use quorate_paint::theme::{Theme, ThemeError};
use quorate_view::{ClusterKind, ClusterView, Severity};

use crate::app::App;
use crate::keymap::Keymap;
use crate::location::{Location, ScreenId};
use crate::memory::{CockpitMemory, SavedPlace, SavedTable, ThemeChoice};
use crate::preferences::Preferences;
use crate::table_model::{TableId, TableModel};

impl App {
    /// Returns the theme chosen by the environment, or else by the preferences, or else by the background colour.
    fn configured_theme(&self) -> Result<Theme, ThemeError> {
        let terminal = &self.settings.terminal_env;
        let name = if terminal.theme.is_empty() { &self.settings.preferences.theme } else { &terminal.theme };
        Theme::for_terminal(name, terminal)
    }

    /// Sets the theme. A theme chosen by key applies until the configured theme changes.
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
        let mut problems;
        (self.keymap, problems) = Keymap::new(&self.settings.preferences.key_overrides);
        for command in self.settings.preferences.commands.iter().filter(|command| !command.key.is_empty()) {
            let key = Chord::parse(&command.key);
            if let Some(key) = key {
                self.keymap.yield_key(key);
            }
            match key.map(|key| self.keymap.find_owner(key)) {
                None => problems
                    .push(format!("{:?} of {} is not a key such as D or ctrl-x", command.key, command.name)),
                Some(Some(owner)) => problems.push(format!(
                    "{} is bound to both {owner} and {}; {owner} wins",
                    command.key, command.name
                )),
                Some(None) => {}
            }
        }
        if !problems.is_empty() {
            self.show_notice(Severity::Warning, format!("keys: {}", problems.join("; ")));
        }
    }

    /// Applies new preferences. If their theme is invalid, the old preferences stay in effect.
    pub(crate) fn replace_preferences(&mut self, preferences: Preferences) {
        let before = std::mem::replace(&mut self.settings.preferences, preferences);
        if let Err(error) = self.apply_theme() {
            self.settings.preferences = before;
            return self.show_notice(Severity::Warning, format!("cockpit.toml: {error}"));
        }
        self.clock = self.settings.preferences.clock.clone();
        self.show_notice(Severity::Ok, "cockpit.toml was read again");
        self.apply_keys();
    }

    pub(crate) fn has_mouse(&self) -> bool {
        self.settings.preferences.without_mouse == self.is_mouse_toggled
    }

    pub(crate) fn current_memory(&self) -> CockpitMemory {
        let mut memory = self.settings.memory.clone();
        let Some(view) = self.view.as_ref().filter(|view| view.cluster.kind != ClusterKind::Sim) else {
            return memory;
        };
        let save = |table: &TableModel| SavedTable {
            selected: table.selected_id.clone().filter(|_| !table.id.is_newest_first()),
            filter: table.filter.clone(),
            sort: table.sort,
        };
        // Do not save the log or the graphs, because they will have no subject at the next start.
        let mut screens =
            [&self.location].into_iter().chain(self.history.iter().rev()).map(|place| &place.screen);
        let place = SavedPlace {
            cluster: view.cluster.id.clone(),
            screen: screens
                .find(|screen| !matches!(screen, ScreenId::Logs | ScreenId::Graphs))
                .cloned()
                .unwrap_or(ScreenId::Overview),
            board: self.board.cursor.clone(),
            tables: self
                .tables
                .iter()
                .filter(|(id, _)| !matches!(id, TableId::Place(_)))
                .map(|(id, table)| (*id, save(table)))
                .collect(),
        };
        memory.places.retain(|old| old.cluster != place.cluster);
        memory.places.insert(0, place);
        memory.places.truncate(MAX_CLUSTERS);
        memory
    }

    /// Restores the saved position when the first view arrives. During an incident nothing is restored, so that the
    /// operator sees the incident without an old filter.
    pub(crate) fn restore_place(&mut self, view: &ClusterView) {
        let place =
            self.settings.memory.places.iter().find(|place| place.cluster == view.cluster.id).cloned();
        let Some(place) = place.filter(|_| !self.has_outage && self.history.is_empty()) else { return };
        (self.location, self.board.cursor) = (Location::new(place.screen), place.board);
        for (id, saved) in place.tables {
            let table = self.table_mut(id);
            table.set_filter(&saved.filter);
            table.selected_id = saved.selected;
            table.sort = saved.sort.filter(|(column, _)| *column < id.row_kind().column_headers().len());
        }
    }
}

const MAX_CLUSTERS: usize = 16;
