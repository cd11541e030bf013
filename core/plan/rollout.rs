//! Drives rollouts through their stages. Instances of older versions are replaced a few at a time, unhealthy ones first,
//! and the next only once a new one has proven itself. `grants` makes the new grant; `rollout_failure` says when a
//! version does not live.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::ended_runs::has_finished_unrecorded;
use super::rollout_failure::{choose_last_step, explain_dead_version, is_failing};
use crate::command::{Command, OperationStep, WatchedInstance};
use crate::ids::{OperationId, ServiceName, SlotId};
use crate::plan::context::PlanContext;
use crate::plan::grants::wanted_slots;
use crate::plan::placement::{PlacementRequest, choose_node};
use crate::plan_report::{Subject, WaitCause};
use crate::spec::UpdatePolicy;
use crate::state::{
    Claim, Operation, OperationKind, RolloutProgress, RolloutRecord, RolloutStage, ServiceRecord, State,
};
use crate::units::{Millis, WallMs};

/// Begins the rollouts whose maintenance window is open. Apart from the planner, which knows no time of day.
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

/// One running rollout.
struct RunningRollout<'a> {
    id: OperationId,
    operation: &'a Operation,
    record: &'a RolloutRecord,
    service: &'a ServiceRecord,
    progress: &'a RolloutProgress,
    policy: UpdatePolicy,
}

pub(super) fn drive_rollouts(ctx: &mut PlanContext<'_>) {
    let (state, unrecorded) = (ctx.state, RolloutProgress::default());
    let mut heads_of_groups = BTreeMap::new();
    for (id, operation) in ctx.running_operations() {
        let OperationKind::Rollout(record) = &operation.kind else { continue };
        let Some(service) = ctx.service_record(&record.service) else {
            ctx.advance_operation(id, operation, OperationStep::Finish);
            continue;
        };
        let progress = state.rollouts.get(&record.service).unwrap_or(&unrecorded);
        let mut policy = service.spec.update.unwrap_or_default();
        if service.spec.update.is_none() || progress.previous.is_none() {
            policy.healthy_for = Millis(0);
        }
        // Of several instances, one always stays.
        policy.parallel = policy.parallel.min(service.wanted_count().saturating_sub(1)).max(1);
        let head = progress
            .first_of_group
            .filter(|_| progress.stage != RolloutStage::Done)
            .map(|first| *heads_of_groups.entry(first).or_insert(&record.service));
        let ahead = head.filter(|head| **head != record.service);
        drive_rollout(ctx, &RunningRollout { id, operation, record, service, progress, policy }, ahead);
    }
}

fn drive_rollout(ctx: &mut PlanContext<'_>, it: &RunningRollout<'_>, ahead: Option<&ServiceName>) {
    let RunningRollout { id, operation, record, service, progress, .. } = *it;
    let (name, subject) = (&record.service, Subject::Operation(id));
    if service.version > record.version {
        let because = format!("version {} came after version {}", service.version, record.version);
        return ctx.advance_operation(id, operation, OperationStep::Fail { because });
    }
    // What fails of the version that is taken back serves nobody, and goes however the others are.
    if progress.rollback.is_some() && !progress.is_paused {
        let is_useless =
            |(slot, claim): &(&SlotId, &Claim)| claim.stop.is_none() && is_failing(ctx, slot, claim);
        let useless: Vec<_> = outdated_claims(ctx, it).into_iter().filter(is_useless).collect();
        useless.into_iter().for_each(|(slot, claim)| replace_claim(ctx, it, slot, claim));
    }
    match explain_dead_version(ctx, record, service).map(|because| choose_last_step(ctx, service, because)) {
        Some(step @ OperationStep::RollBack { .. }) => {
            return ctx.rollbacks.push(Command::Advance { operation: id, from_step: operation.step, step });
        }
        Some(step) => return ctx.advance_operation(id, operation, step),
        None => {}
    }
    let found = find_newly_healthy(ctx, it);
    if !found.is_empty() {
        return ctx.advance_operation(id, operation, OperationStep::Watch(found));
    }
    let (old, unproven) = (outdated_claims(ctx, it), list_unproven(ctx, it));
    if unproven.is_empty() && is_through_where_it_can_be(ctx, it, &old) {
        return ctx.advance_operation(id, operation, OperationStep::Promote);
    }
    if old.is_empty() && progress.stage >= RolloutStage::Replacing && !progress.is_paused {
        if report_unhealthy_slots(ctx, id, record, service) {
            return;
        }
        return match unproven.iter().any(|(_, left)| left.is_some()) {
            true => report_unproven(ctx, it, &unproven),
            false => ctx.advance_operation(id, operation, OperationStep::Finish),
        };
    }
    match (progress.stage, ahead) {
        _ if progress.is_paused => {
            let detail =
                format!("it is paused: quorate rollout resume {name}, or quorate rollout undo {name}");
            ctx.report_waiting(subject, WaitCause::Operator { detail }, None);
        }
        (RolloutStage::Scheduled, _) => {
            let windows = ctx
                .state
                .group_rules(&service.spec)
                .map(|rules| rules.describe_windows())
                .unwrap_or_default();
            let detail =
                format!("it begins in its group's window, {windows}; or now: quorate rollout promote {name}");
            ctx.report_waiting(subject, WaitCause::Throttled { detail }, None);
        }
        (RolloutStage::Queued, Some(ahead)) => {
            ctx.report_waiting(
                subject,
                WaitCause::Throttled { detail: format!("{ahead} of its group comes first") },
                None,
            );
        }
        (RolloutStage::Queued, None) => ctx.advance_operation(id, operation, OperationStep::Promote),
        (RolloutStage::Canary, _) => drive_canaries(ctx, it, old, unproven),
        (RolloutStage::Replacing | RolloutStage::Done, _) => {
            replace_claims(ctx, it, old, unproven, usize::MAX);
        }
    }
}

