//! Writes the waiting report. Every slot that should be healthy and is not, or should be gone and is not, gets at least
//! one line that explains why.

use quorate_model::disk::DiskCondition;
use quorate_model::ids::{NodeId, SlotId};
use quorate_model::observation::{ExitKind, ExitReason, Health, InstancePhase, InstanceReport, NodeVerdict};
use quorate_model::spec::ServiceSpec;
use quorate_model::units::Millis;
use quorate_state::plan_report::{OperationWait, StopPurpose, Subject, WaitCause, WaitReason};
use quorate_state::{Claim, ServiceRecord};

use crate::context::PlanContext;
use crate::data::data_placement;
use crate::data::standby_failover::find_expected_standby;
use crate::holds::{explain_held_data, explain_hold};
use crate::nodes::evidence;
use crate::placement::node_choice::{PlacementRequest, choose_node};
use crate::relations::start_order::explain_step_wait;
use crate::releases::silent_engines::explain_engine_wait;

/// Why a claim ends, in the words of its stop. Without a recorded stop, the sentence gives no reason.
pub(super) fn find_stop_purpose(claim: &Claim) -> StopPurpose {
    StopPurpose::Ordered(claim.stop.as_ref().map(|stop| stop.because.clone()).unwrap_or_default())
}

/// Explains every slot that is not as it should be.
pub(super) fn explain_waiting_slots(ctx: &mut PlanContext<'_>) {
    for slot in ctx.open_slots() {
        let Some(service) = ctx.service_record(&slot.service) else { continue };
        let claims = ctx.slot_claims(slot);
        if !ctx.is_wanted(slot) {
            claims.iter().for_each(|claim| explain_claim(ctx, slot, service, claim));
        } else if !claims.iter().any(|claim| ctx.is_healthy(slot, claim)) {
            explain_slot(ctx, slot, service);
        }
    }
}

fn report_slot_waiting(ctx: &mut PlanContext<'_>, slot: &SlotId, cause: WaitCause, left: Option<Millis>) {
    ctx.report_waiting(Subject::Slot(slot.clone()), cause, left);
}

fn explain_slot(ctx: &mut PlanContext<'_>, slot: &SlotId, service: &ServiceRecord) {
    if let Some((operation, migration)) = ctx.migration_of(slot)
        && ctx.migration_since_switchover(slot).is_some()
    {
        let detail = OperationWait::Migration {
            source: migration.source.clone(),
            target: migration.target.clone(),
            phase: migration.phase,
        };
        report_slot_waiting(ctx, slot, WaitCause::Operation { operation, detail }, None);
    }
    if let Some(node) = ctx.grants.get(slot).cloned() {
        report_slot_waiting(ctx, slot, WaitCause::Starting { node }, None);
    }
    if let Some(refusals) = ctx.refusals.get(slot).cloned() {
        report_slot_waiting(ctx, slot, WaitCause::NoNodeFits { refusals }, None);
    }
    for claim in ctx.slot_claims(slot) {
        explain_claim(ctx, slot, service, claim);
    }
    // Fallback for an instance that could be replaced now but is not yet: report what its old claim waits for.
    if !ctx.plan.waiting.contains_key(&Subject::Slot(slot.clone())) {
        ctx.slot_claims(slot).iter().for_each(|claim| explain_missing_evidence(ctx, slot, service, claim));
    }
}

