//! Watches each unfinished release, and tells `apply` what it sees: that the images are there, that a service is healthy
//! or has failed. A service with a rollout is judged by that rollout.

use quorate_model::ids::{GroupName, NodeId, ServiceName, SlotId};
use quorate_state::command::{Command, ReleaseStep};
use quorate_state::plan_report::{NodeUnfitness, Refusal, WaitCause};
use quorate_state::{
    Act, CandidateRelease, ChangedMember, DataRollback, DataRollbackStage, ReleaseFate, ReleaseTurn,
    RolloutRecord, RolloutStage, ServiceRecord, State, slot_range,
};

use crate::context::PlanContext;
use crate::relations::node_filter::has_never_fitted;
use crate::releases::answers::{awaits_last_answers, measure_baselines};
use crate::releases::data::{choose_conclusion, stop_halted_writers};
use crate::releases::rollout_failure::{explain_dead_version, find_inherited_failure};
use crate::releases::supplies::{MissingSupply, find_missing_supply};
use crate::releases::waits::{find_cordon_obstacle, find_missing_for_release};

/// Comes last in a pass, because the end of a release creates versions and deletes services.
pub(crate) fn drive_releases(ctx: &mut PlanContext<'_>) {
    // Until a recovery is over, State may lack the claims of steps and new versions.
    if ctx.state.open_recovery().is_some() {
        return;
    }
    for (project, candidate) in ctx.state.candidates.iter() {
        if is_being_deleted(ctx.state, project, candidate) {
            continue;
        }
        stop_halted_writers(ctx, project);
        if let Some(step) = choose_step(ctx, project, candidate) {
            ctx.push_command(Command::AdvanceRelease {
                project: project.clone(),
                number: candidate.number,
                step,
            });
        }
    }
    for (project, rollback) in ctx.state.data_rollbacks.iter() {
        if let Some(step) = judge_rollback_images(ctx, project, rollback) {
            let number = rollback.release;
            ctx.push_command(Command::AdvanceRelease { project: project.clone(), number, step });
        }
    }
}

/// The release of such a project has neither failed nor succeeded. It is forgotten with the project's last service.
fn is_being_deleted(state: &State, project: &GroupName, candidate: &CandidateRelease) -> bool {
    // The first test is the cheap one, and is false for almost every release.
    candidate.changes.keys().all(|name| state.services.get(name).is_none_or(|service| service.deleting))
        && state.services.values().all(|it| it.deleting || it.spec.group.as_ref() != Some(project))
}

/// The project is stopped for a rollback with data only once its node could start the earlier release.
fn judge_rollback_images(
    ctx: &PlanContext<'_>,
    project: &GroupName,
    rollback: &DataRollback,
) -> Option<ReleaseStep> {
    if rollback.stage != DataRollbackStage::Fetching {
        return None;
    }
    let (node, images) = ctx.state.list_data_rollback_images(project)?;
    ctx.last_contact(node).filter(|_| ctx.is_alive(node))?;
    match find_missing_supply(ctx, node, &images, rollback.since) {
        None => Some(ReleaseStep::FetchedForData(None)),
        Some(MissingSupply::Failed(reason)) => Some(ReleaseStep::FetchedForData(Some(reason.to_string()))),
        Some(MissingSupply::Pending(_)) => None,
    }
}