/// Is all that is left on lost nodes, or new and without room? That may last for days, in which the version is not to be
/// taken back for other causes, nor its group kept waiting.
fn is_through_where_it_can_be(
    ctx: &PlanContext<'_>,
    it: &RunningRollout<'_>,
    old: &[(&SlotId, &Claim)],
) -> bool {
    let slots = || ctx.slots_of(&it.record.service).filter(|(slot, _)| ctx.is_wanted(slot));
    let empty = || slots().filter(|(_, record)| record.claims.is_empty());
    it.progress.stage == RolloutStage::Replacing
        && it.progress.previous.is_some()
        && !it.progress.is_paused
        && old.iter().all(|(_, claim)| ctx.is_lost(&claim.node))
        && (!old.is_empty() || empty().next().is_some())
        && empty().all(|(_, record)| record.last_ended.is_none())
        && slots().any(|(slot, record)| record.claims.iter().any(|claim| ctx.is_healthy(slot, claim)))
}

/// A slot that has yet to show that the new version lives; if it is healthy, with the time for which it has to stay so.
type UnprovenSlot = (SlotId, Option<Millis>);

/// Canaries are failing instances, else the highest ordinals: the lowest one often has a special part.
fn drive_canaries(
    ctx: &mut PlanContext<'_>,
    it: &RunningRollout<'_>,
    mut old: Vec<(&SlotId, &Claim)>,
    unproven: Vec<UnprovenSlot>,
) {
    let name = &it.record.service;
    let has_new =
        |slot: &SlotId| ctx.slot_claims(slot).iter().any(|claim| claim.version == it.record.version);
    let is_canary = |slot: &SlotId| {
        it.progress.canaries.contains(&slot.ordinal) || has_new(slot) || ctx.is_finished(slot)
    };
    let canaries: Vec<SlotId> = wanted_slots(name, it.service).filter(is_canary).collect();
    let missing = (it.policy.canary.min(it.service.wanted_count()) as usize).saturating_sub(canaries.len());
    if missing > 0 && old.is_empty() {
        report_unhealthy_slots(ctx, it.id, it.record, it.service);
    }
    if missing > 0 {
        // Which ones they are must not depend on which instance is quicker to start.
        old.sort_by_cached_key(|(slot, claim)| {
            (
                ctx.is_lost(&claim.node),
                canaries.binary_search(slot).is_ok(),
                ctx.is_wanted(slot),
                !is_failing(ctx, slot, claim),
                Reverse(slot.ordinal),
            )
        });
        old.truncate(missing);
        return replace_claims(ctx, it, old, unproven, missing);
    }
    let time_left = |slot: &SlotId| {
        ctx.slot_claims(slot).iter().filter_map(|claim| time_to_proof(ctx, it, slot, claim)).min()
    };
    let waiting =
        canaries.iter().filter(|slot| ctx.is_wanted(slot)).map(|slot| (slot.clone(), time_left(slot)));
    let waiting: Vec<UnprovenSlot> = waiting.filter(|(_, left)| *left != Some(Millis(0))).collect();
    if !waiting.is_empty() {
        report_unproven(ctx, it, &waiting);
        // A node that was lost may have brought a canary's old instance back.
        old.retain(|(slot, claim)| claim.stop.is_none() && canaries.binary_search(slot).is_ok());
        replace_claims(ctx, it, old, unproven, usize::MAX);
    } else if it.policy.needs_approval {
        let detail =
            format!("the canary is healthy: quorate rollout promote {name}, or quorate rollout undo {name}");
        ctx.report_waiting(Subject::Operation(it.id), WaitCause::Operator { detail }, None);
    } else {
        ctx.advance_operation(it.id, it.operation, OperationStep::Promote);
    }
}

