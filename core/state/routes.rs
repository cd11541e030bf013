//! Who has which route of a front. Two services that an earlier release let share one keep it.

use quorate_model::routes::{Route, TAKEOVER_LABEL, list_routes};
use quorate_model::spec::ServiceSpec;

use crate::State;

impl State {
    /// The routes that this spec adds to its service and that other services have, each with that service.
    pub(crate) fn list_contested_routes(&self, spec: &ServiceSpec) -> Vec<(Route, &ServiceSpec)> {
        let mut added = list_routes(&spec.labels);
        if let Some(old) = self.services.get(&spec.name).filter(|_| !spec.labels.contains_key(TAKEOVER_LABEL))
        {
            added = &added - &list_routes(&old.spec.labels);
        }
        if added.is_empty() || spec.job.is_some() {
            return Vec::new();
        }
        let mut contested = Vec::new();
        for other in
            self.services.values().filter(|it| it.spec.name != spec.name && !it.deleting && !it.is_job())
        {
            let shared = &list_routes(&other.spec.labels) & &added;
            contested.extend(shared.into_iter().map(|route| (route, &*other.spec)));
        }
        contested
    }

    /// The other services that have a route on one of this spec's hosts. A path takes requests away from them too.
    pub(crate) fn list_host_sharers(&self, spec: &ServiceSpec) -> Vec<&ServiceSpec> {
        let own = list_routes(&spec.labels);
        let shares = |other: &&ServiceSpec| {
            own.iter().any(|route| list_routes(&other.labels).iter().any(|its| its.host == route.host))
        };
        self.services.values().map(|it| &*it.spec).filter(|it| it.name != spec.name).filter(shares).collect()
    }
}
