//! Moves a virtual machine while it runs. Until it has left its source, any failure leaves it there. Afterwards it
//! exists at the target alone and resumes there; only the loss of that node turns the migration back.

use crate::command::OperationStep;
use crate::ids::NodeId;
use crate::observation::{ExecutorFact, InstancePhase};
use crate::plan::context::PlanContext;
use crate::plan::migration::{RunningMigration, explain_failed_start, record_copy_pass, transfer_report};
use crate::plan_report::WaitCause;
use crate::spec::Workload;
use crate::state::{Claim, PASS_RUNNING};
use crate::units::Millis;

/// A node that has not reported by then how long a machine was paused never will: its process was restarted.
const PAUSE_REPORT_TIMEOUT: Millis = Millis(2_000);

/// Can the machine be moved to that node while it runs? Both ends must support it, and a machine that a later version
/// replaces is not worth it.
pub(super) fn can_move_live(ctx: &PlanContext<'_>, it: &RunningMigration<'_>, target: &NodeId) -> bool {
    let able = executor_fact(ctx, it, &it.record.source).zip(executor_fact(ctx, it, target));
    let runs = |claim: &Claim| {
        let instance = ctx.reported_instance(it.slot(), claim);
        claim.version == it.service.version
            && instance.is_some_and(|instance| instance.phase == InstancePhase::Running)
    };
    able.is_some_and(|(from, to)| from.can_migrate_live_to(to)) && it.source_claim().is_some_and(runs)
}

/// Why it is not known yet whether the machine can move while it runs. Waiting for that costs less than stopping it.
pub(super) fn explain_unavailable_source(ctx: &PlanContext<'_>, it: &RunningMigration<'_>) -> Option<String> {
    let Workload::Machine(_) = &it.service.spec.workload else { return None };
    let known = executor_fact(ctx, it, &it.record.source)?;
    let why = known.unavailable.as_ref()?;
    Some(format!("{} on {} cannot let it go: {}; {}", known.kind, it.record.source, why.why, why.remedy))
}

fn executor_fact<'a>(
    ctx: &PlanContext<'a>,
    it: &RunningMigration<'_>,
    node: &NodeId,
) -> Option<&'a ExecutorFact> {
    let kind = it.service.spec.workload.executor_kind();
    ctx.last_contact(node)?.report.executors.iter().find(|fact| fact.kind == kind)
}

/// The part of the migration until the source's claim ends. The machine may have left before, and is not affected by
/// that.
pub(super) fn drive_live_copy(ctx: &mut PlanContext<'_>, it: &RunningMigration<'_>) {
    let source = &it.record.source;
    let Some(target) = &it.record.target else { return it.fail(ctx, "no target was chosen") };
    if ctx.is_lost(target) {
        let goes_on = if it.record.has_left_source() { "starts anew" } else { "goes on" };
        return it.fail(ctx, format!("{target} is lost; {} {goes_on} on {source}", it.slot()));
    }
    if it.record.has_left_source() {
        if it.source_claim().is_none_or(|claim| ctx.is_ending(it.slot(), claim)) {
            // Only that claim could be handed on. What came to the target has not run there, and is dropped.
            return it.fail(ctx, format!("{source} was lost to it on its way: {} starts anew", it.slot()));
        }
        if ctx.reserve_token(it.slot()) {
            ctx.interrupted.insert(it.slot().clone());
            it.take_step(ctx, OperationStep::Switchover);
        }
        return;
    }
    let stops = match it.source_claim() {
        None => Some(format!("{} is not on {source} any more", it.slot())),
        Some(claim) if claim.stop.is_some() || ctx.is_ending(it.slot(), claim) => {
            Some(format!("{} is stopped on {source} anyway", it.slot()))
        }
        Some(_) => None,
    };
    // Only the target can end a cancelled move, because it sees whether the machine has left already.
    let stops = stops.or_else(|| {
        (it.operation.cancelling && was_never_begun(ctx, it, target)).then(|| "cancelled".to_owned())
    });
    match stops {
        Some(why) => it.fail(ctx, why),
        None => record_copy_pass(ctx, it, target, PASS_RUNNING, |ctx, why| it.fail(ctx, why)),
    }
}

/// Does the target know that the move is cancelled, without having begun anything for it?
fn was_never_begun(ctx: &PlanContext<'_>, it: &RunningMigration<'_>, target: &NodeId) -> bool {
    let knows = ctx.last_contact(target).is_some_and(|heard| heard.report.revision >= it.operation.changed);
    knows && transfer_report(ctx, it, target, PASS_RUNNING).is_none()
}

/// The part from the end of the source's claim until the machine runs at the target.
pub(super) fn drive_live_arrival(ctx: &mut PlanContext<'_>, it: &RunningMigration<'_>) {
    let source = &it.record.source;
    let Some(target) = &it.record.target else { return it.fail(ctx, "no target was chosen") };
    if ctx.is_lost(target) {
        return it.roll_back(ctx, format!("{target} was lost with the machine in it"));
    }
    let Some(claim) = it.granted_claim(target) else {
        if it.record.granted.is_some() {
            return it.fail(ctx, format!("the instance on {target} ended: failover decides where it goes"));
        }
        if it.source_claim().is_some() {
            let because = format!("it moves to {target}");
            return it.report_waiting(ctx, WaitCause::Stopping { node: source.clone(), because });
        }
        if let Some(other) = it.other_running_node(ctx) {
            return it.fail(ctx, format!("{} runs on {other} already", it.slot()));
        }
        return it.try_grant_slot(ctx, target, format!("migration {} from {source}", it.id));
    };
    if claim.stop.is_some() {
        return it.fail(ctx, format!("{} was told to stop on {target}", it.slot()));
    }
    let paused = transfer_report(ctx, it, target, PASS_RUNNING).and_then(|report| report.paused);
    match ctx.reported_instance(it.slot(), claim) {
        // How long it was paused is known a moment after it resumes.
        Some(instance)
            if instance.phase == InstancePhase::Running
                && (paused.is_some() || instance.phase_age >= PAUSE_REPORT_TIMEOUT) =>
        {
            return it.take_step(ctx, OperationStep::Verify { paused });
        }
        Some(instance) if instance.phase != InstancePhase::Running => {
            if let Some(why) = explain_failed_start(instance, it.service.spec_of(claim.version)) {
                return it.fail(ctx, format!("{} on {target} {why}", it.slot()));
            }
        }
        Some(_) | None => {}
    }
    it.report_waiting(ctx, WaitCause::Starting { node: target.clone() });
}
