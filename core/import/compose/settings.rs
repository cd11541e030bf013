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

fn find_setting<'a>(variables: &'a Variables, name: &str) -> Option<&'a str> {
    variables.get(name).map(String::as_str).filter(|text| !text.is_empty())
}

/// The paths in `COMPOSE_FILE`, as they are written.
pub(super) fn list_chosen_files(variables: &Variables) -> Option<Vec<&str>> {
    let separator = find_setting(variables, "COMPOSE_PATH_SEPARATOR").unwrap_or(":");
    Some(find_setting(variables, "COMPOSE_FILE")?.split_terminator(separator).collect())
}

/// Returns the files that Compose would read in place of these.
pub(super) fn choose_files(
    context: &ImportContext<'_>,
    files: &[InputFile],
    folder: &str,
    variables: &Variables,
) -> Vec<InputFile> {
    let locate = |name: &str| {
        let line = context.setting_lines.borrow().get(name).copied();
        match line.filter(|_| !context.options.variables.contains_key(name)) {
            Some(line) => SourceKey::at_line(line, name),
            None => SourceKey::at_line(1, &format!("{name} in the environment")),
        }
    };
    let is_on = |name: &str| {
        find_setting(variables, name).is_some_and(|text| text.starts_with(['1', 't', 'T', 'y', 'Y']))
    };
    for (name, remedy) in REFUSED.iter().filter(|(name, _)| is_on(name)) {
        context.refuse(locate(name), "this variable is not supported", *remedy);
    }
    if is_on("COMPOSE_REMOVE_ORPHANS") {
        context.note(locate("COMPOSE_REMOVE_ORPHANS"), "this variable deletes nothing here; use --prune");
    }
    let Some(listed) = list_chosen_files(variables) else { return files.to_vec() };
    let at = locate("COMPOSE_FILE");
    if context.options.is_folder {
        return listed
            .iter()
            .filter_map(|path| context.read_text(&at, &join_path(folder, path), true))
            .collect();
    }
    // Without one of its files, a different project would be deployed.
    if let Some(unread) =
        listed.iter().find(|path| files.iter().all(|file| file_name(&file.path) != file_name(path)))
    {
        let remedy = if context.options.is_archive {
            "name none or all of its files, or remove the variable"
        } else {
            "name the folder or all of its files, or run the command with an empty COMPOSE_FILE"
        };
        context.refuse(at, format!("it also lists {unread}"), remedy);
    }
    files.to_vec()
}
