//! Compose's rules for laying one definition over another, as a later file, `include` and `extends` do.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use quorate_model::document::{DocumentNode, DocumentValue, MapEntry, TextPosition};

/// Keys that may be a mapping or a list.
const MAPPINGS: [&str; 5] = ["args", "environment", "labels", "sysctls", "networks"];
/// Those of them whose items are `NAME=value`.
const PAIRS: [&str; 4] = ["args", "environment", "labels", "sysctls"];
/// Keys that may be a list or a single text.
const LISTS: [&str; 4] = ["env_file", "label_file", "dns", "tmpfs"];

/// The positions of the keys that are tagged.
#[derive(Default)]
pub(super) struct MergeTags {
    pub resets: BTreeSet<TextPosition>,
    pub overrides: BTreeSet<TextPosition>,
    /// The keys whose `!reset` Compose would not obey, since it cannot remove an item of a list.
    pub futile_resets: RefCell<Vec<(TextPosition, String)>>,
}

/// Marks a mapping that Compose holds as a list of `NAME=value`, because it was written so or has been merged. Copies of
/// a node share its position, so a set of positions would not do. No real column is 0.
const LIST_COLUMN: u32 = 0;

pub(super) fn entries_mut(node: &mut DocumentNode) -> &mut [MapEntry] {
    match &mut node.value {
        DocumentValue::Map(entries) => entries,
        _ => &mut [],
    }
}

pub(super) fn list_entries(node: &DocumentNode) -> &[MapEntry] {
    match &node.value {
        DocumentValue::Map(entries) => entries,
        _ => &[],
    }
}

/// The items of a list. A single value counts as a list of one.
pub(super) fn list_items(node: Option<&DocumentNode>) -> &[DocumentNode] {
    let Some(node) = node else { return &[] };
    match &node.value {
        DocumentValue::List(items) => items,
        DocumentValue::Null => &[],
        DocumentValue::Scalar { .. } | DocumentValue::Map(_) => std::slice::from_ref(node),
    }
}

pub(super) fn find_child<'a>(node: &'a DocumentNode, key: &str) -> Option<&'a DocumentNode> {
    list_entries(node).iter().find(|entry| entry.key == key).map(|entry| &entry.node)
}

pub(super) fn find_child_mut<'a>(node: &'a mut DocumentNode, key: &str) -> Option<&'a mut DocumentNode> {
    entries_mut(node).iter_mut().find(|entry| entry.key == key).map(|entry| &mut entry.node)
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

pub(super) fn text_value(text: impl Into<String>) -> DocumentValue {
    DocumentValue::Scalar { text: text.into(), plain: false }
}

pub(super) fn make_entry(key: &str, place: TextPosition, value: DocumentValue) -> MapEntry {
    MapEntry { key: key.to_owned(), place, node: DocumentNode { place, value } }
}

/// Brings the keys of a service or its build that have several forms into one.
pub(super) fn normalize_service(service: &mut DocumentNode) {
    for MapEntry { key, node, .. } in entries_mut(service) {
        match &node.value {
            DocumentValue::Scalar { .. } if key == "build" => {
                node.value = DocumentValue::Map(vec![make_entry("context", node.place, node.value.clone())]);
            }
            DocumentValue::Map(_) if key == "build" => normalize_service(node),
            DocumentValue::Scalar { .. } if LISTS.contains(&key.as_str()) => {
                node.value = DocumentValue::List(vec![node.clone()]);
            }
            DocumentValue::Map(hosts) if key == "extra_hosts" => {
                if let Some(items) = hosts.iter().map(join_host).collect::<Option<Vec<_>>>() {
                    node.value = DocumentValue::List(items.concat());
                }
            }
            DocumentValue::List(items) if key == "depends_on" || MAPPINGS.contains(&key.as_str()) => {
                let convert = if key == "depends_on" { spell_out_dependency } else { split_item };
                if let Some(entries) = items.iter().map(convert).collect() {
                    node.value = DocumentValue::Map(keep_last(entries, |entry| entry.key.clone()));
                    if PAIRS.contains(&key.as_str()) {
                        node.place.column = LIST_COLUMN;
                    }
                }
            }
            _ => {}
        }
    }
}

