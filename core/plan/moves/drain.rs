//! Drives drains: starts migrations in priority order and within the limits, and reports what blocks them. A drain is
//! done when the node has no claims left, and no needed data that another node could take.

use std::cmp::Reverse;

use quorate_model::ids::{NodeId, OperationId, SlotId};
use quorate_state::command::{Command, OperationStep};
use quorate_state::plan_report::{
    OperationWait, Refusal, StopPurpose, Subject, Throttle, WaitCause, WaitReason,
};
use quorate_state::{Claim, DrainRecord, MigrationRecord, Operation, OperationKind, OperationResult};

use crate::context::{PlanContext, is_failing};
use crate::data::data_placement::explain_failed_preparation;
use crate::holds::{explain_held_back, explain_held_move};
use crate::moves::drain_data::move_idle_data;
use crate::nodes::evidence::explain_kept_claim;
use crate::placement::node_choice::{PlacementRequest, choose_node};
use crate::relations::drain_order::{drain_without_move, explain_later_move, stop_for_drain};
use crate::waiting::find_stop_purpose;

/// A drain gives up on a slot after this many failed migrations.
pub(crate) const MAX_MOVE_FAILURES: usize = 3;

pub(crate) fn drive_drains(ctx: &mut PlanContext<'_>) {
    for (id, operation) in ctx.running_operations() {
        if let OperationKind::Drain(drain) = &operation.kind {
            if operation.cancelling {
                report_cancelled_drain(ctx, id);
            } else {
                drive_drain(ctx, id, operation, drain);
            }
        }
    }
}

/// The migrations of a drain, newest first.
fn drain_migrations<'a>(
    ctx: &PlanContext<'a>,
    parent: OperationId,
) -> impl Iterator<Item = (OperationId, &'a Operation, &'a MigrationRecord)> + use<'a> {
    ctx.state.operations.iter().rev().filter_map(move |(id, operation)| match &operation.kind {
        OperationKind::Migration(record) if record.parent == Some(parent) => Some((*id, operation, record)),
        _ => None,
    })
}

/// A cancelled drain ends when its last migration does. Its migrations were cancelled together with the drain.
fn report_cancelled_drain(ctx: &mut PlanContext<'_>, id: OperationId) {
    let open: Vec<_> = drain_migrations(ctx, id).filter(|(_, child, _)| child.ended.is_none()).collect();
    for (child, _, migration) in open {
        let detail = OperationWait::CancelledMove(migration.slot.clone());
        ctx.report_waiting(Subject::Operation(id), WaitCause::Operation { operation: child, detail }, None);
    }
}

fn drive_drain(ctx: &mut PlanContext<'_>, id: OperationId, operation: &Operation, drain: &DrainRecord) {
    if ctx.node_record(&drain.node).is_none() {
        return ctx.advance_operation(id, operation, OperationStep::Finish);
    }
    let mut claims: Vec<(&SlotId, &Claim)> = ctx.state.claims_on_node(&drain.node).collect();
    // A running migration may still roll back to this node.
    let is_empty = claims.is_empty() && !drain_migrations(ctx, id).any(|(_, child, _)| child.ended.is_none());
    claims.sort_by_key(|(slot, _)| {
        let is_named = ctx.state.referrers.contains_key(&slot.service);
        (Reverse(ctx.service_record(&slot.service).map(|s| s.spec.priority)), is_named, slot.ordinal, *slot)
    });
    let mut progress = DrainProgress { in_flight: 0, failure: None, busy: false, next: None };
    for (_, _, record) in drain_migrations(ctx, id).filter(|(_, child, _)| child.ended.is_none()) {
        progress.in_flight += 1;
        progress.busy = true;
        let reason = WaitReason::Moving(record.slot.clone(), record.phase);
        ctx.report_waiting(Subject::Operation(id), WaitCause::Other(reason), None);
    }
    for (slot, claim) in claims {
        if ctx.is_moving(slot) || ctx.is_ending(slot, claim) {
            progress.busy = true;
            continue;
        }
        move_claim(ctx, id, drain, slot, claim, &mut progress);
    }
    if !move_idle_data(ctx, id, drain, &mut progress) && is_empty {
        return ctx.advance_operation(id, operation, OperationStep::Finish);
    }
    if let Some(because) = progress.failure.filter(|_| !progress.busy) {
        ctx.advance_operation(id, operation, OperationStep::Fail { because });
    }
}

