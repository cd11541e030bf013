//! Decides where the names of services lead, and what one host makes of that.
//!
//! None of this needs a lease. An outdated rule leads to an instance that has stopped, or to a replica that takes no writes.

use core::net::{Ipv4Addr, SocketAddrV4};
use std::collections::{BTreeMap, BTreeSet};

use quorate_model::ids::{InstanceId, NodeId, ServiceName, SlotId};
use quorate_model::names::{
    BackendPort, BackendStanding, HostNames, NAME_SUFFIX, NameBackend, NameEntry, NameMap, Translations,
};
use quorate_model::spec::{ServiceSpec, Transport, Workload};
use quorate_state::catalogue::{Catalogue, ServiceEndpoint};
use quorate_state::{Claim, NameRecord, State, find_address, slot_range};

/// Clients cannot know the automatic main port of a process, so they dial this one.
const DEFAULT_PORT: u16 = 80;

/// Returns the new map, if it differs from the one that this node had.
pub fn map_names(state: &State, catalogue: &Catalogue<'_>, known: &NameMap) -> Option<NameMap> {
    let as_of = Some(state.current_token());
    // A node that has restarted knows less than its map until it has replayed its log.
    if state.nodes.is_empty() || (catalogue.is_stale() && as_of < known.as_of) {
        return None;
    }
    let entries = state.names.iter().map(|(name, record)| {
        let earlier = known.entries.get(name).map(|entry| entry.backends.as_slice()).unwrap_or_default();
        (
            name.clone(),
            NameEntry { address: record.address, backends: list_backends(state, catalogue, record, earlier) },
        )
    });
    let map = NameMap { as_of, range: state.address_range, entries: entries.collect() };
    (known.as_of.is_none() || map.range != known.range || map.entries != known.entries).then_some(map)
}

fn list_backends(
    state: &State,
    catalogue: &Catalogue<'_>,
    name: &NameRecord,
    earlier: &[NameBackend],
) -> Vec<NameBackend> {
    let Some(service) = state.services.get(&name.service) else { return Vec::new() };
    let earlier: BTreeMap<&InstanceId, BackendStanding> =
        earlier.iter().map(|backend| (&backend.instance, backend.standing)).collect();
    let mut backends = Vec::new();
    for (slot, record) in state.slots.range(slot_range(&name.service)) {
        for claim in &record.claims {
            let spec = service.spec_of(claim.version);
            let is_replica = spec.has_primary() && !state.is_primary(slot, claim);
            if is_replica != name.is_for_replicas {
                continue;
            }
            let instance = InstanceId { slot: slot.clone(), token: claim.token };
            let standing = match (catalogue.judge_backend(slot, claim), earlier.get(&instance)) {
                (BackendStanding::Serving, _) => BackendStanding::Serving,
                // A lack of news is no reason to use an instance that has not served.
                (_, None) | (BackendStanding::Orphaned, Some(BackendStanding::Unfit)) => continue,
                (_, Some(BackendStanding::Unfit)) => BackendStanding::Unfit,
                (standing, Some(_)) => standing,
            };
            backends.push(NameBackend {
                instance,
                node: claim.node.clone(),
                standing,
                ports: list_ports(state, spec, slot, claim),
            });
        }
    }
    backends
}

fn list_ports(state: &State, spec: &ServiceSpec, slot: &SlotId, claim: &Claim) -> Vec<BackendPort> {
    let drawn = state.ports_of(slot, claim.token);
    let (main_host, main_port) = find_address(state, spec, &claim.node, drawn);
    let declared = spec.list_host_ports(drawn);
    let mut ports: Vec<BackendPort> = Vec::new();
    let mut add =
        |transport: Transport, dialled: u16, (host, port): (&str, u16), in_container: Option<u16>| {
            // A port on loopback is meant to be closed to other hosts and to containers.
            if let Some(host) = host.parse::<Ipv4Addr>().ok().filter(|host| !host.is_loopback())
                && port != 0
                && !ports.iter().any(|known| known.transport == transport && known.dialled == dialled)
            {
                ports.push(BackendPort {
                    transport,
                    dialled,
                    target: SocketAddrV4::new(host, port),
                    in_container,
                });
            }
        };
    if declared.is_empty() || !matches!(spec.workload, Workload::Container(_)) {
        for (_, port) in declared.iter().filter(|(_, port)| !drawn.contains(&port.host)) {
            add(port.transport, port.host, (main_host.as_str(), port.host), None);
        }
        let dialled = if drawn.contains(&main_port) { DEFAULT_PORT } else { main_port };
        add(Transport::Tcp, dialled, (main_host.as_str(), main_port), None);
        return ports;
    }
    let endpoint = state.nodes.get(&claim.node).and_then(|node| node.facts.endpoints.first());
    let node_host = endpoint.map_or("", |endpoint| endpoint.host.as_str());
    let inner = declared.iter().map(|(_, port)| (port.container, port));
    let outer =
        declared.iter().map(|(_, port)| (port.host, port)).filter(|(number, _)| !drawn.contains(number));
    for (dialled, port) in inner.chain(outer) {
        let host = port.address.as_deref().filter(|address| *address != "0.0.0.0").unwrap_or(node_host);
        add(port.transport, dialled, (host, port.host), Some(port.container));
    }
    ports
}

