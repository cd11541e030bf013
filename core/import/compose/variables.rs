//! Compose's `${...}` references and `.env` files. A node's own reader of `.env` files deliberately differs: it leaves
//! `$NAME` alone, and knows no variables from outside the file.

use quorate_model::env_file::{Variables, is_storable_name};
use quorate_model::spec::escape_references;

use crate::context::{ImportContext, Remark, SourceKey, USE_COMMAND_LINE};
use crate::input::{ImportOptions, InputFile};

const MAX_NESTING: usize = 16;
const REFERENCE_REMEDY: &str = "write ${NAME} or ${NAME:-default}, or $$ for a dollar sign";

/// Replaces the references in one value.
pub(super) struct Interpolation<'a> {
    pub context: &'a ImportContext<'a>,
    pub at: &'a SourceKey,
    /// The first of these that has a variable decides.
    pub scopes: &'a [&'a Variables],
    /// True for a value in a file of variables. What looks like a reference there may be part of a password, so no
    /// remark quotes it.
    pub is_secret: bool,
}

/// The names of the variables that a text refers to.
pub(super) fn list_references(text: &str) -> impl Iterator<Item = &str> {
    let references = text.split("$$").flat_map(|part| part.split('$').skip(1));
    references.map(|rest| split_name(rest.trim_start_matches('{')).0)
}

fn split_name(text: &str) -> (&str, &str) {
    let is_end =
        |(at, c): &(usize, char)| !(c.is_ascii_alphabetic() || *c == '_' || (*at > 0 && c.is_ascii_digit()));
    text.split_at(text.char_indices().find(is_end).map_or(text.len(), |it| it.0))
}

/// Splits the text after an opening brace at the brace that closes it. Compose does not look at the character after an
/// opening brace, and takes the last closing brace of the line if its count does not come out even.
fn split_braced(text: &str) -> Option<(&str, &str)> {
    let mut depth = 1;
    let mut last = None;
    let mut is_skipped = false;
    for (at, c) in text.char_indices() {
        match c {
            '\n' if last.is_some() => break,
            '}' => {
                last = Some(at);
                depth -= i32::from(!is_skipped);
            }
            '{' => depth += i32::from(!is_skipped),
            _ => {}
        }
        if depth == 0 {
            break;
        }
        is_skipped = c == '{' && !is_skipped;
    }
    last.map(|end| (&text[..end], &text[end + 1..]))
}

/// Reduces a text that was expanded without an error to plain `${NAME}` and `$$`. `refer` writes one variable that is set.
pub(super) fn reduce_references(
    mut text: &str,
    variables: &Variables,
    refer: &mut dyn FnMut(&str, &str) -> String,
) -> String {
    let mut reduced = String::new();
    while let Some((before, after)) = text.split_once('$') {
        reduced.push_str(before);
        let (inner, rest) =
            after.strip_prefix('{').and_then(split_braced).unwrap_or_else(|| split_name(after));
        let (name, operation) = split_name(inner);
        let value = variables.get(name).filter(|value| !(operation.starts_with(':') && value.is_empty()));
        text = rest;
        reduced.push_str(&match (operation.trim_start_matches(':').split_at_checked(1), value) {
            _ if inner.is_empty() => {
                text = rest.strip_prefix('$').unwrap_or(rest);
                escape_references("$")
            }
            (Some(("-", other)), None) | (Some(("+", other)), Some(_)) => {
                reduce_references(other, variables, refer)
            }
            (_, Some(value)) => refer(name, value),
            (_, None) => String::new(),
        });
    }
    reduced + text
}

