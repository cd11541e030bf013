//! Empties a node whose host is shutting down, and then lets the node go.
//!
//! A drain may wait for as long as it takes, and keeps an instance running if it fits nowhere else. A host that shuts
//! down goes away regardless. So an instance waits here only for something that is under way, and otherwise stops where
//! it is. Its data then stay on the host, and it starts again when the host is back.
//!
//! The planner orders ordinary stops and migrations, which the node acknowledges, and then declares the emptied node
//! lost at once. Having shut down is a kind of loss, so that leases, membership and rejoining need no further state.

use quorate_model::ids::{NodeId, SlotId};
use quorate_model::spec::Workload;
use quorate_state::command::Command;
use quorate_state::plan_report::{RelationWait, Subject, Throttle, WaitCause};
use quorate_state::{
    Claim, EXPECTED_RETURN, MigrationPhase, MigrationRecord, NodeRecord, OperationKind, OperationResult,
    ServiceRecord, ShutdownPhase,
};

use crate::context::{PlanContext, is_failing};
use crate::holds::explain_held_move;
use crate::placement::node_choice::{PlacementRequest, choose_node};
use crate::placement::surplus_claims::stop_claim;
use crate::primaries::shutdown::{explain_staying_address, explain_staying_member};
use crate::relations::drain_order::explain_later_move;
use crate::relations::stop_order::{list_needing, stop_dependants};
use crate::relations::wait_for;

/// More concurrent copies would only slow one another down, and none might finish in time.
const MAX_MOVES_IN_FLIGHT: usize = 8;
/// After this many failed migrations, an instance stops where it is.
const MAX_MOVE_FAILURES: usize = 2;

/// What to do with one instance in this pass.
enum HandoverStep {
    Wait(Throttle),
    Migrate,
    Stop,
}

impl PlanContext<'_> {
    /// True if the node's host is shutting down or has shut down.
    pub(crate) fn is_shutting_down(&self, node: &NodeId) -> bool {
        self.state.shutdown_phase(node).is_some()
    }

    /// True if the node is shutting down, and still has the time and the lease to move work away.
    pub(crate) fn is_handing_over(&self, node: &NodeId) -> bool {
        self.state.shutdown_phase(node) == Some(ShutdownPhase::HandingOver)
            && !self.is_lost(node)
            && !self.last_contact(node).is_some_and(|received| received.report.wants_rejoin)
    }

    /// True if the node has shut down so recently that its data are worth waiting for.
    pub(crate) fn is_expected_back(&self, node: &NodeId) -> bool {
        self.state.is_return_awaited(node) && self.silent_for(node) < EXPECTED_RETURN
    }
}

/// Moves or stops the instances of every node that is shutting down.
pub(crate) fn hand_over_instances(ctx: &mut PlanContext<'_>) {
    let state = ctx.state;
    for (node, record) in state.nodes.iter().filter(|(_, record)| record.shutdown_phase().is_some()) {
        // A silent node is a case for evidence, and a recovery first has to learn what runs there.
        if !record.is_settled() || !ctx.heard_recently(node) || ctx.is_yet_to_be_heard(node) {
            continue;
        }
        for (slot, claim) in state.claims_on_node(node) {
            if !ctx.is_stopping(slot, claim) && !ctx.is_ending(slot, claim) && !ctx.has_used_token(slot) {
                hand_over_instance(ctx, record, slot, claim);
            }
        }
    }
}

fn hand_over_instance(ctx: &mut PlanContext<'_>, record: &NodeRecord, slot: &SlotId, claim: &Claim) {
    let node = &claim.node;
    let because = format!("{node} is shutting down");
    let Some(service) = ctx.service_record(&slot.service).filter(|_| ctx.is_handing_over(node)) else {
        return stop_after_dependants(ctx, slot, claim, because);
    };
    match choose_step(ctx, record, service, slot, claim) {
        HandoverStep::Wait(detail) => {
            ctx.report_waiting(Subject::Node(node.clone()), WaitCause::Throttled(detail), None);
        }
        HandoverStep::Migrate => {
            ctx.planned_moves.insert(slot.clone());
            ctx.push_command(Command::Migrate { slot: slot.clone(), to: None, parent: None });
        }
        HandoverStep::Stop => stop_after_dependants(ctx, slot, claim, because),
    }
}

