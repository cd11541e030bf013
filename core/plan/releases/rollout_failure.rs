//! Decides when the new version of a rollout has failed, and whether the service then rolls back or holds.

use quorate_model::ids::SlotId;
use quorate_model::level::FeatureLevel;
use quorate_model::observation::{ExitKind, Health, InstanceNote, InstancePhase, InstanceReport, RunEnd};
use quorate_model::spec::{OnFailure, RestartWhen, ServiceSpec, UpdatePolicy};
use quorate_state::command::{Command, OperationStep};
use quorate_state::plan_report::{Refusal, WaitCause};
use quorate_state::{Claim, OperationKind, RolloutRecord, RolloutStage, ServiceRecord, slot_range};

use crate::context::PlanContext;
use crate::jobs::ended_runs::ReportedEnd;
use crate::moves::host_network::{has_better_network_elsewhere, is_start_excused};
use crate::moves::move_obstacles::{PlacedInstance, can_go_elsewhere};
use crate::placement::node_choice::{PlacementRequest, choose_node};
use crate::releases::answers::explain_failed_answers;
use crate::releases::image_traits::awaits_image_check;

/// A version has failed after this many consecutive exits.
const MAX_ENDS: u32 = 3;
/// The same limit for a service with an `update:` section.
const MAX_ENDS_WITH_POLICY: u32 = 2;

/// The `update:` section that a new version is judged by. Rollbacks and restarts are judged more leniently.
fn strict_policy(ctx: &PlanContext<'_>, service: &ServiceRecord) -> Option<UpdatePolicy> {
    service
        .spec
        .update
        .filter(|_| ctx.state.rollouts.get(&service.spec.name).is_some_and(|it| it.previous.is_some()))
}

/// The spec that the service rolls back to automatically, if any. A service whose restart policy is not `always` rolls
/// back only if its own file asks for that, because its work would run again in the old version.
fn find_way_back<'a>(ctx: &PlanContext<'_>, service: &'a ServiceRecord) -> Option<&'a ServiceSpec> {
    // A release goes back as a whole, once this rollout has failed.
    if ctx.state.find_member_change(&service.spec.name).is_some() {
        return None;
    }
    let spec = &service.spec;
    // Only a release finds out whether a new version has converted its data.
    let may_have_converted = spec.looks_imported() && !spec.starts_first && ctx.state.writes_data(spec);
    let may_return = spec.restart.when == RestartWhen::Always && !may_have_converted;
    let standard = if may_return { ctx.state.on_failure } else { OnFailure::Hold };
    let choice = service.spec.update.and_then(|policy| policy.on_failure).unwrap_or(standard);
    let progress =
        ctx.state.rollouts.get(&service.spec.name).filter(|progress| progress.stage != RolloutStage::Done)?;
    progress.previous.filter(|_| choice == OnFailure::RollBack).map(|version| &**service.spec_of(version))
}

/// True if the claim's instance serves nobody, for another reason than its first start being in progress.
pub(crate) fn is_failing(ctx: &PlanContext<'_>, slot: &SlotId, claim: &Claim) -> bool {
    ctx.reported_instance(slot, claim).is_some_and(|instance| {
        let is_first_start =
            instance.restarts == 0 && instance.health != Health::Unhealthy && instance.phase.may_run();
        !(instance.is_healthy() || is_first_start) || find_closed_port(instance).is_some()
    })
}

/// True if a replaced release has started this instance of the newest version. Its failures do not count against the
/// present release, which starts it afresh if it still fails.
fn is_inherited(ctx: &PlanContext<'_>, service: &ServiceRecord, claim: &Claim) -> bool {
    let spec = &service.spec;
    ctx.state.find_member_change(&spec.name).is_some_and(|(_, candidate, _)| claim.since < candidate.since)
        && claim.version == service.version
        && spec.restart.when == RestartWhen::Always
        && !spec.has_primary()
        && ctx.state.is_claim_active(claim)
        && ctx.node_record(&claim.node).is_some_and(|record| !record.cordoned)
}

