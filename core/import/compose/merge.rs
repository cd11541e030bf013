//! Compose's rules for laying one definition over another, as a later file and `extends` do.

use std::collections::{BTreeMap, BTreeSet};

use quorate_model::document::{DocumentNode, DocumentValue, MapEntry};

/// Keys that may be a mapping or a list.
const MAPPINGS: [&str; 5] = ["environment", "labels", "sysctls", "depends_on", "networks"];
/// Keys that may be a list or a single text.
const LISTS: [&str; 3] = ["env_file", "dns", "tmpfs"];
/// Lists that are replaced and not extended.
const COMMANDS: [&str; 3] = ["command", "entrypoint", "test"];

/// The lines of the keys that are tagged.
#[derive(Default)]
pub(super) struct MergeTags {
    pub resets: BTreeSet<u32>,
    pub overrides: BTreeSet<u32>,
}

pub(super) fn entries_mut(node: &mut DocumentNode) -> &mut [MapEntry] {
    match &mut node.value {
        DocumentValue::Map(entries) => entries,
        _ => &mut [],
    }
}

pub(super) fn find_child<'a>(node: &'a DocumentNode, key: &str) -> Option<&'a DocumentNode> {
    let DocumentValue::Map(entries) = &node.value else { return None };
    entries.iter().find(|entry| entry.key == key).map(|entry| &entry.node)
}

pub(super) fn remove_child(node: &mut DocumentNode, key: &str) -> Option<DocumentNode> {
    let DocumentValue::Map(entries) = &mut node.value else { return None };
    Some(entries.remove(entries.iter().position(|entry| entry.key == key)?).node)
}

pub(super) fn scalar_text(node: &DocumentNode) -> Option<&str> {
    match &node.value {
        DocumentValue::Scalar { text, .. } => Some(text),
        _ => None,
    }
}

/// Brings the keys of a service that have several forms into one.
pub(super) fn normalize_service(service: &mut DocumentNode) {
    for MapEntry { key, node, .. } in entries_mut(service) {
        match &node.value {
            DocumentValue::Scalar { .. } if LISTS.contains(&key.as_str()) => {
                node.value = DocumentValue::List(vec![node.clone()]);
            }
            DocumentValue::Map(hosts) if key == "extra_hosts" => {
                if let Some(items) = hosts.iter().map(join_entry).collect() {
                    node.value = DocumentValue::List(items);
                }
            }
            DocumentValue::List(items) if MAPPINGS.contains(&key.as_str()) => {
                if let Some(entries) = items.iter().map(split_item).collect() {
                    node.value = DocumentValue::Map(keep_last(entries, |entry| entry.key.clone()));
                }
            }
            _ => {}
        }
    }
}

fn join_entry(entry: &MapEntry) -> Option<DocumentNode> {
    let text = format!("{}={}", entry.key, scalar_text(&entry.node)?);
    Some(DocumentNode { place: entry.place, value: DocumentValue::Scalar { text, plain: false } })
}

fn split_item(item: &DocumentNode) -> Option<MapEntry> {
    let text = scalar_text(item)?;
    let (key, value) = text.split_once('=').map_or((text, DocumentValue::Null), |(key, text)| {
        (key, DocumentValue::Scalar { text: text.to_owned(), plain: false })
    });
    Some(MapEntry { key: key.to_owned(), place: item.place, node: DocumentNode { place: item.place, value } })
}

/// Removes each item that a later one with the same key replaces.
pub(super) fn keep_last<T>(items: Vec<T>, key: impl Fn(&T) -> String) -> Vec<T> {
    let mut seen = BTreeSet::new();
    let mut kept = Vec::from_iter(items.into_iter().rev().filter(|item| seen.insert(key(item))));
    kept.reverse();
    kept
}

impl MergeTags {
    /// Lays `over` on `base`, which are both the value of `key`.
    pub fn merge(&self, key: &str, base: &mut DocumentNode, over: DocumentNode) {
        match (&mut base.value, over.value) {
            (DocumentValue::Map(entries), DocumentValue::Map(later)) => {
                self.merge_entries(key, entries, later);
            }
            (DocumentValue::List(items), DocumentValue::List(later)) if !COMMANDS.contains(&key) => {
                items.extend(later);
            }
            (_, DocumentValue::Null) if key != "command" && key != "entrypoint" => {}
            (_, value) => *base = DocumentNode { place: over.place, value },
        }
    }

    fn merge_entries(&self, key: &str, entries: &mut Vec<MapEntry>, later: Vec<MapEntry>) {
        let places: BTreeMap<String, usize> =
            entries.iter().map(|entry| entry.key.clone()).zip(0..).collect();
        for entry in later {
            let line = entry.place.line;
            let replaces =
                key == "environment" || self.overrides.contains(&line) || self.resets.contains(&line);
            match places.get(&entry.key).copied() {
                Some(at) if replaces => entries[at] = entry,
                Some(at) => self.merge(&entry.key, &mut entries[at].node, entry.node),
                None => entries.push(entry),
            }
        }
    }

    pub fn remove_resets(&self, node: &mut DocumentNode) {
        if let DocumentValue::Map(entries) = &mut node.value {
            entries.retain(|entry| !self.resets.contains(&entry.place.line));
            entries.iter_mut().for_each(|entry| self.remove_resets(&mut entry.node));
        }
    }
}
