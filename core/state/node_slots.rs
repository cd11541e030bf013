//! Which slots a service has. Most services have the ordinals below their replica count. A service with
//! `replicas: every_node` has one slot bound to each suitable node, and wants it while that node is in service.
//! The wanted ordinals of such a service have gaps, and the only slot of a pair may be 1 (`spare.rs`).
//! Use `State::replica_slots`, and not `0..replicas`.

use quorate_model::ids::{NodeId, SlotId};
use quorate_model::spec::ServiceSpec;

use crate::{NodeRecord, ServiceRecord, State};

impl NodeRecord {
    /// True if a service that runs on every node has a slot for this node.
    pub(crate) fn is_suitable_for(&self, spec: &ServiceSpec) -> bool {
        let facts = &self.facts;
        !self.witness
            && !facts.is_cell()
            && (self.keeps_log() || !spec.needs_catalogue())
            && spec.placement.constraints.iter().all(|rule| rule.is_met(facts.node.as_str(), &facts.labels))
    }
}

impl State {
    /// The only node on which this slot may run, if its service runs on every node.
    pub fn bound_node(&self, slot: &SlotId) -> Option<&NodeId> {
        self.node_slots.get(&slot.service)?.get(&slot.ordinal)
    }

    /// True if the slot is bound to a node, and has never had a claim.
    pub fn is_bound_and_unused(&self, slot: &SlotId) -> bool {
        self.bound_node(slot).is_some()
            && self
                .slots
                .get(slot)
                .is_some_and(|record| record.claims.is_empty() && record.last_ended.is_none())
    }

    /// The slots that a service should have now, including those whose work has finished.
    pub fn replica_slots<'a>(&'a self, service: &'a ServiceRecord) -> impl Iterator<Item = SlotId> + use<'a> {
        let name = &service.spec.name;
        let counted = if service.spec.is_on_every_node() { 0 } else { self.count_wanted(service) };
        let bound = self.node_slots.get(name).into_iter().flat_map(|slots| slots.keys().copied());
        let first = self.first_ordinal(service);
        let slots =
            (first..first + counted).chain(bound).map(|ordinal| SlotId { service: name.clone(), ordinal });
        slots.filter(|slot| self.is_replica(service, slot))
    }

    /// The number of [`Self::replica_slots`].
    pub fn count_replicas(&self, service: &ServiceRecord) -> u32 {
        if service.spec.is_on_every_node() {
            self.replica_slots(service).count() as u32
        } else {
            self.count_wanted(service)
        }
    }

    /// True if the slot is one of [`Self::replica_slots`].
    pub fn is_replica(&self, service: &ServiceRecord, slot: &SlotId) -> bool {
        if !service.spec.is_on_every_node() {
            let first = self.first_ordinal(service);
            return (first..first + self.count_wanted(service)).contains(&slot.ordinal);
        }
        let Some(node) = self.find_suitable_node(service, slot).filter(|node| !node.is_lost()) else {
            return false;
        };
        if self.slots.get(slot).is_some_and(|record| record.claims.iter().any(|claim| claim.stop.is_none())) {
            return true;
        }
        let kind = service.spec.workload.executor_kind();
        // A cordoned node keeps its agents, also through a rollout, for as long as it has other work.
        node.facts.executors.iter().any(|fact| fact.kind == kind && fact.unavailable.is_none())
            && (!node.cordoned || self.has_movable_claims(&node.facts.node))
    }

    /// True if the slot is unwanted only because its node is lost. Its instance is adopted when the node returns.
    pub fn awaits_its_node(&self, service: &ServiceRecord, slot: &SlotId) -> bool {
        self.find_suitable_node(service, slot).is_some_and(NodeRecord::is_lost)
    }

    /// True if the node has a claim of a service that does not run on every node.
    pub fn has_movable_claims(&self, node: &NodeId) -> bool {
        self.slots.claimed_by(node).any(|slot| !self.node_slots.contains_key(&slot.service))
    }

    fn find_suitable_node(&self, service: &ServiceRecord, slot: &SlotId) -> Option<&NodeRecord> {
        self.nodes
            .get(self.bound_node(slot)?)
            .filter(|node| service.wanted_count() > 0 && node.is_suitable_for(&service.spec))
    }
}
