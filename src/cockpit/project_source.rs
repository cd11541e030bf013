//! What a release of a Compose project was translated from, so that it can be edited on any machine.
//!
//! A deploy stores this as a version of one secret for each project, which only admins may read and write. Of a mounted
//! file it holds only a placeholder, because the cluster has the content as a configuration already.

use std::collections::{BTreeMap, BTreeSet};

use quorate_model::env_file::{EnvSyntax, Variables};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordedFile {
    pub text: String,
    pub mode: u32,
    pub is_placeholder: bool,
}

/// The result of reading each path.
pub type RecordedReads = BTreeMap<String, Result<Option<RecordedFile>, String>>;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ProjectSource {
    pub project: String,
    pub release: u64,
    /// The machine that has the project's folder.
    pub host: String,
    /// The files that the deploy named.
    pub compose_files: Vec<String>,
    /// The files of variables, with `.env` first.
    pub variable_files: Vec<String>,
    pub options: RecordedOptions,
    pub texts: RecordedReads,
    pub mounted_files: RecordedReads,
    /// For each mounted path, true if it is a small folder.
    pub mounted_folders: BTreeMap<String, Result<bool, String>>,
    pub missing: BTreeMap<String, bool>,
    pub real_paths: BTreeMap<String, Option<String>>,
    pub listings: BTreeMap<String, Result<Vec<String>, String>>,
    /// The paths for which the project's stored variables stood in.
    pub stored: BTreeSet<String>,
    /// The variables whose values are part of the services, such as the tag of an image. A rollback restores these.
    pub shown_variables: BTreeSet<String>,
    /// For each configuration, the version that was made from these files; 0 until it is stored.
    pub config_versions: BTreeMap<String, u64>,
    /// Set if the files came from a restricted deploy: the repositories of images that its key may use.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub images_of_key: Option<Vec<String>>,
}

/// The options of the translation that do not come from the cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RecordedOptions {
    pub is_folder: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub start_folder: Option<String>,
    pub is_archive: bool,
    pub builds_all: bool,
    pub allows_any_node: bool,
    pub folders_as_volumes: bool,
    pub node: Option<String>,
    pub profiles: Vec<String>,
    pub env_files: Vec<String>,
    /// The part of the caller's environment that the files may refer to.
    pub variables: Variables,
}

impl ProjectSource {
    pub fn find_text(&self, path: &str) -> Option<&RecordedFile> {
        self.texts.get(path)?.as_ref().ok()?.as_ref().filter(|file| !file.is_placeholder)
    }

    pub fn set_text(&mut self, path: &str, text: String) {
        let mode = self.find_text(path).map_or(0o600, |file| file.mode);
        self.texts.insert(path.to_owned(), Ok(Some(RecordedFile { text, mode, is_placeholder: false })));
    }

    /// True if the content of this path was not recorded.
    pub fn has_placeholder(&self, path: &str) -> bool {
        let is_file = |reads: &RecordedReads| matches!(reads.get(path), Some(Ok(Some(_))));
        self.find_text(path).is_none()
            && (is_file(&self.texts)
                || is_file(&self.mounted_files)
                || self.mounted_folders.get(path) == Some(&Ok(true)))
    }

    /// Names the variables that a new text of this file changes. Their values may be secret.
    pub(crate) fn describe_changed_variables(&self, path: &str, text: &str) -> Option<String> {
        let old = self.find_text(path).filter(|_| self.variable_files.iter().any(|file| file == path))?;
        let before = EnvSyntax::Dotenv.parse(old.text.as_bytes()).ok()?;
        let after = EnvSyntax::Dotenv.parse(text.as_bytes()).ok()?;
        let removed = before.keys().filter(|name| !after.contains_key(*name));
        let mut changes = Vec::from_iter(removed.map(|name| format!("{name} (removed)")));
        changes.extend(after.iter().filter_map(|(name, value)| match before.get(name) {
            Some(old) => (old != value).then(|| format!("{name} (changed)")),
            None => Some(format!("{name} (new)")),
        }));
        let file = path.rsplit('/').next()?;
        (!changes.is_empty()).then(|| format!("{file}: {}", changes.join(", ")))
    }

    /// Returns the source with one file replaced. The stored variables are replaced at every path that they stand in for.
    #[must_use]
    pub fn with_edit(&self, path: &str, text: &str) -> Self {
        let mut edited = self.clone();
        if self.variable_files.iter().any(|file| file == path) {
            // The recorded environment takes precedence over the file, and would cancel the edit.
            let parse = |text: &str| EnvSyntax::Dotenv.parse(text.as_bytes()).unwrap_or_default();
            let before = self.find_text(path).map(|file| parse(&file.text)).unwrap_or_default();
            let after = parse(text);
            edited.options.variables.retain(|name, _| before.get(name) == after.get(name));
        }
        edited.set_text(path, text.to_owned());
        if self.stored.contains(path) {
            self.stored.iter().for_each(|same| edited.set_text(same, text.to_owned()));
        }
        edited
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_edited_variable_is_no_longer_taken_from_the_recorded_environment() {
        let mut source = ProjectSource { variable_files: vec!["/a/.env".to_owned()], ..Default::default() };
        source.set_text("/a/.env", "TAG=1\nMODE=slow\n".to_owned());
        source.options.variables = ["TAG", "MODE"].map(|name| (name.to_owned(), "x".to_owned())).into();
        let edited = source.with_edit("/a/.env", "TAG=1\nMODE=fast\n");
        assert_eq!(Vec::from_iter(edited.options.variables.into_keys()), ["TAG"]);
    }

    #[test]
    fn changed_variables_are_named_without_their_values() {
        let mut source = ProjectSource { variable_files: vec!["/a/.env".to_owned()], ..Default::default() };
        source.set_text("/a/.env", "TAG=1\r\nMODE=slow\r\nOLD=1\r\n".to_owned());
        let line = source.describe_changed_variables("/a/.env", "TAG=1\nMODE=fast\nP=a$b\n");
        assert_eq!(line.unwrap(), ".env: OLD (removed), MODE (changed), P (new)");
    }
}
