//! Counts the current and incoming instances of one service by node and by zone, so that placement can spread them.

use std::collections::BTreeMap;

use quorate_model::ids::{NodeId, ServiceName};
use quorate_state::NodeRecord;

use crate::context::PlanContext;

/// The zone of a node: its label `zone`.
pub(crate) fn zone_of(record: &NodeRecord) -> Option<&str> {
    record.facts.labels.get("zone").map(String::as_str)
}

/// The claims of a service, and its incoming instances.
pub(crate) struct SiblingInstances<'a> {
    pub service: ServiceName,
    ordinals_by_node: BTreeMap<NodeId, Vec<u32>>,
    places_by_ordinal: BTreeMap<u32, Vec<(NodeId, Option<&'a str>)>>,
    count_by_zone: BTreeMap<&'a str, usize>,
    /// How many incoming instances have been counted.
    incoming: usize,
}

impl<'a> SiblingInstances<'a> {
    pub fn new(ctx: &PlanContext<'a>, service: &ServiceName) -> Self {
        let mut found = Self {
            service: service.clone(),
            ordinals_by_node: BTreeMap::new(),
            places_by_ordinal: BTreeMap::new(),
            count_by_zone: BTreeMap::new(),
            incoming: 0,
        };
        for (slot, record) in ctx.slots_of(service) {
            record.claims.iter().for_each(|claim| found.add_instance(ctx, slot.ordinal, &claim.node));
        }
        found.catch_up(ctx);
        found
    }

    /// Counts the instances that the pass has reserved since the last call.
    pub fn catch_up(&mut self, ctx: &PlanContext<'a>) {
        for (ordinal, node) in &ctx.reserved.incoming_of(&self.service)[self.incoming..] {
            self.add_instance(ctx, *ordinal, node);
            self.incoming += 1;
        }
    }

    fn add_instance(&mut self, ctx: &PlanContext<'a>, ordinal: u32, node: &NodeId) {
        let zone = ctx.node_record(node).and_then(zone_of);
        self.ordinals_by_node.entry(node.clone()).or_default().push(ordinal);
        self.places_by_ordinal.entry(ordinal).or_default().push((node.clone(), zone));
        if let Some(zone) = zone {
            *self.count_by_zone.entry(zone).or_default() += 1;
        }
    }

    /// The nodes that have an instance of the service.
    pub fn occupied_nodes(&self) -> impl Iterator<Item = &NodeId> {
        self.ordinals_by_node.keys()
    }

    /// The nodes that have an instance of this slot, with their zones.
    pub fn places_of(&self, ordinal: u32) -> &[(NodeId, Option<&'a str>)] {
        self.places_by_ordinal.get(&ordinal).map_or(&[], Vec::as_slice)
    }

    /// The first other slot on a node.
    pub fn find_other_on(&self, node: &NodeId, ordinal: u32) -> Option<u32> {
        self.ordinals_by_node.get(node)?.iter().copied().find(|other| *other != ordinal)
    }

    /// How many instances of other slots a node has.
    pub fn count_others_on(&self, node: &NodeId, ordinal: u32) -> usize {
        let own = || self.places_of(ordinal).iter().filter(|(there, _)| there == node).count();
        self.ordinals_by_node.get(node).map_or(0, |all| all.len() - own())
    }

    /// How many instances of other slots a zone has.
    pub fn count_others_in(&self, zone: Option<&str>, ordinal: u32) -> usize {
        let own = || self.places_of(ordinal).iter().filter(|(_, there)| *there == zone).count();
        zone.and_then(|zone| self.count_by_zone.get(zone)).map_or(0, |all| all - own())
    }
}
