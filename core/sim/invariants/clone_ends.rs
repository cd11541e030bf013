//! Checks that each clone and each requested proof ends after the heal, and that nothing of a clone is then left in State or on
//! a host.

use std::collections::BTreeSet;

use quorate_model::ids::{GroupName, ServiceName};
use quorate_model::project_clone::find_config_owner;
use quorate_state::State;

use super::recoveries::is_recovery;
use crate::ground_truth::CheckResult;
use crate::host::SimHost;

/// All clones that have existed, and their services.
#[derive(Clone, Default)]
pub(super) struct CloneEndChecker {
    names: BTreeSet<GroupName>,
    services: BTreeSet<ServiceName>,
}

/// A request stays open while the project has no backup, or no node that may run a clone.
fn can_prove(state: &State, project: &GroupName) -> bool {
    let backups =
        state.find_project_slot(project).and_then(|slot| Some(state.find_backups(&slot)?.backups.len()));
    backups > Some(0) && state.choose_clone_node(project).is_ok()
}

impl CloneEndChecker {
    /// Configurations are judged at once, because an operator may store one again for the next clone of that name.
    pub(super) fn check_commit(&mut self, before: &State, after: &State) -> CheckResult {
        if !after.project_clones.is_empty() {
            self.names.extend(after.project_clones.keys().cloned());
            self.services.extend(
                after.services.iter().filter(|(_, it)| it.spec.is_of_clone()).map(|(name, _)| name.clone()),
            );
        }
        let ended = before.project_clones.keys().filter(|name| !after.project_clones.contains_key(*name));
        for name in ended.filter(|_| !is_recovery(before, after)) {
            let mut own = before
                .configs
                .iter()
                .filter(|((config, _), _)| find_config_owner(config).as_ref() == Some(name));
            if let Some(((config, _), _)) =
                own.find(|(key, old)| after.configs.get(*key).is_some_and(|now| now.at == old.at))
            {
                return Err(format!("{config} outlasts {name}"));
            }
        }
        Ok(())
    }

    pub(super) fn check_ended(&self, state: &State, hosts: &[SimHost]) -> CheckResult {
        if let Some((name, clone)) = state.project_clones.iter().next() {
            return Err(format!(
                "{name} has not ended: {clone:?}; its release: {:?}",
                state.candidates.get(name)
            ));
        }
        if let Some((project, _)) =
            state.proofs.iter().find(|(project, it)| it.is_requested && can_prove(state, project))
        {
            return Err(format!("the proof of {project} has not ended"));
        }
        self.names.iter().try_for_each(|name| check_project_gone(state, name))?;
        self.services.iter().try_for_each(|name| check_service_gone(state, hosts, name))
    }
}

fn name_remains(owner: &str, remains: &[(&str, bool)]) -> CheckResult {
    let found = remains.iter().find(|(_, is_left)| *is_left);
    found.map_or(Ok(()), |(what, _)| Err(format!("{owner} has left {what}")))
}

fn check_project_gone(state: &State, name: &GroupName) -> CheckResult {
    let remains = [
        ("a release", state.releases_of(name).next().is_some() || state.candidates.contains_key(name)),
        ("the record of a database", state.project_databases.contains_key(name)),
    ];
    name_remains(name.as_str(), &remains)
}

fn check_service_gone(state: &State, hosts: &[SimHost], name: &ServiceName) -> CheckResult {
    let slot = name.first_slot();
    let has_folder = |host: &SimHost| {
        !host.disk.folders.list_of_slot(&slot).is_empty() || host.disk.folders.standbys.contains_key(&slot)
    };
    let remains = [
        ("its service", state.services.contains_key(name)),
        ("a slot", state.slots.get(&slot).is_some() || state.ports.contains_key(&slot)),
        (
            "the record of its data",
            state.data.contains_key(&slot) || state.database_versions.contains_key(name),
        ),
        ("a role or a job", state.primaries.contains_key(name) || state.jobs.contains_key(name)),
        ("the record of its stack", state.stacks.contains_key(name)),
        ("a process", hosts.iter().flat_map(|host| &host.processes).any(|it| it.slot.service == *name)),
        ("a folder", hosts.iter().any(has_folder)),
    ];
    name_remains(name.as_str(), &remains)
}
