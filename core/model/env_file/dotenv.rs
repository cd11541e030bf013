//! Parses a `.env` file to the values that Docker Compose and python-dotenv agree on. Where the two differ, the text
//! usually stays as written, which keeps passwords and hashes whole, and the line gets a note.

use std::collections::{BTreeMap, BTreeSet};

use super::Variables;

/// The limit for the text that references insert into one file. With the file's own 64 KiB, every variable stays within
/// what Linux passes to a program.
const MAX_INSERTED_BYTES: usize = 64 * 1024;
const MAX_NAMED_LINES: usize = 10;
/// The two ways in which a shell script puts an apostrophe between single quotes.
const SHELL_APOSTROPHES: [&str; 2] = [r"'\''", r#"'"'"'"#];

const REPEATED: &str = "the variable is also set on an earlier line, and the later value is used";
const BARE_DOLLAR: &str = "$NAME and $$ stay as written, although Docker Compose replaces them; write ${NAME} for a \
                           variable of an earlier line, or put the value in single quotes";
const UNKNOWN_NAME: &str = "${NAME} stays as written, because no earlier line sets that variable and the host's \
                            variables are not used; write the whole value";
const UNKNOWN_FORM: &str = "${...} stays as written, because only ${NAME} and ${NAME:-text} are replaced";
const DEFAULT_FOR_UNSET: &str =
    "${NAME:-text} gives its default, because only earlier lines are searched for the variable";
const DEFAULT_FOR_EMPTY: &str =
    "${NAME:-text} gives its default for an empty variable, as in Docker Compose but not in python-dotenv";
const SINGLE_QUOTED: &str =
    r"${NAME} and \\ stay as written in single quotes, although python-dotenv replaces them";
const ESCAPED_DOLLAR: &str = r"\$ gives $, although python-dotenv keeps the backslash";
const DISPUTED_ESCAPE: &str = r"\' and \0 stay as written in double quotes, although python-dotenv replaces the first and Docker Compose the second";
const SHELL_QUOTES: &str =
    "the quotes are read as a shell reads them; Docker Compose and python-dotenv cannot read them";
const WINDOWS_PATH: &str =
    r"\n, \t and similar escapes in this Windows path become control characters; use single quotes";
const COMMENT: &str =
    "the # begins a comment, although Docker Compose keeps it in the value here; put the value in quotes";
const COMMAND: &str = "$(command) stays as written, because no shell reads this file";

/// The variables of a file, and the lines to which each note applies.
#[derive(Default)]
pub(super) struct EnvFile {
    pub variables: Variables,
    notes: BTreeMap<&'static str, BTreeSet<usize>>,
    line: usize,
    inserted_bytes: usize,
}

pub(super) fn parse_file(text: &str) -> Result<EnvFile, String> {
    let mut file = EnvFile { line: 1, ..EnvFile::default() };
    let mut rest = text;
    while !rest.is_empty() {
        let after = file.parse_statement(rest).map_err(|what| format!("line {} {what}", file.line))?;
        file.line += rest[..rest.len() - after.len()].matches('\n').count();
        rest = after;
    }
    Ok(file)
}

fn split_line(text: &str) -> (&str, &str) {
    text.split_once('\n').unwrap_or((text, ""))
}

fn is_name_start(c: char) -> bool {
    c.is_ascii_alphabetic() || c == '_'
}

/// Splits the text after an opening quote into the quoted part and the following lines. `escape_length` returns the
/// length of the escape sequence at the start of a text, if there is one.
fn split_quoted(
    text: &str,
    quote: char,
    escape_length: impl Fn(&str) -> Option<usize>,
) -> Result<(&str, &str), &'static str> {
    let mut at = 0;
    loop {
        let next = text[at..].chars().next().ok_or("opens a quote that is not closed")?;
        match escape_length(&text[at..]) {
            Some(length) => at += length,
            None if next == quote => break,
            None => at += next.len_utf8(),
        }
    }
    let (tail, after) = split_line(&text[at + 1..]);
    match tail.trim_start().chars().next() {
        None | Some('#') => Ok((&text[..at], after)),
        Some(_) => {
            Err("continues after its closing quote (a quote inside a value needs a backslash before it)")
        }
    }
}

fn measure_backslash_escape(text: &str) -> Option<usize> {
    Some(1 + text.strip_prefix('\\')?.chars().next()?.len_utf8())
}

impl EnvFile {
    /// One sentence for each kind of note, in the order of the file.
    pub fn describe_notes(&self) -> Vec<String> {
        let mut notes = Vec::from_iter(self.notes.iter().map(|(note, lines)| (lines, note)));
        notes.sort();
        let sentences = notes.into_iter().map(|(lines, note)| {
            let named = Vec::from_iter(lines.iter().take(MAX_NAMED_LINES).map(usize::to_string)).join(", ");
            match lines.len() {
                1 => format!("line {named}: {note}"),
                count if count <= MAX_NAMED_LINES => format!("lines {named}: {note}"),
                count => format!("lines {named} and {} more: {note}", count - MAX_NAMED_LINES),
            }
        });
        sentences.collect()
    }

    fn note_if(&mut self, applies: bool, note: &'static str) {
        if applies {
            self.notes.entry(note).or_default().insert(self.line);
        }
    }

