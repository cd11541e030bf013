//! Starts a slot on a standby copy when the node with its newest data is lost, or explains why no copy will do. A copy is
//! no evidence: the old claim ends as it always does, and only then is the copy's loss known.
//!
//! The planner writes that loss into the log, and `apply` checks it against `state.max_loss`. From then on, the copy is
//! treated like any other folder that was put aside.
//!
//! Under a time limit, only a copy of the newest generation is used. That leaves a short gap after each placement, but
//! needs no record of which generation continues which.

use std::cmp::Reverse;

use quorate_model::data::{MaxLoss, find_generation};
use quorate_model::ids::{NodeId, SlotId};
use quorate_model::standby::{CopyLag, StandbyCopy};
use quorate_state::command::{Command, DataChange};
use quorate_state::plan_report::{UnusedStandby, WaitCause, WaitReason};
use quorate_state::{ServiceRecord, StandbyTakeover, describe_lost_writes};

use crate::context::PlanContext;
use crate::data::data_placement::{check_fits, wait};
use crate::data::joint_standbys::{
    count_companion_copies, find_root, list_companion_standbys, list_stranded_partners,
};
use crate::data::standby_nodes::is_awaited;
use crate::placement::{grants, preemption};
use crate::relations::node_filter::list_host_nodes;

/// Grants the slot to a standby, or reports what that waits for. False if no standby can take it.
pub(crate) fn fail_over_to_standby(
    ctx: &mut PlanContext<'_>,
    slot: &SlotId,
    service: &ServiceRecord,
) -> bool {
    let mut refusals = Vec::new();
    for (takeover, is_ready) in list_takeovers(ctx, slot) {
        match check_fits(ctx, slot, service, &takeover.node) {
            Ok(()) if is_ready => {
                grant_takeover(ctx, slot, service, takeover);
                return true;
            }
            Ok(()) => {
                let reason = WaitReason::StandbyLossOpen(takeover.node.clone());
                return wait(ctx, slot, WaitCause::Other(reason));
            }
            Err(refusal) => refusals.extend(is_ready.then_some((takeover.node, refusal))),
        }
    }
    let awaited = ctx.state.standby_nodes(slot).iter().find(|node| is_awaited(ctx, node));
    let reason = match awaited {
        Some(node) => Some(WaitReason::StandbyUnreported(node.clone())),
        None if refusals.is_empty() => None,
        None => preemption::make_room(ctx, slot, service, &refusals),
    };
    reason.is_some_and(|reason| wait(ctx, slot, WaitCause::Other(reason)))
}

fn grant_takeover(
    ctx: &mut PlanContext<'_>,
    slot: &SlotId,
    service: &ServiceRecord,
    takeover: StandbyTakeover,
) {
    let node = takeover.node.clone();
    let because = format!("{node} has its standby copy, which lacks {}", describe_lost_writes(takeover.loss));
    // The grant follows in the next pass. If it came with a refused takeover, `max_loss: all` would start the slot empty.
    if ctx.state.open_takeover(slot) == Some(&takeover) {
        grants::try_grant_slot(ctx, slot, service, &node, None, because);
    } else {
        ctx.reserved.reserve_instance(slot, &node, &service.spec);
        ctx.push_command(Command::ChangeData(slot.clone(), DataChange::TakeStandby(takeover)));
        wait(ctx, slot, WaitCause::Other(WaitReason::TakingStandby { because }));
    }
}

/// The standby on which the slot will probably start once its claim has ended.
pub(crate) fn find_expected_standby(ctx: &PlanContext<'_>, slot: &SlotId) -> Option<NodeId> {
    let service = ctx.service_record(&slot.service)?;
    let mut nodes = list_takeovers(ctx, slot).into_iter().map(|(takeover, _)| takeover.node);
    nodes.find(|node| check_fits(ctx, slot, service, node).is_ok() || is_root_expected_on(ctx, slot, node))
}

/// True if the slot follows a service that has yet to fail over, and will probably do so to this node.
fn is_root_expected_on(ctx: &PlanContext<'_>, slot: &SlotId, node: &NodeId) -> bool {
    let Some(root) = find_root(ctx.state, &slot.service).filter(|root| root.spec.name != slot.service) else {
        return false;
    };
    let name = &root.spec.name;
    let first = SlotId { service: name.clone(), ordinal: 0 };
    if !list_host_nodes(ctx, name).is_empty() {
        return false;
    }
    if root.spec.state.dir.is_some() {
        return find_expected_standby(ctx, &first).as_ref() == Some(node);
    }
    let mut standbys = list_companion_standbys(ctx, name).into_iter();
    standbys.find(|standby| check_fits(ctx, &first, root, standby).is_ok()) == Some(node)
}

