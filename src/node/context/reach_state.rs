//! Which nodes reach which: the links that this node probes, the rows that all nodes report, and how late this node's
//! timers fire. Does no IO; the probe tasks store their results here.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_model::ids::{BootId, NodeId, Segment};
use quorate_model::lease::LeaseTerms;
use quorate_model::probes::{MAX_FINDINGS, PathFault, PathTrouble};
use quorate_model::reach::{LinkFault, LinkMonitor, LinkReport, ReachRow, ReachRows, Reachability, SentRows};
use quorate_model::units::{BootMs, Millis};

/// In a cluster with more nodes than this, nodes send one another only their own row; the leader forwards the rest.
const MAX_FULL_GOSSIP: usize = 16;

#[derive(Debug, Default)]
pub(crate) struct ReachState {
    links: BTreeMap<(NodeId, Segment), LinkMonitor>,
    arbiters: BTreeMap<String, LinkMonitor>,
    /// When the newest datagram over each link was sent, on its sender's clock.
    newest_datagrams: BTreeMap<(NodeId, Segment), (BootId, BootMs)>,
    rows: ReachRows,
    /// When this node's own row was last made, and the state of its links then.
    last_own_row: Option<(BootMs, Vec<bool>)>,
    /// When this node's timers fired late, and by how much.
    delays: Vec<(BootMs, Millis)>,
    /// For each link that drops large packets: the size that passes.
    working_mtus: BTreeMap<(NodeId, Segment), u16>,
}

/// The parts of a row besides its links.
pub(crate) struct RowHeader<'a> {
    pub from: &'a NodeId,
    pub boot: &'a BootId,
    pub leader: Option<NodeId>,
    pub term: u64,
    pub lease_left: Millis,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LinkChange {
    Unchanged,
    Restored,
    Lost {
        /// True if another link to the same node works. Connections on this link should then move there.
        has_alternative: bool,
    },
}

impl ReachState {
    pub fn link_count(&self) -> usize {
        self.links.len()
    }

    fn link_monitor(&mut self, node: &NodeId, segment: &Segment, now: BootMs) -> &mut LinkMonitor {
        self.links.entry((node.clone(), segment.clone())).or_insert_with(|| LinkMonitor::new(now))
    }

    pub(crate) fn record_answer(
        &mut self,
        node: &NodeId,
        segment: &Segment,
        now: BootMs,
        rtt_us: u32,
        was_resent: bool,
    ) -> LinkChange {
        let monitor = self.link_monitor(node, segment, now);
        let came_up = monitor.record_answer(now, rtt_us);
        monitor.record_resending(was_resent);
        if came_up { LinkChange::Restored } else { LinkChange::Unchanged }
    }

    /// Records an unanswered probe. Another link counts as an alternative if it was answered within `recent`.
    pub(crate) fn record_miss(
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
        let others = self
            .links
            .iter()
            .filter(|((to, over), monitor)| to == node && over != segment && monitor.is_up());
        let answered = |report: LinkReport| report.last_good.is_some_and(|age| age <= recent);
        let mut others = others.map(|((to, over), monitor)| monitor.link_report(to, over, now));
        LinkChange::Lost { has_alternative: others.any(answered) }
    }

    /// Records that a message arrived from a node over a segment.
    pub(crate) fn record_contact(&mut self, node: &NodeId, segment: &Segment, now: BootMs) {
        // Links that are not probed are not judged, so nothing is kept for them.
        if let Some(monitor) = self.links.get_mut(&(node.clone(), segment.clone())) {
            monitor.record_contact(now);
        }
    }

