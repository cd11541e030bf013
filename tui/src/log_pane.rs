//! The state of the log screen: output merged by time, with scrolling, search and a filter.
//!
//! The pane shows either the live lines, which a stream fills, or a page that was read from the nodes. The live lines
//! have gaps, since they begin with only the last lines of each instance on its current node. So scrolling back or
//! searching asks for a page at once, and the next page replaces it before the cursor reaches its edge.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use quorate_model::text::clean_lines;
use quorate_model::units::WallMs;
use quorate_paint::format;
use quorate_view::ClusterView;

use crate::log_lines::{
    HALF_PAGE_LINES, LinePosition, LogLine, LogPage, LogSearch, PageQuery, SearchDirection, ShownLine,
};
use crate::logs::filter::LogFilter;
use crate::logs::levels::LineLevel;
use crate::logs::pattern::LogPattern;
use crate::msg::LogRequest;
use crate::rows;
use crate::rows::RowSubject;

/// The next page is asked for when the cursor is this near to the edge of the shown one.
const PAGE_MARGIN: usize = HALF_PAGE_LINES / 3;
/// Live lines kept.
const MAX_LINES: usize = 10_000;
/// Bytes kept, over all lines.
const MAX_BYTES: usize = 4 * 1024 * 1024;
/// The columns that one key press scrolls sideways.
const SIDEWAYS_STEP: isize = 20;

/// Why a page is read, which decides where the cursor goes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PagePurpose {
    Scroll,
    Jump(WallMs),
    Search(SearchGoal, SearchDirection),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SearchGoal {
    Pattern,
    Error,
}

#[derive(Debug, Default)]
pub(crate) struct ShownPage {
    lines: Vec<Arc<ShownLine>>,
    centre: LinePosition,
    pub has_older: bool,
    has_newer: bool,
}

#[derive(Debug, Default)]
pub(crate) struct LogPane {
    /// The stream that is open.
    pub stream: Option<u64>,
    /// The name of the instance, service or group; empty while none was chosen.
    pub target: String,
    /// The slots and services whose pages can be read.
    pub sources: Vec<String>,
    /// The services whose requests are merged in.
    pub requests_of: Vec<String>,
    /// Set while only the failing requests are shown: the services whose output is one key away.
    pub behind_failures: Option<Vec<String>>,
    /// True if the span of the filter is that of a release, and not the operator's choice.
    pub is_of_release: bool,
    /// The entries that the operator has marked, by their places.
    pub marked: BTreeMap<LinePosition, Arc<ShownLine>>,
    pub page: Option<ShownPage>,
    /// The page that is wanted and has not arrived.
    pub wanted_page: Option<PagePurpose>,
    /// How much the search for the wanted page has read.
    pub searched_bytes: u64,
    /// The request for that page, once it was sent.
    page_request: Option<u64>,
    /// True while the nodes are being read, even for a page that is no longer wanted.
    is_reading: bool,
    /// The nodes whose lines the last page or search lacks.
    pub unread: Vec<String>,
    /// The live lines, in order of time.
    kept: VecDeque<Arc<ShownLine>>,
    /// The lines of the page, or else the live ones, that pass the filter.
    pub lines: VecDeque<Arc<ShownLine>>,
    pub filter: LogFilter,
    bytes: usize,
    /// The number of lines dropped to stay within the limits.
    pub dropped: u64,
    pub end_reason: Option<String>,
    /// The number of lines below the cursor.
    pub lines_below: usize,
    pub search: LogPattern,
    /// `None` while long lines are wrapped. Otherwise they are cut, and this many columns are hidden at the left.
    pub hidden_columns: Option<usize>,
}

impl LogPane {
    pub fn open_stream(&mut self, stream: u64, slot: &str) {
        let hidden_columns = self.hidden_columns.map(|_| 0);
        *self = LogPane {
            stream: Some(stream),
            target: slot.to_owned(),
            hidden_columns,
            is_reading: self.is_reading,
            ..LogPane::default()
        };
    }

    /// True if the nodes can be asked for more than the live lines.
    pub fn has_pages(&self) -> bool {
        !self.sources.is_empty() || !self.requests_of.is_empty()
    }

