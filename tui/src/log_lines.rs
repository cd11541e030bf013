//! Lines of output, their order across instances and nodes, and the pages in which older ones are read.

use quorate_model::units::WallMs;
use quorate_paint::json_lines::to_readable;
use quorate_view::OutputLine;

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
    /// The line, without its line ending.
    pub text: String,
}

impl LogLine {
    /// Most lines are shown as they were written, so a search can pass over them without parsing.
    pub fn may_show(written: &str, lowercase_text: &str) -> bool {
        let is_plain = !written.contains('{') && written.bytes().all(|byte| matches!(byte, b' '..=b'~'));
        !is_plain || written.to_lowercase().contains(lowercase_text)
    }

    /// True if the line, as it would be shown, passes the filter and has the text.
    pub fn is_match(&self, filter: &str, text: &str) -> bool {
        if filter.is_empty() && text.is_empty() {
            return true;
        }
        if !Self::may_show(&self.text, &text.to_lowercase()) {
            return false;
        }
        let shown = ShownLine::new(self.clone());
        shown.contains(text) && shown.passes(filter)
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
    pub filter: String,
    /// The centre of the page, or where its search begins.
    pub from: LinePosition,
    pub search: Option<LogSearch>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogSearch {
    pub text: String,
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
    /// The text as it was written, if that was JSON.
    pub json: Option<String>,
}

impl ShownLine {
    pub fn new(line: LogLine) -> Self {
        let LogLine { slot, stderr, at, position, mut text } = line;
        let readable = if text.len() <= MAX_JSON_BYTES { to_readable(&text) } else { None };
        if readable.is_none() && text.len() > MAX_LINE_BYTES {
            // For a line that was overwritten repeatedly, such as a progress bar, keep the last version.
            let from = text.rfind('\r').filter(|at| text.len() - at > 1).unwrap_or(0);
            text.drain(..from);
            if text.len() > MAX_LINE_BYTES {
                text.truncate(text.floor_char_boundary(MAX_LINE_BYTES));
                text.push_str(CUT_NOTE);
            }
        }
        let output = OutputLine::parse(readable.as_ref().unwrap_or(&text));
        Self { slot, stderr, at, position, output, json: readable.map(|_| text) }
    }

    /// Returns the approximate memory usage in bytes.
    pub fn size(&self) -> usize {
        self.output.text.len()
            + self.json.as_ref().map_or(0, String::len)
            + self.output.colours.iter().map(|(_, colour)| 32 + colour.len()).sum::<usize>()
    }

    pub fn contains(&self, text: &str) -> bool {
        self.output.text.to_lowercase().contains(&text.to_lowercase())
    }

    /// A filter has words that a line must have, and after `!` words that it must not have. The names of a line's
    /// instance and service count as its words.
    pub fn passes(&self, filter: &str) -> bool {
        let service = self.slot.split('/').next();
        let has = |word: &str| self.slot == word || service == Some(word) || self.contains(word);
        filter.split_whitespace().all(|word| match word.strip_prefix('!') {
            Some(word) => word.is_empty() || !has(word),
            None => has(word),
        })
    }
}
