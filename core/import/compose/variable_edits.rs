//! Reads and changes single variables in a `.env` file, and leaves its other lines as they are.

use std::ops::Range;

use quorate_model::env_file::{Variables, is_storable_name, write_assignment};
use quorate_model::spec::SecretValues;

use super::variables::{Interpolation, parse_statement};
use crate::context::{ImportContext, SourceKey};
use crate::input::{ImportOptions, InputFile};

/// A file with Unix line ends, and its assignments.
struct ParsedFile {
    text: String,
    places: Vec<(String, Range<usize>)>,
    variables: Variables,
}

fn parse_file(text: &str) -> Result<ParsedFile, String> {
    let options = ImportOptions { is_archive: true, ..ImportOptions::default() };
    let context = ImportContext::new(&options, None);
    let (_, text) = context.add_file(&InputFile { path: String::new(), text: text.to_owned() }, "");
    let at = SourceKey::at_line(1, "");
    let mut variables = Variables::new();
    let mut places = Vec::new();
    let mut start = 0;
    while start < text.len() {
        let values = Interpolation { context: &context, at: &at, scopes: &[&variables], is_secret: true };
        let Some((assignment, rest)) = parse_statement(&values, &text[start..]) else {
            return Err(format!("line {} cannot be read", text[..start].matches('\n').count() + 1));
        };
        let end = text.len() - rest.len();
        places.extend(assignment.iter().map(|(name, _)| (name.clone(), start..end)));
        variables.extend(assignment);
        start = end;
    }
    Ok(ParsedFile { text, places, variables })
}

/// No error quotes a value.
pub fn read_variables(text: &str) -> Result<SecretValues, String> {
    let mut values = SecretValues::default();
    values.extend(parse_file(text)?.variables);
    Ok(values)
}

/// Sets a variable to exactly this value, or removes it. It keeps its place, because later lines may refer to it.
pub fn edit_variable(text: &str, name: &str, value: Option<&str>) -> Result<String, String> {
    if !is_storable_name(name) {
        return Err("the name of a variable has only letters, digits, _, - and dots".to_owned());
    }
    let ParsedFile { mut text, places, .. } = parse_file(text)?;
    let line = value.map(|value| write_assignment(name, value)).unwrap_or_default();
    let own = Vec::from_iter(places.into_iter().filter(|(other, _)| other == name).map(|(_, place)| place));
    if own.is_empty() && !line.is_empty() {
        let separator = if text.is_empty() || text.ends_with('\n') { "" } else { "\n" };
        return Ok(format!("{text}{separator}{line}"));
    }
    for place in own.into_iter().rev() {
        // A quoted value ends before its line does.
        let is_open = !text[..place.end].ends_with('\n') && text[place.end..].starts_with('\n');
        text.replace_range(place.start..place.end + usize::from(is_open), &line);
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = "# keys\r\nexport A=\"one\ntwo\"\r\nURL=x:${A}\r\nB=b";

    #[test]
    fn an_edit_changes_one_assignment_and_any_value_is_read_back() {
        for value in ["", "plain", "a$b ${C} $$ # d", "it's \"so\" \\n \\$ \\0", "two\nlines\r"] {
            let edited = edit_variable(FILE, "A", Some(value)).unwrap();
            let read = read_variables(&edited).unwrap();
            assert_eq!([&read.expose()["A"], &read.expose()["URL"]], [value, &format!("x:{value}")]);
            assert!(edited.starts_with("# keys\nA=") && edited.ends_with("\nURL=x:${A}\nB=b"), "{edited}");
        }
        assert_eq!(edit_variable(FILE, "A", None).unwrap(), "# keys\nURL=x:${A}\nB=b");
        assert!(edit_variable(FILE, "C", Some("c")).unwrap().ends_with("B=b\nC='c'\n"));
        assert!(edit_variable(FILE, "C=c", Some("c")).is_err());
    }
}
