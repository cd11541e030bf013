//! Gives a new container the names of services, and finds what the node needs to keep them working in a running one.

use std::collections::BTreeMap;
use std::path::PathBuf;

use bollard::models::ContainerCreateBody;
use quorate_host::ports::{ContainerNetwork, RunId};
use quorate_model::names::{HostNames, NAME_SUFFIX};
use serde::Deserialize;

use crate::container::engine_access::ReachableEngine;
use crate::container::inspect::InspectedState;
use crate::container::raw_api::{RawApiError, escape_query, get_json};
use crate::container::sealed_network::name_sealed_prefix;

/// Lists the names of services that the container's own `extra_hosts` set.
const OVERRIDES_LABEL: &str = "quorate.overridden-names";

#[derive(Deserialize, Default)]
#[serde(rename_all = "PascalCase", default)]
struct ConnectedConfig {
    labels: Option<BTreeMap<String, String>>,
}

#[derive(Deserialize, Default)]
#[serde(rename_all = "PascalCase", default)]
struct ConnectedContainer {
    id: String,
    state: InspectedState,
    config: ConnectedConfig,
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

pub(super) fn add_host_names(
    mut body: ContainerCreateBody,
    names: &HostNames,
    is_rootless: bool,
) -> ContainerCreateBody {
    let Some(config) = &mut body.host_config else { return body };
    let entries = config.extra_hosts.clone().unwrap_or_default();
    let declared = entries.iter().filter_map(|entry| entry.split(':').next());
    let overridden = Vec::from_iter(declared.filter(|name| name.ends_with(NAME_SUFFIX)));
    let needs_names = match config.network_mode.as_deref().unwrap_or_default() {
        "none" => false,
        // The container gets a copy of the host's file, which has the names. Given a single extra entry, Docker would
        // drop that copy. A rootless engine may see the file only as it was when the engine started.
        "host" => is_rootless || !entries.is_empty(),
        // Engines refuse names for a container that shares the network of another.
        mode => !mode.starts_with("container:"),
    };
    if needs_names {
        for (name, address) in names.iter().filter(|(name, _)| !overridden.contains(&name.as_str())) {
            config.extra_hosts.get_or_insert_default().push(format!("{name}:{address}"));
        }
    }
    if !overridden.is_empty() {
        body.labels.get_or_insert_default().insert(OVERRIDES_LABEL.to_owned(), overridden.join(" "));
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
    let networks = found.network_settings.networks.unwrap_or_default();
    let overridden = found.config.labels.unwrap_or_default().remove(OVERRIDES_LABEL).unwrap_or_default();
    // If a service mounts a file at /etc/hosts, Docker names that file in place of its own.
    let is_of_engine = found.hosts_path.iter().any(|part| part == found.id.as_str());
    // The names of the cluster would hide those under which the containers of a clone find one another.
    let takes_names =
        |network: &String| network != "none" && !network.starts_with(&name_sealed_prefix(owner));
    Ok(Some(ContainerNetwork {
        pid: found.state.pid,
        address: networks.values().find_map(|network| network.address.parse().ok()),
        hosts_file: (is_of_engine && networks.keys().all(takes_names)).then_some(found.hosts_path),
        overridden_names: overridden.split_whitespace().map(str::to_owned).collect(),
    }))
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use bollard::models::HostConfig;

    use super::*;

    fn list_entries(mode: &str, own: Option<&str>) -> Vec<String> {
        let names = HostNames::from([("db.quorate.internal".to_owned(), Ipv4Addr::new(10, 9, 0, 1))]);
        let config = HostConfig {
            network_mode: Some(mode.to_owned()),
            extra_hosts: own.map(|entry| vec![entry.to_owned()]),
            ..HostConfig::default()
        };
        let body = ContainerCreateBody { host_config: Some(config), ..ContainerCreateBody::default() };
        add_host_names(body, &names, false).host_config.unwrap().extra_hosts.unwrap_or_default()
    }

    #[test]
    fn names_displace_nothing_in_a_containers_hosts_file() {
        let name = "db.quorate.internal:10.9.0.1";
        assert_eq!(list_entries("bridge", None), [name]);
        for mode in ["host", "none", "container:other"] {
            assert!(list_entries(mode, None).is_empty(), "{mode}");
        }
        assert_eq!(list_entries("host", Some("up:host-gateway")), ["up:host-gateway", name]);
        let own = "db.quorate.internal:10.0.0.5";
        assert_eq!(list_entries("bridge", Some(own)), [own]);
    }
}