fn find_dialled_main_port(spec: &ServiceSpec) -> Option<u16> {
    match (&spec.workload, spec.list_host_ports(&[]).first()) {
        (Workload::Container(_), Some((_, port))) => Some(port.container),
        _ => spec.find_offered_port().map(|port| if port == 0 { DEFAULT_PORT } else { port }),
    }
}

/// The address that a proxy can use in place of a service's `endpoints`, on a host where the names in `working` work.
/// There is none if it would miss an instance, as on loopback, on a detour, or in a rollout that changes the port.
pub fn find_proxy_target(
    state: &State,
    working: &HostNames,
    name: &ServiceName,
    endpoints: &[ServiceEndpoint],
) -> Option<SocketAddrV4> {
    let host_name = format!("{name}{NAME_SUFFIX}").to_ascii_lowercase();
    let address = *working.get(&host_name)?;
    state.names.get(&host_name).filter(|record| record.service == *name)?;
    let service = state.services.get(name)?;
    let dialled = find_dialled_main_port(&service.spec)?;
    let mut hosts = BTreeSet::new();
    for (slot, claim) in state.claims_of(name) {
        let ports = list_ports(state, service.spec_of(claim.version), slot, claim);
        let main = ports.iter().find(|port| port.transport == Transport::Tcp && port.dialled == dialled)?;
        hosts.insert(main.target.ip().to_string());
    }
    endpoints
        .iter()
        .all(|endpoint| hosts.contains(&endpoint.host))
        .then_some(SocketAddrV4::new(address, dialled))
}

/// The address at which to ask whether an orphaned back end still answers.
pub fn find_probed_target(backend: &NameBackend) -> Option<SocketAddrV4> {
    let port = backend.ports.iter().find(|port| port.transport == Transport::Tcp)?;
    (backend.standing == BackendStanding::Orphaned).then_some(port.target)
}

/// What only the host itself knows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TranslatingHost {
    pub node: NodeId,
    /// The address that other hosts use, and the one that this host has. They differ behind NAT.
    pub own_addresses: Option<(Ipv4Addr, Ipv4Addr)>,
    pub containers: BTreeMap<InstanceId, Ipv4Addr>,
    /// The probed targets that do not answer.
    pub silent: BTreeSet<SocketAddrV4>,
    /// True for an agent without a leader, whose map says nothing of that.
    pub is_cut_off: bool,
}

impl TranslatingHost {
    pub fn translate(&self, map: &NameMap) -> Translations {
        let mut translations = Translations::default();
        for (name, entry) in &map.entries {
            translations.names.insert(name.clone(), entry.address);
            let rank =
                |backend: &NameBackend| (backend.standing, self.is_cut_off && backend.node != self.node);
            let mut backends = Vec::from_iter(&entry.backends);
            backends.retain(|backend| {
                find_probed_target(backend).is_none_or(|target| !self.silent.contains(&target))
            });
            backends.sort_by_key(|backend| rank(backend));
            let mut best_ranks = BTreeMap::new();
            for backend in backends {
                for port in &backend.ports {
                    let dialled = SocketAddrV4::new(entry.address, port.dialled);
                    let published = match self.own_addresses {
                        Some((outer, inner)) if outer == *port.target.ip() => {
                            SocketAddrV4::new(inner, port.target.port())
                        }
                        _ => port.target,
                    };
                    // The kernel translates a connection only once, so the engine's own rule would not apply.
                    let container = self.containers.get(&backend.instance).zip(port.in_container);
                    let target =
                        container.map_or(published, |(address, port)| SocketAddrV4::new(*address, port));
                    translations
                        .open_paths
                        .extend([published, target].map(|to| (port.transport, dialled, to)));
                    let best = *best_ranks.entry((port.transport, dialled)).or_insert(rank(backend));
                    if rank(backend) == best && backend.standing != BackendStanding::Unfit {
                        translations.targets.entry((port.transport, dialled)).or_default().push(target);
                    }
                }
            }
        }
        translations
    }
}
