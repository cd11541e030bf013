//! Notes about a file with a password that will probably not work as its author expects. No note contains a value.

use quorate_model::data_backup::{OPTIONAL_VARIABLES, PASSWORD, S3_KEYS};
use quorate_model::env_file::Variables;

/// Notes about the file of a single password, or about the secret for backups.
pub(super) fn list_notes(text: &str, variables: &Variables) -> Vec<String> {
    let mut notes = Vec::new();
    let lines: Vec<&str> = text.lines().filter(|line| !line.is_empty()).collect();
    if matches!(lines[..], [line] if line != line.trim()) && !variables.contains_key(PASSWORD) {
        notes.push("its line begins or ends with a space, which would be part of a password".to_owned());
    }
    let Some(password) = variables.get(PASSWORD) else { return notes };
    let is_used =
        |name: &&str| *name == PASSWORD || S3_KEYS.contains(name) || OPTIONAL_VARIABLES.contains(name);
    let ignored: Vec<&str> = variables.keys().map(String::as_str).filter(|name| !is_used(name)).collect();
    if !ignored.is_empty() {
        notes.push(format!(
            "backups ignore {}; besides the password and the keys, restic gets only {}",
            ignored.join(", "),
            OPTIONAL_VARIABLES.join(", ")
        ));
    }
    if !is_same_in_shell(text, password) {
        notes.push(format!(
            "a shell may read another {PASSWORD} from this file, and plain restic would then not open the backups; \
             write the password in single quotes, and save the file with Unix line endings"
        ));
    }
    notes
}

fn is_same_in_shell(text: &str, password: &str) -> bool {
    let lines = text.rsplit('\n').map(|line| line.trim_start().trim_start_matches("export "));
    let mut values = lines.filter_map(|line| line.strip_prefix(PASSWORD)?.strip_prefix('='));
    let Some(written) = values.next() else { return false };
    [("'", "'"), ("\"", "\"\\$`"), ("", "'\"\\$`&;|<>()~ \t")].iter().any(|(quote, special)| {
        let rest = written.strip_prefix(&format!("{quote}{password}{quote}"));
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(' '))
            && !password.contains(|c| special.contains(c))
    })
}

#[cfg(test)]
mod tests {
    use quorate_model::env_file::EnvSyntax;

    #[test]
    fn only_files_that_would_surprise_get_a_note() {
        for (text, wanted) in [
            ("hunter2\r\n", None),
            ("hunter2 \n", Some("ends with a space")),
            ("RESTIC_PASSWORD='hunter2 $&'\nAWS_DEFAULT_REGION=eu\n", None),
            ("export RESTIC_PASSWORD=hunter2 # old\n", None),
            ("RESTIC_PASSWORD=hunter2\nAWS_REGION=eu\n", Some("ignore AWS_REGION;")),
            ("RESTIC_PASSWORD='hunter2'\r\n", Some("a shell")),
            ("RESTIC_PASSWORD=hunter2\\x\n", Some("a shell")),
        ] {
            let variables = EnvSyntax::Dotenv.parse(text.as_bytes()).unwrap_or_default();
            let notes = super::list_notes(text, &variables).concat();
            assert!(wanted.map_or(notes.is_empty(), |words| notes.contains(words)), "{text:?}: {notes}");
            assert!(!notes.contains("hunter2"));
        }
    }
}
