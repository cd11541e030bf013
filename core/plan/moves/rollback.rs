//! Rolls a migration back after its source has stopped: ends the target's claim, copies back what the target wrote, and
//! gives the source a new grant. The old token is never reused, because the source's guard has accepted the higher
//! token of the stop. If the data cannot be copied back and may not be lost, the slot stays with its data.

use quorate_model::ids::NodeId;
use quorate_model::observation::{InstancePhase, TransferOutcome};
use quorate_state::command::{Command, OperationStep};
use quorate_state::plan_report::{Refusal, StopPurpose, WaitCause, WaitReason};
use quorate_state::{Claim, PASS_BACK};

use crate::context::PlanContext;
use crate::moves::migration::{RunningMigration, explain_failed_start, record_copy_pass, transfer_report};
use crate::nodes::evidence::explain_kept_claim;
use crate::placement::node_choice::{PlacementRequest, choose_node};

/// Advances a rollback by one step, or reports what it waits for.
pub(crate) fn drive_rollback(ctx: &mut PlanContext<'_>, migration: &RunningMigration<'_>) {
    let source = &migration.record.source;
    if let Some(claim) = migration.granted_claim(source) {
        return finish_rollback(ctx, migration, claim);
    }
    if ctx.is_shutting_down(source) {
        return migration
            .fail(ctx, format!("{source} cannot take it back, because its host is shutting down"));
    }
    if ctx.is_lost(source) {
        return migration.fail(ctx, format!("{source} is lost too: failover decides where it goes"));
    }
    if migration.source_claim().is_some() {
        let because = StopPurpose::StartAgain;
        return migration.report_waiting(ctx, WaitCause::Stopping { node: source.clone(), because });
    }
    let target = migration.record.target.as_ref();
    if let Some((node, claim)) = target.and_then(|node| Some((node, migration.granted_claim(node)?)))
        && (migration.service.exclusive || !ctx.is_lost(node))
    {
        if explain_kept_claim(ctx, migration.slot(), claim).is_some() {
            return migration
                .fail(ctx, format!("{node} is lost, and {} may still run there", migration.slot()));
        }
        return stop_target(ctx, migration, node, claim);
    }
    if let Some(other) = migration.other_running_node(ctx) {
        return migration.fail(ctx, format!("{} runs on {other} already", migration.slot()));
    }
    if let Some(refusal) = source_refusal(ctx, migration) {
        if !matches!(refusal, Refusal::NotAlive(_)) {
            return migration.fail(ctx, format!("{source} cannot take it back: {refusal}; failover decides"));
        }
        return migration
            .report_waiting(ctx, WaitCause::Other(WaitReason::SourceNotReady(source.clone(), refusal)));
    }
    let loss = match target.filter(|_| has_run_at_target(ctx, migration)) {
        Some(node) => match check_copied_back(ctx, migration, node) {
            Ok(loss) => loss,
            Err(()) => return record_copy_pass(ctx, migration, source, PASS_BACK, |_, _| {}),
        },
        None => None,
    };
    let why = migration.record.rollback.as_deref().unwrap_or("rolled back");
    let because = match loss {
        Some(loss) => format!("migration {} is undone ({why}); {loss}", migration.id),
        None => format!("migration {} is undone ({why})", migration.id),
    };
    migration.try_grant_slot(ctx, source, because);
}

/// The target's claim has to end first, by its acknowledgement or by other evidence.
fn stop_target(ctx: &mut PlanContext<'_>, migration: &RunningMigration<'_>, node: &NodeId, claim: &Claim) {
    let because = format!("migration {} is undone", migration.id);
    if claim.stop.is_none() && !ctx.is_ending(migration.slot(), claim) && ctx.reserve_token(migration.slot())
    {
        ctx.push_command(Command::StopClaim {
            slot: migration.slot().clone(),
            token: claim.token,
            because: because.clone(),
            operation: Some(migration.id),
        });
    }
    let because = StopPurpose::Ordered(because);
    migration.report_waiting(ctx, WaitCause::Stopping { node: node.clone(), because });
}

/// Why the source cannot take its slot back now.
fn source_refusal(ctx: &PlanContext<'_>, migration: &RunningMigration<'_>) -> Option<Refusal> {
    let source = &migration.record.source;
    let request = PlacementRequest {
        required_node: Some(source),
        capacity_reserved: true,
        ignores_cordon: true,
        ..PlacementRequest::anywhere(migration.slot(), &migration.service.spec)
    };
    let refusals = choose_node(ctx, &request).err()?;
    refusals.into_iter().find(|(node, _)| node == source).map(|(_, refusal)| refusal)
}

/// True if an instance with state ran on the target, and so may have written data there.
fn has_run_at_target(ctx: &PlanContext<'_>, migration: &RunningMigration<'_>) -> bool {
    let ended = ctx.state.slots.get(migration.slot()).and_then(|slot| slot.last_ended.as_ref());
    migration.has_state()
        && ctx
            .state
            .data_home(migration.slot())
            .is_none_or(|home| Some(&home.node) == migration.record.target.as_ref())
        && migration.record.passes + 1 >= PASS_BACK
        && ended.is_some_and(|end| {
            Some(end.token) == migration.record.granted && Some(&end.node) == migration.record.target.as_ref()
        })
}

/// Returns `Err` while the copy back to the source is in progress. Afterwards returns `Ok`, with a description of the
/// lost writes if the copy was not possible.
fn check_copied_back(
    ctx: &PlanContext<'_>,
    migration: &RunningMigration<'_>,
    target: &NodeId,
) -> Result<Option<String>, ()> {
    if migration.record.passes >= PASS_BACK {
        return Ok(None);
    }
    let lost = format!("what it wrote on {target} stays there");
    if ctx.is_lost(target) {
        return Ok(Some(lost));
    }
    match transfer_report(ctx, migration, &migration.record.source, PASS_BACK)
        .and_then(|transfer| transfer.outcome.as_ref())
    {
        Some(TransferOutcome::Failed(why)) => Ok(Some(format!("{lost}: {why}"))),
        Some(TransferOutcome::Complete { .. }) | None => Err(()),
    }
}

/// Done when the instance runs at the source, or has failed there.
fn finish_rollback(ctx: &mut PlanContext<'_>, migration: &RunningMigration<'_>, claim: &Claim) {
    let source = &migration.record.source;
    let instance = ctx.reported_instance(migration.slot(), claim);
    let settled = instance.is_some_and(|instance| {
        instance.phase == InstancePhase::Running
            || explain_failed_start(instance, migration.service.spec_of(claim.version)).is_some()
    });
    if settled
        || ctx.find_data_failure(migration.slot()).is_some()
        || ctx.is_lost(source)
        || claim.stop.is_some()
    {
        return migration.take_step(ctx, OperationStep::Finish);
    }
    migration.report_waiting(ctx, WaitCause::Starting { node: source.clone() });
}