/// Stops at most `most` of these claims. A broken version costs no more instances than may be replaced at a time, even
/// where the others count as not healthy yet.
fn replace_claims(
    ctx: &mut PlanContext<'_>,
    it: &RunningRollout<'_>,
    old: Vec<(&SlotId, &Claim)>,
    mut unproven: Vec<UnprovenSlot>,
    most: usize,
) {
    // Where a successor starts must not depend on which stop is quicker, or no preview could foretell it.
    if let Some((slot, claim)) =
        old.iter().find(|(slot, claim)| !ctx.is_wanted(slot) && !ctx.is_lost(&claim.node))
    {
        return replace_claim(ctx, it, slot, claim);
    }
    let limit = (it.policy.parallel as usize).min(unproven.len().saturating_add(most));
    for (slot, claim) in old {
        if unproven.len() >= limit {
            return report_unproven(ctx, it, &unproven);
        }
        let was_stopping = ctx.is_stopping(slot, claim);
        replace_claim(ctx, it, slot, claim);
        if !was_stopping && ctx.is_stopping(slot, claim) {
            unproven.push((slot.clone(), None));
        }
    }
}

fn report_unproven(ctx: &mut PlanContext<'_>, it: &RunningRollout<'_>, unproven: &[UnprovenSlot]) {
    let Some((slot, left)) = unproven.iter().min_by_key(|(_, left)| (left.is_none(), *left)) else { return };
    let detail = match left {
        Some(_) => format!("{slot} has to stay healthy for {}", it.policy.healthy_for),
        None => format!("{slot} has to become healthy in version {} first", it.record.version),
    };
    ctx.report_waiting(Subject::Operation(it.id), WaitCause::Throttled { detail }, *left);
}

/// The run under a claim as it is now, if it is of the new version and healthy.
fn find_healthy_run(
    ctx: &PlanContext<'_>,
    it: &RunningRollout<'_>,
    slot: &SlotId,
    claim: &Claim,
) -> Option<WatchedInstance> {
    let instance = ctx
        .reported_instance(slot, claim)
        .filter(|_| claim.version == it.record.version && ctx.is_healthy(slot, claim))?;
    Some(WatchedInstance {
        ordinal: slot.ordinal,
        token: claim.token,
        restarts: instance.restarts,
        age: instance.phase_age,
    })
}

/// Its age when it was first found healthy.
fn watched_since(it: &RunningRollout<'_>, run: WatchedInstance) -> Option<Millis> {
    let first = it.progress.watched.get(&run.ordinal)?;
    ((first.token, first.restarts) == (run.token, run.restarts)).then_some(first.age)
}

fn find_newly_healthy(ctx: &PlanContext<'_>, it: &RunningRollout<'_>) -> Vec<WatchedInstance> {
    let slots = ctx.slots_of(&it.record.service).take_while(|_| it.policy.healthy_for > Millis(0));
    let runs = slots.filter_map(|(slot, record)| {
        record.claims.iter().rev().find_map(|claim| find_healthy_run(ctx, it, slot, claim))
    });
    runs.filter(|run| watched_since(it, *run).is_none()).collect()
}

