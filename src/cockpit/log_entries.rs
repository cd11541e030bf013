//! Turns the answers of a node into the cockpit's entries: lines, whole stack traces, and marks between runs.

use quorate_model::units::WallMs;
use quorate_proto::LogsResponse;
use quorate_proto::log_lines::{LineCutter, LogRecord};
use quorate_tui::{EntrySplitter, LinePosition, LogLine};

use crate::log_origins::LogOrigin;

/// Longer lines are split at this length, and only their first piece is kept.
const MAX_LINE_BYTES: usize = 16 * 1024;

pub(super) struct EntryReader {
    name: String,
    is_access_log: bool,
    node: String,
    cutter: LineCutter,
    /// True if the next record is the rest of a line, which was too long or began before the first answer.
    is_in_line: bool,
    splitter: EntrySplitter,
    /// The newest entry, to which more lines may belong.
    open: Option<LogLine>,
    /// True if lines come before the next one, so that the start of a run gets a mark.
    follows: bool,
}

impl EntryReader {
    pub fn new(origin: &LogOrigin) -> Self {
        Self {
            name: origin.name(),
            is_access_log: origin.access_of.is_some(),
            node: String::new(),
            cutter: LineCutter::new(MAX_LINE_BYTES),
            is_in_line: false,
            splitter: EntrySplitter::default(),
            open: None,
            follows: false,
        }
    }

    /// For a part from the middle of a log. If it begins within a line, that line is left out.
    pub fn resume(origin: &LogOrigin, is_in_line: bool) -> Self {
        Self { is_in_line, follows: true, ..Self::new(origin) }
    }

    /// Returns the entries that are complete. The newest one stays until [`Self::take_open`].
    pub fn read(&mut self, answer: &LogsResponse) -> Vec<LogLine> {
        let records = self.cutter.cut(answer);
        self.node.clone_from(&answer.node);
        self.join(records)
    }

    /// True if the newest entry may be the beginning of a stack trace.
    pub fn may_grow(&self) -> bool {
        self.open.is_some() && self.splitter.may_grow()
    }

    pub fn has_unfinished_line(&self) -> bool {
        !self.cutter.unfinished().is_empty()
    }

    pub fn take_open(&mut self) -> Option<LogLine> {
        self.open.take()
    }

    /// Returns what is left at the end of the output, with a line that has no end.
    pub fn finish(&mut self) -> Vec<LogLine> {
        let last = self.cutter.finish();
        let mut entries = self.join(last.into_iter().collect());
        entries.extend(self.open.take());
        entries
    }

    fn join(&mut self, records: Vec<LogRecord>) -> Vec<LogLine> {
        let mut entries = Vec::new();
        for record in records {
            let is_rest = std::mem::replace(&mut self.is_in_line, record.bytes.len() >= MAX_LINE_BYTES);
            if is_rest && record.start.is_none() {
                continue;
            }
            let written = String::from_utf8_lossy(&record.bytes);
            // The cockpit shows the time itself.
            let after_time = written.split_once("Z ").filter(|_| self.is_access_log);
            let text = after_time.map_or(&*written, |(_, rest)| rest);
            let continues = self.splitter.continues(text, record.at_ms) && record.start.is_none();
            if let Some(open) = self.open.as_mut().filter(|_| continues) {
                open.text.push('\n');
                open.text.push_str(text);
                continue;
            }
            entries.extend(self.open.take());
            if let Some(start) = record.start.as_ref().filter(|_| self.follows) {
                let words = start.describe(&clock_time(start.at_ms));
                let mark = format!("\u{1b}[2m-- {} on {} {words} --\u{1b}[0m", self.name, self.node);
                entries.push(self.build_line(&record, mark, false));
            }
            self.open = Some(self.build_line(&record, text.to_owned(), true));
            self.follows = true;
        }
        entries
    }

    fn build_line(&self, record: &LogRecord, text: String, is_output: bool) -> LogLine {
        let at = record.at_ms.map(WallMs);
        let position = LinePosition {
            at: at.unwrap_or_default(),
            slot: self.name.clone(),
            node: self.node.clone(),
            offset: record.offset,
            is_output,
        };
        LogLine { slot: self.name.clone(), stderr: false, at, position: Some(position), text }
    }
}

/// Formats a time of day in UTC.
fn clock_time(at_ms: u64) -> String {
    let second = at_ms / 1_000 % 86_400;
    format!("{:02}:{:02}:{:02}Z", second / 3_600, second / 60 % 60, second % 60)
}

#[cfg(test)]
mod tests {
    use quorate_proto::{LogNote, RunStart};

    use super::*;

    fn read_texts(chunks: &[&str], notes: &[LogNote]) -> Vec<String> {
        let mut reader = EntryReader::new(&LogOrigin { slot: "web/0".to_owned(), access_of: None });
        let mut entries = Vec::new();
        for chunk in chunks {
            let (chunk, notes) = (chunk.as_bytes().to_vec().into(), notes.to_vec());
            entries.extend(reader.read(&LogsResponse {
                node: "n1".to_owned(),
                chunk,
                notes,
                ..Default::default()
            }));
        }
        entries.into_iter().chain(reader.finish()).map(|line| line.text).collect()
    }

    #[test]
    fn a_huge_line_is_one_entry() {
        let texts = read_texts(&[&format!("before\n{}\nafter\n", "x".repeat(90_000))], &[]);
        assert_eq!(Vec::from_iter(texts.iter().map(String::len)), [6, MAX_LINE_BYTES, 5]);
    }

    #[test]
    fn a_trace_is_joined_across_answers() {
        let texts = read_texts(&["up\nERROR lost\n  at a\n  a", "t b\nnext"], &[]);
        assert_eq!(texts, ["up", "ERROR lost\n  at a\n  at b", "next"]);
    }

    #[test]
    fn a_mark_stands_between_two_runs() {
        let note = |offset, after: &str| LogNote {
            offset,
            at_ms: 3_661_000,
            start: Some(RunStart { after: after.to_owned(), ..RunStart::default() }),
        };
        let texts = read_texts(&["one\ntwo\nx\n"], &[note(0, ""), note(4, "ended with code 3")]);
        assert_eq!((&*texts[0], &*texts[2], texts.len()), ("one", "two", 4));
        assert!(texts[1].contains("web/0 on n1 started again at 01:01:01Z, after: ended with code 3"));
    }
}