/// A host may have a list of addresses.
fn join_host(host: &MapEntry) -> Option<Vec<DocumentNode>> {
    let join = |address: &DocumentNode| {
        let value = text_value(format!("{}={}", host.key, scalar_text(address)?));
        Some(DocumentNode { place: host.place, value })
    };
    list_items(Some(&host.node)).iter().map(join).collect()
}

/// The defaults of the short form replace the condition of an earlier file.
fn spell_out_dependency(item: &DocumentNode) -> Option<MapEntry> {
    let defaults = [("condition", "service_started"), ("required", "true")];
    let entries = defaults.map(|(key, text)| make_entry(key, item.place, text_value(text)));
    Some(make_entry(scalar_text(item)?, item.place, DocumentValue::Map(entries.into())))
}

fn split_item(item: &DocumentNode) -> Option<MapEntry> {
    let text = scalar_text(item)?;
    Some(match text.split_once('=') {
        Some((key, value)) => make_entry(key, item.place, text_value(value)),
        None => make_entry(text, item.place, DocumentValue::Null),
    })
}

/// Removes each item that a later one with the same key replaces.
pub(super) fn keep_last<T>(items: Vec<T>, key: impl Fn(&T) -> String) -> Vec<T> {
    let mut seen = BTreeSet::new();
    let mut kept = Vec::from_iter(items.into_iter().rev().filter(|item| seen.insert(key(item))));
    kept.reverse();
    kept
}

/// Like [`keep_last`], but the later item takes the place of the first one.
pub(super) fn replace_in_place<T>(items: Vec<T>, key: impl Fn(&T) -> String) -> Vec<T> {
    let mut places = BTreeMap::new();
    let mut kept = Vec::new();
    for item in items {
        let at = *places.entry(key(&item)).or_insert(kept.len());
        if at == kept.len() {
            kept.push(item);
        } else {
            kept[at] = item;
        }
    }
    kept
}

/// True if a later value replaces an earlier one as a whole, even if it is a list, a mapping or nothing.
fn is_replaced(path: &[&str]) -> bool {
    matches!(
        path,
        ["services", _, "command" | "entrypoint"]
            | ["services", _, "healthcheck", "test"]
            | ["services", _, "environment" | "labels" | "sysctls" | "ulimits", _]
    )
}

impl MergeTags {
    /// Lays `over` on `base`, which are both the value at `path`.
    pub fn merge(&self, path: &[&str], base: &mut DocumentNode, over: DocumentNode) {
        match (&mut base.value, over.value) {
            (DocumentValue::Map(entries), DocumentValue::Map(later)) => {
                if base.place.column == LIST_COLUMN {
                    let resets = later.iter().filter(|entry| self.resets.contains(&entry.place));
                    let futile =
                        resets.filter(|entry| entries.iter().any(|earlier| earlier.key == entry.key));
                    self.futile_resets
                        .borrow_mut()
                        .extend(futile.map(|entry| (entry.place, entry.key.clone())));
                }
                self.merge_entries(path, entries, later);
                if matches!(path, ["services", _, key] | ["services", _, "build", key] if PAIRS.contains(key))
                {
                    base.place.column = LIST_COLUMN;
                }
            }
            (DocumentValue::List(items), DocumentValue::List(later)) => items.extend(later),
            (_, DocumentValue::Null) => {}
            (_, value) => *base = DocumentNode { place: over.place, value },
        }
    }

    fn merge_entries(&self, path: &[&str], entries: &mut Vec<MapEntry>, later: Vec<MapEntry>) {
        let places: BTreeMap<String, usize> =
            entries.iter().map(|entry| entry.key.clone()).zip(0..).collect();
        for entry in later {
            let key = entry.key.clone();
            let path = [path, &[key.as_str()][..]].concat();
            let is_tagged = self.overrides.contains(&entry.place) || self.resets.contains(&entry.place);
            match places.get(&key).copied() {
                Some(at) if is_tagged || is_replaced(&path) => entries[at] = entry,
                Some(at) => self.merge(&path, &mut entries[at].node, entry.node),
                None => entries.push(entry),
            }
        }
    }

    pub fn remove_resets(&self, node: &mut DocumentNode) {
        if let DocumentValue::Map(entries) = &mut node.value {
            entries.retain(|entry| !self.resets.contains(&entry.place));
            entries.iter_mut().for_each(|entry| self.remove_resets(&mut entry.node));
        }
    }
}
