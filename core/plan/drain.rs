//! Drives drains: starts migrations one after another, the most important first and within the limits, and names what
//! blocks them. A drain is done when no claim is left on the node, and no needed data that another node could take.

use std::cmp::Reverse;

use super::data_placement::explain_failed_preparation;
use super::drain_data::move_idle_data;
use super::migration::describe_held_back;
use super::placement::{PlacementRequest, choose_node};
use crate::command::{Command, OperationStep};
use crate::ids::{NodeId, OperationId, SlotId};
use crate::observation::{Health, InstancePhase, InstanceReport};
use crate::plan::context::PlanContext;
use crate::plan_report::{Refusal, Subject, WaitCause};
use crate::state::{Claim, DrainRecord, MigrationRecord, Operation, OperationKind, OperationResult};

/// A slot whose moves failed this often is not tried again by the same drain.
const MAX_MOVE_FAILURES: usize = 3;

pub(super) fn drive_drains(ctx: &mut PlanContext<'_>) {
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

/// The moves of a drain, newest first.
fn drain_migrations<'a>(
    ctx: &PlanContext<'a>,
    parent: OperationId,
) -> impl Iterator<Item = (OperationId, &'a Operation, &'a MigrationRecord)> + use<'a> {
    ctx.state.operations.iter().rev().filter_map(move |(id, operation)| match &operation.kind {
        OperationKind::Migration(record) if record.parent == Some(parent) => Some((*id, operation, record)),
        _ => None,
    })
}

/// A cancelled drain ends with its last move; the moves were cancelled with it.
fn report_cancelled_drain(ctx: &mut PlanContext<'_>, id: OperationId) {
    let open: Vec<_> = drain_migrations(ctx, id).filter(|(_, child, _)| child.ended.is_none()).collect();
    for (child, _, migration) in open {
        let detail = format!("the move of {} ends or is undone first", migration.slot);
        ctx.report_waiting(Subject::Operation(id), WaitCause::Operation { operation: child, detail }, None);
    }
}

fn drive_drain(ctx: &mut PlanContext<'_>, id: OperationId, operation: &Operation, drain: &DrainRecord) {
    if ctx.node_record(&drain.node).is_none() {
        return ctx.advance_operation(id, operation, OperationStep::Finish);
    }
    let mut claims: Vec<(&SlotId, &Claim)> = ctx.state.claims_on_node(&drain.node).collect();
    // A move may still give its slot back to this node.
    let is_empty = claims.is_empty() && !drain_migrations(ctx, id).any(|(_, child, _)| child.ended.is_none());
    claims.sort_by_key(|(slot, _)| {
        (Reverse(ctx.service_record(&slot.service).map(|s| s.spec.priority)), slot.ordinal, *slot)
    });
    let mut round = DrainProgress { in_flight: 0, failure: None, busy: false, next: None };
    for (_, _, record) in drain_migrations(ctx, id).filter(|(_, child, _)| child.ended.is_none()) {
        round.in_flight += 1;
        round.busy = true;
        let detail = format!("{}: {}", record.slot, record.phase.name());
        ctx.report_waiting(Subject::Operation(id), WaitCause::Other { detail }, None);
    }
    for (slot, claim) in claims {
        if ctx.is_moving(slot) || ctx.is_ending(slot, claim) {
            round.busy = true;
            continue;
        }
        move_claim(ctx, id, drain, slot, claim, &mut round);
    }
    if !move_idle_data(ctx, id, drain, &mut round) && is_empty {
        return ctx.advance_operation(id, operation, OperationStep::Finish);
    }
    if let Some(because) = round.failure.filter(|_| !round.busy) {
        ctx.advance_operation(id, operation, OperationStep::Fail { because });
    }
}

/// What one pass over a drain's claims keeps count of.
pub(super) struct DrainProgress {
    pub in_flight: u32,
    /// A slot that this drain gave up on.
    pub failure: Option<String>,
    /// Is anything else under way, or waiting for something that may happen?
    pub busy: bool,
    /// The slot whose turn it is. None overtakes it while it only waits for a move that goes on: the order decides the
    /// targets, and a preview could not foretell one that depends on which move is quicker.
    next: Option<SlotId>,
}

