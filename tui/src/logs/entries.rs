//! Joins the lines of a stack trace to the line that it belongs to, so that a filter or a search takes all or none of it.

use quorate_view::OutputLine;

use super::levels::LineLevel;

/// A longer trace continues in a second entry.
pub(crate) const MAX_ENTRY_BYTES: usize = 32 * 1024;
/// A program writes a trace at once, but its lines can reach the node in two reads.
const MAX_GAP_MS: u64 = 1_000;
const PYTHON_START: &str = "Traceback (most recent call last)";
/// How the unindented lines within the traces of Python, Java, PHP, Go, Rust and PostgreSQL begin.
const INNER_STARTS: [&str; 11] = [
    PYTHON_START,
    "During handling of the above",
    "The above exception was",
    "Caused by:",
    "Stack trace:",
    "stack backtrace:",
    "note: run with",
    "[signal ",
    "goroutine ",
    "created by ",
    "#",
];

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum TraceState {
    /// The entry is a single line so far.
    #[default]
    Single,
    /// Python ends its frames with an unindented line that names the exception.
    InPython,
    /// Go does not indent the names of functions.
    InGo,
    Other,
}

/// Decides for each line of one instance whether it continues the entry before it.
#[derive(Debug, Default)]
pub struct EntrySplitter {
    state: TraceState,
    first: String,
    bytes: usize,
    last_at: Option<u64>,
    is_after_blank: bool,
}

impl EntrySplitter {
    pub fn continues(&mut self, line: &str, at_ms: Option<u64>) -> bool {
        let is_soon = self.last_at.zip(at_ms).is_none_or(|(last, at)| at.abs_diff(last) <= MAX_GAP_MS);
        let continues =
            is_soon && self.bytes > 0 && self.bytes + line.len() < MAX_ENTRY_BYTES && self.is_part(line);
        self.last_at = at_ms;
        self.is_after_blank = line.is_empty();
        self.state = match self.state {
            _ if line.starts_with(PYTHON_START) => TraceState::InPython,
            _ if line.starts_with("goroutine ") => TraceState::InGo,
            _ if !continues => TraceState::Single,
            TraceState::InPython if is_indented(line) => TraceState::InPython,
            TraceState::InGo => TraceState::InGo,
            _ => TraceState::Other,
        };
        if !continues {
            line.clone_into(&mut self.first);
            self.bytes = 0;
        }
        self.bytes += line.len() + 1;
        continues
    }

    /// True if more lines of the entry are likely to come.
    pub fn may_grow(&self) -> bool {
        self.state != TraceState::Single || self.is_trouble()
    }

    fn is_trouble(&self) -> bool {
        !self.first.starts_with('{')
            && LineLevel::read(&OutputLine::parse(&self.first).text) > LineLevel::Info
    }

    /// Indented lines also occur in tables and banners, so only a warning or an error begins a trace.
    fn is_part(&self, line: &str) -> bool {
        let looks_inner =
            || is_indented(line) || line.is_empty() || INNER_STARTS.iter().any(|it| line.starts_with(it));
        match self.state {
            // Rust writes the message of a panic on the next line.
            TraceState::Single if self.first.starts_with("thread '") && self.first.ends_with(':') => true,
            TraceState::Single => (looks_inner() || names_exception(line)) && self.is_trouble(),
            TraceState::InPython => true,
            TraceState::InGo => {
                looks_inner() || (line.ends_with(')') && !line.starts_with(|c: char| c.is_ascii_digit()))
            }
            // After a whole trace, another one belongs to the same entry only behind a blank line.
            TraceState::Other if line.starts_with(PYTHON_START) || names_exception(line) => {
                self.is_after_blank
            }
            TraceState::Other => looks_inner(),
        }
    }
}

fn is_indented(line: &str) -> bool {
    line.starts_with([' ', '\t'])
}

/// True for a line such as `java.io.IOException: closed`, which Java's loggers write below their message.
fn names_exception(line: &str) -> bool {
    let name = line.split(':').next().unwrap_or_default();
    let is_class = name.rsplit_once('.').is_some_and(|(_, last)| last.starts_with(char::is_uppercase));
    is_class && name.chars().all(|c| c.is_ascii_alphanumeric() || "._$".contains(c))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn count_lines_of_entries(text: &str) -> Vec<usize> {
        let mut splitter = EntrySplitter::default();
        let mut counts: Vec<usize> = Vec::new();
        for line in text.lines() {
            match (splitter.continues(line, None), counts.last_mut()) {
                (true, Some(count)) => *count += 1,
                _ => counts.push(1),
            }
        }
        counts
    }

    #[test]
    fn a_trace_is_one_entry_with_its_message() {
        let python = "Traceback (most recent call last):\n  File \"a.py\", line 1\n    f()\nKeyError: 'x'\n";
        let chain = "\nDuring handling of the above exception, another exception occurred:\n\n";
        let java =
            "ERROR lost\njava.io.IOException: closed\n\tat a.B.c(B.java:1)\nCaused by: a.D\n\t... 3 more\n";
        let go = "panic: oh\n\ngoroutine 1 [running]:\nmain.main()\n\t/a/main.go:5 +0x1d\n";
        for (text, counts) in [
            (format!("up\nERROR /pay\n{python}next\n"), vec![1, 5, 1]),
            (format!("{python}{python}"), vec![4, 4]),
            (format!("{python}{chain}{python}next\n"), vec![11, 1]),
            (format!("{java}INFO next\n"), vec![5, 1]),
            (format!("{go}2027/01/05 up (again)\n"), vec![5, 1]),
            (go.replacen('\n', "\n[signal SIGSEGV: segmentation violation]\n", 1), vec![6]),
            ("ERROR threw\n\norg.x.BadSql: no\n\tat org.x.A.b\nnext\n".to_owned(), vec![4, 1]),
            (
                "thread 'main' panicked at a.rs:2:5:\nno config\nnote: run with X\nnext\n".to_owned(),
                vec![3, 1],
            ),
            ("Operations to perform:\n  Apply all\n  Done\n".to_owned(), vec![1, 1, 1]),
        ] {
            assert_eq!(count_lines_of_entries(&text), counts, "{text}");
        }
    }

    #[test]
    fn an_entry_ends_after_a_pause_and_at_its_limit() {
        let mut splitter = EntrySplitter::default();
        assert!(!splitter.continues("ERROR a", Some(0)) && !splitter.continues("  b", Some(5_000)));
        let endless = format!("ERROR a\n{}", "  at frame\n".repeat(10_000));
        assert!(count_lines_of_entries(&endless)[0] * 11 < MAX_ENTRY_BYTES + 11);
    }
}
