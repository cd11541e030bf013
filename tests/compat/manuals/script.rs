//! Reads script.txt, whose header describes its form.

use std::path::{Path, PathBuf};

#[derive(Clone)]
pub struct ScriptLine {
    pub command: String,
    /// What the command prints sooner or later. A line without this is typed only once.
    pub awaited: Option<String>,
}

/// The folder with the script and its files.
pub fn script_folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/compat/manuals")
}

/// The lines of all sections with this name whose conditions hold.
pub fn read_section(name: &str, conditions: &[&str]) -> Vec<ScriptLine> {
    let script = std::fs::read_to_string(script_folder().join("script.txt")).unwrap();
    let mut lines: Vec<ScriptLine> = Vec::new();
    let mut is_wanted = false;
    for line in script.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        if let Some(header) = line.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
            let mut words = header.split(", ");
            is_wanted = words.next() == Some(name) && words.all(|word| conditions.contains(&word));
        } else if is_wanted {
            match line.strip_prefix("$ ") {
                Some(command) => lines.push(ScriptLine { command: command.to_owned(), awaited: None }),
                None => lines.last_mut().unwrap().awaited = Some(line.to_owned()),
            }
        }
    }
    assert!(!lines.is_empty(), "script.txt has no section {name}");
    lines
}
