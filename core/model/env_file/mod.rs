//! Parses `NAME=value` lines, as in a `.env` file. Nothing is expanded. Errors never quote the text, because it may be
//! a secret.

use std::collections::BTreeMap;

use crate::document::decode_text;

/// Parses the variables of a file. If a name occurs twice, the later value wins.
pub fn parse_env_file(bytes: &[u8]) -> Result<BTreeMap<String, String>, String> {
    let text = decode_text(bytes)
        .ok()
        .filter(|text| !text.contains('\0'))
        .ok_or("it is no text in UTF-8 or UTF-16")?;
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    let mut rest = text.trim_start_matches('\u{feff}').trim_start();
    let mut variables = BTreeMap::new();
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_as_people_save_them_read_alike() {
        let text = "# shop\nexport A = 1 # one\n\nB=\"x \\\"y\\\"\\n\" # two\nC='a\n$b'\nD=\nE=p#w=d";
        let wanted = [("A", "1"), ("B", "x \"y\"\n"), ("C", "a\n$b"), ("D", ""), ("E", "p#w=d")];
        let windows = format!("\u{feff}{}\r\n", text.replace('\n', "\r\n"));
        let wide: Vec<u8> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [text.as_bytes(), windows.as_bytes(), &wide] {
            assert_eq!(
                parse_env_file(bytes),
                Ok(wanted.map(|(name, value)| (name.to_owned(), value.to_owned())).into())
            );
        }
    }

    #[test]
    fn a_mistake_is_named_by_its_line_alone() {
        for line in ["hunter2", "B='hunter2", "B='a'hunter2", "hunter2 x=1"] {
            let error = parse_env_file(format!("A=1\n\n{line}\n").as_bytes()).unwrap_err();
            assert!(error.starts_with("line 3 ") && !error.contains("hunter2"), "{error}");
        }
    }
}
