//! Keeps an instance running until the node of its successor has the images and the unpacked artifact, and has found
//! the prerequisites of its containers. A slow pull then costs no downtime, and something that cannot be had stops nothing.

use quorate_model::ids::{NodeId, Revision, SlotId};
use quorate_model::observation::{InstanceDetail, InstancePhase, Observed, SupplyReport, SupplyStage};
use quorate_state::plan_report::{NodeUnfitness, Refusal, WaitCause, WaitReason};
use quorate_state::{Claim, ServiceRecord, State, Supply};

use crate::context::PlanContext;
use crate::placement::node_choice::{PlacementRequest, choose_node};
use crate::releases::silent_engines::explain_engine_wait;
use crate::releases::supply_reports::find_report;

/// Why a node is not ready for an instance.
pub(crate) enum MissingSupply {
    Pending(WaitReason),
    Failed(WaitReason),
}

/// Returns what the node still lacks, a failure first. Only attempts that began at revision `since` or later count.
pub(crate) fn find_missing_supply(
    ctx: &PlanContext<'_>,
    node: &NodeId,
    supplies: &[Supply],
    since: Revision,
) -> Option<MissingSupply> {
    let reports = ctx.last_contact(node)?.report.supplies.as_ref()?;
    let mut fetching = None;
    let mut unchecked = None;
    for supply in supplies {
        let node = node.clone();
        match find_report(reports, supply).map(|report| (&report.stage, report.tried_at >= since)) {
            Some((SupplyStage::Ready, true)) => {}
            Some((SupplyStage::Failed(why), true)) => {
                let reason = WaitReason::SupplyFailed { node, supply: supply.describe(), why: why.clone() };
                return Some(MissingSupply::Failed(reason));
            }
            Some((SupplyStage::Absent, true)) => {
                let Supply::Prerequisite(_, prerequisite) = supply else { continue };
                let refusal = Refusal::Executor(NodeUnfitness::Lacks(prerequisite.clone().into()));
                return Some(MissingSupply::Failed(WaitReason::TargetNotReady(node, refusal)));
            }
            Some((SupplyStage::Fetching(progress), _)) => {
                fetching.get_or_insert(WaitReason::FetchingSupply { node, progress: progress.clone() });
            }
            Some((SupplyStage::Ready | SupplyStage::Failed(_) | SupplyStage::Absent, false)) | None => {
                unchecked.get_or_insert(WaitReason::CheckingSupply { node, supply: supply.describe() });
            }
        }
    }
    let pending = fetching.or(unchecked)?;
    let mut engines = supplies.iter().filter_map(|supply| match supply {
        Supply::Image(image) | Supply::HeldImage(image) => Some(image.engine.executor_kind()),
        Supply::Prerequisite(engine, _) => Some(engine.executor_kind()),
        Supply::Mounts(spec) => Some(spec.workload.executor_kind()),
        Supply::Artifact(..) => None,
    });
    Some(MissingSupply::Pending(
        engines.find_map(|kind| explain_engine_wait(ctx, node, kind)).unwrap_or(pending),
    ))
}

/// Returns what the node of an outdated instance lacks for the newest version.
pub(crate) fn find_missing_for_replacement(
    ctx: &PlanContext<'_>,
    service: &ServiceRecord,
    slot: &SlotId,
    claim: &Claim,
) -> Option<MissingSupply> {
    // An instance that serves nobody gains nothing by waiting.
    let is_serving = claim.stop.is_none()
        && ctx.is_alive(&claim.node)
        && ctx.is_wanted(slot)
        && ctx
            .reported_instance(slot, claim)
            .is_some_and(|instance| instance.phase == InstancePhase::Running);
    if !is_serving {
        return None;
    }
    // The successor could not start here now. Outside a release, another node may take it instead.
    if let Some(reason) = explain_engine_wait(ctx, &claim.node, service.spec.workload.executor_kind())
        && (ctx.state.find_member_change(&slot.service).is_some()
            || choose_node(ctx, &PlacementRequest::anywhere(slot, &service.spec)).is_err())
    {
        return Some(MissingSupply::Pending(reason));
    }
    let missing =
        find_missing_supply(ctx, &claim.node, &Supply::list_for(slot, &service.spec), service.changed)?;
    // If the new version has to run elsewhere, it does not matter what this node has.
    let request = PlacementRequest {
        required_node: Some(&claim.node),
        capacity_reserved: true,
        ..PlacementRequest::anywhere(slot, &service.spec)
    };
    choose_node(ctx, &request).is_ok().then_some(missing)
}

/// Explains why the newest version cannot be rolled out at all: it runs nowhere, and a node cannot get what it needs.
/// Once it runs somewhere, the fault is that node's, and the rollout waits while the node tries again.
pub(crate) fn explain_unsupplied_version(ctx: &PlanContext<'_>, service: &ServiceRecord) -> Option<String> {
    let claims = || ctx.state.claims_of(&service.spec.name);
    if claims().any(|(_, claim)| claim.version == service.version) {
        return None;
    }
    claims().find_map(|(slot, claim)| match find_missing_for_replacement(ctx, service, slot, claim)? {
        MissingSupply::Failed(reason) => Some(reason.to_string()),
        MissingSupply::Pending(_) => None,
    })
}

/// Says what a node fetches for an instance that it has been told to start, if that is what takes the time.
pub(crate) fn explain_fetching(ctx: &PlanContext<'_>, slot: &SlotId, claim: &Claim) -> Option<WaitCause> {
    let reports = ctx.last_contact(&claim.node)?.report.supplies.as_ref()?;
    let node = claim.node.clone();
    if let Some(instance) = ctx.reported_instance(slot, claim) {
        match (&instance.phase, &instance.detail) {
            (InstancePhase::Starting, InstanceDetail::Message(progress)) if !progress.is_empty() => {
                return Some(WaitCause::Other(WaitReason::Preparing { node, progress: progress.clone() }));
            }
            _ => return None,
        }
    }
    // An artifact is unpacked before the guard hears of the instance.
    let spec = ctx.service_record(&slot.service)?.spec_of(claim.version);
    Supply::list_for(slot, spec).iter().filter(|supply| matches!(supply, Supply::Artifact(..))).find_map(
        |supply| {
            let SupplyStage::Fetching(progress) = &find_report(reports, supply)?.stage else { return None };
            let reason = WaitReason::FetchingSupply { node: node.clone(), progress: progress.clone() };
            Some(WaitCause::Other(reason))
        },
    )
}

/// Forecasts that nodes get whatever they need, except what they have already failed to get or to find.
pub(crate) fn complete_supplies(state: &State, observed: &mut Observed) {
    let reporting = observed.nodes.iter().filter(|(_, received)| received.report.supplies.is_some());
    let reporting: Vec<NodeId> = reporting.map(|(node, _)| node.clone()).collect();
    for node in reporting {
        let Some(received) = observed.nodes.get_mut(&node) else { continue };
        let mut reports = received.report.supplies.take().unwrap_or_default();
        reports.retain(|report| matches!(report.stage, SupplyStage::Failed(_) | SupplyStage::Absent));
        if reports.is_empty() {
            continue;
        }
        for wanted in state.list_awaited_supplies(&node) {
            let key = wanted.supply.key();
            match reports.iter_mut().find(|report| report.key == key) {
                Some(report) => report.tried_at = state.revision,
                None => {
                    reports.push(SupplyReport { key, tried_at: state.revision, stage: SupplyStage::Ready });
                }
            }
        }
        received.report.supplies = Some(reports);
    }
}
