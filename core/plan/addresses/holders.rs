//! Decides which nodes can hold a floating address, and finds hosts that have it without Quorate.

use quorate_model::ids::{NodeId, ServiceName, SlotId};
use quorate_model::spec::ServiceSpec;
use quorate_state::State;
use quorate_state::plan_report::{NodeUnfitness, WaitReason};

use crate::context::PlanContext;

/// True if the slot's instance holds an address. Such a slot depends on its node's links, so it is never steady.
pub(crate) fn holds_address(state: &State, slot: &SlotId) -> bool {
    let Some(service) = state.services.get(&slot.service) else { return false };
    let mut claims = state.slots.get(slot).into_iter().flat_map(|record| &record.claims);
    service.spec.holds_addresses() || claims.any(|claim| service.spec_of(claim.version).holds_addresses())
}

/// Explains why clients could not reach the service through its addresses on this node. One of several instances needs only
/// a node on which the address holder could join it.
pub(crate) fn explain_unfit_node(
    ctx: &PlanContext<'_>,
    spec: &ServiceSpec,
    node: &NodeId,
) -> Option<NodeUnfitness> {
    explain_unfit_network(ctx, spec, node).or_else(|| {
        let owner = spec.origin.address_of.as_ref().filter(|owner| !is_serving_on(ctx, owner, node))?;
        let has_primary = ctx.state.primaries.contains_key(owner);
        Some(NodeUnfitness::OwnerAbsent { owner: owner.clone(), has_primary })
    })
}

/// The part of [`explain_unfit_node`] that does not depend on what runs on the node.
pub(crate) fn explain_unfit_network(
    ctx: &PlanContext<'_>,
    spec: &ServiceSpec,
    node: &NodeId,
) -> Option<NodeUnfitness> {
    if spec.addresses.is_empty() {
        return None;
    }
    if ctx.node_record(node)?.facts.is_cell() {
        return Some(NodeUnfitness::AddressInCell);
    }
    let Some(networks) = &ctx.last_contact(node)?.report.networks else {
        return Some(NodeUnfitness::MayNotAddAddresses);
    };
    for address in &spec.addresses {
        match networks.choose_network(address) {
            Ok(network) if network.is_up || !spec.holds_addresses() => {}
            Err(_) if networks.find_own(address.ip).is_some() && !spec.holds_addresses() => {}
            Ok(network) => {
                return Some(NodeUnfitness::NoLink { interface: network.interface.clone(), ip: address.ip });
            }
            Err(_)
                if networks.find_own(address.ip).is_none()
                    && ctx
                        .observed
                        .outages
                        .network_failed_at(node, std::slice::from_ref(address))
                        .is_some() =>
            {
                let why =
                    format!("the interface for {} has gone, or has lost the host's own address", address.ip);
                return Some(NodeUnfitness::NoNetwork(why));
            }
            Err(why) => return Some(NodeUnfitness::NoNetwork(why)),
        }
    }
    None
}

fn is_serving_on(ctx: &PlanContext<'_>, service: &ServiceName, node: &NodeId) -> bool {
    // A version without an address was told to listen on its node's own address only.
    let has_address =
        |version| ctx.service_record(service).is_some_and(|it| !it.spec_of(version).addresses.is_empty());
    let has_primary = ctx.state.primaries.contains_key(service);
    ctx.state.claims_on_node(node).any(|(slot, claim)| {
        slot.service == *service
            && has_address(claim.version)
            && (if has_primary { ctx.state.is_primary(slot, claim) } else { ctx.is_healthy(slot, claim) })
            && !ctx.is_stopping(slot, claim)
    })
}

/// Finds an address that a host has without Quorate, for example from a keepalived that still runs.
pub(crate) fn explain_configured_address(ctx: &PlanContext<'_>, spec: &ServiceSpec) -> Option<WaitReason> {
    spec.held_addresses().first()?;
    ctx.observed.nodes.iter().filter(|(node, _)| !ctx.is_lost(node)).find_map(|(node, received)| {
        let networks = received.report.networks.as_ref()?;
        spec.held_addresses().iter().find_map(|address| {
            let interface = networks.find_own(address.ip)?;
            Some(WaitReason::AddressConfigured {
                ip: address.ip,
                interface: interface.to_owned(),
                node: node.clone(),
            })
        })
    })
}
