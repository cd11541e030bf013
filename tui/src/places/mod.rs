//! The lists that are opened by `:name` and share one generic table: artifacts, configurations, tokens and so on.
//! `table` defines their columns and actions, `from_view` builds the rows that the view has, and the cluster's side
//! fetches the others. Actions are commands of the command line, which `command_lines` lists.

pub(crate) mod backup_rows;
pub(crate) mod command_lines;
pub(crate) mod from_view;
pub(crate) mod table;

use quorate_model::units::{Millis, WallMs};
use quorate_paint::clock::LocalClock;
use quorate_paint::format;
use quorate_paint::theme::TextRole;
use quorate_view::Severity;
use serde::{Deserialize, Serialize};

use crate::rows::{Cell, CellContext, ColumnHeader, SortKey, level_glyph, level_role};

/// A list with a place in the cockpit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Place {
    Artifacts,
    /// Configurations and secrets.
    Configs,
    Catalogue,
    /// The members of elections and other session groups.
    Sessions,
    Members,
    /// The keys that encrypt gossip.
    Keyring,
    Groups,
    /// All data with their newest backup, and the backups of the cluster's state.
    Backups,
    Tokens,
    Audit,
    Settings,
    Keys,
    /// Active silences.
    Silences,
    Secrets,
    /// The receivers of notifications.
    Receivers,
    Incidents,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlaceRow {
    /// The number of leading values that identify the row.
    key_length: usize,
    level: Severity,
    values: Vec<PlaceValue>,
    has_actions: bool,
    /// True for a configuration whose content may be shown.
    has_content: bool,
    /// For a row of backups, the instance whose data it is about.
    instance: Option<String>,
    /// What the table shows in place of a long last value, which is then whole only below the table.
    short_note: Option<String>,
}

/// The value of a cell. Numbers and times sort as such.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PlaceValue {
    /// Any text; it is cleaned before it is shown.
    Text(String),
    /// A count or a version.
    Number(u64),
    Bytes(u64),
    /// A moment; 0 if there is none.
    Time(WallMs),
    /// Shown in one coarse unit, so that the screen seldom changes.
    Age(Millis),
}

impl<T: Into<String>> From<T> for PlaceValue {
    fn from(text: T) -> Self {
        Self::Text(text.into())
    }
}

impl PlaceValue {
    pub(crate) fn to_text(&self, clock: &LocalClock) -> String {
        match self {
            Self::Text(text) => text.clone(),
            Self::Number(number) => number.to_string(),
            Self::Bytes(bytes) => format::byte_size(*bytes),
            Self::Time(WallMs(0)) => String::new(),
            Self::Time(at) => clock.date_time(*at),
            Self::Age(age) => format_coarse_age(*age),
        }
    }
}

pub(crate) fn format_coarse_age(age: Millis) -> String {
    match age.0 / 60_000 {
        0 => "<1 min".to_owned(),
        minutes @ 1..60 => format!("{minutes} min"),
        minutes @ 60..2_880 => format!("{} h", minutes / 60),
        minutes => format!("{} d", minutes / 1_440),
    }
}

impl PlaceRow {
    /// Creates a row with a value for each column of its place. The first value identifies it.
    pub fn new(values: impl Into<Vec<PlaceValue>>) -> Self {
        Self {
            key_length: 1,
            level: Severity::Ok,
            values: values.into(),
            has_actions: true,
            has_content: false,
            instance: None,
            short_note: None,
        }
    }

    /// Offers no actions on the row. For something that a command cannot name.
    pub fn without_actions(self) -> Self {
        Self { has_actions: false, ..self }
    }

    /// Marks a configuration whose content is shown while it is selected.
    pub fn with_content(self) -> Self {
        Self { has_content: true, ..self }
    }

    pub(crate) fn has_content(&self) -> bool {
        self.has_content
    }

    pub(crate) fn data_instance(&self) -> Option<&str> {
        self.instance.as_deref()
    }

    pub(crate) fn has_actions(&self) -> bool {
        self.has_actions
    }

    /// Lets this many leading values identify the row.
    pub fn keyed_by(self, key_length: usize) -> Self {
        Self { key_length, ..self }
    }

    pub fn warn_if(self, is_troubled: bool) -> Self {
        Self { level: if is_troubled { Severity::Warning } else { self.level }, ..self }
    }

    pub(crate) fn id(&self) -> String {
        self.title(&LocalClock::default())
    }

    /// Returns the values that identify the row, as the operator reads them.
    pub(crate) fn title(&self, clock: &LocalClock) -> String {
        self.values
            .iter()
            .take(self.key_length)
            .map(|value| value.to_text(clock))
            .collect::<Vec<_>>()
            .join(" ")
    }

    pub(crate) fn text_at(&self, column: usize) -> String {
        self.shown_text(column, &LocalClock::default())
    }

    pub(crate) fn shown_text(&self, column: usize, clock: &LocalClock) -> String {
        self.values.get(column).map(|value| value.to_text(clock)).unwrap_or_default()
    }

    pub(crate) fn cell(&self, column: usize, ctx: &CellContext<'_>) -> Cell {
        let short = self.short_note.clone().filter(|_| column + 1 == self.values.len());
        let text = short.unwrap_or_else(|| self.shown_text(column, &ctx.clock));
        match (column, self.level) {
            (0, Severity::Ok) => Cell::new(text, TextRole::Title),
            (0, level) => Cell::new(format!("{} {text}", level_glyph(level, ctx.glyphs)), level_role(level)),
            _ if text.is_empty() => Cell::new("-", TextRole::Dim),
            _ => Cell::plain(text),
        }
    }

    pub(crate) fn sort_key(&self, column: usize) -> SortKey {
        match self.values.get(column) {
            Some(
                PlaceValue::Number(n)
                | PlaceValue::Bytes(n)
                | PlaceValue::Time(WallMs(n))
                | PlaceValue::Age(Millis(n)),
            ) => SortKey::Descending(std::cmp::Reverse(*n)),
            _ => SortKey::Text(self.text_at(column)),
        }
    }
}

impl Place {
    pub(crate) fn column_headers(self) -> Vec<ColumnHeader> {
        let columns = self.entry().columns;
        let header = |(at, &(title, width)): (usize, &(&'static str, u16))| {
            // The first two columns and the last always stay; the others are dropped from the right.
            let drop_rank = if at < 2 || at + 1 == columns.len() { 0 } else { at as u8 };
            ColumnHeader { title, width, drop_rank, align_right: false }
        };
        columns.iter().enumerate().map(header).collect()
    }
}
