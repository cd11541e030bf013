//! Drives rollouts through their stages. Old instances are replaced a few at a time, unhealthy ones first, and each
//! further replacement waits until a new instance has proven healthy. `grants` makes the new grants, and
//! `rollout_failure` decides when a version has failed. `quorate restart` is a rollout to a new version of the same
//! spec, so one mechanism replaces instances whatever the cause.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use quorate_model::ids::{OperationId, ServiceName, SlotId};
use quorate_model::spec::UpdatePolicy;
use quorate_model::units::{Millis, WallMs};
use quorate_state::command::{Command, OperationStep, RolloutAction, WatchedInstance};
use quorate_state::plan_report::{StopPurpose, Subject, Throttle, WaitCause, WaitReason};
use quorate_state::{
    Claim, Operation, OperationKind, ReleaseTurn, RolloutProgress, RolloutRecord, RolloutStage,
    ServiceRecord, State,
};

use crate::context::PlanContext;
use crate::holds::explain_hold;
use crate::jobs::ended_runs::has_finished_unrecorded;
use crate::nodes::evidence::explain_kept_claim;
use crate::placement::node_choice::{PlacementRequest, choose_node};
use crate::relations::start_order::explain_unmet;
use crate::relations::stop_order::stop_dependants;
use crate::releases::answers::find_overtime;
use crate::releases::rollout_failure::{
    choose_last_step, explain_dead_version, find_inherited_failure, is_failing,
};
use crate::releases::supplies::{MissingSupply, explain_unsupplied_version, find_missing_for_replacement};
use crate::releases::waits::{explain_release_wait, find_cordon_obstacle};
use crate::waiting::find_stop_purpose;

/// Starts the rollouts whose maintenance window is open. Separate from the planner, which has no wall clock.
pub fn plan_window_openings(state: &State, now: WallMs) -> Vec<Command> {
    let running = state.operations.iter().filter(|(_, operation)| operation.ended.is_none());
    let due = running.filter_map(|(id, operation)| {
        let OperationKind::Rollout(rollout) = &operation.kind else { return None };
        state
            .rollouts
            .get(&rollout.service)
            .filter(|progress| progress.stage == RolloutStage::Scheduled && !progress.is_paused)?;
        let is_open = state
            .group_rules(&state.services.get(&rollout.service)?.spec)
            .is_none_or(|rules| rules.is_open_at(now));
        is_open.then_some(Command::Advance {
            operation: *id,
            from_step: operation.step,
            step: OperationStep::Promote,
        })
    });
    due.collect()
}

struct RunningRollout<'a> {
    id: OperationId,
    operation: &'a Operation,
    record: &'a RolloutRecord,
    service: &'a ServiceRecord,
    progress: &'a RolloutProgress,
    policy: UpdatePolicy,
}

pub(crate) fn drive_rollouts(ctx: &mut PlanContext<'_>) {
    let state = ctx.state;
    let unrecorded = RolloutProgress::default();
    let mut heads_of_groups = BTreeMap::new();
    for (id, operation) in ctx.running_operations() {
        let OperationKind::Rollout(record) = &operation.kind else { continue };
        let Some(service) = ctx.service_record(&record.service) else {
            ctx.advance_operation(id, operation, OperationStep::Finish);
            continue;
        };
        let progress = state.rollouts.get(&record.service).unwrap_or(&unrecorded);
        let mut policy = service.spec.update.unwrap_or_default();
        // The rollback of a project has a way back, but waits for no approval either.
        policy.needs_approval &= !service.is_rolled_back();
        if service.spec.update.is_none() || progress.previous.is_none() {
            policy.healthy_for = Millis(0);
        }
        policy.healthy_for = policy.healthy_for + find_overtime(ctx, &record.service);
        // If the service has several instances, at least one keeps running.
        policy.parallel = policy.parallel.min(ctx.state.count_replicas(service).saturating_sub(1)).max(1);
        let head = progress
            .first_of_group
            .filter(|_| progress.stage != RolloutStage::Done)
            .map(|first| *heads_of_groups.entry(first).or_insert(&record.service));
        let ahead = head.filter(|head| **head != record.service);
        drive_rollout(ctx, &RunningRollout { id, operation, record, service, progress, policy }, ahead);
    }
    // A version that all instances already have gets no rollout when it is deployed again.
    for (name, change) in state.candidates.values().flat_map(|candidate| &candidate.changes) {
        if change.turn == ReleaseTurn::Begun
            && state.running_rollout(name).is_none()
            && !state.is_held(name)
            && let Some(service) = ctx.service_record(name)
        {
            renew_inherited_claim(ctx, service, None);
        }
    }
}

