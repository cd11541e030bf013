//! The part of a drain that concerns data without an instance: those of stopped services, of jobs between their runs,
//! and of instances whose move failed after they had stopped.

use quorate_model::data::MaxLoss;
use quorate_model::ids::{NodeId, OperationId, SlotId};
use quorate_state::DrainRecord;
use quorate_state::command::Command;
use quorate_state::plan_report::{Subject, Throttle, WaitCause, WaitReason};

use crate::context::PlanContext;
use crate::data::stuck_data::explain_stuck_data;
use crate::moves::drain::{DrainProgress, needs_help};
use crate::placement::node_choice::{PlacementRequest, choose_node};

/// Moves the needed data that no claim on the node covers. Returns whether any of them keep the drain from finishing.
pub(crate) fn move_idle_data(
    ctx: &mut PlanContext<'_>,
    id: OperationId,
    drain: &DrainRecord,
    progress: &mut DrainProgress,
) -> bool {
    let mut is_left = false;
    for slot in ctx.state.list_needed_data(&drain.node) {
        if ctx.slot_claims(slot).iter().all(|claim| claim.node != drain.node) {
            is_left |= move_slot_data(ctx, id, drain, slot, progress);
        }
    }
    is_left
}

/// False if the data may stay: they fit nowhere else, and the node is expected back.
fn move_slot_data(
    ctx: &mut PlanContext<'_>,
    id: OperationId,
    drain: &DrainRecord,
    slot: &SlotId,
    progress: &mut DrainProgress,
) -> bool {
    let node = &drain.node;
    let Some(service) = ctx.state.service_to_start(slot) else { return false };
    let is_leaving = ctx.node_record(node).is_some_and(|record| record.leaving);
    let mut wait = |ctx: &mut PlanContext<'_>, limit: Throttle| {
        progress.busy = true;
        ctx.report_waiting(Subject::Operation(id), WaitCause::Throttled(limit), None);
        true
    };
    if ctx.is_moving(slot) || ctx.state.is_data_in_use(slot) {
        return wait(ctx, Throttle::DataRemain(slot.clone(), node.clone()));
    }
    if let Some(hold) = crate::holds::explain_held_data(ctx.state, &slot.service) {
        return wait(ctx, Throttle::Behind(hold.into()));
    }
    if ctx.is_lost(node) {
        progress.failure.get_or_insert(format!("{node} was lost while it had the newest data of {slot}"));
        return true;
    }
    if let Err(refusal) = ctx.check_usable(node) {
        return wait(ctx, Throttle::SourceInDoubt(node.clone(), refusal));
    }
    if let Some(why) = explain_stuck_data(ctx, slot, (!is_leaving).then_some(id)) {
        progress.failure.get_or_insert(format!("the data of {slot} could not be moved: {why}"));
        return true;
    }
    let request = PlacementRequest {
        excluded_node: Some(node),
        ..PlacementRequest::moving(ctx.state, slot, &service.spec)
    };
    let target = match choose_node(ctx, &request) {
        Ok(choice) => choice.node,
        Err(refusals) => {
            let cause = WaitCause::NoNodeFits { refusals: refusals.into() };
            if needs_help(&cause) && !is_leaving {
                return false;
            }
            return wait(ctx, Throttle::DataFitNowhere(slot.clone(), cause.into()));
        }
    };
    if progress.in_flight >= drain.max_in_flight.max(1) {
        progress.busy = true;
        return true;
    }
    (progress.busy, progress.in_flight) = (true, progress.in_flight + 1);
    ctx.reserve_target(slot, &target, &service.spec);
    ctx.planned_moves.insert(slot.clone());
    ctx.push_command(Command::Migrate { slot: slot.clone(), to: None, parent: Some(id) });
    true
}

/// Data that keep a node from leaving the cluster.
pub(crate) struct RemainingData {
    /// For the waiting report.
    pub cause: WaitCause,
    /// True if a drain can move them, false if an operator has to decide.
    pub is_movable: bool,
}

/// The data that would be lost if this node left now. A lost node may go: its data are out of reach either way.
pub(crate) fn find_remaining_data(ctx: &PlanContext<'_>, node: &NodeId) -> Option<RemainingData> {
    if ctx.is_lost(node) {
        return None;
    }
    let needed = ctx.state.list_needed_data(node);
    let is_stuck = |slot: &SlotId| explain_stuck_data(ctx, slot, None).is_some();
    let stuck = needed.iter().find(|slot| is_stuck(slot));
    if let Some(slot) = needed.first().filter(|_| stuck.is_none()) {
        let reason = WaitReason::LeavesAfterData(node.clone(), (*slot).clone());
        return Some(RemainingData { cause: WaitCause::Other(reason), is_movable: true });
    }
    let unsettled = || {
        ctx.state.data.iter().find_map(|(slot, data)| {
            let is_here = data.displaced.iter().any(|displaced| displaced.home.node == *node);
            (is_here && ctx.state.max_loss_of(&slot.service) == MaxLoss::Nothing).then_some(slot)
        })
    };
    let reason = match stuck {
        Some(slot) => WaitReason::DataStuck(node.clone(), (*slot).clone()),
        None => WaitReason::DataUndecided(node.clone(), unsettled()?.clone()),
    };
    Some(RemainingData { cause: WaitCause::Operator(reason), is_movable: false })
}
