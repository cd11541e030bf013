//! Completes the keys of a service file at the editor's cursor, from the key table that the parser must match.

use quorate_model::spec::{KeyDoc, SERVICE_KEYS};

/// Returns the typed prefix of a key, and the keys that begin with it. Returns `None` within a value or a comment.
pub(crate) fn complete_key(
    lines: &[String],
    row: usize,
    column: usize,
) -> Option<(String, Vec<&'static KeyDoc>)> {
    let before: String = lines.get(row)?.chars().take(column).collect();
    let rest = before.trim_end_matches(is_key_letter);
    let begun = &before[rest.len()..];
    let after = &lines[row][before.len()..];
    let is_in_list =
        rest.matches('[').count() > rest.matches(']').count() && rest.rfind('[') > rest.rfind('{');
    let is_at_key = matches!(rest.trim(), "" | "-")
        || (rest.contains('{') && rest.trim_end().ends_with(['{', ',']) && !is_in_list);
    if !is_at_key || rest.contains('#') || after.starts_with(|c| is_key_letter(c) || c == ':') {
        return None;
    }
    let document = lines[..row].rsplit(|line| line.starts_with("---")).next()?;
    let parent = find_parent(document, rest);
    let executor = document
        .iter()
        .find_map(|line| line.strip_prefix("executor:")?.split_whitespace().next())
        .unwrap_or("process");
    let fits = |doc: &&KeyDoc| {
        doc.parent() == parent
            && doc.name().starts_with(begun)
            && (doc.executors.is_empty() || doc.executors.contains(&executor))
    };
    Some((begun.to_owned(), SERVICE_KEYS.keys.iter().filter(fits).collect()))
}

fn is_key_letter(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_'
}

/// Returns the path of the mapping that encloses the cursor, given the lines above and the start of the current line.
fn find_parent(above: &[String], begun: &str) -> String {
    let indent_of = |line: &str| line.len() - line.trim_start_matches([' ', '-']).len();
    let mut path = Vec::new();
    let mut indent = indent_of(begun);
    for line in above.iter().rev().filter(|line| !line.trim_start().starts_with('#')) {
        if let Some((key, _)) = line.split_once(':').filter(|_| indent_of(line) < indent) {
            indent = indent_of(line);
            path.insert(0, &key[indent..]);
        }
    }
    for (at, brace) in begun.match_indices(['{', '}']) {
        match brace {
            "{" => path
                .extend(begun[..at].trim_end_matches([' ', ':', '[']).rsplit(|c| !is_key_letter(c)).next()),
            _ => drop(path.pop()),
        }
    }
    path.retain(|key| !key.is_empty());
    path.join(".")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys_at_end(text: &str) -> Vec<&'static str> {
        let lines: Vec<String> = text.split('\n').map(str::to_owned).collect();
        let found = complete_key(&lines, lines.len() - 1, usize::MAX);
        found.into_iter().flat_map(|(_, keys)| keys).map(|doc| doc.path).collect()
    }

    #[test]
    fn keys_are_those_of_the_mapping_and_the_executor() {
        assert_eq!(keys_at_end("name: é\nrepl"), ["replicas"]);
        assert_eq!(keys_at_end("spec:\n  command: [a]\n  env"), ["spec.environment"]);
        assert_eq!(keys_at_end("resources: {cpu: 1, memory_m"), ["resources.memory_mib"]);
        assert_eq!(keys_at_end("executor: docker\nspec:\n  ima"), ["spec.image"]);
        for text in ["spec:\n  ima", "name: repl", "# repl", "spec: {command: [a, env"] {
            assert!(keys_at_end(text).is_empty(), "{text}");
        }
    }
}
