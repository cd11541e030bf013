//! Compose reads an unquoted value as a number, a boolean or a date, and prints it again: `1.10` becomes `1.1`, and
//! `022` becomes `18`. The containers have always seen that text, perhaps as a password, so they get the same here.

use quorate_model::document::{DocumentNode, DocumentValue};

use super::merge::entries_mut;
use crate::context::{ImportContext, SourceKey};

/// The keys of a service whose values Compose accepts in any of those types.
const RESPELLED_KEYS: [&str; 6] = ["environment", "labels", "sysctls", "ulimits", "group_add", "ports"];

pub(super) fn respell_service(context: &ImportContext<'_>, service: &mut DocumentNode) {
    for entry in entries_mut(service).iter_mut().filter(|entry| RESPELLED_KEYS.contains(&entry.key.as_str()))
    {
        respell_values(context, &entry.key, &mut entry.node);
    }
}

fn respell_values(context: &ImportContext<'_>, key: &str, node: &mut DocumentNode) {
    match &mut node.value {
        DocumentValue::Scalar { text, plain: true } => {
            if let Some(spelled) = respell(text).filter(|spelled| spelled != text) {
                let message = "as in Compose, this is read as a number, boolean or date, which changes its text; to keep the text, quote it";
                context.note(SourceKey::at_line(node.place.line, key), message);
                *text = spelled;
            }
        }
        DocumentValue::List(items) => items.iter_mut().for_each(|item| respell_values(context, key, item)),
        DocumentValue::Map(entries) => {
            entries.iter_mut().for_each(|it| respell_values(context, &it.key, &mut it.node));
        }
        DocumentValue::Scalar { .. } | DocumentValue::Null => {}
    }
}

/// Splits three numbers, of which the first has at most `first_digits` digits and the others at most two.
fn read_triple(text: &str, separator: char, first_digits: usize) -> Option<[u32; 3]> {
    let parts = text.split(separator).zip([first_digits, 2, 2, 0]).map(|(part, most)| {
        part.parse::<u32>().ok().filter(|_| part.len() <= most && !part.starts_with('+'))
    });
    parts.collect::<Option<Vec<u32>>>()?.try_into().ok()
}

/// Formats a YAML timestamp as Go prints a time.
fn respell_time(text: &str) -> Option<String> {
    let (date, clock) = text.split_once(['T', 't', ' ']).unwrap_or((text, "0:0:0"));
    let [year, month, day] = read_triple(date, '-', 4).filter(|_| date.find('-') == Some(4))?;
    let (clock, zone) = clock.split_at(clock.find(['Z', '+', '-']).unwrap_or(clock.len()));
    let zone = match (zone, text.contains(['T', 't'])) {
        ("", false) | ("Z" | "+00:00", true) => "+0000 UTC".to_owned(),
        (offset, true) if offset.len() == 6 => format!("{0} {0}", offset.replace(':', "")),
        _ => return None,
    };
    let (clock, fraction) = clock.split_at(clock.find('.').unwrap_or(clock.len()));
    let [hour, minute, second] = read_triple(clock, ':', 2)?;
    let days = match month {
        2 => {
            28 + u32::from(year.is_multiple_of(4) && (!year.is_multiple_of(100) || year.is_multiple_of(400)))
        }
        4 | 6 | 9 | 11 => 30,
        1..=12 => 31,
        _ => return None,
    };
    let is_valid = (1..=days).contains(&day) && hour < 24 && minute < 60 && second < 60;
    let fraction = fraction.trim_end_matches('0').trim_end_matches('.');
    is_valid
        .then(|| format!("{year:04}-{month:02}-{day:02} {hour:02}:{minute:02}:{second:02}{fraction} {zone}"))
}

fn respell(text: &str) -> Option<String> {
    if ["True", "TRUE", "False", "FALSE"].contains(&text) {
        return Some(text.to_lowercase());
    }
    let number = Some(text).filter(|text| !text.starts_with('_'))?.replace('_', "").to_lowercase();
    respell_integer(&number).or_else(|| respell_float(&number)).or_else(|| respell_time(text))
}

fn respell_integer(text: &str) -> Option<String> {
    let digits = text.strip_prefix(['-', '+']).unwrap_or(text);
    let prefixes = [("0x", 16), ("0o", 8), ("0b", 2), ("0", 8), ("", 10)];
    let (digits, radix) =
        prefixes.iter().find_map(|(prefix, radix)| Some((digits.strip_prefix(prefix)?, *radix)))?;
    let number = i128::from(u64::from_str_radix(digits, radix).ok().filter(|_| !digits.starts_with('+'))?);
    Some((if text.starts_with('-') { -number } else { number }).to_string())
}

/// Formats a number as Go does by default.
fn respell_float(text: &str) -> Option<String> {
    let number = text.parse::<f64>().ok().filter(|number| number.is_finite())?;
    let scientific = format!("{number:e}");
    let (digits, exponent) = scientific.split_once('e')?;
    let exponent: i32 = exponent.parse().ok()?;
    Some(if (-4..6).contains(&exponent) { number.to_string() } else { format!("{digits}e{exponent:+03}") })
}
