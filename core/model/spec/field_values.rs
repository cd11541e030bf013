//! Parses small values of a service description: signals, conditions, durations, names of variables.

use std::ops::RangeInclusive;

use crate::document::{Field, quote_shortened};
use crate::spec::{Constraint, Priority};
use crate::units::{MAX_MEMORY_MIB, MemoryMib, Millis, SizeUnit};

pub const MAX_REPLICAS: u32 = 10_000;
pub(super) const MAX_ARGUMENTS: usize = 256;
pub(super) const MAX_COMMAND_BYTES: usize = 64 * 1024;

pub(crate) const PRIORITY_NAMES: [(&str, Priority); 4] = [
    ("critical", Priority::Critical),
    ("high", Priority::High),
    ("normal", Priority::Normal),
    ("low", Priority::Low),
];

/// Linux signal numbers, which are the same on every architecture that Quorate is built for.
const SIGNAL_NUMBERS: [(&str, i32); 16] = [
    ("HUP", 1),
    ("INT", 2),
    ("QUIT", 3),
    ("ABRT", 6),
    ("KILL", 9),
    ("USR1", 10),
    ("USR2", 12),
    ("PIPE", 13),
    ("ALRM", 14),
    ("TERM", 15),
    ("CONT", 18),
    ("STOP", 19),
    ("TSTP", 20),
    ("WINCH", 28),
    ("IO", 29),
    ("PWR", 30),
];

/// `SIGRTMIN`, as programs see it.
const FIRST_REALTIME_SIGNAL: i32 = 34;

/// A signal by name, with or without SIG, or by number; `SIGRTMIN+3` is 37.
pub fn parse_signal(text: &str) -> Result<i32, String> {
    let capitals = text.to_ascii_uppercase();
    let name = capitals.strip_prefix("SIG").unwrap_or(&capitals);
    let by_name = SIGNAL_NUMBERS.iter().find(|(known, _)| *known == name).map(|(_, number)| *number);
    let realtime =
        || Some(FIRST_REALTIME_SIGNAL + name.strip_prefix("RTMIN+")?.parse::<u8>().ok().map(i32::from)?);
    let by_number = || text.parse::<i32>().ok();
    let number = by_name.or_else(realtime).or_else(by_number).filter(|number| (1..=64).contains(number));
    number.ok_or_else(|| format!("{text:?} is not a signal"))
}

/// Formats a signal by name, or by number if it has no name.
pub fn signal_name(number: i32) -> String {
    SIGNAL_NUMBERS
        .iter()
        .find(|(_, known)| *known == number)
        .map_or_else(|| number.to_string(), |(name, _)| format!("SIG{name}"))
}

/// Parses `ATTRIBUTE == VALUE` or `ATTRIBUTE != VALUE`. Quotes around either side are removed.
pub(super) fn parse_constraint(text: &str) -> Result<Constraint, String> {
    let invalid = || format!("{text:?} is not a condition");
    let (attribute, equal, value) = match (text.split_once("=="), text.split_once("!=")) {
        (Some((attribute, value)), None) => (attribute, true, value),
        (None, Some((attribute, value))) => (attribute, false, value),
        (None, None) => {
            text.split_once('=').map(|(attribute, value)| (attribute, true, value)).ok_or_else(invalid)?
        }
        (Some(_), Some(_)) => return Err(invalid()),
    };
    let attribute = trim_quotes(attribute);
    let value = trim_quotes(value);
    let is_name_char = |c: char| c.is_ascii_alphanumeric() || "-._/".contains(c);
    if attribute.is_empty() || value.is_empty() || !attribute.chars().all(is_name_char) || value.contains('=')
    {
        return Err(invalid());
    }
    Ok(Constraint { attribute: attribute.to_owned(), equal, value: value.to_owned() })
}

