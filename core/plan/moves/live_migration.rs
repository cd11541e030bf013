//! Migrates a virtual machine while it runs. Until the machine has left its source, any failure leaves it running
//! there. Afterwards only the target has the whole machine, so the machine resumes there, and only the loss of the
//! target rolls the migration back.
//!
//! The machine never runs on both nodes: it arrives paused, and resumes under a grant that is made only after the
//! source's claim has ended. Only the source can tell that the machine has left. After a rollback, the source starts
//! from the disk that it had.

use quorate_model::ids::NodeId;
use quorate_model::observation::{ExecutorFact, InstancePhase};
use quorate_model::spec::Workload;
use quorate_model::units::Millis;
use quorate_state::command::OperationStep;
use quorate_state::plan_report::{StopPurpose, WaitCause, WaitReason};
use quorate_state::{Claim, PASS_RUNNING};

use crate::context::PlanContext;
use crate::moves::migration::{RunningMigration, explain_failed_start, record_copy_pass, transfer_report};

/// How long to wait for the target to report the pause time. A node whose process restarted never reports it.
const PAUSE_REPORT_TIMEOUT: Millis = Millis(2_000);

/// True if the machine can migrate live to `target`. Both nodes must support it, and the machine must be running the
/// current version: an outdated machine will be replaced anyway.
pub(crate) fn can_move_live(
    ctx: &PlanContext<'_>,
    migration: &RunningMigration<'_>,
    target: &NodeId,
) -> bool {
    let executors =
        executor_fact(ctx, migration, &migration.record.source).zip(executor_fact(ctx, migration, target));
    let runs = |claim: &Claim| {
        let instance = ctx.reported_instance(migration.slot(), claim);
        claim.version == migration.service.version
            && instance.is_some_and(|instance| instance.phase == InstancePhase::Running)
    };
    executors.is_some_and(|(from, to)| from.can_migrate_live_to(to))
        && migration.source_claim().is_some_and(runs)
}

/// Explains why the source's executor is unavailable, which leaves open whether live migration is possible. Waiting for
/// the executor costs less than stopping the machine.
pub(crate) fn explain_unavailable_source(
    ctx: &PlanContext<'_>,
    migration: &RunningMigration<'_>,
) -> Option<WaitReason> {
    let Workload::Machine(_) = &migration.service.spec.workload else { return None };
    let executor = executor_fact(ctx, migration, &migration.record.source)?;
    let why = executor.unavailable.as_ref()?;
    Some(WaitReason::CannotLetGo(migration.record.source.clone(), executor.kind, why.clone()))
}

fn executor_fact<'a>(
    ctx: &PlanContext<'a>,
    migration: &RunningMigration<'_>,
    node: &NodeId,
) -> Option<&'a ExecutorFact> {
    let kind = migration.service.spec.workload.executor_kind();
    ctx.last_contact(node)?.report.executors.iter().find(|fact| fact.kind == kind)
}

/// Drives the migration up to the switchover. The machine may leave the source before the source's claim ends, and the
/// end of that claim does not affect the machine.
pub(crate) fn drive_live_copy(ctx: &mut PlanContext<'_>, migration: &RunningMigration<'_>) {
    let source = &migration.record.source;
    let Some(target) = &migration.record.target else { return migration.fail(ctx, "no target was chosen") };
    if ctx.is_lost(target) {
        let outcome = if migration.record.has_left_source() { "starts anew" } else { "goes on" };
        return migration.fail(ctx, format!("{target} is lost; {} {outcome} on {source}", migration.slot()));
    }
    if migration.record.has_left_source() {
        if migration.source_claim().is_none_or(|claim| ctx.is_ending(migration.slot(), claim)) {
            // Only the source's claim could be handed over. The copy on the target has never run, and is discarded.
            return migration
                .fail(ctx, format!("{source} was lost to it on its way: {} starts anew", migration.slot()));
        }
        if ctx.reserve_token(migration.slot()) {
            ctx.interrupted.insert(migration.slot().clone());
            migration.take_step(ctx, OperationStep::Switchover);
        }
        return;
    }
    let abort_reason = match migration.source_claim() {
        None => Some(format!("{} is not on {source} any more", migration.slot())),
        Some(claim) if claim.stop.is_some() || ctx.is_ending(migration.slot(), claim) => {
            Some(format!("{} is stopped on {source} anyway", migration.slot()))
        }
        Some(_) => None,
    };
    // Once the target has begun, only the target can end a cancelled migration, because it sees whether the machine has
    // already left the source.
    let abort_reason = abort_reason.or_else(|| {
        (migration.operation.cancelling && was_never_begun(ctx, migration, target))
            .then(|| "cancelled".to_owned())
    });
    match abort_reason {
        Some(why) => migration.fail(ctx, why),
        None => record_copy_pass(ctx, migration, target, PASS_RUNNING, |ctx, why| migration.fail(ctx, why)),
    }
}

/// True if the target has seen the cancellation and has not begun the transfer.
fn was_never_begun(ctx: &PlanContext<'_>, migration: &RunningMigration<'_>, target: &NodeId) -> bool {
    let has_seen_cancel = ctx
        .last_contact(target)
        .is_some_and(|received| received.report.revision >= migration.operation.changed);
    has_seen_cancel && transfer_report(ctx, migration, target, PASS_RUNNING).is_none()
}

/// Drives the migration from the switchover until the machine runs on the target.
pub(crate) fn drive_live_arrival(ctx: &mut PlanContext<'_>, migration: &RunningMigration<'_>) {
    let source = &migration.record.source;
    let Some(target) = &migration.record.target else { return migration.fail(ctx, "no target was chosen") };
    if ctx.is_lost(target) {
        return migration.roll_back(ctx, format!("{target} was lost with the machine in it"));
    }
    let Some(claim) = migration.granted_claim(target) else {
        if migration.record.granted.is_some() {
            return migration
                .fail(ctx, format!("the instance on {target} ended: failover decides where it goes"));
        }
        if migration.source_claim().is_some() {
            let because = StopPurpose::Move(target.clone());
            return migration.report_waiting(ctx, WaitCause::Stopping { node: source.clone(), because });
        }
        if let Some(other) = migration.other_running_node(ctx) {
            return migration.fail(ctx, format!("{} runs on {other} already", migration.slot()));
        }
        return migration.try_grant_slot(ctx, target, format!("migration {} from {source}", migration.id));
    };
    if claim.stop.is_some() {
        return migration.fail(ctx, format!("{} was told to stop on {target}", migration.slot()));
    }
    if let Some((_, why)) = ctx.find_data_failure(migration.slot()) {
        return migration.roll_back(ctx, format!("{target} cannot put the machine's disk in place: {why}"));
    }
    let paused = transfer_report(ctx, migration, target, PASS_RUNNING).and_then(|report| report.paused);
    match ctx.reported_instance(migration.slot(), claim) {
        // The pause time is reported shortly after the machine resumes.
        Some(instance)
            if instance.phase == InstancePhase::Running
                && (paused.is_some() || instance.phase_age >= PAUSE_REPORT_TIMEOUT) =>
        {
            return migration.take_step(ctx, OperationStep::Verify { paused });
        }
        Some(instance) if instance.phase != InstancePhase::Running => {
            if let Some(why) = explain_failed_start(instance, migration.service.spec_of(claim.version)) {
                return migration.fail(ctx, format!("{} on {target} {why}", migration.slot()));
            }
        }
        Some(_) | None => {}
    }
    migration.report_waiting(ctx, WaitCause::Starting { node: target.clone() });
}
