//! The options that every command takes, and parsers for values that several commands take.

use std::path::PathBuf;

use clap::Args;
use quorate_cockpit::time_zone::host_clock;
use quorate_model::ids::{NodeId, SlotId, TokenName};
use quorate_model::units::{Millis, WallMs};
use quorate_proto::error::ApiError;

use crate::output_format::{OutputFormat, print_note};
use crate::table::format_time;

/// Options every command takes.
#[derive(Debug, Clone, Args)]
pub struct GlobalArgs {
    /// Connect to this node (HOST:PORT of its gRPC port); several, separated by commas, are tried in turn
    #[arg(
        long,
        global = true,
        env = "QUORATE_ENDPOINT",
        value_name = "ADDR",
        value_delimiter = ',',
        help_heading = "Which cluster"
    )]
    pub endpoint: Vec<String>,
    /// Connect with the addresses and the secret stored in this node or demo directory
    #[arg(long, global = true, env = "QUORATE_DATA_DIR", value_name = "DIR", help_heading = "Which cluster")]
    pub data_dir: Option<PathBuf>,
    /// Read the cluster's secret, or a token, from this file; `-` reads stdin
    #[arg(
        long,
        global = true,
        env = "QUORATE_SECRET_FILE",
        value_name = "FILE",
        help_heading = "Which cluster"
    )]
    pub secret_file: Option<PathBuf>,
    /// Use the cluster saved under this name by `quorate login`
    #[arg(long, global = true, env = "QUORATE_CONTEXT", value_name = "NAME", help_heading = "Which cluster")]
    pub context: Option<TokenName>,
    /// Print tables for people or JSON for scripts
    #[arg(short, long, global = true, value_enum, default_value_t = OutputFormat::Table, display_order = 900)]
    pub output: OutputFormat,
    /// Show what would happen, and change nothing
    #[arg(long, global = true, help_heading = "Before a change")]
    pub dry_run: bool,
    /// The digest printed by --dry-run; the command fails if the plan has changed since
    #[arg(long, global = true, value_name = "DIGEST", value_parser = parse_digest, help_heading = "Before a change")]
    pub expect: Option<String>,
    /// The options that select a recorded view.
    #[command(flatten)]
    pub past: PastArgs,
}

#[derive(Debug, Clone, Default, Args)]
pub struct PastArgs {
    /// Show the cluster as recorded at this time: 02:12 (UTC), -10m, 2026-02-28T02:12+01:00
    #[arg(long, global = true, value_name = "TIME", allow_hyphen_values = true, help_heading = "The past")]
    pub(super) at: Option<String>,
    /// Read the recording from a file saved by `quorate bundle`, or from stdin for `-`; no cluster is needed
    #[arg(long, global = true, value_name = "FILE", help_heading = "The past")]
    pub(super) replay: Option<PathBuf>,
    /// Use the history recorded by this node; during a partition, each side records its own view
    #[arg(long, global = true, value_name = "NODE", help_heading = "The past")]
    pub(super) seen_by: Option<NodeId>,
}

impl PastArgs {
    /// True if a recorded view was requested instead of the present one.
    pub fn is_asked(&self) -> bool {
        self.at.is_some() || self.replay.is_some() || self.seen_by.is_some()
    }
}

/// Rejects an empty digest, such as an unset shell variable, because it would disable the check.
fn parse_digest(text: &str) -> Result<String, String> {
    let is_digest = !text.is_empty() && text.chars().all(|c| c.is_ascii_hexdigit());
    is_digest.then(|| text.to_owned()).ok_or_else(|| "write the digest that --dry-run printed".to_owned())
}

/// Parses a count. A sign is rejected, because `+2` looks like "two more".
pub(super) fn parse_count(text: &str) -> Result<u32, String> {
    let is_whole = !text.is_empty() && text.chars().all(|c| c.is_ascii_digit());
    match text.parse() {
        Ok(count) if is_whole => Ok(count),
        _ if is_whole => Err(format!("at most {}", u32::MAX)),
        _ => Err("write a whole number, such as 3".to_owned()),
    }
}

/// Parses the name of a service, and rejects the name of a single instance.
pub(super) fn parse_service_name(text: &str) -> Result<String, String> {
    match text.parse::<SlotId>() {
        Ok(slot) => Err(format!("{text} is one instance; write {}, which means all of them", slot.service)),
        Err(_) => Ok(text.to_owned()),
    }
}

