//! The nodes that relations allow for a slot. The filter is applied on top of the ratings, so related services still
//! share their rankings with all others.

use std::collections::{BTreeMap, BTreeSet};

use quorate_model::ids::{NodeId, ServiceName, SlotId};
use quorate_model::spec::Spread;
use quorate_state::plan_report::{Refusal, RelationConflict};
use quorate_state::{NodeRecord, ServiceRecord, State, slot_range};

use crate::context::PlanContext;
use crate::placement::node_choice::{NodeRater, PlacementRequest, check_capacity, choose_node};
use crate::releases::supply_reports::KeyedPrerequisites;

/// What relations demand of the node of one slot.
#[derive(Default)]
pub(crate) struct NodeFilter<'a> {
    /// The only nodes that `every_node`, `with` or the partner slot allow.
    pub candidates: Option<BTreeSet<NodeId>>,
    /// The nodes that `apart` rules out, each with the service that is there.
    excluded: BTreeMap<NodeId, &'a ServiceName>,
    /// The services that follow this one, and so have to fit too.
    pub companions: Vec<Companion<'a>>,
}

/// A service that follows the slot to its node.
pub(crate) struct Companion<'a> {
    service: &'a ServiceRecord,
    /// How many of its instances go with one instance of the slot's service.
    share: u32,
    excluded: BTreeMap<NodeId, &'a ServiceName>,
    prerequisites: KeyedPrerequisites,
}

/// The nodes that run a service, or to which this pass grants it.
pub(crate) fn list_host_nodes(ctx: &PlanContext<'_>, host: &ServiceName) -> BTreeSet<NodeId> {
    let staying = ctx.state.claims_of(host).filter(|(slot, claim)| ctx.is_staying(slot, claim));
    let granted = ctx.grants.range(slot_range(host)).map(|(_, node)| node);
    staying.map(|(_, claim)| &claim.node).chain(granted).cloned().collect()
}

/// The services that run with this one, directly or through others. Each comes after the one that it names.
pub(crate) fn list_companions<'a>(state: &'a State, name: &ServiceName) -> Vec<&'a ServiceRecord> {
    let direct = state
        .referrers_of(name)
        .filter(|other| other.spec.relations().is_with(name) && other.wanted_count() > 0);
    direct.flat_map(|other| std::iter::once(other).chain(list_companions(state, &other.spec.name))).collect()
}

/// Every claim counts, also one that is stopping or unconfirmed, and so does every reservation.
fn list_excluded<'a>(ctx: &PlanContext<'a>, name: &ServiceName) -> BTreeMap<NodeId, &'a ServiceName> {
    let mut excluded = BTreeMap::new();
    for other in ctx.state.list_apart(name) {
        let incoming = ctx.reserved.incoming_of(other).iter().map(|(_, node)| node);
        let nodes = ctx.state.claims_of(other).map(|(_, claim)| &claim.node).chain(incoming);
        excluded.extend(nodes.map(|node| (node.clone(), other)));
    }
    excluded
}

fn check_apart(
    excluded: &BTreeMap<NodeId, &ServiceName>,
    name: &ServiceName,
    node: &NodeId,
) -> Result<(), Refusal> {
    excluded.get(node).map_or(Ok(()), |other| {
        Err(Refusal::Relation(RelationConflict::Apart { service: name.clone(), other: (*other).clone() }))
    })
}

/// The only nodes on which a slot of an exclusive pair may start, while its partner runs or moves.
fn list_partner_nodes(ctx: &PlanContext<'_>, slot: &SlotId) -> Option<BTreeSet<NodeId>> {
    let partner = ctx.state.find_partner_slot(slot)?;
    let claimed = ctx.slot_claims(&partner).iter().map(|claim| &claim.node);
    let mut nodes: BTreeSet<NodeId> = claimed.chain(ctx.grants.get(&partner)).cloned().collect();
    if nodes.is_empty() && !ctx.is_moving(&partner) {
        return None;
    }
    nodes.retain(|node| !ctx.is_moving(&partner) && ctx.state.find_rival_claim(slot, node).is_none());
    Some(nodes)
}