fn drive_rollout(ctx: &mut PlanContext<'_>, rollout: &RunningRollout<'_>, ahead: Option<&ServiceName>) {
    let RunningRollout { id, operation, record, service, progress, .. } = *rollout;
    let name = &record.service;
    let subject = Subject::Operation(id);
    if service.version > record.version {
        let because = format!("version {} came after version {}", service.version, record.version);
        return ctx.advance_operation(id, operation, OperationStep::Fail { because });
    }
    if let Some(hold) = explain_hold(ctx.state, name) {
        return ctx.report_waiting(subject, hold, None);
    }
    if let Some(cause) = explain_release_wait(ctx, name).filter(|_| progress.stage != RolloutStage::Scheduled)
    {
        return ctx.report_waiting(subject, cause, None);
    }
    // In a rollback, failing instances of the bad version serve nobody, so they are replaced without waiting their
    // turn.
    if progress.rollback.is_some() && !progress.is_paused {
        let is_failing_claim =
            |(slot, claim): &(&SlotId, &Claim)| claim.stop.is_none() && is_failing(ctx, slot, claim);
        let failing: Vec<_> = outdated_claims(ctx, rollout).into_iter().filter(is_failing_claim).collect();
        failing.into_iter().for_each(|(slot, claim)| replace_claim(ctx, rollout, slot, claim));
    }
    if !progress.is_paused && renew_inherited_claim(ctx, service, Some(id)) {
        return;
    }
    let is_replacing = progress.stage >= RolloutStage::Canary && !progress.is_paused;
    let failure = explain_dead_version(ctx, record, service)
        .or_else(|| if is_replacing { explain_unsupplied_version(ctx, service) } else { None });
    match failure.map(|because| choose_last_step(ctx, service, because)) {
        Some(step @ OperationStep::RollBack { .. }) => {
            return ctx.rollbacks.push(Command::Advance { operation: id, from_step: operation.step, step });
        }
        Some(step) => return ctx.advance_operation(id, operation, step),
        None => {}
    }
    let found = find_newly_healthy(ctx, rollout);
    if !found.is_empty() {
        return ctx.advance_operation(id, operation, OperationStep::Watch(found));
    }
    let old = outdated_claims(ctx, rollout);
    let unproven = list_unproven(ctx, rollout);
    if unproven.is_empty() && is_through_where_it_can_be(ctx, rollout, &old) {
        return ctx.advance_operation(id, operation, OperationStep::Promote);
    }
    if old.is_empty() && progress.stage >= RolloutStage::Replacing && !progress.is_paused {
        if report_unhealthy_slots(ctx, id, record, service) {
            return;
        }
        if crate::primaries::lacks_primary(ctx, service) {
            let reason = WaitReason::NoPrimary(name.clone());
            return ctx.report_waiting(subject, WaitCause::Other(reason), None);
        }
        return match unproven.iter().any(|(_, left)| left.is_some()) {
            true => report_unproven(ctx, rollout, &unproven),
            false => ctx.advance_operation(id, operation, OperationStep::Finish),
        };
    }
    match (progress.stage, ahead) {
        _ if progress.is_paused => {
            let undo = Command::SteerRollout { service: name.clone(), action: RolloutAction::Undo };
            // The earlier version may be unable to return, for example because its data have passed to another service.
            let reason = if progress.previous.is_some() && ctx.state.rehearse(&undo, WallMs(0)).is_ok() {
                WaitReason::Paused(name.clone())
            } else {
                WaitReason::PausedWithoutWayBack(name.clone())
            };
            ctx.report_waiting(subject, WaitCause::Operator(reason), None);
        }
        (RolloutStage::Scheduled, _) => {
            let windows = ctx
                .state
                .group_rules(&service.spec)
                .map(|rules| rules.describe_windows())
                .unwrap_or_default();
            let limit = Throttle::OutsideWindow { service: name.clone(), windows };
            ctx.report_waiting(subject, WaitCause::Throttled(limit), None);
        }
        (RolloutStage::Queued, Some(ahead)) => {
            ctx.report_waiting(subject, WaitCause::Throttled(Throttle::GroupOrder(ahead.clone())), None);
        }
        (RolloutStage::Queued, None) => ctx.advance_operation(id, operation, OperationStep::Promote),
        (RolloutStage::Canary, _) if service.swaps_slots() => drive_spare(ctx, rollout, &old),
        (RolloutStage::Canary, _) => drive_canaries(ctx, rollout, old, unproven),
        (RolloutStage::Replacing | RolloutStage::Done, _) => {
            replace_claims(ctx, rollout, old, unproven, usize::MAX);
        }
    }
}

