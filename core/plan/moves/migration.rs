//! Drives each migration one step at a time: choose a target, copy state, switch over, grant, verify health.
//!
//! The target is granted the slot only after the source's claim has ended by evidence, so the two instances never
//! overlap. State is copied once while the source runs and again after it has stopped, so the target has every write. A
//! failure before the switchover ends the migration and leaves the source running. A later failure returns the slot to
//! the source (see `rollback`), or leaves the decision to failover. A source that has stopped gets the slot back by a
//! new grant, never under its old token.

use quorate_model::ids::{NodeId, OperationId, SlotId};
use quorate_model::observation::{Health, InstancePhase, InstanceReport, TransferOutcome, TransferReport};
use quorate_model::spec::{RestartWhen, ServiceSpec};
use quorate_state::command::OperationStep;
use quorate_state::plan_report::{Refusal, StopPurpose, WaitCause, WaitReason};
use quorate_state::{
    Claim, MigrationPhase, MigrationRecord, Operation, OperationKind, PASS_RUNNING, PASS_STOPPED,
    ServiceRecord,
};

use crate::context::PlanContext;
use crate::data::{data_move, standby_nodes::choose_standby_target};
use crate::holds::{explain_held_back, explain_held_move};
use crate::moves::fault_migrations::{choose_release_step, has_recovered, is_fault_move, may_release};
use crate::moves::{live_migration, rollback, stack_moves};
use crate::placement::node_choice::{PlacementChoice, PlacementRequest, choose_node};
use crate::placement::{grants, host_units::explain_stray_unit};
use crate::relations::start_order::{explain_step_wait, explain_unmet};
use crate::relations::stop_order::stop_dependants;
use crate::releases::image_traits::awaits_image_check;
use crate::releases::supplies::{MissingSupply, explain_fetching, find_missing_supply};

/// Added to the time a start may take before the new instance counts as failed.
pub(crate) const START_MARGIN_MS: u64 = 10_000;
/// A migration that may go anywhere fails once its copy has failed on this many nodes.
const MAX_COPY_TARGETS: usize = 3;

pub(crate) struct RunningMigration<'a> {
    pub id: OperationId,
    pub operation: &'a Operation,
    pub record: &'a MigrationRecord,
    pub service: &'a ServiceRecord,
    pub claims: &'a [Claim],
}

