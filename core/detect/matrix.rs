//! The reachability matrix: what the rows of all nodes report about each pair on each segment. It keeps only the cells
//! that do not work, so a healthy cluster costs nothing.

use std::collections::{BTreeMap, BTreeSet};

use crate::ids::{Endpoint, NodeId, Segment};
use crate::observation::Observed;
use crate::reach::{KnownRow, LinkReport};
use crate::sorted::SortedLookup;
use crate::state::State;
use crate::units::{BootMs, Millis};

/// A node by its place in the matrix.
pub(super) type NodeIndex = usize;

/// What is known of a pair on one segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PairState {
    /// Probes come back.
    Connected,
    /// What the first sends reaches the second, and nothing comes back.
    OneWay(NodeIndex, NodeIndex),
    /// Nothing passes.
    Disconnected,
    /// Nobody who is heard knows.
    Unknown,
}

/// A cell that does not work, with how old its row is.
#[derive(Debug, Clone, Copy)]
pub(super) struct BrokenLink<'a> {
    pub report: &'a LinkReport,
    row_age: Millis,
}

impl BrokenLink<'_> {
    /// For how long it has not worked.
    pub fn broken_for(&self) -> Millis {
        self.report.state_age + self.row_age
    }

    /// Did anything come in from there after probes stopped coming back?
    fn is_still_heard(&self, patience: Millis) -> bool {
        self.report.heard.is_some_and(|heard| heard < self.report.state_age && heard <= patience)
    }
}

/// The matrix of one observer at one moment.
pub(super) struct Matrix<'a> {
    pub nodes: Vec<&'a NodeId>,
    endpoints: Vec<&'a [Endpoint]>,
    rows: Vec<Option<&'a KnownRow>>,
    broken_links: BTreeMap<(NodeIndex, NodeIndex), Vec<BrokenLink<'a>>>,
    patience: Millis,
    now: BootMs,
}

impl<'a> Matrix<'a> {
    /// Of the rows that are not older than `patience`.
    pub fn new(observed: &'a Observed, state: &'a State, patience: Millis) -> Self {
        // Agents neither probe nor are probed.
        let (nodes, endpoints): (Vec<&NodeId>, _) =
            state.log_keepers().map(|(node, record)| (node, record.facts.endpoints.as_slice())).unzip();
        let mut known_rows = SortedLookup::new(&observed.reach.rows);
        let fresh = |row: &&KnownRow| observed.now.duration_since(row.at) <= patience;
        let rows: Vec<Option<&KnownRow>> =
            nodes.iter().map(|node| known_rows.advance_to(node).filter(fresh)).collect();
        let mut bad: BTreeMap<(NodeIndex, NodeIndex), Vec<BrokenLink<'_>>> = BTreeMap::new();
        for (from, row) in rows.iter().enumerate() {
            let Some(row) = row.filter(|row| !row.calm) else { continue };
            let age = observed.now.duration_since(row.at);
            for link in row.row.links.iter().filter(|link| !link.ok) {
                if let Ok(to) = nodes.binary_search(&&link.to) {
                    bad.entry((from, to)).or_default().push(BrokenLink { report: link, row_age: age });
                }
            }
        }
        Self { endpoints, nodes, rows, broken_links: bad, patience, now: observed.now }
    }

    /// The place of a node.
    pub fn index_of(&self, node: &NodeId) -> Option<NodeIndex> {
        self.nodes.binary_search(&node).ok()
    }

    /// Is the node's own row known and recent?
    pub fn has_recent_row(&self, node: NodeIndex) -> bool {
        self.rows[node].is_some()
    }

