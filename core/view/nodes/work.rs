//! Describes operators' work for the headline: running operations with their blockers, and cordoned nodes with who
//! cordoned them and when.

use quorate_model::ids::{NodeId, ServiceName, SlotId};
use quorate_state::OperationKind;
use quorate_state::event::Event;
use quorate_state::plan_report::WaitCause;

use crate::context::ViewContext;
use crate::model::cluster::{ClusterView, NodeView, OperationKindView, OperationView};
use crate::nodes::operations::describe_copy;
use crate::services::gaps;
use crate::trouble::problem::{Problem, ProblemSubject};
use crate::trouble::problems::describe_stuck_operation;
use crate::wording::phrases::{MAX_NAMED, format_ago, format_count, join_with_and, operator_name};

fn list_running(view: &ClusterView) -> impl Iterator<Item = &OperationView> {
    let all = view.operations.values().map(AsRef::as_ref);
    all.filter(|it: &&OperationView| {
        it.result.is_none() && it.parent.is_none() && !view.is_clone_operation(it)
    })
}

pub(crate) fn list_stuck_operations(ctx: &ViewContext<'_>, view: &ClusterView) -> Vec<Problem> {
    let stuck = list_running(view).filter_map(|operation| {
        let obstacle = explain_obstacle(ctx, operation)?;
        Some(describe_stuck_operation(
            operation.id,
            format!("{}; {obstacle}", describe_operation(ctx, operation)),
        ))
    });
    stuck.collect()
}

/// Describes each running top-level operation that is not stuck in a sentence.
pub(crate) fn describe_operations(
    ctx: &ViewContext<'_>,
    view: &ClusterView,
    stuck: &[&Problem],
) -> Vec<String> {
    let mut running = list_running(view).filter(|operation| {
        !view.awaits_release_turn(operation)
            && stuck.iter().all(|problem| problem.subject != ProblemSubject::Operation(operation.id))
    });
    // A release stands for the rollouts that wait for their turn in it.
    let releases =
        view.list_production_releases().filter(|it| it.failure.is_none() && !it.waiting.is_empty());
    let mut sentences: Vec<String> = releases.take(MAX_NAMED).map(|release| release.describe()).collect();
    sentences.extend(running.by_ref().take(MAX_NAMED).map(|operation| describe_operation(ctx, operation)));
    let more = running.count();
    if more > 0 {
        sentences
            .push(format!("{} in progress", format_count(more, "more operation is", "more operations are")));
    }
    sentences
}

fn describe_operation(ctx: &ViewContext<'_>, operation: &OperationView) -> String {
    let OperationView { target, done, total, .. } = operation;
    let progress =
        |verb: &str| format!("{done} of {} {verb}", format_count(*total as usize, "instance", "instances"));
    match operation.kind {
        OperationKindView::Drain => format!("{target} is being drained: {}", progress("moved")),
        OperationKindView::Rollout => {
            let rollout = target.parse::<ServiceName>().ok().and_then(|name| ctx.state.rollouts.get(&name));
            let direction = if rollout.is_some_and(|it| it.rollback.is_some()) { "back" } else { "out" };
            format!("{target} is being rolled {direction}: {}", progress("replaced"))
        }
        OperationKindView::Fence => format!("{target} is being fenced"),
        OperationKindView::Other => format!("an operation on {target} is in progress"),
        OperationKindView::Migration => {
            let moves = target.parse().ok().and_then(|slot: SlotId| gaps::describe_move(ctx, &slot));
            let copy = describe_copy(ctx, operation.id).map(|copy| format!(" ({copy})")).unwrap_or_default();
            moves.unwrap_or_else(|| format!("{target} moves")) + &copy
        }
    }
}

