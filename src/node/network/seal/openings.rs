//! Works out from State what each clone of this node may reach, and under which names.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddrV4};

use quorate_host::clone_network::SealId;
use quorate_model::ids::{GroupName, NodeId, Revision, ServiceName};
use quorate_model::names::NAME_SUFFIX;
use quorate_model::project_clone::AllowedDestination;
use quorate_model::spec::name_clone_server;
use quorate_names::{DatabaseOpening, SealOpenings};
use quorate_state::State;

/// The address of a clone's database in a cluster that gives its services no addresses.
const SPARE_DATABASE_ADDRESS: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 2);
const MAX_ADDRESSES_PER_NAME: usize = 16;

/// The addresses that the node has found for allowed names, the newest first.
pub(super) type ResolvedNames = BTreeMap<String, Vec<Ipv4Addr>>;

pub(super) struct PlannedSeal {
    pub(super) clone: GroupName,
    pub(super) since: Revision,
    pub(super) openings: SealOpenings,
    /// The entries for the hosts files of its containers.
    pub(super) hosts: BTreeMap<String, Ipv4Addr>,
}

/// Earlier addresses stay allowed, because containers that still run have them in their hosts files.
pub(super) fn add_addresses(known: &mut Vec<Ipv4Addr>, mut found: Vec<Ipv4Addr>) {
    // An address that is still valid is preferred, so that a name with many addresses does not push it out.
    found.sort_by_key(|address| known.iter().position(|it| it == address).unwrap_or(usize::MAX));
    let Some(chosen) = found.first() else { return };
    known.retain(|address| address != chosen);
    known.insert(0, *chosen);
    known.truncate(MAX_ADDRESSES_PER_NAME);
}

/// The allowed names for which the node has to ask its resolver.
pub(super) fn list_foreign_names(state: &State, clone: &GroupName) -> BTreeSet<String> {
    let hosts = state.list_allowed_destinations(clone).into_iter().map(|destination| &destination.host);
    hosts.filter(|host| find_fixed_address(state, clone, host).is_none()).cloned().collect()
}

fn find_fixed_address(state: &State, clone: &GroupName, host: &str) -> Option<Ipv4Addr> {
    let declared = || {
        let services = state.list_clone_services(clone).into_iter();
        let mut entries = services.flat_map(|service| &service.spec.container_options().extra_hosts);
        entries.find_map(|entry| {
            entry.split_once(':').filter(|it| it.0.eq_ignore_ascii_case(host))?.1.parse().ok()
        })
    };
    host.parse().ok().or_else(declared).or_else(|| Some(state.names.get(&host.to_owned())?.address))
}

/// The oldest clone comes first. Of two whose names yield the same bridge, only the older one is sealed, and so may run.
pub(super) fn plan_seals(
    state: &State,
    node: &NodeId,
    id: &SealId,
    find_own_address: impl Fn() -> IpAddr,
    resolved: &ResolvedNames,
) -> Vec<PlannedSeal> {
    let mut seals = Vec::new();
    for (name, clone) in state.project_clones.iter().filter(|(_, clone)| clone.order.node == *node) {
        let openings = SealOpenings { bridge: id.name_bridge(name), ..SealOpenings::default() };
        let mut seal =
            PlannedSeal { clone: name.clone(), since: clone.since, openings, hosts: BTreeMap::new() };
        seal.open_destinations(state, &clone.order.original, resolved);
        if let IpAddr::V4(own) = find_own_address() {
            seal.open_database(state, &clone.order.original, own);
        }
        seals.push(seal);
    }
    seals.sort_by_key(|seal| seal.since);
    let mut bridges = BTreeSet::new();
    seals.retain(|seal| bridges.insert(seal.openings.bridge.clone()));
    seals
}

fn name_host(service: &ServiceName) -> String {
    format!("{service}{NAME_SUFFIX}").to_ascii_lowercase()
}

impl PlannedSeal {
    fn open_destinations(&mut self, state: &State, original: &GroupName, resolved: &ResolvedNames) {
        // A deploy refuses the original's names, but cannot know where another name leads.
        let server = state.find_named_database(original).map(|database| &database.server);
        let is_of_original = |address: &Ipv4Addr| {
            let mut named = state.names.values().filter(|record| record.address == *address);
            named.any(|it| Some(&it.service) == server || state.project_of(&it.service) == Some(original))
        };
        for AllowedDestination { host, port } in state.list_allowed_destinations(&self.clone) {
            let fixed = find_fixed_address(state, &self.clone, host).map(|address| vec![address]);
            let mut addresses = fixed.or_else(|| resolved.get(host).cloned()).unwrap_or_default();
            addresses.retain(|address| !address.is_loopback() && !is_of_original(address));
            if let Some(newest) = addresses.first().filter(|_| host.parse::<Ipv4Addr>().is_err()) {
                self.hosts.insert(host.clone(), *newest);
            }
            self.openings
                .destinations
                .extend(addresses.iter().map(|address| SocketAddrV4::new(*address, *port)));
        }
    }

    /// The names and addresses of the original's server lead to the clone's too, since a file may have them written out.
    fn open_database(&mut self, state: &State, original: &GroupName, own: Ipv4Addr) {
        let find_port = |name: &ServiceName| state.services.get(name)?.spec.workload.listen_port();
        let Some(server) = name_clone_server(&self.clone) else { return };
        let is_own = state.find_clone_of(&server).is_some_and(|(clone, _)| *clone == self.clone);
        let Some(port) = find_port(&server).filter(|_| is_own && state.is_database(&server)) else { return };
        let address = state.names.get(&name_host(&server)).map_or(SPARE_DATABASE_ADDRESS, |it| it.address);
        let mut dialled = BTreeSet::new();
        let of_original = state.find_named_database(original).map(|database| &database.server);
        for name in of_original.into_iter().chain([&server]) {
            let port = find_port(name).unwrap_or(port);
            let records = state.names.iter().filter(|(_, record)| record.service == *name);
            self.hosts.insert(name_host(name), address);
            dialled.insert(SocketAddrV4::new(address, port));
            for (host, record) in records {
                self.hosts.insert(host.clone(), address);
                dialled.insert(SocketAddrV4::new(record.address, port));
            }
        }
        self.openings.database = Some(DatabaseOpening { dialled, server: SocketAddrV4::new(own, port) });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_keeps_its_address_while_that_is_valid_and_the_old_one_stays_allowed() {
        let [one, two, three] = [1, 2, 3].map(|last| Ipv4Addr::new(203, 0, 113, last));
        let mut known = vec![one];
        add_addresses(&mut known, vec![two, one]);
        add_addresses(&mut known, Vec::new());
        assert_eq!(known, [one]);
        add_addresses(&mut known, vec![three, two]);
        assert_eq!(known, [three, one]);
    }
}
