//! The last check before a node is fenced: the device is only called if the State after a fresh quorum round still
//! wants it. The node that makes the attempt and the simulator call this same function.

use crate::effect::PowerAction;
use crate::ids::{NodeId, OperationId};
use crate::state::{FencePhase, OperationKind, State};
use crate::units::Millis;

/// One attempt to switch a node off, or on again.
#[derive(Debug, Clone, Copy)]
pub struct PendingFenceAttempt<'a> {
    /// The operation.
    pub operation: OperationId,
    /// The number of the attempt, counted over all levels.
    pub number: u32,
    /// The node that is switched off or on.
    pub target: &'a NodeId,
    /// Off or on.
    pub power: PowerAction,
    /// The node that makes the attempt.
    pub by: &'a NodeId,
    /// How long ago the target was heard there; `None` if it never was.
    pub heard_ago: Option<Millis>,
}

/// Why this attempt must not be made any more, if so.
pub fn explain_withheld_fence(state: &State, attempt: &PendingFenceAttempt<'_>) -> Option<String> {
    let PendingFenceAttempt { operation, number, target, power, by, heard_ago: heard } = *attempt;
    let running = state.operations.get(&operation).filter(|known| known.ended.is_none());
    let Some((known, OperationKind::Fence(fence))) = running.map(|known| (known, &known.kind)) else {
        return Some(format!("operation {operation} is over"));
    };
    let phase = match power {
        PowerAction::Off => FencePhase::Running,
        PowerAction::On => FencePhase::Proven,
    };
    if fence.attempt != number || fence.phase != phase || fence.by_node.as_ref() != Some(by) {
        return Some(format!("operation {operation} has gone on without this attempt"));
    }
    if known.cancelling {
        return Some(format!("operation {operation} is cancelled"));
    }
    let lost = state.nodes.get(target).filter(|node| node.is_lost() && node.lease_epoch == fence.lease_epoch);
    if lost.is_none() {
        return Some(format!("{target} is not lost any more"));
    }
    // Two heartbeat intervals, and half of one to spare.
    let patience = state.cluster.settings.terms.heartbeat.0 * 5 / 2;
    let answers = heard.is_some_and(|ago| ago.0 < patience);
    (answers && power == PowerAction::Off && !fence.forced).then(|| format!("{target} answers again"))
}
