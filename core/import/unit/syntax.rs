//! The syntax of systemd's files: settings, quoted words, specifiers and variables. Commands are split here and not by
//! a library, because systemd does not follow the POSIX rules that libraries implement.

use std::str::Chars;

use quorate_model::env_file::Variables;

use crate::context::{ImportContext, SourceKey};
use crate::input::InputFile;

/// One `Key=value`.
pub(super) struct UnitSetting {
    pub section: String,
    pub origin: SourceKey,
    pub value: String,
}

pub(super) fn parse_settings(context: &ImportContext<'_>, file: &InputFile) -> Vec<UnitSetting> {
    let (first_line, text) = context.add_file(file, "");
    let mut lines =
        (first_line..).zip(text.lines()).filter(|(_, line)| !line.trim_start().starts_with(['#', ';']));
    let mut settings = Vec::new();
    let mut section = String::new();
    while let Some((number, mut last)) = lines.next() {
        let mut line = String::new();
        while (last.len() - last.trim_end_matches('\\').len()) % 2 == 1 {
            line.extend([&last[..last.len() - 1], " "]);
            last = lines.next().map_or("", |next| next.1);
        }
        line.push_str(last);
        let line = line.trim();
        if let Some(name) = line.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
            section = format!("{name:.64}");
        } else if let Some((key, value)) = line.split_once('=') {
            let origin = SourceKey::at_line(number, key.trim());
            settings.push(UnitSetting { section: section.clone(), origin, value: value.trim().to_owned() });
        } else if !line.is_empty() {
            context.refuse(SourceKey::at_line(number, ""), "the line is not a setting", "write Key=value");
        }
    }
    settings
}

/// Replaces the specifiers that follow from the unit's name, which is given without `.service`.
pub(super) fn expand_specifiers(text: &str, unit: &str) -> Result<String, String> {
    let (prefix, instance) = unit.split_once('@').unwrap_or((unit, ""));
    let mut expanded = String::new();
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        match if c == '%' { chars.next() } else { None } {
            None | Some('%') => expanded.push(c),
            Some('n') => expanded.extend([unit, ".service"]),
            Some('N') => expanded.push_str(unit),
            Some('p') => expanded.push_str(prefix),
            Some('i') if !instance.is_empty() => expanded.push_str(instance),
            Some('i') => return Err(format!("%i needs an instance; name one with --name {prefix}@INSTANCE")),
            Some(other) => {
                return Err(format!("%{other} is not supported; write its value, or %% for a percent sign"));
            }
        }
    }
    Ok(expanded)
}

/// Splits a text into words, removing quotes and replacing escapes.
pub(super) fn split_words(text: &str) -> Result<Vec<String>, String> {
    let mut words = Vec::new();
    let mut word: Option<String> = None;
    let mut quote = None;
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        match (c, quote) {
            ('\\', _) => word.get_or_insert_default().push_str(&read_escape(&mut chars)?),
            (_, Some(open)) if c == open => quote = None,
            ('"' | '\'', None) => {
                quote = Some(c);
                word.get_or_insert_default();
            }
            (' ' | '\t' | '\n', None) => words.extend(word.take()),
            (';', None) if word.is_none() && chars.as_str().starts_with([' ', '\t']) => {
                return Err("the line has several commands; write each on its own line".to_owned());
            }
            _ => word.get_or_insert_default().push(c),
        }
    }
    words.extend(word);
    if quote.is_some() { Err("a quote is not closed".to_owned()) } else { Ok(words) }
}

fn read_escape(chars: &mut Chars<'_>) -> Result<String, String> {
    Ok(match chars.next().unwrap_or('\\') {
        'n' => "\n".to_owned(),
        'r' => "\r".to_owned(),
        't' => "\t".to_owned(),
        's' => " ".to_owned(),
        c @ ('\\' | '"' | '\'') => c.to_string(),
        ';' if matches!(chars.clone().next(), None | Some(' ')) => ";".to_owned(),
        c @ ('a' | 'b' | 'f' | 'v' | 'x' | 'u' | 'U' | '0'..='3') => {
            return Err(format!("the escape \\{c} is not supported; write the character itself"));
        }
        c => format!("\\{c}"),
    })
}