    /// Goes on with another stream of other sources, at the same time and with the same filter.
    pub fn replace_stream(&mut self, stream: u64) {
        let at = self.cursor_position().at;
        let was_following = self.is_following();
        self.stream = Some(stream);
        self.kept.clear();
        self.bytes = 0;
        self.end_reason = None;
        if was_following { self.follow() } else { self.jump_to(at) }
    }

    pub fn is_following(&self) -> bool {
        self.lines_below == 0 && self.page.is_none()
    }

    pub fn follow(&mut self) {
        self.page = None;
        self.filter.until = None;
        self.unread.clear();
        self.want_page(None);
        self.apply_filter();
    }

    pub fn toggle_following(&mut self) {
        if self.is_following() {
            self.lines_below = self.lines.len().min(1);
        } else {
            self.follow();
        }
    }

    pub fn cursor(&self) -> usize {
        self.lines.len().saturating_sub(1 + self.lines_below)
    }

    fn cursor_position(&self) -> LinePosition {
        let of_line = self.lines.iter().skip(self.cursor()).find_map(|line| line.position.clone());
        let known = of_line.or_else(|| Some(self.page.as_ref()?.centre.clone()));
        known.unwrap_or_else(|| LinePosition::before(WallMs(u64::MAX)))
    }

    /// Puts the cursor on a line, or else on the next one.
    fn move_to(&mut self, wanted: &LinePosition) {
        let positions = || self.lines.iter().map(|line| line.position.as_ref());
        let exact = positions().position(|it| it.map(LinePosition::line_id) == Some(wanted.line_id()));
        let found = exact.or_else(|| positions().position(|it| it >= Some(wanted)));
        self.lines_below = found.map_or(0, |at| self.lines.len() - 1 - at);
    }

    /// Shows the first line from this time on, once it has been read.
    pub fn jump_to(&mut self, at: WallMs) {
        if !self.has_pages() {
            return self.scroll_by(isize::MAX);
        }
        let at = at.max(self.filter.since.unwrap_or_default());
        self.page = Some(ShownPage { centre: LinePosition::before(at), ..ShownPage::default() });
        self.apply_filter();
        self.want_page(Some(PagePurpose::Jump(at)));
    }

    pub fn want_page(&mut self, purpose: Option<PagePurpose>) {
        self.searched_bytes = 0;
        self.wanted_page = purpose.filter(|_| self.has_pages());
        self.page_request = None;
    }

    /// Returns the request for the wanted page, or the one that ends a read that nobody waits for.
    pub fn take_request(&mut self, id: u64) -> Option<LogRequest> {
        let Some(purpose) = self.wanted_page else {
            return std::mem::take(&mut self.is_reading).then_some(LogRequest::CancelPage);
        };
        if self.page_request.is_some() {
            return None;
        }
        self.page_request = Some(id);
        self.is_reading = true;
        let from = self.cursor_position();
        let (from, search) = match purpose {
            PagePurpose::Scroll => (from, None),
            PagePurpose::Jump(at) => (LinePosition::before(at), None),
            PagePurpose::Search(goal, direction) => {
                let known_match = self.find_live_match(&from, goal, direction);
                let (pattern, level) = match goal {
                    SearchGoal::Pattern => (self.search.clone(), LineLevel::Info),
                    SearchGoal::Error => (LogPattern::default(), LineLevel::Error),
                };
                (from, Some(LogSearch { pattern, level, direction, known_match }))
            }
        };
        let (targets, requests_of) = (self.sources.clone(), self.requests_of.clone());
        let query = PageQuery { targets, requests_of, filter: self.filter.clone(), from, search };
        Some(LogRequest::ReadPage { id, query: Box::new(query) })
    }

    fn find_live_match(
        &self,
        from: &LinePosition,
        goal: SearchGoal,
        direction: SearchDirection,
    ) -> Option<LinePosition> {
        let matches = self.kept.iter().filter(|line| self.is_goal(goal, line) && self.filter.passes(line));
        let positions = matches.filter_map(|line| line.position.as_ref());
        match direction {
            SearchDirection::Older => positions.filter(|it| *it < from).max().cloned(),
            SearchDirection::Newer => positions.filter(|it| *it > from).min().cloned(),
        }
    }

