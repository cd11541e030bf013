//! Moves an instance away from a node on which it fails, or explains why it stays. `place_faults` finds the causes.
//!
//! The move must not be worse than the fault:
//! - Nothing starts elsewhere before the stop is proven, because these are ordinary stops and migrations.
//! - Data and companions go along. They are copied while the instance is still in place, and the migration ends if the
//!   instance recovers before the switchover.
//! - An instance that fails on other nodes too stops moving.

use std::collections::{BTreeMap, BTreeSet};

use quorate_formats::events::TRIED_ELSEWHERE;
use quorate_model::data::MaxLoss;
use quorate_model::ids::{NodeId, ServiceName, SlotId};
use quorate_model::level::FeatureLevel;
use quorate_model::spec::MoveAfter;
use quorate_state::command::{Command, RunVerdict};
use quorate_state::plan_report::{StayReason, Subject, WaitCause, WaitReason};
use quorate_state::{OperationKind, OperationResult, ServiceRecord, limits, slot_range};

use crate::context::{PlanContext, is_failing};
use crate::data::standby_failover::find_expected_standby;
use crate::moves::fault_migrations::{FAILED_MOVES_SPAN, MAX_RELEASED_MOVES, is_fault_move, list_group};
use crate::moves::move_obstacles::MoveObstacle::{self, Busy, Lasting};
use crate::moves::move_obstacles::{
    MoveKind, PlacedInstance, can_go_elsewhere, choose_move, choose_target, request_elsewhere,
};
use crate::moves::place_faults::{DUE, FaultCause, MoveTime, PlaceFault, find_fault};
use crate::placement::grants::can_grant_slot;
use crate::placement::node_choice::{PlacementRequest, choose_node};
use crate::placement::surplus_claims::stop_claim;
use crate::relations::stop_order::stop_dependants;

/// After this many failed migrations from one node within `FAILED_MOVES_SPAN`, the next attempt is left to an operator.
const MAX_FAILED_MOVES: usize = 3;
/// More concurrent copies from one node would only slow one another down.
const MAX_MOVES_FROM_NODE: usize = 8;

/// For each service that was looked at: the nodes with an instance that fails, and those with one that does not.
type SiblingHealth<'a> = BTreeMap<&'a ServiceName, [BTreeSet<&'a NodeId>; 2]>;

pub(crate) fn move_failing_instances(ctx: &mut PlanContext<'_>) {
    let mut siblings = SiblingHealth::new();
    for (slot, record) in ctx.open_records() {
        let Some(service) = ctx.service_record(&slot.service) else { continue };
        // Jobs have their retries, members their elections, and an address holder follows its service.
        if service.is_job()
            || service.spec.has_primary()
            || service.spec.origin.address_of.is_some()
            || !ctx.is_wanted(slot)
        {
            continue;
        }
        for claim in &record.claims {
            let is_heard = ctx.is_alive(&claim.node) && ctx.state.is_claim_active(claim);
            if is_heard && let Some(fault) = find_fault(ctx, slot, service, claim) {
                handle_fault(ctx, PlacedInstance { slot, service, claim }, &fault, &mut siblings);
            }
        }
    }
}

fn handle_fault<'a>(
    ctx: &mut PlanContext<'a>,
    failing: PlacedInstance<'a>,
    fault: &PlaceFault<'_>,
    siblings: &mut SiblingHealth<'a>,
) {
    let node = &failing.claim.node;
    let subject = || Subject::Slot(failing.slot.clone());
    let Some(mover) = find_mover(ctx, failing) else { return };
    let way = check_not_shared(ctx, failing, mover, &fault.cause, siblings)
        .and_then(|()| choose_move(ctx, failing, mover, Some(&fault.cause)))
        .and_then(|kind| check_data(ctx, mover, kind).map(|()| kind));
    // A client cannot tell a flap from a dead link, and without data the move costs less than the wait.
    let is_cheap = matches!(fault.cause, FaultCause::Link(_))
        && failing.service.spec.restart.move_after.is_none()
        && !has_data(ctx, mover.service);
    let companion = (mover.slot != failing.slot).then(|| Box::new(mover.slot.clone()));
    match (way, if is_cheap { DUE } else { fault.time }) {
        // The next pass sees whether that replica has left a node for this one.
        (Ok(MoveKind::Stop), DUE) if has_placeable_replica(ctx, mover.service) => {}
        (Ok(kind), DUE) => begin_move(ctx, failing, mover, &fault.cause, kind),
        (Ok(_), MoveTime::After(left)) => {
            let is_restart = matches!(fault.cause, FaultCause::FailedRuns(_));
            let reason =
                WaitReason::MovesUnlessRecovered { fault: fault.cause.describe(node), companion, is_restart };
            ctx.report_waiting(subject(), WaitCause::Other(reason), Some(left));
        }
        (Err(Lasting(why)), time)
            if time == DUE
                || time == MoveTime::Never
                || !matches!(fault.cause, FaultCause::FailedRuns(_)) =>
        {
            let reason = WaitReason::Stays {
                slot: failing.slot.clone(),
                node: node.clone(),
                companion,
                why: why.into(),
            };
            ctx.report_waiting(subject(), WaitCause::Operator(reason), None);
        }
        (Ok(_), MoveTime::Never) | (Err(_), _) => {}
    }
}

