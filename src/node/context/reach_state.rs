//! Which nodes reach which: the links that this node probes, the rows that all nodes report, and how late this node's
//! timers run. Does no IO; holds plain values for those who do.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_core::ids::{BootId, NodeId, Segment};
use quorate_core::lease::LeaseTerms;
use quorate_core::reach::{LinkFault, LinkMonitor, LinkReport, ReachRow, ReachRows, Reachability, SentRows};
use quorate_core::units::{BootMs, Millis};

/// In a larger cluster nodes send one another only their own row; the leader passes on the rest.
const MAX_FULL_GOSSIP: usize = 16;

/// Everything known.
#[derive(Debug, Default)]
pub(in crate::node) struct ReachState {
    links: BTreeMap<(NodeId, Segment), LinkMonitor>,
    arbiters: BTreeMap<String, LinkMonitor>,
    /// When the newest datagram over each link was sent, on its sender's clock.
    newest_datagrams: BTreeMap<(NodeId, Segment), (BootId, BootMs)>,
    rows: ReachRows,
    /// When this node's own row was last made, and the state of its links then.
    last_own_row: Option<(BootMs, Vec<bool>)>,
    /// How late its timers were, and when.
    delays: Vec<(BootMs, Millis)>,
}

/// The parts of a row besides its links.
pub(in crate::node) struct RowHeader<'a> {
    pub from: &'a NodeId,
    pub boot: &'a BootId,
    pub leader: Option<NodeId>,
    pub term: u64,
    pub lease_left: Millis,
}

/// How a link changed with a probe.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::node) enum LinkChange {
    /// It did not.
    Unchanged,
    /// It works again.
    Restored,
    /// It no longer works.
    Lost {
        /// Does another link to the same node work? Then connections on this one should move there.
        has_alternative: bool,
    },
}

impl ReachState {
    /// How many links are probed.
    pub fn link_count(&self) -> usize {
        self.links.len()
    }

    fn link_monitor(&mut self, node: &NodeId, segment: &Segment, now: BootMs) -> &mut LinkMonitor {
        self.links.entry((node.clone(), segment.clone())).or_insert_with(|| LinkMonitor::new(now))
    }

    /// A probe came back.
    pub(in crate::node) fn record_answer(
        &mut self,
        node: &NodeId,
        segment: &Segment,
        now: BootMs,
        rtt_us: u32,
    ) -> LinkChange {
        if self.link_monitor(node, segment, now).record_answer(now, rtt_us) {
            LinkChange::Restored
        } else {
            LinkChange::Unchanged
        }
    }

    /// A probe did not come back; one answered within `recent` counts as working.
    pub(in crate::node) fn record_miss(
        &mut self,
        node: &NodeId,
        segment: &Segment,
        now: BootMs,
        fault: LinkFault,
        recent: Millis,
    ) -> LinkChange {
        if !self.link_monitor(node, segment, now).record_miss(now, fault) {
            return LinkChange::Unchanged;
        }
        let others =
            self.links.iter().filter(|((to, over), way)| to == node && over != segment && way.is_up());
        let answered = |report: LinkReport| report.last_good.is_some_and(|age| age <= recent);
        let mut others = others.map(|((to, over), way)| way.link_report(to, over, now));
        LinkChange::Lost { has_alternative: others.any(answered) }
    }

    /// Something came in from a node over a segment.
    pub(in crate::node) fn record_contact(&mut self, node: &NodeId, segment: &Segment, now: BootMs) {
        // Links that are not probed are not judged, so nothing is kept for them.
        if let Some(way) = self.links.get_mut(&(node.clone(), segment.clone())) {
            way.record_contact(now);
        }
    }

    /// A datagram came in that needs no answer; one that is no newer than the last says nothing.
    pub(in crate::node) fn record_datagram(
        &mut self,
        node: &NodeId,
        segment: &Segment,
        (boot, at): (BootId, BootMs),
        now: BootMs,
    ) {
        let key = (node.clone(), segment.clone());
        let newer =
            self.newest_datagrams.get(&key).is_none_or(|(before, last)| *before != boot || *last < at);
        if newer && self.links.contains_key(&key) {
            self.newest_datagrams.insert(key, (boot, at));
            self.record_contact(node, segment, now);
        }
    }

    /// The usual round trip of a link.
    pub(in crate::node) fn rtt_us(&self, node: &NodeId, segment: &Segment) -> Option<u32> {
        self.links.get(&(node.clone(), segment.clone())).and_then(LinkMonitor::rtt_us)
    }

    /// A link is not probed any more.
    pub(in crate::node) fn forget_link(&mut self, node: &NodeId, segment: &Segment) {
        let key = (node.clone(), segment.clone());
        self.links.remove(&key);
        self.newest_datagrams.remove(&key);
    }

