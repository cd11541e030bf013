//! Reads what nodes report on images, artifacts and the prerequisites of containers.

use quorate_model::ids::NodeId;
use quorate_model::observation::{Observed, SupplyReport, SupplyStage};
use quorate_state::Supply;
use quorate_state::plan_report::{NodeUnfitness, Refusal};

/// Refuses a node whose last look found one of these prerequisites missing. A node that has not looked yet passes, because
/// a migration waits for a new look before it stops anything.
pub(super) fn check_prerequisites(
    observed: &Observed,
    node: &NodeId,
    prerequisites: &[Supply],
) -> Result<(), Refusal> {
    for supply in prerequisites {
        if let Supply::Prerequisite(_, prerequisite) = supply
            && let Some(reports) = observed.nodes.get(node).and_then(|it| it.report.supplies.as_ref())
            && find_report(reports, supply).is_some_and(|report| report.stage == SupplyStage::Absent)
        {
            return Err(Refusal::Executor(NodeUnfitness::Lacks(prerequisite.clone().into())));
        }
    }
    Ok(())
}

pub(super) fn find_report<'a>(reports: &'a [SupplyReport], supply: &Supply) -> Option<&'a SupplyReport> {
    let key = supply.key();
    reports.iter().find(|report| report.key == key)
}
