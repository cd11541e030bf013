//! Lists the networks and addresses that a node would need if it took over, so that it can try them beforehand.

use quorate_model::address::FloatingAddress;
use quorate_model::ids::{NodeId, SlotId};
use quorate_model::spec::{ContainerEngine, ServiceSpec, Workload};
use quorate_state::State;

use crate::data::joint_standbys::find_root;
use crate::relations::node_filter::list_companions;

/// The containers on a group's network that would come to this node with each slot's data.
pub fn list_standby_network_users<'a>(
    state: &'a State,
    node: &NodeId,
    engine: ContainerEngine,
) -> Vec<(SlotId, &'a ServiceSpec)> {
    let mut users = Vec::new();
    for slot in state.standbys.keys().filter(|slot| state.is_slot_wanted(slot)) {
        // A standby that takes over becomes the home before its containers start, and must not lose the network then.
        let is_home = state.data_home(slot).is_some_and(|home| home.node == *node);
        if !is_home && !state.standby_nodes(slot).contains(node) {
            continue;
        }
        let Some(root) = find_root(state, &slot.service) else { continue };
        for member in std::iter::once(root).chain(list_companions(state, &root.spec.name)) {
            let spec = &*member.spec;
            let is_in_engine =
                matches!(&spec.workload, Workload::Container(container) if container.engine == engine);
            let has_ended = root.stopped || member.stopped || member.deleting;
            if is_in_engine && spec.container_options().joins_group && !has_ended {
                users.push((slot.clone(), spec));
            }
        }
    }
    users
}

/// The addresses with `attach` that another node holds, and that could come to this one.
pub fn list_standby_addresses(state: &State, node: &NodeId) -> Vec<(SlotId, FloatingAddress)> {
    let Some(record) = state.nodes.get(node) else { return Vec::new() };
    let mut addresses = Vec::new();
    for service in state.services.values().filter(|service| service.spec.holds_addresses()) {
        let spec = &service.spec;
        let Some((slot, claim)) = state.claims_of(&spec.name).next() else { continue };
        let could_come = match &spec.origin.address_of {
            Some(owner) => state.claims_of(owner).any(|(_, beside)| beside.node == *node),
            None if state.standbys.contains_key(slot) => state.standby_nodes(slot).contains(node),
            None => {
                spec.placement.constraints.iter().all(|rule| rule.is_met(node.as_str(), &record.facts.labels))
            }
        };
        if could_come && claim.node != *node {
            let attached = spec.addresses.iter().filter(|address| !address.attach.is_empty());
            addresses.extend(attached.map(|address| (slot.clone(), address.clone())));
        }
    }
    addresses
}