/// The instance that has to move so that the failing one can: itself, or the one that it runs with.
fn find_mover<'a>(ctx: &PlanContext<'a>, failing: PlacedInstance<'a>) -> Option<PlacedInstance<'a>> {
    let mut mover = failing;
    while let Some(carrier) = ctx.state.find_carrier(&mover.slot.service) {
        if choose_node(ctx, &request_elsewhere(ctx, mover)).is_ok() {
            break;
        }
        let (slot, claim) = ctx.state.claims_of(carrier).find(|(_, its)| its.node == failing.claim.node)?;
        mover = PlacedInstance { slot, service: ctx.service_record(carrier)?, claim };
    }
    Some(mover)
}

/// True if a replica that has waited for a node can have one now, as when a host returns. One with data from an
/// earlier version may wait for those instead.
fn has_placeable_replica(ctx: &PlanContext<'_>, service: &ServiceRecord) -> bool {
    let mut slots = ctx.open_slots().range(slot_range(&service.spec.name));
    slots
        .find(|slot| can_grant_slot(ctx, slot, service) && ctx.state.find_former_home(slot).is_none())
        .is_some_and(|slot| choose_node(ctx, &PlacementRequest::anywhere(slot, &service.spec)).is_ok())
}

fn has_data(ctx: &PlanContext<'_>, service: &ServiceRecord) -> bool {
    list_group(ctx, service).iter().any(|member| member.spec.state.dir.is_some())
}

/// Checks that failed runs point at the node, and not at the service's version or at something that it depends on.
fn check_not_shared<'a>(
    ctx: &PlanContext<'a>,
    failing: PlacedInstance<'a>,
    mover: PlacedInstance<'a>,
    cause: &FaultCause<'_>,
    siblings: &mut SiblingHealth<'a>,
) -> Result<(), MoveObstacle> {
    if !matches!(cause, FaultCause::FailedRuns(_)) {
        return Ok(());
    }
    let PlacedInstance { slot, claim, .. } = failing;
    let [failing_nodes, working_nodes] = siblings.entry(&slot.service).or_insert_with(|| {
        let mut nodes = [BTreeSet::new(), BTreeSet::new()];
        for (other, its) in ctx.state.claims_of(&slot.service).filter(|(_, its)| its.version == claim.version)
        {
            if ctx.is_healthy(other, its) {
                nodes[1].insert(&its.node);
            } else if ctx.reported_instance(other, its).is_some_and(is_failing) {
                nodes[0].insert(&its.node);
            }
        }
        nodes
    });
    let has_other = |nodes: &BTreeSet<&NodeId>| nodes.iter().any(|node| **node != claim.node);
    // The rollout judges a new version, and asks `can_go_elsewhere` whether to wait for a move.
    if ctx.state.running_rollout(&slot.service).is_some()
        && !(has_other(working_nodes) && can_go_elsewhere(ctx, failing))
    {
        return Err(Busy);
    }
    if has_other(failing_nodes) && !has_other(working_nodes) {
        return Err(Lasting(StayReason::FailsOnAllNodes(slot.clone())));
    }
    if mover.slot != slot && mover.claim.since < failing.service.changed && has_hardly_run(ctx, failing) {
        choose_target(ctx, mover)?;
        return Err(Lasting(StayReason::HardlyRan { carrier: mover.slot.clone() }));
    }
    Ok(())
}

/// True if this is the slot's first instance, and its failures began before any run could have been long.
fn has_hardly_run(
    ctx: &PlanContext<'_>,
    PlacedInstance { slot, service, claim }: PlacedInstance<'_>,
) -> bool {
    let first_run =
        service.spec.max_start_time() + service.spec.stop.grace + service.spec.restart.backoff_max;
    ctx.state.slots.get(slot).is_some_and(|record| record.last_ended.is_none())
        && ctx
            .state
            .current_runs(slot)
            .is_none_or(|runs| runs.alike_since.0.abs_diff(claim.granted_at.0) < first_run.0)
}

/// Checks what this kind of move would do to data.
fn check_data(ctx: &PlanContext<'_>, mover: PlacedInstance<'_>, kind: MoveKind) -> Result<(), MoveObstacle> {
    match kind {
        MoveKind::Stop => Ok(()),
        MoveKind::Migrate => check_migration(ctx, mover),
        MoveKind::GiveUpLease => {
            check_standbys(ctx, &list_group(ctx, mover.service), &mover.claim.node)?;
            check_bystanders(ctx, mover)
        }
    }
}

