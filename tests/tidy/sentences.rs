//! The rule that no code searches our own sentences, because rewording one would then change a decision without a
//! compile error. Sentences that are stored or sent are read in `core/formats`.

use crate::files::{none_of, sources};

const FOLDERS: &str = "core/state core/plan core/view core/status core/reconcile core/detect tui/paint tui/src src/cli src/cockpit";

const SEARCHES: &str = "contains starts_with ends_with strip_prefix strip_suffix split_once rsplit_once \
                        trim_matches trim_start_matches trim_end_matches replace replacen";

/// The files that search for a phrase that is not ours.
const EXCEPTIONS: [(&str, &str); 4] = [
    // The operator types this command.
    ("tui/src/typed_command.rs", "rollout undo"),
    // Tokio words this error, and tonic passes on only its text.
    ("src/cli/client.rs", "deadline has elapsed"),
    // The runtimes of users' programs print these.
    ("core/view/services/exit_advice.rs", "already in use"),
    ("core/view/services/exit_advice.rs", "not found"),
];

/// Lists the literals of two or more words that the code searches for, also those that it formats first.
fn list_searched_phrases(code: &str) -> Vec<&str> {
    let mut phrases = Vec::new();
    for search in SEARCHES.split_whitespace() {
        for arguments in code.split(&format!(".{search}(")).skip(1) {
            let first = arguments.trim_start().trim_start_matches("&format!(").trim_start();
            let Some((literal, _)) = first.strip_prefix('"').and_then(|rest| rest.split_once('"')) else {
                continue;
            };
            if literal.split(' ').filter(|word| is_word(word)).count() >= 2 {
                phrases.push(literal);
            }
        }
    }
    phrases
}

fn is_word(text: &str) -> bool {
    let letters = text.trim_matches(['.', ',', ':', ';', '(', ')']);
    !letters.is_empty() && letters.chars().all(|c| c.is_ascii_alphabetic())
}

#[test]
fn no_code_searches_our_own_sentences() {
    let mut breaches = Vec::new();
    for file in FOLDERS.split(' ').flat_map(|folder| sources(folder, &[".rs"])).filter(|file| !file.is_test())
    {
        let product = file.text.split("#[cfg(test)]\nmod tests {").next().unwrap();
        for phrase in list_searched_phrases(product) {
            if !EXCEPTIONS.iter().any(|(path, allowed)| *path == file.path && *allowed == phrase) {
                breaches.push(format!("{}: {phrase:?}", file.path));
            }
        }
    }
    none_of(breaches, "decide on a value instead, or read the sentence in core/formats");
}

#[test]
fn a_phrase_is_told_from_a_single_word() {
    let code =
        r#"a.contains("must not") || b.ends_with(&format!("{slot} is done")) || c.starts_with("node ")"#;
    assert_eq!(list_searched_phrases(code), ["must not", "{slot} is done"]);
}
