//! Values that a node inserts into a container's texts at its start, so that no spec contains them.
//!
//! A service with a configuration `as: values` or with `uses_database` writes `${NAME}` for a value and `$$` for a dollar
//! sign, in its command, entry point, variables, labels, health check, user and working directory. Whatever shows or
//! stores a spec therefore has only these words.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::command_words::split_words;
use super::field_values::{check_user, normalize_absolute_path};
use super::{ConfigUse, HealthProbe, ServiceSpec, Workload};
use crate::env_file::{Variables, is_storable_name};

/// Begins a command of one word that is split like a Compose file's, once its values are inserted.
pub const SPLIT_MARK: &str = "$split ";
/// A text of this length is unlikely to be part of another by chance.
pub const TELLING_CHARS: usize = 8;

/// Secret values by name. The type has no `Display`, and its `Debug` has only the names.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct SecretValues(Variables);

impl fmt::Debug for SecretValues {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.0.keys()).finish()
    }
}

impl Extend<(String, String)> for SecretValues {
    fn extend<T: IntoIterator<Item = (String, String)>>(&mut self, values: T) {
        self.0.extend(values);
    }
}

/// Writes a text so that nothing is inserted into it.
pub fn escape_references(text: &str) -> String {
    text.replace('$', "$$")
}

pub fn write_reference(name: &str) -> String {
    format!("${{{name}}}")
}

/// Returns the literal parts of a text, and the names of the references between them.
pub(super) fn split_references(mut text: &str) -> (Vec<String>, Vec<&str>) {
    let mut parts = Vec::new();
    let mut names = Vec::new();
    let mut part = String::new();
    while let Some((before, after)) = text.split_once('$') {
        part.push_str(before);
        if let Some((name, rest)) = after.strip_prefix('{').and_then(|inner| inner.split_once('}')) {
            parts.push(std::mem::take(&mut part));
            names.push(name);
            text = rest;
        } else {
            part.push('$');
            text = after.strip_prefix('$').unwrap_or(after);
        }
    }
    parts.push(part + text);
    (parts, names)
}

pub fn has_references(text: &str) -> bool {
    !split_references(text).1.is_empty()
}

impl SecretValues {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// For the code that encrypts the values, or removes them from a text.
    pub fn expose(&self) -> &Variables {
        &self.0
    }

    /// Keeps a whole text secret under a name made of `key`, and returns the reference to it.
    pub fn add_whole_text(&mut self, key: &str, text: &str) -> String {
        let stem = if is_storable_name(key) { key } else { "text" };
        let mut name = format!("{stem}.value");
        while self.0.contains_key(&name) {
            name.push_str(".next");
        }
        self.0.insert(name.clone(), text.to_owned());
        write_reference(&name)
    }

    /// Replaces each value of at least `least` bytes by its reference, also where the text has only its beginning.
    pub fn hide_in(&self, text: &mut String, least: usize) {
        let mut values = Vec::from_iter(self.0.iter().filter(|(_, value)| value.len() >= least.max(1)));
        // A value may begin with a shorter one.
        values.sort_by_key(|(_, value)| std::cmp::Reverse(value.len()));
        for (name, value) in &values {
            *text = text.replace(value.as_str(), &write_reference(name));
        }
        for (name, value) in values {
            let Some((end, _)) = value.char_indices().nth(TELLING_CHARS) else { continue };
            let reference = write_reference(name);
            let mut from = 0;
            while let Some(start) = text[from..].find(&value[..end]).map(|at| from + at) {
                let same = text[start..].chars().zip(value.chars()).take_while(|(one, other)| one == other);
                let length: usize = same.map(|(c, _)| c.len_utf8()).sum();
                text.replace_range(start..start + length, &reference);
                from = start + reference.len();
            }
        }
    }

    /// The error names the reference that has no value.
    pub fn insert_into(&self, text: &str) -> Result<String, String> {
        let (parts, names) = split_references(text);
        let mut filled = String::new();
        for (at, part) in parts.iter().enumerate() {
            filled.push_str(part);
            if let Some(name) = names.get(at) {
                let missing = || format!("{} has no value; deploy the project again", write_reference(name));
                filled.push_str(self.0.get(*name).ok_or_else(missing)?);
            }
        }
        Ok(filled)
    }

    pub fn insert_into_command(&self, words: &[String]) -> Result<Vec<String>, String> {
        if let [only] = words
            && let Some(line) = only.strip_prefix(SPLIT_MARK)
        {
            return Ok(split_words(&self.insert_into(line)?)?.0);
        }
        words.iter().map(|word| self.insert_into(word)).collect()
    }
}