impl Interpolation<'_> {
    pub fn expand(&self, text: &str) -> Option<String> {
        self.expand_nested(text, 0)
    }

    fn find(&self, name: &str) -> Option<&String> {
        self.scopes.iter().find_map(|scope| scope.get(name))
    }

    /// True for a value of `PROJECT.env`. Without a host, that file is being reviewed on its own.
    fn is_stored(&self) -> bool {
        self.is_secret
            && self.context.options.is_archive
            && self.context.host.is_none_or(|host| host.is_stored(&self.context.find_path(self.at)))
    }

    fn expand_nested(&self, mut text: &str, depth: usize) -> Option<String> {
        if depth > MAX_NESTING {
            return self.context.fail(
                self.at,
                format!("references are nested more than {MAX_NESTING} deep"),
                "",
            );
        }
        let mut expanded = String::new();
        while let Some((before, after)) = text.split_once('$') {
            if after.starts_with('$') && self.context.host.is_none() && self.is_stored() {
                self.context.refuse(
                    self.at,
                    r"$$ or \$ gives a single $",
                    "put the value in single quotes to keep both characters",
                );
            }
            let (value, rest) = match (after.strip_prefix('{').map(split_braced), split_name(after)) {
                (Some(Some((inner, rest))), _) => (self.expand_braced(inner, depth)?, rest),
                (Some(None), _) => return self.context.fail(self.at, "${ is not closed", REFERENCE_REMEDY),
                (None, ("", rest)) => ("$".to_owned(), rest.strip_prefix('$').unwrap_or(rest)),
                (None, (name, rest)) => (self.expand_name(name)?, rest),
            };
            self.context.count_bytes(self.at, value.len())?;
            expanded.extend([before, &value]);
            text = rest;
        }
        Some(expanded + text)
    }

    fn expand_name(&self, name: &str) -> Option<String> {
        let value = self.find(name);
        if value.is_none() && self.is_stored() {
            self.context.refuse(
                self.at,
                "a deploy refuses this value, because its $ refers to a variable that is not set",
                "put the value in single quotes to keep the $, or write ${NAME:-} for an optional variable, and store the file again",
            );
            return Some(String::new());
        }
        if value.is_none() && self.context.host.is_none() {
            let message = format!("no .env file is read here, so ${name} has no value");
            return self.context.fail(self.at, message, &format!("write the value; or {USE_COMMAND_LINE}"));
        }
        if value.is_none() && matches!(name, "QUORATE_COMMIT" | "QUORATE_RELEASE") {
            let message = "these variables exist only in the running container, and are empty here; let the program read them, or write $$ in a shell command";
            self.context.note_about(self.at, message, name);
        } else if value.is_none() && self.is_secret {
            let message = "as in Compose, a $ in the value refers to a variable that is not set and so is empty; to keep the $, put the value in single quotes";
            self.context.note(self.at, message);
        } else if value.is_none() && self.context.options.is_archive {
            let message =
                format!("these variables are empty until you {}", self.context.advise_on_variable());
            self.context.note_about(self.at, message, name);
        } else if value.is_none() {
            self.context.note_about(self.at, "as in Compose, variables that are not set are empty", name);
        }
        Some(value.cloned().unwrap_or_default())
    }

    fn expand_braced(&self, inner: &str, depth: usize) -> Option<String> {
        let (name, rest) = split_name(inner);
        let value = self.find(name).filter(|value| !(rest.starts_with(':') && value.is_empty()));
        let operation =
            rest.strip_prefix(':').unwrap_or(rest).split_at_checked(1).filter(|_| !name.is_empty());
        match (operation, value) {
            (None, _) if rest.is_empty() && !name.is_empty() => self.expand_name(name),
            (Some(("-" | "?", _)), Some(value)) => Some(value.clone()),
            (Some(("-", other)), None) | (Some(("+", other)), Some(_)) => {
                self.expand_nested(other, depth + 1)
            }
            (Some(("+", _)), None) => Some(String::new()),
            (Some(("?", _)), None) if self.is_secret => self.context.fail(
                self.at,
                "the value requires a variable that is not set",
                "set it, or put the value in single quotes",
            ),
            (Some(("?", reason)), None) => {
                let message = format!("${name} needs a value: {reason}");
                self.context.fail(
                    self.at,
                    message.trim_end_matches([':', ' ']),
                    &self.context.advise_on_variable(),
                )
            }
            _ => self.context.fail(self.at, "Compose does not know this form of ${...}", REFERENCE_REMEDY),
        }
    }
}

