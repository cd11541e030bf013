//! Looks whether this host could start the processes whose data may come here. It changes nothing on the host.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::net::Ipv4Addr;

use quorate_model::ids::{NodeId, ServiceName};
use quorate_model::probes::{MAX_FINDINGS, ProcessNeed};
use quorate_model::spec::{ServiceSpec, Workload};
use quorate_state::State;
use quorate_state::entrances::is_loopback;

use super::prerequisites::fails_to_bind;
use super::software::find_missing_software;

/// Blocks, because it asks file systems and the name service.
pub(crate) fn list_process_lacks(
    state: &State,
    me: &NodeId,
    find_server_version: impl Fn(&ServiceName) -> Option<u32>,
) -> Vec<(ServiceName, ProcessNeed)> {
    let host_of = |node: &NodeId| Some(&state.nodes.get(node)?.facts.endpoints.first()?.host);
    // A node that looked only while it is a standby would be chosen again as soon as it was replaced.
    let mut copied = Vec::from_iter(state.standbys.iter());
    copied.sort_by_key(|(_, standbys)| !standbys.nodes.contains(me));
    let running = state.data.keys().filter(|slot| state.claims_of(&slot.service).next().is_some());
    let slots = copied.into_iter().map(|(slot, _)| slot).chain(running);
    let mut seen = BTreeSet::new();
    let lacks = slots.filter(|slot| seen.insert(slot.service.clone())).filter_map(|slot| {
        let spec = &state.services.get(&slot.service)?.spec;
        // Where the service runs on this very host, it holds its ports itself.
        let mut hosts = state.claims_of(&spec.name).filter_map(|(_, claim)| host_of(&claim.node));
        if hosts.any(|host| is_loopback(host) || Some(host) == host_of(me)) {
            return None;
        }
        let version = spec.database.as_ref().and_then(|_| find_server_version(&spec.name));
        let need = match find_missing_software(spec, version) {
            Some(missing) => missing.need,
            // Between a front and its successor, the node holds their ports.
            None if spec.front.is_some() && state.running_rollout(&spec.name).is_some() => return None,
            None if state.standbys.contains_key(slot) => ProcessNeed::Port(find_taken_port(spec)?),
            None => return None,
        };
        Some((spec.name.clone(), need))
    });
    lacks.take(MAX_FINDINGS).collect()
}

fn find_taken_port(spec: &ServiceSpec) -> Option<u16> {
    if !matches!(spec.workload, Workload::Process(_)) {
        return None;
    }
    let mut ports = spec.list_host_ports(&[]).into_iter().map(|(_, port)| port.host);
    ports.find(|port| *port > 0 && fails_to_bind((Ipv4Addr::UNSPECIFIED, *port).into(), ErrorKind::AddrInUse))
}
