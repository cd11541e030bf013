//! Words for times, counts and lists.

use std::fmt::Display;

use quorate_model::spec::ExecutorKind;
use quorate_model::text::clean_line;
use quorate_model::units::Millis;

/// More items than this are counted instead of named.
const MAX_NAMED: usize = 3;

/// A time that ticks: `0:07`, `12:40`, `3h12m`, `5d02h`.
pub(crate) fn format_elapsed(ms: u64) -> String {
    let seconds = ms / 1_000;
    match seconds {
        0..3_600 => format!("{}:{:02}", seconds / 60, seconds % 60),
        3_600..86_400 => format!("{}h{:02}m", seconds / 3_600, seconds / 60 % 60),
        _ => format!("{}d{:02}h", seconds / 86_400, seconds / 3_600 % 24),
    }
}

/// How long something took: `0.4 s`, `2:10`.
pub fn format_time_taken(ms: u64) -> String {
    if ms < 60_000 { format!("{:.1} s", ms.max(100) as f64 / 1_000.0) } else { format_elapsed(ms) }
}

/// `in 0:07` for a time that was `ms` ahead `age_ms` ago. It is rounded up, so that it ends when the event happens.
pub(crate) fn format_countdown(ms: u64, age_ms: u64) -> String {
    match ms.saturating_sub(age_ms) {
        0 => "at any moment".to_owned(),
        left => format!("in {}", format_elapsed(left.saturating_add(999))),
    }
}

/// `in about 0:07`, for a countdown that is an estimate.
pub(crate) fn format_rough_countdown(ms: u64, age_ms: u64) -> String {
    match ms.saturating_sub(age_ms) {
        0 => "about now".to_owned(),
        left => format!("in about {}", format_elapsed(left.saturating_add(999))),
    }
}

/// A span in one unit. It is rounded up, because most spans here are upper bounds of a loss.
pub(crate) fn format_span(span: Millis) -> String {
    match span.0.div_ceil(1_000) {
        seconds @ 0..100 => format!("{seconds} s"),
        seconds @ 100..5_940 => format!("{} min", seconds.div_ceil(60)),
        seconds @ 5_940..356_400 => format!("{} h", seconds.div_ceil(3_600)),
        seconds => format!("{} days", seconds.div_ceil(86_400)),
    }
}

/// `1 node`, `3 nodes`.
pub(crate) fn count_noun(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", pick(count, "", "s"))
}

/// Chooses the singular or the plural.
pub(crate) fn pick<'a>(count: usize, one: &'a str, many: &'a str) -> &'a str {
    if count == 1 { one } else { many }
}

/// `a, b and c`, or `a, b, c and 4 more`.
pub(crate) fn name_some<T: Display>(names: &[T], conjunction: &str) -> String {
    let shown = if names.len() == MAX_NAMED + 1 { names.len() } else { MAX_NAMED };
    let mut named: Vec<String> = names.iter().take(shown).map(ToString::to_string).collect();
    if names.len() > shown {
        named.push(format!("{} more", names.len() - shown));
    }
    match named.split_last() {
        Some((last, others @ [_, ..])) => format!("{} {conjunction} {last}", others.join(", ")),
        _ => named.concat(),
    }
}

/// The name of an engine as its makers write it.
pub fn name_engine(engine: ExecutorKind) -> String {
    match engine {
        ExecutorKind::Docker | ExecutorKind::Podman => capitalize(engine.name()),
        _ => engine.to_string(),
    }
}

/// The service of `SERVICE/ORDINAL`.
pub(crate) fn service_of(slot: &str) -> &str {
    slot.split_once('/').map_or(slot, |(service, _)| service)
}

/// `3 of 12`, in a width that does not change while the first number rises.
pub(crate) fn format_share(part: u64, whole: u64) -> String {
    let whole = whole.to_string();
    format!("{part:>width$} of {whole}", width = whole.len())
}

/// Makes a foreign text safe for a terminal, and removes its final punctuation so that a sentence can end with it.
pub(crate) fn quote_text(text: &str) -> String {
    clean_line(text).trim_end_matches(['.', '\u{2026}', ' ']).trim_start().to_owned()
}

/// Begins a sentence with a capital. It must not begin with a name.
pub(crate) fn capitalize(sentence: &str) -> String {
    let mut chars = sentence.chars();
    chars.next().map(|first| first.to_ascii_uppercase()).into_iter().chain(chars).collect()
}