impl<'a> RunningMigration<'a> {
    pub fn slot(&self) -> &'a SlotId {
        &self.record.slot
    }

    /// The claim on the source, until that claim ends.
    pub fn source_claim(&self) -> Option<&'a Claim> {
        self.claims.iter().find(|claim| claim.token == self.record.source_token)
    }

    /// A claim that this migration made on a node.
    pub fn granted_claim(&self, node: &NodeId) -> Option<&'a Claim> {
        self.claims.iter().find(|claim| claim.operation == Some(self.id) && claim.node == *node)
    }

    /// Another live node that runs the slot, such as a node that was lost and came back with its instance.
    pub fn other_running_node(&self, ctx: &PlanContext<'_>) -> Option<&'a NodeId> {
        let is_other_active = |claim: &&Claim| {
            claim.stop.is_none() && claim.operation != Some(self.id) && !ctx.is_lost(&claim.node)
        };
        self.claims.iter().find(is_other_active).map(|claim| &claim.node)
    }

    /// True if the migration copies state. Fixed at the switchover, so a later change of the spec has no effect.
    pub fn has_state(&self) -> bool {
        if self.record.phase < MigrationPhase::Switchover {
            self.service.spec.state.dir.is_some()
        } else {
            self.record.passes >= PASS_RUNNING
        }
    }

    /// True if the instance is leaving a node on which it fails. Such a migration never returns it there because it fails
    /// on the target too: the same rule then applies to the target.
    fn is_for_fault(&self, ctx: &PlanContext<'_>) -> bool {
        is_fault_move(ctx, self.operation, self.record)
    }

    pub fn take_step(&self, ctx: &mut PlanContext<'_>, step: OperationStep) {
        ctx.advance_operation(self.id, self.operation, step);
    }

    pub fn fail(&self, ctx: &mut PlanContext<'_>, because: impl Into<String>) {
        self.take_step(ctx, OperationStep::Fail { because: because.into() });
    }

    pub fn roll_back(&self, ctx: &mut PlanContext<'_>, because: impl Into<String>) {
        if ctx.reserve_token(self.slot()) {
            self.take_step(ctx, OperationStep::RollBack { because: because.into() });
        }
    }

    /// Grants the slot to a node unless another claim is in the way. If that claim is active, the migration fails as
    /// unnecessary; otherwise the migration waits for the claim to end.
    pub fn try_grant_slot(&self, ctx: &mut PlanContext<'_>, node: &NodeId, because: String) {
        if let Some(reason) = grants::explain_duplicate_claims(ctx, &self.slot().service, self.service) {
            return self.report_waiting(ctx, WaitCause::Other(reason));
        }
        if ctx.state.tracked_state_dir(self.slot(), self.service.version, node).is_some()
            && let Err(home) = ctx.state.choose_data_source(self.slot(), node, Some(self.id))
        {
            let cause = self.record.rollback.as_ref().map(|why| format!("{why}; ")).unwrap_or_default();
            return self.fail(ctx, format!("{cause}the newest data of {} stay on {home}", self.slot()));
        }
        match grants::blocking_claim(ctx, self.slot(), self.service, node) {
            None => grants::try_grant_slot(ctx, self.slot(), self.service, node, Some(self.id), because),
            Some(claim) if claim.stop.is_none() && !ctx.is_lost(&claim.node) => {
                self.fail(ctx, format!("{} runs on {} already", self.slot(), claim.node));
            }
            Some(claim) => {
                let because = StopPurpose::StartElsewhere;
                self.report_waiting(ctx, WaitCause::Stopping { node: claim.node.clone(), because });
            }
        }
    }

    pub fn report_waiting(&self, ctx: &mut PlanContext<'_>, cause: WaitCause) {
        ctx.report_operation_waiting(self.id, self.slot(), cause, None);
    }

    /// Fails a migration that has no target yet if its data cannot be copied. Before it is refused for that, or for
    /// their size, it waits until the source has looked at them again. Returns true if the migration may continue.
    pub fn check_cargo(&self, ctx: &mut PlanContext<'_>, has_found_node: bool) -> bool {
        let cargo = ctx.room.find_cargo(self.slot());
        let obstacles = cargo.explain_obstacles();
        let lacks_room = !has_found_node && !ctx.room.list_shortages(&cargo).is_empty();
        if (obstacles.is_some() || lacks_room) && !cargo.is_checked_for(self.id) {
            let reason = WaitReason::CheckingData(self.record.source.clone());
            self.report_waiting(ctx, WaitCause::Other(reason));
            return false;
        }
        let Some(why) = obstacles else { return true };
        self.fail(ctx, why);
        false
    }
}

