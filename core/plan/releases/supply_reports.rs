//! Reads what nodes report on images, artifacts and the prerequisites of containers.

use quorate_model::ids::NodeId;
use quorate_model::observation::{Observed, SupplyKey, SupplyReport, SupplyStage};
use quorate_model::probes::ProcessNeed;
use quorate_model::spec::ServiceSpec;
use quorate_state::plan_report::{NodeUnfitness, Refusal};
use quorate_state::{Prerequisite, Supply};

/// Prerequisites with the keys of their reports, so that these are not computed again for each node.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct KeyedPrerequisites(Vec<(SupplyKey, Prerequisite)>);

impl KeyedPrerequisites {
    pub fn new(supplies: &[Supply]) -> Self {
        let add_key = |supply: &Supply| {
            let Supply::Prerequisite(_, prerequisite) = supply else { return None };
            Some((supply.key(), prerequisite.clone()))
        };
        Self(supplies.iter().filter_map(add_key).collect())
    }

    /// Refuses a node whose last look found one of them missing. A node that has not looked yet passes, because a
    /// migration waits for a new look before it stops anything.
    pub fn check_node(&self, observed: &Observed, node: &NodeId) -> Result<(), Refusal> {
        for (key, prerequisite) in &self.0 {
            if let Some(reports) = observed.nodes.get(node).and_then(|it| it.report.supplies.as_ref())
                && let Some(report) = reports.iter().find(|report| report.key == *key)
                && report.stage == SupplyStage::Absent
            {
                return Err(Refusal::Executor(NodeUnfitness::Lacks(prerequisite.clone().into())));
            }
        }
        Ok(())
    }
}

pub(crate) fn find_report<'a>(reports: &'a [SupplyReport], supply: &Supply) -> Option<&'a SupplyReport> {
    let key = supply.key();
    reports.iter().find(|report| report.key == key)
}

pub(crate) fn find_process_lack<'a>(
    observed: &'a Observed,
    spec: &ServiceSpec,
    node: &NodeId,
) -> Option<&'a ProcessNeed> {
    let lacks = &observed.nodes.get(node)?.report.probes.as_ref()?.lacks;
    lacks.iter().find(|(service, _)| *service == spec.name).map(|(_, need)| need)
}
