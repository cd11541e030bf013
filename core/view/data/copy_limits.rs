//! Says what would keep the data of an instance from being copied: entries that cannot move, and nodes without room.
//! The sentences have no sizes, which change constantly and would fill the recorded history. A dry run gives them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_model::ids::{NodeId, SlotId};
use quorate_model::observation::NodeData;
use quorate_model::room::DiskAmount;
use quorate_model::sorted::join_sorted;
use quorate_model::survey::CopyReport;

use crate::context::ViewContext;
use crate::model::data::{CopyLimitsView, DataView, ObstacleView};
use crate::wording::phrases::join_some;

type StoredByNode = BTreeMap<NodeId, Arc<NodeData>>;

fn find_copy_report(stored: &NodeData) -> Option<&CopyReport> {
    stored.state_folders.as_ref()?.copying.as_ref()
}

pub(crate) fn build_copy_limits(ctx: &ViewContext<'_>, slot: &SlotId) -> CopyLimitsView {
    find_copy_limits(ctx, slot).unwrap_or_default()
}

fn find_copy_limits(ctx: &ViewContext<'_>, slot: &SlotId) -> Option<CopyLimitsView> {
    let state = ctx.state;
    let reports = &ctx.input.observed.deleted_data;
    let spec = &state.services.get(&slot.service)?.spec;
    if spec.is_on_every_node() {
        return None;
    }
    let home = state.find_data_node(slot)?;
    let survey = find_copy_report(reports.get(home)?)?.find_survey(slot)?;
    let obstacles = survey.obstacles.listed.iter();
    let mut limits = CopyLimitsView {
        obstacles: obstacles
            .map(|obstacle| ObstacleView { path: obstacle.path.clone(), problem: obstacle.to_string() })
            .collect(),
        more_obstacles: survey.obstacles.unlisted,
        ..CopyLimitsView::default()
    };
    let is_candidate = |node: &NodeId| {
        state.nodes.get(node).is_some_and(|record| {
            let mut constraints = spec.placement.constraints.iter();
            !record.witness
                && !record.is_lost()
                && constraints.all(|rule| rule.is_met(node.as_str(), &record.facts.labels))
        })
    };
    for (node, stored) in reports {
        // A standby already holds what a move to it needs, and its own row says when it runs out of room.
        if node == home || state.standby_nodes(slot).contains(node) {
            continue;
        }
        let Some(report) = find_copy_report(stored) else { continue };
        let shared = state.estimate_shared(survey, node, stored.state_folders.as_ref());
        if report.move_room.check(survey.size.minus(shared), DiskAmount::default()).is_err()
            && is_candidate(node)
        {
            limits.no_room_for_move.push(node.clone());
        }
        if spec.state.standby.is_some()
            && report
                .standby_room
                .check(survey.size.for_standby().minus(shared), DiskAmount::default())
                .is_err()
            && is_candidate(node)
        {
            limits.no_room_for_standby.push(node.clone());
        }
    }
    Some(limits)
}

/// The slots whose limits may differ, after the reports have changed and the records of `changed_nodes` have.
pub(crate) fn list_outdated_limits(
    before: &StoredByNode,
    now: &StoredByNode,
    changed_nodes: &BTreeSet<&NodeId>,
) -> Vec<SlotId> {
    let mut outdated = Vec::new();
    let mut changed_reports = Vec::new();
    for (node, old, new) in join_sorted(before, now) {
        let is_same = old.zip(new).is_some_and(|(old, new)| Arc::ptr_eq(old, new));
        if is_same && !changed_nodes.contains(node) {
            continue;
        }
        let [old, new] = [old, new].map(|stored| find_copy_report(stored?));
        let [old_surveys, new_surveys] = [old, new].map(|report| report.map(|report| &report.surveys));
        if !is_same && old_surveys != new_surveys {
            let surveys = old_surveys.into_iter().chain(new_surveys).flatten();
            outdated.extend(surveys.map(|survey| survey.slot.clone()));
        }
        changed_reports.extend(old.into_iter().chain(new));
    }
    if changed_reports.is_empty() {
        return outdated;
    }
    // Most nodes have room for every folder, so only the tightest of the changed ones decides which rows to build again.
    let rooms = changed_reports.iter().flat_map(|report| [&report.move_room, &report.standby_room]);
    let least = rooms.map(|room| room.most()).fold(DiskAmount::UNLIMITED, DiskAmount::least);
    let surveys =
        now.values().filter_map(|stored| find_copy_report(stored)).flat_map(|report| &report.surveys);
    let tight = surveys.filter(|survey| {
        least == DiskAmount::default() || survey.size.for_standby().check_fits(least).is_err()
    });
    outdated.extend(tight.map(|survey| survey.slot.clone()));
    outdated
}

/// The reasons that `why` gives.
pub(crate) fn describe_copy_limits(data: &DataView) -> Vec<String> {
    let DataView { instance, copy_limits: limits, .. } = data;
    let obstacles = limits.obstacles.iter();
    let mut lines: Vec<String> = obstacles
        .map(|obstacle| format!("the data of {instance} cannot move: {}", obstacle.problem))
        .collect();
    if limits.more_obstacles > 0 {
        lines.push(format!("other entries that cannot move from that folder: {}", limits.more_obstacles));
    }
    lines.extend(
        name_nodes(&limits.no_room_for_move)
            .map(|nodes| format!("{nodes} no room for the data of {instance}")),
    );
    // The alert about a missing standby has said it already.
    if data.standby_trouble.is_none() || !data.standbys.is_empty() {
        lines.extend(describe_standby_shortage(limits, instance));
    }
    lines
}

pub(crate) fn describe_standby_shortage(limits: &CopyLimitsView, instance: &str) -> Option<String> {
    let nodes = name_nodes(&limits.no_room_for_standby)?;
    Some(format!("{nodes} no room for a standby copy of {instance}"))
}

/// The subject and the verb of a sentence, such as `n2 and n3 have`.
fn name_nodes(nodes: &[NodeId]) -> Option<String> {
    let verb = if nodes.len() == 1 { "has" } else { "have" };
    (!nodes.is_empty()).then(|| format!("{} {verb}", join_some(nodes)))
}
