//! Drives each migration one step at a time: target, copy, switchover, grant, health. A failure before the source stops
//! ends it and leaves the source untouched; a later one gives the slot back (see `rollback`).

use super::placement::{PlacementRequest, choose_node};
use super::rollback;
use crate::command::OperationStep;
use crate::ids::{NodeId, OperationId, SlotId};
use crate::observation::{Health, InstancePhase, InstanceReport, TransferOutcome, TransferReport};
use crate::plan::context::PlanContext;
use crate::plan::{data_move, grants, live_migration};
use crate::plan_report::{Refusal, WaitCause};
use crate::spec::{RestartWhen, ServiceSpec};
use crate::state::{
    Claim, MigrationPhase, MigrationRecord, Operation, OperationKind, PASS_RUNNING, PASS_STOPPED,
    ServiceRecord,
};

/// Added to the time a start may take before the new instance counts as failed.
pub(super) const START_MARGIN_MS: u64 = 10_000;

/// One running migration.
pub(super) struct RunningMigration<'a> {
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

    /// The claim it moves, while it lasts.
    pub fn source_claim(&self) -> Option<&'a Claim> {
        self.claims.iter().find(|claim| claim.token == self.record.source_token)
    }

    /// A claim that this migration made on a node.
    pub fn granted_claim(&self, node: &NodeId) -> Option<&'a Claim> {
        self.claims.iter().find(|claim| claim.operation == Some(self.id) && claim.node == *node)
    }

    /// Another healthy node that runs the slot: one that was lost earlier and came back with its instance.
    pub fn other_running_node(&self, ctx: &PlanContext<'_>) -> Option<&'a NodeId> {
        let stands = |claim: &&Claim| {
            claim.stop.is_none() && claim.operation != Some(self.id) && !ctx.is_lost(&claim.node)
        };
        self.claims.iter().find(stands).map(|claim| &claim.node)
    }

    /// Does it copy state? Decided with the first pass: a later change of the spec has no effect.
    pub fn has_state(&self) -> bool {
        if self.record.phase < MigrationPhase::Switchover {
            self.service.spec.state_dir.is_some()
        } else {
            self.record.passes >= PASS_RUNNING
        }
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

    /// Grants the slot to a node, unless another instance is in the way: one that runs makes the migration unnecessary,
    /// one that stops is waited for.
    pub fn try_grant_slot(&self, ctx: &mut PlanContext<'_>, node: &NodeId, because: String) {
        if let Some(detail) = grants::explain_duplicate_claims(ctx, &self.slot().service, self.service) {
            return self.report_waiting(ctx, WaitCause::Other { detail });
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
                let because = "it ends before it starts elsewhere".to_owned();
                self.report_waiting(ctx, WaitCause::Stopping { node: claim.node.clone(), because });
            }
        }
    }

    pub fn report_waiting(&self, ctx: &mut PlanContext<'_>, cause: WaitCause) {
        ctx.report_operation_waiting(self.id, self.slot(), cause, None);
    }
}

/// Takes every running migration as far as possible.
pub(super) fn drive_migrations(ctx: &mut PlanContext<'_>) {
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
            // It was moved well, and its work ended there.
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
        let it = RunningMigration { id, operation, record, service, claims: ctx.slot_claims(&record.slot) };
        let mut ends =
            [Some(&record.source), record.target.as_ref(), record.wanted_target.as_ref()].into_iter();
        if let Some(node) = ends.find_map(|node| node.filter(|node| ctx.is_yet_to_be_heard(node))) {
            let detail = format!("{} leads since a moment ago, and has yet to hear {node}", ctx.observed.me);
            it.report_waiting(ctx, WaitCause::Other { detail });
            continue;
        }
        match record.phase {
            _ if record.moves_only_data() => data_move::drive_data_move(ctx, &it),
            MigrationPhase::Planned => drive_planned(ctx, &it),
            MigrationPhase::Copying if record.live.is_some() => live_migration::drive_live_copy(ctx, &it),
            MigrationPhase::Preparing | MigrationPhase::Copying => drive_copying(ctx, &it),
            MigrationPhase::Switchover if record.has_left_source() => {
                live_migration::drive_live_arrival(ctx, &it);
            }
            MigrationPhase::Switchover => drive_switchover(ctx, &it),
            // The machine is the same as before, so its health says nothing about the move.
            MigrationPhase::Verifying if record.has_left_source() => {
                let claim = record.target.as_ref().and_then(|target| it.granted_claim(target));
                match claim.filter(|claim| !ctx.is_ending(it.slot(), claim)) {
                    Some(_) => it.take_step(ctx, OperationStep::Finish),
                    None => it.fail(ctx, "its new instance ended: failover decides where it goes"),
                }
            }
            MigrationPhase::Verifying => drive_verifying(ctx, &it),
            MigrationPhase::RollingBack => rollback::drive_rollback(ctx, &it),
            MigrationPhase::Done | MigrationPhase::RolledBack => it.take_step(ctx, OperationStep::Finish),
        }
    }
}

