//! Keeps the standby copies of services that run together on the same nodes, and leads their failover to such a node.
//!
//! The services follow the *root* of their `placement.with` relations, which may have no data itself. The first of them
//! that has copies chooses the standbys, and the others take the same.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use quorate_model::ids::{NodeId, ServiceName, SlotId};
use quorate_state::{ServiceRecord, State, slot_range};

use crate::context::PlanContext;
use crate::placement::node_choice::{PlacementChoice, PlacementRequest, choose_node};
use crate::relations::node_filter::{list_companions, list_host_nodes};

/// The service that this one follows, directly or through others; or else the service itself.
pub(crate) fn find_root<'a>(state: &'a State, name: &ServiceName) -> Option<&'a ServiceRecord> {
    let own = state.services.get(name);
    std::iter::successors(own, |service| state.services.get(state.find_carrier(&service.spec.name)?)).last()
}

/// The service that chooses the standbys for the root and all its companions.
pub(crate) fn find_chooser<'a>(state: &'a State, root: &'a ServiceRecord) -> Option<&'a ServiceName> {
    let has_copies = |service: &&ServiceRecord| {
        let mut data = state.data.range(slot_range(&service.spec.name));
        service.spec.state.standby.is_some() && data.any(|(_, data)| data.home.is_some())
    };
    let mut members = std::iter::once(root).chain(list_companions(state, &root.spec.name));
    members.find(has_copies).map(|service| &service.spec.name)
}

/// The slots of the service's companions that have standbys, and whose newest data are on a lost node.
fn list_stranded_companions<'a>(state: &'a State, name: &ServiceName) -> Vec<&'a SlotId> {
    let companions = list_companions(state, name).into_iter();
    let slots = companions.flat_map(|other| state.standbys.range(slot_range(&other.spec.name)));
    slots.map(|(slot, _)| slot).filter(|slot| state.is_data_home_lost(slot)).collect()
}

/// The instances that run together with this one and have their data on the same node, unless an operator has chosen
/// other data for them.
pub(crate) fn list_stranded_partners<'a>(ctx: &PlanContext<'a>, slot: &SlotId) -> Vec<&'a SlotId> {
    let state = ctx.state;
    let Some((root, home)) = find_root(state, &slot.service).zip(state.data_home(slot)) else {
        return Vec::new();
    };
    std::iter::once(root)
        .chain(list_companions(state, &root.spec.name))
        .map(|service| &service.spec)
        .filter(|spec| spec.name != slot.service && spec.state.dir.is_some())
        // These neither wait for the lost node nor keep the others from working.
        .filter(|spec| !spec.has_primary() && !spec.is_on_every_node() && spec.job.is_none())
        .flat_map(|spec| state.data.range(slot_range(&spec.name)))
        .filter(|(_, data)| {
            data.choice.is_none() && data.home.as_ref().is_some_and(|its| its.node == home.node)
        })
        .map(|(partner, _)| partner)
        .filter(|partner| ctx.is_wanted(partner) && state.finished_run(partner).is_none())
        .collect()
}

/// How many companions of the service have to fail over, and have a copy on this node.
pub(crate) fn count_companion_copies(ctx: &PlanContext<'_>, name: &ServiceName, node: &NodeId) -> usize {
    let stranded = list_stranded_companions(ctx.state, name).into_iter();
    stranded.filter(|slot| ctx.standby_copy(node, slot).is_some()).count()
}

/// The standbys of the companions that have to fail over, the one with the most copies first. A new leader may not know
/// of any copy yet, so a standby without one is listed too.
pub(crate) fn list_companion_standbys<'a>(ctx: &PlanContext<'a>, name: &ServiceName) -> Vec<&'a NodeId> {
    let state = ctx.state;
    let stranded = list_stranded_companions(state, name).into_iter();
    let nodes: BTreeSet<&NodeId> = stranded.flat_map(|slot| state.standby_nodes(slot)).collect();
    let mut nodes: Vec<&NodeId> = nodes.into_iter().filter(|node| !ctx.is_lost(node)).collect();
    nodes.sort_by_cached_key(|node| Reverse(count_companion_copies(ctx, name, node)));
    nodes
}

/// Chooses a node on which a companion of the slot is left alone or has its data, so that the companion need not move.
pub(crate) fn rejoin_companions(
    ctx: &PlanContext<'_>,
    request: &PlacementRequest<'_>,
) -> Option<PlacementChoice> {
    let name = &request.slot.service;
    let companions = list_companions(ctx.state, name);
    if companions.is_empty()
        || request.spec.is_on_every_node()
        || (request.keeps_data() && request.previous_node.is_some())
    {
        return None;
    }
    let mut tried = list_host_nodes(ctx, name);
    let fits =
        |node: &NodeId| choose_node(ctx, &PlacementRequest { required_node: Some(node), ..*request }).is_ok();
    let mut standbys = list_companion_standbys(ctx, name).into_iter();
    if let Some(node) = standbys.find(|node| !tried.contains(*node) && fits(node)) {
        let because = format!("{node} has standby copies of the services that run with it");
        return Some(PlacementChoice { node: node.clone(), because });
    }
    companions.iter().flat_map(|other| ctx.slots_of(&other.spec.name)).find_map(|(other, record)| {
        let node = ctx.state.find_data_node(other).or_else(|| Some(&record.claims.last()?.node))?;
        if !tried.insert(node.clone())
            || ctx.is_lost(node)
            || !ctx.is_wanted(other)
            || ctx.is_avoided(request.slot, node)
        {
            return None;
        }
        choose_node(ctx, &PlacementRequest { required_node: Some(node), ..*request }).ok()?;
        Some(PlacementChoice {
            node: node.clone(),
            because: format!("{other} runs with it, and was last on {node}"),
        })
    })
}
