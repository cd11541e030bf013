//! Classifies why a wanted slot has no healthy instance: planned work is in progress, no node fits, or something is
//! wrong. Planned work explains a gap only until its expected duration has passed.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_model::evidence::Evidence;
use quorate_model::ids::{Revision, SlotId};
use quorate_model::observation::{ExitKind, Health, InstancePhase, InstanceReport};
use quorate_model::units::{Millis, WallMs};
use quorate_state::plan_report::{WaitCause, describe_refusals};
use quorate_state::{Claim, OperationKind, ServiceRecord, SlotRecord};

use crate::context::ViewContext;
use crate::model::cluster::InstanceView;
use crate::nodes::operations::max_one_way_time;
use crate::services::instances::is_in_order;

/// The slots of a service that have no healthy instance, grouped by cause.
#[derive(Debug, Default)]
pub(crate) struct ServiceGaps {
    /// Stopping or starting as part of planned work, and not overdue.
    pub(crate) planned: Vec<SlotId>,
    /// Starting as the replacement of a lost instance, and not overdue.
    pub(crate) being_replaced: Vec<SlotId>,
    /// Stopped by a drain or a shutdown until their node takes work again, while other instances are healthy.
    pub(crate) paused: Vec<SlotId>,
    /// No node can take them.
    pub(crate) unplaceable: Vec<SlotId>,
    /// Anything else.
    pub(crate) unexplained: Vec<SlotId>,
}

/// Finds and classifies the wanted slots of a service that have no healthy instance.
pub(crate) fn find_gaps(
    ctx: &ViewContext<'_>,
    service: &ServiceRecord,
    instances: &[Arc<InstanceView>],
) -> ServiceGaps {
    let healthy: BTreeSet<&str> = instances
        .iter()
        .filter(|instance| is_in_order(instance))
        .map(|instance| instance.slot.as_str())
        .collect();
    let mut gaps = ServiceGaps::default();
    for slot in ctx.state.replica_slots(service) {
        if healthy.contains(slot.to_string().as_str()) {
            continue;
        }
        if !healthy.is_empty() && crate::nodes::drains::find_pausing_node(ctx, &slot).is_some() {
            gaps.paused.push(slot);
        } else if is_due_to_release(ctx, &slot) || is_step_awaiting_engine(ctx, &slot, service) {
            gaps.planned.push(slot);
        } else {
            classify_gap(ctx, slot, service, &mut gaps);
        }
    }
    gaps
}

/// True if a step or a new service waits for its turn in a release, which may take any time, or if a step has just
/// completed. Any other service should be running meanwhile.
fn is_due_to_release(ctx: &ViewContext<'_>, slot: &SlotId) -> bool {
    let Some((project, candidate, change)) = ctx.state.find_member_change(&slot.service) else {
        return false;
    };
    let Some(record) = ctx.state.slots.get(slot) else { return false };
    if let Some(claim) = record.claims.last() {
        let phase = ctx.instance_report(slot, claim).map(|report| &report.phase);
        return change.is_step
            && !ctx.is_gone(claim)
            && matches!(phase, Some(InstancePhase::Exited(end)) if end.code == Some(0));
    }
    let is_new = !candidate.earlier.contains_key(&slot.service) && record.last_ended.is_none();
    // A first release gives all turns at once, and leaves the order to `after`.
    let follows_step = || {
        ctx.state.find_running_step(project).is_some()
            && ctx.current_slot_waits(slot).iter().any(|it| matches!(it.cause, WaitCause::Relation { .. }))
    };
    (change.is_step || is_new) && (ctx.state.awaits_release_turn(&slot.service) || follows_step())
}

/// True if a step waits for its engine, to start or to learn how it ended. The engine has an alert of its own, and the
/// earlier release still serves.
fn is_step_awaiting_engine(ctx: &ViewContext<'_>, slot: &SlotId, service: &ServiceRecord) -> bool {
    let Some(claim) = ctx.state.slots.get(slot).and_then(|record| record.claims.last()) else { return false };
    let kind = service.spec.workload.executor_kind();
    ctx.state.find_member_change(&slot.service).is_some_and(|(_, candidate, _)| !candidate.earlier.is_empty())
        && ctx.state.is_running_step(slot, claim)
        && !ctx.is_gone(claim)
        && ctx.last_report(&claim.node).is_some_and(|it| it.report.explain_unavailable(kind).is_some())
}

