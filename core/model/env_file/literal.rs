//! Parses `NAME=value` lines as release 0.6 did. Stored versions are read by these rules, so they must never change.

use super::Variables;

pub(super) fn parse_variables(text: &str) -> Result<Variables, String> {
    let mut rest = text.trim_start();
    let mut variables = Variables::new();
    while !rest.is_empty() {
        let line = rest.lines().next().unwrap_or_default();
        let line_error =
            |what: &str| format!("line {} {what}", text[..text.len() - rest.len()].matches('\n').count() + 1);
        let after = if line.starts_with('#') {
            &rest[line.len()..]
        } else {
            let (left, _) = line.split_once('=').ok_or_else(|| line_error("is not NAME=value"))?;
            let name = left.strip_prefix("export ").unwrap_or(left).trim();
            if name.is_empty() || !name.chars().all(|c| c.is_ascii_alphanumeric() || "_.-".contains(c)) {
                return Err(line_error("has no name of a variable before its ="));
            }
            let (value, after) = split_value(&rest[left.len() + 1..]).map_err(line_error)?;
            variables.insert(name.to_owned(), value);
            after
        };
        rest = after.trim_start();
    }
    Ok(variables)
}

/// Splits the text into its leading value and the remainder. A quoted value may span lines.
fn split_value(text: &str) -> Result<(String, &str), &'static str> {
    let mut chars = text.trim_start_matches([' ', '\t']).chars();
    let Some(quote @ ('"' | '\'')) = chars.next() else {
        let (line, after) = text.split_once('\n').unwrap_or((text, ""));
        let end = [" #", "\t#"].iter().filter_map(|mark| line.find(mark)).min().unwrap_or(line.len());
        return Ok((line[..end].trim().to_owned(), after));
    };
    let mut value = String::new();
    loop {
        match chars.next().ok_or("opens a quote that is not closed")? {
            c if c == quote => break,
            '\\' if quote == '"' => match chars.next() {
                Some('n') => value.push('\n'),
                Some(c @ ('"' | '\\' | '$')) => value.push(c),
                other => value.extend(['\\'].into_iter().chain(other)),
            },
            c => value.push(c),
        }
    }
    let after = chars.as_str().trim_start_matches([' ', '\t']);
    if after.is_empty() || after.starts_with(['\n', '#']) {
        Ok((value, after))
    } else {
        Err("goes on after its closing quote")
    }
}
