//! The work that operators have under way, for the headline: operations, with what blocks them, and nodes on which
//! nothing new is placed, with who cordoned them and when.

use super::gaps;
use super::model::{ClusterView, NodeView, OperationKindView, OperationView};
use crate::event::{Event, Severity};
use crate::ids::{NodeId, SlotId};
use crate::plan_report::WaitCause;
use crate::state::OperationKind;
use crate::view::context::ViewContext;
use crate::view::messages::{format_ago, format_count, join_with_and};

/// Of each kind so many are named.
const MAX_NAMED: usize = 3;

/// Each operation that is no part of another, in a sentence: a warning if it cannot end as things are.
pub(super) fn describe_operations(sight: &ViewContext<'_>, view: &ClusterView) -> Vec<(Severity, String)> {
    let running = || {
        let all = view.operations.values();
        all.filter(|operation| operation.result.is_none() && operation.parent.is_none())
    };
    let mut told: Vec<(Severity, String)> = running()
        .take(MAX_NAMED)
        .map(|operation| match explain_obstacle(sight, operation) {
            Some(obstacle) => {
                (Severity::Warning, format!("{}; {obstacle}", describe_operation(sight, operation)))
            }
            None => (Severity::Notice, describe_operation(sight, operation)),
        })
        .collect();
    let more = running().count().saturating_sub(MAX_NAMED);
    if more > 0 {
        told.push((
            Severity::Notice,
            format!("{} under way", format_count(more, "more operation is", "more operations are")),
        ));
    }
    told
}

fn describe_operation(sight: &ViewContext<'_>, operation: &OperationView) -> String {
    let OperationView { target, done, total, .. } = operation;
    let progress =
        |verb: &str| format!("{done} of {} {verb}", format_count(*total as usize, "instance", "instances"));
    match operation.kind {
        OperationKindView::Drain => format!("{target} is being drained: {}", progress("moved")),
        OperationKindView::Rollout => format!("{target} is being rolled out: {}", progress("replaced")),
        OperationKindView::Fence => format!("{target} is being fenced"),
        OperationKindView::Migration => {
            let moves = target.parse().ok().and_then(|slot: SlotId| gaps::describe_move(sight, &slot));
            moves.unwrap_or_else(|| format!("{target} moves"))
        }
    }
}

/// What keeps an operation from ending until somebody changes something.
fn explain_obstacle(sight: &ViewContext<'_>, operation: &OperationView) -> Option<String> {
    let slots: Vec<&SlotId> = match &sight.state.operations.get(&operation.id)?.kind {
        OperationKind::Drain(drain) => {
            sight.state.claims_on_node(&drain.node).map(|(slot, _)| slot).collect()
        }
        OperationKind::Migration(migration) => vec![&migration.slot],
        // What a rollout cannot place its service tells of, and a fencing its node.
        OperationKind::Rollout(_) | OperationKind::Fence(_) => Vec::new(),
    };
    slots.into_iter().find_map(|slot| explain_held_slot(sight, slot))
}

/// Why an instance cannot leave its node until somebody changes something.
fn explain_held_slot(sight: &ViewContext<'_>, slot: &SlotId) -> Option<String> {
    sight.current_slot_waits(slot).into_iter().find_map(|waiting| match waiting.cause {
        WaitCause::NoNodeFits { .. } => Some(format!("{slot} fits on no other node")),
        WaitCause::Operator { detail } => Some(detail),
        _ => None,
    })
}

/// The drain of a node that is under way, with what holds it up.
pub(super) fn describe_running_drain(sight: &ViewContext<'_>, node: &NodeId) -> Option<String> {
    let (id, _) = sight.state.operations.iter().find(|(_, operation)| {
        operation.ended.is_none()
            && matches!(&operation.kind, OperationKind::Drain(drain) if drain.node == *node)
    })?;
    let slots: Vec<&SlotId> = sight.state.claims_on_node(node).map(|(slot, _)| slot).collect();
    let left = format_count(
        super::drains::count_remaining(sight, node),
        "instance is still there",
        "instances are still there",
    );
    let held = slots.into_iter().filter_map(|slot| explain_held_slot(sight, slot)).take(MAX_NAMED);
    Some(held.fold(format!("operation {id} drains it: {left}"), |told, why| format!("{told}; {why}")))
}

/// Nodes that take nothing new, each as drained or cordoned. What is being drained is told as an operation.
pub(super) fn describe_cordoned_nodes(sight: &ViewContext<'_>, view: &ClusterView) -> Option<String> {
    let drains = |node: &NodeView| {
        view.operations.values().any(|operation| {
            operation.kind == OperationKindView::Drain
                && operation.result.is_none()
                && operation.target == node.name.as_str()
        })
    };
    let closed = |node: &&NodeView| {
        let record = sight.state.nodes.get(&node.name);
        record.is_some_and(|record| record.cordoned && !record.is_lost()) && !drains(node)
    };
    let nodes: Vec<&NodeView> =
        view.nodes.values().map(AsRef::as_ref).filter(|node| !node.schedulable).filter(closed).collect();
    if nodes.len() > MAX_NAMED {
        let names = nodes.iter().take(MAX_NAMED).map(|node| node.name.to_string());
        let more = format!("{} more", nodes.len() - MAX_NAMED);
        return Some(format!("{} nodes are cordoned: {}", nodes.len(), join_with_and(names.chain([more]))));
    }
    let told = nodes.into_iter().map(|node| {
        let word = if node.drained { "drained" } else { "cordoned" };
        let notes: String = node.drain_notes.iter().map(|note| format!(", {note}")).collect();
        format!("{} is {word}{}{notes}", node.name, describe_cordoning(sight, &node.name))
    });
    let told: Vec<String> = told.collect();
    (!told.is_empty()).then(|| join_with_and(told))
}

/// Who cordoned a node, and how long ago, as far as the events remember.
fn describe_cordoning(sight: &ViewContext<'_>, node: &NodeId) -> String {
    let begun = sight.state.events.iter().rev().find(
        |record| matches!(&record.event, Event::NodeCordoned { node: cordoned, on: true } if cordoned == node),
    );
    let Some(begun) = begun else { return String::new() };
    let ago = format_ago(sight.wall_age(begun.at));
    match &begun.by {
        Some(by) => format!(" ({}, {ago})", super::operator_name(by)),
        None => format!(" ({ago})"),
    }
}
