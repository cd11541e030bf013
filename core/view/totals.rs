//! Sums that a view shows, kept from one to the next: what each node was granted, and how all services stand.

use std::collections::{BTreeMap, BTreeSet};

use crate::event::Severity;
use crate::ids::{NodeId, ServiceName, SlotId};
use crate::spec::Resources;
use crate::state::State;
use crate::view::model::ServiceView;

/// Exclusive slots of one node that are named.
const MAX_EXCLUSIVE: usize = 16;

/// What is reserved on a node.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct GrantedTotals {
    pub claims: u32,
    pub reserved: Resources,
}

/// For each node with claims: their sums, and the first exclusive slots among them.
#[derive(Debug, Clone, Default)]
pub(super) struct GrantedByNode(BTreeMap<NodeId, (GrantedTotals, Vec<SlotId>)>);

impl GrantedByNode {
    pub fn recount_node(&mut self, state: &State, node: &NodeId) {
        self.0.remove(node);
        for (slot, claim) in state.claims_on_node(node) {
            let Some(service) = state.services.get(&slot.service) else { continue };
            let (totals, exclusive) = self.0.entry(node.clone()).or_default();
            totals.claims += 1;
            totals.reserved = totals.reserved.saturating_add(service.spec_of(claim.version).resources);
            if service.exclusive && exclusive.len() < MAX_EXCLUSIVE {
                exclusive.push(slot.clone());
            }
        }
    }

    pub fn totals_of(&self, node: &NodeId) -> GrantedTotals {
        self.0.get(node).map(|(totals, _)| *totals).unwrap_or_default()
    }

    pub fn exclusive_slots(&self, node: &NodeId) -> &[SlotId] {
        self.0.get(node).map_or(&[], |(_, slots)| slots)
    }
}

/// Over the rows of all services.
#[derive(Debug, Clone, Default)]
pub(super) struct ServiceTotals {
    pub wanted: u32,
    /// Of the wanted instances.
    pub healthy: u32,
    /// The services that need a look.
    pub troubled: BTreeSet<ServiceName>,
}

impl ServiceTotals {
    pub fn replace_service(&mut self, old: Option<&ServiceView>, new: Option<&ServiceView>) {
        if let Some(old) = old {
            self.wanted -= old.replicas.wanted;
            self.healthy -= old.replicas.healthy.min(old.replicas.wanted);
            self.troubled.remove(&old.name);
        }
        if let Some(new) = new {
            self.wanted += new.replicas.wanted;
            self.healthy += new.replicas.healthy.min(new.replicas.wanted);
            if new.verdict.level >= Severity::Warning {
                self.troubled.insert(new.name.clone());
            }
        }
    }
}