fn stop_after_dependants(ctx: &mut PlanContext<'_>, slot: &SlotId, claim: &Claim, because: String) {
    let cause = match stop_dependants(ctx, slot, claim) {
        // A dependant that is held would never stop, and the host does not wait for an operator.
        Some(WaitCause::Operator(_)) => stop_dependants_on_host(ctx, slot, claim),
        other => other,
    };
    match cause {
        None => stop_claim(ctx, slot, claim, because),
        Some(cause) => ctx.report_waiting(Subject::Slot(slot.clone()), cause, None),
    }
}

/// No hold keeps an instance on a host that shuts down, so the dependants there still stop first.
fn stop_dependants_on_host(ctx: &mut PlanContext<'_>, slot: &SlotId, claim: &Claim) -> Option<WaitCause> {
    let (state, name) = (ctx.state, &slot.service);
    let mut cause = None;
    for dependant in list_needing(state, name) {
        for (first, its) in state.claims_of(&dependant.spec.name).filter(|(_, its)| its.node == claim.node) {
            if !ctx.is_stopping(first, its) && !ctx.has_used_token(first) {
                stop_after_dependants(ctx, first, its, format!("it needs {name}, which is about to stop"));
            }
            let relation = dependant.spec.relations().describe(name);
            let order = RelationWait::StopsBefore { first: first.clone(), slot: slot.clone(), relation };
            cause = Some(wait_for(&first.service, order));
        }
    }
    cause
}

fn choose_step(
    ctx: &PlanContext<'_>,
    record: &NodeRecord,
    service: &ServiceRecord,
    slot: &SlotId,
    claim: &Claim,
) -> HandoverStep {
    let state = ctx.state;
    let node = &claim.node;
    let wait_or_stop = |why: Option<Throttle>| why.map_or(HandoverStep::Stop, HandoverStep::Wait);
    if let Some((_, migration)) = ctx.migration_of(slot) {
        // An instance that has only just arrived is stopped, which rolls its migration back.
        let is_leaving = migration.source_token == claim.token && !awaits_operator(ctx, slot);
        return wait_or_stop(is_leaving.then(|| Throttle::MovingAway(slot.clone(), migration.phase)));
    }
    if let Some((run, ..)) = state.run_in_slot(slot) {
        return HandoverStep::Wait(Throttle::StillRunning(run.clone()));
    }
    if !ctx.is_wanted(slot) || explain_held_move(state, &slot.service).is_some() {
        return HandoverStep::Stop;
    }
    if service.spec.has_primary() {
        return wait_or_stop(explain_staying_member(ctx, slot, claim));
    }
    let elsewhere = PlacementRequest {
        excluded_node: Some(node),
        ..PlacementRequest::moving(state, slot, &service.spec)
    };
    let fits_elsewhere = choose_node(ctx, &elsewhere).is_ok();
    if let Some(owner) = &service.spec.origin.address_of {
        if state.primaries.contains_key(owner) {
            return wait_or_stop(explain_staying_address(ctx, owner));
        }
        // An instance that runs on every node stops after the address, so the address must not wait for it.
        let is_serving = state.claims_of(owner).any(|(other, its)| {
            its.node == *node && state.bound_node(other).is_none() && !ctx.is_stopping(other, its)
        });
        let detail = || Throttle::AddressStays(owner.clone(), node.clone());
        return wait_or_stop((is_serving && !fits_elsewhere).then(detail));
    }
    if state.bound_node(slot).is_some() {
        // Such a service is often a proxy or an agent that the other instances of the node rely on.
        return wait_or_stop(state.has_movable_claims(node).then(|| Throttle::StopsLast(slot.clone())));
    }
    if let Some(carrier) = state.find_carrier(&slot.service) {
        let is_still_here = state.claims_of(carrier).any(|(_, its)| its.node == *node);
        let order = RelationWait::MovesWith(slot.clone(), carrier.clone());
        return wait_or_stop(is_still_here.then_some(Throttle::MoveOrder(order)));
    }
    if !fits_elsewhere {
        return HandoverStep::Stop;
    }
    if let Err(detail) = ctx.check_may_interrupt(slot) {
        return wait_or_stop(can_others_recover(ctx, service, slot).then_some(detail));
    }
    if !needs_migration(ctx, service) || !can_migrate(ctx, record, slot, claim) {
        return HandoverStep::Stop;
    }
    if let Some(other) = ctx.moving_slot_of(&slot.service) {
        let order = RelationWait::MovesBefore { first: other.clone(), slot: slot.clone() };
        return HandoverStep::Wait(Throttle::MoveOrder(order));
    }
    let in_flight = list_needed_migrations(ctx, node).count() + ctx.planned_moves.len();
    if in_flight >= MAX_MOVES_IN_FLIGHT {
        return HandoverStep::Wait(Throttle::MovesInProgress(in_flight));
    }
    match explain_later_move(ctx, slot, claim) {
        None => HandoverStep::Migrate,
        Some(cause) if !ctx.migrations.is_empty() || !ctx.planned_moves.is_empty() => {
            HandoverStep::Wait(Throttle::Behind(cause.into()))
        }
        // A service that it depends on is down. Once the instance has stopped, its data can still move.
        Some(_) => HandoverStep::Stop,
    }
}