/// Why a migration should end before its source stops; the source then simply runs on.
fn explain_obsolete_move(ctx: &PlanContext<'_>, it: &RunningMigration<'_>) -> Option<String> {
    let source = &it.record.source;
    if it.operation.cancelling {
        return Some("cancelled".to_owned());
    }
    match it.source_claim() {
        None => Some(format!("{} is not on {source} any more", it.slot())),
        Some(claim) if ctx.is_ending(it.slot(), claim) => {
            Some(format!("{} has ended on {source}", it.slot()))
        }
        Some(_) if ctx.is_lost(source) => Some(format!("{source} is lost: failover decides where it goes")),
        Some(claim) if ctx.is_held_back(it.slot(), claim) => {
            Some(describe_held_back(ctx, it.slot(), claim, it.service))
        }
        Some(claim) if claim.stop.is_some() => Some(format!("{} is stopped on {source} anyway", it.slot())),
        Some(claim) if it.service.spec_of(claim.version).state_dir != it.service.spec.state_dir => {
            Some(format!("the state folder of {} changes with version {}", it.slot(), it.service.version))
        }
        Some(_) => None,
    }
}

/// Why an instance of an older version is not moved: its slot would start again in the newer one.
pub(super) fn describe_held_back(
    ctx: &PlanContext<'_>,
    slot: &SlotId,
    claim: &Claim,
    service: &ServiceRecord,
) -> String {
    let why = match ctx.state.find_rollout_failure(service) {
        Some(_) => "which does not stay up: deploy the earlier file, or a mended one, first".to_owned(),
        None => format!(
            "whose rollout did not finish: quorate restart {} finishes it, or deploy the earlier file",
            slot.service
        ),
    };
    format!(
        "{slot} runs version {}, and a move would start version {}, {why}",
        claim.version, service.version
    )
}

fn drive_planned(ctx: &mut PlanContext<'_>, it: &RunningMigration<'_>) {
    if let Some(why) = explain_obsolete_move(ctx, it) {
        return it.fail(ctx, why);
    }
    if let Some((node, why)) = ctx.find_data_failure(it.slot()) {
        return it.fail(ctx, format!("{node} cannot provide the data of {}: {why}", it.slot()));
    }
    // Until the source's folder is confirmed, it is not known which data would be copied.
    if ctx.pending_data(it.slot()).is_some() {
        return it.report_waiting(ctx, WaitCause::Starting { node: it.record.source.clone() });
    }
    if let Err(detail) = ctx.check_may_interrupt(it.slot())
        && let Some(other) = ctx.other_unplaced_slot(it.slot())
    {
        // It would take the room that the other one needs, and then wait for it.
        return match it.record.parent {
            Some(_) => it.report_waiting(ctx, WaitCause::Throttled { detail }),
            None => it.fail(ctx, format!("{other} has no place yet: {detail}")),
        };
    }
    choose_target(ctx, it, it.record.wanted_target.as_ref());
}

fn choose_target(ctx: &mut PlanContext<'_>, it: &RunningMigration<'_>, wanted: Option<&NodeId>) {
    let source = &it.record.source;
    let request = PlacementRequest {
        required_node: wanted,
        excluded_node: Some(source),
        ..PlacementRequest::anywhere(it.slot(), &it.service.spec)
    };
    match (choose_node(ctx, &request), wanted) {
        (Ok(choice), _) => {
            if let Some(detail) = live_migration::explain_unavailable_source(ctx, it) {
                return it.report_waiting(ctx, WaitCause::Other { detail });
            }
            ctx.reserved.reserve_instance(it.slot(), &choice.node, &it.service.spec);
            let live = live_migration::can_move_live(ctx, it, &choice.node);
            it.take_step(ctx, OperationStep::Prepare { target: choice.node, live });
        }
        (Err(refusals), Some(wanted)) => {
            let why = refusals.into_iter().find(|(node, _)| node == wanted).map(|(_, refusal)| refusal);
            let why = why.map_or_else(|| "it is not a node here".to_owned(), |refusal| refusal.to_string());
            it.fail(ctx, format!("{wanted} cannot take {}: {why}", it.slot()));
        }
        (Err(refusals), None) => {
            // A node that is only away may soon be back; everything else stays until somebody changes it.
            let hope = refusals.iter().any(|(_, refusal)| matches!(refusal, Refusal::NotAlive(_)));
            // A drain's move waits for room only until it has a target. After that it would reserve room on the old target
            // and keep that node from leaving, so it fails and the drain waits instead.
            if hope || (it.record.parent.is_some() && it.record.target.is_none()) {
                return it.report_waiting(ctx, WaitCause::NoNodeFits { refusals: refusals.into() });
            }
            let others = refusals.iter().filter(|(node, _)| node != source);
            let why: Vec<String> = others.map(|(node, refusal)| format!("{node}: {refusal}")).collect();
            it.fail(ctx, format!("no node can take {}: {}", it.slot(), why.join("; ")));
        }
    }
}

