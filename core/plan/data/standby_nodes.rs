//! Chooses the nodes that keep standby copies. A choice stays until a clearly better node exists, because each change
//! costs a whole copy.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use quorate_model::ids::{NodeId, SlotId};
use quorate_model::spec::ServiceSpec;
use quorate_model::standby::StandbyCopy;
use quorate_state::command::{Command, DataChange};
use quorate_state::{DataHome, slot_range};

use crate::context::PlanContext;
use crate::data::copy_numbers::{has_new_finding, has_uncompared_copy};
use crate::data::data_placement::{check_fits, is_briefly_away};
use crate::data::joint_standbys::{find_chooser, find_root};
use crate::placement::node_choice::{
    NodeRater, PlacementChoice, PlacementRequest, choose_node, sum_affinity,
};
use crate::placement::siblings::{SiblingInstances, zone_of};
use crate::relations::node_filter::NodeFilter;
use crate::releases::supply_reports::find_process_lack;

/// How many slots each node is a standby for.
type StandbyCounts<'a> = BTreeMap<&'a NodeId, usize>;

/// Ranks the nodes that could keep a copy. The first field that differs decides, and the greater value wins.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct StandbyScore<'a> {
    /// The node has not recently failed to store this copy.
    can_store: bool,
    /// The instance could fail over to the node now.
    can_take_over: bool,
    /// The node does not share a zone with the newest data.
    is_in_other_zone: bool,
    has_recent_copy: bool,
    /// The node's disk is not full.
    has_room: bool,
    is_assigned: bool,
    affinity: i32,
    other_copies: Reverse<usize>,
    id: Reverse<&'a NodeId>,
}

impl<'a> PlanContext<'a> {
    /// The standby copy of the slot that a node has reported.
    pub fn standby_copy(&self, node: &NodeId, slot: &SlotId) -> Option<&'a StandbyCopy> {
        self.data_report(node)?.find_standby(slot)?.copy.as_ref()
    }
}

/// Gives each slot with data as many standbys as its service asks for.
pub(crate) fn assign_standbys(ctx: &mut PlanContext<'_>) {
    let state = ctx.state;
    let mut counts = StandbyCounts::new();
    for node in state.standbys.values().flat_map(|standbys| &standbys.nodes) {
        *counts.entry(node).or_default() += 1;
    }
    for (slot, data) in state.data.iter().filter(|(_, data)| data.pending.is_none() && data.choice.is_none())
    {
        let assigned = state.standby_nodes(slot);
        let Some((home, service)) = data.home.as_ref().zip(ctx.service_record(&slot.service)) else {
            continue;
        };
        if assigned.is_empty() && service.spec.state.standby.is_none() {
            continue;
        }
        let is_unsettled = ctx.check_usable(&home.node).is_err()
            || state.find_reverted_home(slot).is_some()
            || has_uncompared_copy(ctx, slot)
            || service.deleting
            || ctx.has_used_token(slot)
            || ctx.is_moving(slot)
            || assigned.iter().any(|node| is_awaited(ctx, node));
        if is_unsettled {
            continue;
        }
        let nodes = choose_standbys(ctx, slot, &service.spec, home, &counts);
        if !nodes.iter().copied().eq(assigned) && !has_new_finding(ctx, slot) {
            for node in nodes.iter().filter(|node| !assigned.contains(node)) {
                *counts.entry(*node).or_default() += 1;
                ctx.room.book_standby(slot, node);
            }
            let change = DataChange::AssignStandbys(nodes.into_iter().cloned().collect());
            ctx.push_command(Command::ChangeData(slot.clone(), change));
        }
    }
}

/// True if the node will soon either report its copies or be lost.
pub(crate) fn is_awaited(ctx: &PlanContext<'_>, node: &NodeId) -> bool {
    is_briefly_away(ctx, node) || (!ctx.is_lost(node) && ctx.data_report(node).is_none())
}