/// Stops a failing instance that a replaced release has left, so that the version is judged by a new attempt. Returns
/// false if there is none.
fn renew_inherited_claim(
    ctx: &mut PlanContext<'_>,
    service: &ServiceRecord,
    rollout: Option<OperationId>,
) -> bool {
    let Some((slot, claim)) = find_inherited_failure(ctx, service) else { return false };
    if ctx.is_stopping(slot, claim) || ctx.is_ending(slot, claim) {
        return true;
    }
    match stop_dependants(ctx, slot, claim) {
        Some(cause) => {
            ctx.report_waiting(
                rollout.map_or_else(|| Subject::Slot(slot.clone()), Subject::Operation),
                cause,
                None,
            );
        }
        None => {
            let because = "a new release tries this version again".to_owned();
            crate::placement::surplus_claims::stop_claim(ctx, slot, claim, because);
        }
    }
    true
}

/// True if only instances on lost nodes, and new slots without capacity, remain. That can last for days, during which
/// unrelated failures must not roll the version back, and the rest of the group must not wait.
fn is_through_where_it_can_be(
    ctx: &PlanContext<'_>,
    rollout: &RunningRollout<'_>,
    old: &[(&SlotId, &Claim)],
) -> bool {
    let slots = || ctx.slots_of(&rollout.record.service).filter(|(slot, _)| ctx.is_wanted(slot));
    let empty = || slots().filter(|(_, record)| record.claims.is_empty());
    rollout.progress.stage == RolloutStage::Replacing
        && rollout.progress.previous.is_some()
        && !rollout.progress.is_paused
        && old.iter().all(|(_, claim)| ctx.is_lost(&claim.node))
        && (!old.is_empty() || empty().next().is_some())
        && empty().all(|(_, record)| record.last_ended.is_none())
        && slots().any(|(slot, record)| record.claims.iter().any(|claim| ctx.is_healthy(slot, claim)))
}

/// A slot that has yet to prove the new version. If the slot is healthy, includes how much longer it must stay so.
type UnprovenSlot = (SlotId, Option<Millis>);

