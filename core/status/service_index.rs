//! What the status lines need to know of all services. It follows the rows that have changed, so that a new view of a
//! large cluster costs no walk over its healthy services.

use std::collections::BTreeSet;
use std::sync::Arc;

use imbl::OrdMap;
use quorate_model::ids::ServiceName;
use quorate_view::delta::changed_rows;
use quorate_view::{ClusterView, ServiceView, Severity, VerdictWord};

use crate::topics::calm::InstanceTotals;

#[derive(Debug, Clone, Default)]
pub(crate) struct ServiceIndex {
    services: OrdMap<ServiceName, Arc<ServiceView>>,
    /// The services that are in trouble, are switching their primary, or have been rolled back. Those of clones are left out.
    notable: BTreeSet<ServiceName>,
    pub totals: InstanceTotals,
}

impl ServiceIndex {
    pub fn follow_view(&mut self, view: &ClusterView) {
        let before = std::mem::replace(&mut self.services, view.services.clone());
        for (name, service) in changed_rows(Some(&before), &view.services) {
            self.totals.replace(before.get(name).map(Arc::as_ref), service);
            let is_notable = service.filter(|service| !service.spec.is_of_clone()).is_some_and(|service| {
                service.verdict.level >= Severity::Warning || is_switching(service) || is_rolled_back(service)
            });
            if is_notable {
                self.notable.insert(name.clone());
            } else {
                self.notable.remove(name);
            }
        }
    }

    pub fn list_notable(&self) -> impl Iterator<Item = &ServiceView> {
        self.notable.iter().filter_map(|name| self.services.get(name)).map(AsRef::as_ref)
    }
}

pub(crate) fn find_rollback_reason(service: &ServiceView) -> Option<&str> {
    service.rollout.as_ref()?.rollback.as_ref()?.failure()
}

pub(crate) fn is_switching(service: &ServiceView) -> bool {
    service.primary.as_ref().is_some_and(|primary| primary.switching)
        || service.verdict.word == VerdictWord::Switching
}

/// True if the service was rolled back after a failed deploy, or is being rolled back.
fn is_rolled_back(service: &ServiceView) -> bool {
    find_rollback_reason(service).is_some()
}
