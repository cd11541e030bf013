//! Gives a role to the members of a project whose files come from an earlier release, and therefore state none.

use quorate_model::ids::ServiceName;
use quorate_model::level::FeatureLevel;
use quorate_model::spec::{RestartWhen, ServiceRole, ServiceSpec};

use crate::{ServiceRecord, State};

impl State {
    /// The role that a deployed service has in the releases of its project.
    pub fn project_role_of(&self, service: &ServiceRecord) -> ServiceRole {
        service.spec.role_in_project(self.is_awaited(&service.spec.name))
    }

    fn is_awaited(&self, name: &ServiceName) -> bool {
        self.referrers_of(name).any(|other| other.spec.relations().after.contains(name))
    }

    pub(crate) fn is_project_member(&self, spec: &ServiceSpec) -> bool {
        spec.stack_owner().is_some()
            || spec.looks_imported()
            || spec.group.as_ref().is_some_and(|group| self.releases_of(group).next().is_some())
    }

    /// The role that a service has shown so far. Work that has ended by itself is a step, and so is work that has never
    /// started and may not be restarted.
    pub(crate) fn find_shown_role(&self, service: &ServiceRecord) -> ServiceRole {
        let name = &service.spec.name;
        let mut runs = self.replica_slots(service).filter_map(|slot| self.runs.get(&slot));
        let is_idle =
            service.spec.restart.when == RestartWhen::Never && self.claims_of(name).next().is_none();
        if self.is_awaited(name) || runs.any(|run| run.is_finished_well()) || (is_idle && !service.stopped) {
            ServiceRole::Step
        } else {
            ServiceRole::Server
        }
    }

    /// Completes the specs of a project that an earlier client has translated. `is_release` is true if they make a release.
    pub fn record_missing_roles(&self, specs: &mut [ServiceSpec], is_release: bool) {
        if self.level < FeatureLevel::V0_14 {
            return;
        }
        let awaited = Vec::from_iter(specs.iter().flat_map(|spec| spec.relations().after.clone()));
        for spec in specs.iter_mut().filter(|spec| spec.lacks_recorded_role()) {
            if !is_release && !self.is_project_member(spec) {
                continue;
            }
            let deployed =
                self.services.get(&spec.name).filter(|it| it.spec.restart.when == spec.restart.when);
            spec.recorded_role = Some(match deployed.and_then(|it| it.spec.recorded_role) {
                _ if awaited.contains(&spec.name) => ServiceRole::Step,
                Some(role) => role,
                None if spec.restart.when == RestartWhen::Never => ServiceRole::Step,
                None => ServiceRole::Server,
            });
        }
    }
}
