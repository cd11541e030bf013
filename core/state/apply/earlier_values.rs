//! Takes the values of variables out of a project's history, once a release shows where they are.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_model::ids::GroupName;
use quorate_model::spec::{ServiceSpec, Workload};

use super::EntryApplier;

impl EntryApplier<'_> {
    /// Only these are cleaned. In a later version, a text that a reference replaces was never a secret.
    pub(super) fn record_plain_services(&mut self) {
        let state = self.state.clone();
        for (name, service) in state.services.iter() {
            if service.spec.group.is_some() && matches!(service.spec.workload, Workload::Container(_)) {
                self.state.plain_services.insert(name.clone(), state.revision);
            }
        }
    }

    /// Follows a release that is done, so that no failure has to return to these versions any more.
    pub(super) fn remove_earlier_values(&mut self, project: &GroupName) {
        let state = self.state.clone();
        for name in state.plain_services.keys() {
            let Some(service) = state.services.get(name) else {
                self.state.plain_services.remove(name);
                continue;
            };
            if service.spec.group.as_ref() != Some(project) || !service.spec.has_inserted_values() {
                continue;
            }
            let clean = |spec: &mut Arc<ServiceSpec>| {
                if let Some(cleaned) = spec.adopt_references_of(&service.spec) {
                    *spec = Arc::new(cleaned);
                }
            };
            // A changed spec would restart what still runs, so the next release cleans such a version.
            let claims = state.claims_of(name).filter(|(_, claim)| claim.stop.is_none());
            let running = BTreeSet::from_iter(claims.map(|(_, claim)| claim.version));
            if running.iter().all(|version| *version == service.version) {
                self.state.plain_services.remove(name);
            }
            self.state.services.update(name, |record| {
                let ended = record.versions.iter_mut().filter(|known| !running.contains(&known.version));
                ended.for_each(|known| clean(&mut known.spec));
            });
            for (number, release) in state.releases_of(project) {
                if release.members.get(name).is_some_and(|member| !member.spec.has_inserted_values()) {
                    self.change_release(project, number, |release| {
                        release.members.entry(name.clone()).and_modify(|member| clean(&mut member.spec));
                    });
                }
            }
        }
    }
}