/// Suggests a valid name similar to this one: `groesse` for `größe`, `my-web` for `my web!`. Empty if there is none.
pub(super) fn spell_plainly(name: &str) -> String {
    let mut plain = String::new();
    for c in name.trim().chars().take(63) {
        let spelled = match c {
            c if c.is_ascii_alphanumeric() || "-._".contains(c) => Some(c),
            'à'..='ã' | 'å' | 'ā' | 'ă' | 'ą' => Some('a'),
            'ç' | 'ć' | 'č' => Some('c'),
            'è'..='ë' | 'ē' | 'ę' | 'ě' => Some('e'),
            'ì'..='ï' | 'ī' | 'ı' => Some('i'),
            'ñ' | 'ń' | 'ň' => Some('n'),
            'ò'..='õ' | 'ő' | 'ō' => Some('o'),
            'ù'..='û' | 'ů' | 'ű' | 'ū' => Some('u'),
            'ý' | 'ÿ' => Some('y'),
            'ś' | 'š' | 'ş' => Some('s'),
            'ź' | 'ż' | 'ž' => Some('z'),
            'ł' => Some('l'),
            'ř' => Some('r'),
            _ => None,
        };
        match (c, spelled) {
            (_, Some(letter)) => plain.push(letter),
            ('ä' | 'æ', _) => plain.push_str("ae"),
            ('ö' | 'ø' | 'œ', _) => plain.push_str("oe"),
            ('ü', _) => plain.push_str("ue"),
            ('ß', _) => plain.push_str("ss"),
            _ if plain.ends_with('-') => {}
            _ => plain.push('-'),
        }
    }
    let plain = plain.trim_matches(|c: char| !c.is_ascii_alphanumeric());
    plain.chars().take(63).collect()
}

/// Removes surrounding blanks and pairs of quotes.
fn trim_quotes(text: &str) -> &str {
    let text = text.trim();
    let inner = ['"', '\''].iter().find_map(|quote| text.strip_prefix(*quote)?.strip_suffix(*quote));
    inner.map_or(text, trim_quotes)
}

/// Parses a range such as `1s..60s`. The first duration must not exceed the second.
pub(super) fn parse_duration_range(
    text: &str,
    range: RangeInclusive<Millis>,
) -> Result<(Millis, Millis), String> {
    let invalid = || format!("{text:?} is not a span of time");
    let (low, high) = text.split_once("..").ok_or_else(invalid)?;
    let low: Millis = low.trim().parse().map_err(|_| invalid())?;
    let high: Millis = high.trim().parse().map_err(|_| invalid())?;
    if low > high {
        return Err(format!("{low} is longer than {high}"));
    }
    if range.contains(&low) && range.contains(&high) {
        Ok((low, high))
    } else {
        Err(format!("{text} is out of range"))
    }
}

/// Which names a variable may have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum VariableNames {
    /// Any name that a process can receive. Some programs read names such as `discovery.type`.
    Any,
    /// Only the names that systemd accepts.
    Identifiers,
}

/// The variables that tell the SDKs and the command line which cluster to call. A node never sets them for an instance.
const CLIENT_VARIABLES: [&str; 8] = [
    "QUORATE_HTTP",
    "QUORATE_API_TOKEN",
    "QUORATE_CA_FILE",
    "QUORATE_GROUP",
    "QUORATE_ENDPOINT",
    "QUORATE_SECRET_FILE",
    "QUORATE_CONTEXT",
    "QUORATE_DATA_DIR",
];

/// The number of the release to which an instance belongs. A file may set this variable and the next one itself.
pub const RELEASE_VARIABLE: &str = "QUORATE_RELEASE";
pub const COMMIT_VARIABLE: &str = "QUORATE_COMMIT";

