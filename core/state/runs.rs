//! What the cluster remembers of the runs that ended in a slot: whether its work is done, how often it failed, and on
//! which nodes. Without it work that ended would run again wherever its slot is placed next.

use serde::{Deserialize, Serialize};

use super::State;
use crate::command::RunVerdict;
use crate::ids::{NodeId, SlotId, Token, Version};
use crate::observation::RunEnd;
use crate::units::{Millis, WallMs};

/// For so long a node that a slot failed on again and again is chosen last.
const AVOIDED_FOR: Millis = Millis(30 * 60_000);

/// The run that ended last in a slot, with what led there. A run that the cluster itself interrupted is none.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotRuns {
    /// The version of the service that it was of.
    pub version: Version,
    /// The node it was on.
    pub node: NodeId,
    /// The token of its claim.
    pub token: Token,
    /// Which run under that token, from 0.
    pub run: u32,
    /// How it ended.
    pub end: RunEnd,
    /// When, by the clock of its node, for people.
    pub at: WallMs,
    /// The last lines that it wrote.
    pub output: Vec<String>,
    /// What follows.
    pub verdict: RunVerdict,
    /// Failures in a row on that node, this one included.
    pub failures: u32,
    /// Runs that ended like this one, close after one another.
    pub alike: u32,
    /// When the first of them ended, for people.
    pub alike_since: WallMs,
    /// Nodes on which this version failed again and again, and when each was given up.
    pub failing_nodes: Vec<(NodeId, WallMs)>,
}

impl SlotRuns {
    /// Did its work end, and as it should?
    pub fn is_finished_well(&self) -> bool {
        self.verdict == RunVerdict::Finished && self.end.is_success()
    }

    /// Was this node given up so recently that others come first? `now` is the time of the newest event: a slot is placed
    /// only after one.
    pub fn is_avoided(&self, node: &NodeId, now: WallMs) -> bool {
        let recent = |at: &WallMs| now.0.abs_diff(at.0) < AVOIDED_FOR.0;
        self.failing_nodes.iter().any(|(failing, at)| failing == node && recent(at))
    }
}

impl State {
    /// The run that finished this slot's work in the newest version of its service; nothing runs it again.
    pub fn finished_run(&self, slot: &SlotId) -> Option<&SlotRuns> {
        let version = self.services.get(&slot.service)?.version;
        self.runs.get(slot).filter(|run| run.verdict == RunVerdict::Finished && run.version == version)
    }

    /// Is an instance of this slot to run?
    pub fn is_slot_wanted(&self, slot: &SlotId) -> bool {
        self.services.get(&slot.service).is_some_and(|service| match &service.spec.job {
            Some(policy) => self.is_wanted_by_run(slot, policy),
            None => slot.ordinal < service.wanted_count() && self.finished_run(slot).is_none(),
        })
    }

    /// What is known of the runs of this slot in the newest version of its service.
    pub fn current_runs(&self, slot: &SlotId) -> Option<&SlotRuns> {
        let version = self.services.get(&slot.service)?.version;
        self.runs.get(slot).filter(|run| run.version == version)
    }
}
