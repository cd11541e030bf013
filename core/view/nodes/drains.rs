//! The progress of a drain: which instances have left the node, which remain, and which are stopped until the node is
//! uncordoned.

use std::collections::BTreeSet;

use quorate_model::evidence::Evidence;
use quorate_model::ids::{NodeId, OperationId, SlotId};
use quorate_state::{DrainRecord, MigrationRecord, Operation, OperationKind, OperationResult, State, limits};

use crate::context::ViewContext;
use crate::nodes::shutdowns::find_shutdown;
use crate::wording::phrases::{MAX_NAMED, format_count, join_with_and};

fn list_migrations(state: &State) -> impl Iterator<Item = (&MigrationRecord, Option<&OperationResult>)> {
    state.operations.values().filter_map(|operation| match &operation.kind {
        OperationKind::Migration(migration) => {
            Some((migration, operation.ended.as_ref().map(|end| &end.result)))
        }
        OperationKind::Drain(_) | OperationKind::Rollout(_) | OperationKind::Fence(_) => None,
    })
}

fn list_moving_from<'a>(state: &'a State, node: &NodeId) -> impl Iterator<Item = &'a SlotId> {
    let moving = list_migrations(state).filter(move |(it, result)| result.is_none() && it.source == *node);
    moving.map(|(migration, _)| &migration.slot)
}

fn find_last_drain<'a>(state: &'a State, node: &NodeId) -> Option<&'a Operation> {
    state
        .operations
        .values()
        .rev()
        .find(|it| matches!(&it.kind, OperationKind::Drain(drain) if drain.node == *node))
}

/// Returns the drain that has emptied a node, if the node is still cordoned and another drain would have nothing to do.
pub fn find_finished_drain(state: &State, node: &NodeId) -> Option<OperationId> {
    let mut newest_first = state.operations.iter().rev();
    let (id, last) = newest_first
        .find(|(_, it)| matches!(&it.kind, OperationKind::Drain(drain) if drain.node == *node))?;
    let is_finished = last.ended.as_ref().is_some_and(|end| end.result == OperationResult::Done)
        && state.nodes.get(node).is_some_and(|record| record.cordoned && !record.is_lost())
        && state.slots.claimed_by(node).next().is_none()
        && list_moving_from(state, node).next().is_none()
        && state.list_needed_data(node).is_empty();
    is_finished.then_some(*id)
}

/// Returns the node on which an instance of a replicated service was stopped for a drain or a shutdown, if the instance
/// has not been placed elsewhere since.
pub(crate) fn find_pausing_node<'a>(ctx: &ViewContext<'a>, slot: &SlotId) -> Option<&'a NodeId> {
    let state = ctx.state;
    let ended = state.slots.get(slot).filter(|record| record.claims.is_empty())?.last_ended.as_ref()?;
    let is_cordoned = state.nodes.get(&ended.node).is_some_and(|record| record.cordoned && !record.leaving);
    let is_paused = (is_cordoned || find_shutdown(ctx, &ended.node).is_some())
        && matches!(ended.evidence, Evidence::StopAcknowledged { .. })
        && ctx.service_of(slot).is_some_and(|service| {
            !service.is_job() && service.wanted_count() > 1 && state.size_of(&service.spec) > 1
        })
        && state.is_slot_wanted(slot)
        && state.finished_run(slot).is_none()
        && ctx.running_move(slot).is_none();
    is_paused.then_some(&ended.node)
}

/// The event that lets the instances start which are stopped for this node.
pub(crate) fn describe_end_of_pause(ctx: &ViewContext<'_>, node: &NodeId) -> String {
    let is_cordoned = ctx.state.nodes.get(node).is_some_and(|record| record.cordoned);
    format!("{node} is {}", if is_cordoned { "uncordoned" } else { "back" })
}

fn list_paused<'a>(ctx: &ViewContext<'a>, node: &NodeId) -> Vec<&'a SlotId> {
    let unsteady = ctx.tracker.unsteady_slots().iter();
    unsteady.filter(|slot| find_pausing_node(ctx, slot) == Some(node)).collect()
}

/// Lists the instances that have not left the node. An instance counts until its migration has ended, while its data
/// are on the node, and while it is stopped for the drain.
pub(crate) fn list_remaining<'a>(ctx: &ViewContext<'a>, node: &'a NodeId) -> BTreeSet<&'a SlotId> {
    let state = ctx.state;
    let mut slots: BTreeSet<&SlotId> = state.slots.claimed_by(node).collect();
    slots.extend(list_moving_from(state, node).chain(state.list_needed_data(node)));
    slots.extend(list_paused(ctx, node));
    slots
}

/// True if a cordoned node without instances may be switched off. Data left behind by a finished drain do not prevent
/// this, because they fit on no other node.
pub(crate) fn is_drained(state: &State, node: &NodeId) -> bool {
    let has_finished =
        |drain: &Operation| drain.ended.as_ref().is_some_and(|end| end.result == OperationResult::Done);
    list_moving_from(state, node).next().is_none()
        && (find_last_drain(state, node).is_some_and(has_finished) || state.list_needed_data(node).is_empty())
}

/// Describes what still depends on a cordoned node without running there: stopped instances and idle data.
pub(crate) fn list_drain_notes(ctx: &ViewContext<'_>, node: &NodeId) -> Vec<String> {
    let name = |slots: &[&SlotId]| match slots.len() {
        ..=MAX_NAMED => join_with_and(slots),
        count => format!("{count} instances"),
    };
    let mut notes = Vec::new();
    let paused = list_paused(ctx, node);
    if !paused.is_empty() {
        let verb = if paused.len() == 1 { "is" } else { "are" };
        notes.push(format!("{} {verb} stopped until {node} is uncordoned", name(&paused)));
    }
    let mut idle = ctx.state.list_needed_data(node);
    idle.retain(|slot| !ctx.state.is_data_in_use(slot));
    if !idle.is_empty() {
        notes.push(format!("the data of {} are still on {node}", name(&idle)));
    }
    notes
}

/// How many instances an ended drain has moved.
pub(crate) fn count_moved(state: &State, id: OperationId, drain: &DrainRecord) -> u32 {
    let result = state.operations.get(&id).and_then(|it| it.ended.as_ref()).map(|end| &end.result);
    // State retains a limited number of ended operations, so the first migrations of a long drain may be gone.
    let next = OperationId(id.0 + 1);
    let has_forgotten = state.operations.len() >= limits::ENDED_OPERATIONS
        && state.operations.range(next..).next().is_some_and(|(first, _)| *first != next);
    if has_forgotten && result == Some(&OperationResult::Done) {
        return drain.total;
    }
    let moves = list_migrations(state)
        .filter(|(it, result)| it.parent == Some(id) && *result == Some(&OperationResult::Done));
    (moves.map(|(migration, _)| &migration.slot).collect::<BTreeSet<_>>().len() as u32).min(drain.total)
}

/// What a finished drain has achieved, such as `2 of 3 instances moved; 1 move failed`.
pub(crate) fn describe_outcome(state: &State, id: OperationId, drain: &DrainRecord) -> String {
    let moved = count_moved(state, id, drain);
    let all = format_count(drain.total as usize, "instance", "instances");
    let outcome =
        if moved == drain.total { format!("{all} moved") } else { format!("{moved} of {all} moved") };
    let failures = list_migrations(state).filter(|(it, result)| {
        it.parent == Some(id)
            && matches!(result, Some(OperationResult::Failed(_) | OperationResult::RolledBack(_)))
    });
    match failures.count() {
        0 => outcome,
        count => format!("{outcome}; {} failed", format_count(count, "move", "moves")),
    }
}