fn choose_standbys<'a>(
    ctx: &PlanContext<'a>,
    slot: &SlotId,
    spec: &'a ServiceSpec,
    home: &DataHome,
    counts: &StandbyCounts<'_>,
) -> Vec<&'a NodeId> {
    let wanted = spec.state.standby.as_ref().map_or(0, |policy| policy.copies as usize);
    let assigned = ctx.state.standby_nodes(slot);
    let mut scores = rate_nodes(ctx, slot, spec, home, counts, assigned.iter());
    let is_ideal = |score: &StandbyScore<'_>| {
        score.can_store && score.can_take_over && score.is_in_other_zone && score.has_recent_copy
    };
    if scores.len() < wanted || !scores.iter().all(is_ideal) {
        scores = rate_nodes(ctx, slot, spec, home, counts, ctx.state.nodes.keys());
    }
    scores.sort_by(|one, other| other.cmp(one));
    scores.truncate(wanted);
    let mut nodes: Vec<&NodeId> = scores.iter().map(|score| score.id.0).collect();
    // Until the chosen nodes all have a recent copy, the former ones keep theirs.
    if scores.iter().filter(|score| score.has_recent_copy).count() < wanted {
        let may_have_copy = |node: &&NodeId| {
            ctx.node_record(node)
                .is_some_and(|record| record.is_lost() || ctx.standby_copy(node, slot).is_some())
        };
        nodes.extend(assigned.iter().filter(|node| **node != home.node).filter(may_have_copy));
    }
    nodes.sort();
    nodes.dedup();
    nodes
}

/// Scores those of the nodes that meet the service's constraints and have the room.
fn rate_nodes<'a>(
    ctx: &PlanContext<'a>,
    slot: &SlotId,
    spec: &'a ServiceSpec,
    home: &DataHome,
    counts: &StandbyCounts<'_>,
    nodes: impl Iterator<Item = &'a NodeId>,
) -> Vec<StandbyScore<'a>> {
    let request = PlacementRequest {
        excluded_node: Some(&home.node),
        ignores_cordon: true,
        ..PlacementRequest::anywhere(slot, spec)
    };
    let siblings = SiblingInstances::new(ctx, &slot.service);
    let rater = NodeRater::new(ctx, &request, &siblings);
    let filter = NodeFilter::new(ctx, &request);
    let root = find_root(ctx.state, &slot.service).filter(|root| root.spec.name != slot.service);
    let chooser = root.and_then(|root| find_chooser(ctx.state, root)).filter(|name| **name != slot.service);
    let home_zone = ctx.node_record(&home.node).and_then(zone_of);
    let limit = spec.state.standby.as_ref().map(|policy| policy.overdue_after()).unwrap_or_default();
    let is_recent = |copy: &StandbyCopy| {
        copy.generation == home.generation && copy.lag.span().is_some_and(|lag| lag <= limit)
    };
    let rate = |node: &'a NodeId| {
        let record = ctx.node_record(node).filter(|record| !record.facts.is_cell())?;
        rater.check_eligible(node, record).ok()?;
        // A companion can only fail over to where its root does.
        let fits = match (chooser, root) {
            (Some(chooser), _) => {
                ctx.state.standbys.range(slot_range(chooser)).any(|(_, its)| its.nodes.contains(node))
            }
            (None, Some(root)) => {
                check_fits(ctx, &SlotId { service: root.spec.name.clone(), ordinal: 0 }, root, node).is_ok()
            }
            (None, None) => rater.judge_node(node, record, &filter).is_ok(),
        };
        let is_assigned = ctx.state.standby_nodes(slot).contains(node);
        // The copy of an assigned node is part of its used space. That node reports a failure if the rest does not fit.
        if !is_assigned && ctx.room.check_standby(slot, node).is_err() {
            return None;
        }
        Some(StandbyScore {
            can_store: !ctx.room.has_failed_as_standby(slot, node),
            can_take_over: fits
                && find_process_lack(ctx.observed, spec, node).is_none()
                && !record.cordoned
                && !record.leaving,
            is_in_other_zone: home_zone.is_none() || zone_of(record) != home_zone,
            has_recent_copy: is_assigned && ctx.standby_copy(node, slot).is_some_and(is_recent),
            has_room: ctx.observed.disks.get(node).is_none_or(|trouble| !trouble.prevents_state()),
            is_assigned,
            affinity: sum_affinity(spec, node, record),
            other_copies: Reverse(counts.get(node).copied().unwrap_or(0)),
            id: Reverse(node),
        })
    };
    nodes.filter_map(rate).collect()
}

/// A standby node as the target of a move that may go anywhere, because only the latest changes have to be sent there.
pub(crate) fn choose_standby_target(
    ctx: &PlanContext<'_>,
    request: &PlacementRequest<'_>,
) -> Option<PlacementChoice> {
    let standbys = ctx.state.standby_nodes(request.slot).iter().filter(|_| request.required_node.is_none());
    standbys
        .filter(|node| {
            ctx.standby_copy(node, request.slot).is_some()
                && !ctx.list_failed_nodes(request.slot).contains(node)
        })
        .filter(|node| !ctx.room.count_failed_moves(request.slot).contains_key(node))
        .find_map(|node| choose_node(ctx, &PlacementRequest { required_node: Some(node), ..*request }).ok())
}
