//! Tracks the capacity reserved on each node. Every claim that has not ended counts, whatever its actual usage.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_model::ids::{NodeId, ServiceName, SlotId};
use quorate_model::spec::{Resources, ServiceSpec};
use quorate_model::units::{CpuMillis, MemoryMib};
use quorate_state::plan_report::Refusal;
use quorate_state::{Claim, MigrationRecord, OperationKind, State};

/// What is reserved on one node.
#[derive(Debug, Clone)]
pub(crate) struct NodeReservation {
    pub resources: Resources,
    pub instances: u32,
    /// Slots whose instance uses a resource that exists once per host: a port or a systemd unit. Each has its automatic
    /// ports, once it is granted.
    host_exclusive: Vec<(SlotId, Arc<ServiceSpec>, Vec<u16>)>,
}

static NOTHING_RESERVED: NodeReservation = NodeReservation {
    resources: Resources { cpu: CpuMillis(0), memory: MemoryMib(0) },
    instances: 0,
    host_exclusive: Vec::new(),
};

/// The capacity reserved by the claims in State, by node.
#[derive(Debug, Clone, Default)]
pub(crate) struct ClaimedCapacity(BTreeMap<NodeId, NodeReservation>);

/// The capacity reserved in one pass: by claims, by running migrations, and by the decisions of the pass itself.
#[derive(Debug)]
pub(crate) struct ReservedCapacity<'a> {
    claimed: &'a ClaimedCapacity,
    /// Nodes on which more is reserved than is claimed.
    raised: BTreeMap<NodeId, NodeReservation>,
    /// Instances that have reserved capacity but no claim yet, as ordinal and node.
    incoming: BTreeMap<ServiceName, Vec<(u32, NodeId)>>,
    /// The node of each incoming instance, in order of reservation.
    pub history: Vec<NodeId>,
}

/// What a claim's instance reserves on its node.
pub(crate) fn resources_of(state: &State, slot: &SlotId, claim: &Claim) -> Resources {
    spec_of(state, slot, claim).map_or_else(Resources::default, |spec| spec.resources)
}

/// The spec from which a claim's instance was started.
fn spec_of<'a>(state: &'a State, slot: &SlotId, claim: &Claim) -> Option<&'a Arc<ServiceSpec>> {
    state.services.get(&slot.service).map(|service| service.spec_of(claim.version))
}

impl ClaimedCapacity {
    /// Sums up all claims.
    pub fn from_state(state: &State) -> Self {
        let mut claimed = Self::default();
        for (slot, record) in state.slots.iter() {
            record.claims.iter().for_each(|claim| claimed.add_claim(state, slot, claim));
        }
        claimed
    }

    /// Recomputes the reservation of one node from its claims.
    pub fn recount_node(&mut self, state: &State, node: &NodeId) {
        self.0.remove(node);
        state.claims_on_node(node).for_each(|(slot, claim)| self.add_claim(state, slot, claim));
    }

    fn add_claim(&mut self, state: &State, slot: &SlotId, claim: &Claim) {
        let reserved = self.0.entry(claim.node.clone()).or_insert_with(|| NOTHING_RESERVED.clone());
        match spec_of(state, slot, claim) {
            Some(spec) => reserved.add_instance(slot, spec, state.ports_of(slot, claim.token)),
            None => reserved.instances += 1,
        }
    }

    fn claimed_on(&self, node: &NodeId) -> &NodeReservation {
        self.0.get(node).unwrap_or(&NOTHING_RESERVED)
    }
}

impl<'a> ReservedCapacity<'a> {
    /// Starts from the claims, and adds the reservations of running migrations on their source and target.
    pub fn new(state: &State, claimed: &'a ClaimedCapacity) -> Self {
        let mut reserved =
            Self { claimed, raised: BTreeMap::new(), incoming: BTreeMap::new(), history: Vec::new() };
        for operation in state.operations.values().filter(|operation| operation.ended.is_none()) {
            if let OperationKind::Migration(migration) = &operation.kind {
                reserved.reserve_migration(state, migration);
            }
        }
        reserved
    }

    /// A migration holds capacity on its target until the grant, and on its source as long as it may roll back.
    fn reserve_migration(&mut self, state: &State, migration: &MigrationRecord) {
        let Some(service) = state.service_to_start(&migration.slot) else { return };
        let claims = state.slots.get(&migration.slot).map_or(&[][..], |slot| slot.claims.as_slice());
        for node in [migration.target.as_ref(), Some(&migration.source)].into_iter().flatten() {
            if !claims.iter().any(|claim| claim.node == *node) {
                self.reserve_instance(&migration.slot, node, &service.spec);
            }
        }
    }

    /// Reserves capacity for an instance that has no claim on the node yet.
    pub fn reserve_instance(&mut self, slot: &SlotId, node: &NodeId, spec: &Arc<ServiceSpec>) {
        let reserved =
            self.raised.entry(node.clone()).or_insert_with(|| self.claimed.claimed_on(node).clone());
        reserved.add_instance(slot, spec, &[]);
        self.incoming.entry(slot.service.clone()).or_default().push((slot.ordinal, node.clone()));
        self.history.push(node.clone());
    }

    pub fn reserved_on(&self, node: &NodeId) -> &NodeReservation {
        self.raised.get(node).unwrap_or_else(|| self.claimed.claimed_on(node))
    }

    /// The incoming instances of a service, as ordinal and node.
    pub fn incoming_of(&self, service: &ServiceName) -> &[(u32, NodeId)] {
        self.incoming.get(service).map_or(&[], Vec::as_slice)
    }
}

impl NodeReservation {
    fn add_instance(&mut self, slot: &SlotId, spec: &Arc<ServiceSpec>, drawn: &[u16]) {
        self.resources = self.resources.saturating_add(spec.resources);
        self.instances += 1;
        if spec.needs_exclusive_resource() || !drawn.is_empty() {
            self.host_exclusive.push((slot.clone(), spec.clone(), drawn.to_vec()));
        }
    }

    /// Returns a refusal if another slot on this node already uses a port or unit that the instance needs. The slot's
    /// own claim is ignored, because that claim ends before the instance starts again.
    pub fn find_collision(&self, slot: &SlotId, spec: &ServiceSpec) -> Option<Refusal> {
        if !spec.needs_exclusive_resource() {
            return None;
        }
        self.host_exclusive.iter().filter(|(other, ..)| other != slot).find_map(|(other, theirs, drawn)| {
            spec.describe_collision(theirs, drawn).map(|what| Refusal::Taken(what, other.clone()))
        })
    }
}