    /// An arbiter was probed.
    pub(in crate::node) fn record_arbiter(
        &mut self,
        name: &str,
        now: BootMs,
        outcome: Result<u32, LinkFault>,
    ) {
        let way = self.arbiters.entry(name.to_owned()).or_insert_with(|| LinkMonitor::new(now));
        match outcome {
            Ok(rtt_us) => drop(way.record_answer(now, rtt_us)),
            Err(fault) => drop(way.record_miss(now, fault)),
        }
    }

    /// Takes in rows that another node sent.
    pub fn accept_rows(
        &mut self,
        from: &NodeId,
        rows: Vec<(Arc<ReachRow>, Millis)>,
        now: BootMs,
        terms: LeaseTerms,
    ) {
        for (row, age) in rows {
            let direct = row.from == *from;
            self.rows.accept_row(Arc::unwrap_or_clone(row), age, direct, now, terms.lease);
        }
    }

    /// The rows that a neighbour has not been sent: everybody's, or in a large cluster this node's only.
    pub(in crate::node) fn unsent_rows(
        &self,
        sent_rows: &mut SentRows,
        me: &NodeId,
        to: &NodeId,
        now: BootMs,
    ) -> Vec<(Arc<ReachRow>, Millis)> {
        let mut news = self.rows.take_unsent(sent_rows, to, now);
        if self.rows.len() > MAX_FULL_GOSSIP {
            news.retain(|(row, _)| row.from == *me);
        }
        news
    }

    /// The rows that a stream has not been sent, for the leader to pass on. A node gets those of the nodes that it reaches
    /// with their probes; they are sent again only where somebody watches.
    pub fn rows_to_pass_on(
        &self,
        sent_rows: &mut SentRows,
        to: &NodeId,
        is_watched: bool,
        now: BootMs,
    ) -> Vec<(Arc<ReachRow>, Millis)> {
        let mut rows = self.rows.take_unsent(sent_rows, to, now);
        if let Some(own) = self.rows.get(to).filter(|_| !is_watched) {
            let reached: BTreeSet<&NodeId> =
                own.links.iter().filter(|link| link.ok).map(|link| &link.to).collect();
            rows.retain(|(row, _)| !reached.contains(&row.from));
        }
        rows
    }

    /// This node's own row, if it is newer than `after`.
    pub fn own_row(&self, me: &NodeId, after: BootMs) -> Option<Arc<ReachRow>> {
        self.rows.get(me).filter(|row| row.made_at > after)
    }

    /// Only these nodes are kept.
    pub(in crate::node) fn retain_nodes(&mut self, keep: impl Fn(&NodeId) -> bool) {
        self.links.retain(|(node, _), _| keep(node));
        self.rows.retain(keep);
    }

    /// Notes how late a timer of this node was. What is usual on a busy host is no stall.
    pub(in crate::node) fn record_delay(&mut self, late: Millis, now: BootMs, terms: LeaseTerms) {
        self.delays.retain(|(at, _)| now.duration_since(*at) <= terms.lease);
        if late.0 > terms.heartbeat.0 / 4 {
            self.delays.push((now, late.min(terms.lease)));
        }
    }

    /// Makes this node's own row anew if a link in it changed or it is a heartbeat old. True if a link changed.
    pub(in crate::node) fn refresh_own_row(
        &mut self,
        about: RowHeader<'_>,
        now: BootMs,
        terms: LeaseTerms,
    ) -> bool {
        let tried = self.links.iter().filter(|(_, way)| way.has_verdict());
        let pattern: Vec<bool> = tried.clone().map(|(_, way)| way.is_up()).collect();
        let turned = self.last_own_row.as_ref().is_none_or(|(_, before)| *before != pattern);
        // Asked at ticks, which come a moment early or late.
        let old = self
            .last_own_row
            .as_ref()
            .is_none_or(|(at, _)| now.duration_since(*at).0 >= terms.heartbeat.0 * 9 / 10);
        if !turned && !old {
            return false;
        }
        let row = ReachRow {
            from: about.from.clone(),
            boot: about.boot.clone(),
            made_at: now,
            links: tried.map(|((to, segment), way)| way.link_report(to, segment, now)).collect(),
            arbiters: self.arbiters.iter().map(|(name, way)| way.arbiter_report(name, now)).collect(),
            leader: about.leader,
            term: about.term,
            lease_left: about.lease_left,
        };
        self.rows.accept_row(row, Millis(0), true, now, terms.lease);
        self.last_own_row = Some((now, pattern));
        turned
    }

    /// The links and rows as core decides on them.
    pub fn to_reachability(&self) -> Reachability {
        let stall = self.delays.iter().map(|(_, late)| *late).max().unwrap_or_default();
        self.rows.to_reachability(stall)
    }
}
