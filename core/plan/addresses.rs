//! Decides which nodes can hold a floating address, when the address is free, and when it has to leave its node.

use quorate_model::address::HostNetworks;
use quorate_model::ids::{NodeId, ServiceName, SlotId, Version};
use quorate_model::observation::InstancePhase;
use quorate_model::spec::ServiceSpec;
use quorate_state::State;
use quorate_state::plan_report::WaitCause;

use crate::context::PlanContext;
use crate::holds::explain_held_move;
use crate::placement::{PlacementRequest, choose_node};
use crate::recovery::recovery_wait_cause;
use crate::relations::stop_order::stop_in_order;

/// True if the slot's instance holds an address. Such a slot depends on its node's links, so it is never steady.
pub(super) fn holds_address(state: &State, slot: &SlotId) -> bool {
    state.services.get(&slot.service).is_some_and(|service| service.spec.holds_addresses())
}

/// Explains why clients could not reach the service through its addresses on this node. One of several instances needs only
/// a node on which the address holder could join it.
pub(super) fn explain_unfit_node(ctx: &PlanContext<'_>, spec: &ServiceSpec, node: &NodeId) -> Option<String> {
    explain_unfit_network(ctx, spec, node).or_else(|| {
        let owner = spec.extras.address_of.as_ref().filter(|owner| !is_serving_on(ctx, owner, node))?;
        let wanted = if ctx.state.primaries.contains_key(owner) { "primary" } else { "healthy instance" };
        Some(format!("no {wanted} of {owner} runs there"))
    })
}

/// The part of [`explain_unfit_node`] that does not depend on what runs on the node.
pub(super) fn explain_unfit_network(
    ctx: &PlanContext<'_>,
    spec: &ServiceSpec,
    node: &NodeId,
) -> Option<String> {
    if spec.extras.addresses.is_empty() {
        return None;
    }
    if ctx.node_record(node)?.facts.is_cell() {
        return Some("a cell cannot hold a floating address".to_owned());
    }
    let Some(networks) = HostNetworks::from_report(&ctx.last_contact(node)?.report.executors) else {
        return Some(
            "the node may not add addresses; run it as root, or with CAP_NET_ADMIN and CAP_NET_RAW"
                .to_owned(),
        );
    };
    for address in &spec.extras.addresses {
        match networks.choose_network(address) {
            Ok(network) if network.is_up || !spec.holds_addresses() => {}
            Err(_) if networks.find_own(address.ip).is_some() && !spec.holds_addresses() => {}
            Ok(network) => {
                return Some(format!("{}, the interface for {}, has no link", network.interface, address.ip));
            }
            Err(why) => return Some(why),
        }
    }
    None
}

fn is_serving_on(ctx: &PlanContext<'_>, service: &ServiceName, node: &NodeId) -> bool {
    // A version without an address was told to listen on its node's own address only.
    let has_address = |version| {
        ctx.service_record(service).is_some_and(|it| !it.spec_of(version).extras.addresses.is_empty())
    };
    let has_primary = ctx.state.primaries.contains_key(service);
    ctx.state.claims_on_node(node).any(|(slot, claim)| {
        slot.service == *service
            && has_address(claim.version)
            && (if has_primary { ctx.state.is_primary(slot, claim) } else { ctx.is_healthy(slot, claim) })
            && !ctx.is_stopping(slot, claim)
    })
}

/// Explains why this version of a slot may start nowhere yet, because a host may still have one of its addresses.
pub(super) fn explain_taken_address(
    ctx: &PlanContext<'_>,
    slot: &SlotId,
    version: Version,
) -> Option<WaitCause> {
    let spec = ctx.service_record(&slot.service)?.spec_of(version);
    if !spec.holds_addresses() {
        return None;
    }
    let claimed = ctx.state.find_address_claim(spec).map(|(ip, other, claim)| {
        format!("{other} may still hold {ip} on {}; see quorate why {other}", claim.node)
    });
    let detail = claimed.or_else(|| explain_configured_address(ctx, spec));
    detail.map(|detail| WaitCause::Other { detail }).or_else(|| recovery_wait_cause(ctx))
}

/// Finds an address that a host has without Quorate, for example from a keepalived that still runs.
pub(super) fn explain_configured_address(ctx: &PlanContext<'_>, spec: &ServiceSpec) -> Option<String> {
    spec.held_addresses().first()?;
    ctx.observed.nodes.iter().filter(|(node, _)| !ctx.is_lost(node)).find_map(|(node, received)| {
        let networks = HostNetworks::from_report(&received.report.executors)?;
        spec.held_addresses().iter().find_map(|address| {
            let interface = networks.find_own(address.ip)?;
            Some(format!(
                "{} is already configured on {interface} of {node}, and not by Quorate; remove it there",
                address.ip
            ))
        })
    })
}

/// Stops each instance whose address is of no use on its node, if another node can take it. Otherwise the instance stays,
/// so that it serves again as soon as its node recovers.
pub(super) fn move_stranded_addresses(ctx: &mut PlanContext<'_>) {
    for (slot, record) in ctx.open_records() {
        let Some(service) = ctx.service_record(&slot.service).filter(|it| it.spec.holds_addresses()) else {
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
        let Some(why) = explain_unfit_node(ctx, service.spec_of(claim.version), node) else { continue };
        let elsewhere =
            PlacementRequest { excluded_node: Some(node), ..PlacementRequest::anywhere(slot, &service.spec) };
        let can_move =
            choose_node(ctx, &elsewhere).is_ok() && explain_configured_address(ctx, &service.spec).is_none();
        if can_move || leads_to_replica(ctx, &service.spec, node) {
            stop_in_order(ctx, slot, claim, format!("the address has to leave {node}: {why}"));
        }
    }
}

/// True if clients of the address would reach a replica. Until then the address stays during an election, because a client
/// tries again sooner after a refused connection than after an unanswered one.
fn leads_to_replica(ctx: &PlanContext<'_>, holder: &ServiceSpec, node: &NodeId) -> bool {
    let owner = holder.extras.address_of.iter().filter(|owner| ctx.state.primaries.contains_key(*owner));
    owner.flat_map(|owner| ctx.state.claims_of(owner)).any(|(slot, claim)| {
        claim.node == *node
            && ctx.state.role_of(slot, claim).is_none()
            && ctx.reported_instance(slot, claim).is_some_and(|it| it.phase == InstancePhase::Running)
    })
}
