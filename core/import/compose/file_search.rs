//! Finds the files that Compose reads in a folder when none is named.

use super::load::read_start_variables;
use super::settings::list_chosen_files;
use crate::context::ImportContext;
use crate::input::{ImportHost, ImportOptions};
use crate::names::{file_name, join_path, parent_folder};

/// Compose takes the first name of each list that exists, so the two files need not have the same stem or ending.
const MAIN_NAMES: [&str; 4] = ["compose.yaml", "compose.yml", "docker-compose.yml", "docker-compose.yaml"];
const OVERRIDE_NAMES: [&str; 4] = [
    "compose.override.yml",
    "compose.override.yaml",
    "docker-compose.override.yml",
    "docker-compose.override.yaml",
];

/// The files of a folder, by their absolute paths.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FoundFiles {
    /// The variable `COMPOSE_FILE` lists them.
    Listed(Vec<String>),
    ByName {
        main: String,
        overriding: Option<String>,
        /// Each file that has a usual name too, with the file that Compose prefers to it.
        passed_over: Vec<(String, String)>,
    },
}

impl FoundFiles {
    pub fn list_paths(&self) -> Vec<String> {
        match self {
            Self::Listed(paths) => paths.clone(),
            Self::ByName { main, overriding, .. } => [main].into_iter().chain(overriding).cloned().collect(),
        }
    }
}

fn list_existing(folder: &str, names: [&str; 4], host: &dyn ImportHost) -> Vec<String> {
    names.iter().map(|name| join_path(folder, name)).filter(|path| host.is_present(path)).collect()
}

/// Returns `None` if the folder holds no project. A mistake in `.env`, or a listed file that is missing, is left to the
/// translation, which names the line.
pub fn find_compose_files(
    folder: &str,
    options: &ImportOptions,
    host: &dyn ImportHost,
) -> Option<FoundFiles> {
    let mains = list_existing(folder, MAIN_NAMES, host);
    let variables = read_start_variables(&ImportContext::new(options, Some(host)), folder).values;
    let names = list_chosen_files(&variables).unwrap_or_default();
    // A variable that a shell has exported for another project must not turn every folder into that project.
    let own = names.into_iter().filter(|name| !mains.is_empty() || !name.starts_with('/'));
    let listed = Vec::from_iter(own.map(|name| join_path(folder, name)).filter(|path| host.is_present(path)));
    if !listed.is_empty() {
        return Some(FoundFiles::Listed(listed));
    }
    let overrides = list_existing(folder, OVERRIDE_NAMES, host);
    let groups = [&mains, &overrides].into_iter().filter_map(|paths| paths.split_first());
    let passed_over = groups.flat_map(|(first, rest)| rest.iter().map(|path| (path.clone(), first.clone())));
    Some(FoundFiles::ByName {
        main: mains.first()?.clone(),
        overriding: overrides.first().cloned(),
        passed_over: passed_over.collect(),
    })
}

/// The file that Compose would merge into this one, if it had found this one by itself.
pub fn find_override_file(main: &str, host: &dyn ImportHost) -> Option<String> {
    MAIN_NAMES.contains(&file_name(main)).then_some(())?;
    list_existing(parent_folder(main), OVERRIDE_NAMES, host).into_iter().next()
}
