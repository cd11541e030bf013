//! Says why a service waits for its turn in a release.

use quorate_model::ids::{GroupName, NodeId, ServiceName, SlotId};
use quorate_state::plan_report::{Refusal, Throttle, WaitCause, WaitReason};
use quorate_state::{Claim, ReleaseFate, ReleaseTurn};

use crate::context::PlanContext;
use crate::placement::node_choice::{PlacementRequest, choose_node};
use crate::releases::supplies::{MissingSupply, find_missing_supply};

/// What a node of the project still lacks for its release, a failure first, and the service that needs it.
pub(crate) fn find_missing_for_release<'a>(
    ctx: &PlanContext<'a>,
    project: &GroupName,
) -> Option<(&'a ServiceName, MissingSupply)> {
    let candidate = ctx.state.candidates.get(project)?;
    let is_led_by_steps = ctx.state.is_led_by_steps(candidate);
    if candidate.is_prepared && !is_led_by_steps {
        return None;
    }
    let since = candidate.since;
    let nodes = ctx.state.log_keepers().map(|(node, _)| node).filter(|node| ctx.is_alive(node));
    let mut missing = Vec::new();
    for node in nodes {
        for (name, supplies) in ctx.state.list_release_supplies(project, node) {
            missing.extend(find_missing_supply(ctx, node, &supplies, since).map(|lack| (name, lack)));
        }
        // The standby is then awaited after the steps.
        if is_led_by_steps && !candidate.is_prepared {
            continue;
        }
        // A standby that cannot get an image raises an alert, and holds up no release.
        for (name, image) in ctx.state.list_standby_images(project, node) {
            if let Some(lack @ MissingSupply::Pending(_)) = find_missing_supply(ctx, node, &[image], since) {
                missing.push((name, lack));
            }
        }
    }
    missing.into_iter().min_by_key(|(_, missing)| matches!(missing, MissingSupply::Pending(_)))
}

/// `None` if the service's newest version may start.
pub(crate) fn explain_release_wait(ctx: &PlanContext<'_>, name: &ServiceName) -> Option<WaitCause> {
    if ctx.state.is_halted_for_inspection(name) {
        let (_, candidate, _) = ctx.state.find_member_change(name)?;
        return Some(WaitCause::Throttled(Throttle::DataInspection(candidate.number)));
    }
    let (project, candidate, _) =
        ctx.state.find_member_change(name).filter(|(.., change)| change.turn == ReleaseTurn::Waiting)?;
    let number = candidate.number;
    if ctx.state.is_way_back_refused(project) {
        return Some(WaitCause::Operator(WaitReason::ReleaseWithoutWayBack(number)));
    }
    let is_held = ctx.state.find_release(project, number).is_some_and(|it| it.fate == ReleaseFate::Held);
    if let Some(whole) = ctx.state.name_project(project).filter(|_| is_held && !candidate.earlier.is_empty())
    {
        return Some(WaitCause::Operator(WaitReason::ReleaseHeld(whole, number)));
    }
    if let Some((_, MissingSupply::Pending(reason) | MissingSupply::Failed(reason))) =
        find_missing_for_release(ctx, project)
    {
        return Some(WaitCause::Other(reason));
    }
    if ctx.state.find_missing_release_backup(project).is_some() {
        return Some(WaitCause::Throttled(Throttle::ReleaseBackup(project.clone(), number)));
    }
    Some(WaitCause::Throttled(match ctx.state.find_member_ahead(candidate, name) {
        Some(ahead) => Throttle::ReleaseOrder(ahead.clone(), number),
        None => Throttle::ReleaseTurn(number),
    }))
}

/// The refusals of all nodes, if a release would stop this instance and a cordon keeps its successor from starting. The
/// earlier version could not return either.
pub(crate) fn find_cordon_obstacle(
    ctx: &PlanContext<'_>,
    slot: &SlotId,
    claim: &Claim,
) -> Option<Vec<(NodeId, Refusal)>> {
    let (_, candidate, change) = ctx.state.find_member_change(&slot.service)?;
    let service = ctx.service_record(&slot.service)?;
    let would_stop_first = change.keeps_serving
        && !service.is_job()
        && !service.spec.has_primary()
        && ctx.state.spare_slot(service).is_none()
        && claim.version < service.version
        && ctx.state.is_claim_active(claim)
        && ctx.is_wanted(slot);
    if !would_stop_first || candidate.earlier.is_empty() || !ctx.node_record(&claim.node)?.cordoned {
        return None;
    }
    let refusals = choose_node(ctx, &PlacementRequest::anywhere(slot, &service.spec)).err()?;
    let is_cordon =
        refusals.iter().any(|(node, why)| *node == claim.node && matches!(why, Refusal::Cordoned));
    is_cordon.then_some(refusals)
}
