//! Checks that no instance of a clone has the data, the database, an address, a host name or a fixed port of another service,
//! and that none is backed up. This does not ask the product's own rule of the seal, so that a gap in that rule shows.

use quorate_model::ids::ServiceName;
use quorate_model::routes::list_routes;
use quorate_model::spec::{AUTO_PORTS, ServiceSpec, Workload};
use quorate_state::State;

use crate::ground_truth::CheckResult;
use crate::host::backups::SimRepository;
use crate::host::process::SimProcess;

pub(super) fn check_start(state: &State, process: &SimProcess) -> CheckResult {
    let spec = &process.spec;
    let others = state.services.values().filter(|service| !service.spec.is_of_clone());
    let mut versions = others.flat_map(|service| &service.versions);
    let found =
        find_foreign_data(state, spec).or_else(|| versions.find_map(|it| find_shared_name(spec, &it.spec)));
    found.map_or(Ok(()), |what| Err(format!("{}@{} starts with {what}", process.slot, process.token)))
}

fn find_foreign_data(state: &State, spec: &ServiceSpec) -> Option<String> {
    let own = spec.group.as_ref().and_then(|clone| ServiceName::of_stack(clone.as_str()).ok());
    let mut keepers =
        spec.container_options().volumes.iter().filter_map(|it| it.from.as_ref()).chain(spec.stack_owner());
    if let Some(keeper) = keepers.find(|keeper| Some(*keeper) != own.as_ref()) {
        return Some(format!("the volumes of {keeper}"));
    }
    // No simulated project only reads a folder of its host, so each such folder has data of the original.
    if let Workload::Container(container) = &spec.workload
        && let Some(mount) = container.mounts.first()
    {
        return Some(format!("the folder {}", mount.source));
    }
    if let Some(project) = spec.uses_database.as_ref().filter(|project| Some(*project) != spec.group.as_ref())
    {
        return Some(format!("the database of {project}"));
    }
    let record = spec.uses_database.as_ref().and_then(|project| state.project_databases.get(project));
    let server = state.services.get(&record?.wanted.server)?;
    (server.spec.group != spec.group).then(|| format!("a database in {}", server.spec.name))
}

fn find_shared_name(spec: &ServiceSpec, other: &ServiceSpec) -> Option<String> {
    let list_hosts =
        |spec: &ServiceSpec| Vec::from_iter(list_routes(&spec.labels).into_iter().map(|it| it.host));
    let list_addresses =
        |spec: &ServiceSpec| Vec::from_iter(spec.addresses.iter().map(|it| it.ip.to_string()));
    let list_fixed_ports = |spec: &ServiceSpec| {
        let ports = spec.list_host_ports(&[]).into_iter().map(|(_, port)| port.host);
        Vec::from_iter(
            ports
                .filter(|port| *port != 0 && !AUTO_PORTS.contains(port))
                .map(|port| format!("the port {port}")),
        )
    };
    let list_all =
        |spec: &ServiceSpec| [list_hosts(spec), list_addresses(spec), list_fixed_ports(spec)].concat();
    let taken = list_all(other);
    list_all(spec)
        .into_iter()
        .find(|name| taken.contains(name))
        .map(|name| format!("{name} of {}", other.name))
}

pub(super) fn check_backups(state: &State, repository: &SimRepository) -> CheckResult {
    let found = repository.made.keys().find(|slot| state.find_clone_of(&slot.service).is_some());
    found.map_or(Ok(()), |slot| Err(format!("{slot} has made a backup")))
}
