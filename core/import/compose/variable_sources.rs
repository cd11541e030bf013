//! Remembers where the variables of a project came from. Many projects name their `.env` as an `env_file` too, and its
//! values are then as secret in `environment: {PASSWORD: $PASSWORD}` as they are in the file.

use std::collections::{BTreeMap, BTreeSet};

use quorate_model::document::{DocumentNode, DocumentValue, TextPosition};
use quorate_model::env_file::Variables;

use super::merge::{find_child, find_child_mut, list_entries, list_items, scalar_text, text_value};
use crate::context::{ImportContext, SourceKey};

/// The variables of the project, or of an included file.
#[derive(Clone, Default)]
pub(super) struct VariableScope {
    pub values: Variables,
    /// The path of the file that sets each variable, unless the caller's environment does.
    pub files: BTreeMap<String, String>,
}

#[derive(Default)]
pub(super) struct VariableSources {
    /// For each value with references: the variables that it takes from files, and those files.
    inserted: BTreeMap<TextPosition, BTreeMap<String, String>>,
    /// The files that a service names under `env_file`.
    env_files: BTreeSet<String>,
    /// The content of each secret and config that is declared with `environment`, by the position of that key.
    pub declared_values: BTreeMap<TextPosition, String>,
}

impl VariableSources {
    pub fn record<'t>(
        &mut self,
        place: TextPosition,
        names: impl IntoIterator<Item = &'t str>,
        scope: &VariableScope,
    ) {
        for (name, path) in names.into_iter().filter_map(|name| scope.files.get_key_value(name)) {
            self.inserted.entry(place).or_default().insert(name.clone(), path.clone());
        }
    }

    /// Fills in the items of `environment: [NAME]`. This cannot wait, because an included file has its own variables.
    pub fn pass_variables(
        &mut self,
        context: &ImportContext<'_>,
        service: &mut DocumentNode,
        scope: &VariableScope,
    ) {
        let Some(DocumentValue::List(items)) =
            find_child_mut(service, "environment").map(|node| &mut node.value)
        else {
            return;
        };
        for item in items {
            let Some((name, value)) = scalar_text(item).and_then(|name| scope.values.get_key_value(name))
            else {
                continue;
            };
            if context.count_bytes(&SourceKey::at_line(item.place.line, name), value.len()).is_some() {
                self.record(item.place, [name.as_str()], scope);
                item.value = text_value(format!("{name}={value}"));
            }
        }
    }

    pub fn read_declarations(
        &mut self,
        context: &ImportContext<'_>,
        document: &DocumentNode,
        scope: &VariableScope,
    ) {
        let sections = ["secrets", "configs"].into_iter().filter_map(|key| find_child(document, key));
        for node in sections.flat_map(list_entries).filter_map(|entry| find_child(&entry.node, "environment"))
        {
            let at = SourceKey::at_line(node.place.line, "environment");
            let value = scalar_text(node).and_then(|name| scope.values.get(name));
            if let Some(value) = value.filter(|value| context.count_bytes(&at, value.len()).is_some()) {
                self.declared_values.insert(node.place, value.clone());
            }
        }
    }

    /// Completes the record from the merged project, and notes the values that cannot be kept out of the service file.
    pub fn finish(&mut self, context: &ImportContext<'_>, root: &DocumentNode, scope: &VariableScope) {
        let services = find_child(root, "services").map(list_entries).unwrap_or_default();
        for service in services.iter().filter(|_| context.host.is_some()) {
            for item in list_items(find_child(&service.node, "env_file")) {
                let at = SourceKey::at_line(item.place.line, "env_file");
                let path = scalar_text(find_child(item, "path").unwrap_or(item));
                self.env_files.extend(path.and_then(|path| context.resolve_path(&at, path)));
            }
            let variables = find_child(&service.node, "environment").map(list_entries).unwrap_or_default();
            for variable in variables.iter().filter(|variable| variable.node.value == DocumentValue::Null) {
                self.record(variable.node.place, [variable.key.as_str()], scope);
            }
        }
        for entry in services.iter().flat_map(|service| list_entries(&service.node)) {
            if entry.key != "environment" && entry.key != "build" {
                self.note_insertions(context, &entry.key, &entry.node);
            }
        }
    }

    fn note_insertions(&self, context: &ImportContext<'_>, key: &str, node: &DocumentNode) {
        for name in self.list_secret_names(node.place) {
            let message = "outside environment, the service file has the values that these variables of an env_file insert";
            context.note_about(SourceKey::at_line(node.place.line, key), message, name);
        }
        match &node.value {
            DocumentValue::List(items) => {
                items.iter().for_each(|item| self.note_insertions(context, key, item));
            }
            DocumentValue::Map(entries) => {
                entries.iter().for_each(|entry| self.note_insertions(context, key, &entry.node));
            }
            DocumentValue::Null | DocumentValue::Scalar { .. } => {}
        }
    }

    /// The variables of an `env_file` that the value at this position contains.
    pub fn list_secret_names(&self, place: TextPosition) -> Vec<&str> {
        let inserted = self.inserted.get(&place).into_iter().flatten();
        inserted.filter(|(_, path)| self.env_files.contains(*path)).map(|(name, _)| name.as_str()).collect()
    }
}
