//! Drives a migration that moves only data: choose a target, copy once, and confirm the folder there. Any failure leaves
//! the newest data at the source.

use quorate_state::command::OperationStep;
use quorate_state::plan_report::{WaitCause, WaitReason};
use quorate_state::{MigrationPhase, PASS_STOPPED};

use crate::context::PlanContext;
use crate::data::records::{confirm_if_prepared, explain_unchecked_data};
use crate::holds::explain_held_data;
use crate::moves::fault_migrations::{choose_release_step, may_release};
use crate::moves::migration::{RunningMigration, record_copy_pass};
use crate::placement::node_choice::{PlacementRequest, choose_node};

pub(crate) fn drive_data_move(ctx: &mut PlanContext<'_>, migration: &RunningMigration<'_>) {
    if let Some(why) = explain_obsolete_data_move(ctx, migration) {
        return migration.fail(ctx, why);
    }
    if fits_at_home_again(ctx, migration) {
        return migration.take_step(ctx, choose_release_step(ctx, migration.record));
    }
    let slot = migration.slot();
    if let Some(reason) = explain_unchecked_data(ctx, slot) {
        return migration.report_waiting(ctx, WaitCause::Other(reason));
    }
    let Some(target) = &migration.record.target else { return choose_data_target(ctx, migration) };
    if migration.record.phase == MigrationPhase::Switchover {
        return record_copy_pass(ctx, migration, target, PASS_STOPPED, |ctx, why| migration.fail(ctx, why));
    }
    if let Some((_, why)) = ctx.find_data_failure(slot) {
        return migration.fail(ctx, format!("{target} cannot put the copy in place: {why}"));
    }
    confirm_if_prepared(ctx, slot);
    let reason = WaitReason::PlacingCopy(target.clone());
    migration.report_waiting(ctx, WaitCause::Other(reason));
}

/// True if the planner began the move because the data's node refused the slot, and that node would take it now. The
/// service is down for the whole copy, so starting it at home is quicker.
fn fits_at_home_again(ctx: &PlanContext<'_>, migration: &RunningMigration<'_>) -> bool {
    let record = migration.record;
    let request = PlacementRequest {
        required_node: Some(&record.source),
        capacity_reserved: true,
        ..PlacementRequest::anywhere(migration.slot(), &migration.service.spec)
    };
    migration.operation.is_automatic()
        && record.parent.is_none()
        && record.wanted_target.is_none()
        && record.is_source_untouched()
        && ctx.is_wanted(migration.slot())
        && choose_node(ctx, &request).is_ok()
        && may_release(ctx, record)
}

fn explain_obsolete_data_move(ctx: &PlanContext<'_>, migration: &RunningMigration<'_>) -> Option<String> {
    let slot = migration.slot();
    let record = migration.record;
    // Once the copy is complete, the source is no longer needed.
    let source = (record.passes < PASS_STOPPED).then_some(&record.source);
    let lost = [source, record.target.as_ref()].into_iter().flatten().find(|node| ctx.is_lost(node));
    if migration.operation.cancelling {
        Some("cancelled".to_owned())
    } else if let Some(hold) =
        explain_held_data(ctx.state, &slot.service).filter(|_| record.is_source_untouched())
    {
        Some(hold.to_string())
    } else if let Some(node) = lost {
        Some(format!("{node} is lost"))
    } else if let Some(target) =
        record.target.as_ref().filter(|it| ctx.node_record(it).is_some_and(|it| it.cordoned))
    {
        // A drain of that node would not see the data coming.
        Some(format!("{target} was cordoned"))
    } else if let Some(target) = record.target.as_ref().filter(|target| ctx.is_shutting_down(target)) {
        Some(format!("{target} is shutting down"))
    } else if let Some(source) = source.filter(|it| ctx.is_shutting_down(it) && !ctx.is_handing_over(it)) {
        Some(format!("{source} is shutting down, and has no time left for the copy"))
    } else if ctx.service_record(&slot.service).is_none_or(|it| it.spec.state.dir.is_none() || it.deleting) {
        Some(format!("{} does not need its data any more", slot.service))
    } else if ctx.state.is_data_in_use(slot) || ctx.state.find_data_node(slot) != Some(&record.source) {
        Some(format!("{slot} has an instance again"))
    } else {
        None
    }
}

fn choose_data_target(ctx: &mut PlanContext<'_>, migration: &RunningMigration<'_>) {
    let slot = migration.slot();
    let spec = &migration.service.spec;
    let source = &migration.record.source;
    let wanted = migration.record.wanted_target.as_ref();
    let request = PlacementRequest {
        required_node: wanted,
        excluded_node: Some(source),
        ..PlacementRequest::moving(ctx.state, slot, spec)
    };
    let choice = choose_node(ctx, &request);
    if !migration.check_cargo(ctx, choice.is_ok()) {
        return;
    }
    match choice {
        Ok(choice) => {
            ctx.reserve_target(slot, &choice.node, spec);
            migration.take_step(ctx, OperationStep::Prepare { target: choice.node, live: false });
        }
        Err(refusals) => {
            let asked =
                refusals.iter().filter(|(node, _)| node != source && wanted.is_none_or(|it| it == node));
            let reasons: Vec<String> = asked.map(|(node, refusal)| format!("{node}: {refusal}")).collect();
            migration.fail(ctx, format!("no node can take {slot}: {}", reasons.join("; ")));
        }
    }
}
