//! Totals that are maintained incrementally from view to view: the grants of each node, and the health of all services.

use std::collections::{BTreeMap, BTreeSet};

use quorate_model::ids::{NodeId, ServiceName, SlotId};
use quorate_model::spec::Resources;
use quorate_state::State;
use quorate_state::event::Severity;

use crate::model::cluster::ServiceView;
use crate::releases::rollouts::describe_failed_deploy;

/// The most exclusive slots that are listed for one node.
const MAX_EXCLUSIVE: usize = 16;

/// What is reserved on a node.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct GrantedTotals {
    pub claims: u32,
    pub reserved: Resources,
}

/// For each node with claims: the totals of its claims, and its first exclusive slots.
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

#[derive(Debug, Clone, Default)]
pub(super) struct ServiceTotals {
    /// The number of services that no operator has deployed, or that belong to a clone.
    pub helpers: usize,
    pub wanted: u32,
    /// The number of healthy instances, capped for each service at the wanted number.
    pub healthy: u32,
    pub troubled: BTreeSet<ServiceName>,
    /// The services that may not be serving their clients, whether or not that is planned.
    pub doubtful: BTreeSet<ServiceName>,
    /// The services whose last deploy failed and was rolled back.
    pub rolled_back: BTreeSet<ServiceName>,
    pub in_maintenance: BTreeSet<ServiceName>,
}

impl ServiceTotals {
    pub fn replace_service(&mut self, old: Option<&ServiceView>, new: Option<&ServiceView>) {
        if let Some(old) = old {
            let counts = old.count_for_totals();
            self.helpers -= usize::from(old.is_uncounted());
            self.wanted -= counts.wanted;
            self.healthy -= counts.healthy;
            self.troubled.remove(&old.name);
            self.doubtful.remove(&old.name);
            self.rolled_back.remove(&old.name);
            self.in_maintenance.remove(&old.name);
        }
        if let Some(new) = new {
            let counts = new.count_for_totals();
            self.helpers += usize::from(new.is_uncounted());
            self.wanted += counts.wanted;
            self.healthy += counts.healthy;
            if new.spec.is_of_clone() {
                return;
            }
            self.rolled_back.extend(describe_failed_deploy(new).map(|_| new.name.clone()));
            self.doubtful.extend(may_have_outage(new).then(|| new.name.clone()));
            self.in_maintenance.extend(new.spec.route.maintenance.then(|| new.name.clone()));
            if new.verdict.level >= Severity::Warning {
                self.troubled.insert(new.name.clone());
            }
        }
    }
}

/// False for most rows, which then need no closer look.
fn may_have_outage(service: &ServiceView) -> bool {
    let is_plain = service.primary.is_none() && service.addresses.is_empty();
    let is_well = service.replicas.healthy > 0 && service.verdict.level == Severity::Ok;
    let is_calm = is_plain && is_well && service.problems.is_empty() && service.sites.is_empty();
    !service.stopped && !is_calm
}