/// The tallies of one pass over a drain's claims.
pub(crate) struct DrainProgress {
    pub in_flight: u32,
    /// Why the drain gave up on a slot, if it did.
    pub failure: Option<String>,
    /// True if other work is in progress, or waits for something that may still happen.
    pub busy: bool,
    /// The slot that moves next. No other slot overtakes it while it waits for a migration that is making progress. The
    /// order determines the targets, so a preview could not predict them if the order depended on timing.
    next: Option<SlotId>,
}

fn move_claim(
    ctx: &mut PlanContext<'_>,
    id: OperationId,
    drain: &DrainRecord,
    slot: &SlotId,
    claim: &Claim,
    progress: &mut DrainProgress,
) {
    let node = &drain.node;
    if let Some(cause) = explain_kept_claim(ctx, slot, claim) {
        progress.busy = true;
        return ctx.report_waiting(Subject::Operation(id), cause, None);
    }
    if ctx.is_stopping(slot, claim) || ctx.is_lost(node) || !ctx.is_wanted(slot) {
        progress.busy = true;
        let because =
            if ctx.is_lost(node) { StopPurpose::NodeLost(node.clone()) } else { find_stop_purpose(claim) };
        return ctx.report_operation_waiting(
            id,
            slot,
            WaitCause::Stopping { node: node.clone(), because },
            None,
        );
    }
    if let Some((key, ..)) = ctx.state.run_in_slot(slot) {
        progress.busy = true;
        let limit = Throttle::RunEndsFirst(key.clone());
        return ctx.report_waiting(Subject::Operation(id), WaitCause::Throttled(limit), None);
    }
    let other =
        |other: &&Claim| other.token != claim.token && other.stop.is_none() && !ctx.is_lost(&other.node);
    if let Some(other) = ctx.slot_claims(slot).iter().find(other) {
        progress.busy = true;
        let limit = Throttle::RunsTwice(slot.clone(), other.node.clone());
        return ctx.report_operation_waiting(id, slot, WaitCause::Throttled(limit), None);
    }
    if let Err(refusal) = ctx.check_usable(node) {
        progress.busy = true;
        let limit = Throttle::SourceInDoubt(node.clone(), refusal);
        return ctx.report_operation_waiting(id, slot, WaitCause::Throttled(limit), None);
    }
    if drain_without_move(ctx, id, slot, claim, progress) {
        return;
    }
    if let Some(hold) = explain_held_move(ctx.state, &slot.service) {
        progress.busy = true;
        return ctx.report_operation_waiting(id, slot, hold, None);
    }
    if let Some(service) = ctx.service_record(&slot.service).filter(|_| ctx.is_held_back(slot, claim)) {
        let reason = explain_held_back(ctx.state, slot, claim, service);
        return ctx.report_operation_waiting(id, slot, WaitCause::Operator(reason), None);
    }
    if ctx.pending_data(slot).is_some() {
        progress.busy = true;
        let cause =
            explain_failed_preparation(ctx, slot).unwrap_or(WaitCause::Starting { node: node.clone() });
        return ctx.report_waiting(Subject::Operation(id), cause, None);
    }
    if has_nothing_to_move(ctx, slot, claim) && !ctx.has_used_token(slot) {
        progress.busy = true;
        // A new leader may have a report from long before its election, and the instance may have recovered since.
        if !ctx.has_current_report(node) {
            let limit = Throttle::SlotUnreported(node.clone(), slot.clone());
            return ctx.report_operation_waiting(id, slot, WaitCause::Throttled(limit), None);
        }
        return stop_for_drain(
            ctx,
            id,
            slot,
            claim,
            format!("{node} is drained, and it does not work there"),
        );
    }
    let (failures, last) = move_failures(ctx, id, slot);
    // No other target would do better with a folder that cannot be copied.
    if failures >= MAX_MOVE_FAILURES || (failures > 0 && ctx.explain_immovable_data(slot).is_some()) {
        progress.failure.get_or_insert(format!("{slot} could not be moved: {last}"));
        let reason = WaitReason::MoveFailed { slot: slot.clone(), why: last };
        return ctx.report_operation_waiting(id, slot, WaitCause::Operator(reason), None);
    }
    if let Err(cause) =
        explain_later_move(ctx, slot, claim).map_or_else(|| reserve_move(ctx, drain, slot, progress), Err)
    {
        if needs_help(&cause) && may_pause(ctx, node, slot) && !ctx.has_used_token(slot) {
            progress.busy = true;
            let because = format!("it fits on no other node, and will start again when {node} is uncordoned");
            return stop_for_drain(ctx, id, slot, claim, because);
        }
        progress.busy |= !needs_help(&cause);
        return ctx.report_operation_waiting(id, slot, cause, None);
    }
    progress.busy = true;
    progress.in_flight += 1;
    ctx.push_command(Command::Migrate { slot: slot.clone(), to: None, parent: Some(id) });
}

