//! The size and age of a state folder, in the words that previews, `why` and the command line share.

use quorate_model::units::{Millis, WallMs};

use super::format_bytes;

/// Such as ` (42 MiB, last written 3 min ago)`, to follow a noun. Empty if nothing was measured.
pub fn describe_contents(bytes: Option<u64>, written_at: Option<WallMs>, now: WallMs) -> String {
    let age = written_at.map(|at| format!("last written {}", format_data_age(at, now)));
    let parts: Vec<String> = bytes.map(format_bytes).into_iter().chain(age).collect();
    if parts.is_empty() { String::new() } else { format!(" ({})", parts.join(", ")) }
}

/// Formats how long ago a time was. The text changes at most once a minute, so that it does not fill the recorded
/// history.
pub fn format_data_age(at: WallMs, now: WallMs) -> String {
    match now.0.saturating_sub(at.0) / 60_000 {
        0 => "under a minute ago".to_owned(),
        minutes => format!("{} ago", Millis(minutes * 60_000).format_rounded()),
    }
}