/// Lists the values of `PROJECT.env` that a deploy would refuse or shorten. No remark quotes a value.
pub fn review_stored_variables(file: &InputFile) -> Vec<Remark> {
    let options = ImportOptions { is_archive: true, ..ImportOptions::default() };
    let context = ImportContext::new(&options, None);
    let given = Variables::from([("PWD".to_owned(), ".".to_owned())]);
    parse_env_file(&context, file, &[&given], &Variables::new());
    context.finish().unwrap_or_else(|refusals| refusals)
}

/// Parses a `.env` file. Its references use `outer` first, then its own earlier lines, and then `earlier` files.
pub(super) fn parse_env_file(
    context: &ImportContext<'_>,
    file: &InputFile,
    outer: &[&Variables],
    earlier: &Variables,
) -> Option<Variables> {
    let (mut line, text) = context.add_file(file, "");
    let mut variables = Variables::new();
    let mut rest = text.as_str();
    while !rest.is_empty() {
        let at = SourceKey::at_line(line, "");
        let scopes = [outer, &[&variables, earlier]].concat();
        let (assignment, after) =
            parse_statement(&Interpolation { context, at: &at, scopes: &scopes, is_secret: true }, rest)?;
        if let Some((name, _)) = assignment
            .as_ref()
            .filter(|(name, _)| name.starts_with("COMPOSE_") || name.starts_with("DATABASE_"))
        {
            context.setting_lines.borrow_mut().insert(name.clone(), line);
        }
        variables.extend(assignment);
        line += rest[..rest.len() - after.len()].matches('\n').count() as u32;
        rest = after;
    }
    Some(variables)
}

/// Parses a file with `format: raw`, in which everything after the `=` is the value.
pub(super) fn parse_raw_file(
    context: &ImportContext<'_>,
    file: &InputFile,
    outer: &[&Variables],
) -> Option<Variables> {
    let (first_line, text) = context.add_file(file, "");
    let mut variables = Variables::new();
    for (number, line) in (first_line..).zip(text.lines().map(str::trim_start)) {
        let at = SourceKey::at_line(number, "");
        let (name, value) = match line.split_once('=') {
            _ if line.is_empty() || line.starts_with('#') => continue,
            Some((name, value)) => (name, Some(value)),
            None => (line, outer.iter().find_map(|scope| scope.get(line)).map(String::as_str)),
        };
        if !is_storable_name(name) {
            return context.fail(at, "the line sets no variable", "write NAME=value");
        }
        if name.starts_with("DATABASE_") {
            context.setting_lines.borrow_mut().insert(name.to_owned(), number);
        }
        context.count_bytes(&at, value.map_or(0, str::len))?;
        variables.extend(value.map(|value| (name.to_owned(), value.to_owned())));
    }
    Some(variables)
}

fn split_line(text: &str) -> (&str, &str) {
    text.split_once('\n').unwrap_or((text, ""))
}

fn skip_blanks(text: &str) -> &str {
    text.trim_start_matches(|c: char| c.is_whitespace() && c != '\n')
}