fn classify_gap(ctx: &ViewContext<'_>, slot: SlotId, service: &ServiceRecord, gaps: &mut ServiceGaps) {
    let Some(record) = ctx.state.slots.get(&slot) else { return gaps.unexplained.push(slot) };
    let here: Vec<&Claim> = record.claims.iter().filter(|claim| !ctx.is_gone(claim)).collect();
    if here.iter().all(|claim| claim.stop.is_some()) && is_unplaceable(ctx, &slot) {
        return gaps.unplaceable.push(slot);
    }
    let lost = here.len() < record.claims.len();
    let in_time = here.iter().all(|claim| is_in_time(ctx, &slot, record, claim, service))
        && (!here.is_empty() || (!lost && is_between(ctx, &slot, record, service)));
    let orderly = record
        .last_ended
        .as_ref()
        .is_none_or(|ended| matches!(ended.evidence, Evidence::StopAcknowledged { .. }));
    match in_time {
        true if orderly && !lost => gaps.planned.push(slot),
        true => gaps.being_replaced.push(slot),
        false => gaps.unexplained.push(slot),
    }
}

/// True if the planner found no node for the slot.
pub(crate) fn is_unplaceable(ctx: &ViewContext<'_>, slot: &SlotId) -> bool {
    ctx.current_slot_waits(slot).iter().any(|waiting| matches!(waiting.cause, WaitCause::NoNodeFits { .. }))
}

pub(crate) fn explain_refusals(ctx: &ViewContext<'_>, slot: &SlotId) -> Option<String> {
    let waiting = ctx.current_slot_waits(slot);
    waiting.iter().find_map(|waiting| match &waiting.cause {
        WaitCause::NoNodeFits { refusals } => Some(describe_refusals(refusals)),
        _ => None,
    })
}

/// True if a claim's instance is stopping or starting for the first time, and is not overdue.
fn is_in_time(
    ctx: &ViewContext<'_>,
    slot: &SlotId,
    record: &SlotRecord,
    claim: &Claim,
    service: &ServiceRecord,
) -> bool {
    let longest = max_one_way_time(service.spec_of(claim.version));
    if claim.stop.is_some() {
        return revision_age(ctx, record.changed) <= longest;
    }
    // A replica restarts at its own request in order to copy the data of the primary.
    let is_first = |report: &InstanceReport| {
        report.restarts == 0
            || (service.spec.has_primary()
                && report.last_exit.as_ref().is_some_and(|exit| exit.kind == ExitKind::Stopped))
    };
    let starts = ctx.instance_report(slot, claim).is_none_or(|report| match report.phase {
        InstancePhase::Starting => is_first(report),
        InstancePhase::Running => is_first(report) && report.health == Health::Starting,
        InstancePhase::Stopping
        | InstancePhase::Exited(_)
        | InstancePhase::StartFailed(_)
        | InstancePhase::Unknown(_) => false,
    });
    starts && !ctx.is_silent(&claim.node) && ctx.wall_age(claim.granted_at) <= longest
}

/// True if a slot without a claim was just released or created and awaits its grant, or its state is being copied.
fn is_between(ctx: &ViewContext<'_>, slot: &SlotId, record: &SlotRecord, service: &ServiceRecord) -> bool {
    let waiting = ctx.current_slot_waits(slot);
    let copies = waiting.iter().any(|waiting| matches!(waiting.cause, WaitCause::Copying { .. }));
    let held = waiting.iter().any(|waiting| match &waiting.cause {
        WaitCause::Recovery { .. } => true,
        WaitCause::Operator(_) => ctx.state.find_data_holder(&slot.service).is_some(),
        WaitCause::Relation { service, .. } => {
            ctx.state.services.get(service).is_none_or(|other| other.wanted_count() == 0)
        }
        _ => false,
    });
    !held && (copies || revision_age(ctx, record.changed) <= max_one_way_time(&service.spec))
}

/// Estimates a revision's age from the oldest event at or after it. Without such an event the age is zero.
pub(crate) fn revision_age(ctx: &ViewContext<'_>, revision: Revision) -> Millis {
    let later = ctx.state.events.iter().rev().take_while(|event| event.revision >= revision);
    let at: Option<WallMs> = later.last().map(|event| event.at);
    at.map_or(Millis(0), |at| ctx.wall_age(at))
}

/// Describes the migration that is moving a slot, if any.
pub(crate) fn describe_move(ctx: &ViewContext<'_>, slot: &SlotId) -> Option<String> {
    let operation = ctx.state.operations.get(&ctx.running_move(slot)?)?;
    let OperationKind::Migration(migration) = &operation.kind else { return None };
    let to = migration.target.as_ref().or(migration.wanted_target.as_ref());
    let to = to.map(|to| format!(" to {to}")).unwrap_or_default();
    Some(format!("{slot} moves from {}{to}", migration.source))
}