pub(crate) fn drive_migrations(ctx: &mut PlanContext<'_>) {
    for (id, operation) in ctx.running_operations() {
        let OperationKind::Migration(record) = &operation.kind else { continue };
        let fail = |ctx: &mut PlanContext<'_>, because: String| {
            ctx.advance_operation(id, operation, OperationStep::Fail { because });
        };
        let Some(service) = &ctx.state.service_to_start(&record.slot) else {
            fail(ctx, format!("{} does not exist any more", record.slot.service));
            continue;
        };
        if ctx.is_finished(&record.slot) && !record.moves_only_data() {
            // In the verifying phase, the instance has moved and finished its work on the target, which is a success.
            if record.phase == MigrationPhase::Verifying {
                ctx.advance_operation(id, operation, OperationStep::Finish);
            } else {
                fail(ctx, format!("the work of {} has ended", record.slot));
            }
            continue;
        }
        if !ctx.is_wanted(&record.slot) && !record.moves_only_data() {
            fail(ctx, format!("{} is not wanted any more", record.slot));
            continue;
        }
        let migration =
            RunningMigration { id, operation, record, service, claims: ctx.slot_claims(&record.slot) };
        let mut ends =
            [Some(&record.source), record.target.as_ref(), record.wanted_target.as_ref()].into_iter();
        if let Some(node) = ends.find_map(|node| node.filter(|node| ctx.is_yet_to_be_heard(node))) {
            let reason = WaitReason::NewLeader { leader: ctx.observed.me.clone(), unheard: node.clone() };
            migration.report_waiting(ctx, WaitCause::Other(reason));
            continue;
        }
        match record.phase {
            _ if record.moves_only_data() => data_move::drive_data_move(ctx, &migration),
            _ if record.is_source_untouched()
                && migration.is_for_fault(ctx)
                && has_recovered(ctx, service, &record.source)
                && may_release(ctx, record) =>
            {
                migration.take_step(ctx, choose_release_step(ctx, record));
            }
            MigrationPhase::Planned => drive_planned(ctx, &migration),
            MigrationPhase::Copying if record.live.is_some() => {
                live_migration::drive_live_copy(ctx, &migration);
            }
            MigrationPhase::Preparing | MigrationPhase::Copying => drive_copying(ctx, &migration),
            MigrationPhase::Switchover if record.has_left_source() => {
                live_migration::drive_live_arrival(ctx, &migration);
            }
            MigrationPhase::Switchover => drive_switchover(ctx, &migration),
            // After a live migration this is the same running machine, so its health says nothing about the move.
            MigrationPhase::Verifying if record.has_left_source() => {
                let claim = record.target.as_ref().and_then(|target| migration.granted_claim(target));
                match claim.filter(|claim| !ctx.is_ending(migration.slot(), claim)) {
                    Some(_) => migration.take_step(ctx, OperationStep::Finish),
                    None => migration.fail(ctx, "its new instance ended: failover decides where it goes"),
                }
            }
            MigrationPhase::Verifying => drive_verifying(ctx, &migration),
            MigrationPhase::RollingBack => rollback::drive_rollback(ctx, &migration),
            MigrationPhase::Done | MigrationPhase::RolledBack => {
                migration.take_step(ctx, OperationStep::Finish);
            }
        }
    }
}

/// Explains why a migration should end before the switchover. Ending it then leaves the source untouched.
fn explain_obsolete_move(ctx: &PlanContext<'_>, migration: &RunningMigration<'_>) -> Option<String> {
    let source = &migration.record.source;
    if migration.operation.cancelling {
        return Some("cancelled".to_owned());
    }
    if let Some(hold) = explain_held_move(ctx.state, &migration.slot().service) {
        return Some(hold.to_string());
    }
    match migration.source_claim() {
        None => Some(format!("{} is not on {source} any more", migration.slot())),
        Some(claim) if ctx.is_ending(migration.slot(), claim) => {
            Some(format!("{} has ended on {source}", migration.slot()))
        }
        Some(_) if ctx.is_lost(source) => Some(format!("{source} is lost: failover decides where it goes")),
        Some(claim) if ctx.is_held_back(migration.slot(), claim) => {
            Some(explain_held_back(ctx.state, migration.slot(), claim, migration.service).to_string())
        }
        Some(claim) if claim.stop.is_some() => {
            Some(format!("{} is stopped on {source} anyway", migration.slot()))
        }
        Some(claim)
            if migration.service.spec_of(claim.version).state.dir != migration.service.spec.state.dir =>
        {
            Some(format!(
                "the state folder of {} changes with version {}",
                migration.slot(),
                migration.service.version
            ))
        }
        Some(_) => None,
    }
}

fn drive_planned(ctx: &mut PlanContext<'_>, migration: &RunningMigration<'_>) {
    if let Some(why) = explain_obsolete_move(ctx, migration) {
        return migration.fail(ctx, why);
    }
    if let Some((node, why)) = ctx.find_data_failure(migration.slot()) {
        return migration.fail(ctx, format!("{node} cannot provide the data of {}: {why}", migration.slot()));
    }
    // Until the source's folder is confirmed, it is not known which data would be copied.
    if ctx.pending_data(migration.slot()).is_some() {
        return migration.report_waiting(ctx, WaitCause::Starting { node: migration.record.source.clone() });
    }
    if let Err(detail) = ctx.check_may_interrupt(migration.slot())
        && let Some(other) = ctx.other_unplaced_slot(migration.slot())
    {
        // This migration would take the capacity that the unplaced slot needs, and then wait for that slot.
        return match migration.record.parent {
            Some(_) => migration.report_waiting(ctx, WaitCause::Throttled(detail)),
            None => migration.fail(ctx, format!("{other} has no place yet: {detail}")),
        };
    }
    choose_target(ctx, migration, migration.record.wanted_target.as_ref());
}

