//! Formats numbers and times for people: short, of a stable width, and no more precise than is useful.

use quorate_model::text::clean_line;
use quorate_model::units::{CpuMillis, MemoryMib, WallMs};
use unicode_width::{UnicodeWidthChar, UnicodeWidthStr};

use crate::clock::LocalClock;

/// An age below this is shown as "now", so that a quiet screen needs no repaint.
pub const FRESH_MS: u64 = 2_000;

/// Makes a foreign text safe to show on one line.
pub fn clean(text: &str) -> String {
    if measure_plain(text).is_some() { text.to_owned() } else { clean_line(text) }
}

/// Returns the width of a text that has only printable ASCII and the cockpit's usual signs, each one column wide. Nearly
/// all text is such, and needs neither Unicode's tables nor grapheme segmentation, which would dominate a frame's cost.
pub(crate) fn measure_plain(text: &str) -> Option<usize> {
    let mut bytes = text.as_bytes();
    let mut width = 0;
    loop {
        bytes = match bytes {
            [] => return Some(width),
            [b' '..=b'~', rest @ ..] => rest,
            // The lines, blocks and shapes from `─` to `◯`.
            [0xe2, 0x94..=0x96, _, rest @ ..] | [0xe2, 0x97, 0x80..=0xaf, rest @ ..] => rest,
            // `·`, `★` and `✓`.
            [0xc2, 0xb7, rest @ ..] | [0xe2, 0x98, 0x85, rest @ ..] | [0xe2, 0x9c, 0x93, rest @ ..] => rest,
            _ => return None,
        };
        width += 1;
    }
}

/// The columns that a text takes.
pub fn text_width(text: &str) -> usize {
    measure_plain(text).unwrap_or_else(|| text.width())
}

/// A length of time: `0:07`, `12:40`, `3h12m`, `5d02h`.
pub fn time_span(ms: u64) -> String {
    let s = ms / 1_000;
    match s {
        0..3_600 => format!("{}:{:02}", s / 60, s % 60),
        3_600..86_400 => format!("{}h{:02}m", s / 3_600, s / 60 % 60),
        _ => format!("{}d{:02}h", s / 86_400, s / 3_600 % 24),
    }
}

/// The first few names, and how many more there are.
pub fn name_some<T: ToString>(names: &[T]) -> String {
    let mut named: Vec<String> =
        names.iter().take(if names.len() > 4 { 3 } else { 4 }).map(ToString::to_string).collect();
    if names.len() > named.len() {
        named.push(format!("{} more", names.len() - named.len()));
    }
    match named.split_last() {
        Some((last, others @ [_, ..])) => format!("{} and {last}", others.join(", ")),
        _ => named.concat(),
    }
}

/// Formats a remaining time, rounded up so that the countdown reaches zero when the event happens.
pub fn time_left(ms: u64) -> String {
    if ms == 0 { "now".to_owned() } else { time_span(ms.saturating_add(999)) }
}

/// An age: `now` while fresh.
pub fn time_ago(ms: u64) -> String {
    if ms < FRESH_MS { "now".to_owned() } else { time_span(ms) }
}

/// The day and time in UTC, for text that leaves the cockpit. Screens use the operator's `LocalClock` instead.
pub fn date_time(at: WallMs) -> String {
    LocalClock::default().date_time(at)
}

/// Formats a memory size like `byte_size`.
pub fn memory_size(size: MemoryMib) -> String {
    byte_size(size.0.saturating_mul(1_048_576))
}

/// Bytes in binary multiples: `410M`, `1.5G`.
pub fn byte_size(n: u64) -> String {
    const UNITS: [&str; 6] = ["B", "K", "M", "G", "T", "P"];
    let mut value = n as f64;
    let mut unit = 0;
    while value >= 1_000.0 && unit + 1 < UNITS.len() {
        value /= 1_024.0;
        unit += 1;
    }
    if value < 9.95 && unit > 0 {
        format!("{value:.1}{}", UNITS[unit])
    } else {
        format!("{value:.0}{}", UNITS[unit])
    }
}

/// Cores: `0.25`, `16`.
pub fn cpu_cores(cpu: CpuMillis) -> String {
    if cpu.0.is_multiple_of(1_000) {
        format!("{}", cpu.0 / 1_000)
    } else {
        format!("{:.2}", f64::from(cpu.0) / 1_000.0)
    }
}

/// Returns a share in whole percent; 0 if `whole` is 0.
pub fn percent_of(part: u64, whole: u64) -> u64 {
    part.saturating_mul(100).checked_div(whole).unwrap_or(0)
}

/// `1 node`, `3 nodes`.
pub fn count_noun(n: usize, what: &str) -> String {
    if n == 1 { format!("1 {what}") } else { format!("{n} {what}s") }
}

/// Cuts a text to a number of columns and marks that it was cut.
pub fn fit_width(text: &str, columns: usize, mark: &str) -> String {
    if text_width(text) <= columns {
        return text.to_owned();
    }
    let room = columns.saturating_sub(1);
    let mut out = String::new();
    let mut used = 0;
    for c in text.chars() {
        let wide = c.width().unwrap_or(0);
        if used + wide > room {
            break;
        }
        out.push(c);
        used += wide;
    }
    if columns > 0 {
        out.push_str(mark);
    }
    out
}

