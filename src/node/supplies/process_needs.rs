//! Looks whether this host could start the processes that have standbys. It changes nothing on the host.

use std::io::ErrorKind;
use std::net::Ipv4Addr;
use std::path::Path;

use quorate_host::account_names::{IdKind, find_id};
use quorate_host::layout::DEFAULT_PATH;
use quorate_model::ids::{NodeId, ServiceName};
use quorate_model::probes::{MAX_FINDINGS, ProcessNeed};
use quorate_model::spec::{ServiceSpec, Workload};
use quorate_state::State;
use quorate_state::entrances::is_loopback;

use super::prerequisites::fails_to_bind;

/// Blocks, because it asks file systems and the name service.
pub(crate) fn list_process_lacks(state: &State, me: &NodeId) -> Vec<(ServiceName, ProcessNeed)> {
    let host_of = |node: &NodeId| Some(&state.nodes.get(node)?.facts.endpoints.first()?.host);
    // A node that looked only while it is a standby would be chosen again as soon as it was replaced.
    let mut copied = Vec::from_iter(state.standbys.iter());
    copied.sort_by_key(|(_, standbys)| !standbys.nodes.contains(me));
    let lacks = copied.into_iter().filter_map(|(slot, _)| {
        let spec = &state.services.get(&slot.service)?.spec;
        // Where the service runs on this very host, it holds its ports itself.
        let mut hosts = state.claims_of(&spec.name).filter_map(|(_, claim)| host_of(&claim.node));
        if hosts.any(|host| is_loopback(host) || Some(host) == host_of(me)) {
            return None;
        }
        Some((spec.name.clone(), find_lack(spec)?))
    });
    lacks.take(MAX_FINDINGS).collect()
}

fn find_lack(spec: &ServiceSpec) -> Option<ProcessNeed> {
    let Workload::Process(process) = &spec.workload else { return None };
    let mut ports = spec.list_host_ports(&[]).into_iter().map(|(_, port)| port.host);
    let is_taken =
        |port: &u16| *port > 0 && fails_to_bind((Ipv4Addr::UNSPECIFIED, *port).into(), ErrorKind::AddrInUse);
    if let Some(port) = ports.find(is_taken) {
        return Some(ProcessNeed::Port(port));
    }
    let account = process.user.as_deref().and_then(|user| user.split(':').next());
    if let Some(name) = account.filter(|name| name.parse::<u32>().is_err())
        && matches!(find_id(IdKind::User, name), Ok(None))
    {
        return Some(ProcessNeed::Account(name.to_owned()));
    }
    // An artifact or another service may bring the programs, and a hook may bring the main one.
    if spec.assets.artifact.is_some() || spec.relations().with.is_some() {
        return None;
    }
    let main = process.command.first().filter(|_| spec.hooks.before_start.is_empty());
    let checks = spec.assets.configs.iter().filter_map(|config| config.check.first());
    let is_absent = |path: &Path| path.is_absolute() && matches!(path.try_exists(), Ok(false));
    let search_path = process.environment.get("PATH").map_or(DEFAULT_PATH, String::as_str);
    let is_missing = |program: &&String| {
        if program.contains('/') {
            is_absent(Path::new(program))
        } else {
            search_path.split(':').all(|folder| is_absent(&Path::new(folder).join(program)))
        }
    };
    main.into_iter().chain(checks).find(is_missing).cloned().map(ProcessNeed::Program)
}
