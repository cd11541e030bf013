//! Decides whether the services that an instance starts after are ready.

use quorate_model::ids::{NodeId, ServiceName, SlotId};
use quorate_model::spec::{ServiceRole, ServiceSpec};
use quorate_state::plan_report::{DatabaseWait, RelationWait, Throttle, Unreadiness, WaitCause, WaitReason};
use quorate_state::{Claim, MigrationPhase, ServiceRecord};

use super::node_filter::list_host_nodes;
use super::wait_for;
use crate::context::PlanContext;
use crate::holds::explain_hold;

/// Why no node is chosen for the service's instances now. The service of `placement.with` need not be ready yet, so that
/// room is reserved and data move while it starts.
pub(crate) fn explain_unplaced(ctx: &PlanContext<'_>, service: &ServiceRecord) -> Option<WaitCause> {
    let spec = &*service.spec;
    let relations = spec.relations();
    let mut elsewhere = relations.prerequisites().filter(|other| !relations.is_with(other));
    let replaced = |former: &ServiceName, successor: &ServiceName| {
        WaitCause::Operator(WaitReason::ReplacedMember {
            former: former.clone(),
            successor: successor.clone(),
        })
    };
    explain_hold(ctx.state, &spec.name)
        .or_else(|| Some(replaced(&spec.name, ctx.state.find_replacing_member(service)?)))
        .or_else(|| elsewhere.find_map(|other| explain_unready(ctx, spec, other, None)))
        .or_else(|| {
            let host = relations.with.as_ref().filter(|host| list_host_nodes(ctx, host).is_empty())?;
            Some(wait_for(
                host,
                RelationWait::HostUnplaced { service: spec.name.clone(), host: host.clone() },
            ))
        })
        .or_else(|| explain_stranded_dependant(ctx, service))
        .or_else(|| {
            let (writer, claim) =
                ctx.state.find_earlier_writer(spec).or_else(|| ctx.state.find_volume_taker(&spec.name))?;
            let detail = RelationWait::EarlierWriter {
                writer: writer.clone(),
                service: spec.name.clone(),
                node: claim.node.clone(),
            };
            Some(wait_for(&writer.service, detail))
        })
        .or_else(|| {
            let former = ctx.state.find_replaced_writer(service)?;
            let (writer, claim) = ctx.state.claims_of(former).next()?;
            // A former name that has not been stopped needs an operator.
            Some(if ctx.service_record(former)?.wanted_count() > 0 {
                replaced(former, &spec.name)
            } else {
                let (writer, service, node) = (writer.clone(), spec.name.clone(), claim.node.clone());
                wait_for(former, RelationWait::EarlierWriter { writer, service, node })
            })
        })
        .or_else(|| {
            let giver = ctx.state.find_volume_giver(&spec.name)?;
            let (_, candidate, _) = ctx.state.find_member_change(giver)?;
            Some(WaitCause::Throttled(Throttle::ReleaseOrder(giver.clone(), candidate.number)))
        })
}

/// Why an instance of the service could not start on this node now.
pub(crate) fn explain_unmet(ctx: &PlanContext<'_>, spec: &ServiceSpec, node: &NodeId) -> Option<WaitCause> {
    let relations = spec.relations();
    relations
        .prerequisites()
        .find_map(|other| explain_unready(ctx, spec, other, relations.is_with(other).then_some(node)))
        .or_else(|| ctx.state.find_database_wait(spec).map(DatabaseWait::into_cause))
}

/// Why a keeper waits for a step that has to finish first.
pub(crate) fn explain_step_wait(ctx: &PlanContext<'_>, keeper: &ServiceName, step: &SlotId) -> WaitCause {
    let other = step.service.clone();
    let has_failed = ctx.state.finished_run(step).is_some();
    let status = if has_failed { Unreadiness::Failed(other.clone()) } else { Unreadiness::Unfinished };
    wait_for(
        &step.service,
        RelationWait::Unready { service: keeper.clone(), other, is_needed: false, status },
    )
}

