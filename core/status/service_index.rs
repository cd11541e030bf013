//! What the status lines need to know of all services. It follows the rows that have changed, so that a new view of a
//! large cluster costs no walk over its healthy services.

use std::collections::BTreeSet;
use std::sync::Arc;

use imbl::OrdMap;
use quorate_model::ids::ServiceName;
use quorate_view::delta::changed_rows;
use quorate_view::{ClusterView, ServiceView, Severity};

use crate::topics::calm::InstanceTotals;
use crate::topics::work::{is_rolled_back, is_switching};

#[derive(Debug, Clone, Default)]
pub(crate) struct ServiceIndex {
    services: OrdMap<ServiceName, Arc<ServiceView>>,
    /// The services that are in trouble, are switching their primary, or have been rolled back.
    notable: BTreeSet<ServiceName>,
    pub totals: InstanceTotals,
}

impl ServiceIndex {
    pub fn follow_view(&mut self, view: &ClusterView) {
        let before = std::mem::replace(&mut self.services, view.services.clone());
        for (name, service) in changed_rows(Some(&before), &view.services) {
            self.totals.replace(before.get(name).map(Arc::as_ref), service);
            let is_notable = service.is_some_and(|service| {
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