    /// The recent row of a node.
    pub fn recent_row(&self, node: NodeIndex) -> Option<&'a KnownRow> {
        self.rows[node]
    }

    /// How old a recent row is.
    pub fn row_age(&self, node: NodeIndex) -> Millis {
        self.rows[node].map_or(Millis(0), |row| self.now.duration_since(row.at))
    }

    /// The segments that join two nodes by their addresses; where they share none, all of both.
    pub fn common_segments(&self, a: NodeIndex, b: NodeIndex) -> Vec<&'a Segment> {
        let [a, b] =
            [a, b].map(|node| self.endpoints[node].iter().map(|at| &at.segment).collect::<BTreeSet<_>>());
        let shared: Vec<&Segment> = a.intersection(&b).copied().collect();
        if shared.is_empty() { a.union(&b).copied().collect() } else { shared }
    }

    /// All segments.
    pub fn all_segments(&self) -> BTreeSet<&'a Segment> {
        self.endpoints.iter().copied().flatten().map(|at| &at.segment).collect()
    }

    /// Has a node an address there?
    pub fn has_address_on(&self, node: NodeIndex, segment: &Segment) -> bool {
        self.endpoints[node].iter().any(|at| at.segment == *segment)
    }

    /// The cells of one node towards another that do not work.
    pub fn broken_between(&self, from: NodeIndex, to: NodeIndex) -> &[BrokenLink<'a>] {
        self.broken_links.get(&(from, to)).map_or(&[], Vec::as_slice)
    }

    fn broken_on_segment(
        &self,
        from: NodeIndex,
        to: NodeIndex,
        segment: &Segment,
    ) -> Option<&BrokenLink<'a>> {
        self.broken_between(from, to).iter().find(|bad| &bad.report.segment == segment)
    }

    /// Pairs of which some cell does not work, each once, the smaller place first.
    pub fn broken_pairs(&self) -> BTreeSet<(NodeIndex, NodeIndex)> {
        self.broken_links.keys().map(|(from, to)| (*from.min(to), *from.max(to))).collect()
    }

    /// What both ends say of one segment between them.
    pub fn pair_state(&self, a: NodeIndex, b: NodeIndex, segment: &Segment) -> PairState {
        let (ab, ba) = (self.broken_on_segment(a, b, segment), self.broken_on_segment(b, a, segment));
        match (self.has_recent_row(a), ab, self.has_recent_row(b), ba) {
            (false, _, false, _) => PairState::Unknown,
            (_, None, _, None) => PairState::Connected,
            // One end may be a moment ahead of the other.
            (true, None, _, Some(bad)) | (_, Some(bad), true, None) if bad.broken_for() < self.patience => {
                PairState::Connected
            }
            (true, None, _, Some(_)) => PairState::OneWay(a, b),
            (_, Some(_), true, None) => PairState::OneWay(b, a),
            (_, ab, _, ba) => {
                let hears =
                    |bad: Option<&BrokenLink<'_>>| bad.is_some_and(|bad| bad.is_still_heard(self.patience));
                match (hears(ab), hears(ba)) {
                    (true, false) => PairState::OneWay(b, a),
                    (false, true) => PairState::OneWay(a, b),
                    (true, true) | (false, false) => PairState::Disconnected,
                }
            }
        }
    }

    /// Does one hear the other, which it does not reach?
    pub fn can_only_hear(&self, one: NodeIndex, other: NodeIndex) -> bool {
        let heard = |segment: &Segment| self.pair_state(one, other, segment) == PairState::OneWay(other, one);
        !self.broken_between(one, other).is_empty() && self.common_segments(one, other).into_iter().any(heard)
    }

    /// Do the two reach one another over any segment?
    pub fn are_connected(&self, a: NodeIndex, b: NodeIndex) -> bool {
        if self.broken_between(a, b).is_empty() && self.broken_between(b, a).is_empty() {
            return self.has_recent_row(a) || self.has_recent_row(b);
        }
        self.common_segments(a, b)
            .into_iter()
            .any(|segment| self.pair_state(a, b, segment) == PairState::Connected)
    }

    /// Everybody whom one node reaches, itself included, by way of others too; only among `within`, over
    /// links of which `joined` holds.
    pub fn reachable_from(
        &self,
        from: NodeIndex,
        within: &BTreeSet<NodeIndex>,
        joined: impl Fn(NodeIndex, NodeIndex) -> bool,
    ) -> BTreeSet<NodeIndex> {
        let (mut found, mut left) = (BTreeSet::from([from]), within.clone());
        left.remove(&from);
        let mut edge = vec![from];
        while let Some(at) = edge.pop() {
            let next: Vec<NodeIndex> = left.iter().copied().filter(|other| joined(at, *other)).collect();
            for other in next {
                left.remove(&other);
                found.insert(other);
                edge.push(other);
            }
        }
        found
    }

    /// For how long nothing has passed between two, by whoever says so latest.
    pub fn outage_between(&self, a: NodeIndex, b: NodeIndex) -> Millis {
        let of = |from, to| self.broken_between(from, to).iter().map(BrokenLink::broken_for).min();
        [of(a, b), of(b, a)].into_iter().flatten().max().unwrap_or_default()
    }

    /// The names of some places.
    pub fn node_names(&self, places: impl IntoIterator<Item = NodeIndex>) -> Vec<NodeId> {
        places.into_iter().map(|at| self.nodes[at].clone()).collect()
    }
}