impl<'a> NodeFilter<'a> {
    pub fn new(ctx: &PlanContext<'a>, request: &PlacementRequest<'_>) -> Self {
        let name = &request.slot.service;
        let relations = request.spec.relations();
        let beside_partner = list_partner_nodes(ctx, request.slot);
        if relations.is_empty() && !ctx.state.referrers.contains_key(name) {
            return Self { candidates: beside_partner, ..Self::default() };
        }
        let excluded = list_excluded(ctx, name);
        if relations.every_node {
            let candidates = Some(ctx.state.bound_node(request.slot).cloned().into_iter().collect());
            return Self { candidates, excluded, companions: Vec::new() };
        }
        let companions = list_companions(ctx.state, name).into_iter().map(|service| {
            let spec = &service.spec;
            let is_alone = spec.placement.spread == Spread::Require || spec.needs_exclusive_resource();
            let share = if is_alone { 1 } else { spec.replicas.div_ceil(request.spec.replicas.max(1)) };
            let prerequisites = KeyedPrerequisites::new(&ctx.state.list_follower_prerequisites(service));
            Companion { service, share, excluded: list_excluded(ctx, &spec.name), prerequisites }
        });
        let beside_host = relations.with.as_ref().map(|host| list_host_nodes(ctx, host));
        Self {
            candidates: beside_host.into_iter().chain(beside_partner).reduce(|one, other| &one & &other),
            excluded,
            companions: companions.collect(),
        }
    }

    pub fn check_node(&self, rater: &NodeRater<'_, 'a>, node: &NodeId) -> Result<(), Refusal> {
        let PlacementRequest { slot, spec, .. } = *rater.request;
        if self.candidates.as_ref().is_some_and(|nodes| !nodes.contains(node)) {
            if let Some(partner) = rater.ctx.state.find_partner_slot(slot)
                && list_partner_nodes(rater.ctx, slot).is_some_and(|nodes| !nodes.contains(node))
            {
                return Err(Refusal::Relation(RelationConflict::PartnerInTheWay(partner)));
            }
            return Err(Refusal::Relation(match &spec.relations().with {
                Some(host) => RelationConflict::HostAbsent { service: spec.name.clone(), host: host.clone() },
                None => RelationConflict::BoundElsewhere(slot.clone()),
            }));
        }
        check_apart(&self.excluded, &spec.name, node)?;
        if self.companions.is_empty() {
            return Ok(());
        }
        rater.ctx.node_record(node).map_or(Ok(()), |record| self.check_companions(rater, node, record))
    }

    fn check_companions(
        &self,
        rater: &NodeRater<'_, 'a>,
        node: &NodeId,
        record: &NodeRecord,
    ) -> Result<(), Refusal> {
        let ctx = rater.ctx;
        let own = rater.request;
        let reserved = ctx.reserved.reserved_on(node);
        let mut taken = reserved.resources;
        check_capacity(own, taken, record.facts.capacity)?;
        if !own.capacity_reserved {
            taken = taken.saturating_add(own.spec.resources);
        }
        for Companion { service, share, excluded, prerequisites } in &self.companions {
            let spec = &*service.spec;
            let slot = SlotId { service: spec.name.clone(), ordinal: 0 };
            let request =
                PlacementRequest { ignores_cordon: true, ..PlacementRequest::anywhere(&slot, spec) };
            let present = ctx.state.claims_of(&spec.name).filter(|(_, claim)| claim.node == *node).count();
            for _ in present..*share as usize {
                NodeRater::new(ctx, &request, rater.siblings)
                    .check_eligible(node, record)
                    .and_then(|()| check_apart(excluded, &spec.name, node))
                    .and_then(|()| reserved.find_collision(&slot, spec).map_or(Ok(()), Err))
                    .and_then(|()| prerequisites.check_node(ctx.observed, node))
                    .and_then(|()| check_capacity(&request, taken, record.facts.capacity))
                    .map_err(|why| {
                        Refusal::Relation(RelationConflict::CompanionRefused {
                            companion: spec.name.clone(),
                            service: own.spec.name.clone(),
                            why: why.into(),
                        })
                    })?;
                taken = taken.saturating_add(spec.resources);
            }
        }
        Ok(())
    }

    /// Why the node was chosen, if a relation had a say.
    pub fn explain_choice(&self, request: &PlacementRequest<'_>, node: &NodeId) -> Option<String> {
        let relations = request.spec.relations();
        if relations.every_node {
            Some(format!("{} runs on every node", request.spec.name))
        } else if let Some(host) = &relations.with {
            Some(format!("it runs with {host}"))
        } else if let Some(companion) = self.companions.first() {
            Some(format!("{node} also fits {}, which runs with it", companion.service.spec.name))
        } else {
            self.excluded.values().next().map(|other| format!("it stays apart from {other}"))
        }
    }
}

/// True if the slot is bound to a node that refuses it and has never run it. The other instances do not wait for such a
/// slot. One that has run still counts as missing, or a version that fits nowhere would replace them all.
pub(crate) fn has_never_fitted(ctx: &PlanContext<'_>, slot: &SlotId) -> bool {
    ctx.state.is_bound_and_unused(slot)
        && ctx.service_record(&slot.service).is_some_and(|service| {
            choose_node(ctx, &PlacementRequest::anywhere(slot, &service.spec)).is_err()
        })
}