/// Canaries are the failing instances first, then the highest ordinals, because the lowest often has a special role.
fn drive_canaries(
    ctx: &mut PlanContext<'_>,
    rollout: &RunningRollout<'_>,
    mut old: Vec<(&SlotId, &Claim)>,
    unproven: Vec<UnprovenSlot>,
) {
    let name = &rollout.record.service;
    let has_new =
        |slot: &SlotId| ctx.slot_claims(slot).iter().any(|claim| claim.version == rollout.record.version);
    let is_canary = |slot: &SlotId| {
        rollout.progress.canaries.contains(&slot.ordinal) || has_new(slot) || ctx.is_finished(slot)
    };
    let spare = ctx.state.wanted_spare(name).filter(has_new);
    let canaries: Vec<SlotId> =
        ctx.state.replica_slots(rollout.service).filter(is_canary).chain(spare).collect();
    let missing = (rollout.policy.canary.min(ctx.state.count_replicas(rollout.service)) as usize)
        .saturating_sub(canaries.len());
    if missing > 0 && old.is_empty() {
        report_unhealthy_slots(ctx, rollout.id, rollout.record, rollout.service);
    }
    if missing > 0 {
        // The choice of canaries must not depend on which instance starts faster.
        old.sort_by_cached_key(|(slot, claim)| {
            (
                ctx.is_lost(&claim.node),
                canaries.binary_search(slot).is_ok(),
                ctx.is_wanted(slot),
                !is_failing(ctx, slot, claim),
                ctx.state.is_primary(slot, claim),
                Reverse(slot.ordinal),
            )
        });
        old.truncate(missing);
        return replace_claims(ctx, rollout, old, unproven, missing);
    }
    let time_left = |slot: &SlotId| {
        ctx.slot_claims(slot).iter().filter_map(|claim| time_to_proof(ctx, rollout, slot, claim)).min()
    };
    let waiting =
        canaries.iter().filter(|slot| ctx.is_wanted(slot)).map(|slot| (slot.clone(), time_left(slot)));
    let waiting: Vec<UnprovenSlot> = waiting.filter(|(_, left)| *left != Some(Millis(0))).collect();
    if !waiting.is_empty() {
        report_unproven(ctx, rollout, &waiting);
        // A node that was lost may have come back with a canary's old instance.
        old.retain(|(slot, claim)| claim.stop.is_none() && canaries.binary_search(slot).is_ok());
        replace_claims(ctx, rollout, old, unproven, usize::MAX);
    } else {
        promote_canaries(ctx, rollout);
    }
}

/// The spare of a pair is the canary. The old instance is left alone until the promotion makes its slot unwanted.
fn drive_spare(ctx: &mut PlanContext<'_>, rollout: &RunningRollout<'_>, old: &[(&SlotId, &Claim)]) {
    let name = &rollout.record.service;
    let Some(spare) = ctx.state.wanted_spare(name) else {
        return ctx.advance_operation(rollout.id, rollout.operation, OperationStep::Promote);
    };
    for (slot, claim) in old.iter().filter(|(slot, claim)| **slot == spare && claim.stop.is_none()) {
        let because = format!("version {} replaces version {}", rollout.record.version, claim.version);
        crate::placement::surplus_claims::stop_claim(ctx, slot, claim, because);
    }
    let staying = ctx.state.claims_of(name).filter(|(slot, claim)| !ctx.is_stopping(slot, claim));
    match staying.filter_map(|(slot, claim)| time_to_proof(ctx, rollout, slot, claim)).min() {
        Some(Millis(0)) => promote_canaries(ctx, rollout),
        left => report_unproven(ctx, rollout, &[(spare, left)]),
    }
}

fn promote_canaries(ctx: &mut PlanContext<'_>, rollout: &RunningRollout<'_>) {
    if rollout.policy.needs_approval && rollout.progress.previous.is_some() {
        let reason = WaitReason::CanaryHealthy(rollout.record.service.clone());
        ctx.report_waiting(Subject::Operation(rollout.id), WaitCause::Operator(reason), None);
    } else {
        ctx.advance_operation(rollout.id, rollout.operation, OperationStep::Promote);
    }
}

