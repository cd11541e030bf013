//! Describes the planner's commands as the lines of a preview.

use quorate_model::evidence::Evidence;
use quorate_state::command::{Command, OperationStep, PrimaryChange, RebalanceStep, RunVerdict};
use quorate_state::event::describe_placement;
use quorate_state::{OperationKind, State};

/// Describes a planner command as an action and an optional reason. `None` for commands that only record a fact.
pub(super) fn describe_command(state: &State, command: &Command) -> Option<(String, Option<String>)> {
    let explained = |what: String, why: &str| Some((what, Some(why.to_owned())));
    let plain = |what: String| Some((what, None));
    match command {
        Command::Grant { slot, node, because, .. } => {
            explained(format!("{slot} starts on {node}"), &describe_placement(because))
        }
        Command::StopClaim { slot, token, because, .. } => {
            let claims = &state.slots.get(slot)?.claims;
            let node = &claims.iter().find(|claim| claim.token == *token)?.node;
            explained(format!("{slot} stops on {node}"), because)
        }
        Command::EndClaim { evidence: Evidence::StopAcknowledged { .. }, .. } => None,
        Command::EndClaim { slot, evidence, .. } => {
            explained(format!("{slot} is free to start elsewhere"), &evidence.describe())
        }
        Command::MarkLost { node, because, .. } => {
            explained(format!("{node} will be declared lost"), &because.join("; "))
        }
        Command::Rejoin { node, .. } => plain(format!("{node} is let back in")),
        Command::TakeInventory { node, .. } => plain(format!("what runs on {node} is taken in")),
        Command::RemoveNode { node } => plain(format!("{node} is forgotten")),
        Command::Drain { node, .. } => plain(format!("{node} is drained")),
        Command::Fence { node, reason } => explained(format!("fencing of {node} will begin"), reason),
        Command::Advance { operation, step, .. } => {
            describe_step(&state.operations.get(operation)?.kind, step)
        }
        Command::ChangePrimary(name, PrimaryChange::Step(_, step)) => {
            crate::primaries::forecast::describe_step(state, name, step)
        }
        Command::Rebalance(RebalanceStep::Skip(name, because)) => {
            explained(format!("{name} is not rebalanced"), because)
        }
        Command::RecordRunEnd { slot, verdict: RunVerdict::Finished, .. }
            if state.referrers.contains_key(&slot.service) =>
        {
            plain(format!("{slot} runs to completion"))
        }
        // A migration is described by its first step instead. The others only record facts, or are not the planner's.
        other => {
            debug_assert!(!other.needs_preview_line(), "no line of a preview describes {other:?}");
            None
        }
    }
}

/// Describes an operation step as an action and an optional reason.
fn describe_step(kind: &OperationKind, step: &OperationStep) -> Option<(String, Option<String>)> {
    match (kind, step) {
        (OperationKind::Migration(migration), OperationStep::Prepare { target, .. })
            if migration.moves_only_data() =>
        {
            Some((format!("the data of {} move from {} to {target}", migration.slot, migration.source), None))
        }
        (OperationKind::Migration(migration), OperationStep::Prepare { target, live }) => {
            let how = if *live { ", and runs on meanwhile" } else { "" };
            Some((format!("{} moves from {} to {target}{how}", migration.slot, migration.source), None))
        }
        (OperationKind::Migration(_) | OperationKind::Fence(_), OperationStep::Finish) => None,
        (_, OperationStep::Finish) => Some((format!("{} is done", kind.describe()), None)),
        (_, OperationStep::Fail { because }) => {
            Some((format!("{} fails", kind.describe()), Some(because.clone())))
        }
        (_, OperationStep::RollBack { because }) => {
            Some((format!("{} is undone", kind.describe()), Some(because.clone())))
        }
        (OperationKind::Fence(fence), OperationStep::FenceAttempt { by, .. }) => {
            Some((format!("{by} fences {}", fence.node), None))
        }
        (OperationKind::Fence(fence), OperationStep::PowerOn { by, .. }) => {
            Some((format!("{by} switches {} on again", fence.node), None))
        }
        (
            _,
            OperationStep::Prepare { .. }
            | OperationStep::Copied { .. }
            | OperationStep::Switchover
            | OperationStep::Verify { .. }
            | OperationStep::FenceAttempt { .. }
            | OperationStep::FenceFailed { .. }
            | OperationStep::FenceProven { .. }
            | OperationStep::PowerOn { .. }
            | OperationStep::PoweredOn { .. }
            | OperationStep::Watch(_)
            | OperationStep::Promote
            | OperationStep::Pause
            | OperationStep::Resume,
        ) => None,
    }
}
