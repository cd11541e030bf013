//! Checks what a start needs besides its image: networks, host folders and host ports. This runs before anything is
//! created, so that an error can name the spec field and nothing has to be cleaned up.

use std::net::{TcpListener, UdpSocket};
use std::path::Path;

use quorate_model::spec::{ContainerOptions, ContainerWorkload, PortMapping, Transport};
use serde::de::IgnoredAny;

use crate::container::engine_access::{ReachableEngine, engine_name};
use crate::container::raw_api;
use crate::container::raw_api::{RawApiError, escape_query};

/// Networks that every engine has, and the modes that need none.
const BUILTIN_NETWORKS: [&str; 7] = ["default", "bridge", "host", "none", "private", "slirp4netns", "pasta"];

/// Checks everything but the image.
pub(super) async fn check_host_resources(
    reached: &ReachableEngine,
    spec: &ContainerWorkload,
) -> Result<(), String> {
    check_network(reached, spec).await?;
    for (at, mount) in spec.mounts.iter().enumerate() {
        if mount.source.starts_with('/') && !Path::new(&mount.source).exists() {
            let source = &mount.source;
            return Err(format!("spec.mounts[{at}].source: {source} is not on this node; make it first"));
        }
    }
    if spec.network.as_deref() != Some("host") {
        for (at, port) in spec.ports.iter().enumerate() {
            check_port_free(port).map_err(|why| format!("spec.ports[{at}]: {why}"))?;
        }
    }
    Ok(())
}

/// Refuses a start for which the engine would create an external volume, and so run the container without its data.
pub(super) async fn check_external_volumes(
    reached: &ReachableEngine,
    spec: &ContainerWorkload,
    options: &ContainerOptions,
) -> Result<(), String> {
    for (at, mount) in spec.mounts.iter().enumerate().filter(|(_, mount)| options.options_of(mount).external)
    {
        let name = &mount.source;
        if !has_volume(reached, name).await? {
            let engine = engine_name(reached.engine);
            return Err(format!(
                "spec.mounts[{at}].source: {engine} has no volume {name} on this node, and an external volume is never \
                 created; correct the name (see `{engine} volume ls`), or run the service on the node that has it"
            ));
        }
    }
    Ok(())
}

async fn check_network(reached: &ReachableEngine, spec: &ContainerWorkload) -> Result<(), String> {
    let Some(network) = spec.network.as_deref() else { return Ok(()) };
    if has_network(reached, network).await? {
        return Ok(());
    }
    let engine = engine_name(reached.engine);
    Err(format!(
        "spec.network: {engine} has no network {network}; make it on this node: {engine} network create {network}"
    ))
}

pub(super) async fn has_volume(reached: &ReachableEngine, name: &str) -> Result<bool, String> {
    has_object(reached, "volumes", name).await
}

pub(super) async fn has_network(reached: &ReachableEngine, name: &str) -> Result<bool, String> {
    Ok(BUILTIN_NETWORKS.contains(&name) || has_object(reached, "networks", name).await?)
}

async fn has_object(reached: &ReachableEngine, kind: &str, name: &str) -> Result<bool, String> {
    let path = format!("/{kind}/{}", escape_query(name));
    match raw_api::get_json::<IgnoredAny>(&reached.socket, &path).await {
        Ok(_) => Ok(true),
        Err(RawApiError::NotFound) => Ok(false),
        Err(RawApiError::Other(why)) => Err(why),
    }
}

fn check_port_free(port: &PortMapping) -> Result<(), String> {
    let address = port.address.as_deref().unwrap_or("0.0.0.0");
    let address = address.trim_start_matches('[').trim_end_matches(']');
    let tried = match port.transport {
        Transport::Tcp => TcpListener::bind((address, port.host)).map(drop),
        Transport::Udp => UdpSocket::bind((address, port.host)).map(drop),
    };
    // An engine that runs as root may publish a low port that the node may not bind. Any other reports its own error.
    if tried.as_ref().is_err_and(|error| error.kind() == std::io::ErrorKind::PermissionDenied) {
        return Ok(());
    }
    tried.map_err(|error| {
        let host = port.host;
        let transport = port.transport;
        match error.kind() {
            std::io::ErrorKind::AddrInUse => {
                format!(
                    "port {host}/{transport} of {address} is in use on this node; free it or choose another"
                )
            }
            std::io::ErrorKind::AddrNotAvailable => {
                format!("this node has no address {address}; name one of its own, or none for all")
            }
            _ => format!("port {host}/{transport} of {address}: {error}"),
        }
    })
}
