//! Remembers where the variables of a project came from, because a value is secret if it came from a file. Before
//! level 16, and in a printed file, that holds only for a file which a service names under `env_file`.

use std::collections::{BTreeMap, BTreeSet};

use quorate_model::document::{DocumentNode, DocumentValue, Field, TextPosition};
use quorate_model::env_file::Variables;
use quorate_model::spec::{
    SecretValues, USER_PATH, escape_references, may_refer_to_setting, write_reference,
};

use super::extension_keys::EXTENSION;
use super::merge::{find_child, find_child_mut, list_entries, list_items, scalar_text, text_value};
use super::variables::{list_references, reduce_references};
use crate::context::{ImportContext, SourceKey};

/// The variables of the project, or of an included file.
#[derive(Clone, Default)]
pub(super) struct VariableScope {
    pub values: Variables,
    /// The path of the file that sets each variable, unless the caller's environment does.
    pub files: BTreeMap<String, String>,
}

/// A value as the file writes it. Only the variables that come from files are still references.
pub(super) struct WrittenText {
    pub text: String,
    pub values: SecretValues,
}

/// The keys whose values stay secret: those that the node only hands to the engine, and the content of a config.
fn is_kept_secret(path: &[&str]) -> bool {
    matches!(
        path,
        ["services", _, "environment" | "labels" | "command" | "entrypoint" | "working_dir"]
            | ["services", _, "healthcheck", "test"]
            | ["configs" | "secrets", _, "content"]
    )
}

/// True if the value of this node stays secret. Of a build, that is its output; the image is not ours to change.
fn keeps_value_secret(path: &[&str], node: &DocumentNode) -> bool {
    match path {
        ["services", _, "user"] => {
            scalar_text(node).is_some_and(|user| may_refer_to_setting(USER_PATH, user))
        }
        ["services", _, "build", "args" | "labels" | "dockerfile_inline", ..] => true,
        _ => (0..=path.len()).any(|end| is_kept_secret(&path[..end])),
    }
}

/// Says that a key shows the values of its variables, and what to do instead if a password is likely there.
fn describe_shown_key(path: &[&str]) -> String {
    let inner = if let ["services", _, inner @ ..] = path { inner } else { path };
    let advice = match inner {
        [EXTENSION, "snapshot", ..] => " (let its shell read a password from the container's environment)",
        [EXTENSION, "caddy"] => " (for a password of visitors, use basic_auth)",
        _ => "",
    };
    let key = inner[..inner.len().min(if inner.first() == Some(&EXTENSION) { 2 } else { 1 })].join(".");
    format!("the cluster has to read {key}{advice}, so the values of these variables are not kept secret")
}

/// The keys in which nobody expects a value to stay secret.
fn is_plainly_shown(path: &[&str]) -> bool {
    matches!(
        path,
        ["name"]
            | ["services", _, "image" | "ports" | "expose" | "build", ..]
            | ["services", _, EXTENSION, "host" | "port"]
            | [EXTENSION, "host" | "port"]
    )
}

#[derive(Default)]
pub(super) struct VariableSources {
    /// The values that a file of variables has put something into.
    written: BTreeMap<TextPosition, WrittenText>,
    /// For each value with references: the variables that it takes from files, and those files.
    inserted: BTreeMap<TextPosition, BTreeMap<String, String>>,
    /// The files that a service names under `env_file`.
    env_files: BTreeSet<String>,
    /// The content of each secret and config that is declared with `environment`, by the position of that key.
    pub declared_values: BTreeMap<TextPosition, String>,
}

impl VariableSources {
    /// `text` must have been expanded without an error.
    pub fn record(
        &mut self,
        context: &ImportContext<'_>,
        place: TextPosition,
        text: &str,
        scope: &VariableScope,
    ) {
        for (name, path) in list_references(text).filter_map(|name| scope.files.get_key_value(name)) {
            self.inserted.entry(place).or_default().insert(name.clone(), path.clone());
        }
        let mut values = SecretValues::default();
        let text = reduce_references(text, &scope.values, &mut |name, value| {
            if !scope.files.contains_key(name) {
                return escape_references(value);
            }
            values.extend([(name.to_owned(), value.to_owned())]);
            write_reference(name)
        });
        self.record_values(context, place, WrittenText { text, values });
    }

