//! Which data a step may change.
//!
//! A step writes to its own mounts, and through the network to the services that it starts after. One that names no data
//! in either way may still find a database by its name, so it counts for every service of its project that does not wait
//! for it. A project's database is a part of its stack's data, which every container with `uses_database` reaches.

use std::collections::{BTreeMap, BTreeSet};

use quorate_model::ids::{GroupName, ServiceName};
use quorate_model::named::Names;
use quorate_model::own_folders::{OwnFolder, lies_in};
use quorate_model::spec::{ServiceRole, ServiceSpec, Workload};
use quorate_model::stack_volumes::RestoreScope;

use crate::{ReleaseMembers, State};

/// Volumes, folders and the database of a stack. The set is empty for the state folder of any other service.
pub(crate) type DataParts = BTreeSet<String>;

/// The name of a folder of the host among the volumes, none of which begins with a slash.
pub(crate) fn name_folder_part(folder: &OwnFolder) -> String {
    format!("/{}", folder.name)
}

pub(crate) fn name_database_part() -> String {
    RestoreScope::DATABASE.to_owned()
}

/// The services of a project, as one release has them or as they are deployed.
pub(crate) struct ProjectFile<'a> {
    state: &'a State,
    members: BTreeMap<&'a ServiceName, &'a ServiceSpec>,
}

impl<'a> ProjectFile<'a> {
    pub(crate) fn of_release(state: &'a State, members: &'a ReleaseMembers) -> Self {
        Self { state, members: members.iter().map(|(name, member)| (name, &*member.spec)).collect() }
    }

    pub(crate) fn of_deployed(state: &'a State, project: &GroupName) -> Self {
        let services = state.list_project_services(project).into_iter();
        let wanted = services.filter(|service| !service.deleting && !state.has_left_file(&service.spec));
        Self { state, members: wanted.map(|service| (&service.spec.name, &*service.spec)).collect() }
    }

    pub(crate) fn list_steps(&self) -> Vec<&'a ServiceSpec> {
        let is_step = |spec: &&ServiceSpec| {
            let is_awaited = self.members.values().any(|other| other.relations().after.contains(&spec.name));
            spec.stack.is_none() && spec.role_in_project(is_awaited) == ServiceRole::Step
        };
        let mut steps = Vec::from_iter(self.members.values().copied().filter(is_step));
        // A step comes after those that it waits for.
        steps.sort_by_key(|step| self.list_reached(step).len());
        steps
    }

    /// The steps that may change the data of this service, each with the parts that it reaches.
    pub(crate) fn list_steps_on(&self, data: &ServiceName) -> Vec<(&'a ServiceSpec, DataParts)> {
        let steps = self.list_steps().into_iter();
        steps.filter_map(|step| Some((step, self.list_changed_data(step).remove(data)?))).collect()
    }

    /// The services whose data this step may change.
    pub(crate) fn list_changed_data(&self, step: &'a ServiceSpec) -> BTreeMap<&'a ServiceName, DataParts> {
        let named = self.list_data_of(self.list_reached(step).into_values());
        if !named.is_empty() {
            return named;
        }
        let mut others = BTreeMap::new();
        for member in self.members.values() {
            let reached = self.list_reached(member).into_iter();
            others.extend(reached.filter(|(_, spec)| !self.list_reached(spec).contains_key(&step.name)));
        }
        others.retain(|_, spec| spec.job.is_none() && spec.role() != ServiceRole::Step);
        self.list_data_of(others.into_values())
    }

    /// This service, and all that it starts after.
    fn list_reached(&self, first: &'a ServiceSpec) -> BTreeMap<&'a ServiceName, &'a ServiceSpec> {
        let mut found = BTreeMap::new();
        let mut next = vec![first];
        while let Some(spec) = next.pop() {
            if found.insert(&spec.name, spec).is_some() {
                continue;
            }
            next.extend(spec.relations().prerequisites().filter_map(|name| self.find_spec(name)));
            // Whoever waits for another project as a whole may use any of its services.
            if spec.stack.is_some() && spec.group != first.group {
                next.extend(self.state.list_stack_members(&spec.name).into_iter().map(|it| &*it.spec));
            }
        }
        found
    }

    fn find_spec(&self, name: &ServiceName) -> Option<&'a ServiceSpec> {
        self.members.get(name).copied().or_else(|| Some(&*self.state.services.get(name)?.spec))
    }

    fn list_data_of(
        &self,
        specs: impl Iterator<Item = &'a ServiceSpec>,
    ) -> BTreeMap<&'a ServiceName, DataParts> {
        let mut data: BTreeMap<&ServiceName, DataParts> = BTreeMap::new();
        for spec in specs.filter(|spec| spec.stack.is_none() && spec.front.is_none()) {
            if let Some(owner) = spec.uses_database.as_ref().and_then(|it| self.state.find_project_owner(it))
            {
                data.entry(owner).or_default().insert(name_database_part());
            }
            if let Some(owner) = spec.stack_owner() {
                for part in self.list_written_parts(spec, owner) {
                    data.entry(owner).or_default().insert(part);
                }
            } else if spec.state.dir.is_some() {
                data.entry(&spec.name).or_default();
            }
        }
        data
    }

    fn list_written_parts(&self, spec: &ServiceSpec, owner: &ServiceName) -> DataParts {
        let named = &spec.container_options().volumes;
        let mut parts =
            DataParts::from_iter(named.iter().filter(|it| !it.read_only).map(|it| it.name.clone()));
        let kept = self.state.stacks.get(owner).into_iter().flat_map(|stack| stack.ledger.volumes.keys());
        let is_of_image =
            |volume: &&String| spec.uses_stack_volume(volume) && named.iter().all(|it| it.name != **volume);
        parts.extend(kept.filter(is_of_image).cloned());
        if let Workload::Container(container) = &spec.workload {
            let is_written = |folder: &&OwnFolder| {
                let mut written = container.mounts.iter().filter(|mount| !mount.read_only);
                written.any(|it| lies_in(&it.source, &folder.path) || lies_in(&folder.path, &it.source))
            };
            let folders = self.state.find_stack_spec(owner).into_iter().flat_map(|stack| &stack.folders);
            parts.extend(folders.filter(is_written).map(name_folder_part));
        }
        parts
    }
}

impl State {
    /// The projects whose steps could reach the data of this service.
    pub(crate) fn list_projects_above(&self, data: &ServiceName) -> BTreeSet<&GroupName> {
        if self.releases.is_empty() {
            return BTreeSet::new();
        }
        let mut found = BTreeSet::new();
        let mut next = Vec::from_iter(self.services.get(data));
        while let Some(service) = next.pop() {
            if found.insert(&service.spec.name) {
                next.extend(self.referrers_of(&service.spec.name));
            }
        }
        let own = self.project_of(data).filter(|_| self.find_stack_database(&data.first_slot()).is_some());
        let borrowers = own.into_iter().flat_map(|project| self.list_database_borrowers(project));
        found.into_iter().filter_map(|name| self.project_of(name)).chain(borrowers).collect()
    }

    /// The services whose data a deployed step may change.
    pub fn list_data_with_steps(&self) -> BTreeSet<&ServiceName> {
        let mut data = BTreeSet::new();
        for project in BTreeSet::from_iter(self.releases.keys().map(|(project, _)| project)) {
            let file = ProjectFile::of_deployed(self, project);
            data.extend(
                file.list_steps().into_iter().flat_map(|step| file.list_changed_data(step).into_keys()),
            );
        }
        data
    }
}