fn choose_step<'a>(
    ctx: &PlanContext<'a>,
    project: &GroupName,
    candidate: &'a CandidateRelease,
) -> Option<ReleaseStep> {
    let release = ctx.state.find_release(project, candidate.number)?;
    if release.fate == ReleaseFate::Running {
        if release.failure.is_some() {
            let is_step = |slot: &SlotId| {
                candidate.changes.get(&slot.service).is_some_and(|it| it.is_step)
                    || ctx.state.is_repeated_step(slot)
            };
            let has_step = ctx.state.find_running_step(project).is_some() || ctx.grants.keys().any(is_step);
            return choose_conclusion(ctx, project).filter(|_| !has_step);
        }
        if let Some((service, because)) = find_failure(ctx, project, candidate) {
            return Some(ReleaseStep::Fail { service: service.clone(), because });
        }
    } else if !candidate.earlier.is_empty() {
        return None;
    }
    if !candidate.is_prepared {
        let mut rollouts = candidate.changes.keys().filter_map(|name| ctx.state.rollouts.get(name));
        let is_ready = rollouts.all(|progress| progress.stage != RolloutStage::Scheduled)
            && find_missing_for_release(ctx, project).is_none();
        if ctx.state.find_missing_release_backup(project).is_some() {
            return (is_ready && ctx.state.is_release_backup_due(project)).then_some(ReleaseStep::BackUp);
        }
        let sites = measure_baselines(ctx, project).filter(|_| is_ready)?;
        return Some(if sites.is_empty() {
            ReleaseStep::Prepared
        } else {
            ReleaseStep::PreparedWithBaselines(sites)
        });
    }
    let begun = candidate.changes.iter().filter(|(_, change)| change.turn == ReleaseTurn::Begun);
    let through = begun.filter(|(name, change)| is_through(ctx, name, **change));
    let mut through = Vec::from_iter(through.map(|(name, _)| name.clone()));
    if awaits_last_answers(ctx, project, candidate, &through) {
        // The sites are excused until a service that had no predecessor is through.
        through.retain(|name| candidate.changes.get(name).is_some_and(|change| !change.keeps_serving));
    }
    (!through.is_empty() && find_missing_for_release(ctx, project).is_none())
        .then_some(ReleaseStep::Through(through))
}

fn is_through(ctx: &PlanContext<'_>, name: &ServiceName, change: ChangedMember) -> bool {
    let Some(service) = ctx.service_record(name) else { return true };
    let is_good = |slot: SlotId| {
        let mut newest = ctx.slot_claims(&slot).iter().filter(|claim| claim.version == service.version);
        ctx.state.finished_run(&slot).is_some_and(|run| run.is_finished_well())
            || (!change.is_step && newest.any(|claim| ctx.is_healthy(&slot, claim)))
            || has_never_fitted(ctx, &slot)
    };
    !service.stopped && !ctx.state.is_rolling(name) && ctx.state.replica_slots(service).all(is_good)
}

fn find_failure<'a>(
    ctx: &PlanContext<'a>,
    project: &GroupName,
    candidate: &'a CandidateRelease,
) -> Option<(&'a ServiceName, String)> {
    if let Some((name, MissingSupply::Failed(reason))) = find_missing_for_release(ctx, project) {
        return Some((name, reason.to_string()));
    }
    let mut open = candidate.changes.iter().filter(|(_, change)| change.turn != ReleaseTurn::Through);
    open.find_map(|(name, change)| {
        let because = match ctx.service_record(name).filter(|service| !service.deleting) {
            None => format!("{name} was deleted"),
            Some(service) if service.stopped => format!("{name} was stopped"),
            // A drain may move the service before its turn.
            Some(_) if change.turn == ReleaseTurn::Waiting && candidate.is_prepared => return None,
            Some(_) if change.turn == ReleaseTurn::Waiting => explain_cordon(ctx, name)?,
            Some(service) => explain_unplaceable(ctx, candidate, name)
                .or_else(|| explain_cordon(ctx, name))
                .or_else(|| explain_dead(ctx, service))?,
        };
        Some((name, because))
    })
    .or_else(|| find_dead_prerequisite(ctx, candidate))
}

/// A server that has failed after its turn, while a service that has its turn now cannot start without it.
fn find_dead_prerequisite<'a>(
    ctx: &PlanContext<'a>,
    candidate: &'a CandidateRelease,
) -> Option<(&'a ServiceName, String)> {
    let state = ctx.state;
    let begun = candidate.changes.iter().filter(|(_, change)| change.turn == ReleaseTurn::Begun);
    let unstarted = begun
        .filter(|(name, _)| state.claims_of(name).all(|(slot, claim)| state.has_newer_version(slot, claim)));
    unstarted.flat_map(|(name, _)| state.list_required(name)).find_map(|required| {
        candidate.changes.get(required).filter(|it| it.turn == ReleaseTurn::Through && !it.is_step)?;
        let service = ctx.service_record(required)?;
        let is_serving = state.claims_of(required).any(|(slot, claim)| ctx.is_healthy(slot, claim));
        Some((required, explain_dead(ctx, service).filter(|_| !is_serving)?))
    })
}