    /// Records a variable that `environment` passes on by its name.
    fn record_name(
        &mut self,
        context: &ImportContext<'_>,
        place: TextPosition,
        name: &str,
        scope: &VariableScope,
    ) {
        let (Some(path), Some(value)) = (scope.files.get(name), scope.values.get(name)) else { return };
        self.inserted.entry(place).or_default().insert(name.to_owned(), path.clone());
        let mut values = SecretValues::default();
        values.extend([(name.to_owned(), value.clone())]);
        self.record_values(context, place, WrittenText { text: write_reference(name), values });
    }

    fn record_values(&mut self, context: &ImportContext<'_>, place: TextPosition, written: WrittenText) {
        if !written.values.is_empty() {
            context
                .secret_lines
                .borrow_mut()
                .entry(place.line)
                .or_default()
                .extend(written.values.expose().clone());
            self.written.insert(place, written);
        }
    }

    pub fn find_written(&self, place: TextPosition) -> Option<&WrittenText> {
        self.written.get(&place)
    }

    /// The values that files of variables have put into a field and all that it contains.
    pub fn collect_values(&self, field: &Field<'_>, values: &mut SecretValues) {
        values.extend(
            self.find_written(field.position()).into_iter().flat_map(|it| it.values.expose().clone()),
        );
        let items =
            if field.is_list() { field.parse_list(usize::MAX).unwrap_or_default() } else { Vec::new() };
        for inner in items.into_iter().chain(field.entries().into_iter().map(|(_, inner)| inner)) {
            self.collect_values(&inner, values);
        }
    }

    /// The files whose variables the value at this position refers to.
    pub fn list_files(&self, place: TextPosition) -> impl Iterator<Item = &str> {
        self.inserted.get(&place).into_iter().flat_map(|files| files.values().map(String::as_str))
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
                self.record_name(context, item.place, name, scope);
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
            let arguments = find_child(&service.node, "build").and_then(|build| find_child(build, "args"));
            let variables = find_child(&service.node, "environment").into_iter().chain(arguments);
            for variable in variables.flat_map(list_entries).filter(|it| it.node.value == DocumentValue::Null)
            {
                self.record_name(context, variable.node.place, &variable.key, scope);
            }
        }
        self.note_shown_values(context, &[], root);
    }

    fn note_shown_values(&self, context: &ImportContext<'_>, path: &[&str], node: &DocumentNode) {
        let key = path.last().copied().unwrap_or_default();
        let is_ignored = path.len() != 2 && key.starts_with("x-") && key != EXTENSION;
        if is_ignored {
            return;
        }
        let at = SourceKey::at_line(node.place.line, key);
        if !keeps_value_secret(path, node)
            && let Some(written) = self.find_written(node.place)
        {
            let names = written.values.expose().keys();
            context.shown_variables.borrow_mut().extend(names.clone().cloned());
            for name in names.filter(|_| context.options.has_inserted_values() && !is_plainly_shown(path)) {
                context.note_about(&at, describe_shown_key(path), name);
            }
        }
        if let ["services", _, key, ..] = path
            && !context.options.has_inserted_values()
            && !["environment", "build"].contains(key)
        {
            for name in self.list_secret_names(node.place) {
                let message = "outside environment, the service file has the values that these variables of an env_file insert";
                context.note_about(SourceKey::at_line(node.place.line, key), message, name);
            }
        }
        match &node.value {
            DocumentValue::List(items) => {
                items.iter().for_each(|item| self.note_shown_values(context, path, item));
            }
            DocumentValue::Map(entries) => {
                for entry in entries {
                    self.note_shown_values(context, &[path, &[entry.key.as_str()]].concat(), &entry.node);
                }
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
