//! Writes values as YAML that parses back to the same values, and flattens them for comparison.

use std::collections::BTreeMap;

use crate::units::CpuMillis;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum YamlValue {
    Text(String),
    /// A number or boolean, which is never quoted.
    Unquoted(String),
    /// A list on one line.
    List(Vec<YamlValue>),
    /// Keys in order; an empty map is not written at all.
    Map(Vec<(String, YamlValue)>),
}

pub fn yaml_text(value: impl ToString) -> YamlValue {
    YamlValue::Text(value.to_string())
}

pub fn yaml_text_list(values: &[String]) -> YamlValue {
    YamlValue::List(values.iter().map(yaml_text).collect())
}

#[derive(Default)]
pub(crate) struct YamlMapBuilder(pub(crate) Vec<(String, YamlValue)>);

impl YamlMapBuilder {
    pub(crate) fn insert(&mut self, key: &str, value: YamlValue) {
        self.0.push((key.to_owned(), value));
    }

    pub(crate) fn insert_if_some(&mut self, key: &str, value: Option<YamlValue>) {
        self.0.extend(value.map(|value| (key.to_owned(), value)));
    }

    pub(crate) fn insert_flag(&mut self, key: &str, is_set: bool) {
        self.insert_if_some(key, is_set.then(|| yaml_unquoted(true)));
    }

    /// Inserts a list, unless it is empty.
    pub(crate) fn insert_list<T>(&mut self, key: &str, items: &[T], write: impl Fn(&T) -> YamlValue) {
        if !items.is_empty() {
            self.insert(key, YamlValue::List(items.iter().map(write).collect()));
        }
    }

    pub(crate) fn insert_texts(&mut self, key: &str, texts: &[impl ToString]) {
        self.insert_list(key, texts, |text| YamlValue::Text(text.to_string()));
    }

    pub(crate) fn into_value(self) -> YamlValue {
        YamlValue::Map(self.0)
    }
}

pub(crate) fn yaml_map<const N: usize>(pairs: [(&str, YamlValue); N]) -> YamlValue {
    YamlValue::Map(pairs.map(|(key, value)| (key.to_owned(), value)).into())
}

pub(crate) fn yaml_unquoted(value: impl ToString) -> YamlValue {
    YamlValue::Unquoted(value.to_string())
}

pub(crate) fn yaml_cores(value: CpuMillis) -> YamlValue {
    let digits = format!("{}.{:03}", value.0 / 1000, value.0 % 1000);
    yaml_unquoted(digits.trim_end_matches('0').trim_end_matches('.'))
}

/// A mapping of arbitrary keys to strings.
pub(crate) fn yaml_text_map(pairs: &BTreeMap<String, String>) -> YamlValue {
    YamlValue::Map(pairs.iter().map(|(key, value)| (key.clone(), yaml_text(value))).collect())
}

/// The word for a value, from the table that its parser chooses from.
pub(crate) fn yaml_choice<T: PartialEq>(words: &[(&str, T)], value: &T) -> YamlValue {
    yaml_text(words.iter().find(|(_, other)| other == value).map_or("", |(word, _)| *word))
}

/// Formats a command as a YAML list, ready to copy: `[sh, -c, "..."]`.
pub fn command_text<'a>(words: impl IntoIterator<Item = &'a str>) -> String {
    let is_option = |word: &str| {
        let name = word.trim_start_matches('-');
        name != word && !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '-')
    };
    let words =
        words.into_iter().map(|word| if is_option(word) { word.to_owned() } else { quote_if_needed(word) });
    format!("[{}]", words.collect::<Vec<_>>().join(", "))
}

impl YamlValue {
    /// Formats as YAML, with maps in block style and lists on one line.
    pub fn to_yaml(&self) -> String {
        let mut out = String::new();
        match self {
            YamlValue::Map(pairs) => write_map(pairs, 0, &mut out),
            other => {
                out.push_str(&other.to_inline_yaml());
                out.push('\n');
            }
        }
        out
    }

    /// As YAML on one line.
    pub fn to_inline_yaml(&self) -> String {
        match self {
            YamlValue::Text(text) => quote_if_needed(text),
            YamlValue::Unquoted(text) => text.clone(),
            YamlValue::List(items) => {
                format!("[{}]", items.iter().map(YamlValue::to_inline_yaml).collect::<Vec<_>>().join(", "))
            }
            YamlValue::Map(pairs) => {
                let pairs = pairs
                    .iter()
                    .map(|(key, value)| format!("{}: {}", quote_if_needed(key), value.to_inline_yaml()));
                format!("{{{}}}", pairs.collect::<Vec<_>>().join(", "))
            }
        }
    }

    /// Every leaf with its path, in order; a list is one leaf.
    pub fn leaf_values(&self) -> Vec<(String, String)> {
        let mut leaves = Vec::new();
        self.collect_leaves("", &mut leaves);
        leaves
    }

    fn collect_leaves(&self, path: &str, leaves: &mut Vec<(String, String)>) {
        let YamlValue::Map(pairs) = self else {
            leaves.push((path.to_owned(), self.to_inline_yaml()));
            return;
        };
        for (key, value) in pairs {
            let below = if path.is_empty() { key.clone() } else { format!("{path}.{key}") };
            value.collect_leaves(&below, leaves);
        }
    }
}

fn write_map(pairs: &[(String, YamlValue)], indent: usize, out: &mut String) {
    for (key, value) in pairs {
        match value {
            YamlValue::Map(inner) if inner.is_empty() => {}
            YamlValue::Map(inner) => {
                out.push_str(&format!("{:indent$}{}:\n", "", quote_if_needed(key)));
                write_map(inner, indent + 2, out);
            }
            other => {
                out.push_str(&format!(
                    "{:indent$}{}: {}\n",
                    "",
                    quote_if_needed(key),
                    other.to_inline_yaml()
                ));
            }
        }
    }
}

/// Returns the text unquoted if it cannot be misread, and otherwise as a JSON string, which is also valid YAML.
fn quote_if_needed(text: &str) -> String {
    let plain = text.starts_with(|c: char| c.is_ascii_alphabetic() || c == '/' || c == '_')
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "_./-@+".contains(c));
    let word = text.to_ascii_lowercase();
    let reserved = ["null", "true", "false", "yes", "no", "on", "off", "y", "n"].contains(&word.as_str());
    if plain && !reserved {
        return text.to_owned();
    }
    let mut out = String::from("\"");
    for c in text.chars() {
        match c {
            '"' => out.push_str("\\\""),
            '\\' => out.push_str("\\\\"),
            '\n' => out.push_str("\\n"),
            '\t' => out.push_str("\\t"),
            // Parsers disagree on some of these, and output to a terminal would replace all of them.
            c if crate::text::is_unsafe_in_terminal(c) => {
                out.push_str(&format!("\\u{:04x}", u32::from(c)));
            }
            c => out.push(c),
        }
    }
    out.push('"');
    out
}
