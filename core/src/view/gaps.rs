//! Why a wanted slot has no healthy instance: planned work goes on, it fits nowhere, or something is wrong. Planned
//! work explains a gap only for as long as it may take.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::model::InstanceView;
use super::operations::max_one_way_time;
use super::services::is_in_order;
use crate::evidence::Evidence;
use crate::ids::{Revision, ServiceName, SlotId};
use crate::observation::{Health, InstancePhase};
use crate::plan_report::WaitCause;
use crate::state::{Claim, OperationKind, ServiceRecord, SlotRecord};
use crate::units::{Millis, WallMs};
use crate::view::context::ViewContext;

/// The slots of a service without a healthy instance, by what explains it.
#[derive(Debug, Default)]
pub(super) struct ServiceGaps {
    /// On their way, as somebody asked for, and in time.
    pub(super) planned: Vec<SlotId>,
    /// On their way and in time, in place of what was lost.
    pub(super) being_replaced: Vec<SlotId>,
    /// Stopped by a drain until their node is uncordoned, while other instances are healthy.
    pub(super) paused: Vec<SlotId>,
    /// No node can take them.
    pub(super) unplaceable: Vec<SlotId>,
    /// Anything else.
    pub(super) unexplained: Vec<SlotId>,
}

/// Finds them.
pub(super) fn find_gaps(
    sight: &ViewContext<'_>,
    name: &ServiceName,
    service: &ServiceRecord,
    instances: &[Arc<InstanceView>],
) -> ServiceGaps {
    let healthy: BTreeSet<&str> = instances
        .iter()
        .filter(|instance| is_in_order(instance))
        .map(|instance| instance.slot.as_str())
        .collect();
    let mut gaps = ServiceGaps::default();
    for ordinal in 0..service.wanted_count() {
        let slot = SlotId { service: name.clone(), ordinal };
        if healthy.contains(slot.to_string().as_str()) {
            continue;
        }
        if !healthy.is_empty() && super::drains::find_pausing_node(sight, &slot).is_some() {
            gaps.paused.push(slot);
        } else {
            classify_gap(sight, slot, service, &mut gaps);
        }
    }
    gaps
}

fn classify_gap(sight: &ViewContext<'_>, slot: SlotId, service: &ServiceRecord, gaps: &mut ServiceGaps) {
    let Some(record) = sight.state.slots.get(&slot) else { return gaps.unexplained.push(slot) };
    let here: Vec<&Claim> = record.claims.iter().filter(|claim| !sight.is_gone(claim)).collect();
    if here.iter().all(|claim| claim.stop.is_some()) && is_unplaceable(sight, &slot) {
        return gaps.unplaceable.push(slot);
    }
    let lost = here.len() < record.claims.len();
    let in_time = here.iter().all(|claim| is_in_time(sight, &slot, record, claim, service))
        && (!here.is_empty() || (!lost && is_between(sight, &slot, record, service)));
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

/// Has the planner found no node for it?
pub(super) fn is_unplaceable(sight: &ViewContext<'_>, slot: &SlotId) -> bool {
    sight.current_slot_waits(slot).iter().any(|waiting| matches!(waiting.cause, WaitCause::NoNodeFits { .. }))
}

/// Why no node takes it.
pub(super) fn explain_refusals(sight: &ViewContext<'_>, slot: &SlotId) -> Option<String> {
    let waiting = sight.current_slot_waits(slot);
    let cause = waiting.iter().find(|waiting| matches!(waiting.cause, WaitCause::NoNodeFits { .. }))?;
    Some(cause.cause.to_string().trim_start_matches("no node fits: ").to_owned())
}

/// Does the instance of a claim stop or start, no longer than that may take?
fn is_in_time(
    sight: &ViewContext<'_>,
    slot: &SlotId,
    record: &SlotRecord,
    claim: &Claim,
    service: &ServiceRecord,
) -> bool {
    let longest = max_one_way_time(service.spec_of(claim.version));
    if claim.stop.is_some() {
        return revision_age(sight, record.changed) <= longest;
    }
    let starts = sight.instance_report(slot, claim).is_none_or(|report| match report.phase {
        InstancePhase::Starting => report.restarts == 0,
        InstancePhase::Running => report.restarts == 0 && report.health == Health::Starting,
        InstancePhase::Stopping
        | InstancePhase::Exited(_)
        | InstancePhase::StartFailed(_)
        | InstancePhase::Unknown(_) => false,
    });
    starts && !sight.is_silent(&claim.node) && sight.wall_age(claim.granted_at) <= longest
}

/// Has it just ended in one place, or been asked for, and is granted next? Its state may still be copied.
fn is_between(sight: &ViewContext<'_>, slot: &SlotId, record: &SlotRecord, service: &ServiceRecord) -> bool {
    let waiting = sight.current_slot_waits(slot);
    let copies = waiting.iter().any(|waiting| matches!(waiting.cause, WaitCause::Copying { .. }));
    let held = waiting.iter().any(|waiting| matches!(waiting.cause, WaitCause::Recovery { .. }));
    !held && (copies || revision_age(sight, record.changed) <= max_one_way_time(&service.spec))
}

/// How long ago a revision was made. Events tell when; one that none of them reaches is new.
fn revision_age(sight: &ViewContext<'_>, revision: Revision) -> Millis {
    let later = sight.state.events.iter().rev().take_while(|event| event.revision >= revision);
    let at: Option<WallMs> = later.last().map(|event| event.at);
    at.map_or(Millis(0), |at| sight.wall_age(at))
}

/// What moves a slot now, in words.
pub(super) fn describe_move(sight: &ViewContext<'_>, slot: &SlotId) -> Option<String> {
    let operation = sight.state.operations.get(&sight.running_move(slot)?)?;
    let OperationKind::Migration(migration) = &operation.kind else { return None };
    let to = migration.target.as_ref().or(migration.wanted_target.as_ref());
    let to = to.map(|to| format!(" to {to}")).unwrap_or_default();
    Some(format!("{slot} moves from {}{to}", migration.source))
}
