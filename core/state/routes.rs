//! Who has which route of a front. Two services that an earlier release let share one keep it.

use std::collections::{BTreeMap, BTreeSet};

use quorate_model::ids::ServiceName;
use quorate_model::level::FeatureLevel;
use quorate_model::routes::{HOST_LABEL, Route, TAKEOVER_LABEL, list_routes, remove_route};
use quorate_model::spec::ServiceSpec;

use crate::{CandidateRelease, ReleaseTurn, State};

impl State {
    /// The routes of these labels that count in this cluster. Release 0.13 stored wildcards, and ignored them.
    pub fn list_routes(&self, labels: &BTreeMap<String, String>) -> BTreeSet<Route> {
        let mut routes = list_routes(labels);
        routes.retain(|route| self.level >= FeatureLevel::V0_14 || !route.is_wildcard());
        routes
    }

    /// A service's labels as the fronts see them. A route that a release moves stays with its earlier service until the
    /// new one is through, so a release that fails loses no request.
    pub fn labels_for_fronts(&self, spec: &ServiceSpec) -> BTreeMap<String, String> {
        let mut labels = spec.labels.clone();
        let candidate = spec.group.as_ref().and_then(|project| self.candidates.get(project));
        for (route, from, to) in candidate.into_iter().flat_map(|it| self.list_moving_routes(it)) {
            if *to == spec.name {
                remove_route(&mut labels, &route);
            } else if *from == spec.name {
                let others = labels.get(HOST_LABEL).map(|hosts| format!("{hosts}, ")).unwrap_or_default();
                labels.insert(HOST_LABEL.to_owned(), format!("{others}{route}"));
            }
        }
        labels
    }

    /// Each route with the service that still serves it, and the one that gets it once it is through.
    fn list_moving_routes<'a>(
        &self,
        candidate: &'a CandidateRelease,
    ) -> Vec<(Route, &'a ServiceName, &'a ServiceName)> {
        let routes_of = |name: &ServiceName| {
            let service = self.services.get(name).filter(|it| !it.deleting && !it.is_job())?;
            Some(self.list_routes(&service.spec.labels))
        };
        let mut moving = Vec::new();
        for (from, earlier) in &candidate.earlier {
            let is_running = self.services.get(from).is_some_and(|it| it.wanted_count() > 0);
            let Some(kept) = routes_of(from).filter(|_| is_running) else { continue };
            for route in &self.list_routes(&earlier.spec.labels) - &kept {
                let taker = candidate.changes.iter().find(|(name, change)| {
                    change.turn != ReleaseTurn::Through
                        && routes_of(name).is_some_and(|it| it.contains(&route))
                });
                moving.extend(taker.map(|(to, _)| (route, from, to)));
            }
        }
        moving
    }

    /// The routes that this spec adds to its service and that other services have, each with that service.
    pub(crate) fn list_contested_routes(&self, spec: &ServiceSpec) -> Vec<(Route, &ServiceSpec)> {
        let mut added = self.list_routes(&spec.labels);
        if let Some(old) = self.services.get(&spec.name).filter(|_| !spec.labels.contains_key(TAKEOVER_LABEL))
        {
            added = &added - &self.list_routes(&old.spec.labels);
        }
        if added.is_empty() || spec.job.is_some() {
            return Vec::new();
        }
        let mut contested = Vec::new();
        for other in
            self.services.values().filter(|it| it.spec.name != spec.name && !it.deleting && !it.is_job())
        {
            let shared = &self.list_routes(&other.spec.labels) & &added;
            contested.extend(shared.into_iter().map(|route| (route, &*other.spec)));
        }
        contested
    }

    /// The other services that have a route on one of this spec's hosts. A path takes requests away from them too,
    /// and so does a new name below their wildcard. A new wildcard gets the other paths of a name that it covers.
    pub(crate) fn list_host_sharers(&self, spec: &ServiceSpec) -> Vec<&ServiceSpec> {
        let own = self.list_routes(&spec.labels);
        let known =
            self.services.get(&spec.name).map(|old| self.list_routes(&old.spec.labels)).unwrap_or_default();
        let overlaps = |route: &Route, its: &Route| {
            let is_covered = its.covers(route) || (route.covers(its) && !its.path.is_empty());
            its.host == route.host || (is_covered && !known.contains(route))
        };
        let shares = |other: &&ServiceSpec| {
            self.list_routes(&other.labels).iter().any(|its| own.iter().any(|route| overlaps(route, its)))
        };
        self.services.values().map(|it| &*it.spec).filter(|it| it.name != spec.name).filter(shares).collect()
    }
}
