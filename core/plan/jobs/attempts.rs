//! Records in State how job attempts ended, based on node reports.

use quorate_model::ids::SlotId;
use quorate_model::job::{AttemptEnd, RunOutcome, ShardStatus};
use quorate_model::observation::{ExitKind, InstancePhase, InstanceReport, RunEnd};
use quorate_model::units::Millis;
use quorate_state::Claim;
use quorate_state::command::{Command, RunStep};

use crate::context::PlanContext;

pub(crate) fn record_attempt(ctx: &mut PlanContext<'_>, slot: &SlotId, claim: &Claim) {
    let Some((id, status)) = ctx.state.attempt_of_claim(slot, claim.token) else { return };
    let step = match ctx.reported_instance(slot, claim) {
        Some(instance) => {
            read_end(claim, instance).map(|end| RunStep::End(id, Some(instance.started_at), end))
        }
        None if *status == ShardStatus::Running && is_without_trace(ctx, slot, claim) => Some(RunStep::Stop(
            id,
            RunOutcome::Lost.with_detail(format!("{} took it, and cannot tell whether it ran", claim.node)),
        )),
        None => None,
    };
    // Recording an end also orders the claim to stop, which needs the slot's token.
    if let Some(step) = step.filter(|_| ctx.reserve_token(slot)) {
        ctx.push_command(Command::AdvanceRun(step));
    }
}

/// True if the guard has accepted the claim's token. The caller has found no instance, so the attempt may or may not
/// have run. A service would be started again, but an attempt never is.
fn is_without_trace(ctx: &PlanContext<'_>, slot: &SlotId, claim: &Claim) -> bool {
    let received = ctx.last_contact(&claim.node).filter(|received| received.report.boot == claim.boot);
    received
        .and_then(|received| received.report.slots.get(slot))
        .is_some_and(|report| report.highest_token == claim.token)
}

fn read_end(claim: &Claim, instance: &InstanceReport) -> Option<AttemptEnd> {
    let (end, outcome, code, took) = match &instance.phase {
        InstancePhase::StartFailed(why) => {
            let outcome = if claim.stop.is_some() { RunOutcome::Lost } else { RunOutcome::Failed };
            (RunEnd::StartFailed(why.clone()), outcome, None, Millis(0))
        }
        InstancePhase::Exited(reason) => {
            let outcome = match reason.kind {
                ExitKind::Completed => RunOutcome::Succeeded,
                kind if kind == ExitKind::Lost || reason.was_ended_by_host() => RunOutcome::Lost,
                _ => RunOutcome::Failed,
            };
            (RunEnd::Exited(reason.clone()), outcome, reason.code, instance.last_run_length)
        }
        _ => return None,
    };
    let (detail, output) = match (outcome, &claim.stop) {
        (RunOutcome::Succeeded, _) if matches!(&end, RunEnd::Exited(reason) if reason.signal.is_some()) => (
            "it left background processes, which were killed; end the script with `wait`".to_owned(),
            String::new(),
        ),
        (RunOutcome::Succeeded, _) => Default::default(),
        (RunOutcome::Lost, Some(stop)) => (stop.because.clone(), String::new()),
        _ => (format!("on {} it {end}", claim.node), instance.last_output().collect::<Vec<_>>().join("\n")),
    };
    Some(AttemptEnd { result: outcome.with_detail(detail), code, took, output })
}
