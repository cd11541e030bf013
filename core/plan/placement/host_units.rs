//! Keeps an exclusive service from starting an installed unit that already runs on some host.

use std::sync::Arc;

use quorate_model::observation::{Observed, UnitFinding};
use quorate_state::plan_report::{WaitCause, WaitReason};
use quorate_state::{ServiceRecord, State};

use crate::context::PlanContext;

fn find_exclusive_unit(service: &ServiceRecord) -> Option<&str> {
    service.spec.workload.host_unit().filter(|_| service.exclusive)
}

/// Names a host on which the unit runs without Quorate, or that cannot rule this out.
pub(crate) fn explain_stray_unit(ctx: &PlanContext<'_>, service: &ServiceRecord) -> Option<WaitCause> {
    let wanted = find_exclusive_unit(service)?;
    for (node, unit, finding) in ctx.state.list_unit_findings(ctx.observed) {
        if unit != wanted {
            continue;
        }
        let unit = unit.to_owned();
        let node = node.clone();
        return Some(WaitCause::Operator(match finding {
            UnitFinding::Stray if ctx.is_lost(&node) => {
                WaitReason::StrayUnitUnheard { unit, way_back: ctx.state.advise_return(&node).into(), node }
            }
            UnitFinding::Stray => WaitReason::StrayUnit { unit, node },
            UnitFinding::Unknown(why) => WaitReason::UnitUnknown { unit, node, why: why.clone() },
            UnitFinding::OtherStarter(_) => continue,
        }));
    }
    None
}

/// Also waits until each node has looked since the service last changed. A lost node is not awaited, or one dead host
/// would prevent every start.
pub(crate) fn explain_unit_wait(ctx: &PlanContext<'_>, service: &ServiceRecord) -> Option<WaitCause> {
    let unit = find_exclusive_unit(service)?;
    if let Some(cause) = explain_stray_unit(ctx, service) {
        return Some(cause);
    }
    let node = ctx.state.nodes.keys().filter(|node| !ctx.is_gone(node)).find(|node| {
        ctx.last_contact(node).is_none_or(|received| {
            received.report.units.as_ref().is_some_and(|survey| survey.covers < service.changed)
        })
    })?;
    Some(WaitCause::Other(WaitReason::UnitUnchecked { unit: unit.to_owned(), node: node.clone() }))
}

/// Forecasts that the nodes find nothing new.
pub(crate) fn complete_unit_surveys(state: &State, observed: &mut Observed) {
    let surveying = observed.nodes.iter().filter(|(_, received)| received.report.units.is_some());
    for node in Vec::from_iter(surveying.map(|(node, _)| node.clone())) {
        let Some(received) = observed.nodes.get_mut(&node) else { continue };
        received.report.units.take_if(|survey| survey.findings.is_empty());
        if let Some(survey) = &mut received.report.units {
            Arc::make_mut(survey).covers = state.revision;
        }
    }
}
