//! Times as people type them on the command line.

use quorate_core::units::{Millis, WallMs};

/// `10m` or `-10m` ago, the last `14:30`, or `2026-02-28T14:30`; in UTC unless an offset follows.
pub(super) fn parse_moment(text: &str, WallMs(now): WallMs) -> Result<WallMs, String> {
    let text = if text.trim() == "now" { "0s" } else { text.trim() };
    if let Ok(ago) = text.trim_start_matches('-').trim_end_matches(" ago").parse::<Millis>() {
        return Ok(WallMs(now.saturating_sub(ago.0)));
    }
    let today = super::table::format_time(now);
    let (date, clock) = match text.split_once(['T', ' ']) {
        Some(parts) => parts,
        None if text.contains(':') => (today.get(..10).unwrap_or_default(), text),
        None => (text, "00:00"),
    };
    let (clock, zone) = match clock.find(['Z', '+', '-']) {
        Some(at) => clock.split_at(at),
        None => (clock, "Z"),
    };
    let seconds = if clock.matches(':').count() == 1 { ":00" } else { "" };
    let zero = if clock.find(':') == Some(1) { "0" } else { "" };
    let format = &time::format_description::well_known::Rfc3339;
    let parsed = time::OffsetDateTime::parse(&format!("{date}T{zero}{clock}{seconds}{zone}"), format);
    let at = parsed.map_err(|_| "write 10m, 14:30 or 2026-02-28T14:30".to_owned())?;
    let at = u64::try_from(at.unix_timestamp_nanos() / 1_000_000).unwrap_or(0);
    // A time of day that is still to come was yesterday's.
    let was_yesterday = at > now && !text.contains(['T', ' ']) && text.contains(':');
    Ok(WallMs(if was_yesterday { at.saturating_sub(86_400_000) } else { at }))
}
