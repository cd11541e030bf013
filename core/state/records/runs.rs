//! The record of the last run that ended in a slot.

use quorate_model::ids::{NodeId, Token, Version};
use quorate_model::observation::RunEnd;
use quorate_model::units::{Millis, WallMs};
use serde::{Deserialize, Serialize};

use crate::command::RunVerdict;

/// How long a node is chosen last for a slot that failed there repeatedly.
const AVOIDED_FOR: Millis = Millis(30 * 60_000);

/// The last run that ended in a slot, with the failure history. Runs that the cluster stopped cleanly are not recorded.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotRuns {
    /// The version of the service that ran.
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
    /// What happens to the slot next.
    pub verdict: RunVerdict,
    /// Failures in a row on that node, this one included.
    pub failures: u32,
    /// The number of recent runs that ended the same way.
    pub alike: u32,
    /// When the first of them ended, for people.
    pub alike_since: WallMs,
    /// The nodes on which this version failed repeatedly, and when the slot left each.
    pub failing_nodes: Vec<(NodeId, WallMs)>,
}

impl SlotRuns {
    /// True if the slot's work finished successfully.
    pub fn is_finished_well(&self) -> bool {
        self.verdict == RunVerdict::Finished && self.end.is_success()
    }

    /// True if the slot left this node so recently that other nodes are preferred. `now` is the time of the newest
    /// event, which is recent enough because an event precedes every placement.
    pub fn is_avoided(&self, node: &NodeId, now: WallMs) -> bool {
        let recent = |at: &WallMs| now.0.abs_diff(at.0) < AVOIDED_FOR.0;
        self.failing_nodes.iter().any(|(failing, at)| failing == node && recent(at))
    }
}