/// Stops at most `most` of these claims. Unproven slots count against `parallel`, so a broken version takes down no
/// more instances than that, even if the others do not count as healthy yet.
fn replace_claims(
    ctx: &mut PlanContext<'_>,
    rollout: &RunningRollout<'_>,
    old: Vec<(&SlotId, &Claim)>,
    mut unproven: Vec<UnprovenSlot>,
    most: usize,
) {
    // Wait for unwanted slots to stop first. If placement depended on which stop is faster, no preview could predict
    // it.
    if let Some((slot, claim)) =
        old.iter().find(|(slot, claim)| !ctx.is_wanted(slot) && !ctx.is_lost(&claim.node))
    {
        return replace_claim(ctx, rollout, slot, claim);
    }
    let limit = (rollout.policy.parallel as usize).min(unproven.len().saturating_add(most));
    for (slot, claim) in old {
        if unproven.len() >= limit {
            return report_unproven(ctx, rollout, &unproven);
        }
        // No other instance goes first, or the order would depend on which node pulls faster.
        if let Some(MissingSupply::Pending(reason) | MissingSupply::Failed(reason)) =
            find_missing_for_replacement(ctx, rollout.service, slot, claim)
        {
            return ctx.report_waiting(Subject::Operation(rollout.id), WaitCause::Other(reason), None);
        }
        let was_stopping = ctx.is_stopping(slot, claim);
        replace_claim(ctx, rollout, slot, claim);
        if !was_stopping && (ctx.is_stopping(slot, claim) || ctx.is_leaving(slot, claim)) {
            unproven.push((slot.clone(), None));
        }
    }
}

fn report_unproven(ctx: &mut PlanContext<'_>, rollout: &RunningRollout<'_>, unproven: &[UnprovenSlot]) {
    let Some((slot, left)) = unproven.iter().min_by_key(|(_, left)| (left.is_none(), *left)) else { return };
    let limit = match left {
        Some(_) => Throttle::StayingHealthy(slot.clone(), rollout.policy.healthy_for),
        None => Throttle::BecomingHealthy(slot.clone(), rollout.record.version),
    };
    ctx.report_waiting(Subject::Operation(rollout.id), WaitCause::Throttled(limit), *left);
}

/// The claim's current run, if it is healthy and of the new version.
fn find_healthy_run(
    ctx: &PlanContext<'_>,
    rollout: &RunningRollout<'_>,
    slot: &SlotId,
    claim: &Claim,
) -> Option<WatchedInstance> {
    let instance = ctx
        .reported_instance(slot, claim)
        .filter(|_| claim.version == rollout.record.version && ctx.is_healthy(slot, claim))?;
    Some(WatchedInstance {
        ordinal: slot.ordinal,
        token: claim.token,
        restarts: instance.restarts,
        age: instance.phase_age,
    })
}

/// The run's age when it was first seen healthy.
fn watched_since(rollout: &RunningRollout<'_>, run: WatchedInstance) -> Option<Millis> {
    let first = rollout.progress.watched.get(&run.ordinal)?;
    ((first.token, first.restarts) == (run.token, run.restarts)).then_some(first.age)
}

fn find_newly_healthy(ctx: &PlanContext<'_>, rollout: &RunningRollout<'_>) -> Vec<WatchedInstance> {
    let slots = ctx.slots_of(&rollout.record.service).take_while(|_| rollout.policy.healthy_for > Millis(0));
    let runs = slots.filter_map(|(slot, record)| {
        record.claims.iter().rev().find_map(|claim| find_healthy_run(ctx, rollout, slot, claim))
    });
    runs.filter(|run| watched_since(rollout, *run).is_none()).collect()
}