/// Explains why an operation cannot finish without an operator's intervention.
fn explain_obstacle(ctx: &ViewContext<'_>, operation: &OperationView) -> Option<String> {
    let slots: Vec<&SlotId> = match &ctx.state.operations.get(&operation.id)?.kind {
        OperationKind::Drain(drain) => ctx.state.claims_on_node(&drain.node).map(|(slot, _)| slot).collect(),
        OperationKind::Migration(migration) => vec![&migration.slot],
        // A stuck rollout is reported by its service's row, and a stuck fence operation by its node's row.
        OperationKind::Rollout(_) | OperationKind::Fence(_) => Vec::new(),
    };
    slots.into_iter().find_map(|slot| explain_held_slot(ctx, slot))
}

/// Explains why an instance cannot leave its node without an operator's intervention.
fn explain_held_slot(ctx: &ViewContext<'_>, slot: &SlotId) -> Option<String> {
    ctx.current_slot_waits(slot).into_iter().find_map(|waiting| match waiting.cause {
        WaitCause::NoNodeFits { .. } => Some(format!("{slot} fits on no other node")),
        WaitCause::Operator(reason) => Some(reason.to_string()),
        _ => None,
    })
}

/// Describes the running drain of a node, and what blocks it.
pub(crate) fn describe_running_drain(ctx: &ViewContext<'_>, node: &NodeId) -> Option<String> {
    let (id, _) = ctx.state.operations.iter().find(|(_, operation)| {
        operation.ended.is_none()
            && matches!(&operation.kind, OperationKind::Drain(drain) if drain.node == *node)
    })?;
    let slots: Vec<&SlotId> = ctx.state.claims_on_node(node).map(|(slot, _)| slot).collect();
    let left = format_count(
        crate::nodes::drains::list_remaining(ctx, node).len(),
        "instance is still there",
        "instances are still there",
    );
    let held = slots.into_iter().filter_map(|slot| explain_held_slot(ctx, slot)).take(MAX_NAMED);
    Some(held.fold(format!("operation {id} drains it: {left}"), |sentence, why| format!("{sentence}; {why}")))
}

/// Describes the nodes that are drained or cordoned. A node that is still draining is reported as an operation.
pub(crate) fn describe_cordoned_nodes(ctx: &ViewContext<'_>, view: &ClusterView) -> Option<String> {
    let drains = |node: &NodeView| {
        view.operations.values().any(|operation| {
            operation.kind == OperationKindView::Drain
                && operation.result.is_none()
                && operation.target == node.name.as_str()
        })
    };
    let closed = |node: &&NodeView| {
        let record = ctx.state.nodes.get(&node.name);
        record.is_some_and(|record| record.cordoned && !record.is_lost()) && !drains(node)
    };
    let nodes: Vec<&NodeView> =
        view.nodes.values().map(AsRef::as_ref).filter(|node| !node.schedulable).filter(closed).collect();
    if nodes.len() > MAX_NAMED {
        let names = nodes.iter().take(MAX_NAMED).map(|node| node.name.to_string());
        let more = format!("{} more", nodes.len() - MAX_NAMED);
        return Some(format!("{} nodes are cordoned: {}", nodes.len(), join_with_and(names.chain([more]))));
    }
    let descriptions = nodes.into_iter().map(|node| {
        let word = if node.drained { "drained" } else { "cordoned" };
        let notes: String = node.drain_notes.iter().map(|note| format!(", {note}")).collect();
        format!("{} is {word}{}{notes}", node.name, describe_cordoning(ctx, &node.name))
    });
    let descriptions: Vec<String> = descriptions.collect();
    (!descriptions.is_empty()).then(|| join_with_and(descriptions))
}

/// Says who cordoned a node and how long ago, if State still retains the event.
fn describe_cordoning(ctx: &ViewContext<'_>, node: &NodeId) -> String {
    let begun = ctx.state.events.iter().rev().find(
        |record| matches!(&record.event, Event::NodeCordoned { node: cordoned, on: true } if cordoned == node),
    );
    let Some(begun) = begun else { return String::new() };
    let ago = format_ago(ctx.wall_age(begun.at));
    match &begun.by {
        Some(by) => format!(" ({}, {ago})", operator_name(by)),
        None => format!(" ({ago})"),
    }
}
