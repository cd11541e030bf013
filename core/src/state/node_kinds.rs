//! Nodes without a log: agents, and whole clusters that have joined as one node. What they say of themselves is kept as
//! labels that no user can write.

use super::{Claim, NodeRecord, State};
use crate::command::NodeFacts;
use crate::ids::{Epoch, Revision};
use crate::lease::LeaseTerms;
use crate::level::FeatureLevel;
use crate::units::Millis;

const AGENT_LABEL: &str = "is agent";
const CELL_LABEL: &str = "is cell";
const PARENT_TROUBLE_LABEL: &str = "parent trouble";
/// It is another cluster's word, and goes into this one's log.
const MAX_TROUBLE_CHARS: usize = 240;

/// What a cell promises its parent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CellPromise {
    /// How much longer than a node the cell may take to end an instance once its lease is over, beside a second grace.
    pub stop_time: Millis,
    /// Where the cell's own log stood: recovery epoch, term, revision. The parent takes no earlier promise after a later one.
    pub made_at: (Epoch, u64, Revision),
}

impl NodeFacts {
    /// Does it run instances without a log or a vote? True of cells too.
    pub fn is_agent(&self) -> bool {
        self.labels.contains_key(AGENT_LABEL)
    }

    /// Notes that it does.
    pub fn mark_agent(&mut self) {
        self.labels.insert(AGENT_LABEL.to_owned(), String::new());
    }

    /// Is it a cluster of its own?
    pub fn is_cell(&self) -> bool {
        self.labels.contains_key(CELL_LABEL)
    }

    /// `None` for every other node.
    pub fn cell_promise(&self) -> Option<CellPromise> {
        let mut numbers = self.labels.get(CELL_LABEL)?.split(' ').map(|number| number.parse().ok());
        let mut next = || numbers.next().flatten();
        Some(CellPromise {
            stop_time: Millis(next()?),
            made_at: (Epoch(next()?), next()?, Revision(next()?)),
        })
    }

    /// Notes that it is a cell.
    pub fn set_cell_promise(&mut self, promise: CellPromise) {
        let CellPromise { stop_time, made_at: (epoch, term, revision) } = promise;
        self.mark_agent();
        self.labels
            .insert(CELL_LABEL.to_owned(), format!("{} {} {term} {}", stop_time.0, epoch.0, revision.0));
    }

    /// Of the leader of a cell: why it is out of touch with its parent, if it is.
    pub fn parent_trouble(&self) -> Option<&str> {
        self.labels.get(PARENT_TROUBLE_LABEL).map(String::as_str)
    }

    /// Notes it.
    pub fn set_parent_trouble(&mut self, why: Option<&str>) {
        let why = why.map(|why| why.chars().filter(|it| !it.is_control()).take(MAX_TROUBLE_CHARS).collect());
        self.labels.extend(why.map(|why| (PARENT_TROUBLE_LABEL.to_owned(), why)));
    }

    /// The level that a cluster needs to have this node.
    pub fn required_level(&self) -> FeatureLevel {
        if self.is_agent() { FeatureLevel(7) } else { FeatureLevel::FIRST }
    }
}

impl NodeRecord {
    /// Does it get the log, and may it vote?
    pub fn keeps_log(&self) -> bool {
        !self.facts.is_agent()
    }

    /// How long this node has to be silent, under these terms, until the claim's instance is surely gone.
    pub fn silence_wait(&self, terms: LeaseTerms, claim: &Claim) -> Millis {
        // A cell first orders the stop and waits for it. Only then does it let the leases of its own nodes run out.
        let in_cell = self.facts.cell_promise().map_or(Millis(0), |promise| promise.stop_time + claim.grace);
        terms.silence_wait(claim.grace + in_cell)
    }
}

impl State {
    /// The nodes that get the log.
    pub fn log_keepers(&self) -> impl Iterator<Item = (&crate::ids::NodeId, &NodeRecord)> {
        self.nodes.iter().filter(|(_, record)| record.keeps_log())
    }
}
