//! Gives a new container the names of services, and finds what the node needs to keep them working in a running one.

use std::collections::BTreeMap;
use std::path::PathBuf;

use bollard::models::ContainerCreateBody;
use quorate_host::ports::{ContainerNetwork, RunId};
use quorate_model::names::HostNames;
use serde::Deserialize;

use crate::container::engine_access::ReachableEngine;
use crate::container::inspect::InspectedState;
use crate::container::raw_api::{RawApiError, escape_query, get_json};

#[derive(Deserialize, Default)]
#[serde(rename_all = "PascalCase", default)]
struct ConnectedContainer {
    id: String,
    state: InspectedState,
    hosts_path: PathBuf,
    network_settings: JoinedNetworks,
}

#[derive(Deserialize, Default)]
#[serde(rename_all = "PascalCase", default)]
struct JoinedNetworks {
    networks: Option<BTreeMap<String, JoinedNetwork>>,
}

#[derive(Deserialize)]
struct JoinedNetwork {
    #[serde(rename = "IPAddress", default)]
    address: String,
}

pub(super) fn add_host_names(mut body: ContainerCreateBody, names: &HostNames) -> ContainerCreateBody {
    // Engines refuse names for a container that shares the network of another.
    if let Some(config) = &mut body.host_config
        && !names.is_empty()
        && !config.network_mode.as_deref().is_some_and(|mode| mode.starts_with("container:"))
    {
        config
            .extra_hosts
            .get_or_insert_default()
            .extend(names.iter().map(|(name, address)| format!("{name}:{address}")));
    }
    body
}

pub(super) async fn inspect_network(
    engine: &ReachableEngine,
    owner: &str,
    run: &RunId,
) -> Result<Option<ContainerNetwork>, String> {
    // Root must not write to a path, or enter a process, that another account's engine names.
    if engine.rootless.is_some() {
        return Ok(None);
    }
    let path = format!("/containers/{}/json", escape_query(&quorate_host::layout::run_name(owner, run)));
    let found: ConnectedContainer =
        get_json(&engine.socket, &path).await.map_err(RawApiError::into_message)?;
    let mut networks = found.network_settings.networks.unwrap_or_default().into_values();
    // If a service mounts a file at /etc/hosts, Docker names that file in place of its own.
    let is_of_engine = found.hosts_path.iter().any(|part| part == found.id.as_str());
    Ok(Some(ContainerNetwork {
        pid: found.state.pid,
        address: networks.find_map(|network| network.address.parse().ok()),
        hosts_file: is_of_engine.then_some(found.hosts_path),
    }))
}