fn explain_claim(ctx: &mut PlanContext<'_>, slot: &SlotId, service: &ServiceRecord, claim: &Claim) {
    let node = &claim.node;
    if ctx.rejoining.contains(node) {
        let reason = WaitReason::Rejoining(node.clone());
        return report_slot_waiting(ctx, slot, WaitCause::Other(reason), None);
    }
    let gone = ctx.node_record(node).is_none_or(|record| {
        record.is_lost() || record.boot != claim.boot || record.raft_id != claim.raft_id
    });
    if gone {
        // Slots that are not exclusive are replaced without waiting for a claim on a lost node.
        if service.exclusive || !ctx.is_wanted(slot) || !ctx.is_lost(node) {
            explain_missing_evidence(ctx, slot, service, claim);
        }
        return;
    }
    if let Some(stop) = &claim.stop {
        let because = StopPurpose::Ordered(stop.because.clone());
        report_slot_waiting(ctx, slot, WaitCause::Stopping { node: node.clone(), because }, None);
    }
    if let Some(reason) = explain_slow_stop(ctx, slot, service, claim) {
        report_slot_waiting(ctx, slot, WaitCause::Other(reason), None);
    }
    if let Some(reason) = explain_stuck_on_disk(ctx, slot, service, claim) {
        report_slot_waiting(ctx, slot, WaitCause::Operator(reason), None);
    }
    match ctx.verdicts.nodes.get(node) {
        Some(NodeVerdict::Suspect { because, lost_in }) => {
            let cause = WaitCause::Suspect { node: node.clone(), because: because.clone() };
            report_slot_waiting(ctx, slot, cause, Some(*lost_in));
        }
        Some(NodeVerdict::Lost { because }) => {
            let cause = WaitCause::Suspect { node: node.clone(), because: because.clone() };
            report_slot_waiting(ctx, slot, cause, Some(Millis(0)));
        }
        Some(NodeVerdict::Alive) | None if claim.stop.is_none() => {
            // An instance that only waits for its dependants to stop has nothing else to explain.
            if !(ctx.state.referrers.contains_key(&slot.service) && ctx.is_healthy(slot, claim)) {
                explain_instance(ctx, slot, service, claim);
            }
        }
        Some(NodeVerdict::Alive) | None => {}
    }
}

/// Outside the guard's control groups, a stop ends only when the engine says so.
fn explain_slow_stop(
    ctx: &PlanContext<'_>,
    slot: &SlotId,
    service: &ServiceRecord,
    claim: &Claim,
) -> Option<WaitReason> {
    claim.stop.as_ref()?;
    let instance = ctx.reported_instance(slot, claim).filter(|it| !it.armed && it.phase.may_run())?;
    let node = claim.node.clone();
    let spec = service.spec_of(claim.version);
    let kind = spec.workload.executor_kind();
    if let Some(cause) = ctx.last_contact(&node)?.report.explain_unavailable(kind) {
        return Some(WaitReason::CannotLetGo(node, kind, cause.clone()));
    }
    if let InstancePhase::Unknown(why) = &instance.phase {
        return Some(WaitReason::PhaseUnknown { node, why: why.clone() });
    }
    let unit = spec.workload.host_unit().filter(|_| spec.keeps_stop_time_of_unit())?;
    Some(WaitReason::UnitStopping { unit: unit.to_owned(), node })
}

/// A process that waits for a disk cannot be killed, and nothing but the disk or the host's end releases it.
fn explain_stuck_on_disk(
    ctx: &PlanContext<'_>,
    slot: &SlotId,
    service: &ServiceRecord,
    claim: &Claim,
) -> Option<WaitReason> {
    let node = &claim.node;
    let trouble = ctx.observed.disks.get(node).filter(|it| it.condition == DiskCondition::NoStateDisk)?;
    let is_stopping = ctx.reported_instance(slot, claim)?.phase == InstancePhase::Stopping;
    (is_stopping && service.spec.state.dir.is_some()).then(|| WaitReason::StuckOnDisk {
        slot: slot.clone(),
        node: node.clone(),
        trouble: trouble.describe(node),
    })
}