    pub fn count_searched(&mut self, id: u64, bytes: u64) {
        if self.page_request == Some(id) {
            self.searched_bytes += bytes;
        }
    }

    /// Shows the page that was wanted. Returns its search if that has found nothing.
    pub fn receive_page(&mut self, id: u64, page: LogPage) -> Option<(SearchGoal, SearchDirection)> {
        self.page_request.take_if(|awaited| *awaited == id)?;
        self.is_reading = false;
        self.unread = page.unread;
        let centre = match (self.wanted_page.take()?, page.centre) {
            (PagePurpose::Search(goal, direction), None) => return Some((goal, direction)),
            (PagePurpose::Scroll, _) | (_, None) => self.cursor_position(),
            (_, Some(centre)) => centre,
        };
        let lines = page.lines.into_iter().map(|line| Arc::new(ShownLine::new(line))).collect();
        let mut shown =
            ShownPage { lines, centre: centre.clone(), has_older: page.has_older, has_newer: page.has_newer };
        shown.add_missing(&self.kept);
        self.page = Some(shown);
        self.apply_filter();
        self.move_to(&centre);
        None
    }

    pub fn append_lines(&mut self, lines: Vec<LogLine>, ended: Option<String>) {
        for line in lines.into_iter().map(ShownLine::new) {
            if self.has_kept(&line) {
                continue;
            }
            self.bytes += line.size();
            let line = Arc::new(line);
            if let Some(page) = self.page.as_mut().filter(|page| !page.has_newer) {
                page.has_newer = self.filter.passes(&line) && line.position.as_ref() > page.last_position();
            }
            insert_by_time(&mut self.kept, line.clone());
            if self.page.is_none()
                && self.filter.passes(&line)
                && insert_by_time(&mut self.lines, line) < self.lines_below
            {
                self.lines_below += 1;
            }
        }
        while self.kept.len() > MAX_LINES || self.bytes > MAX_BYTES {
            let Some(gone) = self.kept.pop_front() else { break };
            if let Some(at) = (self.page.is_none() && self.filter.passes(&gone))
                .then(|| self.lines.iter().position(|line| Arc::ptr_eq(line, &gone)))
                .flatten()
            {
                self.lines.remove(at);
            }
            self.bytes -= gone.size();
            self.dropped += 1;
        }
        self.lines_below = self.lines_below.min(self.lines.len().saturating_sub(1));
        self.end_reason = ended.or(self.end_reason.take());
    }

    /// A slot that returns with a rollout sends its last lines again.
    fn has_kept(&self, line: &ShownLine) -> bool {
        let mut later =
            self.kept.iter().rev().take_while(|other| other.at.is_none_or(|at| Some(at) >= line.at));
        let is_old = self.kept.back().is_some_and(|last| last.at > line.at);
        is_old && line.position.is_some() && later.any(|other| other.position == line.position)
    }

    pub fn count_kept(&self) -> usize {
        self.kept.len()
    }

    pub fn set_filter(&mut self, words: &str) {
        self.change_filter(|filter| filter.set_words(words));
    }

    /// Shows only this span of time, from its beginning.
    pub fn set_span(&mut self, since: WallMs, until: Option<WallMs>) {
        (self.filter.since, self.filter.until) = (Some(since), until);
        self.apply_filter();
        self.jump_to(since);
    }

    /// Shows only warnings and errors, then only errors, and then everything again.
    pub fn raise_level(&mut self) {
        self.change_filter(|filter| {
            filter.level = match filter.level {
                LineLevel::Info => LineLevel::Warning,
                LineLevel::Warning => LineLevel::Error,
                LineLevel::Error => LineLevel::Info,
            };
        });
        if self.filter.level > LineLevel::Info {
            self.read_newest();
        }
    }

    /// The live lines may have none of the few entries that a filter passes.
    pub fn read_newest(&mut self) {
        if self.page.is_none() && self.lines.is_empty() {
            self.want_page(Some(PagePurpose::Scroll));
        }
    }

