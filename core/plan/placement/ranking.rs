//! Finds the best node for a slot without rating every node again. Services with the same needs share a ranking, in
//! which only the nodes that have since received an instance are rated again. The rules are those of `placement`.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use quorate_model::ids::{NodeId, ServiceName, SlotId};
use quorate_model::spec::ServiceSpec;
use quorate_state::NodeRecord;

use crate::context::PlanContext;
use crate::placement::node_choice::{NodeRater, PlacementRequest, Score, find_cell_obstacle};
use crate::placement::siblings::{SiblingInstances, zone_of};
use crate::relations::node_filter::NodeFilter;
use crate::releases::supply_reports::KeyedPrerequisites;

/// The maximum number of rankings kept in one pass. A service that shares no ranking costs one scan of all nodes.
const MAX_RANKINGS: usize = 16;

/// The rankings of one pass, with the most recently used last.
#[derive(Default)]
pub(crate) struct NodeRankings<'a> {
    /// The instances of the service that was placed last.
    siblings: Option<SiblingInstances<'a>>,
    rankings: Vec<NodeRanking<'a>>,
}

/// The nodes, ranked for a slot that has never run anywhere.
struct NodeRanking<'a> {
    /// The spec that the ranking was built for.
    spec: &'a ServiceSpec,
    prerequisites: KeyedPrerequisites,
    /// The eligible nodes, with a score for each one on which the slot fits.
    eligible: BTreeMap<&'a NodeId, (&'a NodeRecord, Option<Score<'a>>)>,
    /// Scores by zone. `instances_in_zone` is the same for all nodes of a zone, so these scores leave it at zero.
    by_zone: BTreeMap<Option<&'a str>, BTreeSet<Score<'a>>>,
    /// The service whose instances the scores count. `occupied` lists the nodes with such instances.
    service: ServiceName,
    occupied: BTreeSet<&'a NodeId>,
    /// How many of the pass's reservations the scores count.
    reservations: usize,
}

/// True if both specs rank the nodes the same way, apart from their prerequisites and where their own instances run.
fn has_same_needs(one: &ServiceSpec, other: &ServiceSpec) -> bool {
    one.resources == other.resources
        && one.placement == other.placement
        && one.addresses == other.addresses
        && one.assets.artifact == other.assets.artifact
        && one.needs_catalogue() == other.needs_catalogue()
        && find_cell_obstacle(one) == find_cell_obstacle(other)
        && one.workload.executor_kind() == other.workload.executor_kind()
        && one.required_plugins().eq(other.required_plugins())
        && one.origin.restricted == other.origin.restricted
        && (!one.origin.restricted || one.host_needs() == other.host_needs())
        && (one.name == other.name || !(one.needs_exclusive_resource() || other.needs_exclusive_resource()))
}

impl<'a> NodeRankings<'a> {
    /// The best score and the number of fitting nodes, for a request without conditions. `spec` is the request's spec.
    pub fn find_best(
        &mut self,
        ctx: &PlanContext<'a>,
        request: &PlacementRequest<'_>,
        spec: &'a ServiceSpec,
        filter: &NodeFilter<'a>,
    ) -> Option<(Score<'a>, usize)> {
        let service = &request.slot.service;
        self.siblings.take_if(|siblings| siblings.service != *service);
        let siblings = self.siblings.get_or_insert_with(|| SiblingInstances::new(ctx, service));
        siblings.catch_up(ctx);
        if let Some(candidates) = &filter.candidates {
            let rater = NodeRater::new(ctx, request, siblings);
            let records = candidates.iter().filter_map(|node| ctx.node_record(node));
            let best =
                records.filter_map(|record| rater.judge_node(&record.facts.node, record, filter).ok()).max();
            return best.map(|score| (score, candidates.len()));
        }

        let new_slot = SlotId { service: service.clone(), ordinal: u32::MAX };
        let new_request = PlacementRequest::anywhere(&new_slot, spec);
        let rater = NodeRater::new(ctx, &new_request, siblings);
        let is_shared = |ranking: &NodeRanking<'a>| {
            has_same_needs(ranking.spec, spec) && ranking.prerequisites == *rater.prerequisites()
        };
        let mut ranking = match self.rankings.iter().rposition(is_shared) {
            Some(at) => self.rankings.remove(at),
            None => NodeRanking::new(&rater, spec),
        };
        ranking.catch_up(&rater);
        let best = ranking.find_best(&NodeRater::new(ctx, request, siblings), filter);
        if self.rankings.len() == MAX_RANKINGS {
            self.rankings.remove(0);
        }
        self.rankings.push(ranking);
        best
    }
}