/// A piece of a word of a command.
pub(super) enum WordPart<'a> {
    Text(&'a str),
    /// `${NAME}`.
    Value(&'a str),
    /// `$NAME`, which counts only as a whole word, and may become several.
    Words(&'a str),
}

pub(super) fn split_references(word: &str) -> Vec<WordPart<'_>> {
    if let Some(name) = word.strip_prefix('$').filter(|name| !name.starts_with(['{', '$'])) {
        return vec![WordPart::Words(name)];
    }
    let mut parts = Vec::new();
    let mut rest = word;
    while let Some((before, after)) = rest.split_once('$') {
        let inner = after.strip_prefix('{').unwrap_or_default();
        let (name, end) = inner.split_at(inner.find(['}', ':', '$']).unwrap_or(0));
        let (part, next) = match end.strip_prefix('}') {
            Some(next) => (WordPart::Value(name), next),
            None => (WordPart::Text("$"), after.strip_prefix('$').unwrap_or(after)),
        };
        parts.extend([WordPart::Text(before), part]);
        rest = next;
    }
    parts.push(WordPart::Text(rest));
    parts
}

/// True if a file name matches a pattern with `*` and `?`.
pub(super) fn matches_pattern(pattern: &str, name: &str) -> bool {
    let name = Vec::from_iter(name.chars());
    // For each length, whether that much of the name matches the pattern so far.
    let mut matched = Vec::from_iter((0..=name.len()).map(|length| length == 0));
    for wanted in pattern.chars() {
        let mut next = vec![wanted == '*' && matched[0]];
        for (at, c) in name.iter().enumerate() {
            next.push(match wanted {
                '*' => matched[at + 1] || next[at],
                _ => matched[at] && (wanted == '?' || wanted == *c),
            });
        }
        matched = next;
    }
    matched[name.len()] && (name.first() != Some(&'.') || pattern.starts_with('.'))
}

/// Parses an `EnvironmentFile`, which has no references, and comments only on lines of their own.
pub(super) fn parse_environment_file(text: &str) -> Variables {
    let text = text.trim_start_matches('\u{feff}').replace("\r\n", "\n");
    let mut variables = Variables::new();
    let mut rest = text.as_str();
    while !rest.is_empty() {
        let (line, after) = rest.split_once('\n').unwrap_or((rest, ""));
        let Some((name, _)) = line.split_once('=').filter(|_| !line.trim_start().starts_with(['#', ';']))
        else {
            rest = after;
            continue;
        };
        let mut chars = rest[name.len() + 1..].chars();
        let value = read_file_value(&mut chars);
        let has_start = name.trim().starts_with(|c: char| !c.is_ascii_digit());
        if has_start && name.trim().chars().all(|c| c.is_ascii_alphanumeric() || c == '_') {
            variables.insert(name.trim().to_owned(), value);
        }
        rest = chars.as_str();
    }
    variables
}

fn read_file_value(chars: &mut Chars<'_>) -> String {
    let mut quoted = String::new();
    let mut plain = String::new();
    let mut quote = None;
    while let Some(c) = chars.next() {
        match (c, quote) {
            (_, Some(open)) if c == open => quote = None,
            ('\\', Some('"')) => match chars.next() {
                None | Some('\n') => {}
                Some(next @ ('"' | '\\' | '`' | '$')) => quoted.push(next),
                Some(next) => quoted.extend([c, next]),
            },
            (_, Some(_)) => quoted.push(c),
            ('\n', None) => break,
            ('\\', None) => plain.extend(chars.next().filter(|next| *next != '\n')),
            ('"' | '\'', None) if plain.is_empty() => quote = Some(c),
            (' ' | '\t', None) if plain.is_empty() => {}
            (_, None) => plain.push(c),
        }
    }
    quoted + plain.trim_end()
}
