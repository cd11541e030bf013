//! What a drain does with related services: dependants move first, companions follow their service, and the services that
//! run on every node stop last.

use std::collections::BTreeSet;

use quorate_model::ids::{OperationId, ServiceName, SlotId};
use quorate_state::command::Command;
use quorate_state::plan_report::{RelationWait, Subject, Throttle, WaitCause};
use quorate_state::{Claim, MigrationPhase, State};

use super::start_order::explain_unmet;
use super::stop_order::{stop_dependants, stop_in_order};
use super::wait_for;
use crate::context::PlanContext;
use crate::holds::explain_hold;
use crate::moves::drain::DrainProgress;

/// Handles an instance that the drain does not migrate. Returns false for every other instance.
pub(crate) fn drain_without_move(
    ctx: &mut PlanContext<'_>,
    id: OperationId,
    slot: &SlotId,
    claim: &Claim,
    progress: &mut DrainProgress,
) -> bool {
    let state = ctx.state;
    let node = &claim.node;
    let cause = if let Some(hold) = explain_hold(state, &slot.service) {
        progress.busy = true;
        ctx.report_waiting(Subject::Slot(slot.clone()), hold.clone(), None);
        hold
    } else if let Some(host) = state.find_carrier(&slot.service) {
        if ctx.moving_slot_of(host).is_none() && state.claims_of(host).all(|(_, its)| its.node != *node) {
            progress.busy = true;
            stop_in_order(ctx, slot, claim, format!("it runs with {host}, which has left {node}"));
        }
        wait_for(host, RelationWait::MovesWith(slot.clone(), host.clone()))
    } else if state.bound_node(slot).is_none() {
        return false;
    } else if progress.in_flight > 0 || state.has_movable_claims(node) {
        WaitCause::Throttled(Throttle::StopsLast(slot.clone()))
    } else if let Err(detail) = ctx.check_may_interrupt(slot) {
        WaitCause::Throttled(detail)
    } else {
        progress.busy = true;
        stop_for_drain(ctx, id, slot, claim, format!("{node} is drained"));
        return true;
    };
    ctx.report_waiting(Subject::Operation(id), cause, None);
    true
}

/// Stops an instance for a drain, after its dependants.
pub(crate) fn stop_for_drain(
    ctx: &mut PlanContext<'_>,
    id: OperationId,
    slot: &SlotId,
    claim: &Claim,
    because: String,
) {
    if let Some(cause) = stop_dependants(ctx, slot, claim) {
        ctx.report_operation_waiting(id, slot, cause, None);
    } else if ctx.reserve_token(slot) {
        ctx.interrupted.insert(slot.clone());
        ctx.push_command(Command::StopClaim {
            slot: slot.clone(),
            token: claim.token,
            because,
            operation: Some(id),
        });
    }
}

/// Why the move of an instance has to wait: it could not start again, or a service before or after it is moving.
pub(crate) fn explain_later_move(ctx: &PlanContext<'_>, slot: &SlotId, claim: &Claim) -> Option<WaitCause> {
    let name = &slot.service;
    let spec = &ctx.service_record(name)?.spec;
    // A move that waits for room may wait for ever, so it holds up no other.
    let is_stuck = |moving: &SlotId| {
        ctx.migration_of(moving).is_some_and(|(id, it)| {
            it.phase == MigrationPhase::Planned && ctx.plan.waiting.contains_key(&Subject::Operation(id))
        })
    };
    let is_related =
        |other: &ServiceName| depends_on(ctx.state, name, other) || depends_on(ctx.state, other, name);
    match ctx.migrations.keys().chain(&ctx.planned_moves).find(|it| is_related(&it.service) && !is_stuck(it))
    {
        Some(moving) => Some(wait_for(
            &moving.service,
            RelationWait::MovesBefore { first: moving.clone(), slot: slot.clone() },
        )),
        None => explain_unmet(ctx, spec, &claim.node),
    }
}

/// True if a chain of `after`, `needs` and `with` leads from one service to the other.
fn depends_on(state: &State, name: &ServiceName, other: &ServiceName) -> bool {
    let mut reached = BTreeSet::new();
    let mut next = vec![name];
    while let Some(name) = next.pop() {
        if let Some(service) = state.services.get(name) {
            next.extend(service.spec.relations().required().filter(|it| reached.insert(*it)));
        }
    }
    reached.contains(other)
}
