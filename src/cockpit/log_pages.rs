//! Reads and searches all the output that the nodes have kept of some slots, merged by time.
//!
//! Output stays on the node that ran the instance, and nothing records where a slot has been, so every node is asked.
//! The search runs here, because it has to match lines as the cockpit shows them. A node only leaves out the parts that
//! lack the words of the search. It reads outwards from the cursor in growing blocks, so a near match costs little.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use quorate_model::units::Millis;
use quorate_tui::{
    Feed, HALF_PAGE_LINES, LineLevel, LinePosition, LogFilter, LogLine, LogPage, LogPattern, Msg, PageQuery,
    SearchDirection,
};
use quorate_view::{ClusterView, NodeState};
use tokio::time::timeout;

use crate::log_origins::{LogOrigin, LogTargets};
use crate::log_source::{ANSWER_TIMEOUT, LogSource, PageProgress};
use crate::view_stream::AttachedNode;

/// The most pairs of a slot and a node that are asked for output.
const MAX_SOURCES: usize = 1_024;
/// Each read takes one of the node's limited streams.
const MAX_PARALLEL_READS: usize = 16;
const FIRST_BLOCK_BYTES: u64 = 128 * 1024;
const MAX_BLOCK_BYTES: u64 = 4 * 1024 * 1024;
/// The ends of each block are sent whole, so the blocks have to be large if a node leaves out the rest.
const MAX_SIFTED_BYTES: u64 = 256 * 1024 * 1024;

/// The lines that are wanted on one side of a position.
struct Wanted<'a> {
    from: &'a LinePosition,
    direction: SearchDirection,
    filter: &'a LogFilter,
    /// Empty and the lowest, unless this is a search.
    pattern: &'a LogPattern,
    level: LineLevel,
    count: usize,
    until: Option<&'a LinePosition>,
    /// Set for a search.
    progress: Option<&'a PageProgress>,
}

impl Wanted<'_> {
    fn is_nearer(&self, one: &LinePosition, other: &LinePosition) -> bool {
        if self.direction == SearchDirection::Older { one > other } else { one < other }
    }

    fn accepts(&self, line: &LogLine) -> bool {
        let is_start = line.position.as_ref().is_some_and(|it| it.line_id() == self.from.line_id());
        (self.progress.is_none() || !is_start) && line.is_match(self.filter, self.pattern, self.level)
    }

    /// True if the filter's span ends before this position is reached.
    fn is_beyond_span(&self, position: &LinePosition) -> bool {
        match self.direction {
            SearchDirection::Older => self.filter.since.is_some_and(|since| position.at < since),
            SearchDirection::Newer => self.filter.until.is_some_and(|until| position.at > until),
        }
    }
}

/// The progress through one source.
struct Scan {
    source: LogSource,
    /// Where the next block begins or, for older lines, ends. `None` before the first block.
    edge: Option<u64>,
    block_bytes: u64,
    /// Every accepted line has one of these, unless there are none.
    words: Vec<String>,
    /// The accepted lines that were not merged yet, the nearest first.
    found: VecDeque<LogLine>,
    /// The farthest line that was read; `None` once there is nothing more to read.
    reached: Option<LinePosition>,
    has_failed: bool,
    /// True if the node has left out most of the last block. That does not help with a word that most lines have.
    is_sifted: bool,
}

impl Scan {
    async fn begin(source: LogSource, wanted: &Wanted<'_>) -> Self {
        let mut words = wanted.pattern.list_needed_words();
        if words.is_empty() {
            words = wanted.filter.list_needed_words(&source.name);
        }
        let mut scan = Self {
            source,
            words,
            edge: None,
            block_bytes: FIRST_BLOCK_BYTES,
            found: VecDeque::new(),
            reached: Some(wanted.from.clone()),
            has_failed: false,
            is_sifted: false,
        };
        scan.advance(wanted).await;
        scan
    }

    /// No line that this scan has yet to give is nearer than this.
    fn next_position(&self) -> Option<&LinePosition> {
        self.found.front().map_or(self.reached.as_ref(), |line| line.position.as_ref())
    }