fn move_claim(
    ctx: &mut PlanContext<'_>,
    id: OperationId,
    drain: &DrainRecord,
    slot: &SlotId,
    claim: &Claim,
    round: &mut DrainProgress,
) {
    let node = &drain.node;
    if ctx.is_stopping(slot, claim) || ctx.is_lost(node) || !ctx.is_wanted(slot) {
        round.busy = true;
        let because = if ctx.is_lost(node) { format!("{node} is lost") } else { "its stop".to_owned() };
        return ctx.report_operation_waiting(
            id,
            slot,
            WaitCause::Stopping { node: node.clone(), because },
            None,
        );
    }
    if let Some((key, ..)) = ctx.state.run_in_slot(slot) {
        round.busy = true;
        let detail = format!("{key} ends first; to stop it: quorate job cancel {} {}", key.job, key.number);
        return ctx.report_waiting(Subject::Operation(id), WaitCause::Throttled { detail }, None);
    }
    let other =
        |other: &&Claim| other.token != claim.token && other.stop.is_none() && !ctx.is_lost(&other.node);
    if let Some(other) = ctx.slot_claims(slot).iter().find(other) {
        round.busy = true;
        let detail = format!("{slot} runs on {} too: one of the two stops first", other.node);
        return ctx.report_operation_waiting(id, slot, WaitCause::Throttled { detail }, None);
    }
    if let Err(refusal) = ctx.check_usable(node) {
        round.busy = true;
        let detail = format!("nothing is moved from {node} until it is heard or lost: {refusal}");
        return ctx.report_operation_waiting(id, slot, WaitCause::Throttled { detail }, None);
    }
    if let Some(service) = ctx.service_record(&slot.service).filter(|_| ctx.is_held_back(slot, claim)) {
        let detail = describe_held_back(ctx, slot, claim, service);
        return ctx.report_operation_waiting(id, slot, WaitCause::Operator { detail }, None);
    }
    if ctx.pending_data(slot).is_some() {
        round.busy = true;
        let cause =
            explain_failed_preparation(ctx, slot).unwrap_or(WaitCause::Starting { node: node.clone() });
        return ctx.report_waiting(Subject::Operation(id), cause, None);
    }
    if has_nothing_to_move(ctx, slot, claim) && ctx.reserve_token(slot) {
        round.busy = true;
        return ctx.push_command(Command::StopClaim {
            slot: slot.clone(),
            token: claim.token,
            because: format!("{node} is drained, and it does not work there"),
            operation: Some(id),
        });
    }
    let (failures, last) = move_failures(ctx, id, slot);
    if failures >= MAX_MOVE_FAILURES {
        round.failure.get_or_insert(format!("{slot} could not be moved: {last}"));
        let detail = format!("{slot} could not be moved: {last}; move it by hand: quorate migrate {slot}");
        return ctx.report_operation_waiting(id, slot, WaitCause::Operator { detail }, None);
    }
    if let Err(cause) = reserve_move(ctx, drain, slot, round) {
        if needs_help(&cause) && may_pause(ctx, node, slot) && ctx.reserve_token(slot) {
            round.busy = true;
            ctx.interrupted.insert(slot.clone());
            return ctx.push_command(Command::StopClaim {
                slot: slot.clone(),
                token: claim.token,
                because: format!("it fits on no other node, and will start again when {node} is uncordoned"),
                operation: Some(id),
            });
        }
        round.busy |= !needs_help(&cause);
        return ctx.report_operation_waiting(id, slot, cause, None);
    }
    round.busy = true;
    round.in_flight += 1;
    ctx.push_command(Command::Migrate { slot: slot.clone(), to: None, parent: Some(id) });
}

/// May an instance that fits nowhere else stop until its node is uncordoned? Only if the service has other instances,
/// which the caller has found healthy, and the node is expected back.
fn may_pause(ctx: &PlanContext<'_>, node: &NodeId, slot: &SlotId) -> bool {
    ctx.node_record(node).is_some_and(|record| !record.leaving)
        && ctx.service_record(&slot.service).is_some_and(|service| service.wanted_count() > 1)
}

/// Does this end only once somebody changes something, and not by itself?
pub(super) fn needs_help(cause: &WaitCause) -> bool {
    let stays = |refusal: &Refusal| !matches!(refusal, Refusal::NotAlive(_));
    matches!(cause, WaitCause::NoNodeFits { refusals } if refusals.iter().all(|(_, refusal)| stays(refusal)))
}

/// Is the slot without an instance that works, and without data here? Then it starts elsewhere like any other: a move
/// would wait for it to become healthy, and what fails here may fail there too.
fn has_nothing_to_move(ctx: &PlanContext<'_>, slot: &SlotId, claim: &Claim) -> bool {
    let keeps_data =
        ctx.service_record(&slot.service).is_some_and(|service| service.spec.state_dir.is_some());
    let fails = |instance: &InstanceReport| match &instance.phase {
        InstancePhase::StartFailed(_) => true,
        InstancePhase::Exited(end) => !end.was_ended_by_host(),
        // One that was started again has failed before.
        InstancePhase::Running => match instance.health {
            Health::Unhealthy => true,
            Health::Starting => instance.restarts > 0,
            Health::Unchecked | Health::Healthy => false,
        },
        InstancePhase::Starting | InstancePhase::Stopping | InstancePhase::Unknown(_) => false,
    };
    !keeps_data && ctx.reported_instance(slot, claim).is_some_and(fails)
}

/// Reserves the room for a move in this pass, or says what it waits for.
fn reserve_move(
    ctx: &mut PlanContext<'_>,
    drain: &DrainRecord,
    slot: &SlotId,
    round: &mut DrainProgress,
) -> Result<(), WaitCause> {
    let Some(service) = ctx.state.service_to_start(slot) else { return Ok(()) };
    if round.in_flight >= drain.max_in_flight.max(1) {
        let detail = format!("{} of {} moves are under way", round.in_flight, drain.max_in_flight.max(1));
        return Err(WaitCause::Throttled { detail });
    }
    if let Some(other) = ctx.moving_slot_of(&slot.service) {
        let mut waits = ctx.plan.waiting.get(&Subject::Slot(other.clone())).into_iter().flatten();
        if !waits.any(|line| matches!(line.cause, WaitCause::Throttled { .. } | WaitCause::NoNodeFits { .. }))
        {
            round.next.get_or_insert_with(|| slot.clone());
        }
        let detail = format!("{other} moves first: one instance of a service at a time");
        return Err(WaitCause::Throttled { detail });
    }
    if let Some(next) = &round.next {
        return Err(WaitCause::Throttled { detail: format!("{next} moves first") });
    }
    ctx.check_may_interrupt(slot).map_err(|detail| WaitCause::Throttled { detail })?;
    let request = PlacementRequest {
        excluded_node: Some(&drain.node),
        ..PlacementRequest::anywhere(slot, &service.spec)
    };
    let choice =
        choose_node(ctx, &request).map_err(|refusals| WaitCause::NoNodeFits { refusals: refusals.into() })?;
    // Counted until the migration itself chooses, in the next pass.
    ctx.reserved.reserve_instance(slot, &choice.node, &service.spec);
    ctx.planned_moves.insert(slot.clone());
    Ok(())
}

/// How often the drain's moves of a slot failed, and why the last one did.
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
