//! Answers what the other parts of the planner ask about the members of a service with a primary. `steps` drives the role.

pub(super) mod forecast;
mod rebuild;
pub(super) mod shutdown;
pub(super) mod steps;

use quorate_model::ids::{NodeId, SlotId};
use quorate_model::observation::InstanceReport;
use quorate_model::primary::{DutyProgress, MemberDuty, MemberReport};
use quorate_state::primaries::SyncRule;
use quorate_state::{Claim, ServiceRecord, State, slot_range};

use crate::context::PlanContext;

/// True if a primary serves and this member does not follow it yet. Operations count such a member as not healthy. Without
/// a primary no member is behind, so that a rollout can still replace a version whose hooks do not work.
pub(super) fn is_behind(state: &State, claim: &Claim, instance: &InstanceReport) -> bool {
    state.primaries.get(&instance.id.slot.service).is_some_and(|record| record.serving().is_some())
        && !state.is_member_ready(claim, instance)
}

/// Another member whose data are on this node, and which therefore needs the node even while it is stopped.
pub(super) fn find_resident(state: &State, slot: &SlotId, node: &NodeId) -> Option<u32> {
    let is_here = |slot: &SlotId| state.find_data_node(slot) == Some(node);
    let mut members = state
        .data
        .range(slot_range(&slot.service))
        .filter(|(member, data)| data.choice.is_none() || state.find_restore_home(member).is_some());
    let (other, _) = members.find(|(other, _)| is_here(other) && state.is_slot_wanted(other))?;
    (!is_here(slot)).then_some(other.ordinal)
}

/// True unless the service would take no writes for as long as this member is stopped.
pub(super) fn is_dispensable(ctx: &PlanContext<'_>, slot: &SlotId) -> bool {
    ctx.state.primaries.get(&slot.service).is_none_or(|record| {
        let SyncRule { members, sync } = record.rule();
        let others = ctx
            .slots_of(&slot.service)
            .filter(|(it, _)| *it != slot && it.ordinal < members && ctx.is_available(it));
        others.count() > sync as usize
            && record.serving().is_some_and(|primary| sync > 0 || primary.slot != *slot)
    })
}

/// True if the service should have a primary, and none serves.
pub(super) fn lacks_primary(ctx: &PlanContext<'_>, service: &ServiceRecord) -> bool {
    let serves =
        |(slot, claim): (&SlotId, &Claim)| ctx.state.is_primary(slot, claim) && ctx.is_available(slot);
    service.spec.has_primary()
        && service.wanted_count() > 0
        && !ctx.state.claims_of(&service.spec.name).any(serves)
}

/// The error of a replica that has failed for longer than `primary.timeout` to follow a sound primary.
pub(super) fn find_follow_error(ctx: &PlanContext<'_>, slot: &SlotId, claim: &Claim) -> Option<String> {
    let report = ctx.reported_instance(slot, claim)?.member.as_deref()?;
    let has_failed = report.duty == MemberDuty::Follow
        && report.progress == DutyProgress::Failed
        && report.round == ctx.state.primaries.get(&slot.service)?.round
        && !lacks_primary(ctx, ctx.service_record(&slot.service)?);
    if has_failed { report.error.clone() } else { None }
}

/// Says how the member that has the role has failed, without the subject.
fn describe_failed_holder(report: &MemberReport) -> String {
    let what = match report.duty {
        MemberDuty::Lead => "is the primary, and takes no writes",
        _ => "could not be promoted",
    };
    format!("{what}: {}", report.error.as_deref().unwrap_or_default())
}

/// Explains how a member shows that a rollout or a move has failed, although its process is healthy.
pub(super) fn explain_failed_member(ctx: &PlanContext<'_>, slot: &SlotId, claim: &Claim) -> Option<String> {
    let instance = ctx.reported_instance(slot, claim)?;
    let report = instance.member.as_deref().filter(|report| report.progress == DutyProgress::Failed)?;
    if report.duty != MemberDuty::Follow {
        return Some(format!("{slot} on {} {}", claim.node, describe_failed_holder(report)));
    }
    let deadline = ctx.service_record(&slot.service)?.spec.update.unwrap_or_default().deadline;
    let error = find_follow_error(ctx, slot, claim).filter(|_| instance.phase_age > deadline)?;
    Some(format!("{slot} on {} does not follow the primary: {error}", claim.node))
}
