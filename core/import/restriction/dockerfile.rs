//! Finds what a Dockerfile takes from outside of its context. Builders disagree on here-documents and continued lines, so
//! every line counts as the possible start of an instruction, and whatever is hard to read is refused.

use super::images::may_read;
use super::scope::ProjectScope;

const MAX_LINES: usize = 1_000;
const MAX_BYTES: usize = 64 << 10;
const PLAIN_OPTIONS: [&str; 8] =
    ["checksum", "chmod", "chown", "exclude", "link", "parents", "platform", "unpack"];
const PLAIN_MOUNT_KEYS: &str =
    "destination dst env gid id mode readonly required ro rw sharing size source src target uid";

/// Returns the first line that goes too far, and what it uses.
pub(super) fn find_breach(scope: &ProjectScope<'_>, text: &str) -> Option<(usize, String)> {
    let lines = Vec::from_iter(text.trim_start_matches('\u{feff}').lines());
    if lines.len() > MAX_LINES || text.len() > MAX_BYTES {
        return Some((lines.len(), format!("more than {MAX_LINES} lines or {MAX_BYTES} bytes")));
    }
    // BuildKit also finds the name of another parser in JSON, or after `//`.
    let first = lines.iter().position(|line| !is_skipped(line)).unwrap_or(lines.len());
    lines.iter().enumerate().find_map(|(at, line)| {
        let breach = if line.chars().any(|c| (c.is_whitespace() || c.is_control()) && !" \t".contains(c)) {
            Some("unusual blanks or control characters".to_owned())
        } else if at < first {
            judge_directive(line)
        } else if at == first && !line.trim_start().starts_with(|c: char| c.is_ascii_alphabetic()) {
            Some("another syntax".to_owned())
        } else if is_skipped(line) {
            None
        } else {
            judge_instruction(scope, &join_lines(&lines[at..]))
        };
        Some((at + 1, breach?))
    })
}

fn is_skipped(line: &str) -> bool {
    line.trim().is_empty() || line.trim_start().starts_with('#')
}

fn join_lines(lines: &[&str]) -> String {
    let mut joined = String::new();
    for line in lines.iter().copied().filter(|line| !is_skipped(line)) {
        let Some(part) = line.trim_end().strip_suffix('\\') else { return joined + line };
        joined.push_str(part);
    }
    joined
}

fn judge_directive(line: &str) -> Option<String> {
    let (name, value) = line.trim_start().strip_prefix('#')?.split_once('=')?;
    let tag = value.trim().trim_start_matches("docker.io/").strip_prefix("docker/dockerfile:");
    match name.trim().to_ascii_lowercase().as_str() {
        "syntax" if tag.is_none() => Some("another syntax than docker/dockerfile:VERSION".to_owned()),
        "escape" => Some("another escape character".to_owned()),
        _ => None,
    }
}

fn judge_instruction(scope: &ProjectScope<'_>, instruction: &str) -> Option<String> {
    let mut words = instruction.split_whitespace().peekable();
    // Go reads a dotted or dotless I as a plain one.
    let keyword = words.next()?.replace(['\u{130}', '\u{131}'], "i").to_ascii_uppercase();
    match keyword.as_str() {
        "ONBUILD" => return Some(keyword),
        "ADD" | "COPY" | "FROM" | "RUN" => {}
        _ => return None,
    }
    while let Some(option) = words.next_if(|word| word.starts_with("--")) {
        if !is_allowed_option(scope, &option[2..]) {
            return Some(option.to_owned());
        }
    }
    match keyword.as_str() {
        "FROM" => {
            words.next().filter(|image| !may_read(scope, image)).map(|image| format!("the image {image}"))
        }
        // The engine would fetch an address from within the host's network.
        "ADD" => {
            words.find(|word| word.contains([':', '@', '$', '\\'])).map(|word| format!("ADD with {word}"))
        }
        _ => None,
    }
}

fn is_allowed_option(scope: &ProjectScope<'_>, option: &str) -> bool {
    let (name, value) = option.split_once('=').unwrap_or((option, ""));
    let unquoted = value.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')).unwrap_or(value);
    if !option.is_ascii() || unquoted.contains(['"', '\'', '\\']) {
        return false;
    }
    match name {
        "from" => unquoted == "0" || may_read(scope, unquoted),
        "mount" => is_allowed_mount(scope, unquoted),
        "network" => ["default", "none"].contains(&unquoted),
        _ => PLAIN_OPTIONS.contains(&name),
    }
}

/// All builds of a host share the cache of an ID, which is the target by default.
fn is_allowed_mount(scope: &ProjectScope<'_>, mount: &str) -> bool {
    let pairs = Vec::from_iter(mount.split(',').map(|pair| pair.split_once('=').unwrap_or((pair, ""))));
    let is_cache = pairs.contains(&("type", "cache"));
    let is_allowed = |&(key, value): &(&str, &str)| match key {
        "type" => ["bind", "cache", "secret", "tmpfs"].contains(&value),
        "from" => may_read(scope, value),
        "id" if is_cache => value.starts_with(&format!("{}/", scope.restriction.project)),
        _ => PLAIN_MOUNT_KEYS.split(' ').any(|known| known == key),
    };
    !mount.contains('$')
        && !mount.contains("..")
        && pairs.iter().all(is_allowed)
        && (!is_cache || pairs.iter().any(|(key, _)| *key == "id"))
}
