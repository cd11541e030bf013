//! Finds where the statements of an SQL script end. It works on bytes, since a dump may have any of the server's encodings.

use anyhow::bail;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
enum Within {
    #[default]
    Code,
    Quotes {
        quote: u8,
        has_escapes: bool,
    },
    Dollars(Vec<u8>),
    Comment {
        depth: u32,
    },
}

/// Only so many words of a statement say what it is.
const KEPT_WORDS: usize = 64;

/// One statement, with the comments and spaces before it.
#[derive(Debug, Default)]
pub struct Statement {
    pub text: Vec<u8>,
    /// Where the first word begins in `text`.
    pub start: usize,
    /// The first words outside of parentheses, in lower case. Anything in quotes counts as the word `"`.
    pub words: Vec<String>,
    within: Within,
    parentheses: u32,
    /// The open `BEGIN ATOMIC` and `CASE` of a routine's body, in which a semicolon ends nothing.
    blocks: u32,
    /// True while `standard_conforming_strings` is off.
    pub has_escapes: bool,
}

fn is_word_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_' || !byte.is_ascii()
}

impl Statement {
    pub fn has_begun(&self) -> bool {
        !self.words.is_empty() || self.parentheses > 0 || self.within != Within::Code
    }

    /// Makes room for the next statement.
    pub fn clear(&mut self) {
        *self = Self { has_escapes: self.has_escapes, ..Self::default() };
    }

    fn add_word(&mut self, word: &[u8], at: usize) {
        if self.words.is_empty() {
            self.start = self.text.len() + at;
        }
        if self.parentheses > 0 {
            return;
        }
        if self.words.first().is_some_and(|first| first == "create") {
            let is = |keyword: &str| word.eq_ignore_ascii_case(keyword.as_bytes());
            let follows_begin = self.words.last().is_some_and(|last| last == "begin");
            if (is("atomic") && follows_begin) || (is("case") && self.blocks > 0) {
                self.blocks += 1;
            } else if is("end") {
                self.blocks = self.blocks.saturating_sub(1);
            }
        }
        self.words.truncate(KEPT_WORDS);
        self.words.push(String::from_utf8_lossy(word).to_ascii_lowercase());
    }

    /// Takes a line up to the end of the statement. Returns the rest of the line if the statement has ended.
    pub fn take<'a>(&mut self, line: &'a [u8]) -> anyhow::Result<Option<&'a [u8]>> {
        let mut at = 0;
        while at < line.len() {
            let rest = &line[at..];
            if self.within == Within::Code && rest[0] == b';' && self.parentheses == 0 && self.blocks == 0 {
                self.text.extend_from_slice(&line[..=at]);
                return Ok(Some(&rest[1..]));
            }
            at += if self.within == Within::Code {
                self.step_in_code(rest, at)?
            } else {
                self.step_in_text(rest)
            };
        }
        self.text.extend_from_slice(line);
        Ok(None)
    }

    /// Returns the number of bytes that it has read.
    fn step_in_code(&mut self, rest: &[u8], at: usize) -> anyhow::Result<usize> {
        Ok(match rest {
            [b'-', b'-', ..] => rest.len(),
            [b'/', b'*', ..] => {
                self.within = Within::Comment { depth: 1 };
                2
            }
            [b'e' | b'E', b'\'', ..] => {
                self.add_word(b"\"", at);
                self.within = Within::Quotes { quote: b'\'', has_escapes: true };
                2
            }
            [quote @ (b'\'' | b'"'), ..] => {
                self.add_word(b"\"", at);
                self.within =
                    Within::Quotes { quote: *quote, has_escapes: self.has_escapes && *quote == b'\'' };
                1
            }
            [b'$', after @ ..] => {
                let length = after.iter().take_while(|byte| is_word_byte(**byte)).count();
                if after.get(length) != Some(&b'$') || after[0].is_ascii_digit() {
                    return Ok(1);
                }
                self.within = Within::Dollars(rest[..length + 2].to_vec());
                length + 2
            }
            [b'(', ..] => {
                self.parentheses += 1;
                1
            }
            [b')', ..] => {
                self.parentheses = self.parentheses.saturating_sub(1);
                1
            }
            [b'\\', ..] => {
                bail!("a dump cannot have a command of psql, such as one that begins with a backslash")
            }
            [first, ..] if is_word_byte(*first) => {
                let length = rest.iter().take_while(|byte| is_word_byte(**byte) || **byte == b'$').count();
                self.add_word(&rest[..length], at);
                length
            }
            _ => 1,
        })
    }

    fn step_in_text(&mut self, rest: &[u8]) -> usize {
        let (length, next) = match (&self.within, rest) {
            (Within::Quotes { has_escapes: true, .. }, [b'\\', _, ..]) => return 2,
            (Within::Quotes { quote, .. }, [first, second, ..]) if first == quote && second == quote => {
                return 2;
            }
            (Within::Quotes { quote, .. }, [first, ..]) if first == quote => (1, Within::Code),
            (Within::Dollars(tag), _) if rest.starts_with(tag) => (tag.len(), Within::Code),
            (Within::Comment { depth }, [b'/', b'*', ..]) => (2, Within::Comment { depth: depth + 1 }),
            (Within::Comment { depth: 1 }, [b'*', b'/', ..]) => (2, Within::Code),
            (Within::Comment { depth }, [b'*', b'/', ..]) => (2, Within::Comment { depth: depth - 1 }),
            _ => return 1,
        };
        self.within = next;
        length
    }
}
