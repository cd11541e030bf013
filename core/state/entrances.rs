//! Lists the ways by which clients reach each service, and chooses the nodes that try them.

use core::net::IpAddr;
use std::collections::BTreeMap;

use quorate_model::front::name_page;
use quorate_model::ids::{NodeId, ServiceName, Token};
use quorate_model::observation::Observed;
use quorate_model::probes::{Entrance, EntranceKind, MAX_ROUTES_PER_SERVICE};
use quorate_model::routes::{Route, choose_sample_name};
use quorate_model::spec::{HealthProbe, ServiceSpec, Transport, Workload};

use crate::catalogue::{Catalogue, ServiceEndpoint};
use crate::table::hash_of;
use crate::{ServiceRecord, State};

/// One of them may run the instance, which leaves two opinions.
const PROBERS_PER_SERVICE: usize = 3;
const MAX_OTHER_ADDRESSES: usize = 2;
/// The bridges of engines have addresses that mean something else on each host.
const LOCAL_INTERFACES: [&str; 6] = ["docker", "br-", "podman", "cni", "virbr", "veth"];

/// The nodes that probe services. Agents do not know the services of other nodes.
pub struct Probers<'a>(Vec<&'a NodeId>);

impl<'a> Probers<'a> {
    pub fn new(state: &'a State, observed: &Observed) -> Self {
        // A witness often stands outside the network of the services.
        let serving = state.log_keepers().filter(|(_, record)| !record.is_lost() && !record.witness);
        let does_probe =
            |node: &&NodeId| observed.nodes.get(*node).is_some_and(|heard| heard.report.probes.is_some());
        Self(serving.map(|(node, _)| node).filter(does_probe).collect())
    }

    pub fn of_service(&self, name: &ServiceName) -> impl Iterator<Item = &'a NodeId> {
        let first = hash_of(name) % self.0.len().max(1) as u64;
        self.0.iter().copied().cycle().skip(first as usize).take(PROBERS_PER_SERVICE.min(self.0.len()))
    }

    /// A node probes itself only if there is no other.
    pub fn of_entrance(&self, entrance: &Entrance) -> impl Iterator<Item = &'a NodeId> {
        self.of_service(&entrance.service).filter(|node| **node != entrance.node || self.0.len() == 1)
    }
}

/// What one node has to try.
#[derive(Debug, Default)]
pub struct ProbeDuty<'a> {
    pub entrances: Vec<Entrance>,
    /// The services that have all their instances and addresses, so that no entrance is still to come.
    pub complete: Vec<&'a ServiceRecord>,
    /// The run of the front on each node.
    pub fronts: BTreeMap<NodeId, Token>,
}

/// Lists only instances that the catalogue offers to clients. The absence of any other has its own explanation.
pub fn find_probe_duty<'a>(state: &'a State, observed: &Observed) -> ProbeDuty<'a> {
    let probers = Probers::new(state, observed);
    let catalogue = Catalogue::new(state, observed);
    let finder = EntranceFinder::new(state, observed, &catalogue);
    let mut duty = ProbeDuty::default();
    for (name, service) in state.services.iter() {
        let spec = &service.spec;
        if spec.health.certificate_port.is_some() {
            duty.fronts.extend(state.claims_of(name).map(|(_, claim)| (claim.node.clone(), claim.token)));
        }
        if service.is_job() || !offers_tcp(spec) || probers.of_service(name).all(|node| *node != observed.me)
        {
            continue;
        }
        let endpoints = catalogue.list_service(name).endpoints;
        let mut entrances = finder.list_entrances(service, &endpoints);
        let has_address = entrances.iter().any(|entrance| entrance.kind == EntranceKind::FloatingAddress);
        if !entrances.is_empty()
            && (has_address || spec.addresses.is_empty() || is_only_on_node_address(spec))
            && endpoints.len() >= state.count_replicas(service) as usize
            // A stopping instance has left the catalogue, so the answers come from the newest version.
            && state.claims_of(name).all(|(_, claim)| claim.version == service.version || claim.stop.is_some())
        {
            duty.complete.push(service);
        }
        entrances.retain(|entrance| probers.of_entrance(entrance).any(|node| *node == observed.me));
        duty.entrances.extend(entrances);
    }
    duty
}

pub fn offers_tcp(spec: &ServiceSpec) -> bool {
    spec.list_host_ports(&[]).first().is_some_and(|(_, port)| port.transport == Transport::Tcp)
}

/// True if `listen` keeps the main port off the host's other addresses, including floating ones.
pub fn is_only_on_node_address(spec: &ServiceSpec) -> bool {
    match &spec.workload {
        Workload::Container(container) => {
            spec.listen.zip(container.ports.first()).is_some_and(|(listen, port)| listen.closes(port, &[]))
        }
        _ => spec.has_private_ports() && spec.addresses.is_empty(),
    }
}

pub fn is_loopback(host: &str) -> bool {
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}

