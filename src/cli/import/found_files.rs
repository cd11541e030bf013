//! Names the files that a command reads although its user has not named them, and those that it passes over.

use quorate_import::{FoundFiles, ImportHost, InputFile, find_override_file};

use super::shorten_path;

/// The option that reads only this file, quoted for a shell.
pub(super) fn write_file_option(path: &str) -> String {
    if path.chars().all(|c| c.is_ascii_alphanumeric() || "./_-".contains(c)) {
        format!("--file {path}")
    } else {
        format!("--file '{}'", path.replace('\'', r"'\''"))
    }
}

pub(super) fn note_found_files(found: &FoundFiles, is_archive: bool) -> Vec<String> {
    match found {
        FoundFiles::Listed(paths) => {
            let names = Vec::from_iter(paths.iter().map(|path| shorten_path(path))).join(", ");
            vec![format!("the variable COMPOSE_FILE chooses {names}; to leave a file out, remove it there")]
        }
        FoundFiles::ByName { main, overriding, passed_over } => {
            let main = shorten_path(main);
            let remedy = if is_archive {
                format!("add {}, or mark it export-ignore in .gitattributes", write_file_option(&main))
            } else {
                format!("name {main} instead of the folder")
            };
            let merged = overriding.iter().map(|path| {
                format!(
                    "as in Compose, {} is merged into {main}; to leave it out, {remedy}",
                    shorten_path(path)
                )
            });
            let unread = passed_over.iter().map(|(path, preferred)| {
                format!(
                    "{} is not read, because Compose prefers {}",
                    shorten_path(path),
                    shorten_path(preferred)
                )
            });
            merged.chain(unread).collect()
        }
    }
}

/// For a file that was named alone.
pub(super) fn note_unread_override(files: &[InputFile], host: &dyn ImportHost) -> Option<String> {
    let [only] = files else { return None };
    let unread = shorten_path(&find_override_file(&only.path, host)?);
    Some(format!("{unread} is not read; to apply it, name both files or their folder"))
}
