//! The files of the project, and the rules on their form: every Rust file says what it is for, and none
//! grows past 600 lines.

use std::fs;
use std::path::{Path, PathBuf};

use crate::paths::code_of;

/// The folder of the workspace.
pub fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).unwrap().to_owned()
}

/// A file of the project: its path from the root, and its text.
pub struct Source {
    pub path: String,
    pub text: String,
}

impl Source {
    pub fn is_test(&self) -> bool {
        self.path.contains("tests/") || self.path.ends_with("tests.rs")
    }
}

/// Every text file below `folder` (from the root) whose name ends in one of `endings`.
pub fn sources(folder: &str, endings: &[&str]) -> Vec<Source> {
    let mut found = Vec::new();
    walk(&root().join(folder), endings, &mut found);
    found.sort_by(|a, b| a.path.cmp(&b.path));
    found
}

fn walk(folder: &Path, endings: &[&str], found: &mut Vec<Source>) {
    let Ok(entries) = fs::read_dir(folder) else { return };
    for entry in entries.flatten() {
        let path = entry.path();
        let name = entry.file_name().to_string_lossy().into_owned();
        if path.is_dir() {
            if name != "target" && name != ".git" {
                walk(&path, endings, found);
            }
        } else if endings.iter().any(|ending| name.ends_with(ending))
            && let Ok(text) = fs::read_to_string(&path)
        {
            let from_root = path.strip_prefix(root()).unwrap_or(&path);
            found.push(Source { path: from_root.to_string_lossy().into_owned(), text });
        }
    }
}

/// Fails with one line for each breach.
pub fn none_of(breaches: Vec<String>, rule: &str) {
    assert!(breaches.is_empty(), "{rule}:\n  {}", breaches.join("\n  "));
}

#[test]
fn every_rust_file_opens_by_saying_what_it_is_for() {
    let files = sources("", &[".rs"]);
    assert!(files.len() > 10, "only {} Rust files were found", files.len());
    let mute = files.iter().filter(|file| !file.text.starts_with("//! "));
    none_of(mute.map(|file| file.path.clone()).collect(), "these files do not open with //!");
}

#[test]
fn no_rust_file_is_longer_than_600_lines() {
    let long = sources("", &[".rs"]).into_iter().map(|file| (file.text.lines().count(), file.path));
    let long = long.filter(|&(lines, _)| lines > 600);
    none_of(long.map(|(lines, path)| format!("{path}: {lines} lines")).collect(), "split these files");
}

#[test]
fn folders_are_at_most_two_levels_deep_in_a_crate() {
    let files = ["core", "tui", "src"].into_iter().flat_map(|folder| sources(folder, &[".rs"]));
    let deep = files.filter(|file| file.path.split('/').count() > 5);
    none_of(deep.map(|file| file.path).collect(), "bring these files up");
}

#[test]
fn nothing_ends_because_nobody_reads_its_stderr() {
    let prints = |source: &Source| !source.is_test() && code_of(&source.text).contains("eprint");
    let breaches = sources("src", &[".rs"]).into_iter().filter(prints).map(|source| source.path).collect();
    none_of(breaches, "eprintln! panics where stderr is a closed pipe: use output_format");
}
