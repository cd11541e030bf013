//! Decides where this node's front sends requests, and which requests wait.
//!
//! An endpoint leaves with its stop order, and `State::linger_time` delays the stop signal. It also leaves while its
//! database is being replaced or switches over, because the application could only answer with errors.

use std::collections::{BTreeMap, BTreeSet};

use quorate_model::front::{
    COPIES_PORT, FrontEndpoint, FrontIssuer, FrontRoutes, HTTP_PORT, RoutedService, WwwRedirect,
};
use quorate_model::ids::{ServiceName, SlotId};
use quorate_model::names::BackendStanding;
use quorate_model::observation::{Health, InstancePhase, Observed};
use quorate_model::routes::{Route, choose_sample_name};
use quorate_model::units::{BootMs, Millis};
use quorate_state::catalogue::Catalogue;
use quorate_state::{Claim, ServiceRecord, State, find_address};

/// A service that has been away for this long is not coming back soon, whatever State says.
const MAX_OUTAGE: Millis = Millis(120_000);
/// After this long without its database, an application gets requests again. It may have pages that need none.
const MAX_BACKING_OUTAGE: Millis = Millis(30_000);
/// An instance that has been restarted, and whose last run was shorter, keeps crashing.
const SHORT_RUN: Millis = Millis(30_000);

/// What the node knows at one moment.
pub struct RoutingInput<'a> {
    pub state: &'a State,
    pub observed: &'a Observed,
    pub catalogue: &'a Catalogue<'a>,
    pub has_lease: bool,
    pub issuer: Option<&'a ServiceName>,
    /// Those of [`FrontRouter::unproven`] that have answered a request.
    pub answered: &'a BTreeSet<FrontEndpoint>,
}

/// What one decision leaves for the next.
#[derive(Debug, Clone, Default)]
pub struct FrontRouter {
    /// The endpoints that the node has to ask, each with a host name for the request. An instance without a health check
    /// counts as healthy before it listens, and an engine accepts connections in its place.
    pub unproven: BTreeMap<FrontEndpoint, String>,
    /// The services whose listings the decision rests on.
    pub watched: BTreeSet<ServiceName>,
    proven: BTreeMap<ServiceName, Vec<FrontEndpoint>>,
    away_since: BTreeMap<ServiceName, BootMs>,
}

impl FrontRouter {
    /// Continues from the routes that an earlier process of the node has written.
    pub fn resume(routes: FrontRoutes) -> Self {
        let proven = routes.services.into_iter().map(|(name, service)| (name, service.endpoints));
        Self { proven: proven.collect(), ..Self::default() }
    }

    /// Returns the routes without the instance and the secrets, so a service with `basic_auth` admits nobody yet.
    pub fn next_routes(&mut self, input: &RoutingInput<'_>) -> FrontRoutes {
        let earlier = std::mem::take(self);
        let is_cut_off = !input.has_lease || input.catalogue.is_stale();
        let mut taken = BTreeSet::new();
        let mut services = BTreeMap::new();
        for (name, service) in
            input.state.services.iter().filter(|(_, service)| !service.is_job() && !service.deleting)
        {
            let mut routes = input.state.list_routes(&input.state.labels_for_fronts(&service.spec));
            routes.retain(|route| taken.insert(route.clone()));
            if routes.is_empty() {
                continue;
            }
            let mut routed = apply_policy(service, &routes);
            self.choose_endpoints(&earlier, input, service, &mut routed);
            if is_cut_off {
                // This node would not learn that the wait is over.
                routed.holds = false;
            } else if !routed.endpoints.is_empty() && self.awaits_backing(&earlier, input, service) {
                (routed.endpoints, routed.holds) = (Vec::new(), true);
            }
            services.insert(name.clone(), routed);
        }
        self.watched.extend(services.keys().chain(input.issuer).cloned());
        FrontRoutes { is_cut_off, services, issuer: input.find_issuer(), ..FrontRoutes::default() }
    }

