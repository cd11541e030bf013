//! Judges the move of a stack by its containers. The owner runs no program, so its own health proves nothing.
//!
//! The containers start on the target while the owner's migration is being verified. A rollback loses none of their writes,
//! because the owner's claim outlasts theirs, and the volumes are copied back only after it has ended.

use quorate_model::ids::{NodeId, SlotId};
use quorate_model::observation::{ExitKind, RunEnd};
use quorate_model::units::Millis;
use quorate_state::command::{Command, OperationStep, RunVerdict};
use quorate_state::plan_report::WaitCause;
use quorate_state::{OperationKind, ServiceRecord};

use crate::context::PlanContext;
use crate::holds::explain_held_move;
use crate::moves::fault_migrations::is_fault_move;
use crate::moves::migration::{RunningMigration, explain_failed_start};
use crate::placement::node_choice::{PlacementRequest, choose_node};
use crate::relations::start_order::{explain_unmet, explain_unplaced};
use crate::releases::supplies::explain_fetching;

/// A container that has run for this long since its last failure works on the source.
const RECOVERED_AFTER: Millis = Millis(3 * 60_000);

/// How the containers do on the target. The greatest value decides.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum MemberArrival {
    Settled,
    Starting(SlotId),
    Failed(String),
}

/// Records which containers of a moving stack have got over their last failure. Only the age of a run tells that without
/// comparing clocks, and it is no longer reported by the time that the move is judged.
pub(crate) fn record_recovered_members(ctx: &mut PlanContext<'_>) {
    let state = ctx.state;
    for (_, operation) in ctx.running_operations() {
        let OperationKind::Migration(migration) = &operation.kind else { continue };
        let members = state.list_stack_members(&migration.slot.service).into_iter();
        for (slot, claim) in members.flat_map(|member| state.claims_of(&member.spec.name)) {
            let Some(runs) = state.current_runs(slot).filter(|runs| runs.token == claim.token) else {
                continue;
            };
            let has_recovered = ctx.is_healthy(slot, claim)
                && ctx.reported_instance(slot, claim).is_some_and(|run| run.phase_age >= RECOVERED_AFTER);
            if has_recovered && runs.failures > 0 && runs.verdict == RunVerdict::Restarts {
                ctx.push_command(Command::RecordRunEnd {
                    slot: slot.clone(),
                    token: runs.token,
                    run: runs.run,
                    end: runs.end.clone(),
                    at: runs.at,
                    failures: 0,
                    verdict: runs.verdict,
                    output: runs.output.clone(),
                });
            }
        }
    }
}

/// Ends a migration whose own instance has arrived. A service that is no stack has no members to wait for.
pub(crate) fn finish_after_members(
    ctx: &mut PlanContext<'_>,
    migration: &RunningMigration<'_>,
    target: &NodeId,
) {
    match judge_members(ctx, migration, target) {
        MemberArrival::Settled => migration.take_step(ctx, OperationStep::Finish),
        MemberArrival::Failed(why) => migration.roll_back(ctx, why),
        MemberArrival::Starting(member) => {
            let detail = format!("{member} is starting");
            migration.report_waiting(ctx, WaitCause::Health { node: target.clone(), detail });
        }
    }
}

fn judge_members(ctx: &PlanContext<'_>, migration: &RunningMigration<'_>, target: &NodeId) -> MemberArrival {
    let owner = migration.slot();
    let members = ctx.state.list_stack_members(&owner.service).into_iter();
    // A rollout judges its own version.
    let members = members.filter(|it| !it.is_job() && ctx.state.running_rollout(&it.spec.name).is_none());
    let slots = members.flat_map(|member| ctx.state.replica_slots(member).map(move |slot| (member, slot)));
    let slots = Vec::from_iter(slots.filter(|(_, slot)| ctx.is_wanted(slot)));
    // If the source is no better, a rollback would only interrupt the other containers again, and block every drain.
    if slots.is_empty()
        || !can_return(ctx, migration, target)
        || slots.iter().any(|(_, slot)| has_failed_on_source(ctx, migration, slot))
    {
        return MemberArrival::Settled;
    }
    if !ctx.is_available(owner) {
        return MemberArrival::Starting(owner.clone());
    }
    let arrivals = slots.into_iter().map(|(member, slot)| judge_member(ctx, member, slot, target));
    arrivals.max().unwrap_or(MemberArrival::Settled)
}

fn can_return(ctx: &PlanContext<'_>, migration: &RunningMigration<'_>, target: &NodeId) -> bool {
    let source = &migration.record.source;
    !is_fault_move(ctx, migration.operation, migration.record)
        && !ctx.is_lost(source)
        && !ctx.is_shutting_down(source)
        && !ctx.is_shutting_down(target)
        && explain_held_move(ctx.state, &migration.slot().service).is_none()
}

fn has_failed_on_source(ctx: &PlanContext<'_>, migration: &RunningMigration<'_>, slot: &SlotId) -> bool {
    let last_claim = ctx.state.slots.get(slot).and_then(|record| record.last_ended.as_ref());
    ctx.state.current_runs(slot).is_some_and(|runs| {
        let was_stopped = matches!(&runs.end, RunEnd::Exited(reason) if reason.kind == ExitKind::Killed);
        runs.node == migration.record.source
            && !runs.end.is_success()
            && !was_stopped
            && runs.failures > 0
            && last_claim.is_none_or(|claim| claim.token <= runs.token)
    })
}

fn judge_member(
    ctx: &PlanContext<'_>,
    member: &ServiceRecord,
    slot: SlotId,
    target: &NodeId,
) -> MemberArrival {
    let spec = &*member.spec;
    let Some(claim) = ctx.slot_claims(&slot).iter().find(|claim| claim.node == *target) else {
        // One that waits for a sibling is covered by that sibling. Any other wait may last for ever.
        let starts_now = ctx.slot_claims(&slot).is_empty()
            && explain_unplaced(ctx, member).is_none()
            && explain_unmet(ctx, spec, target).is_none()
            && choose_node(ctx, &PlacementRequest::anywhere(&slot, spec)).is_ok();
        return if starts_now { MemberArrival::Starting(slot) } else { MemberArrival::Settled };
    };
    if ctx.is_healthy(&slot, claim) {
        return MemberArrival::Settled;
    }
    let is_judged = claim.stop.is_none() && explain_fetching(ctx, &slot, claim).is_none();
    let instance = ctx.reported_instance(&slot, claim).filter(|_| is_judged);
    match instance.and_then(|instance| explain_failed_start(instance, member.spec_of(claim.version))) {
        Some(why) => MemberArrival::Failed(format!("{slot} on {target} {why}")),
        None => MemberArrival::Starting(slot),
    }
}
