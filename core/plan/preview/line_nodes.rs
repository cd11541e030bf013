//! Finds the nodes that a line of a preview is about, so that the dialog of a fencing can show only those of its node.

use quorate_model::ids::{NodeId, OperationId};
use quorate_state::command::{Command, OperationStep};
use quorate_state::plan_report::{Subject, WaitCause};
use quorate_state::{OperationKind, State};

/// Omits the node on which an instance stops, because its claim names that.
pub(crate) fn list_command_nodes(state: &State, command: &Command) -> Vec<NodeId> {
    match command {
        Command::Grant { node, .. }
        | Command::MarkLost { node, .. }
        | Command::Rejoin { node, .. }
        | Command::TakeInventory { node, .. }
        | Command::RemoveNode { node }
        | Command::Drain { node, .. }
        | Command::Fence { node, .. } => vec![node.clone()],
        Command::Advance { operation, step, .. } => {
            let mut nodes = list_operation_nodes(state, *operation);
            if let OperationStep::Prepare { target: node, .. }
            | OperationStep::FenceAttempt { by: node, .. }
            | OperationStep::PowerOn { by: node, .. } = step
            {
                nodes.push(node.clone());
            }
            nodes
        }
        Command::ChangeData(slot, _) => {
            let pending = state.data.get(slot).and_then(|data| Some(&data.pending.as_ref()?.node));
            pending.into_iter().chain(state.find_data_node(slot)).cloned().collect()
        }
        _ => Vec::new(),
    }
}

pub(crate) fn list_wait_nodes(state: &State, subject: &Subject, cause: &WaitCause) -> Vec<NodeId> {
    let mut nodes = match subject {
        Subject::Node(node) => vec![node.clone()],
        Subject::Slot(slot) => state.find_data_node(slot).cloned().into_iter().collect(),
        Subject::Operation(operation) => list_operation_nodes(state, *operation),
    };
    match cause {
        WaitCause::NoNodeFits { refusals } => nodes.extend(refusals.iter().map(|(node, _)| node.clone())),
        WaitCause::Recovery { unheard, .. } => nodes.extend(unheard.iter().map(|(node, _)| node.clone())),
        WaitCause::Evidence { node, then, .. } => nodes.extend(then.iter().chain([node]).cloned()),
        WaitCause::Stopping { node, .. } | WaitCause::Data { node, .. } => nodes.push(node.clone()),
        WaitCause::Operation { operation, .. } => nodes.extend(list_operation_nodes(state, *operation)),
        _ => {}
    }
    nodes
}

fn list_operation_nodes(state: &State, id: OperationId) -> Vec<NodeId> {
    match state.operations.get(&id).map(|operation| &operation.kind) {
        Some(OperationKind::Drain(drain)) => vec![drain.node.clone()],
        Some(OperationKind::Fence(fence)) => vec![fence.node.clone()],
        Some(OperationKind::Migration(migration)) => {
            let target = migration.target.as_ref().or(migration.wanted_target.as_ref());
            target.into_iter().chain([&migration.source]).cloned().collect()
        }
        Some(OperationKind::Rollout(_)) | None => Vec::new(),
    }
}
