//! Records the roles of the projects that were deployed before the cluster's level had any.

use std::sync::Arc;

use quorate_model::spec::{ServiceRole, ServiceSpec};

use super::EntryApplier;
use crate::ReleaseMembers;

impl EntryApplier<'_> {
    /// Follows the rise to level 16. A role is no part of what an instance runs, so nothing restarts.
    pub(super) fn record_roles(&mut self) {
        let before = self.state.clone();
        let shown = |spec: &ServiceSpec| before.services.get(&spec.name).map(|it| before.find_shown_role(it));
        for (name, service) in before.services.iter().filter(|(_, it)| before.is_project_member(&it.spec)) {
            if service.versions.iter().any(|known| known.spec.lacks_recorded_role()) {
                let role = before.find_shown_role(service);
                self.change_service(name, |record| {
                    record_role(&mut record.spec, role);
                    record.versions.iter_mut().for_each(|known| record_role(&mut known.spec, role));
                });
            }
        }
        let record_all = |members: &mut ReleaseMembers| {
            let awaited = Vec::from_iter(members.values().flat_map(|it| it.spec.relations().after.clone()));
            for member in members.values_mut() {
                let was_step = awaited.contains(&member.spec.name) || !member.completed.is_empty();
                let role = if was_step { Some(ServiceRole::Step) } else { shown(&member.spec) };
                record_role(&mut member.spec, role.unwrap_or(ServiceRole::Server));
            }
        };
        for key in before.releases.keys() {
            self.state.releases.update(key, |release| record_all(&mut release.members));
        }
        for project in before.candidates.keys() {
            let services = self.state.services.clone();
            self.state.candidates.update(project, |candidate| {
                record_all(&mut candidate.earlier);
                for (name, change) in &mut candidate.changes {
                    change.is_step |=
                        services.get(name).is_some_and(|it| it.spec.role() == ServiceRole::Step);
                }
            });
        }
    }
}

fn record_role(spec: &mut Arc<ServiceSpec>, role: ServiceRole) {
    if spec.lacks_recorded_role() {
        Arc::make_mut(spec).recorded_role = Some(role);
    }
}
