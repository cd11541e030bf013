//! Values that a node inserts into a container's texts at its start, so that no spec contains them.
//!
//! A service with a configuration `as: values` writes `${NAME}` for a value and `$$` for a dollar sign, in its command,
//! entry point, variables, labels and health check. Whatever shows or stores a spec therefore has only these words.

use std::fmt;

use super::command_words::split_words;
use super::{ConfigUse, HealthProbe, ServiceSpec, Workload};
use crate::env_file::Variables;

/// Begins a command of one word that is split like a Compose file's, once its values are inserted.
pub const SPLIT_MARK: &str = "$split ";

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

/// The places of a container that can have references.
pub(super) struct ContainerTexts<'a> {
    /// The command, the entry point and the health check.
    pub commands: [Option<&'a mut Vec<String>>; 3],
    pub environment: &'a mut Variables,
    pub labels: &'a mut Variables,
}

/// True if the value with this path in a service file can have references.
pub(super) fn takes_references(path: &str) -> bool {
    ["spec.command", "spec.entrypoint", "health.exec.command", "spec.environment.", "spec.labels."]
        .iter()
        .any(|start| path.starts_with(start))
}

impl ServiceSpec {
    /// The configurations with the values of references. A later one takes precedence.
    pub fn list_value_configs(&self) -> impl Iterator<Item = &ConfigUse> {
        self.assets.configs.iter().filter(|config| config.is_inserted)
    }

    pub fn has_inserted_values(&self) -> bool {
        self.list_value_configs().next().is_some()
    }

    pub(super) fn container_texts(&mut self) -> Option<ContainerTexts<'_>> {
        let Workload::Container(container) = &mut self.workload else { return None };
        let check = self.health.check.as_mut().and_then(|check| match &mut check.probe {
            HealthProbe::Exec { command } => Some(command),
            HealthProbe::Http { .. } | HealthProbe::Tcp { .. } | HealthProbe::Grpc { .. } => None,
        });
        Some(ContainerTexts {
            commands: [Some(&mut container.command), Some(&mut container.entrypoint), check],
            environment: &mut container.environment,
            labels: &mut container.labels,
        })
    }

    /// Replaces the references in a node's own copy of a spec. No error contains a value.
    pub fn insert_values(mut self, values: &SecretValues) -> Result<Self, String> {
        let plugins = self.required_plugins().count();
        let Some(texts) = self.container_texts() else { return Ok(self) };
        for command in texts.commands.into_iter().flatten() {
            *command = values.insert_into_command(command)?;
        }
        for text in texts.environment.values_mut().chain(texts.labels.values_mut()) {
            *text = values.insert_into(text)?;
        }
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
