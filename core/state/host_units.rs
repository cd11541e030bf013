//! Which installed units every node looks for, and which of their findings count.
//!
//! Claims only know what Quorate has started. A unit may also run because nobody stopped it before its first deploy.

use quorate_model::ids::NodeId;
use quorate_model::observation::{Observed, UnitFinding};

use crate::{ServiceRecord, State};

impl ServiceRecord {
    /// Includes the units of earlier versions, because a slot may still start in one of those.
    pub fn list_exclusive_units(&self) -> impl Iterator<Item = &str> {
        let specs = std::iter::once(&self.spec).chain(self.versions.iter().map(|version| &version.spec));
        specs.take_while(|_| self.exclusive).filter_map(|spec| spec.workload.host_unit())
    }
}

impl State {
    pub fn list_unit_services(&self) -> impl Iterator<Item = &ServiceRecord> {
        self.services.values().filter(|service| service.list_exclusive_units().next().is_some())
    }

    /// No guard stops a stray unit, so its node's silence does not end that finding. Only proof that the host is off does.
    pub fn list_unit_findings<'a>(
        &'a self,
        observed: &'a Observed,
    ) -> impl Iterator<Item = (&'a NodeId, &'a str, &'a UnitFinding)> {
        let all = observed.nodes.iter().flat_map(|(node, received)| {
            let findings = received.report.units.iter().flat_map(|survey| &survey.findings);
            findings.map(move |(unit, finding)| (node, unit.as_str(), finding))
        });
        all.filter(move |&(node, _, finding)| {
            let Some(record) = self.nodes.get(node) else { return false };
            let is_off = record.proof().is_some() || self.has_shut_down(node);
            !record.is_lost() || (*finding == UnitFinding::Stray && !is_off)
        })
    }
}