    /// Parses one assignment, comment or empty line, and returns the following lines.
    fn parse_statement<'a>(&mut self, text: &'a str) -> Result<&'a str, &'static str> {
        let (line, after) = split_line(text);
        if matches!(line.trim_start().chars().next(), None | Some('#')) {
            return Ok(after);
        }
        let (left, _) = line.split_once('=').ok_or("is not NAME=value")?;
        let name = match left.split_whitespace().collect::<Vec<_>>()[..] {
            [name] | ["export", name] if name.chars().all(|c| c.is_alphanumeric() || "_.-[]".contains(c)) => {
                name
            }
            _ => return Err("has no name of a variable before its ="),
        };
        let (value, after) = self.parse_value(&text[left.len() + 1..])?;
        let is_repeated = self.variables.insert(name.to_owned(), value).is_some();
        self.note_if(is_repeated, REPEATED);
        Ok(after)
    }

    fn parse_value<'a>(&mut self, text: &'a str) -> Result<(String, &'a str), &'static str> {
        let trimmed = text.trim_start_matches(|c: char| c.is_whitespace() && c != '\n');
        if let Some(quoted) = trimmed.strip_prefix('\'') {
            return self.parse_single_quoted(quoted);
        }
        if let Some(quoted) = trimmed.strip_prefix('"') {
            let (inner, after) = split_quoted(quoted, '"', measure_backslash_escape)?;
            let value = self.expand(inner, true)?;
            self.note_if(inner.get(1..3) == Some(r":\") && value.contains(char::is_control), WINDOWS_PATH);
            return Ok((value, after));
        }
        let (line, after) = split_line(text);
        let mut before_marks = line.match_indices('#').map(|(at, _)| &line[..at]);
        let before_comment = before_marks.find(|before| before.ends_with(char::is_whitespace));
        self.note_if(before_comment.is_some_and(|it| !it.ends_with(' ') || it.trim().is_empty()), COMMENT);
        Ok((self.expand(before_comment.unwrap_or(line).trim(), false)?, after))
    }

    fn parse_single_quoted<'a>(&mut self, text: &'a str) -> Result<(String, &'a str), &'static str> {
        if let Ok((inner, after)) = split_quoted(text, '\'', measure_backslash_escape) {
            self.note_if(inner.contains("${") || inner.contains(r"\\"), SINGLE_QUOTED);
            return Ok((inner.replace(r"\'", "'"), after));
        }
        let (inner, after) = split_quoted(text, '\'', |rest| {
            SHELL_APOSTROPHES.into_iter().find(|form| rest.starts_with(form)).map(str::len)
        })?;
        self.note_if(true, SHELL_QUOTES);
        let parts = inner.split(SHELL_APOSTROPHES[0]).flat_map(|part| part.split(SHELL_APOSTROPHES[1]));
        Ok((Vec::from_iter(parts).join("'"), after))
    }

    /// Replaces references and, in double quotes, escapes.
    fn expand(&mut self, text: &str, has_escapes: bool) -> Result<String, &'static str> {
        let mut value = String::new();
        let mut chars = text.chars();
        while let Some(c) = chars.next() {
            let rest = chars.as_str();
            match c {
                '\\' if has_escapes => self.push_escape(chars.next().unwrap_or(c), &mut value),
                '$' if rest.starts_with('{') => {
                    chars = self.push_reference(rest, has_escapes, &mut value)?.chars();
                }
                '$' => {
                    self.note_if(rest.starts_with(|next| is_name_start(next) || next == '$'), BARE_DOLLAR);
                    self.note_if(rest.starts_with('('), COMMAND);
                    value.push(c);
                    if rest.starts_with('$') {
                        value.extend(chars.next());
                    }
                }
                _ => value.push(c),
            }
        }
        Ok(value)
    }

    fn push_escape(&mut self, escaped: char, value: &mut String) {
        self.note_if(escaped == '$', ESCAPED_DOLLAR);
        self.note_if(matches!(escaped, '\'' | '0'), DISPUTED_ESCAPE);
        match escaped {
            'a' => value.push('\x07'),
            'b' => value.push('\x08'),
            'f' => value.push('\x0c'),
            'n' => value.push('\n'),
            'r' => value.push('\r'),
            't' => value.push('\t'),
            'v' => value.push('\x0b'),
            '"' | '\\' | '$' => value.push(escaped),
            _ => value.extend(['\\', escaped]),
        }
    }

    /// Appends the value of the reference whose `{` begins the text, and returns the remaining text.
    fn push_reference<'a>(
        &mut self,
        text: &'a str,
        has_escapes: bool,
        value: &mut String,
    ) -> Result<&'a str, &'static str> {
        let (inner, rest) = text[1..].split_at(text[1..].find(['}', '{', '$', '\n']).unwrap_or(0));
        let (name, default) = inner.split_once(":-").map_or((inner, None), |(name, it)| (name, Some(it)));
        let is_known_form = rest.starts_with('}')
            && name.starts_with(is_name_start)
            && name.chars().all(|c| is_name_start(c) || c.is_ascii_digit());
        let inserted = match (self.variables.get(name).cloned(), default) {
            (Some(known), _) if is_known_form && (!known.is_empty() || default.is_none()) => known,
            (known, Some(default)) if is_known_form => {
                self.note_if(true, if known.is_some() { DEFAULT_FOR_EMPTY } else { DEFAULT_FOR_UNSET });
                self.expand(default, has_escapes)?
            }
            _ => {
                self.note_if(true, if is_known_form { UNKNOWN_NAME } else { UNKNOWN_FORM });
                value.push('$');
                return Ok(text);
            }
        };
        self.inserted_bytes += inserted.len();
        if self.inserted_bytes > MAX_INSERTED_BYTES {
            return Err("brings the text that ${NAME} inserts to more than 64 KiB");
        }
        value.push_str(&inserted);
        Ok(&rest[1..])
    }
}