fn check_migration(ctx: &PlanContext<'_>, mover: PlacedInstance<'_>) -> Result<(), MoveObstacle> {
    let PlacedInstance { slot, service, claim } = mover;
    let has_choice = ctx.state.data.get(slot).is_some_and(|data| data.choice.is_some());
    if has_choice || ctx.pending_data(slot).is_some() || ctx.find_data_failure(slot).is_some() {
        return Err(Busy);
    }
    if ctx.is_held_back(slot, claim) {
        let reason = crate::holds::explain_held_back(ctx.state, slot, claim, service);
        return Err(Lasting(StayReason::MoveWaits(WaitCause::Operator(reason).into())));
    }
    if let Some(why) = ctx.explain_immovable_data(slot) {
        return Err(Lasting(StayReason::ImmovableData(why)));
    }
    let now = ctx.state.events.last().map(|event| event.at).unwrap_or_default();
    let mut in_flight = ctx.planned_moves.len();
    let mut failures = 0;
    // Below that level, a migration that was released is recorded as failed.
    let released = if ctx.state.level < FeatureLevel::V0_10 { MAX_RELEASED_MOVES } else { 0 };
    let most_failures = MAX_FAILED_MOVES + released;
    for (id, operation) in ctx.state.operations.iter() {
        let OperationKind::Migration(record) = &operation.kind else { continue };
        if record.source != claim.node || !is_fault_move(ctx, operation, record) {
            continue;
        }
        in_flight += usize::from(operation.ended.is_none());
        let Some(end) = operation
            .ended
            .as_ref()
            .filter(|end| record.slot == *slot && end.at.0.abs_diff(now.0) < FAILED_MOVES_SPAN.0)
        else {
            continue;
        };
        failures +=
            usize::from(matches!(end.result, OperationResult::Failed(_) | OperationResult::RolledBack(_)));
        if operation.cancelling || failures >= most_failures {
            let is_cancelled = operation.cancelling;
            return Err(Lasting(StayReason::MovesEnded { slot: slot.clone(), last: *id, is_cancelled }));
        }
    }
    let is_full = ctx.running_operations().count() + ctx.planned_moves.len() >= limits::OPERATIONS;
    if in_flight >= MAX_MOVES_FROM_NODE || is_full { Err(Busy) } else { Ok(()) }
}

/// Checks that the data on a node that cannot write may be replaced by a copy.
fn check_standbys(
    ctx: &PlanContext<'_>,
    group: &[&ServiceRecord],
    node: &NodeId,
) -> Result<(), MoveObstacle> {
    let with_data = group.iter().filter(|member| member.spec.state.dir.is_some());
    let mut here = with_data
        .flat_map(|member| ctx.state.claims_of(&member.spec.name))
        .filter(|(_, its)| its.node == *node);
    here.find(|(slot, _)| is_tied_by_data(ctx, slot))
        .map_or(Ok(()), |(slot, _)| Err(Lasting(StayReason::NoStandby(slot.clone()))))
}

fn is_tied_by_data(ctx: &PlanContext<'_>, slot: &SlotId) -> bool {
    ctx.state.max_loss_of(&slot.service) != MaxLoss::All && find_expected_standby(ctx, slot).is_none()
}

/// The end of a lease stops everything on the node. Checks that this takes down nothing that works and has to stay.
fn check_bystanders(ctx: &PlanContext<'_>, mover: PlacedInstance<'_>) -> Result<(), MoveObstacle> {
    let node = &mover.claim.node;
    for (slot, claim) in ctx.state.claims_on_node(node) {
        let Some(spec) = ctx.service_record(&slot.service).map(|service| &service.spec) else { continue };
        let has_own_data = spec.state.dir.is_some() && !spec.has_primary() && !spec.is_on_every_node();
        let must_stay = ctx.state.find_data_holder(&slot.service).is_some()
            || spec.restart.move_after == Some(MoveAfter::NEVER)
            || (has_own_data && is_tied_by_data(ctx, slot));
        if must_stay && ctx.is_healthy(slot, claim) {
            return Err(Lasting(StayReason::Bystander(node.clone(), slot.clone())));
        }
    }
    Ok(())
}

fn begin_move(
    ctx: &mut PlanContext<'_>,
    failing: PlacedInstance<'_>,
    mover: PlacedInstance<'_>,
    cause: &FaultCause<'_>,
    kind: MoveKind,
) {
    let PlacedInstance { slot, claim, .. } = mover;
    if kind == MoveKind::Stop
        && let Some(wait) = stop_dependants(ctx, slot, claim)
    {
        return ctx.report_waiting(Subject::Slot(slot.clone()), wait, None);
    }
    if let FaultCause::FailedRuns(runs) = cause {
        crate::jobs::ended_runs::push_run_end(ctx, failing, &runs.last, runs.count, RunVerdict::LeavesNode);
    }
    if kind == MoveKind::Migrate {
        ctx.planned_moves.insert(slot.clone());
        return ctx.push_command(Command::Migrate { slot: slot.clone(), to: None, parent: None });
    }
    let why = cause.describe(&claim.node);
    let because =
        if matches!(cause, FaultCause::FailedRuns(_)) { format!("{why}{TRIED_ELSEWHERE}") } else { why };
    stop_claim(ctx, slot, claim, because);
}
