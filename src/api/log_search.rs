//! Leaves out the parts of a log in which a search cannot succeed, so that a client need not download them.
//!
//! The client still matches the lines, as it shows them. The node only looks for plain words, which takes the same time
//! whatever a caller asks for.

use futures::{StreamExt, stream};
use quorate_proto::error::ApiError;
use regex::bytes::{Regex, RegexBuilder};

use crate::ports::{InstanceLogPart, InstanceLogStream};

const MAX_WORDS: usize = 32;
const MAX_WORD_BYTES: usize = 64;

/// Passes the parts that have a word, and their neighbours, because a line or a stack trace may continue in those.
pub(crate) struct PartSieve {
    /// The long words and the short ones. Together, they would rule out the fast way to look for either.
    words: Vec<Regex>,
    end: u64,
    /// The last bytes of the previous part, in which a word may begin.
    seam: Option<Vec<u8>>,
    /// The previous part, unless it was passed.
    held: Option<InstanceLogPart>,
    follows_match: bool,
}

impl PartSieve {
    /// `None` without words.
    pub(crate) fn new(words: &[String], end: u64) -> Result<Option<Self>, ApiError> {
        if words.is_empty() {
            return Ok(None);
        }
        let refusal = || {
            let message = format!("near_words may have {MAX_WORDS} words of {MAX_WORD_BYTES} bytes");
            ApiError::usage(message, "send fewer words, or none")
        };
        if words.len() > MAX_WORDS || words.iter().any(|word| word.len() > MAX_WORD_BYTES) {
            return Err(refusal());
        }
        let (long, short): (Vec<&String>, Vec<&String>) = words.iter().partition(|word| word.len() > 1);
        let compile = |words: Vec<&String>| {
            let pattern = Vec::from_iter(words.iter().map(|word| regex::escape(word))).join("|");
            RegexBuilder::new(&pattern).unicode(false).case_insensitive(true).build().map_err(|_| refusal())
        };
        let words = [long, short].into_iter().filter(|words| !words.is_empty()).map(compile);
        let words = words.collect::<Result<_, _>>()?;
        Ok(Some(Self { words, end, seam: None, held: None, follows_match: false }))
    }

    fn take_in(&mut self, part: InstanceLogPart) -> Vec<InstanceLogPart> {
        let length = part.bytes.len();
        let seam = self.seam.replace(part.bytes[length.saturating_sub(MAX_WORD_BYTES)..].to_vec());
        // The first part tells the client where the kept output begins, and the last ones how far it has come.
        let is_at_end = seam.is_none() || part.start + length as u64 >= self.end;
        let seam = [&seam.unwrap_or_default()[..], &part.bytes[..length.min(MAX_WORD_BYTES)]].concat();
        let is_match = self.words.iter().any(|words| words.is_match(&seam) || words.is_match(&part.bytes));
        let before = self.held.take().filter(|_| is_match);
        if std::mem::replace(&mut self.follows_match, is_match) || is_match || is_at_end {
            return before.into_iter().chain([part]).collect();
        }
        self.held = Some(part);
        Vec::new()
    }

    pub(crate) fn apply(mut self, parts: InstanceLogStream) -> InstanceLogStream {
        let sifted = parts.flat_map(move |part| {
            stream::iter(match part {
                Ok(part) => Vec::from_iter(self.take_in(part).into_iter().map(Ok)),
                Err(error) => vec![Err(error)],
            })
        });
        sifted.boxed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list_passed(words: &[&str], texts: &[&str]) -> Vec<u64> {
        let words = Vec::from_iter(words.iter().map(ToString::to_string));
        let mut sieve = PartSieve::new(&words, 100 * (texts.len() as u64 - 1) + 1).unwrap().unwrap();
        let parts = texts.iter().zip(0..).map(|(text, number)| InstanceLogPart {
            slot: "web/0".parse().unwrap(),
            node: "n1".parse().unwrap(),
            start: 100 * number,
            bytes: text.as_bytes().to_vec().into(),
            notes: Vec::new(),
        });
        parts.flat_map(|part| sieve.take_in(part)).map(|part| part.start / 100).collect()
    }

    #[test]
    fn only_the_ends_and_the_parts_around_a_word_are_passed() {
        let mut texts = ["hay"; 12];
        assert_eq!(list_passed(&["needle"], &texts), [0, 11]);
        texts[5] = "a NEEDLE";
        assert_eq!(list_passed(&["a.b", "needle"], &texts), [0, 4, 5, 6, 7, 11]);
        (texts[4], texts[5]) = ("nee", "dle");
        assert_eq!(list_passed(&["needle"], &texts), [0, 4, 5, 6, 11]);
    }

    #[test]
    fn too_many_words_are_refused() {
        assert!(PartSieve::new(&vec!["a".to_owned(); MAX_WORDS + 1], 0).is_err());
    }
}