    fn choose_endpoints(
        &mut self,
        earlier: &Self,
        input: &RoutingInput<'_>,
        service: &ServiceRecord,
        routed: &mut RoutedService,
    ) {
        let spec = &service.spec;
        let proven = BTreeSet::from_iter(earlier.proven.get(&spec.name).into_iter().flatten());
        let mut running = input.state.claims_of(&spec.name).map(|(_, claim)| service.spec_of(claim.version));
        let is_checked = running.all(|version| version.health.check.is_some());
        let monitored = input.state.find_monitored_spare(&spec.name).map(|slot| slot.to_string());
        let mut successor = None;
        for listed in
            input.catalogue.list_service(&spec.name).endpoints.into_iter().filter(|listed| listed.port > 0)
        {
            let is_local = listed.node.as_ref() == Some(&input.observed.me);
            let endpoint = FrontEndpoint { host: listed.host, port: listed.port, is_local };
            if is_checked || proven.contains(&endpoint) || input.answered.contains(&endpoint) {
                if monitored.as_ref() == Some(&listed.id) {
                    successor = Some(endpoint.clone());
                }
                routed.endpoints.push(endpoint);
            } else {
                let named = routed.routes.iter().filter(|route| route.host != "*");
                let best = named.min_by_key(|route| route.is_wildcard());
                self.unproven
                    .insert(endpoint, choose_sample_name(best.map_or("localhost", |route| &route.host)));
            }
        }
        if routed.endpoints.is_empty() {
            routed.endpoints = input.list_unheard(service);
            routed.endpoints.retain(|endpoint| proven.contains(endpoint));
            routed.holds =
                spec.find_offered_port().is_some() && self.is_back_soon(earlier, input, service, MAX_OUTAGE);
        }
        routed.endpoints.sort();
        self.proven.insert(spec.name.clone(), routed.endpoints.clone());
        if let Some(successor) = successor {
            routed.endpoints = vec![successor];
        }
    }

    fn awaits_backing(&mut self, earlier: &Self, input: &RoutingInput<'_>, service: &ServiceRecord) -> bool {
        let mut awaits = false;
        for backing in input.state.list_backing_services(service) {
            let name = &backing.spec.name;
            self.watched.insert(name.clone());
            let roles = input.state.primaries.get(name);
            // Only a stop order begins the wait. A lack of news is no reason to hold a working application's requests.
            let was_stopped = earlier.away_since.contains_key(name)
                || roles.is_some_and(|roles| roles.serving().is_none() && !roles.has_failed)
                || input.state.claims_of(name).any(|(_, claim)| claim.stop.is_some());
            let is_away = !input.state.claims_of(name).any(|(slot, claim)| {
                input.may_serve(slot, claim) && (roles.is_none() || input.state.is_primary(slot, claim))
            });
            awaits |=
                was_stopped && is_away && self.is_back_soon(earlier, input, backing, MAX_BACKING_OUTAGE);
        }
        awaits
    }

    /// For a service that is away: true if it is expected, and has been for less than `limit`.
    fn is_back_soon(
        &mut self,
        earlier: &Self,
        input: &RoutingInput<'_>,
        service: &ServiceRecord,
        limit: Millis,
    ) -> bool {
        if !input.is_expected(service) {
            return false;
        }
        let now = input.observed.now;
        let since = earlier.away_since.get(&service.spec.name).copied().unwrap_or(now);
        self.away_since.insert(service.spec.name.clone(), since);
        now.duration_since(since) < limit
    }
}

fn apply_policy(service: &ServiceRecord, routes: &BTreeSet<Route>) -> RoutedService {
    let policy = &service.spec.route;
    let mut routed = RoutedService {
        basic_auth: policy.basic_auth.as_ref().map(|_| Vec::new()),
        caddy_lines: policy.caddy.clone(),
        timeout: policy.timeout,
        maintenance_page: policy.maintenance_page.clone(),
        is_in_maintenance: policy.maintenance,
        ..RoutedService::default()
    };
    for route in routes {
        let target = route.host.strip_prefix("www.").filter(|_| policy.redirect_www && route.path.is_empty());
        match target.and_then(Route::parse).filter(|target| routes.contains(target)) {
            Some(target) => routed.redirects.push(WwwRedirect { from: route.host.clone(), to: target.host }),
            None => routed.routes.push(route.clone()),
        }
    }
    routed
}