/// Why the instance of a claim on a healthy node is not healthy, if it is not stopping.
fn explain_instance(ctx: &mut PlanContext<'_>, slot: &SlotId, service: &ServiceRecord, claim: &Claim) {
    if ctx.reported_instance(slot, claim).is_none()
        && ctx.pending_data(slot).is_none()
        && let Some(step) = ctx.state.find_awaited_step(slot, claim)
    {
        let cause = explain_step_wait(ctx, &slot.service, &step);
        return report_slot_waiting(ctx, slot, cause, None);
    }
    let node = claim.node.clone();
    let other = |reason| (WaitCause::Other(reason), None);
    let (cause, left) = match (ctx.last_contact(&node), ctx.reported_instance(slot, claim)) {
        (None, _) => other(WaitReason::NotReported(node)),
        (Some(received), _) if received.report.boot != claim.boot => other(WaitReason::Rebooted(node)),
        (Some(received), _) if received.report.wants_rejoin => other(WaitReason::LeaseExpired(node)),
        (Some(_), None) => (
            data_placement::explain_failed_preparation(ctx, slot).unwrap_or(WaitCause::Starting { node }),
            None,
        ),
        // `primaries` has said why such a member is not ready.
        (Some(_), Some(instance))
            if service.spec.has_primary()
                && instance.is_healthy()
                && ctx.plan.waiting.contains_key(&Subject::Slot(slot.clone())) =>
        {
            return;
        }
        (Some(received), Some(instance)) => {
            let age = ctx.observed.now.duration_since(received.received_at);
            phase_wait_cause(node, service.spec_of(claim.version), instance, age)
        }
    };
    let cause = match cause {
        WaitCause::Starting { .. } => {
            crate::releases::supplies::explain_fetching(ctx, slot, claim).unwrap_or(cause)
        }
        _ => cause,
    };
    // Without its executor nothing restarts, so a countdown would stand at zero for ever.
    let kind = service.spec_of(claim.version).workload.executor_kind();
    let unavailable =
        ctx.last_contact(&claim.node).and_then(|received| received.report.explain_unavailable(kind));
    if let Some(unavailable) = unavailable.filter(|_| left.is_some()) {
        let reason = WaitReason::CannotRestart(claim.node.clone(), kind, unavailable.clone());
        return report_slot_waiting(ctx, slot, WaitCause::Other(reason), None);
    }
    let is_undecided = ctx.reported_instance(slot, claim).is_none_or(|it| {
        it.phase.may_run() && (it.phase != InstancePhase::Running || it.health == Health::Starting)
    });
    if let Some(reason) = explain_engine_wait(ctx, &claim.node, kind).filter(|_| is_undecided) {
        return report_slot_waiting(ctx, slot, WaitCause::Other(reason), None);
    }
    // Only a restart has a countdown here, and a hold suspends restarts.
    match explain_hold(ctx.state, &slot.service).filter(|_| left.is_some()) {
        Some(hold) => report_slot_waiting(ctx, slot, hold, None),
        None => report_slot_waiting(ctx, slot, cause, left),
    }
}

fn phase_wait_cause(
    node: NodeId,
    spec: &ServiceSpec,
    instance: &InstanceReport,
    age: Millis,
) -> (WaitCause, Option<Millis>) {
    match &instance.phase {
        InstancePhase::Starting => (WaitCause::Starting { node }, None),
        InstancePhase::Running if instance.health == Health::Unhealthy && spec.health.withdraws => {
            let detail = format!(
                "{}; it stays out of the catalogue and is not restarted (health.on_failure: withdraw)",
                instance.last_probe()
            );
            (WaitCause::Health { node, detail }, None)
        }
        InstancePhase::Running if instance.health == Health::Unhealthy && !instance.is_paused() => {
            let end = ExitReason { kind: ExitKind::Unhealthy, code: None, signal: None };
            let left =
                end.should_restart(spec.restart.when).then(|| remaining_backoff(&end, spec, instance, age));
            (WaitCause::Health { node, detail: instance.last_probe().to_owned() }, left)
        }
        InstancePhase::Running => {
            (WaitCause::Health { node, detail: instance.last_probe().to_owned() }, None)
        }
        InstancePhase::Stopping => {
            // The node does not report why.
            (WaitCause::Stopping { node, because: StopPurpose::Ordered(String::new()) }, None)
        }
        InstancePhase::Exited(end) => exit_wait_cause(node, spec, instance, end, end.to_string(), age),
        InstancePhase::StartFailed(why) => {
            let end = ExitReason { kind: ExitKind::Failed, code: None, signal: None };
            exit_wait_cause(node, spec, instance, &end, format!("could not start: {why}"), age)
        }
        InstancePhase::Unknown(why) => {
            (WaitCause::Other(WaitReason::PhaseUnknown { node, why: why.clone() }), None)
        }
    }
}

fn exit_wait_cause(
    node: NodeId,
    spec: &ServiceSpec,
    instance: &InstanceReport,
    end: &ExitReason,
    detail: String,
    age: Millis,
) -> (WaitCause, Option<Millis>) {
    if end.should_restart(spec.restart.when) {
        let left = remaining_backoff(end, spec, instance, age);
        (WaitCause::Backoff { node, detail }, Some(left))
    } else {
        (WaitCause::Ended { detail }, None)
    }
}

