//! Reads and searches all the output that the nodes have kept of some slots, merged by time.
//!
//! Output stays on the node that ran the instance, and nothing records where a slot has been, so every node is asked.
//! The search runs here instead of on the nodes: it has to match lines as the cockpit shows them, and it works with
//! nodes of earlier releases. It reads outwards from the cursor in growing blocks, so a near match costs little.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use quorate_tui::{Feed, HALF_PAGE_LINES, LinePosition, LogLine, LogPage, Msg, PageQuery, SearchDirection};
use quorate_view::{ClusterView, NodeState};
use tokio::time::timeout;

use crate::log_source::{ANSWER_TIMEOUT, LogSource, PageProgress};
use crate::log_stream::matching_slots;
use crate::view_stream::AttachedNode;

/// The most pairs of a slot and a node that are asked for output.
const MAX_SOURCES: usize = 1_024;
/// Each read takes one of the node's limited streams.
const MAX_PARALLEL_READS: usize = 16;
const FIRST_BLOCK_BYTES: u64 = 128 * 1024;
const MAX_BLOCK_BYTES: u64 = 4 * 1024 * 1024;

/// The lines that are wanted on one side of a position.
struct Wanted<'a> {
    from: &'a LinePosition,
    direction: SearchDirection,
    filter: &'a str,
    /// Empty unless this is a search.
    text: &'a str,
    count: usize,
    until: Option<&'a LinePosition>,
    progress: &'a PageProgress,
}

impl Wanted<'_> {
    fn is_nearer(&self, one: &LinePosition, other: &LinePosition) -> bool {
        if self.direction == SearchDirection::Older { one > other } else { one < other }
    }

    fn accepts(&self, line: &LogLine) -> bool {
        let is_start = line.position.as_ref().is_some_and(|it| it.line_id() == self.from.line_id());
        (self.text.is_empty() || !is_start) && line.is_match(self.filter, self.text)
    }
}

/// The progress through one source.
struct Scan {
    source: LogSource,
    /// Where the next block begins or, for older lines, ends. `None` before the first block.
    edge: Option<u64>,
    block_bytes: u64,
    /// The accepted lines that were not merged yet, the nearest first.
    found: VecDeque<LogLine>,
    /// The farthest line that was read; `None` once there is nothing more to read.
    reached: Option<LinePosition>,
    has_failed: bool,
}

impl Scan {
    async fn begin(source: LogSource, wanted: &Wanted<'_>) -> Self {
        let mut scan = Self {
            source,
            edge: None,
            block_bytes: FIRST_BLOCK_BYTES,
            found: VecDeque::new(),
            reached: Some(wanted.from.clone()),
            has_failed: false,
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
        self.block_bytes = (4 * self.block_bytes).min(MAX_BLOCK_BYTES);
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
        let take = |line: LogLine| {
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
        let first_sent = self.source.read_range(range.clone(), wanted.text, wanted.progress, take).await?;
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
    async fn open(attached: &AttachedNode, targets: &[String]) -> Self {
        let mut log = Self::default();
        let channel = timeout(ANSWER_TIMEOUT, attached.open_bulk_channel()).await.ok().flatten();
        let Some(view) = attached.latest_view() else { return log };
        let slots = matching_slots(attached, targets);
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
    wanted.until.is_none_or(|until| wanted.is_nearer(position, until)).then_some(at)
}

/// Lists the slots and nodes to ask, beginning with where each slot runs. Adds the nodes that are left out to `unread`.
fn list_candidates(
    view: &ClusterView,
    slots: &[String],
    unread: &mut BTreeSet<String>,
) -> BTreeSet<(String, String)> {
    let current = slots.iter().flat_map(|slot| {
        let instances =
            view.instances.range(format!("{slot}@")..).take_while(move |(_, it)| it.slot == *slot);
        instances.filter_map(move |(_, it)| Some((slot, view.nodes.get(it.node.as_ref()?)?)))
    });
    let hosts = view.nodes.values().filter(|node| !node.witness && !node.cell);
    let all = hosts.flat_map(|node| slots.iter().map(move |slot| (slot, node)));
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
    let mut log = MergedLog::open(&attached, &query.targets).await;
    let older = Wanted {
        from: &query.from,
        direction: SearchDirection::Older,
        filter: &query.filter,
        text: "",
        count: HALF_PAGE_LINES,
        until: None,
        progress: &progress,
    };
    let mut page = LogPage { centre: Some(query.from.clone()), ..LogPage::default() };
    let mut found: Option<LogLine> = None;
    if let Some(search) = &query.search {
        let until = search.known_match.as_ref();
        let wanted = Wanted { direction: search.direction, text: &search.text, count: 1, until, ..older };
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