/// Truncates a name in the middle, because host names often differ only at the end.
pub fn fit_name(name: &str, columns: usize, mark: &str) -> String {
    if name.len() <= columns || !name.is_ascii() {
        return fit_width(name, columns, mark);
    }
    fit_width(name, columns.div_ceil(2), mark) + &name[name.len() - columns / 2..]
}

/// Wraps text at spaces into lines of at most `columns` columns. Longer words are split.
pub fn wrap_text(text: &str, columns: usize) -> Vec<String> {
    let columns = columns.max(1);
    let mut lines = Vec::new();
    for paragraph in text.lines() {
        let mut line = String::new();
        for word in paragraph.split_whitespace() {
            let mut word = word;
            if !line.is_empty() && text_width(&line) + 1 + text_width(word) > columns {
                lines.push(std::mem::take(&mut line));
            }
            while text_width(word) > columns {
                let at = word.char_indices().nth(columns).map_or(word.len(), |(at, _)| at);
                let (head, tail) = word.split_at(at);
                lines.push(head.to_owned());
                if head.is_empty() || tail.is_empty() {
                    word = tail;
                    break;
                }
                word = tail;
            }
            if !line.is_empty() {
                line.push(' ');
            }
            line.push_str(word);
        }
        lines.push(line);
    }
    lines
}

/// Returns the first text that fits, or else the last.
pub fn first_fitting(texts: &[String], width: u16) -> &str {
    texts
        .iter()
        .find(|text| text_width(text) <= usize::from(width))
        .or(texts.last())
        .map_or("", String::as_str)
}

/// Shortens two versions of a long list such as `[a, b, c]` to the items that differ and the one before them, which is
/// often their option. Other values stay whole.
pub fn shorten_changed_lists(old: &str, new: &str) -> [String; 2] {
    const LONGEST_WHOLE: usize = 30;
    let lists =
        [old, new].map(|text| Some(Vec::from_iter(text.strip_prefix('[')?.strip_suffix(']')?.split(", "))));
    let (before, after) = match lists {
        [Some(before), Some(after)] if old.len().max(new.len()) > LONGEST_WHOLE => (before, after),
        _ => return [old, new].map(str::to_owned),
    };
    let shared = before.iter().zip(&after).take_while(|(one, other)| one == other).count();
    let ends = before[shared..].iter().rev().zip(after[shared..].iter().rev());
    let tail = ends.take_while(|(one, other)| one == other).count();
    let head = shared.saturating_sub(1);
    [before, after].map(|items| {
        let mut kept = Vec::from_iter((head > 0).then_some("..."));
        kept.extend(&items[head..items.len() - tail]);
        kept.extend((tail > 0).then_some("..."));
        format!("[{}]", kept.join(", "))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_short_and_count_down_to_now() {
        assert_eq!(
            [7_000, 760_000, 11_520_000, 439_200_000].map(time_span),
            ["0:07", "12:40", "3h12m", "5d02h"]
        );
        assert_eq!([0, 1, 1_000, 1_001].map(time_left), ["now", "0:01", "0:01", "0:02"]);
        assert_eq!(time_ago(1_999), "now");
    }

    #[test]
    fn dates_are_right_across_leap_years() {
        assert_eq!(date_time(WallMs(0)), "1970-01-01 00:00:00Z");
        assert_eq!(date_time(WallMs(1_709_210_096_000)), "2024-02-29 12:34:56Z");
        assert_eq!(date_time(WallMs(1_798_761_599_000)), "2026-12-31 23:59:59Z");
    }

    #[test]
    fn sizes_and_counts_read_well() {
        assert_eq!([0, 999, 1_536, 430_000_000].map(byte_size), ["0B", "999B", "1.5K", "410M"]);
        assert_eq!((count_noun(1, "node"), count_noun(2, "node")), ("1 node".into(), "2 nodes".into()));
        assert_eq!(cpu_cores(CpuMillis(250)), "0.25");
    }

    #[test]
    fn every_plain_character_is_safe_and_one_column_wide() {
        for text in ('\0'..='\u{ffff}').map(String::from).filter(|text| measure_plain(text).is_some()) {
            assert_eq!((measure_plain(&text), text.width()), (Some(1), 1), "{text}");
            assert_eq!(clean_line(&text), text);
        }
        assert_eq!(measure_plain("a ─█◯·★✓"), Some(8));
        assert_eq!(["a日", "e\u{301}"].map(text_width), [3, 1]);
    }

    #[test]
    fn texts_are_cut_and_wrapped_by_columns() {
        assert_eq!(fit_width("abcdef", 4, "~"), "abc~");
        assert_eq!(fit_width("日本語", 4, "~"), "日~");
        assert_eq!(wrap_text("one two three", 7), ["one two", "three"]);
        assert_eq!(wrap_text("abcdefgh", 3), ["abc", "def", "gh"]);
    }
}