/// True if an instance that fits nowhere else may stop until its node is uncordoned. This requires that the node is not
/// leaving, and that the service has other instances. The caller has checked their health.
fn may_pause(ctx: &PlanContext<'_>, node: &NodeId, slot: &SlotId) -> bool {
    ctx.node_record(node).is_some_and(|record| !record.leaving)
        && crate::primaries::is_dispensable(ctx, slot)
        && ctx
            .service_record(&slot.service)
            .is_some_and(|service| service.wanted_count() > 1 && ctx.state.size_of(&service.spec) > 1)
}

/// True if the wait will not end until an operator changes something.
pub(crate) fn needs_help(cause: &WaitCause) -> bool {
    let is_permanent = |refusal: &Refusal| !matches!(refusal, Refusal::NotAlive(_));
    matches!(cause, WaitCause::NoNodeFits { refusals } if refusals.iter().all(|(_, refusal)| is_permanent(refusal)))
}

/// True if the slot's instance is failing and has no state folder. Such a slot is stopped and placed again instead of
/// migrated: a migration would wait for the instance to become healthy, which may never happen.
fn has_nothing_to_move(ctx: &PlanContext<'_>, slot: &SlotId, claim: &Claim) -> bool {
    let keeps_data =
        ctx.service_record(&slot.service).is_some_and(|service| service.spec.state.dir.is_some());
    !keeps_data && ctx.reported_instance(slot, claim).is_some_and(is_failing)
}

/// Reserves capacity for a migration in this pass, or returns the reason why the migration must wait.
fn reserve_move(
    ctx: &mut PlanContext<'_>,
    drain: &DrainRecord,
    slot: &SlotId,
    progress: &mut DrainProgress,
) -> Result<(), WaitCause> {
    let Some(service) = ctx.state.service_to_start(slot) else { return Ok(()) };
    let limit = drain.max_in_flight.max(1);
    if progress.in_flight >= limit {
        return Err(WaitCause::Throttled(Throttle::MoveLimit { in_flight: progress.in_flight, limit }));
    }
    if let Some(other) = ctx.moving_slot_of(&slot.service) {
        let mut waits = ctx.plan.waiting.get(&Subject::Slot(other.clone())).into_iter().flatten();
        if !waits.any(|line| matches!(line.cause, WaitCause::Throttled(_) | WaitCause::NoNodeFits { .. })) {
            progress.next.get_or_insert_with(|| slot.clone());
        }
        return Err(WaitCause::Throttled(Throttle::SiblingMovesFirst(other.clone())));
    }
    if let Some(next) = &progress.next {
        return Err(WaitCause::Throttled(Throttle::MovesFirst(next.clone())));
    }
    ctx.check_may_interrupt(slot).map_err(WaitCause::Throttled)?;
    let request = PlacementRequest {
        excluded_node: Some(&drain.node),
        ..PlacementRequest::moving(ctx.state, slot, &service.spec)
    };
    let choice =
        choose_node(ctx, &request).map_err(|refusals| WaitCause::NoNodeFits { refusals: refusals.into() })?;
    // This reservation holds until the migration chooses its own target in the next pass.
    ctx.reserve_target(slot, &choice.node, &service.spec);
    ctx.planned_moves.insert(slot.clone());
    Ok(())
}

/// How many of the drain's migrations of this slot failed, and why the last one did.
fn move_failures(ctx: &PlanContext<'_>, id: OperationId, slot: &SlotId) -> (usize, String) {
    let failed = drain_migrations(ctx, id).filter(|(_, _, record)| record.slot == *slot).filter_map(
        |(_, child, _)| match &child.ended.as_ref()?.result {
            OperationResult::Failed(why) | OperationResult::RolledBack(why) => Some(why.clone()),
            OperationResult::Done | OperationResult::Cancelled | OperationResult::Released(_) => None,
        },
    );
    let failed: Vec<String> = failed.collect();
    (failed.len(), failed.first().cloned().unwrap_or_default())
}
