//! The texts that stand for `DATABASE_URL` and its parts while a project's files are read, because only a node knows
//! their values.

use quorate_model::document::YamlValue;
use quorate_model::project_database::variables::DATABASE_VARIABLES;
use quorate_model::spec::write_reference;

/// A placeholder is one word for a shell, and begins with nothing that could continue the name of a variable.
pub(crate) const MARK: &str = "~quorate-inserts~";

pub(crate) fn write_placeholder(name: &str) -> String {
    format!("{MARK}{name}~")
}

pub(crate) fn has_placeholder(text: &str) -> bool {
    text.contains(MARK)
}

pub(crate) fn replace_placeholders(text: &str) -> String {
    let replace = |text: String, name: &&str| text.replace(&write_placeholder(name), &write_reference(name));
    DATABASE_VARIABLES.iter().fold(text.to_owned(), replace)
}

pub(crate) fn replace_placeholders_in(value: YamlValue) -> YamlValue {
    match value {
        YamlValue::Text(text) => YamlValue::Text(replace_placeholders(&text)),
        YamlValue::List(items) => YamlValue::List(items.into_iter().map(replace_placeholders_in).collect()),
        other => other,
    }
}
