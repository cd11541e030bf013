//! Tells when the new version of a rollout does not live, and whether the service then goes back or holds.

use super::ended_runs::{self, ReportedEnd};
use crate::command::{Command, OperationStep};
use crate::ids::SlotId;
use crate::level::FeatureLevel;
use crate::observation::{ExitKind, Health, InstancePhase, InstanceReport, RunEnd};
use crate::plan::context::PlanContext;
use crate::plan::grants::wanted_slots;
use crate::plan::placement::{PlacementRequest, choose_node};
use crate::plan_report::{Refusal, WaitCause};
use crate::spec::{OnFailure, RestartWhen, ServiceSpec, UpdatePolicy};
use crate::state::{Claim, OperationKind, RolloutRecord, RolloutStage, ServiceRecord, slot_range};

/// So many ends in a row, and a version counts as one that does not live.
const MAX_ENDS: u32 = 3;
/// The same for a service with an `update:` section.
const MAX_ENDS_WITH_POLICY: u32 = 2;

/// The `update:` section by which a new version is judged. The way back and a restart are given up less soon.
fn strict_policy(ctx: &PlanContext<'_>, service: &ServiceRecord) -> Option<UpdatePolicy> {
    service
        .spec
        .update
        .filter(|_| ctx.state.rollouts.get(&service.spec.name).is_some_and(|it| it.previous.is_some()))
}

/// What the service goes back to by itself, if it does. Work that ends is not run again in an old version unless its own
/// file asks for that.
fn find_way_back<'a>(ctx: &PlanContext<'_>, service: &'a ServiceRecord) -> Option<&'a ServiceSpec> {
    let standard =
        if service.spec.restart.when == RestartWhen::Always { ctx.state.on_failure } else { OnFailure::Hold };
    let choice = service.spec.update.and_then(|policy| policy.on_failure).unwrap_or(standard);
    let progress =
        ctx.state.rollouts.get(&service.spec.name).filter(|progress| progress.stage != RolloutStage::Done)?;
    progress.previous.filter(|_| choice == OnFailure::RollBack).map(|version| &**service.spec_of(version))
}

/// Is the claim's instance worse off than on its first way up?
pub(super) fn is_failing(ctx: &PlanContext<'_>, slot: &SlotId, claim: &Claim) -> bool {
    ctx.reported_instance(slot, claim).is_some_and(|it| {
        !it.is_healthy() && (it.restarts > 0 || it.health == Health::Unhealthy || !it.phase.may_run())
    })
}

/// The last step of a rollout whose version does not live.
pub(super) fn choose_last_step(
    ctx: &PlanContext<'_>,
    service: &ServiceRecord,
    because: String,
) -> OperationStep {
    if find_way_back(ctx, service).is_none() {
        return OperationStep::Fail { because };
    }
    let claims = ctx
        .slots_of(&service.spec.name)
        .flat_map(|(slot, record)| record.claims.iter().map(move |claim| (slot, claim)));
    let old = claims.filter(|(_, claim)| claim.version < service.version && claim.stop.is_none());
    if old.map(|(slot, claim)| is_failing(ctx, slot, claim)).min() == Some(true) {
        return OperationStep::Fail {
            because: format!("not rolled back, since the old version fails too: {because}"),
        };
    }
    OperationStep::RollBack { because }
}

/// After the grants: a version that fits nowhere, where the one before it would, is not waited for.
pub(super) fn roll_back_unplaceable(ctx: &mut PlanContext<'_>) {
    for (id, operation) in ctx.running_operations() {
        let OperationKind::Rollout(rollout) = &operation.kind else { continue };
        let Some(previous) =
            ctx.service_record(&rollout.service).and_then(|service| find_way_back(ctx, service))
        else {
            continue;
        };
        let was_replaced = |slot| ctx.state.slots.get(slot).is_some_and(|record| record.last_ended.is_some());
        let Some((slot, refusals)) =
            ctx.refusals.range(slot_range(&rollout.service)).find(|(slot, _)| was_replaced(slot))
        else {
            continue;
        };
        let may_pass = refusals.iter().any(|(node, refusal)| {
            let is_making_room =
                ctx.state.claims_on_node(node).any(|(slot, claim)| ctx.is_stopping(slot, claim));
            (matches!(refusal, Refusal::NotAlive(_)) || is_making_room) && !ctx.is_lost(node)
        });
        let has_step = ctx
            .plan
            .commands
            .iter()
            .chain(&ctx.rollbacks)
            .any(|command| matches!(command, Command::Advance { operation, .. } if *operation == id));
        if !may_pass && !has_step && choose_node(ctx, &PlacementRequest::anywhere(slot, previous)).is_ok() {
            let because = format!("{slot}: {}", WaitCause::NoNodeFits { refusals: refusals.clone() });
            ctx.rollbacks.push(Command::Advance {
                operation: id,
                from_step: operation.step,
                step: OperationStep::RollBack { because },
            });
        }
    }
    // Last of all: they make new versions, which would void the grants of this pass.
    ctx.plan.commands.append(&mut ctx.rollbacks);
}

