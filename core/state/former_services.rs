//! Keeps non-admins away from the data that an admin's deleted service left. A new service would continue with the data
//! of its name, and a purge would erase them, so the name is reserved while a node may still have them.

use std::collections::BTreeSet;

use quorate_model::ids::ServiceName;
use quorate_model::level::FeatureLevel;
use quorate_model::observation::Observed;
use quorate_model::units::WallMs;

use crate::command::Command;
use crate::{FormerService, OperatorDenial, State, limits};

/// For this long after a deletion, the reports that a node has may not show the data yet.
const REPORT_DELAY_MS: u64 = 60_000;

/// What the nodes' reports say about the data on their disks.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ReportedData {
    /// The services, existing or deleted, of which some node has data.
    pub services: BTreeSet<ServiceName>,
    /// True if every node that runs services has reported.
    pub is_complete: bool,
}

impl State {
    /// Collects the services of which the nodes report data that no purge covers.
    pub fn list_reported_data(&self, observed: &Observed) -> ReportedData {
        let mut services = BTreeSet::new();
        let mut is_complete = true;
        for (node, _) in self.nodes.iter().filter(|(_, record)| !record.witness) {
            let kept = observed.deleted_data.get(node);
            is_complete &= kept.is_some();
            let folders = kept.into_iter().flat_map(|data| data.folders.iter());
            let aside = folders.map(|folder| (&folder.slot, folder.token));
            // A node that has not moved the data aside yet still reports the slot itself.
            let slots = observed.nodes.get(node).into_iter().flat_map(|heard| heard.report.slots.iter());
            let in_place = slots.map(|(slot, report)| (slot, report.highest_token));
            for (slot, token) in aside.chain(in_place) {
                if !self.is_purged(slot, token) {
                    services.insert(slot.service.clone());
                }
            }
        }
        ReportedData { services, is_complete }
    }

    /// The names without a service that this command would deploy or purge.
    pub fn list_reused_names<'c>(&self, command: &'c Command) -> Vec<&'c ServiceName> {
        let mut names: Vec<&ServiceName> = match command {
            Command::Deploy { spec } => {
                spec.stack.iter().flat_map(|stack| &stack.services).chain([&spec.name]).collect()
            }
            Command::DeployServices { specs }
            | Command::DeployWithData { specs, .. }
            | Command::DeployClone { specs, .. }
            | Command::DeployRelease { specs, .. } => {
                let of_stacks = specs.iter().flat_map(|spec| &spec.stack).flat_map(|stack| &stack.services);
                specs.iter().map(|spec| &spec.name).chain(of_stacks).collect()
            }
            Command::PurgeService { service } => vec![service],
            _ => Vec::new(),
        };
        names.retain(|name| !self.services.contains_key(*name));
        names
    }

    /// Checks that a non-admin may deploy or purge a name that no service has.
    pub fn check_name_reuse(
        &self,
        name: &ServiceName,
        reported: &ReportedData,
        now: WallMs,
    ) -> Result<(), OperatorDenial> {
        let is_purged = self.purges.get(name).is_some_and(|purge| purge.until.is_none());
        let former = self.former_services.get(name);
        if is_purged || former.is_some_and(|former| former.was_restricted) {
            return Ok(());
        }
        // Data without a record are from before the rules, and count as an admin's.
        let state_of_data = match former {
            _ if reported.services.contains(name) => "a node still keeps its data",
            _ if self.find_owned_database(name).is_some() => "a server still keeps its database",
            Some(_) if !reported.is_complete => "a node that has not reported may still keep its data",
            Some(former) if now.0 < former.at.0.saturating_add(REPORT_DELAY_MS) => {
                "it was deleted less than a minute ago, so a node may still keep its data"
            }
            _ => return Ok(()),
        };
        Err(OperatorDenial {
            because: format!("{name} was an admin's service, and {state_of_data}"),
            remedy: "choose another name, or ask an admin to deploy the service or to erase its data with \
                     `quorate delete NAME --purge`",
        })
    }

    /// Notes whose service this was, just before its record is removed.
    pub(crate) fn record_former_service(&mut self, name: &ServiceName, at: WallMs) {
        if self.former_services.contains_key(name) {
            self.former_services.remove(name);
        }
        if self.level < FeatureLevel::V0_6 || !self.has_operator_rules() {
            return;
        }
        let was_restricted = self.services.get(name).is_some_and(|record| record.spec.origin.restricted);
        if self.former_services.len() >= limits::FORMER_SERVICES {
            // Operators' records go first, so that operators cannot push out those of admins.
            let first = self.former_services.iter().min_by_key(|(_, it)| (!it.was_restricted, it.at));
            if let Some(first) = first.map(|(name, _)| name.clone()) {
                self.former_services.remove(&first);
            }
        }
        self.former_services.insert(name.clone(), FormerService { was_restricted, at });
    }
}
