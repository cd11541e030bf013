//! The last check before a fence device is called. The fencing node and the simulator share this function.
//!
//! An attempt can be delayed after it was ordered. Meanwhile the target may have rejoined and received work, or the
//! operation may have been cancelled or handed to another node. So the caller first completes a quorum round, and calls
//! the device only if the resulting State still asks for this exact attempt.

use quorate_model::effect::PowerAction;
use quorate_model::ids::{NodeId, OperationId};
use quorate_model::units::Millis;
use quorate_state::{FencePhase, OperationKind, State};

/// One attempt to switch a node off, or on again.
#[derive(Debug, Clone, Copy)]
pub struct PendingFenceAttempt<'a> {
    pub operation: OperationId,
    /// The number of the attempt, counted over all levels.
    pub number: u32,
    /// The node that is switched off or on.
    pub target: &'a NodeId,
    pub power: PowerAction,
    /// The node that makes the attempt.
    pub by: &'a NodeId,
    /// How long ago the fencing node last heard from the target; `None` if it never has.
    pub heard_ago: Option<Millis>,
}

/// Explains why this attempt must no longer be made. `None` if it may proceed.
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
    let max_age = state.cluster.settings.terms.heartbeat.0 * 5 / 2;
    let answers = heard.is_some_and(|ago| ago.0 < max_age);
    (answers && power == PowerAction::Off && !fence.forced).then(|| format!("{target} answers again"))
}