/// Why the chosen target does not take the slot any more, with the room reserved there.
fn target_refusal(ctx: &PlanContext<'_>, it: &RunningMigration<'_>, target: &NodeId) -> Option<Refusal> {
    let request = PlacementRequest {
        required_node: Some(target),
        excluded_node: Some(&it.record.source),
        capacity_reserved: true,
        ..PlacementRequest::anywhere(it.slot(), &it.service.spec)
    };
    let refusals = choose_node(ctx, &request).err()?;
    refusals.into_iter().find(|(node, _)| node == target).map(|(_, refusal)| refusal)
}

fn drive_copying(ctx: &mut PlanContext<'_>, it: &RunningMigration<'_>) {
    if let Some(why) = explain_obsolete_move(ctx, it) {
        return it.fail(ctx, why);
    }
    let Some(target) = &it.record.target else {
        return choose_target(ctx, it, it.record.wanted_target.as_ref());
    };
    if let Some(refusal) = target_refusal(ctx, it, target) {
        return match &it.record.wanted_target {
            Some(_) => it.fail(ctx, format!("{target} cannot take {} any more: {refusal}", it.slot())),
            None => choose_target(ctx, it, None),
        };
    }
    if it.has_state() && it.record.passes < PASS_RUNNING {
        return record_copy_pass(ctx, it, target, PASS_RUNNING, |ctx, why| it.fail(ctx, why));
    }
    match ctx.check_may_interrupt(it.slot()) {
        Err(detail) => match ctx.other_unplaced_slot(it.slot()) {
            Some(other) => it.fail(ctx, format!("{other} has no place yet and comes first: {detail}")),
            None => it.report_waiting(ctx, WaitCause::Throttled { detail }),
        },
        Ok(()) if ctx.reserve_token(it.slot()) => {
            ctx.interrupted.insert(it.slot().clone());
            it.take_step(ctx, OperationStep::Switchover);
        }
        Ok(()) => {}
    }
}

/// A pass of copying, as the receiving node reports it.
pub(super) fn transfer_report<'a>(
    ctx: &PlanContext<'a>,
    it: &RunningMigration<'_>,
    to: &NodeId,
    pass: u32,
) -> Option<&'a TransferReport> {
    let transfers = &ctx.last_contact(to)?.report.transfers;
    transfers.iter().find(|transfer| transfer.operation == it.id && transfer.pass == pass)
}

/// Waits for a pass of copying, then records it.
pub(super) fn record_copy_pass<'a>(
    ctx: &mut PlanContext<'a>,
    it: &RunningMigration<'_>,
    to: &NodeId,
    pass: u32,
    failed: impl FnOnce(&mut PlanContext<'a>, String),
) {
    let Some(report) = transfer_report(ctx, it, to, pass) else {
        return it.report_waiting(ctx, WaitCause::Copying { done: 0, total: 0 });
    };
    match &report.outcome {
        None => {
            it.report_waiting(ctx, WaitCause::Copying { done: report.bytes_done, total: report.bytes_total });
        }
        Some(TransferOutcome::Complete { digest }) => {
            let (bytes, digest) = (report.bytes_done, digest.clone());
            it.take_step(ctx, OperationStep::Copied { pass, bytes, digest });
        }
        Some(TransferOutcome::Failed(why)) => failed(ctx, format!("copying state to {to} failed: {why}")),
    }
}