fn find_target(
    ctx: &PlanContext<'_>,
    migration: &RunningMigration<'_>,
    wanted: Option<&NodeId>,
) -> Result<PlacementChoice, Vec<(NodeId, Refusal)>> {
    let request = PlacementRequest {
        required_node: wanted,
        excluded_node: Some(&migration.record.source),
        ..PlacementRequest::moving(ctx.state, migration.slot(), &migration.service.spec)
    };
    choose_standby_target(ctx, &request).map_or_else(|| choose_node(ctx, &request), Ok)
}

fn choose_target(ctx: &mut PlanContext<'_>, migration: &RunningMigration<'_>, wanted: Option<&NodeId>) {
    let source = &migration.record.source;
    let choice = find_target(ctx, migration, wanted);
    if migration.record.phase == MigrationPhase::Planned && !migration.check_cargo(ctx, choice.is_ok()) {
        return;
    }
    match (choice, wanted) {
        (Ok(choice), _) => {
            if let Some(reason) = live_migration::explain_unavailable_source(ctx, migration) {
                return migration.report_waiting(ctx, WaitCause::Other(reason));
            }
            ctx.reserve_target(migration.slot(), &choice.node, &migration.service.spec);
            let live = live_migration::can_move_live(ctx, migration, &choice.node);
            migration.take_step(ctx, OperationStep::Prepare { target: choice.node, live });
        }
        (Err(refusals), Some(wanted)) => {
            let why = refusals.into_iter().find(|(node, _)| node == wanted).map(|(_, refusal)| refusal);
            if let Some(cause) = why.as_ref().and_then(|refusal| explain_doubt(ctx, wanted, refusal)) {
                return migration.report_waiting(ctx, cause);
            }
            let why = why.map_or_else(|| "it is not a node here".to_owned(), |refusal| refusal.to_string());
            migration.fail(ctx, format!("{wanted} cannot take {}: {why}", migration.slot()));
        }
        (Err(refusals), None) => {
            // A node that is not alive may soon return. Every other refusal lasts until an operator changes something.
            let may_fit_later = refusals.iter().any(|(_, refusal)| matches!(refusal, Refusal::NotAlive(_)));
            // A drain's migration waits for capacity only until it has a target. After that, waiting would hold
            // capacity on the old target and keep that node from leaving, so the migration fails and the drain waits
            // instead.
            let may_wait =
                may_fit_later || (migration.record.parent.is_some() && migration.record.target.is_none());
            if may_wait && !ctx.is_shutting_down(source) {
                return migration.report_waiting(ctx, WaitCause::NoNodeFits { refusals: refusals.into() });
            }
            let others = refusals.iter().filter(|(node, _)| node != source);
            let why: Vec<String> = others.map(|(node, refusal)| format!("{node}: {refusal}")).collect();
            migration.fail(ctx, format!("no node can take {}: {}", migration.slot(), why.join("; ")));
        }
    }
}

/// Returns the cause to wait for a named target that is in doubt but not lost. The instance still runs at its source, so
/// a late heartbeat or a new leader is no reason to give up the migration.
fn explain_doubt(ctx: &PlanContext<'_>, target: &NodeId, refusal: &Refusal) -> Option<WaitCause> {
    let is_in_doubt =
        matches!(refusal, Refusal::NotAlive(_)) && !ctx.is_lost(target) && !ctx.is_shutting_down(target);
    is_in_doubt.then(|| WaitCause::Other(WaitReason::TargetNotReady(target.clone(), refusal.clone())))
}