    /// Takes back the last kind of restriction: the marks, or else the filter. Returns false if there is none.
    pub fn clear_selection(&mut self) -> bool {
        if !self.marked.is_empty() {
            self.marked.clear();
        } else if !self.filter.words().is_empty() {
            self.set_filter("");
        } else if !self.filter.is_empty() && self.behind_failures.is_none() && !self.is_of_release {
            self.change_filter(|filter| *filter = LogFilter::default());
        } else {
            return false;
        }
        true
    }

    pub fn toggle_mark(&mut self) {
        let Some(line) = self.lines.get(self.cursor()).cloned() else { return };
        if let Some(position) = line.position.clone()
            && self.marked.remove(&position).is_none()
        {
            self.marked.insert(position, line);
        }
    }

    pub fn is_marked(&self, line: &ShownLine) -> bool {
        line.position.as_ref().is_some_and(|position| self.marked.contains_key(position))
    }

    /// The marked entries, or else the one at the cursor, as they were written.
    pub fn list_chosen_texts(&self) -> Vec<&str> {
        let current = self.lines.get(self.cursor()).filter(|_| self.marked.is_empty());
        self.marked.values().chain(current).map(|line| line.written_text()).collect()
    }

    fn change_filter(&mut self, change: impl FnOnce(&mut LogFilter)) {
        let position = self.cursor_position();
        let has_moved = self.wanted_page.is_none();
        change(&mut self.filter);
        let Some(page) = &mut self.page else { return self.follow() };
        // A half-typed filter must not lead the cursor away from the place at which the typing began.
        if has_moved {
            page.centre = position;
        }
        let centre = page.centre.clone();
        self.apply_filter();
        self.move_to(&centre);
        self.want_page(Some(PagePurpose::Scroll));
    }

    fn apply_filter(&mut self) {
        let passes = |line: &&Arc<ShownLine>| self.filter.passes(line);
        self.lines = match &self.page {
            Some(page) => page.lines.iter().filter(passes).cloned().collect(),
            None => self.kept.iter().filter(passes).cloned().collect(),
        };
        self.lines_below = 0;
    }

    /// Returns the marked entries, or else all that pass the filter, as lines of a file with their times and instances.
    pub fn list_file_lines(&self) -> Vec<String> {
        let all = self.lines.iter().filter(|_| self.marked.is_empty());
        let lines = self.marked.values().chain(all).map(|line| {
            let at = line.at.map_or_else(|| "-".to_owned(), format::date_time);
            format!("{at} {} {}\n", line.slot, clean_lines(line.written_text()))
        });
        lines.collect()
    }

    /// Scrolls up for a positive `by`, and down for a negative one.
    pub fn scroll_by(&mut self, by: isize) {
        let is_at_end = self.page.as_ref().is_none_or(|page| !page.has_newer && self.wanted_page.is_none());
        self.lines_below = self.lines_below.saturating_add_signed(by).min(self.lines.len().saturating_sub(1));
        if by < 0 && self.lines_below == 0 && is_at_end && self.filter.until.is_none() {
            return self.follow();
        }
        let needs_page = match &self.page {
            None => by > 0,
            // A node that could not be read may answer now.
            Some(_) if by > 0 && self.cursor() == 0 && !self.unread.is_empty() => true,
            Some(page) if by > 0 => page.has_older && self.cursor() < PAGE_MARGIN,
            Some(page) => page.has_newer && self.lines_below < PAGE_MARGIN,
        };
        if needs_page && self.wanted_page.is_none() {
            self.want_page(Some(PagePurpose::Scroll));
        }
    }

    pub fn toggle_wrapping(&mut self) {
        self.hidden_columns = if self.hidden_columns.is_some() { None } else { Some(0) };
    }

    /// Scrolls to the right for a positive `by`. Wrapped lines do not scroll.
    pub fn scroll_sideways(&mut self, by: isize) {
        let Some(hidden) = &mut self.hidden_columns else { return };
        let longest = self.lines.iter().map(|line| line.output.text.len()).max().unwrap_or(0);
        let wanted = hidden.saturating_add_signed(by.saturating_mul(SIDEWAYS_STEP));
        if by < 0 || wanted < longest {
            *hidden = wanted;
        }
    }