/// True if the slot's migration waits for a hold to end, which may take days.
fn awaits_operator(ctx: &PlanContext<'_>, slot: &SlotId) -> bool {
    let mut waits = ctx.plan.waiting.get(&Subject::Slot(slot.clone())).into_iter().flatten();
    waits.any(|line| matches!(line.cause, WaitCause::Operator(_)))
}

/// True if the service's other instances will probably all be healthy soon, so that waiting keeps the service up.
fn can_others_recover(ctx: &PlanContext<'_>, service: &ServiceRecord, slot: &SlotId) -> bool {
    let mut others = ctx.state.replica_slots(service).filter(|other| other != slot && ctx.is_wanted(other));
    others.all(|other| match ctx.slot_claims(&other) {
        _ if ctx.is_moving(&other) => true,
        [] => {
            ctx.state
                .find_data_node(&other)
                .is_none_or(|home| !ctx.is_lost(home) && !ctx.is_shutting_down(home))
                && choose_node(ctx, &PlacementRequest::anywhere(&other, &service.spec)).is_ok()
        }
        claims => claims.iter().any(|claim| {
            !ctx.is_lost(&claim.node) && !ctx.reported_instance(&other, claim).is_some_and(is_failing)
        }),
    })
}

/// True if the instance has something to take along. Any other is placed again as soon as it has stopped.
fn needs_migration(ctx: &PlanContext<'_>, service: &ServiceRecord) -> bool {
    service.spec.state.dir.is_some()
        || matches!(service.spec.workload, Workload::Machine(_))
        || ctx.state.carries_others(&service.spec.name)
}

fn can_migrate(ctx: &PlanContext<'_>, record: &NodeRecord, slot: &SlotId, claim: &Claim) -> bool {
    // The record changed when the shutdown was announced, so earlier failures do not count.
    let failures = ctx.state.operations.values().filter(|operation| {
        operation.changed > record.changed
            && matches!(&operation.kind, OperationKind::Migration(it) if it.slot == *slot && it.source == claim.node)
            && operation.ended.as_ref().is_some_and(|end| end.result != OperationResult::Done)
    });
    ctx.slot_claims(slot).len() == 1
        && ctx.pending_data(slot).is_none()
        && ctx.state.data.get(slot).is_none_or(|data| data.choice.is_none())
        && !ctx.is_held_back(slot, claim)
        && ctx.explain_immovable_data(slot).is_none()
        && failures.count() < MAX_MOVE_FAILURES
}

/// The running migrations that may still read data from this node.
fn list_needed_migrations<'a>(
    ctx: &'a PlanContext<'_>,
    node: &'a NodeId,
) -> impl Iterator<Item = &'a MigrationRecord> {
    let running = ctx.migrations.keys().filter_map(|slot| Some(ctx.migration_of(slot)?.1));
    running.filter(move |migration| {
        let has_arrived = migration.granted.is_some() && ctx.pending_data(&migration.slot).is_none();
        let may_roll_back = migration.phase >= MigrationPhase::Switchover;
        (migration.source == *node && !has_arrived)
            || (migration.target.as_ref() == Some(node) && may_roll_back)
    })
}

/// Declares a node that has handed everything over as lost, without waiting for its silence. That ends its lease, and
/// tells the node that it may exit. Runs after the placements, which may have begun to move its data.
pub(crate) fn release_emptied_nodes(ctx: &mut PlanContext<'_>) {
    let state = ctx.state;
    for (node, record) in state.nodes.iter().filter(|(_, it)| !it.is_lost() && it.shutdown_phase().is_some())
    {
        let is_needed = !record.is_settled()
            || state.slots.claimed_by(node).next().is_some()
            || ctx.grants.values().any(|granted| granted == node)
            || ctx.planned_moves.iter().any(|slot| state.find_data_node(slot) == Some(node))
            || list_needed_migrations(ctx, node).next().is_some();
        // A node that has fallen silent is declared lost for that reason.
        if !is_needed && ctx.is_alive(node) {
            ctx.push_command(record.complete_shutdown());
        }
    }
}
