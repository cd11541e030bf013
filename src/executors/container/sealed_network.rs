//! What the engine does differently for a container of a clone. The node's seal knows the container only by its bridge, so
//! no such container starts anywhere else.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use bollard::models::{ContainerCreateBody, Ipam, IpamConfig, NetworkCreateRequest};
use quorate_host::clone_network::{NAME_SERVER, SUBNETS, choose_subnet};
use quorate_host::layout::run_name_prefix;
use quorate_model::names::AddressRange;
use quorate_model::spec::{ContainerEngine, ContainerWorkload, SealedNetwork, ServiceSpec};
use rustix::net::netdevice::name_to_index;
use rustix::net::{AddressFamily, SocketFlags, SocketType, socket_with};
use serde::Deserialize;

use crate::container::engine_access::ReachableEngine;
use crate::container::raw_api::{RawApiError, escape_query, get_json};

const BRIDGE_OPTION: &str = "com.docker.network.bridge.name";
const FIRST_TO_BE_KILLED: i64 = 1_000;
const LOWEST_CPU_SHARES: i64 = 2;

#[derive(Deserialize, Default)]
#[serde(rename_all = "PascalCase", default)]
struct InspectedNetwork {
    driver: String,
    options: Option<BTreeMap<String, String>>,
    #[serde(rename = "IPAM")]
    addresses: Option<Ipam>,
}

/// Begins the names of the networks of clones. Neither a group's name nor a service's begins with a dot.
pub(super) fn name_sealed_prefix(owner: &str) -> String {
    format!("{}..clone.", run_name_prefix(owner))
}

/// Refuses the start of a clone's container that would not be sealed.
pub(super) fn check_sealable(
    engine: &ReachableEngine,
    spec: &ServiceSpec,
    workload: &ContainerWorkload,
) -> Result<(), String> {
    let has_other_network =
        !spec.container_options().joins_group && workload.network.as_deref() != Some("none");
    let why = match spec.run.seal {
        _ if !spec.is_of_clone() => return Ok(()),
        _ if engine.engine == ContainerEngine::Podman => {
            "Podman's networks cannot be sealed; run the project with Docker"
        }
        _ if engine.rootless.is_some() => {
            "a rootless engine's networks cannot be sealed; use a Docker that runs as root"
        }
        _ if has_other_network => "this container is not on the clone's own network",
        None => "the node has not sealed its network",
        Some(_) => return Ok(()),
    };
    Err(format!("a clone runs only sealed, and {why}"))
}

fn parse_subnet(text: &str) -> Option<AddressRange> {
    let (first, length) = text.split_once('/')?;
    Some(AddressRange::new(first.parse().ok()?, length.parse().ok()?))
}

/// Reads a line of `/proc/net/route`.
fn parse_route(line: &str) -> Option<AddressRange> {
    let read = |column| u32::from_str_radix(line.split_whitespace().nth(column)?, 16).ok();
    Some(AddressRange::new(Ipv4Addr::from(read(1)?.to_ne_bytes()), read(7)?.count_ones() as u8))
}

/// Gives a new network the bridge for which the node has its rules, and a subnet that hides no other.
pub(super) async fn seal_request(
    engine: &ReachableEngine,
    seal: &SealedNetwork,
    request: NetworkCreateRequest,
) -> Result<NetworkCreateRequest, String> {
    let networks: Vec<InspectedNetwork> =
        get_json(&engine.socket, "/networks").await.map_err(RawApiError::into_message)?;
    let pools = networks.into_iter().filter_map(|network| network.addresses?.config).flatten();
    let mut taken = Vec::from_iter(pools.filter_map(|pool| parse_subnet(&pool.subnet?)));
    taken.extend(
        std::fs::read_to_string("/proc/net/route").unwrap_or_default().lines().filter_map(parse_route),
    );
    let subnet = choose_subnet(&seal.bridge, &taken).ok_or_else(|| {
        format!("a clone needs a subnet of {SUBNETS}, and this host's networks cover all of that")
    })?;
    let pool = IpamConfig { subnet: Some(subnet.to_string()), ..IpamConfig::default() };
    Ok(NetworkCreateRequest {
        enable_ipv6: Some(false),
        ipam: Some(Ipam { driver: Some("default".to_owned()), config: Some(vec![pool]), options: None }),
        options: Some([(BRIDGE_OPTION.to_owned(), seal.bridge.clone())].into()),
        ..request
    })
}

/// Somebody else may have made a network of this name, and the engine may live in another network namespace than the seal.
pub(super) async fn check_bridge(
    engine: &ReachableEngine,
    name: &str,
    SealedNetwork { bridge }: &SealedNetwork,
) -> Result<(), String> {
    let path = format!("/networks/{}", escape_query(name));
    let found: InspectedNetwork = get_json(&engine.socket, &path).await.map_err(RawApiError::into_message)?;
    if found.driver != "bridge" || found.options.unwrap_or_default().get(BRIDGE_OPTION) != Some(bridge) {
        return Err(format!(
            "a clone runs only sealed, and its network is not on the bridge {bridge}; run `docker network rm {name}`"
        ));
    }
    let socket = socket_with(AddressFamily::INET, SocketType::DGRAM, SocketFlags::CLOEXEC, None);
    socket.and_then(|socket| name_to_index(socket, bridge)).map(drop).map_err(|error| {
        format!(
            "a clone runs only sealed, and the node does not see its bridge {bridge}: {error}; run the node in the same \
             network namespace as Docker"
        )
    })
}

/// Makes the container the first to yield, and lets no lookup of it leave the seal.
pub(super) fn confine_container(mut body: ContainerCreateBody) -> ContainerCreateBody {
    let config = body.host_config.get_or_insert_default();
    // Docker asks the host's own name servers from outside the container, but one that is named here from inside.
    config.dns = Some(vec![NAME_SERVER.to_string()]);
    // With the host's search domains, each refused name would be counted under several.
    config.dns_search = Some(vec![".".to_owned()]);
    config.oom_score_adj = Some(FIRST_TO_BE_KILLED);
    config.cpu_shares = Some(LOWEST_CPU_SHARES);
    body
}
