//! Decides when the planner gives up moving a slot's data.

use quorate_model::ids::{OperationId, SlotId};
use quorate_state::{OperationKind, OperationResult};

use crate::context::PlanContext;

/// After this many failures the planner leaves the next attempt to an operator.
const MAX_DATA_MOVE_FAILURES: usize = 3;

/// Why the last move of the slot's data failed, if the planner should begin no other. It gives up after one failure for
/// as long as the folder holds something that cannot be copied, since no other target would do better.
pub(crate) fn explain_stuck_data<'a>(
    ctx: &PlanContext<'a>,
    slot: &SlotId,
    drain: Option<OperationId>,
) -> Option<&'a str> {
    let failures = list_data_move_failures(ctx, slot, drain);
    let last = failures.first()?;
    (failures.len() >= MAX_DATA_MOVE_FAILURES || ctx.explain_immovable_data(slot).is_some()).then_some(*last)
}

/// Why the moves of the slot's data failed, newest first: those of one drain, or else all since the data came to their
/// node and that node last changed. A node that was restarted deserves another try.
pub(crate) fn list_data_move_failures<'a>(
    ctx: &PlanContext<'a>,
    slot: &SlotId,
    drain: Option<OperationId>,
) -> Vec<&'a str> {
    let Some(home) = ctx.state.data_home(slot) else { return Vec::new() };
    let since = ctx.node_record(&home.node).map_or(home.since, |record| record.changed.max(home.since));
    let failures = ctx.state.operations.values().rev().filter_map(|operation| {
        let OperationKind::Migration(migration) = &operation.kind else { return None };
        let OperationResult::Failed(why) = &operation.ended.as_ref()?.result else { return None };
        let is_recent = if drain.is_some() { migration.parent == drain } else { operation.changed > since };
        (migration.slot == *slot && migration.moves_only_data() && is_recent).then_some(why.as_str())
    });
    failures.collect()
}
