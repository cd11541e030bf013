//! Records what a translation asks of its host, and gives the same answers to a later edit.

use std::cell::RefCell;
use std::collections::BTreeSet;

use quorate_cockpit::project_source::{ProjectSource, RecordedFile, RecordedOptions};
use quorate_import::{BuildChoice, HostFile, ImportHost, ImportOptions, Imported, InputFile};
use quorate_model::asset::MAX_CONFIG_BYTES;

/// A translation asks only whether a folder has more than a few hidden files.
const MAX_RECORDED_NAMES: usize = 8;
const NOT_RELEASED: &str = "it is not a part of the release, and the project's folder is not on this machine";

pub(super) struct SourceHost<'a> {
    /// Empty unless a release is edited.
    known: &'a ProjectSource,
    /// Answers the other questions, if the project's files are here.
    files: Option<&'a dyn ImportHost>,
    seen: RefCell<ProjectSource>,
}

/// Keeps what the translation looks at in a mounted file: whether it is empty, and whether it is a script.
fn make_placeholder(bytes: &[u8], mode: u32) -> RecordedFile {
    let text = match bytes {
        [] => "",
        [b'#', b'!', ..] => "#!",
        _ => "-",
    };
    RecordedFile { text: text.to_owned(), mode, is_placeholder: true }
}

fn restore_file(file: &RecordedFile) -> HostFile {
    HostFile { bytes: file.text.clone().into_bytes(), mode: file.mode }
}

impl<'a> SourceHost<'a> {
    pub(super) fn new(known: &'a ProjectSource, files: Option<&'a dyn ImportHost>) -> Self {
        Self { known, files, seen: RefCell::new(known.clone()) }
    }

    pub(super) fn into_source(
        self,
        files: &[InputFile],
        options: &ImportOptions,
        imported: &Imported,
    ) -> ProjectSource {
        let mut source = self.seen.into_inner();
        if source.host.is_empty() {
            source.host = quorate_host::system::name();
        }
        source.compose_files = files.iter().map(|file| file.path.clone()).collect();
        for file in files {
            source.set_text(&file.path, file.text.clone());
        }
        source.variable_files = list_variable_files(&source, options, imported);
        source.shown_variables.clone_from(&imported.shown_variables);
        // An edit builds nothing, so the secrets of builds need not enter the cluster.
        let secrets = Vec::from_iter(imported.builds.iter().flat_map(|build| build.recipe.secrets.values()));
        for (path, read) in &mut source.texts {
            if let Ok(Some(file)) = read
                && !source.variable_files.contains(path)
                && secrets.iter().any(|secret| secret.as_slice() == file.text.as_bytes())
            {
                *file = make_placeholder(file.text.as_bytes(), file.mode);
            }
        }
        let texts = source.texts.values().flatten().flatten();
        let mentions = Vec::from_iter(
            texts.flat_map(|file| file.text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_')),
        );
        let words = BTreeSet::from_iter(mentions.iter().copied());
        let mut variables = options.variables.clone();
        variables.retain(|name, _| {
            words.contains(name.as_str()) || name == "HOME" || name == "PWD" || name.starts_with("COMPOSE_")
        });
        for (name, value) in &mut variables {
            let is_only_for_builds = secrets.iter().any(|secret| secret.as_slice() == value.as_bytes())
                && mentions.iter().filter(|word| **word == name.as_str()).count() == 1
                && !imported.text.contains(value.as_str())
                && !imported
                    .configs
                    .iter()
                    .any(|config| String::from_utf8_lossy(&config.bytes).contains(value.as_str()));
            if is_only_for_builds {
                "-".clone_into(value);
            }
        }
        source.options = RecordedOptions {
            is_folder: options.is_folder,
            start_folder: options.start_folder.clone(),
            is_archive: options.is_archive,
            builds_all: options.builds == BuildChoice::All,
            allows_any_node: options.allows_any_node,
            folders_as_volumes: options.folders_as_volumes,
            node: options.node.clone(),
            profiles: options.profiles.clone(),
            env_files: options.env_files.clone(),
            variables,
        };
        source
    }
}

fn list_variable_files(source: &ProjectSource, options: &ImportOptions, imported: &Imported) -> Vec<String> {
    let uses = imported.services.iter().flat_map(|spec| spec.assets.stored_configs());
    let names = BTreeSet::from_iter(uses.filter(|used| used.path.is_none()).map(|used| used.name.as_str()));
    let of_services = imported.configs.iter().filter(|config| names.contains(config.name.as_str()));
    let defaults = source.texts.keys().filter(|path| path.ends_with("/.env"));
    let mut paths: Vec<String> = Vec::new();
    for path in options.env_files.iter().chain(defaults).chain(of_services.map(|config| &config.path)) {
        if source.find_text(path).is_some() && !source.compose_files.contains(path) && !paths.contains(path) {
            paths.push(path.clone());
        }
    }
    paths
}

impl ImportHost for SourceHost<'_> {
    fn read_file(&self, path: &str, max_bytes: usize) -> Result<Option<HostFile>, String> {
        if let Some(file) = self.known.find_text(path).filter(|file| file.text.len() <= max_bytes) {
            return Ok(Some(restore_file(file)));
        }
        // Only a mount is read with the limit of a configuration.
        let is_mounted = max_bytes <= MAX_CONFIG_BYTES;
        let known = if is_mounted { &self.known.mounted_files } else { &self.known.texts };
        if let Some(read) = known.get(path) {
            return read.clone().map(|file| file.as_ref().map(restore_file));
        }
        let files = self.files.ok_or(NOT_RELEASED)?;
        let read = files.read_file(path, max_bytes);
        let record = |file: &HostFile| match std::str::from_utf8(&file.bytes) {
            Ok(text) if !is_mounted => {
                RecordedFile { text: text.to_owned(), mode: file.mode, is_placeholder: false }
            }
            _ => make_placeholder(&file.bytes, file.mode),
        };
        let recorded = read.as_ref().map(|file| file.as_ref().map(record)).map_err(String::clone);
        let mut seen = self.seen.borrow_mut();
        if files.is_stored(path) {
            seen.stored.insert(path.to_owned());
        }
        let reads = if is_mounted { &mut seen.mounted_files } else { &mut seen.texts };
        reads.insert(path.to_owned(), recorded);
        read
    }