impl RoutingInput<'_> {
    fn find_issuer(&self) -> Option<FrontIssuer> {
        // A program could register under the name of an issuer that is not deployed.
        let name = self.issuer.filter(|name| self.state.services.contains_key(*name))?;
        let listed = self.catalogue.list_service(name).endpoints.pop()?;
        let is_local = listed.node.as_ref()? == &self.observed.me;
        let find = |port: &str| {
            Some(FrontEndpoint { host: listed.host.clone(), port: *listed.ports.get(port)?, is_local })
        };
        Some(FrontIssuer { http: find(HTTP_PORT)?, copies: find(COPIES_PORT)? })
    }

    /// True unless the instance is known to stop or to fail. A lost node does not learn of a stop order.
    fn may_serve(&self, slot: &SlotId, claim: &Claim) -> bool {
        match self.catalogue.judge_backend(slot, claim) {
            BackendStanding::Serving | BackendStanding::Orphaned => true,
            BackendStanding::Reserve => claim.stop.is_none(),
            BackendStanding::Unfit => false,
        }
    }

    /// An instance keeps serving while only the process of its node is away. The front finds out whether it does.
    fn list_unheard(&self, service: &ServiceRecord) -> Vec<FrontEndpoint> {
        let claims =
            self.state.claims_of(&service.spec.name).filter(|(slot, claim)| self.may_serve(slot, claim));
        let endpoints = claims.map(|(slot, claim)| {
            let drawn = self.state.ports_of(slot, claim.token);
            let (host, port) = find_address(self.state, service.spec_of(claim.version), &claim.node, drawn);
            FrontEndpoint { host, port, is_local: claim.node == self.observed.me }
        });
        endpoints.collect()
    }

    /// True if an instance should come without an operator's help.
    fn is_expected(&self, service: &ServiceRecord) -> bool {
        let state = self.state;
        let name = &service.spec.name;
        if service.wanted_count() == 0
            || !state.replica_slots(service).any(|slot| state.is_slot_wanted(&slot))
        {
            return false;
        }
        if state.claims_of(name).next().is_some() {
            return self.has_hope(name);
        }
        let mut awaited =
            service.spec.relations().prerequisites().filter_map(|other| state.services.get(other));
        !state.is_held(name) && awaited.all(|other| !other.stopped && self.has_hope(&other.spec.name))
    }

    /// False if the service has claims, and all of them are in lasting trouble.
    fn has_hope(&self, name: &ServiceName) -> bool {
        let mut claims = self.state.claims_of(name).peekable();
        claims.peek().is_none() || claims.any(|(slot, claim)| !self.is_in_lasting_trouble(slot, claim))
    }

    fn is_in_lasting_trouble(&self, slot: &SlotId, claim: &Claim) -> bool {
        if let Some(node) = self.state.nodes.get(&claim.node).filter(|node| node.is_lost()) {
            // No deadline ends such a claim.
            return claim.critical && !node.may_be_rebooting();
        }
        let report = self.observed.nodes.get(&claim.node).and_then(|heard| heard.report.slots.get(slot));
        let instance = report.and_then(|report| report.instance.as_ref());
        instance.filter(|run| run.id.token == claim.token && claim.stop.is_none()).is_some_and(|run| {
            let keeps_crashing = run.restarts > 0 && run.last_run_length < SHORT_RUN && !run.is_healthy();
            keeps_crashing
                || run.health == Health::Unhealthy
                || matches!(run.phase, InstancePhase::StartFailed(_))
        })
    }
}