/// Why the chosen target can no longer take the slot, given that capacity is already reserved there.
fn target_refusal(
    ctx: &PlanContext<'_>,
    migration: &RunningMigration<'_>,
    target: &NodeId,
) -> Option<Refusal> {
    let request = PlacementRequest {
        required_node: Some(target),
        excluded_node: Some(&migration.record.source),
        capacity_reserved: true,
        ..PlacementRequest::anywhere(migration.slot(), &migration.service.spec)
    };
    let refusals = choose_node(ctx, &request).err()?;
    refusals.into_iter().find(|(node, _)| node == target).map(|(_, refusal)| refusal)
}

fn drive_copying(ctx: &mut PlanContext<'_>, migration: &RunningMigration<'_>) {
    if let Some(why) = explain_obsolete_move(ctx, migration) {
        return migration.fail(ctx, why);
    }
    let Some(target) = &migration.record.target else {
        return choose_target(ctx, migration, migration.record.wanted_target.as_ref());
    };
    if let Some(refusal) = target_refusal(ctx, migration, target) {
        return match &migration.record.wanted_target {
            Some(_) => match explain_doubt(ctx, target, &refusal) {
                Some(cause) => migration.report_waiting(ctx, cause),
                None => migration
                    .fail(ctx, format!("{target} cannot take {} any more: {refusal}", migration.slot())),
            },
            None => choose_target(ctx, migration, None),
        };
    }
    // A host that shuts down cannot wait for a pull. Its data leave in time only if the instance stops now.
    if migration.record.passes < PASS_RUNNING && !ctx.is_shutting_down(&migration.record.source) {
        let supplies = ctx.state.list_move_supplies(migration.record);
        match find_missing_supply(ctx, target, &supplies, migration.operation.changed) {
            Some(MissingSupply::Pending(reason)) => {
                return migration.report_waiting(ctx, WaitCause::Other(reason));
            }
            Some(MissingSupply::Failed(reason)) => return migration.fail(ctx, reason.to_string()),
            None => {}
        }
    }
    if migration.has_state() && migration.record.passes < PASS_RUNNING {
        return drive_first_pass(ctx, migration, target);
    }
    let name = &migration.slot().service;
    let unprepared = ctx.state.find_unfinished_step(name).map(|step| explain_step_wait(ctx, name, &step));
    let obstacle = unprepared.or_else(|| explain_stray_unit(ctx, migration.service));
    if let Some(cause) = explain_unmet(ctx, &migration.service.spec, target).or(obstacle) {
        return migration.fail(ctx, format!("{} could not start again: {cause}", migration.slot()));
    }
    if ctx.check_may_interrupt(migration.slot()).is_ok()
        && let Some(cause) =
            migration.source_claim().and_then(|claim| stop_dependants(ctx, migration.slot(), claim))
    {
        return migration.report_waiting(ctx, cause);
    }
    match ctx.check_may_interrupt(migration.slot()) {
        Err(detail) => match ctx.other_unplaced_slot(migration.slot()) {
            Some(other) => migration.fail(ctx, format!("{other} has no place yet and comes first: {detail}")),
            None => migration.report_waiting(ctx, WaitCause::Throttled(detail)),
        },
        Ok(()) if ctx.reserve_token(migration.slot()) => {
            ctx.interrupted.insert(migration.slot().clone());
            migration.take_step(ctx, OperationStep::Switchover);
        }
        Ok(()) => {}
    }
}

/// Waits for the first pass. If it fails, the instance still runs at its source, so another node can be tried.
fn drive_first_pass(ctx: &mut PlanContext<'_>, migration: &RunningMigration<'_>, target: &NodeId) {
    let failed = ctx.room.list_failed_copies(migration.id);
    record_copy_pass(ctx, migration, target, PASS_RUNNING, |ctx, why| {
        // A drain begins a new migration for each attempt, and counts them.
        let may_go_elsewhere = migration.record.wanted_target.is_none()
            && migration.record.parent.is_none()
            && failed.len() < MAX_COPY_TARGETS
            && ctx.explain_immovable_data(migration.slot()).is_none();
        let is_untried = |choice: PlacementChoice| failed.iter().all(|(node, _)| **node != choice.node);
        if may_go_elsewhere && find_target(ctx, migration, None).is_ok_and(is_untried) {
            choose_target(ctx, migration, None);
        } else {
            migration.fail(ctx, why);
        }
    });
    for (node, why) in failed.iter().filter(|(node, _)| *node != target) {
        let reason =
            WaitReason::CopyFailed { node: (*node).clone(), why: (*why).to_owned(), target: target.clone() };
        migration.report_waiting(ctx, WaitCause::Other(reason));
    }
}

