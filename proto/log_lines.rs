//! Splits `Logs` responses into timestamped lines, and marks where each run starts.

use crate::{LogsResponse, RunStart};

/// The start of a run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StartMark {
    /// The start time, in milliseconds since 1970.
    pub at_ms: u64,
    /// The run.
    pub run: RunStart,
}

impl StartMark {
    /// Describes the start for people. `time` is the start time, already formatted.
    pub fn describe(&self, time: &str) -> String {
        match self.run.after.as_str() {
            "" => format!("started at {time}"),
            after => format!("started again at {time}, after: {after}"),
        }
    }
}

/// A line of output.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogRecord {
    /// The time at which the line started, in milliseconds since 1970, if known.
    pub at_ms: Option<u64>,
    /// The place of the line's first byte among all that the slot wrote on its node.
    pub offset: u64,
    /// The run that starts with this line, if any.
    pub start: Option<StartMark>,
    /// The line's bytes, without the line ending.
    pub bytes: Vec<u8>,
    /// False if the output stopped before the line ended.
    pub is_whole: bool,
}

/// Splits responses into lines. An unfinished last line is kept until the next response.
#[derive(Debug)]
pub struct LineCutter {
    max_line_bytes: usize,
    node: String,
    line: Vec<u8>,
    line_at: Option<u64>,
    line_offset: u64,
    now: Option<u64>,
    start: Option<StartMark>,
}

impl LineCutter {
    /// Creates a cutter that also splits lines longer than `max_line_bytes`.
    pub fn new(max_line_bytes: usize) -> Self {
        Self {
            max_line_bytes,
            node: String::new(),
            line: Vec::new(),
            line_at: None,
            line_offset: 0,
            now: None,
            start: None,
        }
    }

    /// Returns the lines that end in this response.
    pub fn cut(&mut self, answer: &LogsResponse) -> Vec<LogRecord> {
        let mut records = Vec::new();
        if self.node != answer.node {
            records.extend(self.finish());
            self.now = None;
            self.node.clone_from(&answer.node);
        }
        let mut notes = answer.notes.iter().peekable();
        for (offset, byte) in (answer.offset..).zip(&answer.chunk) {
            while let Some(note) = notes.next_if(|note| note.offset <= offset) {
                if let Some(run) = &note.start {
                    // The previous run's last output may have had no line ending.
                    records.extend(self.finish());
                    self.start = Some(StartMark { at_ms: note.at_ms, run: run.clone() });
                }
                self.now = Some(note.at_ms);
            }
            if self.line.is_empty() {
                self.line_at = self.now;
                self.line_offset = offset;
            }
            if *byte == b'\n' {
                records.push(self.take_record(true));
                continue;
            }
            self.line.push(*byte);
            if self.line.len() >= self.max_line_bytes {
                // A line that is overwritten repeatedly, such as a progress bar, never ends. Keep only its latest form.
                match self.line.iter().rposition(|byte| *byte == b'\r').filter(|at| *at > 0) {
                    Some(last) => drop(self.line.drain(..last)),
                    None => records.push(self.take_record(true)),
                }
            }
        }
        records
    }

    /// Takes the last line, if it is unfinished.
    pub fn finish(&mut self) -> Option<LogRecord> {
        (!self.line.is_empty()).then(|| self.take_record(false))
    }

    /// The bytes of the current unfinished line.
    pub fn unfinished(&self) -> &[u8] {
        &self.line
    }

    fn take_record(&mut self, is_whole: bool) -> LogRecord {
        let mut bytes = std::mem::take(&mut self.line);
        if bytes.last() == Some(&b'\r') && is_whole {
            bytes.pop();
        }
        LogRecord { at_ms: self.line_at, offset: self.line_offset, start: self.start.take(), bytes, is_whole }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::LogNote;

    fn answer(offset: u64, text: &str, notes: Vec<LogNote>) -> LogsResponse {
        LogsResponse {
            slot: "web/0".into(),
            node: "n1".into(),
            chunk: text.to_owned().into(),
            offset,
            notes,
            ..LogsResponse::default()
        }
    }

    fn note(offset: u64, at_ms: u64, after: Option<&str>) -> LogNote {
        let start = after.map(|after| RunStart { token: "1.5".into(), restart: 1, after: after.into() });
        LogNote { offset, at_ms, start }
    }

    fn texts(records: &[LogRecord]) -> Vec<String> {
        records.iter().map(|record| String::from_utf8_lossy(&record.bytes).into_owned()).collect()
    }

    #[test]
    fn lines_are_whole_and_have_their_times_however_the_answers_are_cut() {
        let text = "one\r\ntwo \u{e9}\n\nrest";
        let notes = vec![note(0, 7, None), note(5, 8, None), note(12, 9, None)];
        let whole = LineCutter::new(1_000).cut(&answer(0, text, notes.clone()));
        assert_eq!(texts(&whole), ["one", "two \u{e9}", ""]);
        assert_eq!(whole.iter().map(|record| record.at_ms).collect::<Vec<_>>(), [Some(7), Some(8), Some(9)]);
        assert_eq!(whole.iter().map(|record| record.offset).collect::<Vec<_>>(), [0, 5, 12]);
        let mut cutter = LineCutter::new(1_000);
        let mut pieces = Vec::new();
        for (at, byte) in text.bytes().enumerate() {
            let one = LogsResponse { chunk: vec![byte].into(), ..answer(at as u64, "", Vec::new()) };
            let notes = notes.iter().filter(|note| note.offset == at as u64).cloned().collect();
            pieces.extend(cutter.cut(&LogsResponse { notes, ..one }));
        }
        assert_eq!(pieces, whole);
        assert_eq!(cutter.finish().map(|last| (last.bytes, last.is_whole)), Some((b"rest".to_vec(), false)));
    }

    #[test]
    fn a_run_begins_with_a_line_of_its_own() {
        let records = LineCutter::new(1_000).cut(&answer(
            10,
            "dying\nnew\n",
            vec![note(13, 9, Some("ended with code 3"))],
        ));
        assert_eq!(texts(&records), ["dyi", "ng", "new"]);
        let start = records[1].start.as_ref().unwrap();
        assert_eq!(start.describe("9"), "started again at 9, after: ended with code 3");
        assert_eq!(records[2].start, None);
    }

    #[test]
    fn a_line_without_end_is_cut_and_progress_keeps_its_last_form() {
        let mut cutter = LineCutter::new(100);
        assert_eq!(cutter.cut(&answer(0, &"x".repeat(201), Vec::new())).len(), 2);
        assert_eq!(cutter.unfinished().len(), 1);
        let mut cutter = LineCutter::new(100);
        let progress: String = (0..100).map(|done| format!("\rloading {done}")).collect();
        assert!(cutter.cut(&answer(0, &progress, Vec::new())).is_empty());
        assert!(cutter.unfinished().ends_with(b"\rloading 99"));
    }
}