/// How much longer a healthy instance of the new version must stay healthy.
fn time_to_proof(
    ctx: &PlanContext<'_>,
    rollout: &RunningRollout<'_>,
    slot: &SlotId,
    claim: &Claim,
) -> Option<Millis> {
    if claim.version == rollout.record.version && has_finished_unrecorded(ctx, slot, claim) {
        return Some(Millis(0));
    }
    let run = find_healthy_run(ctx, rollout, slot, claim)?;
    let healthy_for = watched_since(rollout, run).map_or(0, |since| run.age.0.saturating_sub(since.0));
    Some(Millis(rollout.policy.healthy_for.0.saturating_sub(healthy_for)))
}

fn list_unproven(ctx: &PlanContext<'_>, rollout: &RunningRollout<'_>) -> Vec<UnprovenSlot> {
    let wanted = ctx.state.replica_slots(rollout.service).filter(|slot| ctx.is_wanted(slot));
    let unproven = wanted.chain(ctx.state.wanted_spare(&rollout.record.service)).filter_map(|slot| {
        let claims = ctx.slot_claims(&slot);
        if claims.is_empty() {
            return choose_node(ctx, &PlacementRequest::anywhere(&slot, &rollout.service.spec))
                .is_ok()
                .then_some((slot, None));
        }
        let left = claims.iter().filter(|claim| !ctx.is_lost(&claim.node)).find_map(|claim| {
            let left = time_to_proof(ctx, rollout, &slot, claim).filter(|_| !ctx.is_stopping(&slot, claim));
            let is_changing = claim.version == rollout.record.version || ctx.is_stopping(&slot, claim);
            (is_changing && left != Some(Millis(0))).then_some(left)
        })?;
        Some((slot, left))
    });
    unproven.take(rollout.policy.parallel as usize).collect()
}

/// Claims of older versions, unhealthy ones first and a primary last.
fn outdated_claims<'a>(ctx: &PlanContext<'a>, rollout: &RunningRollout<'_>) -> Vec<(&'a SlotId, &'a Claim)> {
    let mut old: Vec<(&SlotId, &Claim)> = ctx
        .slots_of(&rollout.record.service)
        .flat_map(|(slot, record)| record.claims.iter().map(move |claim| (slot, claim)))
        .filter(|(slot, claim)| {
            claim.version < rollout.record.version && !ctx.state.is_written_off(slot, claim)
        })
        .collect();
    old.sort_by_cached_key(|(slot, claim)| (ctx.state.is_primary(slot, claim), ctx.is_healthy(slot, claim)));
    old
}

/// Reports the slots that have no healthy instance of the new version yet. Returns false if there are none.
fn report_unhealthy_slots(
    ctx: &mut PlanContext<'_>,
    id: OperationId,
    rollout: &RolloutRecord,
    service: &ServiceRecord,
) -> bool {
    let is_ready = |slot: &SlotId| {
        let mut claims = ctx.slot_claims(slot).iter();
        claims.any(|claim| ctx.is_healthy(slot, claim) || has_finished_unrecorded(ctx, slot, claim))
    };
    let missing: Vec<SlotId> =
        ctx.state.replica_slots(service).filter(|slot| ctx.is_wanted(slot) && !is_ready(slot)).collect();
    if missing.is_empty() {
        return false;
    }
    let reason = WaitReason::Unhealthy(missing, rollout.version);
    ctx.report_waiting(Subject::Operation(id), WaitCause::Other(reason), None);
    true
}

