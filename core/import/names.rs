//! Makes valid names, and takes paths apart.

use std::collections::BTreeSet;

/// Leaves room for a number within the 63 bytes of a name.
const MAX_STEM_BYTES: usize = 58;

const MAX_NAME_BYTES: usize = 63;

/// Shortens a name that is too long. A hash of the whole name keeps it apart from others, whatever else is imported.
pub(crate) fn shorten_name(name: String) -> String {
    if name.len() <= MAX_NAME_BYTES {
        return name;
    }
    // FNV-1a. Deployed services have these names, so the function must not change.
    let hash =
        name.bytes().fold(0x811c_9dc5_u32, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193));
    format!("{name:.54}-{hash:08x}")
}

/// Replaces whatever a name may not contain.
pub(crate) fn make_name(text: &str) -> String {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_' && c != '.');
    let words = words.map(|word| word.trim_start_matches(['.', '_'])).filter(|word| !word.is_empty());
    Vec::from_iter(words).join("-")
}

/// Makes a name that is not in `taken`, and adds it there.
pub(crate) fn take_free_name(text: &str, taken: &mut BTreeSet<String>) -> String {
    let stem = format!("{:.MAX_STEM_BYTES$}", make_name(text));
    let mut name = stem.clone();
    let mut number = 1;
    while !taken.insert(name.clone()) {
        number += 1;
        name = format!("{stem}-{number}");
    }
    name
}

pub(crate) fn file_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

pub(crate) fn parent_folder(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(folder, _)| folder)
}

/// Makes a path absolute, and removes `.` and `..` without following links, as Compose does.
pub(crate) fn join_path(folder: &str, path: &str) -> String {
    let folder = if path.starts_with('/') { "" } else { folder };
    let mut parts = Vec::new();
    for part in folder.split('/').chain(path.split('/')) {
        match part {
            "" | "." => {}
            ".." => _ = parts.pop(),
            _ => parts.push(part),
        }
    }
    format!("/{}", parts.join("/"))
}

/// True if `path` is `folder` or lies in it.
pub(crate) fn is_within(path: &str, folder: &str) -> bool {
    path.strip_prefix(folder.trim_end_matches('/'))
        .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}