/// Refuses a name that a variable may not have here.
pub(super) fn check_variable_name(name: &str, allowed: VariableNames) -> Result<(), String> {
    let possible = !name.is_empty()
        && name.len() <= 256
        && !name.chars().any(|c| c == '=' || c.is_whitespace() || c.is_control());
    if !possible {
        return Err(format!("{} is not the name of a variable", quote_shortened(name)));
    }
    let identifier = !name.starts_with(|c: char| c.is_ascii_digit())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
    if allowed == VariableNames::Identifiers && !identifier {
        return Err(format!(
            "{} is not the name of a variable for systemd, which takes letters, digits and _",
            quote_shortened(name)
        ));
    }
    let is_free = CLIENT_VARIABLES.contains(&name)
        || [RELEASE_VARIABLE, COMMIT_VARIABLE].contains(&name)
        || crate::project_clone::CLONE_VARIABLES.contains(&name);
    if name.starts_with("QUORATE_") && !is_free {
        return Err(format!(
            "{name:.64} is a reserved name: the prefix QUORATE_ is kept for variables that the node itself sets"
        ));
    }
    Ok(())
}

/// Normalizes a relative path by removing `.` and empty components. Returns `None` if the path is absolute, is empty or
/// contains `..`.
pub(super) fn normalize_relative_path(path: &str) -> Option<String> {
    let parts: Vec<&str> = path.split('/').filter(|part| !part.is_empty() && *part != ".").collect();
    (!path.starts_with('/') && !parts.is_empty() && !parts.contains(&"..")).then(|| parts.join("/"))
}

pub(super) const MAX_PATH_BYTES: usize = 4_096;

pub(super) fn parse_absolute_path(field: &Field<'_>) -> Option<String> {
    field.parse_with(
        MAX_PATH_BYTES,
        "write an absolute path without .., such as /srv/data",
        normalize_absolute_path,
    )
}

/// Normalizes an absolute path by removing `.` and empty components. A path with `..` is rejected.
pub(super) fn normalize_absolute_path(path: &str) -> Result<String, String> {
    if path.starts_with(['~', '$']) {
        return Err(format!(
            "{} is not an absolute path: no shell fills it in, and each node has its own",
            quote_shortened(path)
        ));
    }
    if !path.starts_with('/') {
        return Err(format!("{} is not an absolute path", quote_shortened(path)));
    }
    if path.chars().any(char::is_control) {
        return Err(format!("{} holds a control character", quote_shortened(path)));
    }
    let parts: Vec<&str> = path.split('/').filter(|part| !part.is_empty() && *part != ".").collect();
    if parts.contains(&"..") {
        return Err(format!("{} leads upwards by ..", quote_shortened(path)));
    }
    Ok(format!("/{}", parts.join("/")))
}

/// Accepts `NAME` or `NUMBER`, optionally followed by `:GROUP`.
pub(super) fn check_user(text: &str) -> Result<String, String> {
    // The largest uid or gid that engines accept.
    const MAX_ACCOUNT: u32 = i32::MAX as u32;
    let good = |part: &str| {
        let number = part.bytes().all(|b| b.is_ascii_digit());
        is_account_name(part) && (!number || part.parse::<u32>().is_ok_and(|number| number <= MAX_ACCOUNT))
    };
    match text.split_once(':') {
        None if good(text) => Ok(text.to_owned()),
        Some((account, group)) if good(account) && good(group) => Ok(text.to_owned()),
        _ => Err(format!("{} is not an account", quote_shortened(text))),
    }
}

/// True if engines accept this name for a volume or network.
pub(super) fn is_engine_name(name: &str) -> bool {
    name.len() <= 255
        && name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "_.-".contains(c))
}

/// True if this is a valid account name or number.
pub(super) fn is_account_name(name: &str) -> bool {
    let good = |c: char| c.is_ascii_alphanumeric() || "_-.$".contains(c);
    !name.is_empty() && !name.starts_with('-') && name.chars().all(good)
}

/// The value of a key in a mapping whose keys another parser has checked.
pub(super) fn find_entry<'a>(field: &Field<'a>, key: &str) -> Option<Field<'a>> {
    field.entries().into_iter().find(|(own, value)| *own == key && !value.is_null()).map(|(_, value)| value)
}

pub(super) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Memory: a size, or a number of MiB.
pub(super) fn parse_memory(field: &Field<'_>, least: u64) -> Option<MemoryMib> {
    field.parse_size(least..=MAX_MEMORY_MIB, SizeUnit::Mib).map(MemoryMib)
}
