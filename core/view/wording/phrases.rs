//! Words for counts, lists, ages and names.

use quorate_model::job::{format_in_zone, format_utc};
use quorate_model::units::{Millis, WallMs};

/// More items than this are counted instead of named.
pub(crate) const MAX_NAMED: usize = 3;

/// Rounds a duration of a second or more down to whole seconds, so that the display does not flicker.
pub(crate) fn round_to_seconds(length: Millis) -> Millis {
    if length.0 < 1_000 { length } else { Millis(length.0 / 1_000 * 1_000) }
}

/// Rounds a duration down to whole seconds or, from one minute on, to whole minutes.
pub(crate) fn round_for_display(length: Millis) -> Millis {
    if length.0 < 60_000 { round_to_seconds(length) } else { Millis(length.0 / 60_000 * 60_000) }
}

/// How long ago something was, in words that seldom change.
pub(crate) fn format_ago(age: Millis) -> String {
    match age {
        age if age.0 < 60_000 => "just now".to_owned(),
        age => format!("{} ago", round_for_display(age).format_rounded()),
    }
}

/// Formats a job's time in UTC, like every other time in the cockpit, and adds the local time if the job has another
/// zone: `2027-01-04 01:30:00Z (Mon 02:30:00 CET)`.
pub fn format_job_time(at: WallMs, zone: &str) -> String {
    let utc = format_utc(WallMs(at.0 / 1_000 * 1_000)).replace('T', " ");
    match format_in_zone(at, zone).splitn(3, ' ').collect::<Vec<_>>()[..] {
        [weekday, _date, time] if zone != "UTC" => format!("{utc} ({weekday} {time})"),
        _ => utc,
    }
}

/// `03:40:23 UTC`.
pub(crate) fn format_clock(at: WallMs) -> String {
    let seconds = at.0 / 1_000;
    format!("{:02}:{:02}:{:02} UTC", seconds / 3_600 % 24, seconds / 60 % 60, seconds % 60)
}

/// `1 instance`, `2 instances`.
pub fn format_count(number: usize, one: &str, many: &str) -> String {
    if number == 1 { format!("1 {one}") } else { format!("{number} {many}") }
}

/// `a, b or c`.
pub(crate) fn join_with_or<T: ToString>(items: impl IntoIterator<Item = T>) -> String {
    join_words(items, "or")
}

/// `a, b and c`.
pub(crate) fn join_with_and<T: ToString>(items: impl IntoIterator<Item = T>) -> String {
    join_words(items, "and")
}

/// `a, b and c`, or `a, b, c and 4 more`.
pub(crate) fn join_some<T: ToString>(items: impl IntoIterator<Item = T>) -> String {
    let mut items = items.into_iter();
    let mut named: Vec<String> = items.by_ref().take(MAX_NAMED).map(|item| item.to_string()).collect();
    named.extend(Some(items.count()).filter(|more| *more > 0).map(|more| format!("{more} more")));
    join_with_and(named)
}

fn join_words<T: ToString>(items: impl IntoIterator<Item = T>, word: &str) -> String {
    let mut items: Vec<String> = items.into_iter().map(|item| item.to_string()).collect();
    match items.pop() {
        None => String::new(),
        Some(last) if items.is_empty() => last,
        Some(last) => format!("{} {word} {last}", items.join(", ")),
    }
}

/// Returns an operator's name without the origin of the request, which follows in parentheses.
pub fn operator_name(by: &str) -> &str {
    by.split(" (").next().unwrap_or(by)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_jobs_time_is_in_utc_with_the_local_time_beside_it() {
        let at = WallMs(1_798_761_599_250);
        assert_eq!(format_job_time(at, "UTC"), "2026-12-31 23:59:59Z");
        assert_eq!(format_job_time(at, "Europe/Berlin"), "2026-12-31 23:59:59Z (Fri 00:59:59 CET)");
    }
}