    async fn advance(&mut self, wanted: &Wanted<'_>) {
        let has_more = self.read_block(wanted).await;
        self.has_failed = has_more.is_err();
        if !has_more.unwrap_or(false) {
            self.reached = None;
        }
        let most = if self.is_sifted { MAX_SIFTED_BYTES } else { MAX_BLOCK_BYTES };
        self.block_bytes = (if self.is_sifted { 32 } else { 4 } * self.block_bytes).min(most);
    }

    /// Returns true if the source has more lines.
    async fn read_block(&mut self, wanted: &Wanted<'_>) -> anyhow::Result<bool> {
        let edge = match self.edge {
            Some(edge) => edge,
            None => self.source.find_offset(wanted.from).await?,
        };
        let is_older = wanted.direction == SearchDirection::Older;
        let range = if is_older {
            edge.saturating_sub(self.block_bytes)..edge
        } else {
            edge..self.source.end.min(edge + self.block_bytes)
        };
        if range.is_empty() {
            return Ok(false);
        }
        let mut farthest: Option<LinePosition> = None;
        let found = &mut self.found;
        let mut taken_bytes = 0;
        let take = |line: LogLine| {
            taken_bytes += line.text.len() as u64;
            if !is_older || farthest.is_none() {
                farthest = line.position.clone();
            }
            if is_older && wanted.accepts(&line) {
                found.push_front(line);
                found.truncate(wanted.count);
            } else if !is_older && found.len() < wanted.count && wanted.accepts(&line) {
                found.push_back(line);
            }
        };
        let first_sent = self.source.read_range(range.clone(), &self.words, wanted.progress, take).await?;
        self.is_sifted = taken_bytes < self.block_bytes / 2;
        self.reached = farthest.or(self.reached.take());
        self.edge = Some(if is_older { range.start } else { range.end.max(first_sent) });
        if is_older && first_sent > range.start {
            // Output can also be missing in the middle, after a burst that was larger than all that is kept.
            return Ok(self.source.find_offset(&LinePosition::default()).await? < range.start);
        }
        Ok(true)
    }
}

#[derive(Default)]
struct MergedLog {
    sources: Vec<LogSource>,
    /// The nodes that may have output which could not be read.
    unread: BTreeSet<String>,
}

impl MergedLog {
    async fn open(attached: &AttachedNode, targets: &LogTargets) -> Self {
        let mut log = Self::default();
        let channel = timeout(ANSWER_TIMEOUT, attached.open_bulk_channel()).await.ok().flatten();
        let Some(view) = attached.latest_view() else { return log };
        let slots = [targets.list_present(Some(&view)), targets.list_former(&view)].concat();
        let mut openings = Vec::new();
        for (slot, node) in list_candidates(&view, &slots, &mut log.unread) {
            let Some(channel) = channel.clone() else {
                log.unread.insert(node);
                continue;
            };
            openings
                .push(async move { LogSource::open(channel, slot, node.clone()).await.map_err(|_| node) });
        }
        for opened in run_in_parallel(openings).await {
            match opened {
                Ok(source) => log.sources.extend(source),
                Err(node) => log.unread.extend([node]),
            }
        }
        log
    }

    /// Returns the wanted lines, the nearest first.
    async fn collect(&mut self, wanted: &Wanted<'_>) -> Vec<LogLine> {
        let beginnings: Vec<_> = self.sources.drain(..).map(|source| Scan::begin(source, wanted)).collect();
        let mut scans = run_in_parallel(beginnings).await;
        let mut lines = Vec::new();
        while lines.len() < wanted.count {
            let Some(nearest) = find_nearest(&scans, wanted) else { break };
            match scans[nearest].found.pop_front() {
                Some(line) => lines.push(line),
                None => scans[nearest].advance(wanted).await,
            }
        }
        for scan in scans {
            if scan.has_failed {
                self.unread.insert(scan.source.node);
            } else {
                self.sources.push(scan.source);
            }
        }
        lines
    }
}

fn find_nearest(scans: &[Scan], wanted: &Wanted<'_>) -> Option<usize> {
    let open = scans.iter().enumerate().filter_map(|(at, scan)| Some((at, scan.next_position()?)));
    let (at, position) =
        open.reduce(|best, next| if wanted.is_nearer(next.1, best.1) { next } else { best })?;
    let is_near = wanted.until.is_none_or(|until| wanted.is_nearer(position, until));
    (is_near && !wanted.is_beyond_span(position)).then_some(at)
}