fn remaining_backoff(end: &ExitReason, spec: &ServiceSpec, instance: &InstanceReport, age: Millis) -> Millis {
    let ran = match instance.phase {
        InstancePhase::Running => instance.phase_age,
        InstancePhase::StartFailed(_) => Millis(0),
        InstancePhase::Starting
        | InstancePhase::Stopping
        | InstancePhase::Exited(_)
        | InstancePhase::Unknown(_) => instance.last_run_length,
    };
    end.restart_backoff(&spec.restart, instance.restarts, ran) - instance.phase_age - age
}

/// True for a lost node's instance of a service on every node, which no evidence would start elsewhere. A rollout, a drain
/// or the removal of the node may still need the claim to end.
fn only_awaits_its_node(
    ctx: &PlanContext<'_>,
    slot: &SlotId,
    service: &ServiceRecord,
    claim: &Claim,
) -> bool {
    !service.exclusive
        && ctx.state.awaits_its_node(service, slot)
        && claim.version == service.version
        && ctx.node_record(&claim.node).is_some_and(|node| !node.leaving && !node.cordoned)
}

/// Explains a claim that only evidence can end: the checklist, the fencing status, and as a last resort what an
/// operator can do.
fn explain_missing_evidence(
    ctx: &mut PlanContext<'_>,
    slot: &SlotId,
    service: &ServiceRecord,
    claim: &Claim,
) {
    let items = evidence::evidence_items(ctx, slot, claim);
    let left = items.iter().filter_map(|item| item.left).min();
    let proven = items.iter().any(|item| item.holds);
    if !proven && left.is_none() && only_awaits_its_node(ctx, slot, service, claim) {
        let reason = WaitReason::AwaitsOwnNode(claim.node.clone());
        return report_slot_waiting(ctx, slot, WaitCause::Other(reason), None);
    }
    let tie = data_placement::explain_tie_to(ctx, slot, &claim.node)
        .or_else(|| explain_held_data(ctx.state, &slot.service))
        .filter(|_| ctx.is_wanted(slot));
    let then = (ctx.is_wanted(slot) && tie.is_none()).then(|| expected_node(ctx, slot, service)).flatten();
    // Reported first, because no evidence will let a slot start away from its data.
    if let Some(cause) = tie.filter(|_| ctx.is_lost(&claim.node) && !ctx.rejoining.contains(&claim.node)) {
        report_slot_waiting(ctx, slot, cause, None);
    }
    let node = claim.node.clone();
    let cause = WaitCause::Evidence { node: node.clone(), token: claim.token, then, items };
    report_slot_waiting(ctx, slot, cause, left);
    if proven || !ctx.is_lost(&node) {
        return;
    }
    if let Some((operation, fence)) = ctx.running_fence(&node) {
        let detail = crate::nodes::fencing::find_fence_status(ctx, fence);
        let under_way = crate::nodes::fencing::is_attempt_running(fence);
        report_slot_waiting(
            ctx,
            slot,
            WaitCause::Fencing { operation: Some(operation), under_way, detail },
            None,
        );
        return;
    }
    if let Some((operation, detail)) = ctx.failed_fence(&node) {
        let cause = WaitCause::Fencing { operation: Some(operation), under_way: false, detail };
        report_slot_waiting(ctx, slot, cause, None);
    } else if left.is_none() && !ctx.will_fence_automatically(&node) {
        let reason =
            WaitReason::StopUnproven(slot.clone(), node.clone(), ctx.state.advise_return(&node).into());
        report_slot_waiting(ctx, slot, WaitCause::Operator(reason), None);
    }
}

/// Where the slot would start if its claim ended now.
fn expected_node(ctx: &PlanContext<'_>, slot: &SlotId, service: &ServiceRecord) -> Option<NodeId> {
    let choice = ctx.state.data.get(slot).and_then(|data| data.choice.as_ref());
    let is_failover =
        choice.is_none() && !ctx.state.data_home(slot).is_some_and(|home| ctx.is_alive(&home.node));
    if is_failover && let Some(standby) = find_expected_standby(ctx, slot) {
        return Some(standby);
    }
    let required_node = choice.and_then(|choice| Some(&choice.copy.as_ref()?.0));
    let request = PlacementRequest { required_node, ..PlacementRequest::anywhere(slot, &service.spec) };
    choose_node(ctx, &request).ok().map(|choice| choice.node)
}