fn replace_claim(ctx: &mut PlanContext<'_>, rollout: &RunningRollout<'_>, slot: &SlotId, claim: &Claim) {
    let id = rollout.id;
    let record = rollout.record;
    let node = claim.node.clone();
    let subject = Subject::Operation(id);
    if ctx.is_moving(slot) {
        let limit = Throttle::ReplacedAfterMove(slot.clone());
        return ctx.report_waiting(subject, WaitCause::Throttled(limit), None);
    }
    // No silence ends such a claim, so the rollout would otherwise last for as long as the node is lost.
    let is_replaced = || {
        ctx.slot_claims(slot)
            .iter()
            .any(|other| other.version == record.version && ctx.is_healthy(slot, other))
    };
    if ctx.state.is_stray_copy(slot, claim)
        && !ctx.rejoining.contains(&node)
        && (!ctx.is_wanted(slot) || is_replaced())
    {
        let because = format!("version {} replaces version {}", record.version, claim.version);
        crate::placement::surplus_claims::stop_claim(ctx, slot, claim, because);
    }
    if claim.stop.is_some() || ctx.is_lost(&node) || !ctx.is_wanted(slot) {
        let because =
            if ctx.is_lost(&node) { StopPurpose::NodeLost(node.clone()) } else { find_stop_purpose(claim) };
        return ctx.report_waiting(subject, WaitCause::Stopping { node, because }, None);
    }
    // This pass already stops the instance or ends its claim.
    if ctx.interrupted.contains(slot) || ctx.is_ending(slot, claim) {
        return;
    }
    // A service that has become exclusive gets no new instance while a replaced one may still run on a lost node.
    if let Some(doubled) = ctx.state.slots.find_doubled(&slot.service).filter(|_| rollout.service.exclusive)
        && let Some(cause) =
            ctx.slot_claims(doubled).iter().find_map(|it| explain_kept_claim(ctx, doubled, it))
    {
        return ctx.report_waiting(subject, cause, None);
    }
    // The new version could not start, so the old one keeps running.
    let newest = ctx.service_record(&slot.service).map(|service| &service.spec);
    if let Some(reason) =
        newest.and_then(|spec| crate::addresses::holders::explain_configured_address(ctx, spec))
    {
        return ctx.report_operation_waiting(id, slot, WaitCause::Operator(reason), None);
    }
    if let Some(refusals) = find_cordon_obstacle(ctx, slot, claim) {
        return ctx.report_waiting(subject, WaitCause::NoNodeFits { refusals: refusals.into() }, None);
    }
    if let Some(cause) = crate::placement::host_units::explain_unit_wait(ctx, rollout.service) {
        return ctx.report_operation_waiting(id, slot, cause, None);
    }
    // The old instance keeps serving until its successor could start, such as after a migration step of the same file.
    if let Some(cause) = explain_unmet(ctx, &rollout.service.spec, &node) {
        return ctx.report_waiting(subject, cause, None);
    }
    let minimum = ctx
        .check_healthy_minimum(slot, rollout.policy.parallel)
        // A replica that cannot follow serves nobody, and the new version may be its repair.
        .or_else(|why| crate::primaries::find_follow_error(ctx, slot, claim).map(drop).ok_or(why))
        .and_then(|()| check_spare(ctx, slot))
        .map_err(WaitCause::Throttled);
    match minimum.and_then(|()| stop_dependants(ctx, slot, claim).map_or(Ok(()), Err)) {
        Err(cause) => ctx.report_waiting(subject, cause, None),
        Ok(()) if ctx.reserve_token(slot) => {
            ctx.interrupted.insert(slot.clone());
            ctx.push_command(Command::StopClaim {
                slot: slot.clone(),
                token: claim.token,
                because: format!("version {} replaces version {}", record.version, claim.version),
                operation: Some(id),
            });
        }
        Ok(()) => {}
    }
}

/// With `start_first`, an instance that may be serving stops only while the spare instance serves in its place.
fn check_spare(ctx: &PlanContext<'_>, slot: &SlotId) -> Result<(), Throttle> {
    let Some(spare) = ctx.state.wanted_spare(&slot.service).filter(|spare| spare != slot) else {
        return Ok(());
    };
    if !ctx.may_be_available(slot) || (ctx.is_available(&spare) && !ctx.is_moving(&spare)) {
        Ok(())
    } else if ctx.slot_claims(&spare).is_empty() {
        Err(Throttle::SpareUnplaced(spare))
    } else {
        Err(Throttle::SpareUnhealthy(spare))
    }
}
