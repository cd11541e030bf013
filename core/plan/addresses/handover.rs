//! Decides when a floating address has to leave its node, and when it is free for the next one.

use quorate_model::ids::{NodeId, SlotId, Version};
use quorate_model::observation::{Health, InstancePhase};
use quorate_model::spec::ServiceSpec;
use quorate_state::Claim;
use quorate_state::plan_report::{WaitCause, WaitReason};

use crate::addresses::holders::{explain_configured_address, explain_unfit_network, explain_unfit_node};
use crate::context::PlanContext;
use crate::holds::explain_held_move;
use crate::nodes::recovery::recovery_wait_cause;
use crate::placement::node_choice::{PlacementRequest, choose_node};
use crate::relations::stop_order::stop_in_order;

/// Explains why this version of a slot may start nowhere yet, because a host may still have one of its addresses.
pub(crate) fn explain_taken_address(
    ctx: &PlanContext<'_>,
    slot: &SlotId,
    version: Version,
) -> Option<WaitCause> {
    let spec = ctx.service_record(&slot.service)?.spec_of(version);
    if !spec.holds_addresses() {
        return None;
    }
    let claimed = ctx
        .state
        .find_address_claim(spec)
        .map(|(ip, other, claim)| WaitReason::AddressClaimed(ip, other.clone(), claim.node.clone()));
    let reason = claimed.or_else(|| explain_configured_address(ctx, spec));
    reason.map(WaitCause::Other).or_else(|| recovery_wait_cause(ctx))
}

/// Stops each address holder that is of no use on its node, if another node can take it. Otherwise the holder stays, so that
/// it serves again as soon as its node recovers. An instance that holds its own address is a case for `fault_moves`.
pub(crate) fn move_stranded_addresses(ctx: &mut PlanContext<'_>) {
    for (slot, record) in ctx.open_records() {
        let Some(service) =
            ctx.service_record(&slot.service).filter(|it| it.spec.origin.address_of.is_some())
        else {
            continue;
        };
        let [claim] = record.claims.as_slice() else { continue };
        let node = &claim.node;
        let is_settled = ctx.is_wanted(slot) && !ctx.is_stopping(slot, claim) && !ctx.is_moving(slot);
        if !is_settled || !ctx.has_current_report(node) || ctx.state.open_recovery().is_some() {
            continue;
        }
        if explain_held_move(ctx.state, &slot.service).is_some() {
            continue;
        }
        let spec = service.spec_of(claim.version);
        let why = match awaits_first_probe(ctx, slot, claim, spec) {
            true => explain_unfit_network(ctx, spec, node),
            false => explain_unfit_node(ctx, spec, node),
        };
        let Some(why) = why else { continue };
        let elsewhere = PlacementRequest {
            excluded_node: Some(node),
            ..PlacementRequest::moving(ctx.state, slot, &service.spec)
        };
        let can_move =
            choose_node(ctx, &elsewhere).is_ok() && explain_configured_address(ctx, &service.spec).is_none();
        if can_move || leads_to_replica(ctx, &service.spec, node) {
            stop_in_order(ctx, slot, claim, format!("the address has to leave {node}: {why}"));
        }
    }
}

/// True if the instance behind this address only counts as starting because its node has restarted and is probing it
/// again. The address came to a healthy instance, so a run that is older than the address has been healthy, and so has
/// one that has outlived its time to start. If the probes fail, the instance becomes unhealthy and the address leaves.
fn awaits_first_probe(ctx: &PlanContext<'_>, holder: &SlotId, held: &Claim, spec: &ServiceSpec) -> bool {
    let owner = spec.origin.address_of.as_ref().filter(|owner| !ctx.state.primaries.contains_key(*owner));
    let Some((owner, address)) =
        owner.and_then(|it| ctx.service_record(it)).zip(ctx.reported_instance(holder, held))
    else {
        return false;
    };
    let here = ctx.state.claims_on_node(&held.node).filter(|(slot, _)| slot.service == owner.spec.name);
    here.filter(|(slot, claim)| !ctx.is_stopping(slot, claim)).any(|(slot, claim)| {
        ctx.reported_instance(slot, claim).is_some_and(|instance| {
            instance.phase == InstancePhase::Running
                && instance.health == Health::Starting
                && instance.phase_age > address.phase_age.min(owner.spec_of(claim.version).max_start_time())
        })
    })
}

/// True if clients of the address would reach a replica. Until then the address stays during an election, because a client
/// tries again sooner after a refused connection than after an unanswered one.
fn leads_to_replica(ctx: &PlanContext<'_>, holder: &ServiceSpec, node: &NodeId) -> bool {
    let owner = holder.origin.address_of.iter().filter(|owner| ctx.state.primaries.contains_key(*owner));
    owner.flat_map(|owner| ctx.state.claims_of(owner)).any(|(slot, claim)| {
        claim.node == *node
            && ctx.state.role_of(slot, claim).is_none()
            && ctx.reported_instance(slot, claim).is_some_and(|it| it.phase == InstancePhase::Running)
    })
}
