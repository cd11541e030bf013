//! Recognises a migration that a fault has caused, and decides when it ends early because the fault is over.

use quorate_model::ids::{NodeId, SlotId};
use quorate_model::level::FeatureLevel;
use quorate_model::units::Millis;
use quorate_state::command::OperationStep;
use quorate_state::{Claim, MigrationRecord, Operation, OperationKind, OperationResult, ServiceRecord};

use crate::addresses::holders::explain_unfit_network;
use crate::context::PlanContext;
use crate::relations::node_filter::list_companions;

/// After this many migrations from one node have ended early within `FAILED_MOVES_SPAN`, the next goes on even if the instance
/// recovers. An instance that works only between its crashes would otherwise be copied for ever.
pub(crate) const MAX_RELEASED_MOVES: usize = 2;

pub(crate) const FAILED_MOVES_SPAN: Millis = Millis(30 * 60_000);

pub(crate) fn list_group<'a>(ctx: &'a PlanContext<'_>, service: &'a ServiceRecord) -> Vec<&'a ServiceRecord> {
    std::iter::once(service).chain(list_companions(ctx.state, &service.spec.name)).collect()
}

/// True if the planner began this migration because of a fault. Its other migrations belong to a drain or a shutdown, name
/// their target, or move only data.
pub(crate) fn is_fault_move(ctx: &PlanContext<'_>, operation: &Operation, record: &MigrationRecord) -> bool {
    operation.is_automatic()
        && record.parent.is_none()
        && record.wanted_target.is_none()
        && !record.moves_only_data()
        && !ctx.is_shutting_down(&record.source)
}

/// True if the service and its companions work on the node again. A companion that was stopped for the move does not.
pub(crate) fn has_recovered(ctx: &PlanContext<'_>, service: &ServiceRecord, node: &NodeId) -> bool {
    let works = |member: &ServiceRecord, slot: &SlotId| {
        let claims = ctx.slot_claims(slot);
        let is_fine = |claim: &Claim| {
            let spec = member.spec_of(claim.version);
            ctx.is_healthy(slot, claim)
                && (!spec.holds_addresses() || explain_unfit_network(ctx, spec, node).is_none())
        };
        !claims.is_empty() && claims.iter().filter(|claim| claim.node == *node).all(is_fine)
    };
    let members = list_group(ctx, service).into_iter().filter(|member| !member.is_job());
    members.into_iter().all(|member| {
        ctx.state.replica_slots(member).all(|slot| !ctx.is_wanted(&slot) || works(member, &slot))
    })
}

/// True unless migrations of this slot from this node have recently ended early too often.
pub(crate) fn may_release(ctx: &PlanContext<'_>, migration: &MigrationRecord) -> bool {
    let now = ctx.state.events.last().map(|event| event.at).unwrap_or_default();
    let has_ended_early = |operation: &&Operation| {
        let (OperationKind::Migration(earlier), Some(end)) = (&operation.kind, &operation.ended) else {
            return false;
        };
        (&earlier.slot, &earlier.source) == (&migration.slot, &migration.source)
            && end.result != OperationResult::Done
            && end.at.0.abs_diff(now.0) < FAILED_MOVES_SPAN.0
    };
    ctx.state.operations.values().filter(has_ended_early).count() < MAX_RELEASED_MOVES
}

/// The step that ends a migration whose cause is gone. Below its level, such a migration can only be marked as failed.
pub(crate) fn choose_release_step(ctx: &PlanContext<'_>, record: &MigrationRecord) -> OperationStep {
    if ctx.state.level >= FeatureLevel::V0_10 {
        return OperationStep::Finish;
    }
    OperationStep::Fail {
        because: format!("it is not needed any more: {} can stay on {}", record.slot, record.source),
    }
}
