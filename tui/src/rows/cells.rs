//! The parts that every table is defined with: cells, columns, sort keys, and the styles of severities.

use quorate_paint::clock::LocalClock;
use quorate_paint::theme::{Glyphs, TextRole};
use quorate_view::{ClusterView, Severity};

/// Data older than this no longer count as current.
pub(crate) const STALE_DATA_MS: u64 = 5_000;

/// The context that a cell needs in addition to its record.
#[derive(Debug, Clone)]
pub(crate) struct CellContext<'a> {
    pub view: &'a ClusterView,
    pub age_ms: u64,
    /// True with a quorum, recent data and a working connection. Only then is the state of other nodes known.
    pub certain: bool,
    pub glyphs: Glyphs,
    pub clock: LocalClock,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Cell {
    pub text: String,
    pub role: TextRole,
}

impl Cell {
    pub fn new(text: impl Into<String>, role: TextRole) -> Cell {
        Cell { text: text.into(), role }
    }

    pub fn plain(text: impl Into<String>) -> Cell {
        Cell::new(text, TextRole::Base)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SortKey {
    Number(u64),
    Descending(std::cmp::Reverse<u64>),
    Text(String),
}

/// A column of a table over records of one type.
pub(crate) struct Column<T> {
    pub header: ColumnHeader,
    pub cell: fn(&T, &CellContext<'_>) -> Cell,
    pub sort_key: fn(&T) -> SortKey,
}

/// Creates a left-aligned column.
pub(crate) const fn text_column<T>(
    title: &'static str,
    width: u16,
    rank: u8,
    cell: fn(&T, &CellContext<'_>) -> Cell,
    key: fn(&T) -> SortKey,
) -> Column<T> {
    Column { header: ColumnHeader { title, width, drop_rank: rank, align_right: false }, cell, sort_key: key }
}

/// Creates a right-aligned column.
pub(crate) const fn number_column<T>(
    title: &'static str,
    width: u16,
    rank: u8,
    cell: fn(&T, &CellContext<'_>) -> Cell,
    key: fn(&T) -> SortKey,
) -> Column<T> {
    Column { header: ColumnHeader { title, width, drop_rank: rank, align_right: true }, cell, sort_key: key }
}

/// The layout of a column, independent of its record type.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ColumnHeader {
    /// The title in upper case. Filters use the lower-case form.
    pub title: &'static str,
    /// The width in screen columns; 0 for the column that takes the remaining room.
    pub width: u16,
    /// When room is short, the columns with the highest rank are dropped first. Rank 0 is never dropped.
    pub drop_rank: u8,
    pub align_right: bool,
}

pub(crate) fn level_role(level: Severity) -> TextRole {
    match level {
        Severity::Ok => TextRole::Ok,
        Severity::Notice => TextRole::Notice,
        Severity::Warning => TextRole::Warning,
        Severity::Critical => TextRole::Critical,
    }
}

pub(crate) fn level_glyph(level: Severity, glyphs: Glyphs) -> &'static str {
    match level {
        Severity::Ok => glyphs.ok,
        Severity::Notice => glyphs.notice,
        Severity::Warning => glyphs.warning,
        Severity::Critical => glyphs.critical,
    }
}

/// Creates a cell with a word and its severity glyph, and a question mark if the state was not observed.
pub(crate) fn level_cell(word: &str, level: Severity, observed: bool, ctx: &CellContext<'_>) -> Cell {
    let doubt = if observed { "" } else { "?" };
    let role = if observed || level > Severity::Notice { level_role(level) } else { TextRole::Inferred };
    // A check mark promises health, so an unobserved state never gets one.
    let shown = if observed { level } else { level.max(Severity::Notice) };
    Cell::new(format!("{} {word}{doubt}", level_glyph(shown, ctx.glyphs)), role)
}

/// Returns a sort key that puts the highest number first.
pub(crate) fn descending_key(n: u64) -> SortKey {
    SortKey::Descending(std::cmp::Reverse(n))
}

pub(crate) fn ascending_key(n: u64) -> SortKey {
    SortKey::Number(n)
}

pub(crate) fn text_key(t: impl ToString) -> SortKey {
    SortKey::Text(t.to_string())
}