    fn pack_folder(&self, path: &str) -> Result<Option<Vec<u8>>, String> {
        if let Some(packed) = self.known.mounted_folders.get(path) {
            return packed.clone().map(|is_folder| is_folder.then(Vec::new));
        }
        let packed = self.files.ok_or(NOT_RELEASED)?.pack_folder(path);
        let recorded = packed.as_ref().map(Option::is_some).map_err(String::clone);
        self.seen.borrow_mut().mounted_folders.insert(path.to_owned(), recorded);
        packed
    }

    fn is_missing(&self, path: &str) -> bool {
        if let Some(is_missing) = self.known.missing.get(path) {
            return *is_missing;
        }
        let is_missing = self.files.is_some_and(|files| files.is_missing(path));
        self.seen.borrow_mut().missing.insert(path.to_owned(), is_missing);
        is_missing
    }

    fn is_stored(&self, path: &str) -> bool {
        self.known.stored.contains(path) || self.files.is_some_and(|files| files.is_stored(path))
    }

    fn is_same_file(&self, one: &str, other: &str) -> bool {
        self.files.map_or(one == other, |files| files.is_same_file(one, other))
    }

    fn find_real_path(&self, path: &str) -> Option<String> {
        if let Some(real) = self.known.real_paths.get(path) {
            return real.clone();
        }
        let real = self.files?.find_real_path(path);
        self.seen.borrow_mut().real_paths.insert(path.to_owned(), real.clone());
        real
    }

    fn list_names(&self, folder: &str) -> Result<Vec<String>, String> {
        if let Some(listed) = self.known.listings.get(folder) {
            return listed.clone();
        }
        let listed = self.files.ok_or(NOT_RELEASED)?.list_names(folder);
        let recorded = listed.clone().map(|mut names| {
            names.sort();
            names.split_off(names.len().saturating_sub(MAX_RECORDED_NAMES))
        });
        self.seen.borrow_mut().listings.insert(folder.to_owned(), recorded);
        listed
    }

    fn find_home(&self, account: &str) -> Option<String> {
        self.files?.find_home(account)
    }
}
