//! A text or regular expression to look for in a log, in any case.

use regex::{Regex, RegexBuilder};
use regex_syntax::hir::{Hir, HirKind};

/// The limits of the words that a node looks for.
const MAX_WORDS: usize = 16;
const MAX_WORD_BYTES: usize = 64;
/// A pattern is compiled at each key, so a mistyped repetition must not take long.
const MAX_COMPILED_BYTES: usize = 1 << 20;
/// The names that the numeric levels of JSON lines are shown with.
const LEVEL_NAMES: &str = "trace debug info warn error fatal";

/// Matches what was typed, both as plain text and as a regular expression. So `price (EUR)` and a half-typed `50[` find
/// what they say, without any quoting.
#[derive(Debug, Clone, Default)]
pub struct LogPattern {
    text: String,
    /// `None` for an empty text, which every line has.
    regex: Option<Regex>,
}

impl PartialEq for LogPattern {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text
    }
}

impl Eq for LogPattern {}

fn compile(pattern: &str) -> Result<Regex, regex::Error> {
    RegexBuilder::new(pattern).case_insensitive(true).multi_line(true).size_limit(MAX_COMPILED_BYTES).build()
}

impl LogPattern {
    pub fn new(text: &str) -> Self {
        let plain = regex::escape(text);
        // The check of the text alone keeps one such as `a)(b` from closing the group.
        let either =
            regex_syntax::parse(text).ok().and_then(|_| compile(&format!("{plain}|(?:{text})")).ok());
        let regex = either.or_else(|| compile(&plain).ok()).filter(|_| !text.is_empty());
        Self { text: text.to_owned(), regex }
    }

    /// For a script, in which a mistake has to be an error.
    pub fn parse_strictly(text: &str) -> Result<Self, String> {
        let regex = compile(text).map_err(|error| {
            let reason = error.to_string();
            format!("this is no regular expression: {}", reason.rsplit("error: ").next().unwrap_or_default())
        })?;
        Ok(Self { text: text.to_owned(), regex: Some(regex) })
    }

    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// True if it is only looked for as plain text.
    pub(crate) fn is_no_regex(&self) -> bool {
        regex_syntax::parse(&self.text).is_err()
    }

    pub fn is_empty(&self) -> bool {
        self.text.is_empty()
    }

    pub fn is_match(&self, shown: &str) -> bool {
        self.regex.as_ref().map_or(self.is_empty(), |regex| regex.is_match(shown))
    }

    /// The places of the matches in a text.
    pub(crate) fn find_all<'a>(
        &'a self,
        shown: &'a str,
    ) -> impl Iterator<Item = std::ops::Range<usize>> + 'a {
        self.regex.iter().flat_map(|regex| regex.find_iter(shown)).map(|found| found.range())
    }

    /// Words of which a line has one, as it was written, if it matches as it is shown. Empty if there are no such words.
    pub fn list_needed_words(&self) -> Vec<String> {
        let parsed = self.regex.as_ref().and_then(|regex| regex_syntax::parse(regex.as_str()).ok());
        let mut words = parsed.and_then(|hir| find_needed_words(&hir)).unwrap_or_default();
        words.sort();
        words.dedup();
        if words.is_empty() || words.len() > MAX_WORDS {
            return Vec::new();
        }
        if words.iter().any(|word| LEVEL_NAMES.contains(&word.to_ascii_lowercase())) {
            words.extend((1..=6).flat_map(|digit| [format!("level\":{digit}"), format!("level\": {digit}")]));
        }
        // A colour or a correction can stand in the middle of a word.
        words.extend(["\u{1b}", "\u{8}"].map(str::to_owned));
        words
    }
}

/// Only letters and digits count, because JSON may escape or add any other character.
fn find_needed_words(hir: &Hir) -> Option<Vec<String>> {
    match hir.kind() {
        HirKind::Literal(literal) => {
            let runs = literal.0.split(|byte| !byte.is_ascii_alphanumeric());
            let longest = runs.max_by_key(|run| run.len()).filter(|run| !run.is_empty())?;
            Some(vec![String::from_utf8_lossy(&longest[..longest.len().min(MAX_WORD_BYTES)]).into_owned()])
        }
        HirKind::Capture(capture) => find_needed_words(&capture.sub),
        HirKind::Repetition(repetition) if repetition.min > 0 => find_needed_words(&repetition.sub),
        HirKind::Concat(parts) => {
            parts.iter().filter_map(find_needed_words).max_by_key(|words| words.iter().map(String::len).min())
        }
        HirKind::Alternation(parts) => {
            Some(parts.iter().map(find_needed_words).collect::<Option<Vec<_>>>()?.concat())
        }
        HirKind::Empty | HirKind::Class(_) | HirKind::Look(_) | HirKind::Repetition(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_matches_as_it_stands_and_as_a_regular_expression() {
        for (text, line) in [
            ("50[12]", "status 502"),
            ("price (EUR)", "the PRICE (eur) is"),
            ("50[", "x 50[y"),
            ("a)(b", "a)(b"),
            ("^  at ", "failed\n  at main"),
        ] {
            assert!(LogPattern::new(text).is_match(line), "{text}");
        }
        assert!(!LogPattern::new("50[12]").is_match("status 503"));
        assert!(!LogPattern::new("a)(b").is_match("ab"));
        assert!(LogPattern::parse_strictly("50[").unwrap_err().contains("unclosed"));
    }

    #[test]
    fn a_node_is_given_words_only_if_every_match_has_one() {
        let words = |text: &str| {
            let mut words = LogPattern::new(text).list_needed_words();
            words.retain(|word| !word.starts_with(char::is_control));
            words
        };
        assert_eq!(words("order=7"), ["order"]);
        assert_eq!(words("timeout|refused"), ["refused", "timeout"]);
        assert_eq!(words(r"\d+ retries"), ["retries"]);
        assert!(
            words("timeout|.*").is_empty() && words("(needle)?").is_empty() && words("ошибка").is_empty()
        );
        assert!(words("error").contains(&"level\":5".to_owned()));
    }
}