/// Returns the variable that the first statement sets, if any, and the remaining text.
pub(super) fn parse_statement<'t>(
    values: &Interpolation<'_>,
    text: &'t str,
) -> Option<(Option<(String, String)>, &'t str)> {
    let text = skip_blanks(text);
    if text.is_empty() || text.starts_with(['#', '\n']) {
        return Some((None, split_line(text).1));
    }
    let (left, right) = text.split_at(text.find(['=', ':', '\n']).unwrap_or(text.len()));
    let name = match Vec::from_iter(left.split_whitespace())[..] {
        [name] | ["export", name] if is_storable_name(name) => name,
        _ if left.starts_with('\u{feff}') => {
            let message = "the line begins with an invisible byte order mark, probably of a second file";
            return values.context.fail(values.at, message, "remove it");
        }
        _ => return values.context.fail(values.at, "the line sets no variable", "write NAME=value"),
    };
    // The name is left out, because it may be a part of a value.
    if !right.starts_with(['=', ':']) && values.find(name).is_none() {
        let message = "the line has no = and sets nothing; if it continues the value above, put that whole value in quotes";
        values.context.note(values.at, message);
    }
    let at = SourceKey::at_line(values.at.place.line, name);
    let values = &Interpolation { at: &at, ..*values };
    let (value, rest) = match right.strip_prefix(['=', ':']) {
        Some(value) => parse_value(values, skip_blanks(value)).map(|(value, rest)| (Some(value), rest))?,
        None => (values.expand(&format!("${{{name}-}}")).filter(|_| values.find(name).is_some()), right),
    };
    Some((value.map(|value| (name.to_owned(), value)), rest))
}

fn parse_value<'t>(values: &Interpolation<'_>, text: &'t str) -> Option<(String, &'t str)> {
    let mut chars = text.chars();
    let Some(quote) = chars.next().filter(|c| matches!(c, '"' | '\'')) else {
        let (line, rest) = split_line(text);
        return Some((values.expand(line.split(" #").next()?.trim_end())?, rest));
    };
    let mut value = String::new();
    while let Some(c) = chars.next() {
        match c {
            '\\' if quote == '"' && chars.as_str().starts_with('0') => {
                let (text, rest) = read_octal_escape(&chars.as_str()[1..]);
                value.push_str(&text);
                chars = rest.chars();
            }
            '\\' => value.extend(chars.next().map(|escaped| unescape(escaped, quote))),
            '"' if c == quote => {
                return Some((values.expand(&value)?, check_line_end(values, chars.as_str())?));
            }
            '\'' if c == quote => return Some((value, check_line_end(values, chars.as_str())?)),
            _ => value.push(c),
        }
    }
    values.context.fail(values.at, "a quote is not closed", "close it")
}

/// Compose reads the text after a closing quote as the next statement, which is rarely what was meant.
fn check_line_end<'t>(values: &Interpolation<'_>, rest: &'t str) -> Option<&'t str> {
    const REMEDY: &str = "if that quote belongs to the value, write a \\ before it";
    let tail = split_line(rest).0.trim();
    if tail.is_empty() || tail.starts_with('#') {
        return Some(rest);
    }
    let (name, _) = tail.split_once(['=', ':']).unwrap_or((tail, ""));
    if !is_storable_name(name.strip_prefix("export ").unwrap_or(name).trim()) {
        return values.context.fail(values.at, "text follows the quote that ends the value", REMEDY);
    }
    values.context.note(
        values.at,
        format!("as in Compose, the value ends at its second quote, before the line does; {REMEDY}"),
    );
    Some(rest)
}

/// Reads what follows `\0`. Unless that is a byte in three octal digits, Compose drops only the zero.
fn read_octal_escape(text: &str) -> (String, &str) {
    let digits = text.get(..3).filter(|digits| digits.bytes().all(|byte| byte.is_ascii_digit()));
    match digits.and_then(|digits| u8::from_str_radix(digits, 8).ok()) {
        Some(byte) => (char::from(byte).to_string(), &text[3..]),
        None => ("\\".to_owned(), text),
    }
}

fn unescape(escaped: char, quote: char) -> String {
    let text = match (quote, escaped) {
        _ if escaped == quote => return quote.to_string(),
        ('"', 'a') => "\x07",
        ('"', 'b') => "\x08",
        ('"', 'f') => "\x0c",
        ('"', 'n') => "\n",
        ('"', 'r') => "\r",
        ('"', 't') => "\t",
        ('"', 'v') => "\x0b",
        ('"', '\\') => "\\",
        ('"', '$') => "$$",
        _ => return format!("\\{escaped}"),
    };
    text.to_owned()
}