    /// Records a one-way datagram. A datagram that is not newer than the last one is ignored.
    pub(crate) fn record_datagram(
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

    pub(crate) fn set_working_mtu(&mut self, node: &NodeId, segment: &Segment, mtu: Option<u16>) {
        let key = (node.clone(), segment.clone());
        match mtu {
            Some(mtu) => self.working_mtus.insert(key, mtu),
            None => self.working_mtus.remove(&key),
        };
    }

    pub(crate) fn list_path_troubles(&self) -> Vec<PathTrouble> {
        let holes = self
            .working_mtus
            .iter()
            .map(|(link, &working_mtu)| (link, PathFault::LargePackets { working_mtu }));
        let losses = self.links.iter().filter_map(|(link, monitor)| {
            Some((link, PathFault::Loss { percent: monitor.find_lasting_loss()? }))
        });
        let faults = holes.chain(losses).take(MAX_FINDINGS);
        faults
            .map(|((to, segment), fault)| PathTrouble { to: to.clone(), segment: segment.clone(), fault })
            .collect()
    }

    /// The usual round trip of a link.
    pub(crate) fn rtt_us(&self, node: &NodeId, segment: &Segment) -> Option<u32> {
        self.links.get(&(node.clone(), segment.clone())).and_then(LinkMonitor::rtt_us)
    }

    pub(crate) fn forget_link(&mut self, node: &NodeId, segment: &Segment) {
        let key = (node.clone(), segment.clone());
        self.links.remove(&key);
        self.working_mtus.remove(&key);
        self.newest_datagrams.remove(&key);
    }

    pub(crate) fn record_arbiter(&mut self, name: &str, now: BootMs, outcome: Result<u32, LinkFault>) {
        let monitor = self.arbiters.entry(name.to_owned()).or_insert_with(|| LinkMonitor::new(now));
        match outcome {
            Ok(rtt_us) => drop(monitor.record_answer(now, rtt_us)),
            Err(fault) => drop(monitor.record_miss(now, fault)),
        }
    }

    /// Stores rows that another node sent.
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

    /// Returns the rows that a peer has not been sent: those of all nodes, or only this node's in a large cluster.
    pub(crate) fn unsent_rows(
        &self,
        sent_rows: &mut SentRows,
        me: &NodeId,
        to: &NodeId,
        now: BootMs,
    ) -> Vec<(Arc<ReachRow>, Millis)> {
        let mut unsent = self.rows.take_unsent(sent_rows, to, now);
        if self.rows.len() > MAX_FULL_GOSSIP {
            unsent.retain(|(row, _)| row.from == *me);
        }
        unsent
    }

    /// Returns the rows that the leader has not yet forwarded on a stream. A node already gets the rows of reachable
    /// nodes with their probes, so those rows are forwarded only to a watched node.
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

    pub(crate) fn retain_nodes(&mut self, keep: impl Fn(&NodeId) -> bool) {
        self.links.retain(|(node, _), _| keep(node));
        self.rows.retain(keep);
    }

    /// Records how late a timer of this node fired. Short delays are normal on a busy host and do not count as a stall.
    pub(crate) fn record_delay(&mut self, late: Millis, now: BootMs, terms: LeaseTerms) {
        self.delays.retain(|(at, _)| now.duration_since(*at) <= terms.lease);
        if late.0 > terms.heartbeat.0 / 4 {
            self.delays.push((now, late.min(terms.lease)));
        }
    }

    /// Rebuilds this node's own row if a link changed or the row is a heartbeat old. Returns true if a link changed.
    pub(crate) fn refresh_own_row(&mut self, header: RowHeader<'_>, now: BootMs, terms: LeaseTerms) -> bool {
        let tried = self.links.iter().filter(|(_, monitor)| monitor.has_verdict());
        let pattern: Vec<bool> = tried.clone().map(|(_, monitor)| monitor.is_up()).collect();
        let has_changed = self.last_own_row.as_ref().is_none_or(|(_, before)| *before != pattern);
        // The caller's timer fires slightly early or late, so allow a tenth of a heartbeat.
        let is_old = self
            .last_own_row
            .as_ref()
            .is_none_or(|(at, _)| now.duration_since(*at).0 >= terms.heartbeat.0 * 9 / 10);
        if !has_changed && !is_old {
            return false;
        }
        let row = ReachRow {
            from: header.from.clone(),
            boot: header.boot.clone(),
            made_at: now,
            links: tried.map(|((to, segment), monitor)| monitor.link_report(to, segment, now)).collect(),
            arbiters: self.arbiters.iter().map(|(name, monitor)| monitor.arbiter_report(name, now)).collect(),
            leader: header.leader,
            term: header.term,
            lease_left: header.lease_left,
        };
        self.rows.accept_row(row, Millis(0), true, now, terms.lease);
        self.last_own_row = Some((now, pattern));
        has_changed
    }

    /// Returns the links and rows in the form that core's decisions take.
    pub fn to_reachability(&self) -> Reachability {
        let stall = self.delays.iter().map(|(_, late)| *late).max().unwrap_or_default();
        self.rows.to_reachability(stall)
    }
}
