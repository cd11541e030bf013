//! Rewrites a structured log line for reading: its level and message first, then the other fields as `name=value`.

use std::collections::BTreeMap;

use quorate_model::text::clean_lines;
use serde::de::IgnoredAny;

const LEVEL_KEYS: [&str; 6] = ["level", "severity", "lvl", "log.level", "levelname", "level_name"];
const MESSAGE_KEYS: [&str; 3] = ["message", "msg", "event"];

/// Returns the readable form, with colour sequences, or `None` if the line is not a JSON object.
pub fn to_readable(line: &str) -> Option<String> {
    let mut fields = split_fields(line)?;
    let mut take = |keys: &[&str]| keys.iter().find_map(|key| fields.remove(*key)).map(to_text);
    let level = take(&LEVEL_KEYS);
    let message = take(&MESSAGE_KEYS);
    let level = level.map(|level| {
        // Pino and Bunyan write numbers.
        let level = match level.parse::<u8>() {
            Ok(10..20) => "TRACE".to_owned(),
            Ok(20..30) => "DEBUG".to_owned(),
            Ok(30..40) => "INFO".to_owned(),
            Ok(40..50) => "WARN".to_owned(),
            Ok(50..60) => "ERROR".to_owned(),
            Ok(60..70) => "FATAL".to_owned(),
            _ => level.to_uppercase(),
        };
        let colour = match level.get(..3) {
            Some("ERR" | "FAT" | "CRI" | "PAN") => 31,
            Some("WAR") => 33,
            _ => 2,
        };
        format!("\u{1b}[{colour}m{level:<5}\u{1b}[0m")
    });
    let others = fields
        .iter()
        .map(|(name, value)| format!("\u{1b}[2m{}=\u{1b}[0m{}", crate::format::clean(name), to_text(value)));
    Some(level.into_iter().chain(message).chain(others).collect::<Vec<_>>().join(" "))
        .filter(|text| !text.is_empty())
}

/// Splits an object into its names and their values as written, because parsing would round long numbers.
fn split_fields(line: &str) -> Option<BTreeMap<String, &str>> {
    let mut rest = line.trim().strip_prefix('{')?;
    let mut fields = BTreeMap::new();
    loop {
        let (name, after) = split_value(rest)?;
        let (value, after) = split_value(after.strip_prefix(':')?)?;
        fields.insert(serde_json::from_str::<String>(name).ok()?, value);
        if after == "}" {
            return Some(fields);
        }
        rest = after.strip_prefix(',')?;
    }
}

/// Returns the first JSON value of a text, and what follows it.
fn split_value(text: &str) -> Option<(&str, &str)> {
    let mut values = serde_json::Deserializer::from_str(text).into_iter::<IgnoredAny>();
    values.next()?.ok()?;
    let (value, after) = text.split_at_checked(values.byte_offset())?;
    Some((value.trim_start(), after.trim_start()))
}

fn to_text(value: &str) -> String {
    let text = serde_json::from_str::<String>(value).unwrap_or_else(|_| value.to_owned());
    // Line breaks are kept, so that a stack trace has one frame on each row.
    clean_lines(text.trim_end_matches(['\r', '\n']))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_stay_as_written_and_only_whole_objects_are_rewritten() {
        let text = to_readable(r#"{"n":12345678901234567890123, "msg" : "a\"b", "o":{"p":1.50}}"#).unwrap();
        let plain = text.replace("\u{1b}[2m", "").replace("\u{1b}[0m", "");
        assert_eq!(plain, r#"a"b n=12345678901234567890123 o={"p":1.50}"#);
        for other in ["{}", "[1]", r#"{"a":1"#, r#"{"a":1} x"#, r#"{"a":1,}"#, "{1:2}"] {
            assert_eq!(to_readable(other), None, "{other}");
        }
    }
}
