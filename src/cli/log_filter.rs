//! Chooses the lines that `quorate logs` prints.

use clap::Args;
use quorate_host::system::wall_now;
use quorate_proto::log_lines::LogRecord;
use quorate_tui::{EntrySplitter, LineLevel, LogPattern, show_entry};
use quorate_view::OutputLine;

use crate::args::read_moment;

#[derive(Debug, Args)]
pub(super) struct FilterArgs {
    /// Print only output before this time
    #[arg(long, value_name = "WHEN", value_parser = parse_time, conflicts_with = "follow")]
    until: Option<u64>,
    /// Print only lines that contain this text; lower-case text matches any case
    #[arg(short, long, value_name = "TEXT")]
    grep: Option<String>,
    /// Print only lines that match this regular expression in any case, each with its whole stack trace
    #[arg(short = 'E', long, value_name = "PATTERN", value_parser = LogPattern::parse_strictly)]
    regex: Option<LogPattern>,
    /// Print only errors, or with `warning` also warnings, each with its whole stack trace
    #[arg(long, value_name = "LEVEL")]
    level: Option<LineLevel>,
}

/// Parses an absolute or relative time into milliseconds since 1970.
pub(super) fn parse_time(text: &str) -> Result<u64, String> {
    read_moment(text, wall_now()).map(|at| at.0)
}

impl FilterArgs {
    pub(super) fn is_empty(&self) -> bool {
        self.until.is_none() && self.grep.is_none() && self.regex.is_none() && self.level.is_none()
    }

    pub(super) fn has_regex(&self) -> bool {
        self.regex.is_some()
    }

    /// The words by which a node can leave out most of what does not match.
    pub(super) fn list_needed_words(&self) -> Vec<String> {
        self.regex.iter().flat_map(LogPattern::list_needed_words).collect()
    }

    fn matches(&self, line: &str) -> bool {
        let is_shown_match = |regex: &LogPattern| regex.is_match(&show_entry(line));
        // A script may look for JSON as it is printed, and a person for what the cockpit shows.
        let is_plain = || !line.trim_start().starts_with('{') && !line.contains(char::is_control);
        self.regex.as_ref().is_none_or(|regex| regex.is_match(line) || (!is_plain() && is_shown_match(regex)))
    }
}

/// Follows the entries of one instance, so that a stack trace is printed whole if any of its lines is wanted.
#[derive(Default)]
pub(super) struct RecordSieve {
    splitter: EntrySplitter,
    /// The lines of the newest entry, as long as none of them has matched.
    held: Vec<LogRecord>,
    has_level: bool,
    has_matched: bool,
}

impl RecordSieve {
    pub(super) fn sift(
        &mut self,
        args: &FilterArgs,
        records: impl IntoIterator<Item = LogRecord>,
    ) -> Vec<LogRecord> {
        let mut passed = Vec::new();
        for record in records {
            if args.regex.is_none() && args.level.is_none() {
                passed.push(record);
                continue;
            }
            let line = String::from_utf8_lossy(&record.bytes);
            if !self.splitter.continues(&line, record.at_ms) {
                self.held.clear();
                self.has_matched = false;
                self.has_level = args.level.is_none_or(|level| LineLevel::of_entry(&line) >= level);
            }
            self.has_matched = self.has_level && (self.has_matched || args.matches(&line));
            self.held.push(record);
            if self.has_matched {
                passed.append(&mut self.held);
            }
        }
        passed.retain(|record| {
            args.until.zip(record.at_ms).is_none_or(|(until, at)| at < until)
                && args.grep.as_deref().is_none_or(|wanted| shows_text(&record.bytes, wanted))
        });
        passed
    }
}

fn shows_text(line: &[u8], wanted: &str) -> bool {
    let mut text = String::from_utf8_lossy(line);
    // Most lines are shown as they were written, and need no parsing.
    if !line.iter().all(|byte| matches!(byte, b' '..=b'~')) {
        text = OutputLine::parse(&text).text.into();
    }
    let ignores_case = !wanted.contains(char::is_uppercase);
    if ignores_case { text.to_lowercase().contains(wanted) } else { text.contains(wanted) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_search_matches_what_a_terminal_would_show() {
        assert!(shows_text(b"a Timeout", "timeout") && !shows_text(b"a timeout", "Timeout"));
        assert!(shows_text(b"time\x1b[1mout", "timeout") && !shows_text(b"timeout\rdone", "timeout"));
    }

    #[test]
    fn a_level_or_a_pattern_takes_whole_entries() {
        let lines =
            ["up", "ERROR lost", "  at pay", "  at main", r#"{"level":40,"msg":"slow","order":7}"#, "down"];
        let sift = |regex: Option<&str>, level, until| {
            let regex = regex.map(|text| LogPattern::parse_strictly(text).unwrap());
            let records = lines.iter().zip(0..).map(|(line, offset)| LogRecord {
                at_ms: Some(offset),
                offset,
                start: None,
                bytes: line.as_bytes().to_vec(),
                is_whole: true,
            });
            let passed =
                RecordSieve::default().sift(&FilterArgs { until, grep: None, regex, level }, records);
            Vec::from_iter(passed.iter().map(|record| record.offset))
        };
        assert_eq!(sift(None, Some(LineLevel::Error), None), [1, 2, 3]);
        assert_eq!(sift(None, Some(LineLevel::Warning), None), [1, 2, 3, 4]);
        assert_eq!(sift(Some("at PAY|^down"), None, None), [1, 2, 3, 5]);
        assert_eq!(sift(Some("order=7"), None, None), [4]);
        assert_eq!(sift(Some("\"order\":7"), Some(LineLevel::Error), None), [0; 0]);
        assert_eq!(sift(None, None, Some(2)), [0, 1]);
    }
}