    pub fn is_search_match(&self, line: &ShownLine) -> bool {
        !self.search.is_empty() && line.has(&self.search)
    }

    fn is_goal(&self, goal: SearchGoal, line: &ShownLine) -> bool {
        match goal {
            SearchGoal::Pattern => self.is_search_match(line),
            SearchGoal::Error => line.level == LineLevel::Error,
        }
    }

    /// Moves to the next match, or asks the nodes for it. Returns false if it is already known that there is none.
    pub fn search_next(&mut self, goal: SearchGoal, direction: SearchDirection) -> bool {
        if !self.has_pages() {
            return self.move_to_match(goal, direction);
        }
        let purpose = Some(PagePurpose::Search(goal, direction));
        if self.page.is_some() && self.wanted_page.is_none() && self.move_to_match(goal, direction) {
            return true;
        }
        if self.wanted_page != purpose {
            self.want_page(purpose);
        }
        true
    }

    /// Returns false if the nodes were not being searched.
    pub fn cancel_search(&mut self) -> bool {
        let is_searching = matches!(self.wanted_page, Some(PagePurpose::Search(..)));
        if is_searching {
            self.want_page(None);
        }
        is_searching
    }

    fn move_to_match(&mut self, goal: SearchGoal, direction: SearchDirection) -> bool {
        let cursor = self.cursor();
        let found = match direction {
            SearchDirection::Older => (0..cursor).rev().find(|at| self.is_goal(goal, &self.lines[*at])),
            SearchDirection::Newer => {
                (cursor + 1..self.lines.len()).find(|at| self.is_goal(goal, &self.lines[*at]))
            }
        };
        if let Some(at) = found {
            self.lines_below = self.lines.len() - 1 - at;
        }
        found.is_some()
    }

    pub fn target_subject(&self, view: &ClusterView) -> RowSubject {
        if self.target.is_empty() { RowSubject::Nothing } else { rows::parse_subject(&self.target, view) }
    }
}

impl ShownPage {
    fn last_position(&self) -> Option<&LinePosition> {
        self.lines.last()?.position.as_ref()
    }

    /// Adds the live lines of the page's time that the nodes did not send, such as the last ones of a node that has died.
    fn add_missing(&mut self, live: &VecDeque<Arc<ShownLine>>) {
        let first = self.lines.first().and_then(|line| line.position.as_ref());
        let present: BTreeSet<_> =
            self.lines.iter().filter_map(|line| line.position.as_ref()).map(LinePosition::line_id).collect();
        let is_missing = |position: &LinePosition| {
            (!self.has_older || Some(position) > first)
                && (!self.has_newer || Some(position) < self.last_position())
                && !present.contains(&position.line_id())
        };
        let missing: Vec<_> =
            live.iter().filter(|line| line.position.as_ref().is_some_and(is_missing)).cloned().collect();
        if !missing.is_empty() {
            self.lines.extend(missing);
            self.lines.sort_by(|one, other| one.position.cmp(&other.position));
        }
    }
}

/// Inserts a line before the later lines of other instances, and returns the number of lines after it. One instance's
/// lines keep their order, even if its clock was set back.
fn insert_by_time(lines: &mut VecDeque<Arc<ShownLine>>, line: Arc<ShownLine>) -> usize {
    let is_later = |other: &&Arc<ShownLine>| {
        let nodes = [&other.position, &line.position].map(|it| it.as_ref().map(|position| &position.node));
        let is_elsewhere = matches!(nodes, [Some(one), Some(other)] if one != other);
        line.at.is_some()
            && (other.slot != line.slot || is_elsewhere)
            && other.at.is_none_or(|at| Some(at) > line.at)
    };
    let after = lines.iter().rev().take_while(is_later).count();
    lines.insert(lines.len() - after, line);
    after
}

#[cfg(test)]
#[path = "log_pane_tests.rs"]
mod tests;
