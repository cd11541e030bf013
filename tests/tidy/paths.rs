//! Reads the module paths that a Rust file mentions, well enough to judge imports: comments and
//! strings are blanked, `use` groups and `super` chains resolved. Not a parser of the language.

/// The code of a file with comments, strings and characters blanked.
pub fn code_of(text: &str) -> String {
    let bytes = text.as_bytes();
    let mut code = String::with_capacity(text.len());
    let mut at = 0;
    while at < bytes.len() {
        let rest = &text[at..];
        let skip = if rest.starts_with("//") {
            rest.find('\n').unwrap_or(rest.len())
        } else if rest.starts_with("/*") {
            rest.find("*/").map_or(rest.len(), |end| end + 2)
        } else if let Some(hashes) = raw_string(rest, code.as_bytes().last()) {
            let close = format!("\"{}", "#".repeat(hashes));
            let open = hashes + 2;
            rest[open..].find(&close).map_or(rest.len(), |end| open + end + close.len())
        } else if bytes[at] == b'"' {
            quoted(rest, b'"')
        } else if bytes[at] == b'\'' && is_character(rest) {
            quoted(rest, b'\'')
        } else {
            0
        };
        if skip == 0 {
            let c = rest.chars().next().unwrap_or(' ');
            code.push(c);
            at += c.len_utf8();
        } else {
            code.push(' ');
            at += skip;
        }
    }
    code
}

fn raw_string(rest: &str, before: Option<&u8>) -> Option<usize> {
    if before.is_some_and(|b| b.is_ascii_alphanumeric() || *b == b'_') {
        return None;
    }
    let tail = rest.strip_prefix('r')?;
    let hashes = tail.bytes().take_while(|b| *b == b'#').count();
    tail[hashes..].starts_with('"').then_some(hashes)
}

/// A lifetime has no closing quote right after its first character.
fn is_character(rest: &str) -> bool {
    let mut chars = rest.chars().skip(1);
    matches!((chars.next(), chars.next()), (Some('\\'), _) | (Some(_), Some('\'')))
}

fn quoted(rest: &str, quote: u8) -> usize {
    let bytes = rest.as_bytes();
    let mut at = 1;
    while at < bytes.len() && bytes[at] != quote {
        at += if bytes[at] == b'\\' { 2 } else { 1 };
    }
    (at + 1).min(bytes.len())
}

/// Returns every path of two or more names in the code, with its groups expanded.
pub fn paths_in(code: &str) -> Vec<Vec<String>> {
    let mut paths = Vec::new();
    let mut rest = code;
    while let Some(start) = rest.find(is_part_of_name) {
        rest = read_path(&rest[start..], Vec::new(), &mut paths);
    }
    paths.retain(|path| path.len() > 1);
    paths
}

fn is_part_of_name(letter: char) -> bool {
    letter.is_alphanumeric() || letter == '_'
}

/// Reads one path or group that continues `path`, and returns the text after it.
fn read_path<'a>(text: &'a str, mut path: Vec<String>, paths: &mut Vec<Vec<String>>) -> &'a str {
    if let Some(mut rest) = text.strip_prefix('{') {
        loop {
            rest = rest.trim_start();
            if !rest.starts_with('}') {
                rest = read_path(rest, path.clone(), paths);
            }
            let Some(end) = rest.find([',', '}']) else { return "" };
            if rest[end..].starts_with('}') {
                return &rest[end + 1..];
            }
            rest = &rest[end + 1..];
        }
    }
    let (name, rest) = text.split_at(text.find(|letter| !is_part_of_name(letter)).unwrap_or(text.len()));
    path.push(name.to_owned());
    match rest.strip_prefix("::") {
        Some(rest) => read_path(rest, path, paths),
        None => {
            paths.push(path);
            rest
        }
    }
}

/// Returns the second name of every path that begins with `root`.
pub fn names_after(code: &str, root: &str) -> Vec<String> {
    paths_in(code).into_iter().filter(|path| path[0] == root).map(|path| path[1].clone()).collect()
}

#[test]
fn paths_are_found_in_groups_and_chains_but_not_in_comments_or_strings() {
    let code = code_of(
        "use crate::{plan::{self, Plan}, state}; // crate::no\nlet x = \"crate::no\"; fn f<'a>(c: char) \
         { super::super::view::draw('\"', r#\"crate::no \"# ); crate::ids::NodeId }",
    );
    assert_eq!(names_after(&code, "crate"), ["plan", "plan", "state", "ids"]);
    assert_eq!(names_after("use std::{fs, collections::{BTreeMap}};", "std"), ["fs", "collections"]);
}