impl<'a> NodeRanking<'a> {
    fn new(rater: &NodeRater<'_, 'a>, spec: &'a ServiceSpec) -> Self {
        let nodes = &rater.ctx.state.nodes;
        let eligible = nodes.iter().filter(|(node, record)| rater.check_eligible(node, record).is_ok());
        let mut ranking = Self {
            spec,
            prerequisites: rater.prerequisites().clone(),
            eligible: eligible.map(|(node, record)| (node, (record, None))).collect(),
            by_zone: BTreeMap::new(),
            service: rater.siblings.service.clone(),
            occupied: BTreeSet::new(),
            reservations: rater.ctx.reserved.history.len(),
        };
        nodes.keys().for_each(|node| ranking.rate_again(rater, node));
        ranking
    }

    /// Rates again the nodes that have received an instance since, or whose score counts another service's instances.
    fn catch_up(&mut self, rater: &NodeRater<'_, 'a>) {
        let history = &rater.ctx.reserved.history;
        let mut outdated: Vec<&NodeId> = history[self.reservations..].iter().collect();
        self.reservations = history.len();
        if self.service != rater.siblings.service {
            self.service = rater.siblings.service.clone();
            outdated.extend(std::mem::take(&mut self.occupied));
            outdated.extend(rater.siblings.occupied_nodes());
        }
        outdated.sort_unstable();
        outdated.dedup();
        outdated.into_iter().for_each(|node| self.rate_again(rater, node));
    }

    fn rate_again(&mut self, rater: &NodeRater<'_, 'a>, node: &NodeId) {
        let Some((&node, (record, score))) = self.eligible.range_mut::<NodeId, _>(node..=node).next() else {
            return;
        };
        let ranked = self.by_zone.entry(zone_of(record)).or_default();
        if let Some(old) = score {
            ranked.remove(old);
        }
        *score =
            rater.rate_node(node, record).ok().map(|score| Score { instances_in_zone: Reverse(0), ..score });
        ranked.extend(*score);
        if rater.siblings.find_other_on(node, rater.request.slot.ordinal).is_some() {
            self.occupied.insert(node);
        }
    }

    /// The best node is either the top node of a zone, or a node that this slot is on, last ran on, or avoids.
    fn find_best(&self, rater: &NodeRater<'_, 'a>, filter: &NodeFilter<'a>) -> Option<(Score<'a>, usize)> {
        let known = rater.nodes_known_to_slot();
        let is_allowed = |score: &Score<'a>| filter.check_node(rater, score.id.0).is_ok();
        let firsts = self.by_zone.iter().filter_map(|(zone, ranked)| {
            let first = ranked.iter().rev().find(|score| !known.contains(score.id.0) && is_allowed(score))?;
            let in_zone = rater.siblings.count_others_in(*zone, rater.request.slot.ordinal);
            Some(Score { instances_in_zone: Reverse(in_zone), ..*first })
        });
        let mut best = firsts.max();
        let mut fitting: usize = self.by_zone.values().map(BTreeSet::len).sum();
        for (node, (record, ranked)) in known.iter().filter_map(|node| self.eligible.get_key_value(*node)) {
            let score = rater.rate_node(node, record).ok();
            fitting = fitting + usize::from(score.is_some()) - usize::from(ranked.is_some());
            best = best.max(score.filter(is_allowed));
        }
        best.map(|score| (score, fitting))
    }
}