/// The failovers that `state.max_loss` allows so far, the newest copy first, each with whether it can be decided now.
fn list_takeovers(ctx: &PlanContext<'_>, slot: &SlotId) -> Vec<(StandbyTakeover, bool)> {
    let state = ctx.state;
    let Some(home) = state.data_home(slot) else { return Vec::new() };
    let usable = state
        .standby_nodes(slot)
        .iter()
        .filter_map(|node| Some((node, check_joint_copies(ctx, slot, node).ok()?)));
    let mut usable: Vec<_> = usable.collect();
    // The companions follow the slot, and would wait on a node that lacks their copies.
    usable.sort_by_cached_key(|(node, copy)| {
        Reverse((count_companion_copies(ctx, &slot.service, node), copy.generation, copy.taken_at))
    });
    let reported = usable.into_iter().map(|(node, copy)| {
        let has_ended = state.has_generation_ended(slot, copy.generation);
        let is_growing = matches!(copy.lag, CopyLag::Growing(_) | CopyLag::Held(_));
        let loss = copy.lag.span().filter(|_| has_ended && !is_growing);
        let takeover =
            StandbyTakeover { node: node.clone(), copied: copy.generation, replaces: home.generation, loss };
        let is_ready = state.allows_takeover(slot, &takeover) && !(has_ended && is_growing);
        (takeover, is_ready)
    });
    // A node that put its copy in place for a grant that never started reports it as an ordinary folder.
    let interrupted = state.open_takeover(slot).filter(|takeover| {
        let folders = ctx.data_report(&takeover.node).map(|report| report.folders_of(slot));
        folders.and_then(|folders| find_generation(folders, takeover.copied)).is_some()
    });
    interrupted.map(|takeover| (takeover.clone(), true)).into_iter().chain(reported).collect()
}

/// Like [`check_copy`], but all that run together have to be able to start. Otherwise the slot would give up writes, and
/// the stack would be down all the same.
fn check_joint_copies<'a>(
    ctx: &PlanContext<'a>,
    slot: &SlotId,
    node: &NodeId,
) -> Result<&'a StandbyCopy, UnusedStandby> {
    let state = ctx.state;
    let copy = check_copy(ctx, slot, node)?;
    // Without its copy, such a slot would start empty.
    if state.max_loss_of(&slot.service) == MaxLoss::All {
        return Ok(copy);
    }
    let would_wait = |partner: &&SlotId| {
        state.max_loss_of(&partner.service) != MaxLoss::All
            && state.open_takeover(partner).is_none()
            && check_copy(ctx, partner, node).is_err()
    };
    match list_stranded_partners(ctx, slot).into_iter().find(would_wait) {
        Some(partner) => Err(UnusedStandby::PartnerWaits { node: node.clone(), partner: partner.clone() }),
        None => Ok(copy),
    }
}

/// The node's copy, or why the slot will not start on it without an operator.
fn check_copy<'a>(
    ctx: &PlanContext<'a>,
    slot: &SlotId,
    node: &NodeId,
) -> Result<&'a StandbyCopy, UnusedStandby> {
    let state = ctx.state;
    if ctx.is_lost(node) {
        return Err(UnusedStandby::Lost(node.clone()));
    }
    let copy = ctx.standby_copy(node, slot).ok_or_else(|| UnusedStandby::NoCopy(node.clone()))?;
    match state.find_copy_doubt(slot, node) {
        Some(doubt) if doubt.is_suspect => return Err(UnusedStandby::Suspect(node.clone())),
        Some(_) => return Err(UnusedStandby::GivenUp(node.clone())),
        None => {}
    }
    if state.max_loss_of(&slot.service) == MaxLoss::All {
        return Ok(copy);
    }
    let limit = state.standby_policy(slot).and_then(|policy| policy.max_loss);
    let is_current = state.data_home(slot).is_some_and(|home| home.generation == copy.generation);
    let node = node.clone();
    match (copy.lag.span(), limit) {
        (_, None) => Err(UnusedStandby::NoLossAllowed(node)),
        _ if !is_current => Err(UnusedStandby::Outdated(node)),
        (None, _) => Err(UnusedStandby::UnknownAge(node)),
        (Some(lag), Some(limit)) if lag <= limit => Ok(copy),
        (Some(lag), Some(limit)) => Err(UnusedStandby::TooOld { node, lag, limit }),
    }
}

pub(crate) fn explain_unused_standbys(ctx: &PlanContext<'_>, slot: &SlotId) -> Vec<UnusedStandby> {
    let explain = |node: &NodeId| {
        check_joint_copies(ctx, slot, node).err().or_else(|| {
            let refusal = check_fits(ctx, slot, ctx.service_record(&slot.service)?, node).err()?;
            Some(UnusedStandby::Refuses(node.clone(), refusal))
        })
    };
    ctx.state.standby_nodes(slot).iter().filter_map(explain).collect()
}