/// The texts of a container that can have references. State stores this type.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerTexts {
    /// In the order of [`COMMAND_PATHS`].
    pub(super) commands: [Vec<String>; 3],
    pub(super) environment: Variables,
    pub(super) labels: Variables,
    /// By their paths in a service file.
    pub(super) settings: Variables,
}

pub(super) const COMMAND_PATHS: [&str; 3] = ["spec.command", "spec.entrypoint", "health.exec.command"];
pub const USER_PATH: &str = "spec.user";
pub const WORKING_DIR_PATH: &str = "spec.working_dir";

/// True if this value of a setting may become a reference. A value that the parser refuses has to reach the parser. The
/// rules for operators judge the numbers of an account, and those have to go back together with the files that they own.
pub fn may_refer_to_setting(path: &str, value: &str) -> bool {
    match path {
        USER_PATH => check_user(value).is_ok() && !value.chars().all(|c| c.is_ascii_digit() || c == ':'),
        _ => normalize_absolute_path(value).is_ok(),
    }
}

impl ContainerTexts {
    /// The texts that a container gets. No error contains a value.
    pub(super) fn insert_values(mut self, values: &SecretValues) -> Result<Self, String> {
        for command in &mut self.commands {
            *command = values.insert_into_command(command)?;
        }
        for texts in [&mut self.environment, &mut self.labels, &mut self.settings] {
            for text in texts.values_mut() {
                *text = values.insert_into(text)?;
            }
        }
        // As in Compose, an empty value means the image's own.
        self.settings.retain(|_, text| !text.is_empty());
        for (path, text) in &mut self.settings {
            let checked = if path == USER_PATH { check_user(text) } else { normalize_absolute_path(text) };
            *text =
                checked.map_err(|_| format!("{path}: its variables give no valid value; set them again"))?;
        }
        Ok(self)
    }

    /// The paths of the texts that both have, and that differ.
    pub fn list_changed_paths(&self, other: &Self) -> Vec<String> {
        let commands = COMMAND_PATHS.into_iter().zip(self.commands.iter().zip(&other.commands));
        let changed =
            commands.filter(|(_, (own, other))| own != other && !own.is_empty() && !other.is_empty());
        let mut paths = Vec::from_iter(changed.map(|(path, _)| path.to_owned()));
        for (prefix, own, other) in [
            ("spec.environment.", &self.environment, &other.environment),
            ("spec.labels.", &self.labels, &other.labels),
            ("", &self.settings, &other.settings),
        ] {
            let changed = own.iter().filter(|(name, text)| other.get(*name).is_some_and(|it| it != *text));
            paths.extend(changed.map(|(name, _)| format!("{prefix}{name}")));
        }
        paths
    }
}

/// True if the value with this path in a service file can have references.
pub(super) fn takes_references(path: &str) -> bool {
    let others = ["spec.environment.", "spec.labels.", USER_PATH, WORKING_DIR_PATH];
    COMMAND_PATHS.iter().chain(&others).any(|start| path.starts_with(start))
}

impl ServiceSpec {
    /// The configurations with the values of references. A later one takes precedence.
    pub fn list_value_configs(&self) -> impl Iterator<Item = &ConfigUse> {
        self.assets.configs.iter().filter(|config| config.is_inserted)
    }

    pub fn has_inserted_values(&self) -> bool {
        self.uses_database.is_some() || self.list_value_configs().next().is_some()
    }

    /// Empty unless the service is a container.
    pub fn read_texts(&self) -> ContainerTexts {
        let Workload::Container(container) = &self.workload else { return ContainerTexts::default() };
        let check = match self.health.check.as_ref().map(|check| &check.probe) {
            Some(HealthProbe::Exec { command }) => command.clone(),
            _ => Vec::new(),
        };
        let settings = [(USER_PATH, &container.user), (WORKING_DIR_PATH, &container.working_dir)];
        ContainerTexts {
            commands: [container.command.clone(), container.entrypoint.clone(), check],
            environment: container.environment.clone(),
            labels: container.labels.clone(),
            settings: settings
                .into_iter()
                .filter_map(|(path, text)| Some((path.to_owned(), text.clone()?)))
                .collect(),
        }
    }

