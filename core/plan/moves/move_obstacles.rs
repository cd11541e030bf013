//! Decides whether a failing instance may leave its node and has somewhere to go, and which kind of move that takes.

use quorate_model::ids::{NodeId, SlotId};
use quorate_model::spec::{MoveAfter, Workload};
use quorate_state::plan_report::{StayReason, WaitCause};
use quorate_state::{Claim, ServiceRecord, limits};

use self::MoveObstacle::{Busy, Lasting};
use crate::addresses::holders::explain_configured_address;
use crate::context::PlanContext;
use crate::holds::explain_held_move;
use crate::moves::fault_migrations::list_group;
use crate::moves::place_faults::FaultCause;
use crate::placement::host_units::explain_stray_unit;
use crate::placement::node_choice::{PlacementRequest, choose_node};
use crate::relations::start_order::explain_unmet;

/// An instance stays once it has failed on this many other nodes. State remembers no more than that.
const MAX_FAILED_NODES: usize = limits::FAILING_NODES - 1;

/// The same for an instance whose moves copy data or interrupt its companions.
const MAX_FAILED_NODES_WITH_CARGO: usize = 2;

#[derive(Clone, Copy)]
pub(crate) struct PlacedInstance<'a> {
    pub slot: &'a SlotId,
    pub service: &'a ServiceRecord,
    pub claim: &'a Claim,
}

/// How an instance leaves its node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MoveKind {
    /// It has nothing to take along, so it is stopped and placed again.
    Stop,
    Migrate,
    /// Its node cannot acknowledge a stop. Ordering one ends the node's lease, and the instance fails over.
    GiveUpLease,
}

/// Why an instance does not move.
pub(crate) enum MoveObstacle {
    /// Something else is in progress, and has its own explanation.
    Busy,
    Lasting(StayReason),
}

pub(crate) fn request_elsewhere<'a>(
    ctx: &PlanContext<'_>,
    mover: PlacedInstance<'a>,
) -> PlacementRequest<'a> {
    PlacementRequest {
        excluded_node: Some(&mover.claim.node),
        ..PlacementRequest::moving(ctx.state, mover.slot, &mover.service.spec)
    }
}

/// True if the instance has nothing to take along, and fits on a node where it has not failed recently.
pub(crate) fn can_go_elsewhere(ctx: &PlanContext<'_>, failing: PlacedInstance<'_>) -> bool {
    failing.claim.version == failing.service.version
        && !failing.service.spec.has_primary()
        && matches!(choose_move(ctx, failing, failing, None), Ok(MoveKind::Stop))
}

/// Decides how `mover` can leave its node. Without a `cause`, the failing instance is judged as one with failed runs.
pub(crate) fn choose_move(
    ctx: &PlanContext<'_>,
    failing: PlacedInstance<'_>,
    mover: PlacedInstance<'_>,
    cause: Option<&FaultCause<'_>>,
) -> Result<MoveKind, MoveObstacle> {
    let PlacedInstance { slot, service, claim } = mover;
    let is_busy = |it: PlacedInstance<'_>| {
        ctx.is_stopping(it.slot, it.claim)
            || ctx.is_ending(it.slot, it.claim)
            || ctx.is_moving(it.slot)
            || ctx.has_used_token(it.slot)
    };
    let is_settled = ctx.has_current_report(&claim.node)
        && ctx.check_usable(&claim.node).is_ok()
        && !ctx.is_shutting_down(&claim.node)
        && ctx.state.open_recovery().is_none();
    if !is_settled || is_busy(mover) || is_busy(failing) || !ctx.is_wanted(slot) {
        return Err(Busy);
    }
    if let Some(hold) = explain_held_move(ctx.state, &slot.service) {
        let is_own_hold = ctx.state.is_held(&failing.slot.service);
        return Err(if is_own_hold { Busy } else { Lasting(StayReason::MoveWaits(hold.into())) });
    }
    let group = list_group(ctx, service);
    if group.iter().any(|member| member.spec.is_on_every_node()) {
        return Err(Busy);
    }
    // This comes first, because the other obstacles advise a move by hand.
    let target = choose_target(ctx, mover)?;
    group.iter().try_for_each(|member| check_may_leave(ctx, member, mover, cause))?;
    let is_disk_lost = matches!(cause, Some(FaultCause::Disk(trouble)) if trouble.is_unwritable());
    let kind = match is_disk_lost {
        true => MoveKind::GiveUpLease,
        false if group.len() > 1 || service.spec.state.dir.is_some() => MoveKind::Migrate,
        false => MoveKind::Stop,
    };
    check_target(ctx, mover, &target, cause, kind)?;
    Ok(kind)
}