struct EntranceFinder<'a> {
    state: &'a State,
    observed: &'a Observed,
    /// The floating addresses on each node, with the services that they belong to.
    floating: BTreeMap<NodeId, Vec<(&'a ServiceSpec, IpAddr)>>,
    /// The healthy instances of fronts, each with its port for HTTPS.
    fronts: Vec<(&'a ServiceName, ServiceEndpoint)>,
}

impl<'a> EntranceFinder<'a> {
    fn new(state: &'a State, observed: &'a Observed, catalogue: &Catalogue<'_>) -> Self {
        let mut finder = Self { state, observed, floating: BTreeMap::new(), fronts: Vec::new() };
        for (name, ServiceRecord { spec, .. }) in state.services.iter() {
            if !spec.holds_addresses() && spec.health.certificate_port.is_none() {
                continue;
            }
            let owner = spec.origin.address_of.as_ref().and_then(|owner| state.services.get(owner));
            let owner: &ServiceSpec = owner.map_or(spec, |owner| &owner.spec);
            for endpoint in catalogue.list_service(name).endpoints {
                let Some(node) = endpoint.node.clone() else { continue };
                let held = spec.held_addresses().iter().map(|address| (owner, address.ip));
                finder.floating.entry(node).or_default().extend(held);
                let https = spec.health.certificate_port.as_ref().and_then(|port| endpoint.ports.get(port));
                if let Some(&port) = https {
                    finder.fronts.push((name, ServiceEndpoint { port, ..endpoint }));
                }
            }
        }
        finder
    }

    fn list_entrances(&self, service: &ServiceRecord, endpoints: &[ServiceEndpoint]) -> Vec<Entrance> {
        let spec = &*service.spec;
        let mut entrances = Vec::new();
        let mut add = |kind, node: &NodeId, host: String, port| {
            let version = service.version;
            entrances.push(Entrance {
                service: spec.name.clone(),
                version,
                kind,
                node: node.clone(),
                host,
                port,
            });
        };
        let bound = spec.list_host_ports(&[]).into_iter().next().and_then(|(_, port)| port.address);
        let is_on_all_addresses =
            matches!(bound.as_deref(), None | Some("0.0.0.0" | "::")) && !is_only_on_node_address(spec);
        // No other host reaches a port on loopback, so only its health check can judge it.
        for endpoint in endpoints.iter().filter(|endpoint| endpoint.port > 0 && !is_loopback(&endpoint.host))
        {
            let Some(node) = &endpoint.node else { continue };
            let mut hosts = BTreeMap::new();
            if is_on_all_addresses {
                hosts.extend(self.list_other_addresses(node).map(|host| (host, EntranceKind::OtherAddress)));
            }
            hosts.insert(endpoint.host.clone(), EntranceKind::Port);
            for host in self.list_floating_addresses(spec, node) {
                if is_on_all_addresses || host == endpoint.host {
                    hosts.insert(host, EntranceKind::FloatingAddress);
                }
            }
            let https = spec.health.certificate_port.as_ref().and_then(|port| endpoint.ports.get(port));
            for (host, kind) in hosts {
                add(kind, node, host, https.copied().unwrap_or(endpoint.port));
            }
        }
        let mut named =
            Vec::from_iter(self.state.list_routes(&spec.labels).into_iter().filter(Route::has_name));
        // An application may fail on a name that it does not know, so a wildcard is only the last resort.
        if !named.iter().all(Route::is_wildcard) {
            named.retain(|route| !route.is_wildcard());
        }
        let routes = named.iter().flat_map(|route| self.fronts.iter().map(move |front| (route, front)));
        for (route, (front, at)) in routes.filter(|_| !endpoints.is_empty()).take(MAX_ROUTES_PER_SERVICE) {
            let Some(node) = &at.node else { continue };
            let path = self.choose_page(spec, route);
            let kind =
                EntranceKind::Route { front: (*front).clone(), name: choose_sample_name(&route.host), path };
            add(kind, node, at.host.clone(), at.port);
        }
        entrances
    }

    /// A container also answers at the addresses of the services that always share its node.
    fn list_floating_addresses(&self, spec: &ServiceSpec, node: &NodeId) -> Vec<String> {
        let is_shared = |owner: &ServiceSpec| {
            matches!(spec.workload, Workload::Container(_))
                && self.state.find_last_carrier(owner) == self.state.find_last_carrier(spec)
        };
        let held = self.floating.get(node).into_iter().flatten();
        held.filter(|(owner, _)| owner.name == spec.name || is_shared(owner))
            .map(|(_, ip)| ip.to_string())
            .collect()
    }

    fn list_other_addresses(&self, node: &NodeId) -> impl Iterator<Item = String> {
        let main = self.state.nodes.get(node).and_then(|record| record.facts.endpoints.first());
        let networks =
            self.observed.nodes.get(node).into_iter().flat_map(|heard| heard.report.list_networks());
        networks
            .filter(|network| !LOCAL_INTERFACES.iter().any(|prefix| network.interface.starts_with(prefix)))
            .filter(|network| match network.ip {
                IpAddr::V4(ip) => !ip.is_loopback() && !ip.is_link_local(),
                IpAddr::V6(ip) => !ip.is_loopback() && !ip.is_unicast_link_local(),
            })
            .map(|network| network.ip.to_string())
            .filter(move |host| main.is_none_or(|main| main.host != *host))
            .take(MAX_OTHER_ADDRESSES)
    }

    /// The page of the health check is known to be cheap, but the route may not lead to it. If a visitor has found the
    /// home page broken, the probes ask for that, so a quiet site needs no second visitor to confirm it or to end it.
    /// No other page of a visitor is repeated, because even a GET may change something.
    fn choose_page(&self, spec: &ServiceSpec, route: &Route) -> String {
        let root = route.root_path();
        let home = name_page("GET", &root);
        let is_broken_at = |node: &NodeId| {
            let traffic = self.observed.nodes.get(node)?.report.traffic.as_ref()?.get(&spec.name)?;
            let pages = &traffic.sites.as_ref()?.get(&route.host)?.failing_pages;
            pages.iter().find(|page| page.page == home && page.in_a_row > 0)
        };
        let is_broken = self.fronts.iter().any(|(_, at)| at.node.as_ref().and_then(is_broken_at).is_some());
        match spec.health.check.as_ref().map(|check| &check.probe) {
            Some(HealthProbe::Http { path, .. }) if path.starts_with(&root) && !is_broken => path.clone(),
            _ => root,
        }
    }
}