/// Parses arguments of the form `NAME=VALUE`.
pub(super) fn parse_assignments<C: FromIterator<(String, String)>>(
    changes: &[String],
    example: &str,
) -> Result<C, ApiError> {
    let parse = |change: &String| match change.split_once('=') {
        Some((name, value)) => Ok((name.to_owned(), value.to_owned())),
        None => Err(ApiError::usage(format!("{change:?} is not NAME=VALUE"), format!("such as {example}"))),
    };
    changes.iter().map(parse).collect()
}

/// Parses a time, and prints a note if the user may have meant the local time, which the cockpit shows.
pub(super) fn read_moment(text: &str, now: WallMs) -> Result<WallMs, String> {
    let at = parse_moment(text, now)?;
    if let Some(note) = explain_missing_zone(text.trim(), at, host_clock().offset_ms(at)) {
        print_note(&note);
    }
    Ok(at)
}

fn explain_missing_zone(text: &str, at: WallMs, offset_ms: i64) -> Option<String> {
    let is_date = !text.contains(':') && text.parse::<jiff::civil::Date>().is_ok();
    let local = if is_date { format!("{text}T00:00") } else { text.replace(' ', "T") };
    let (_, after_hour) = local.split_once(':')?;
    if offset_ms == 0 || after_hour.contains(['Z', '+', '-']) {
        return None;
    }
    let sign = if offset_ms < 0 { '-' } else { '+' };
    let minutes = offset_ms.unsigned_abs() / 60_000;
    let offset = format!("{sign}{:02}:{:02}", minutes / 60, minutes % 60);
    let read = format_time(at.0);
    Some(format!("note: {text} is read in UTC, as {read}; for your local time, write {local}{offset}"))
}

/// Parses a time: `10m` or `-10m` (ago), `14:30` (the most recent one) or `2026-02-28T14:30`. Times are in UTC unless
/// an offset follows.
fn parse_moment(text: &str, WallMs(now): WallMs) -> Result<WallMs, String> {
    let text = if text.trim() == "now" { "0s" } else { text.trim() };
    if let Ok(ago) = text.trim_start_matches('-').trim_end_matches(" ago").parse::<Millis>() {
        return Ok(WallMs(now.saturating_sub(ago.0)));
    }
    let today = format_time(now);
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
    let parsed = format!("{date}T{zero}{clock}{seconds}{zone}").parse::<jiff::Timestamp>();
    let at = parsed.map_err(|_| "write 10m, 14:30 (UTC), 14:30+05:30 or 2026-02-28T14:30".to_owned())?;
    let at = u64::try_from(at.as_millisecond()).unwrap_or(0);
    if text.contains(['T', ' ']) || !text.contains(':') {
        return Ok(WallMs(at));
    }
    // A time of day means its latest occurrence. With an offset, that may be on another date than today's in UTC.
    const DAY_MS: u64 = 86_400_000;
    Ok(WallMs(now.saturating_sub((now % DAY_MS + DAY_MS - at % DAY_MS) % DAY_MS)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_of_day_is_the_latest_one_in_its_zone() {
        let parse = |text| parse_moment(text, WallMs(1_709_236_800_000)).map(|at| format_time(at.0));
        assert_eq!(parse("now"), parse("2024-02-29T20:00"));
        assert_eq!(parse("20:02"), parse("2024-02-28T20:02"));
        assert_eq!(parse("20:02+05:30").unwrap(), parse("2024-02-29T14:32").unwrap());
        assert_eq!(parse("01:00+05:30"), parse("2024-02-29T19:30"));
        assert_eq!(parse("23:00-08:00"), parse("2024-02-29T07:00"));
    }

    #[test]
    fn a_count_is_a_whole_number_without_a_sign() {
        assert_eq!(parse_count("12"), Ok(12));
        for wrong in ["+2", "2.5", "", "two", "99999999999"] {
            assert!(parse_count(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_time_without_a_zone_gets_a_hint_unless_the_host_is_in_utc() {
        let hint = |text: &str, minutes: i64| explain_missing_zone(text, WallMs(0), minutes * 60_000);
        assert!(hint("12:48", 330).unwrap().ends_with("write 12:48+05:30"));
        assert!(hint("2026-02-28 12:48", -210).unwrap().ends_with("write 2026-02-28T12:48-03:30"));
        assert!(hint("2026-02-28", 60).unwrap().ends_with("write 2026-02-28T00:00+01:00"));
        assert_eq!(hint("12:48", 0), None);
        for text in ["now", "-10m", "12:48Z", "12:48+05:30", "2026-02-28T12:48-08:00"] {
            assert_eq!(hint(text, 330), None, "{text}");
        }
    }
}