fn explain_unready(
    ctx: &PlanContext<'_>,
    spec: &ServiceSpec,
    name: &ServiceName,
    node: Option<&NodeId>,
) -> Option<WaitCause> {
    let Some(other) = ctx.service_record(name) else {
        // An address holder goes with its address, whoever depends on it.
        return Some(wait_for(
            name,
            RelationWait::Deleted { service: spec.name.clone(), other: name.clone() },
        ));
    };
    let is_needed = spec.relations().needs.contains(name);
    if !is_needed && !ctx.state.is_start_gated_by(&spec.name, other) {
        return None;
    }
    let awaits_end = other.spec.role() == ServiceRole::Step && !is_needed;
    let is_unawaited = spec.find_unawaited_keeper() == Some(name);
    // An instance that is being verified after a move may still be rolled back. A stack is verified by its members.
    let may_roll_back = |slot: &SlotId| {
        let awaits_members = spec.stack_owner() == Some(name)
            && !ctx.has_used_token(slot)
            && ctx.migration_of(slot).is_some_and(|(_, it)| it.phase == MigrationPhase::Verifying);
        ctx.migration_since_switchover(slot).is_some() && !awaits_members
    };
    let serves = |(slot, claim): (&SlotId, &Claim)| {
        let is_ready = if is_unawaited {
            ctx.is_alive(&claim.node) && ctx.state.find_keeper_data(name, &claim.node).is_some()
        } else {
            ctx.is_healthy(slot, claim) && ctx.is_available(slot)
        };
        node.is_none_or(|node| claim.node == *node)
            && ctx.is_staying(slot, claim)
            && is_ready
            && (!other.spec.has_primary() || node.is_some() || ctx.state.is_primary(slot, claim))
            && !(is_needed && may_roll_back(slot))
    };
    // A console in a stopped stack must not set off the stack's jobs.
    let is_closed = !spec.is_one_off() && ctx.state.is_woken_stack(name);
    if !awaits_end && !is_closed && ctx.state.claims_of(name).any(serves) {
        return None;
    }
    let ends =
        || ctx.state.replica_slots(other).map(|slot| Some(ctx.state.finished_run(&slot)?.is_finished_well()));
    let status = if other.wanted_count() == 0 || is_closed {
        Unreadiness::Stopped
    } else if !is_needed && ends().min() == Some(Some(true)) {
        return None;
    } else if ends().any(|end| end == Some(false)) {
        Unreadiness::Failed(name.clone())
    } else if awaits_end {
        Unreadiness::Unfinished
    } else if ctx.state.claims_of(name).any(|(slot, claim)| ctx.is_leaving(slot, claim)) {
        Unreadiness::AboutToStop
    } else if ctx.moving_slot_of(name).is_some() {
        Unreadiness::Moving
    } else if other.spec.has_primary() && node.is_none() {
        Unreadiness::NoPrimary
    } else {
        node.cloned().map_or(Unreadiness::NoInstance, Unreadiness::UnhealthyOn)
    };
    let detail = RelationWait::Unready { service: spec.name.clone(), other: name.clone(), is_needed, status };
    Some(wait_for(name, detail))
}

/// An exclusive service does not fail over while an instance that needs it may still run on the lost node: a disk must
/// not be mounted elsewhere while its last user may be writing.
fn explain_stranded_dependant(ctx: &PlanContext<'_>, service: &ServiceRecord) -> Option<WaitCause> {
    let name = &service.spec.name;
    let mut hosts: Vec<&ServiceName> = service.exclusive.then_some(name).into_iter().collect();
    let is_stranded = |claim: &Claim| {
        ctx.is_lost(&claim.node)
            && ctx.slots_of(name).any(|(_, own)| {
                own.claims.is_empty() && own.last_ended.as_ref().is_some_and(|end| end.node == claim.node)
            })
    };
    while let Some(host) = hosts.pop() {
        let referrers = ctx.state.referrers_of(host).map(|other| &other.spec);
        for other in
            referrers.filter(|it| it.relations().is_with(host) && it.relations().needs.contains(host))
        {
            if let Some((slot, claim)) =
                ctx.state.claims_of(&other.name).find(|(_, claim)| is_stranded(claim))
            {
                let detail = RelationWait::StopUnproven {
                    dependant: slot.clone(),
                    service: name.clone(),
                    node: claim.node.clone(),
                };
                return Some(wait_for(&other.name, detail));
            }
            hosts.push(&other.name);
        }
    }
    None
}