/// An inherited instance that still fails, and can be started afresh.
pub(crate) fn find_inherited_failure<'a>(
    ctx: &PlanContext<'a>,
    service: &ServiceRecord,
) -> Option<(&'a SlotId, &'a Claim)> {
    let slots = ctx.state.slots.range(slot_range(&service.spec.name));
    let mut claims = slots.flat_map(|(slot, record)| record.claims.iter().map(move |claim| (slot, claim)));
    claims.find(|(slot, claim)| {
        is_inherited(ctx, service, claim)
            && is_failing(ctx, slot, claim)
            && ctx.is_wanted(slot)
            && !ctx.is_lost(&claim.node)
            && !ctx.is_moving(slot)
    })
}

/// The last step of a rollout whose version has failed.
pub(crate) fn choose_last_step(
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

/// Rolls back a version that fits on no node, if the previous version would fit. Runs after the grants.
pub(crate) fn roll_back_unplaceable(ctx: &mut PlanContext<'_>) {
    for (id, operation) in ctx.running_operations() {
        let OperationKind::Rollout(rollout) = &operation.kind else { continue };
        let Some(previous) =
            ctx.service_record(&rollout.service).and_then(|service| find_way_back(ctx, service))
        else {
            continue;
        };
        let was_replaced = |slot| ctx.state.slots.get(slot).is_some_and(|record| record.last_ended.is_some());
        let Some((slot, refusals)) = ctx
            .refusals
            .range(slot_range(&rollout.service))
            .find(|(slot, _)| was_replaced(slot) && !ctx.state.is_wanted_spare(slot))
        else {
            continue;
        };
        let may_fit_later = refusals.iter().any(|(node, refusal)| {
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
        if !may_fit_later
            && !has_step
            && choose_node(ctx, &PlacementRequest::anywhere(slot, previous)).is_ok()
        {
            let because = format!("{slot}: {}", WaitCause::NoNodeFits { refusals: refusals.clone() });
            ctx.rollbacks.push(Command::Advance {
                operation: id,
                from_step: operation.step,
                step: OperationStep::RollBack { because },
            });
        }
    }
    // Rollbacks go last: they create new versions, which would invalidate the grants of this pass.
    ctx.plan.commands.append(&mut ctx.rollbacks);
}

/// Explains why the new version has failed, if one of its instances or a site of its project shows that.
pub(crate) fn explain_dead_version(
    ctx: &PlanContext<'_>,
    rollout: &RolloutRecord,
    service: &ServiceRecord,
) -> Option<String> {
    explain_dead_slots(ctx, rollout, service).or_else(|| explain_failed_answers(ctx, &rollout.service))
}

fn explain_dead_slots(
    ctx: &PlanContext<'_>,
    rollout: &RolloutRecord,
    service: &ServiceRecord,
) -> Option<String> {
    ctx.state.replica_slots(service).chain(ctx.state.wanted_spare(&rollout.service)).find_map(|slot| {
        if let Some(run) = ctx.state.finished_run(&slot) {
            let why = format!("{slot} {} on {}, and its restart policy leaves it so", run.end, run.node);
            return (!run.is_finished_well())
                .then(|| with_output(why, run.output.iter().map(String::as_str)));
        }
        let new = |claim: &&Claim| claim.version == rollout.version && claim.stop.is_none();
        ctx.slot_claims(&slot).iter().filter(new).find_map(|claim| {
            let instance = ctx.reported_instance(&slot, claim).filter(|_| !ctx.is_lost(&claim.node))?;
            if let Some(why) = crate::primaries::explain_failed_member(ctx, &slot, claim) {
                return Some(why);
            }
            // Such an instance counts as healthy, so that it holds up no move. But it serves nobody.
            if let Some(port) = find_closed_port(instance).filter(|_| !is_inherited(ctx, service, claim)) {
                let why = format!(
                    "{slot} on {} accepts no connection on port {port}, to which its host name is routed",
                    claim.node
                );
                return Some(why);
            }
            if ctx.is_healthy(&slot, claim) {
                // An instance that exits now and then would otherwise restart its `healthy_for` period forever.
                let end = instance.last_exit.as_ref().filter(|end| !end.was_ended_by_host())?;
                let is_unstable = strict_policy(ctx, service).is_some()
                    && instance.restarts >= MAX_ENDS_WITH_POLICY
                    && !is_inherited(ctx, service, claim);
                return is_unstable.then(|| {
                    format!(
                        "{slot} was started {} more times on {}; last it {end}",
                        instance.restarts, claim.node
                    )
                });
            }
            let spec = service.spec_of(claim.version);
            if ReportedEnd::from_report(instance)
                .is_some_and(|last| is_start_excused(ctx, spec, &claim.node, &last.end))
            {
                return None;
            }
            let is_healthy_elsewhere = is_healthy_beside(ctx, rollout, claim);
            let why = explain_dead_instance(ctx, &slot, service, claim, instance, is_healthy_elsewhere)?;
            // If the version is healthy elsewhere or the network is broken here, the node may be at fault, so
            // another node tries first.
            let moves = (is_healthy_elsewhere || has_better_network_elsewhere(ctx, spec, &claim.node))
                && ctx.state.level >= FeatureLevel::V0_2
                && can_go_elsewhere(ctx, PlacedInstance { slot: &slot, service, claim });
            let why = format!("{slot} {why} on {}", claim.node);
            (!moves).then(|| with_output(why, instance.last_output()))
        })
    })
}

fn find_closed_port(instance: &InstanceReport) -> Option<u16> {
    instance.notes.iter().find_map(|note| match note {
        InstanceNote::ClosedPort(port) => Some(*port),
        _ => None,
    })
}

/// True if the new version is healthy on a node other than the claim's.
fn is_healthy_beside(ctx: &PlanContext<'_>, rollout: &RolloutRecord, claim: &Claim) -> bool {
    ctx.slots_of(&rollout.service).any(|(slot, record)| {
        let mut others = record.claims.iter().filter(|other| other.version == rollout.version);
        others.any(|other| other.node != claim.node && ctx.is_healthy(slot, other))
    })
}

/// Describes how an instance shows that its version has failed, such as `ended with code 3, 3 times in a row,`. If the
/// version is healthy elsewhere, a single failed health check does not count.
fn explain_dead_instance(
    ctx: &PlanContext<'_>,
    slot: &SlotId,
    service: &ServiceRecord,
    claim: &Claim,
    instance: &InstanceReport,
    is_healthy_elsewhere: bool,
) -> Option<String> {
    let spec = service.spec_of(claim.version);
    if instance.phase == InstancePhase::Running
        && instance.health == Health::Unhealthy
        && !is_healthy_elsewhere
    {
        return Some(match instance.pause_reason() {
            Some(why) => format!("is paused ({why})"),
            None => format!("fails its health check ({})", instance.last_probe()),
        });
    }
    if let Some(policy) = strict_policy(ctx, service) {
        let is_starting = instance.phase == InstancePhase::Starting
            || (instance.phase == InstancePhase::Running && instance.health == Health::Starting);
        // A deadline that the file sets is meant. The default must not cut the start period of an image short.
        let is_excused =
            policy.deadline == UpdatePolicy::default().deadline && awaits_image_check(instance, spec);
        if is_starting && instance.phase_age > policy.deadline && !is_excused {
            return Some(format!("is not healthy after {}", policy.deadline));
        }
        if let InstancePhase::StartFailed(why) = &instance.phase
            && !is_healthy_elsewhere
        {
            return Some(format!("could not start ({why})"));
        }
    }
    let ended = ReportedEnd::from_report(instance)?;
    match &ended.end {
        RunEnd::Exited(end) if end.kind == ExitKind::Unhealthy && !is_healthy_elsewhere => {
            return Some(ended.end.to_string());
        }
        RunEnd::Exited(end) if end.was_ended_by_host() => return None,
        RunEnd::Exited(_) | RunEnd::StartFailed(_) => {}
    }
    // Judge by the report: at low feature levels, State does not record how runs ended.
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

/// Leaves out indented lines, because the frames of a traceback are unreadable within a sentence. The last line alone
/// would not do: Node.js ends a crash with its version, and many programs with "exiting".
fn with_output<'t>(why: String, lines: impl Iterator<Item = &'t str>) -> String {
    let (indented, plain): (Vec<&str>, Vec<&str>) = lines.partition(|line| line.starts_with([' ', '\t']));
    let lines: Vec<&str> =
        if plain.is_empty() { indented } else { plain }.into_iter().map(str::trim).collect();
    if lines.is_empty() { why } else { format!("{why}; its last output: {}", lines.join(" | ")) }
}
