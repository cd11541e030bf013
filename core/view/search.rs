//! Finds the rows of a list that contain a text.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use imbl::OrdMap;
use serde::Serialize;
use serde_json::Value;

use crate::delta::changed_rows;
use crate::wording::table_cells::{instance_cells, job_cells, service_cells};
use crate::{InstanceView, JobView, ServiceView};

/// Separates the texts of a row in the index, so that no filter matches across two of them.
const SEPARATOR: &str = "\0";

/// True if a value of the row contains the filter. A filter with a double quote is also looked for in the row's JSON.
pub fn contains_text<T: Serialize>(row: &T, filter: &str) -> bool {
    filter.is_empty()
        || (filter.contains('"') && serde_json::to_string(row).is_ok_and(|text| text.contains(filter)))
        || list_texts(row).iter().any(|text| text.contains(filter))
}

/// True if a [`SearchIndex`] can answer this filter without serializing every row.
pub fn fits_index(filter: &str) -> bool {
    !filter.contains('"') && !filter.contains(SEPARATOR)
}

fn list_texts<T: Serialize>(row: &T) -> Vec<String> {
    let mut texts = Vec::new();
    collect_texts(serde_json::to_value(row).unwrap_or_default(), false, &mut texts);
    texts
}

/// Every row has the same fields, so a field's name counts only if it is a flag that is set, or a user chose it.
fn collect_texts(value: Value, has_chosen_names: bool, texts: &mut Vec<String>) {
    match value {
        Value::Null | Value::Bool(_) => {}
        Value::Number(number) => texts.push(number.to_string()),
        Value::String(text) => texts.push(text),
        Value::Array(items) => items.into_iter().for_each(|item| collect_texts(item, false, texts)),
        Value::Object(fields) => {
            for (name, value) in fields {
                let name_counts = has_chosen_names || value.as_bool() == Some(true);
                collect_texts(value, matches!(name.as_str(), "labels" | "environment"), texts);
                texts.extend(name_counts.then_some(name));
            }
        }
    }
}

/// A row of a list that can be too long to send for each search.
pub trait SearchedRow: Serialize + Eq + Sized {
    /// The cells that the command line prints.
    fn list_cells(&self) -> Vec<String>;

    /// Returns the row with its secrets masked, or `None` if this kind of row has no secrets.
    fn mask_secrets(&self) -> Option<Self>;
}

impl SearchedRow for ServiceView {
    fn list_cells(&self) -> Vec<String> {
        service_cells(self).into()
    }

    fn mask_secrets(&self) -> Option<Self> {
        Some(self.without_secrets())
    }
}

impl SearchedRow for JobView {
    fn list_cells(&self) -> Vec<String> {
        job_cells(self).into()
    }

    fn mask_secrets(&self) -> Option<Self> {
        Some(self.without_secrets())
    }
}

impl SearchedRow for InstanceView {
    fn list_cells(&self) -> Vec<String> {
        instance_cells(self).into()
    }

    fn mask_secrets(&self) -> Option<Self> {
        None
    }
}

#[derive(Debug, Clone, Copy)]
pub struct RowSearch<'a> {
    /// The filter, as for [`contains_text`].
    pub text: &'a str,
    /// True if the cells of the command line's table count too.
    pub matches_cells: bool,
    /// True for a caller who may not read secrets. Rows are masked before they are searched, or that caller could guess
    /// a secret letter by letter from the rows that match.
    pub hides_secrets: bool,
}

impl RowSearch<'_> {
    /// Searches every row, without an index.
    pub fn scan_rows<K: Ord + Clone, T: SearchedRow>(&self, rows: &OrdMap<K, Arc<T>>) -> OrdMap<K, Arc<T>> {
        let found = rows.iter().filter(|(_, row)| self.read_row(&***row, |row: &T| self.matches(row)));
        found.map(|(key, row)| (key.clone(), row.clone())).collect()
    }

    fn read_row<T: SearchedRow, R>(&self, row: &T, read: impl FnOnce(&T) -> R) -> R {
        let masked = if self.hides_secrets { row.mask_secrets() } else { None };
        read(masked.as_ref().unwrap_or(row))
    }

    fn matches(&self, row: &impl SearchedRow) -> bool {
        if self.matches_cells {
            row.list_cells().iter().any(|cell| cell.contains(self.text)) || contains_text(row, self.text)
        } else {
            // `-o json` prints a `Value`, whose fields may be in another order than those of the row.
            serde_json::to_value(row).is_ok_and(|row| contains_text(&row, self.text))
        }
    }
}

/// The values of a row, followed by its cells.
#[derive(Debug)]
struct RowText {
    text: Box<str>,
    values_end: usize,
}

impl RowText {
    fn of_row(row: &impl SearchedRow) -> Self {
        // The versions of a service repeat most of their values.
        let values = BTreeSet::from_iter(list_texts(row));
        let cells: Vec<String> = row.list_cells().into_iter().filter(|cell| !values.contains(cell)).collect();
        let values = Vec::from_iter(values).join(SEPARATOR);
        Self { values_end: values.len(), text: [values, cells.join(SEPARATOR)].join(SEPARATOR).into() }
    }

    fn matches(&self, search: &RowSearch<'_>) -> bool {
        let end = if search.matches_cells { self.text.len() } else { self.values_end };
        self.text[..end].contains(search.text)
    }
}

/// Keeps the texts of a table between searches, so that a search serializes only the rows that changed.
#[derive(Debug)]
pub struct SearchIndex<K: Ord, T> {
    plain: IndexedRows<K, T>,
    masked: IndexedRows<K, T>,
}

#[derive(Debug)]
struct IndexedRows<K: Ord, T> {
    rows: Option<OrdMap<K, Arc<T>>>,
    texts: BTreeMap<K, RowText>,
}

impl<K: Ord, T> Default for SearchIndex<K, T> {
    fn default() -> Self {
        let empty = || IndexedRows { rows: None, texts: BTreeMap::new() };
        Self { plain: empty(), masked: empty() }
    }
}

impl<K: Ord + Clone, T: SearchedRow> SearchIndex<K, T> {
    /// Returns the same rows as [`RowSearch::scan_rows`].
    pub fn find_rows(&mut self, rows: &OrdMap<K, Arc<T>>, search: &RowSearch<'_>) -> OrdMap<K, Arc<T>> {
        if !fits_index(search.text) {
            return search.scan_rows(rows);
        }
        let indexed = if search.hides_secrets { &mut self.masked } else { &mut self.plain };
        let before = indexed.rows.replace(rows.clone());
        for (key, row) in changed_rows(before.as_ref(), rows) {
            match row {
                Some(row) => indexed.texts.insert(key.clone(), search.read_row(row, RowText::of_row)),
                None => indexed.texts.remove(key),
            };
        }
        let found = indexed.texts.iter().filter(|(_, text)| text.matches(search));
        found.filter_map(|(key, _)| Some((key.clone(), rows.get(key)?.clone()))).collect()
    }
}
