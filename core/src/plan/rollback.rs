//! Rolls a migration back after its source has stopped: ends the target's claim, copies back what it wrote, and gives
//! the source a new grant, never the old token. If data cannot be copied back and may not be lost, the slot stays with them.

use super::migration::{RunningMigration, explain_failed_start, record_copy_pass, transfer_report};
use super::placement::{PlacementRequest, choose_node};
use crate::command::{Command, OperationStep};
use crate::ids::NodeId;
use crate::observation::{InstancePhase, TransferOutcome};
use crate::plan::context::PlanContext;
use crate::plan_report::{Refusal, WaitCause};
use crate::state::{Claim, PASS_BACK};

/// Takes a rollback as far as possible.
pub(super) fn drive_rollback(ctx: &mut PlanContext<'_>, it: &RunningMigration<'_>) {
    let source = &it.record.source;
    if let Some(claim) = it.granted_claim(source) {
        return finish_rollback(ctx, it, claim);
    }
    if ctx.is_lost(source) {
        return it.fail(ctx, format!("{source} is lost too: failover decides where it goes"));
    }
    if it.source_claim().is_some() {
        let because = "it stops before it starts again".to_owned();
        return it.report_waiting(ctx, WaitCause::Stopping { node: source.clone(), because });
    }
    let target = it.record.target.as_ref();
    if let Some((node, claim)) = target.and_then(|node| Some((node, it.granted_claim(node)?)))
        && (it.service.exclusive || !ctx.is_lost(node))
    {
        return stop_target(ctx, it, node, claim);
    }
    if let Some(other) = it.other_running_node(ctx) {
        return it.fail(ctx, format!("{} runs on {other} already", it.slot()));
    }
    if let Some(refusal) = source_refusal(ctx, it) {
        if !matches!(refusal, Refusal::NotAlive(_)) {
            return it.fail(ctx, format!("{source} cannot take it back: {refusal}; failover decides"));
        }
        return it.report_waiting(
            ctx,
            WaitCause::Other { detail: format!("{source} cannot take it back yet: {refusal}") },
        );
    }
    let loss = match target.filter(|_| has_run_at_target(ctx, it)) {
        Some(node) => match check_copied_back(ctx, it, node) {
            Ok(loss) => loss,
            Err(()) => return record_copy_pass(ctx, it, source, PASS_BACK, |_, _| {}),
        },
        None => None,
    };
    let why = it.record.rollback.as_deref().unwrap_or("rolled back");
    let because = match loss {
        Some(loss) => format!("migration {} is undone ({why}); {loss}", it.id),
        None => format!("migration {} is undone ({why})", it.id),
    };
    it.try_grant_slot(ctx, source, because);
}

/// The target's claim has to end first, by its acknowledgement or by other evidence.
fn stop_target(ctx: &mut PlanContext<'_>, it: &RunningMigration<'_>, node: &NodeId, claim: &Claim) {
    let because = format!("migration {} is undone", it.id);
    if claim.stop.is_none() && !ctx.is_ending(it.slot(), claim) && ctx.reserve_token(it.slot()) {
        ctx.push_command(Command::StopClaim {
            slot: it.slot().clone(),
            token: claim.token,
            because: because.clone(),
            operation: Some(it.id),
        });
    }
    it.report_waiting(ctx, WaitCause::Stopping { node: node.clone(), because });
}

/// Why the source cannot take its slot back now.
fn source_refusal(ctx: &PlanContext<'_>, it: &RunningMigration<'_>) -> Option<Refusal> {
    let source = &it.record.source;
    let request = PlacementRequest {
        required_node: Some(source),
        capacity_reserved: true,
        ignores_cordon: true,
        ..PlacementRequest::anywhere(it.slot(), &it.service.spec)
    };
    let refusals = choose_node(ctx, &request).err()?;
    refusals.into_iter().find(|(node, _)| node == source).map(|(_, refusal)| refusal)
}

/// Did an instance run at the target? Only then can it have written anything there.
fn has_run_at_target(ctx: &PlanContext<'_>, it: &RunningMigration<'_>) -> bool {
    let ended = ctx.state.slots.get(it.slot()).and_then(|slot| slot.last_ended.as_ref());
    it.has_state()
        && ctx.state.data_home(it.slot()).is_none_or(|home| Some(&home.node) == it.record.target.as_ref())
        && it.record.passes + 1 >= PASS_BACK
        && ended.is_some_and(|end| {
            Some(end.token) == it.record.granted && Some(&end.node) == it.record.target.as_ref()
        })
}

/// Is the target's state back at the source (`Ok`, with what is lost if it could not be copied), or still on its way?
fn check_copied_back(
    ctx: &PlanContext<'_>,
    it: &RunningMigration<'_>,
    target: &NodeId,
) -> Result<Option<String>, ()> {
    if it.record.passes >= PASS_BACK {
        return Ok(None);
    }
    let lost = format!("what it wrote on {target} stays there");
    if ctx.is_lost(target) {
        return Ok(Some(lost));
    }
    match transfer_report(ctx, it, &it.record.source, PASS_BACK)
        .and_then(|transfer| transfer.outcome.as_ref())
    {
        Some(TransferOutcome::Failed(why)) => Ok(Some(format!("{lost}: {why}"))),
        Some(TransferOutcome::Complete { .. }) | None => Err(()),
    }
}

/// Done when the instance runs at the source, or has failed there.
fn finish_rollback(ctx: &mut PlanContext<'_>, it: &RunningMigration<'_>, claim: &Claim) {
    let source = &it.record.source;
    let instance = ctx.reported_instance(it.slot(), claim);
    let settled = instance.is_some_and(|instance| {
        instance.phase == InstancePhase::Running
            || explain_failed_start(instance, it.service.spec_of(claim.version)).is_some()
    });
    if settled || ctx.find_data_failure(it.slot()).is_some() || ctx.is_lost(source) || claim.stop.is_some() {
        return it.take_step(ctx, OperationStep::Finish);
    }
    it.report_waiting(ctx, WaitCause::Starting { node: source.clone() });
}
