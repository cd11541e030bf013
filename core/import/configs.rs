//! Turns the files that a service refers to into stored configurations, so that their contents reach every node and
//! stay out of the service file.

use std::collections::BTreeSet;

use quorate_model::asset::MAX_CONFIG_BYTES;
use quorate_model::document::yaml_text;
use quorate_model::env_file::{EnvSyntax, Variables, is_storable_name, write_assignment};
use quorate_model::spec::SecretValues;

use crate::context::{ImportContext, SourceKey};
use crate::draft::{ServiceDraft, yaml_map};
use crate::input::InputFile;
use crate::names::{file_name, take_free_name};

/// The most variables that a service may have.
pub(crate) const MAX_VARIABLES: usize = 1_024;

/// A file that has to be stored as a configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImportedConfig {
    pub name: String,
    /// The absolute path of the file.
    pub path: String,
    pub bytes: Vec<u8>,
    /// True if it has to be encrypted.
    pub is_secret: bool,
    /// True if the translation wrote the content, so that the file is only where its values come from.
    pub is_generated: bool,
}

impl ImportContext<'_> {
    /// Returns the name of the configuration for a file. Services that use the same file share it.
    pub fn add_config(&self, owner: &str, path: &str, bytes: &[u8], is_secret: bool) -> String {
        self.insert_config(ImportedConfig {
            name: format!("{owner}-{}", file_name(path)),
            path: path.to_owned(),
            bytes: bytes.into(),
            is_secret,
            is_generated: false,
        })
    }

    /// Returns the name of a secret with values that come from the file at `path`.
    pub fn add_generated_secret(&self, name: &str, path: &str, text: &str) -> String {
        self.insert_config(ImportedConfig {
            name: name.to_owned(),
            path: path.to_owned(),
            bytes: text.as_bytes().into(),
            is_secret: true,
            is_generated: true,
        })
    }

    fn insert_config(&self, new: ImportedConfig) -> String {
        let mut configs = self.configs.borrow_mut();
        let stem = take_free_name(&new.name, &mut BTreeSet::new());
        // Two secrets that happen to be equal stay apart, so that a change of one does not rename the other.
        let is_same = |known: &ImportedConfig| {
            known.path == new.path
                && known.is_generated == new.is_generated
                && (!new.is_generated || (known.name.starts_with(&stem) && known.bytes == new.bytes))
        };
        if let Some(known) = configs.iter_mut().find(|known| is_same(known)) {
            known.is_secret |= new.is_secret;
            return known.name.clone();
        }
        let mut taken = configs.iter().map(|config| config.name.clone()).collect();
        let name = take_free_name(&new.name, &mut taken);
        configs.push(ImportedConfig { name: name.clone(), ..new });
        name
    }
}

/// The files of variables that one service uses.
pub(crate) struct VariableFiles<'a> {
    context: &'a ImportContext<'a>,
    /// The variables that the service sets itself, whatever the files say.
    overridden: BTreeSet<String>,
    /// The variables as the other program reads them.
    pub variables: Variables,
}

impl<'a> VariableFiles<'a> {
    pub fn new(context: &'a ImportContext<'a>, overridden: BTreeSet<String>) -> Self {
        Self { context, overridden, variables: Variables::new() }
    }

    /// Adds a file, given the variables that the other program reads from it. It is stored as it is if a node reads the
    /// same from it.
    pub fn add_file(
        &mut self,
        draft: &mut ServiceDraft,
        owner: &str,
        file: &InputFile,
        variables: Variables,
        at: &SourceKey,
    ) {
        let bytes = file.text.as_bytes();
        let own = EnvSyntax::Dotenv.parse(bytes).unwrap_or_default();
        let is_same = own.keys().all(|name| variables.contains_key(name))
            && variables
                .iter()
                .all(|(name, value)| own.get(name) == Some(value) || self.overridden.contains(name));
        if !is_same || bytes.len() > MAX_CONFIG_BYTES {
            return self.add_values(
                draft,
                &format!("{owner}-{}", file_name(&file.path)),
                &file.path,
                variables,
                at,
            );
        }
        if !own.is_empty() {
            pass_as_variables(draft, &self.context.add_config(owner, &file.path, bytes, true));
        }
        self.extend(variables, at);
    }

    /// Stores variables in secrets of their own, which take precedence over the earlier ones.
    pub fn add_values(
        &mut self,
        draft: &mut ServiceDraft,
        name: &str,
        path: &str,
        variables: Variables,
        at: &SourceKey,
    ) {
        for part in &write_parts(self.context, &variables, at) {
            pass_as_variables(draft, &self.context.add_generated_secret(name, path, part));
        }
        self.extend(variables, at);
    }

    fn extend(&mut self, variables: Variables, at: &SourceKey) {
        self.variables.extend(variables);
        if self.variables.len() > MAX_VARIABLES {
            self.context.refuse(at, format!("more than {MAX_VARIABLES} variables are set"), "remove some");
        }
    }
}

fn pass_as_variables(draft: &mut ServiceDraft, config: &str) {
    draft.push("configs", yaml_map([("name", yaml_text(config)), ("as", yaml_text("env"))]), draft.origin());
}

/// Writes variables as files that each fit into a configuration.
fn write_parts(context: &ImportContext<'_>, variables: &Variables, at: &SourceKey) -> Vec<String> {
    let mut parts: Vec<String> = Vec::new();
    for (variable, value) in variables {
        let line = write_assignment(variable, value);
        if line.len() > MAX_CONFIG_BYTES || line.contains('\0') || !is_storable_name(variable) {
            let message =
                format!("{variable} has an unusual name, a zero byte, or more than {MAX_CONFIG_BYTES} bytes");
            context.refuse(at, message, "pass the value in a file");
            return Vec::new();
        }
        match parts.last_mut().filter(|part| part.len() + line.len() <= MAX_CONFIG_BYTES) {
            Some(part) => part.push_str(&line),
            None => parts.push(line),
        }
    }
    parts
}

/// Stores the values of a service's references, which come from the file at `path`.
pub(crate) fn store_inserted_values(
    context: &ImportContext<'_>,
    draft: &mut ServiceDraft,
    name: &str,
    path: &str,
    values: &SecretValues,
) {
    for part in write_parts(context, values.expose(), &draft.origin()) {
        let config = yaml_text(context.add_generated_secret(name, path, &part));
        draft.push("configs", yaml_map([("name", config), ("as", yaml_text("values"))]), draft.origin());
    }
}