fn drive_switchover(ctx: &mut PlanContext<'_>, it: &RunningMigration<'_>) {
    let source = &it.record.source;
    let Some(target) = &it.record.target else { return it.roll_back(ctx, "no target was chosen") };
    if let Some(claim) = it.granted_claim(target) {
        return drive_arrival(ctx, it, target, claim);
    }
    if it.record.granted.is_some() {
        return it.fail(ctx, format!("the instance on {target} ended: failover decides where it goes"));
    }
    let unsaved = it.has_state() && it.record.passes < PASS_STOPPED;
    if ctx.is_lost(source) && (it.source_claim().is_some() || unsaved) {
        return it.fail(ctx, format!("{source} was lost during the switchover: failover decides"));
    }
    if it.source_claim().is_some() {
        let because = format!("it moves to {target}");
        return it.report_waiting(ctx, WaitCause::Stopping { node: source.clone(), because });
    }
    if let Some(other) = it.other_running_node(ctx) {
        return it.fail(ctx, format!("{} runs on {other} already", it.slot()));
    }
    if it.operation.cancelling {
        return it.roll_back(ctx, "cancelled");
    }
    if let Some(refusal) = target_refusal(ctx, it, target) {
        return it.roll_back(ctx, format!("{target} cannot take it any more: {refusal}"));
    }
    if unsaved {
        if it.claims.iter().any(|claim| claim.node == *source) {
            // Found there after a recovery, with a token of its own: it writes to that state until it has ended.
            let because = "its state is copied once nothing runs there".to_owned();
            return it.report_waiting(ctx, WaitCause::Stopping { node: source.clone(), because });
        }
        return record_copy_pass(ctx, it, target, PASS_STOPPED, |ctx, why| it.roll_back(ctx, why));
    }
    let because = format!("migration {} from {source}", it.id);
    it.try_grant_slot(ctx, target, because);
}

/// Granted to the target; it is verified from the moment it runs there.
fn drive_arrival(ctx: &mut PlanContext<'_>, it: &RunningMigration<'_>, target: &NodeId, claim: &Claim) {
    if let Some(why) = explain_rollback(ctx, it, target, claim) {
        return it.roll_back(ctx, why);
    }
    match ctx.reported_instance(it.slot(), claim) {
        Some(instance) if instance.phase == InstancePhase::Running => {
            it.take_step(ctx, OperationStep::Verify { paused: None });
        }
        Some(_) | None => it.report_waiting(ctx, WaitCause::Starting { node: target.clone() }),
    }
}

fn drive_verifying(ctx: &mut PlanContext<'_>, it: &RunningMigration<'_>) {
    let Some(target) = &it.record.target else { return it.roll_back(ctx, "no target was chosen") };
    let Some(claim) = it.granted_claim(target) else {
        return it.fail(ctx, format!("the instance on {target} ended: failover decides where it goes"));
    };
    if let Some(why) = explain_rollback(ctx, it, target, claim) {
        return it.roll_back(ctx, why);
    }
    if ctx.is_healthy(it.slot(), claim) {
        return it.take_step(ctx, OperationStep::Finish);
    }
    let said = ctx.reported_instance(it.slot(), claim).map(|instance| instance.last_probe().to_owned());
    it.report_waiting(ctx, WaitCause::Health { node: target.clone(), detail: said.unwrap_or_default() });
}

/// Why the slot is to go back to the source, if it is.
fn explain_rollback(
    ctx: &PlanContext<'_>,
    it: &RunningMigration<'_>,
    target: &NodeId,
    claim: &Claim,
) -> Option<String> {
    if it.operation.cancelling {
        return Some("cancelled".to_owned());
    }
    if ctx.is_lost(target) {
        return Some(format!("{target} is lost"));
    }
    if claim.stop.is_some() {
        return Some(format!("the instance on {target} was told to stop"));
    }
    if let Some((_, why)) = ctx.find_data_failure(it.slot()) {
        return Some(format!("{target} cannot put the copy of its data in place: {why}"));
    }
    let instance = ctx.reported_instance(it.slot(), claim)?;
    explain_failed_start(instance, it.service.spec_of(claim.version))
        .map(|why| format!("{} on {target} {why}", it.slot()))
}

/// Why a freshly started instance has failed, if it has.
pub(super) fn explain_failed_start(instance: &InstanceReport, spec: &ServiceSpec) -> Option<String> {
    let hopeless = |restarts_again: bool| instance.restarts >= 1 || !restarts_again;
    match &instance.phase {
        InstancePhase::Exited(end) => {
            hopeless(end.should_restart(spec.restart.when)).then(|| format!("does not stay up: {end}"))
        }
        InstancePhase::StartFailed(why) => {
            hopeless(spec.restart.when != RestartWhen::Never).then(|| format!("could not start: {why}"))
        }
        InstancePhase::Running if instance.health == Health::Unhealthy => {
            Some(format!("is unhealthy: {}", instance.last_probe()))
        }
        InstancePhase::Running if instance.health.is_good() => None,
        InstancePhase::Running | InstancePhase::Starting => {
            let limit = spec.max_start_time().0.saturating_add(START_MARGIN_MS);
            (instance.phase_age.0 > limit).then(|| format!("did not become healthy in {} s", limit / 1_000))
        }
        InstancePhase::Stopping | InstancePhase::Unknown(_) => None,
    }
}