/// For how much longer a healthy instance of the new version has to stay so.
fn time_to_proof(
    ctx: &PlanContext<'_>,
    it: &RunningRollout<'_>,
    slot: &SlotId,
    claim: &Claim,
) -> Option<Millis> {
    if claim.version == it.record.version && has_finished_unrecorded(ctx, slot, claim) {
        return Some(Millis(0));
    }
    let run = find_healthy_run(ctx, it, slot, claim)?;
    let healthy_for = watched_since(it, run).map_or(0, |since| run.age.0.saturating_sub(since.0));
    Some(Millis(it.policy.healthy_for.0.saturating_sub(healthy_for)))
}

fn list_unproven(ctx: &PlanContext<'_>, it: &RunningRollout<'_>) -> Vec<UnprovenSlot> {
    let wanted = wanted_slots(&it.record.service, it.service).filter(|slot| ctx.is_wanted(slot));
    let unproven = wanted.filter_map(|slot| {
        let claims = ctx.slot_claims(&slot);
        if claims.is_empty() {
            return choose_node(ctx, &PlacementRequest::anywhere(&slot, &it.service.spec))
                .is_ok()
                .then_some((slot, None));
        }
        let left = claims.iter().filter(|claim| !ctx.is_lost(&claim.node)).find_map(|claim| {
            let left = time_to_proof(ctx, it, &slot, claim).filter(|_| !ctx.is_stopping(&slot, claim));
            let is_changing = claim.version == it.record.version || ctx.is_stopping(&slot, claim);
            (is_changing && left != Some(Millis(0))).then_some(left)
        })?;
        Some((slot, left))
    });
    unproven.take(it.policy.parallel as usize).collect()
}

/// Claims of older versions, unhealthy ones first.
fn outdated_claims<'a>(ctx: &PlanContext<'a>, it: &RunningRollout<'_>) -> Vec<(&'a SlotId, &'a Claim)> {
    let mut old: Vec<(&SlotId, &Claim)> = ctx
        .slots_of(&it.record.service)
        .flat_map(|(slot, record)| record.claims.iter().map(move |claim| (slot, claim)))
        .filter(|(_, claim)| claim.version < it.record.version)
        .collect();
    old.sort_by_cached_key(|(slot, claim)| ctx.is_healthy(slot, claim));
    old
}

/// Says which slots have no healthy instance of the new version yet. False if there is none such.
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
    let missing: Vec<String> = wanted_slots(&rollout.service, service)
        .filter(|slot| ctx.is_wanted(slot) && !is_ready(slot))
        .map(|slot| slot.to_string())
        .collect();
    let verb = match missing.len() {
        0 => return false,
        1 => "is",
        _ => "are",
    };
    let detail = format!("{} {verb} not healthy yet in version {}", missing.join(", "), rollout.version);
    ctx.report_waiting(Subject::Operation(id), WaitCause::Other { detail }, None);
    true
}

fn replace_claim(ctx: &mut PlanContext<'_>, it: &RunningRollout<'_>, slot: &SlotId, claim: &Claim) {
    let (id, rollout, node) = (it.id, it.record, claim.node.clone());
    let subject = Subject::Operation(id);
    if ctx.is_moving(slot) {
        let detail = format!("{slot} is being moved, and is replaced afterwards");
        return ctx.report_waiting(subject, WaitCause::Throttled { detail }, None);
    }
    if claim.stop.is_some() || ctx.is_lost(&node) || !ctx.is_wanted(slot) {
        let because = if ctx.is_lost(&node) { format!("{node} is lost") } else { "its stop".to_owned() };
        return ctx.report_waiting(subject, WaitCause::Stopping { node, because }, None);
    }
    // This pass already stops or ends it.
    if ctx.interrupted.contains(slot) || ctx.is_ending(slot, claim) {
        return;
    }
    match ctx.check_healthy_minimum(slot, it.policy.parallel) {
        Err(detail) => ctx.report_waiting(subject, WaitCause::Throttled { detail }, None),
        Ok(()) if ctx.reserve_token(slot) => {
            ctx.interrupted.insert(slot.clone());
            ctx.push_command(Command::StopClaim {
                slot: slot.clone(),
                token: claim.token,
                because: format!("version {} replaces version {}", rollout.version, claim.version),
                operation: Some(id),
            });
        }
        Ok(()) => {}
    }
}