    pub fn set_texts(&mut self, texts: ContainerTexts) {
        let Workload::Container(container) = &mut self.workload else { return };
        let ContainerTexts { commands: [command, entrypoint, check], environment, labels, mut settings } =
            texts;
        container.command = command;
        container.entrypoint = entrypoint;
        container.environment = environment;
        container.labels = labels;
        container.user = settings.remove(USER_PATH);
        container.working_dir = settings.remove(WORKING_DIR_PATH);
        if let Some(HealthProbe::Exec { command }) = self.health.check.as_mut().map(|check| &mut check.probe)
        {
            *command = check;
        }
    }

    /// Replaces the references in a node's own copy of a spec. No error contains a value.
    pub fn insert_values(mut self, values: &SecretValues) -> Result<Self, String> {
        let plugins = self.required_plugins().count();
        self.refer_to_database();
        self.set_texts(self.read_texts().insert_values(values)?);
        // A plugin runs on the host, and the rules for deploys have judged only the spec's own words.
        if self.required_plugins().count() > plugins {
            return Err("a variable cannot name the plugin of a health check".to_owned());
        }
        Ok(self)
    }
}

#[cfg(test)]
mod tests {
    use super::super::diff_services;
    use super::super::tests::one;
    use super::*;

    fn container(keys: &str) -> ServiceSpec {
        one(&format!("name: web\nexecutor: docker\n{keys}"))
    }

    fn insert(keys: &str) -> Result<ServiceSpec, String> {
        let mut values = SecretValues::default();
        let pairs = [("A", "a$${B}"), ("B", "x 'y z'"), ("C", "plugin:probe")];
        values.extend(pairs.map(|(name, value)| (name.to_owned(), value.to_owned())));
        assert_eq!(format!("{values:?}"), r#"{"A", "B", "C"}"#);
        container(keys).insert_values(&values)
    }

    #[test]
    fn values_are_inserted_once_and_split_only_on_request() {
        let written = "spec: {image: a, command: ['${B}', '$${A}'], entrypoint: ['$split run ${B}'], \
                       environment: {K: '<${A}>'}, labels: {k: '$$${B}'}}\nhealth: {exec: {command: [a, '${B}']}}";
        let filled = r#"spec: {image: a, command: ["x 'y z'", '${A}'], entrypoint: [run, x, y z],
                       environment: {K: '<a$${B}>'}, labels: {k: "$x 'y z'"}}
health: {exec: {command: [a, "x 'y z'"]}}"#;
        assert_eq!(insert(written), Ok(container(filled)));
    }

    #[test]
    fn a_missing_value_and_a_value_that_names_a_plugin_fail_the_start() {
        assert!(insert("spec: {image: a, command: ['${D}']}").unwrap_err().contains("${D}"));
        assert!(insert("spec: {image: a}\nhealth: {exec: {command: ['${C}']}}").is_err());
    }

    #[test]
    fn a_setting_has_references_only_beside_values_and_its_error_quotes_none() {
        let values = "configs: [{name: v, as: values}]";
        for key in ["user", "working_dir"] {
            let keys = format!("spec: {{image: a, {key}: '${{B}}'}}");
            let error = insert(&format!("{keys}\n{values}")).unwrap_err();
            assert!(error.contains(key) && !error.contains("y z"), "{error}");
            let plain = format!("name: web\nexecutor: docker\n{keys}");
            assert!(super::super::parse_service(&plain, &Default::default()).is_err());
        }
    }

    #[test]
    fn a_text_loses_whole_values_and_their_beginnings() {
        let mut values = SecretValues::default();
        let pairs = [("A", "hush-hush-one"), ("B", "hush-hush-other"), ("C", "on")];
        values.extend(pairs.map(|(name, value)| (name.to_owned(), value.to_owned())));
        let mut text = "hush-hush-one hush-hush-other hush-hush-oth... on".to_owned();
        values.hide_in(&mut text, 4);
        assert_eq!(text, "${A} ${B} ${B}... on");
    }

    #[test]
    fn a_difference_hides_the_text_that_a_reference_has_replaced() {
        let plain =
            container("spec: {image: a, command: [a, hush], environment: {K: hush, GONE: hush, N: one}}");
        let referring = container(
            "spec: {image: a, command: [a, '${K}'], environment: {K: '${K}', N: two}}\nconfigs: [{name: v, as: values}]",
        );
        for changes in [diff_services(&plain, &referring), diff_services(&referring, &plain)] {
            let text = format!("{changes:?}");
            assert!(text.contains("${K}") && text.contains("one") && !text.contains("hush"), "{text}");
        }
    }
}
