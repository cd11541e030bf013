//! This node's part in operations: fetching state for a migration, making fencing attempts, and cleaning up after both.
//! State says which phase is due.

use crate::effect::{Effect, FenceNode, FetchState, MigratedState, PowerAction};
use crate::ids::{NodeId, OperationId};
use crate::lease::Lease;
use crate::observation::NodeReport;
use crate::state::{
    FencePhase, MigrationPhase, MigrationRecord, Operation, OperationKind, PASS_BACK, PASS_RUNNING,
    PASS_STOPPED, SlotRecord, State,
};
use crate::units::BootMs;

fn running_operations(state: &State) -> impl Iterator<Item = (&OperationId, &Operation)> {
    state.operations.iter().filter(|(_, operation)| operation.ended.is_none())
}

/// The running migrations that move only data.
pub(super) fn running_data_moves(state: &State) -> impl Iterator<Item = &MigrationRecord> {
    running_operations(state).filter_map(|(_, operation)| match &operation.kind {
        OperationKind::Migration(migration) => Some(migration).filter(|it| it.moves_only_data()),
        OperationKind::Drain(_) | OperationKind::Rollout(_) | OperationKind::Fence(_) => None,
    })
}

/// State folders to fetch now. Only if State is as new as the answer that gave a live lease: a replica that is behind
/// would overwrite newer state with an old copy.
pub(super) fn states_to_fetch(
    state: &State,
    own: &NodeReport,
    lease: Option<&Lease>,
    now: BootMs,
) -> Vec<Effect> {
    let current = lease.is_some_and(|lease| lease.is_live(now) && state.revision >= lease.revision);
    if !current {
        return Vec::new();
    }
    let due = |(id, operation): (&OperationId, &Operation)| {
        let OperationKind::Migration(migration) = &operation.kind else { return None };
        let (pass, from) = pass_due(state, migration, &own.node)?;
        if migration.live.is_some() && operation.cancelling {
            return None;
        }
        // A pass under way is left alone; on a failed one the planner decides.
        if own.transfers.iter().any(|transfer| transfer.operation == *id && transfer.pass == pass) {
            return None;
        }
        let service = state.services.get(&migration.slot.service)?;
        let what = match migration.live {
            Some(version) => MigratedState::Machine(migration.source_token, service.spec_of(version).clone()),
            None => MigratedState::Folder(service.spec.state_dir.clone()?),
        };
        Some(Effect::Fetch(FetchState {
            operation: *id,
            pass,
            slot: migration.slot.clone(),
            from,
            state: what,
        }))
    };
    running_operations(state).filter_map(due).collect()
}

/// Machines on their way here whose migration was cancelled.
pub(super) fn transfers_to_cancel(state: &State, own: &NodeReport) -> Vec<Effect> {
    let comes =
        |id: &OperationId| own.transfers.iter().any(|one| one.operation == *id && one.outcome.is_none());
    let called_off = |(id, operation): (&OperationId, &Operation)| {
        let OperationKind::Migration(migration) = &operation.kind else { return None };
        (operation.cancelling && migration.live.is_some() && comes(id))
            .then_some(Effect::CancelTransfer { operation: *id })
    };
    running_operations(state).filter_map(called_off).collect()
}

/// The pass of copying that this node has to make, and its source.
fn pass_due(state: &State, migration: &MigrationRecord, me: &NodeId) -> Option<(u32, NodeId)> {
    let MigrationRecord { source, target, passes, .. } = migration;
    let target = target.as_ref()?;
    // Data that a recovery has found may belong to a slot that State has never granted.
    let unknown = SlotRecord::default();
    let slot = state.slots.get(&migration.slot).unwrap_or(&unknown);
    match migration.phase {
        MigrationPhase::Copying => {
            (me == target && *passes < PASS_RUNNING).then(|| (PASS_RUNNING, source.clone()))
        }
        // A machine came completely with the first pass.
        MigrationPhase::Switchover | MigrationPhase::RollingBack if migration.live.is_some() => None,
        MigrationPhase::Switchover => {
            // Whatever runs at the source still writes there, also what a recovery found under a token of its own.
            let at_rest = !slot.claims.iter().any(|claim| claim.node == *source);
            // Without a first pass there was no state when the source stopped.
            let due = me == target && *passes + 1 == PASS_STOPPED && at_rest;
            due.then(|| (PASS_STOPPED, source.clone()))
        }
        MigrationPhase::RollingBack => {
            // Only what ran at the target can have written there.
            let ended = slot.last_ended.as_ref();
            let target_ran = ended.is_some_and(|e| Some(e.token) == migration.granted && &e.node == target)
                && state.data_home(&migration.slot).is_none_or(|home| home.node == *target);
            let due = me == source && *passes + 1 == PASS_BACK && target_ran && slot.claims.is_empty();
            due.then(|| (PASS_BACK, target.clone()))
        }
        MigrationPhase::Planned
        | MigrationPhase::Preparing
        | MigrationPhase::Verifying
        | MigrationPhase::Done
        | MigrationPhase::RolledBack => None,
    }
}

/// Fencing attempts that this node was chosen for and has not begun.
pub(super) fn nodes_to_fence(state: &State, own: &NodeReport) -> Vec<Effect> {
    let due = |(id, operation): (&OperationId, &Operation)| {
        let OperationKind::Fence(fence) = &operation.kind else { return None };
        let power = match fence.phase {
            FencePhase::Running => PowerAction::Off,
            FencePhase::Proven => PowerAction::On,
            FencePhase::Requested | FencePhase::Failed | FencePhase::Released => return None,
        };
        let mine = fence.by_node.as_ref() == Some(&own.node);
        let begun = own
            .fencing
            .attempts
            .iter()
            .any(|report| report.operation == *id && report.attempt == fence.attempt);
        if !mine || begun || fence.node == own.node {
            return None;
        }
        let levels = &state.nodes.get(&fence.node)?.facts.fencing;
        let method = levels.get(fence.level as usize)?.get(fence.method as usize)?.clone();
        let target = fence.node.clone();
        Some(Effect::Fence(FenceNode { operation: *id, attempt: fence.attempt, target, method, power }))
    };
    running_operations(state).filter_map(due).collect()
}

/// Staging folders of operations that are over, unless a claim has yet to run from one: a start that failed may not have
/// taken anything out of it.
pub(super) fn staging_to_drop(state: &State, own: &NodeReport) -> Vec<Effect> {
    let over = |id: &OperationId| match state.operations.get(id) {
        Some(operation) => operation.ended.is_some(),
        // An operation that State does not know was forgotten, or is newer than this replica.
        None => id.0 < state.cluster.next_operation && state.covers_operation(*id),
    };
    let needed = |id: &OperationId| {
        state.claims_on_node(&own.node).any(|(slot, claim)| {
            let instance = own.slots.get(slot).and_then(|report| report.instance.as_ref());
            let has_run = instance.is_some_and(|own| own.id.token == claim.token && own.has_run());
            claim.operation == Some(*id) && !has_run
        })
    };
    let mut ids: Vec<OperationId> = own.transfers.iter().map(|transfer| transfer.operation).collect();
    ids.dedup();
    ids.retain(|id| over(id) && !needed(id));
    ids.into_iter().map(|operation| Effect::DropStaging { operation }).collect()
}
