//! Decides what waits for an engine that does not answer. Its silence says nothing about a version, so it fails no
//! release, and no work is done a second time because of it.

use quorate_model::ids::{NodeId, SlotId};
use quorate_model::spec::{ExecutorKind, RestartWhen, ServiceSpec};
use quorate_state::plan_report::WaitReason;
use quorate_state::{Claim, ReleaseTurn};

use crate::context::PlanContext;

/// The reason to wait, if this engine has worked on the node and does not answer now. Most nodes lack some engine, and
/// nothing waits for such a one.
pub(crate) fn explain_engine_wait(
    ctx: &PlanContext<'_>,
    node: &NodeId,
    kind: ExecutorKind,
) -> Option<WaitReason> {
    let executors = &ctx.last_contact(node)?.report.executors;
    let fact = executors.iter().find(|fact| fact.kind == kind && !fact.version.is_empty())?;
    Some(WaitReason::AwaitsEngine(node.clone(), kind, fact.unavailable.clone()?))
}

/// True if the claim stays on its node for however long the engine is unavailable. Either its work may have run, and a
/// move would repeat it, or the earlier release serves without it, and a move would only interrupt that.
pub(crate) fn stays_for_engine(
    ctx: &PlanContext<'_>,
    slot: &SlotId,
    claim: &Claim,
    spec: &ServiceSpec,
) -> bool {
    let may_have_run_once = spec.restart.when == RestartWhen::Never
        && ctx.reported_instance(slot, claim).is_some_and(|instance| instance.phase.may_run());
    let is_being_added = ctx.state.find_member_change(&slot.service).is_some_and(|(_, candidate, change)| {
        change.turn == ReleaseTurn::Begun
            && !candidate.earlier.is_empty()
            && !candidate.earlier.contains_key(&slot.service)
    });
    may_have_run_once
        || is_being_added
        || ctx.state.is_running_step(slot, claim)
        || ctx.state.is_wanted_spare(slot)
}