/// Lists the slots and nodes to ask, beginning with where each slot runs. Adds the nodes that are left out to `unread`.
fn list_candidates(
    view: &ClusterView,
    slots: &[LogOrigin],
    unread: &mut BTreeSet<String>,
) -> BTreeSet<(LogOrigin, String)> {
    let current = slots.iter().flat_map(|slot| {
        let instances =
            view.instances.range(format!("{}@", slot.slot)..).take_while(move |(_, it)| it.slot == slot.slot);
        instances.filter_map(move |(_, it)| Some((slot, view.nodes.get(it.node.as_ref()?)?)))
    });
    let hosts = view.nodes.values().filter(|node| !node.witness && !node.cell);
    let all = hosts.flat_map(|node| slots.iter().map(move |slot| (slot, node)));
    // The fronts of all nodes have their requests under one name, so only a single front is looked for elsewhere.
    let is_single =
        |origin: &LogOrigin| slots.iter().filter(|it| it.access_of == origin.access_of).count() == 1;
    let all = all.filter(|(origin, _)| origin.access_of.is_none() || is_single(origin));
    let mut candidates = BTreeSet::new();
    for (slot, node) in current.chain(all) {
        let pair = (slot.clone(), node.name.to_string());
        // A lost node would cost a timeout for each page.
        if candidates.len() < MAX_SOURCES && (node.state < NodeState::Lost || node.name == view.me) {
            candidates.insert(pair);
        } else if !candidates.contains(&pair) {
            unread.insert(pair.1);
        }
    }
    candidates
}

async fn run_in_parallel<F: Future>(reads: Vec<F>) -> Vec<F::Output> {
    let mut running = FuturesUnordered::new();
    let mut results = Vec::new();
    for read in reads {
        if running.len() == MAX_PARALLEL_READS {
            results.extend(running.next().await);
        }
        running.push(read);
    }
    while let Some(result) = running.next().await {
        results.push(result);
    }
    results
}

pub(super) async fn send_page(attached: Arc<AttachedNode>, query: PageQuery, id: u64, feed: Feed) {
    let progress = PageProgress { id, feed: feed.clone() };
    let targets = LogTargets { names: query.targets, requests_of: query.requests_of };
    let mut log = MergedLog::open(&attached, &targets).await;
    let end = query.filter.until.map(|until| LinePosition::before(until + Millis(1)));
    let from = end.filter(|end| *end < query.from).unwrap_or(query.from);
    let older = Wanted {
        from: &from,
        direction: SearchDirection::Older,
        filter: &query.filter,
        pattern: &LogPattern::default(),
        level: LineLevel::Info,
        count: HALF_PAGE_LINES,
        until: None,
        progress: None,
    };
    let mut page = LogPage { centre: Some(from.clone()), ..LogPage::default() };
    let mut found: Option<LogLine> = None;
    if let Some(search) = &query.search {
        let until = search.known_match.as_ref();
        let (direction, pattern, level) = (search.direction, &search.pattern, search.level);
        let wanted =
            Wanted { direction, pattern, level, count: 1, until, progress: Some(&progress), ..older };
        found = log.collect(&wanted).await.pop();
        page.centre = found.as_ref().and_then(|line| line.position.clone()).or(until.cloned());
    }
    if let Some(from) = &page.centre {
        page.lines = log.collect(&Wanted { from, ..older }).await;
        page.lines.reverse();
        page.has_older = page.lines.len() == HALF_PAGE_LINES;
        let newer = log.collect(&Wanted { from, direction: SearchDirection::Newer, ..older }).await;
        page.has_newer = newer.len() == HALF_PAGE_LINES;
        // The node of a match may have failed since it was found.
        let has_centre =
            newer.iter().filter_map(|line| line.position.as_ref()).any(|it| it.line_id() == from.line_id());
        page.lines.extend(found.filter(|_| !has_centre));
        page.lines.extend(newer);
    }
    page.unread = log.unread.into_iter().collect();
    feed.send(Msg::LogPage { id, page });
}
