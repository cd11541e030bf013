//! Lines of output, their order across instances and nodes, and the pages in which older ones are read.

use quorate_model::units::WallMs;
use quorate_paint::json_lines::to_readable;
use quorate_view::OutputLine;

use crate::logs::entries::MAX_ENTRY_BYTES;
use crate::logs::filter::LogFilter;
use crate::logs::levels::LineLevel;
use crate::logs::pattern::LogPattern;

/// The lines of a page on each side of its centre.
pub const HALF_PAGE_LINES: usize = 500;
/// Longer lines are cut.
const MAX_LINE_BYTES: usize = 4_096;
/// A JSON object of up to this size is kept whole, because it cannot be read once it is cut.
const MAX_JSON_BYTES: usize = 16 * 1024;
const CUT_NOTE: &str = " [cut; quorate logs prints the whole line]";

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogLine {
    /// The slot whose instance wrote it, as `SERVICE/ORDINAL`.
    pub slot: String,
    pub stderr: bool,
    pub at: Option<WallMs>,
    /// `None` for a remark of the cockpit.
    pub position: Option<LinePosition>,
    /// The line without its line ending, or the lines of a stack trace.
    pub text: String,
}

/// What stands in place of a slot for the requests that the fronts have received for a service.
pub fn name_requests(service: &str) -> String {
    format!("{service}/requests")
}

impl LogLine {
    /// True if the entry, as it would be shown, passes the filter and is what a search looks for.
    pub fn is_match(&self, filter: &LogFilter, pattern: &LogPattern, level: LineLevel) -> bool {
        if !filter.covers(self.at) {
            return false;
        }
        // Most lines are shown as they were written, so a search can pass over them without parsing.
        let is_plain = !self.text.trim_start().starts_with('{')
            && self.text.bytes().all(|byte| matches!(byte, b' '..=b'~'));
        if is_plain
            && (!pattern.is_match(&self.text) || !LineLevel::may_reach(&self.text, level.max(filter.level)))
        {
            return false;
        }
        if pattern.is_empty() && level == LineLevel::Info && !filter.reads_text() {
            return true;
        }
        let shown = ShownLine::new(self.clone());
        shown.level >= level && shown.has(pattern) && filter.passes(&shown)
    }
}

/// The text that the cockpit shows for an entry: without colours, and with JSON rewritten for reading.
pub fn show_entry(written: &str) -> String {
    OutputLine::parse(to_readable(written).as_deref().unwrap_or(written)).text
}

impl LineLevel {
    /// The level of a line or a stack trace, as it was written.
    pub fn of_entry(text: &str) -> Self {
        Self::read(&show_entry(text))
    }

    fn may_reach(plain: &str, wanted: Self) -> bool {
        wanted == Self::Info || Self::read(plain) >= wanted
    }
}

/// Where a line is kept. The order of the fields is the order of a merged log.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct LinePosition {
    pub at: WallMs,
    pub slot: String,
    pub node: String,
    pub offset: u64,
    /// False for the mark that precedes the first line of a run.
    pub is_output: bool,
}

impl LinePosition {
    /// The position before all lines of this time.
    pub fn before(at: WallMs) -> Self {
        Self { at, ..Self::default() }
    }

    /// Identifies the line. Its time does not, because a node makes old times coarser.
    pub fn line_id(&self) -> (u64, bool, &str, &str) {
        (self.offset, self.is_output, &self.slot, &self.node)
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PageQuery {
    /// Slots and services.
    pub targets: Vec<String>,
    /// The services whose requests are merged in.
    pub requests_of: Vec<String>,
    pub filter: LogFilter,
    /// The centre of the page, or where its search begins.
    pub from: LinePosition,
    pub search: Option<LogSearch>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogSearch {
    pub pattern: LogPattern,
    /// The lowest level of a match.
    pub level: LineLevel,
    pub direction: SearchDirection,
    /// The nearest match that the cockpit has itself. The search ends there, even if the node of that line has died.
    pub known_match: Option<LinePosition>,
}

/// Consecutive lines of a merged log.
#[derive(Debug, Clone, Default)]
pub struct LogPage {
    /// `None` if a search has found nothing.
    pub centre: Option<LinePosition>,
    /// Oldest first.
    pub lines: Vec<LogLine>,
    pub has_older: bool,
    pub has_newer: bool,
    /// The nodes whose lines could not be read.
    pub unread: Vec<String>,
}

/// The direction of a search. A search starts at the newest line, so `n` moves to an older one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SearchDirection {
    Older,
    Newer,
}

/// A line as it is shown and searched.
#[derive(Debug)]
pub(crate) struct ShownLine {
    pub slot: String,
    pub stderr: bool,
    pub at: Option<WallMs>,
    pub position: Option<LinePosition>,
    pub output: OutputLine,
    pub level: LineLevel,
    pub rewriting: Rewriting,
}

/// How the shown text differs from the written one.
#[derive(Debug)]
pub(crate) enum Rewriting {
    None,
    Json(String),
    /// The longer text, without its colours.
    Cut(String),
}

impl ShownLine {
    pub fn new(line: LogLine) -> Self {
        let LogLine { slot, stderr, at, position, mut text } = line;
        let readable = if text.len() <= MAX_JSON_BYTES { to_readable(&text) } else { None };
        let mut rewriting = Rewriting::None;
        let is_trace = text.len() <= MAX_ENTRY_BYTES && text.contains('\n');
        if readable.is_none() && !is_trace && text.len() > MAX_LINE_BYTES {
            // For a line that was overwritten repeatedly, such as a progress bar, keep the last version.
            let from = text.rfind('\r').filter(|at| text.len() - at > 1).unwrap_or(0);
            text.drain(..from);
            if text.len() > MAX_LINE_BYTES {
                rewriting =
                    Rewriting::Cut(OutputLine::parse(&text[..text.floor_char_boundary(MAX_JSON_BYTES)]).text);
                text.truncate(text.floor_char_boundary(MAX_LINE_BYTES));
                text.push_str(CUT_NOTE);
            }
        }
        let output = OutputLine::parse(readable.as_ref().unwrap_or(&text));
        let level = LineLevel::read(&output.text);
        let rewriting = if readable.is_some() { Rewriting::Json(text) } else { rewriting };
        Self { slot, stderr, at, position, output, level, rewriting }
    }

    /// JSON as it was written, and any other text without its colours.
    pub fn written_text(&self) -> &str {
        match &self.rewriting {
            Rewriting::None => &self.output.text,
            Rewriting::Json(text) | Rewriting::Cut(text) => text,
        }
    }

    /// Only a pattern with a quote is meant for JSON as it was written. Any other would match the names of its fields.
    pub fn has(&self, pattern: &LogPattern) -> bool {
        pattern.is_match(&self.output.text)
            || match &self.rewriting {
                Rewriting::None => false,
                Rewriting::Json(text) => pattern.as_str().contains('"') && pattern.is_match(text),
                Rewriting::Cut(text) => pattern.is_match(text),
            }
    }

    /// Returns the approximate memory usage in bytes.
    pub fn size(&self) -> usize {
        self.output.text.len()
            + if matches!(self.rewriting, Rewriting::None) { 0 } else { self.written_text().len() }
            + self.output.colours.iter().map(|(_, colour)| 32 + colour.len()).sum::<usize>()
    }
}
