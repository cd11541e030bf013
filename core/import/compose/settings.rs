//! The `COMPOSE_*` variables, by which Compose's environment or a project's `.env` chooses what is deployed.

use quorate_model::env_file::Variables;

use crate::context::{ImportContext, SourceKey};
use crate::input::InputFile;
use crate::names::{file_name, join_path};

/// The variables that would change the project if they were true, with what to do instead. The others that Compose
/// knows are honoured where they apply, or concern only its output, its builds and Windows.
const REFUSED: [(&str, &str); 1] = [(
    "COMPOSE_COMPATIBILITY",
    "remove it; containers find one another by their services' names, not by project_db_1",
)];

/// Returns the files that Compose would read in place of these.
pub(super) fn choose_files(
    context: &ImportContext<'_>,
    files: &[InputFile],
    folder: &str,
    variables: &Variables,
) -> Vec<InputFile> {
    let at = SourceKey::at_line(1, "");
    let find = |name: &str| variables.get(name).map(String::as_str).filter(|text| !text.is_empty());
    let is_on = |name: &str| find(name).is_some_and(|text| text.starts_with(['1', 't', 'T', 'y', 'Y']));
    for (name, remedy) in REFUSED.iter().filter(|(name, _)| is_on(name)) {
        context.refuse(&at, format!("{name} is not supported"), *remedy);
    }
    if is_on("COMPOSE_REMOVE_ORPHANS") {
        context.note(&at, "COMPOSE_REMOVE_ORPHANS deletes nothing here; use --prune");
    }
    let Some(list) = find("COMPOSE_FILE") else { return files.to_vec() };
    let mut listed = list.split_terminator(find("COMPOSE_PATH_SEPARATOR").unwrap_or(":"));
    if context.options.is_folder {
        return listed.filter_map(|path| context.read_text(&at, &join_path(folder, path), true)).collect();
    }
    // Without one of its files, a different project would be deployed.
    if let Some(unread) =
        listed.find(|path| files.iter().all(|file| file_name(&file.path) != file_name(path)))
    {
        let remedy = "name the folder or all of its files, or run the command with an empty COMPOSE_FILE";
        context.refuse(at, format!("COMPOSE_FILE also lists {unread}"), remedy);
    }
    files.to_vec()
}