/// The receiving node's report of a copy pass.
pub(crate) fn transfer_report<'a>(
    ctx: &PlanContext<'a>,
    migration: &RunningMigration<'_>,
    to: &NodeId,
    pass: u32,
) -> Option<&'a TransferReport> {
    let transfers = &ctx.last_contact(to)?.report.transfers;
    transfers.iter().find(|transfer| transfer.operation == migration.id && transfer.pass == pass)
}

/// Waits for a copy pass to complete, then records it.
pub(crate) fn record_copy_pass<'a>(
    ctx: &mut PlanContext<'a>,
    migration: &RunningMigration<'_>,
    to: &NodeId,
    pass: u32,
    failed: impl FnOnce(&mut PlanContext<'a>, String),
) {
    let Some(report) = transfer_report(ctx, migration, to, pass) else {
        return migration.report_waiting(ctx, WaitCause::Copying { done: 0, total: 0 });
    };
    match &report.outcome {
        None => {
            migration.report_waiting(
                ctx,
                WaitCause::Copying { done: report.bytes_done, total: report.bytes_total },
            );
        }
        Some(TransferOutcome::Complete { digest }) => {
            let bytes = report.bytes_done;
            let digest = digest.clone();
            migration.take_step(ctx, OperationStep::Copied { pass, bytes, digest });
        }
        Some(TransferOutcome::Failed(why)) => failed(ctx, format!("copying state to {to} failed: {why}")),
    }
}

fn drive_switchover(ctx: &mut PlanContext<'_>, migration: &RunningMigration<'_>) {
    let source = &migration.record.source;
    let Some(target) = &migration.record.target else {
        return migration.roll_back(ctx, "no target was chosen");
    };
    if let Some(claim) = migration.granted_claim(target) {
        return drive_arrival(ctx, migration, target, claim);
    }
    if migration.record.granted.is_some() {
        return migration
            .fail(ctx, format!("the instance on {target} ended: failover decides where it goes"));
    }
    let unsaved = migration.has_state() && migration.record.passes < PASS_STOPPED;
    if ctx.is_lost(source) && (migration.source_claim().is_some() || unsaved) {
        return migration.fail(ctx, format!("{source} was lost during the switchover: failover decides"));
    }
    if migration.source_claim().is_some() {
        let because = StopPurpose::Move(target.clone());
        return migration.report_waiting(ctx, WaitCause::Stopping { node: source.clone(), because });
    }
    if let Some(other) = migration.other_running_node(ctx) {
        return migration.fail(ctx, format!("{} runs on {other} already", migration.slot()));
    }
    if migration.operation.cancelling {
        return migration.roll_back(ctx, "cancelled");
    }
    if let Some(refusal) = target_refusal(ctx, migration, target) {
        return migration.roll_back(ctx, format!("{target} cannot take it any more: {refusal}"));
    }
    if unsaved {
        if migration.claims.iter().any(|claim| claim.node == *source) {
            // A recovery found an instance on the source, under another token. It may write to the state until it ends.
            let because = StopPurpose::LastCopy;
            return migration.report_waiting(ctx, WaitCause::Stopping { node: source.clone(), because });
        }
        return record_copy_pass(ctx, migration, target, PASS_STOPPED, |ctx, why| {
            migration.roll_back(ctx, why);
        });
    }
    let because = format!("migration {} from {source}", migration.id);
    migration.try_grant_slot(ctx, target, because);
}