/// Checks that nothing in the file of a service ties it to the node.
fn check_may_leave(
    ctx: &PlanContext<'_>,
    member: &ServiceRecord,
    mover: PlacedInstance<'_>,
    cause: Option<&FaultCause<'_>>,
) -> Result<(), MoveObstacle> {
    let PlacedInstance { slot, claim, .. } = mover;
    let spec = &member.spec;
    let name = &spec.name;
    if spec.has_primary() {
        return Err(Lasting(StayReason::HasPrimary(name.clone(), slot.clone())));
    }
    if spec.restart.move_after == Some(MoveAfter::NEVER) {
        return Err(Lasting(StayReason::NeverMoves(name.clone(), slot.clone())));
    }
    let has_used_disk = matches!(spec.workload, Workload::Machine(_))
        && spec.state.dir.is_none()
        && ctx.reported_instance(slot, claim).is_none_or(quorate_model::observation::InstanceReport::has_run);
    // Quorate cannot tell whether such a folder is shared. A file with an address or with the key says that it may move.
    let is_meant_to_move = spec.restart.move_after.is_some() || matches!(cause, Some(FaultCause::Link(_)));
    if (spec.writes_to_host_folder() || has_used_disk) && !is_meant_to_move {
        return Err(Lasting(StayReason::WritesToHost(name.clone(), slot.clone())));
    }
    Ok(())
}

/// The other node that would take the instance.
pub(crate) fn choose_target(
    ctx: &PlanContext<'_>,
    mover: PlacedInstance<'_>,
) -> Result<NodeId, MoveObstacle> {
    choose_node(ctx, &request_elsewhere(ctx, mover)).map(|choice| choice.node).map_err(|refusals| {
        let others: Vec<_> =
            refusals.into_iter().filter(|(node, _)| *node != mover.claim.node).take(3).collect();
        // The only node of a cluster needs no such explanation.
        if others.is_empty() { Busy } else { Lasting(StayReason::NoOtherNode(others)) }
    })
}

/// Checks that the instance could start on the target, and that it is worth a try.
fn check_target(
    ctx: &PlanContext<'_>,
    mover: PlacedInstance<'_>,
    target: &NodeId,
    cause: Option<&FaultCause<'_>>,
    kind: MoveKind,
) -> Result<(), MoveObstacle> {
    let PlacedInstance { slot, service, claim } = mover;
    let configured = || explain_configured_address(ctx, &service.spec).map(WaitCause::Operator);
    let stray = || explain_stray_unit(ctx, service);
    if let Some(cause) = explain_unmet(ctx, &service.spec, target).or_else(configured).or_else(stray) {
        return Err(Lasting(StayReason::StartsNowhere(cause.into())));
    }
    // A node with any of the other faults is refused by placement, so those moves cannot go round in a circle.
    let may_be_its_own_fault = match cause {
        Some(FaultCause::FailedRuns(runs)) => !runs.has_worked,
        Some(FaultCause::Disk(_)) | None => true,
        Some(FaultCause::Link(_) | FaultCause::Executor(..)) => false,
    };
    let mut failed = ctx.list_failed_nodes(slot);
    failed.remove(&claim.node);
    let most = if kind == MoveKind::Stop { MAX_FAILED_NODES } else { MAX_FAILED_NODES_WITH_CARGO };
    if may_be_its_own_fault
        && kind != MoveKind::GiveUpLease
        && (failed.contains(target) || failed.len() >= most)
    {
        return Err(Lasting(StayReason::FailedElsewhere(
            slot.clone(),
            failed.into_iter().cloned().collect(),
        )));
    }
    Ok(())
}