fn explain_cordon(ctx: &PlanContext<'_>, name: &ServiceName) -> Option<String> {
    let (slot, claim) =
        ctx.state.claims_of(name).find(|(slot, claim)| find_cordon_obstacle(ctx, slot, claim).is_some())?;
    let node = &claim.node;
    let may_move = !ctx.migrations.is_empty()
        || !ctx.planned_moves.is_empty()
        || ctx.state.claims_on_node(node).any(|(other, its)| ctx.is_stopping(other, its));
    // The way back would stop a service that was replaced before the cordon, so the release waits instead.
    let has_replaced = ctx.state.claims_on_node(node).any(|(other, _)| {
        let found = ctx.state.find_member_change(&other.service);
        ctx.state.project_of(&other.service) == ctx.state.project_of(name)
            && found.is_some_and(|(.., change)| change.has_started && change.keeps_serving)
    });
    let uncordon = Act::Uncordon(node.clone());
    (!may_move && !has_replaced).then(|| {
        format!("{slot} was not replaced, because {node} is cordoned and no other node fits; first run `{uncordon}`")
    })
}

fn explain_dead(ctx: &PlanContext<'_>, service: &ServiceRecord) -> Option<String> {
    let name = &service.spec.name;
    if ctx.state.is_rolling(name) || ctx.state.is_held(name) || find_inherited_failure(ctx, service).is_some()
    {
        return None;
    }
    explain_dead_version(
        ctx,
        &RolloutRecord { service: name.clone(), version: service.version, total: 0 },
        service,
    )
}

/// A new version that fits on no node has failed, unless something in progress may still make room for it. A first
/// release waits for a node instead.
fn explain_unplaceable(
    ctx: &PlanContext<'_>,
    candidate: &CandidateRelease,
    name: &ServiceName,
) -> Option<String> {
    let find_refused = |name: &ServiceName| {
        ctx.refusals.range(slot_range(name)).find(|(slot, _)| !has_never_fitted(ctx, slot))
    };
    let (slot, refusals) = find_refused(name).filter(|_| !candidate.earlier.is_empty())?;
    let mut begun = candidate.changes.iter().filter(|(_, change)| change.turn == ReleaseTurn::Begun);
    let may_fit_later = begun.any(|(other, _)| find_refused(other).is_none() && ctx.state.is_rolling(other))
        || !ctx.migrations.is_empty()
        || !ctx.planned_moves.is_empty()
        || ctx.state.claims_of(name).any(|(_, claim)| !ctx.state.is_claim_active(claim))
        || refusals.iter().any(|(node, refusal)| {
            let is_making_room =
                ctx.state.claims_on_node(node).any(|(slot, claim)| ctx.is_stopping(slot, claim));
            let is_doubtful = matches!(refusal, Refusal::NotAlive(_)) || ctx.check_usable(node).is_err();
            // The earlier version could not start either while the engine of its node does not answer.
            let is_engine_down = matches!(refusal, Refusal::Executor(NodeUnfitness::ExecutorUnavailable(..)))
                && is_earlier_release_on(ctx, candidate, node);
            (is_doubtful || is_making_room || is_engine_down) && !ctx.is_gone(node)
        });
    (!may_fit_later).then(|| format!("{slot}: {}", WaitCause::NoNodeFits { refusals: refusals.clone() }))
}

/// True if a service of the earlier release runs on this node, or ran there last.
fn is_earlier_release_on(ctx: &PlanContext<'_>, candidate: &CandidateRelease, node: &NodeId) -> bool {
    candidate.earlier.keys().flat_map(|name| ctx.slots_of(name)).any(|(_, record)| {
        let last = record.last_ended.iter().filter(|_| record.claims.is_empty()).map(|ended| &ended.node);
        record.claims.iter().map(|claim| &claim.node).chain(last).any(|other| other == node)
    })
}
