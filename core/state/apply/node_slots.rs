//! Binds the slots of services with `replicas: every_node` to nodes. A node keeps its slot by name, so a node that joins
//! again finds the data of its instance under the same ordinal.

use std::collections::BTreeSet;

use quorate_model::ids::{NodeId, ServiceName, SlotId};
use quorate_model::level::FeatureLevel;

use super::{EntryApplier, limits};
use crate::command::Command;
use crate::{SlotRecord, slot_range};

impl EntryApplier<'_> {
    /// Updates all bindings after a command that may have added, relabelled or removed a node.
    pub(super) fn follow_node_change(&mut self, command: &Command) {
        if matches!(
            command,
            Command::AdmitNode(_)
                | Command::AdmitByToken { .. }
                | Command::UpdateNode(_)
                | Command::RemoveNode { .. }
                | Command::Recover(_)
        ) {
            self.resize_services();
            for name in self.state.node_slots.clone().keys() {
                self.bind_node_slots(name);
            }
        } else if matches!(command, Command::Leave { .. } | Command::Uncordon { .. })
            // A node that was attested dead counts as a host again.
            || (matches!(command, Command::Rejoin { .. }) && self.state.level >= FeatureLevel::V0_14)
        {
            self.resize_services();
        }
    }

    pub(super) fn bind_node_slots(&mut self, name: &ServiceName) {
        let state = self.state.clone();
        let Some(service) = state.services.get(name) else { return };
        let slot_of = |ordinal: u32| SlotId { service: name.clone(), ordinal };
        // Where a slot's data or instance are. A service that had a replica count until now keeps both in place.
        let find_place = |slot: &SlotId| {
            state.find_data_node(slot).or_else(|| Some(&state.slots.get(slot)?.claims.last()?.node))
        };
        let mut bound = state.node_slots.get(name).cloned().unwrap_or_default();
        bound.retain(|_, node| state.nodes.contains_key(node));
        let suitable = state.nodes.iter().filter(|(_, record)| record.is_suitable_for(&service.spec));
        let mut unbound: BTreeSet<&NodeId> = suitable.map(|(node, _)| node).collect();
        bound.values().for_each(|node| _ = unbound.remove(node));
        for (slot, _) in state.slots.range(slot_range(name)) {
            if !bound.contains_key(&slot.ordinal)
                && let Some(node) = find_place(slot).and_then(|node| unbound.take(node))
            {
                bound.insert(slot.ordinal, node.clone());
            }
        }
        let is_free = |slot: &SlotId| !bound.contains_key(&slot.ordinal) && find_place(slot).is_none();
        // A service that was deleted and deployed again finds each node's data under the ordinal that they had.
        let find_left_data = |slot: &SlotId| {
            let home = state.former_data.get(slot).filter(|home| !state.is_purged(slot, home.generation))?;
            (state.level >= FeatureLevel::V0_10).then_some(&home.node)
        };
        let former =
            state.former_data.range(slot_range(name)).map(|(slot, _)| slot).filter(|slot| is_free(slot));
        let mut pairs: Vec<(&NodeId, SlotId)> =
            former.filter_map(|slot| Some((unbound.take(find_left_data(slot)?)?, slot.clone()))).collect();
        let unused =
            (0..limits::REPLICAS).map(slot_of).filter(|slot| is_free(slot) && find_left_data(slot).is_none());
        pairs.extend(unbound.into_iter().zip(unused));
        for (node, slot) in pairs {
            bound.insert(slot.ordinal, node.clone());
            // The ordinal may have belonged to a node that has left.
            self.state.runs.remove(&slot);
            self.state.slots.insert(slot, SlotRecord { changed: state.revision, ..SlotRecord::default() });
        }
        if state.node_slots.get(name) != Some(&bound) {
            self.state.node_slots.insert(name.clone(), bound);
        }
    }
}