/// Waits until the instance granted to the target is running, then starts the verification.
fn drive_arrival(
    ctx: &mut PlanContext<'_>,
    migration: &RunningMigration<'_>,
    target: &NodeId,
    claim: &Claim,
) {
    if let Some(why) = explain_rollback(ctx, migration, target, claim) {
        return migration.roll_back(ctx, why);
    }
    if let Some(cause) = explain_fetching(ctx, migration.slot(), claim) {
        return migration.report_waiting(ctx, cause);
    }
    match ctx.reported_instance(migration.slot(), claim) {
        Some(instance)
            if instance.phase == InstancePhase::Running
                || (!instance.phase.may_run() && migration.is_for_fault(ctx)) =>
        {
            migration.take_step(ctx, OperationStep::Verify { paused: None });
        }
        Some(_) | None => migration.report_waiting(ctx, WaitCause::Starting { node: target.clone() }),
    }
}

fn drive_verifying(ctx: &mut PlanContext<'_>, migration: &RunningMigration<'_>) {
    let Some(target) = &migration.record.target else {
        return migration.roll_back(ctx, "no target was chosen");
    };
    let Some(claim) = migration.granted_claim(target) else {
        return migration
            .fail(ctx, format!("the instance on {target} ended: failover decides where it goes"));
    };
    if let Some(why) = explain_rollback(ctx, migration, target, claim) {
        return migration.roll_back(ctx, why);
    }
    let has_escaped_fault = migration.is_for_fault(ctx) && !ctx.is_ending(migration.slot(), claim);
    if ctx.is_healthy(migration.slot(), claim) || has_escaped_fault {
        return stack_moves::finish_after_members(ctx, migration, target);
    }
    let last_probe =
        ctx.reported_instance(migration.slot(), claim).map(|instance| instance.last_probe().to_owned());
    migration.report_waiting(
        ctx,
        WaitCause::Health { node: target.clone(), detail: last_probe.unwrap_or_default() },
    );
}

/// Explains why the migration must roll back to the source, if it must.
fn explain_rollback(
    ctx: &PlanContext<'_>,
    migration: &RunningMigration<'_>,
    target: &NodeId,
    claim: &Claim,
) -> Option<String> {
    if migration.operation.cancelling {
        return Some("cancelled".to_owned());
    }
    if ctx.is_lost(target) {
        return Some(format!("{target} is lost"));
    }
    if claim.stop.is_some() {
        return Some(format!("the instance on {target} was told to stop"));
    }
    if let Some((_, why)) = ctx.find_data_failure(migration.slot()) {
        return Some(format!("{target} cannot put the copy of its data in place: {why}"));
    }
    // The time of a pull says nothing about the instance's health.
    if explain_fetching(ctx, migration.slot(), claim).is_some() {
        return None;
    }
    let instance = ctx.reported_instance(migration.slot(), claim).filter(|_| !migration.is_for_fault(ctx))?;
    explain_failed_start(instance, migration.service.spec_of(claim.version))
        .map(|why| format!("{} on {target} {why}", migration.slot()))
        .or_else(|| crate::primaries::explain_failed_member(ctx, migration.slot(), claim))
}

/// Why a freshly started instance has failed, if it has.
pub(crate) fn explain_failed_start(instance: &InstanceReport, spec: &ServiceSpec) -> Option<String> {
    let is_final = |restarts_again: bool| instance.restarts >= 1 || !restarts_again;
    match &instance.phase {
        InstancePhase::Exited(end) => {
            is_final(end.should_restart(spec.restart.when)).then(|| format!("does not stay up: {end}"))
        }
        InstancePhase::StartFailed(why) => {
            is_final(spec.restart.when != RestartWhen::Never).then(|| instance.describe_failed_start(why))
        }
        InstancePhase::Running if instance.health == Health::Unhealthy => {
            Some(format!("is unhealthy: {}", instance.last_probe()))
        }
        InstancePhase::Running if instance.health.is_good() || awaits_image_check(instance, spec) => None,
        InstancePhase::Running | InstancePhase::Starting => {
            let limit = spec.max_start_time().0.saturating_add(START_MARGIN_MS);
            (instance.phase_age.0 > limit).then(|| format!("did not become healthy in {} s", limit / 1_000))
        }
        InstancePhase::Stopping | InstancePhase::Unknown(_) => None,
    }
}