/// Why the new version cannot live, if one of its instances shows it.
pub(super) fn explain_dead_version(
    ctx: &PlanContext<'_>,
    rollout: &RolloutRecord,
    service: &ServiceRecord,
) -> Option<String> {
    wanted_slots(&rollout.service, service).find_map(|slot| {
        if let Some(run) = ctx.state.finished_run(&slot) {
            let why = format!("{slot} {} on {}, and its restart policy leaves it so", run.end, run.node);
            return (!run.is_finished_well())
                .then(|| with_output(why, run.output.iter().map(String::as_str)));
        }
        let new = |claim: &&Claim| claim.version == rollout.version && claim.stop.is_none();
        ctx.slot_claims(&slot).iter().filter(new).find_map(|claim| {
            let instance = ctx.reported_instance(&slot, claim).filter(|_| !ctx.is_lost(&claim.node))?;
            if ctx.is_healthy(&slot, claim) {
                // One that ends now and then would be watched anew for ever.
                let end = instance.last_exit.as_ref().filter(|end| !end.was_ended_by_host())?;
                let is_unstable =
                    strict_policy(ctx, service).is_some() && instance.restarts >= MAX_ENDS_WITH_POLICY;
                return is_unstable.then(|| {
                    format!(
                        "{slot} was started {} more times on {}; last it {end}",
                        instance.restarts, claim.node
                    )
                });
            }
            let lives_elsewhere = is_healthy_beside(ctx, rollout, claim);
            let why = explain_dead_instance(ctx, &slot, service, claim, instance, lives_elsewhere)?;
            // Then the node may be to blame: another one tries first.
            let moves = lives_elsewhere
                && ctx.state.level >= FeatureLevel(4)
                && ended_runs::can_go_elsewhere(ctx, &slot, service, claim);
            let why = format!("{slot} {why} on {}", claim.node);
            (!moves).then(|| with_output(why, instance.last_output()))
        })
    })
}

/// Does the new version live on another node than that of this claim?
fn is_healthy_beside(ctx: &PlanContext<'_>, rollout: &RolloutRecord, claim: &Claim) -> bool {
    ctx.slots_of(&rollout.service).any(|(slot, record)| {
        let mut others = record.claims.iter().filter(|other| other.version == rollout.version);
        others.any(|other| other.node != claim.node && ctx.is_healthy(slot, other))
    })
}

/// How an instance shows that its version does not live, such as `ended with code 3, 3 times in a row,`. Where the
/// version is known to live elsewhere, a single failed health check shows nothing.
fn explain_dead_instance(
    ctx: &PlanContext<'_>,
    slot: &SlotId,
    service: &ServiceRecord,
    claim: &Claim,
    instance: &InstanceReport,
    lives_elsewhere: bool,
) -> Option<String> {
    let spec = service.spec_of(claim.version);
    if instance.phase == InstancePhase::Running && instance.health == Health::Unhealthy && !lives_elsewhere {
        return Some(format!("fails its health check ({})", instance.last_probe()));
    }
    if let Some(policy) = strict_policy(ctx, service) {
        let is_starting = instance.phase == InstancePhase::Starting
            || (instance.phase == InstancePhase::Running && instance.health == Health::Starting);
        if is_starting && instance.phase_age > policy.deadline {
            return Some(format!("is not healthy after {}", policy.deadline));
        }
        if let InstancePhase::StartFailed(why) = &instance.phase
            && !lives_elsewhere
        {
            return Some(format!("could not start ({why})"));
        }
    }
    let ended = ReportedEnd::from_report(instance)?;
    match &ended.end {
        RunEnd::Exited(end) if end.kind == ExitKind::Unhealthy && !lives_elsewhere => {
            return Some(ended.end.to_string());
        }
        RunEnd::Exited(end) if end.was_ended_by_host() => return None,
        RunEnd::Exited(_) | RunEnd::StartFailed(_) => {}
    }
    // At the first level nothing remembers how work ended.
    if !ended.end.should_restart(spec.restart.when) {
        return (!ended.end.is_success()).then(|| ended.end.to_string());
    }
    let known = ctx.state.runs.get(slot).filter(|known| known.token == claim.token);
    let in_a_row = match known {
        Some(_) => ended.count_failures(known, claim, spec),
        None => ended.run.saturating_add(1),
    };
    (in_a_row >= if strict_policy(ctx, service).is_some() { MAX_ENDS_WITH_POLICY } else { MAX_ENDS })
        .then(|| format!("{}, {in_a_row} times in a row,", ended.end))
}

fn with_output<'t>(why: String, lines: impl Iterator<Item = &'t str>) -> String {
    let lines: Vec<&str> = lines.collect();
    if lines.is_empty() { why } else { format!("{why}; its last output: {}", lines.join(" | ")) }
}
