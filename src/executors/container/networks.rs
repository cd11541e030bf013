//! The network of a group: a bridge network in this node's engine, on which the engine resolves the services' names.
//!
//! The network does not span nodes, because no traffic may depend on a node's process. A service asks for it by a key,
//! because joining it by default would change the containers that groups already have.

use bollard::models::{EndpointSettings, NetworkCreateRequest, NetworkingConfig};
use quorate_host::layout::run_name_prefix;
use quorate_model::spec::{SealedNetwork, ServiceSpec};
use serde::de::IgnoredAny;

use crate::container::engine_access::ReachableEngine;
use crate::container::errors::describe_error;
use crate::container::labels::OWNER_LABEL;
use crate::container::raw_api::{RawApiError, escape_query, get_json};
use crate::container::sealed_network::{name_sealed_prefix, seal_request};

/// The engine's name for the network of the service's group, if the service joins it.
pub(super) fn name_group_network(owner: &str, spec: &ServiceSpec) -> Option<String> {
    let prefix = if spec.is_of_clone() { name_sealed_prefix(owner) } else { run_name_prefix(owner) };
    spec.container_options().joins_group.then(|| match spec.network_group() {
        Some(group) => format!("{prefix}{group}"),
        // A rollback, or a cell, can leave a service without a group. No group's name begins with a dot.
        None => format!("{prefix}.{}", spec.name),
    })
}

/// An engine names a container's host by its id, which changes with every run. Programs such as RabbitMQ file their data
/// under that name, so a container of a stack gets a lasting one. It is the same in a staging copy, and differs from the
/// service's name, which has to lead to all replicas.
pub(super) fn choose_host_name(spec: &ServiceSpec, ordinal: u32) -> Option<String> {
    let options = spec.container_options();
    options.hostname.clone().or_else(|| {
        let owner = spec.stack_owner().filter(|_| options.joins_group)?;
        let service = spec.name.name_within(owner).replace(['.', '_'], "-");
        Some(format!("{service:.48}-instance{ordinal}"))
    })
}

/// The names that a container answers to on this network.
pub(super) fn build_aliases(network: &str, spec: &ServiceSpec, ordinal: u32) -> Option<NetworkingConfig> {
    let options = spec.container_options();
    let mut aliases = options.aliases.clone();
    aliases.extend(options.joins_group.then(|| spec.name.to_string()));
    if aliases.is_empty() {
        return None;
    }
    aliases.extend(choose_host_name(spec, ordinal));
    aliases.sort();
    aliases.dedup();
    let endpoint = EndpointSettings { aliases: Some(aliases), ..EndpointSettings::default() };
    Some(NetworkingConfig { endpoints_config: Some([(network.to_owned(), endpoint)].into()) })
}

pub(super) async fn ensure_network(
    engine: &ReachableEngine,
    owner: &str,
    name: String,
    seal: Option<&SealedNetwork>,
) -> Result<(), String> {
    // Docker before version 25 would create a second network of the same name, and then refuse that name as ambiguous.
    // So creations take turns, and each runs to its end even if its start is cancelled.
    static TURN: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
    let turn = TURN.lock().await;
    match get_json::<IgnoredAny>(&engine.socket, &format!("/networks/{}", escape_query(&name))).await {
        Ok(_) => return Ok(()),
        Err(RawApiError::Other(why)) => return Err(format!("spec.network: {why}")),
        Err(RawApiError::NotFound) => {}
    }
    let request = NetworkCreateRequest {
        name,
        driver: Some("bridge".to_owned()),
        labels: Some([(OWNER_LABEL.to_owned(), owner.to_owned())].into()),
        ..NetworkCreateRequest::default()
    };
    let request = match seal {
        Some(seal) => seal_request(engine, seal, request).await?,
        None => request,
    };
    let docker = engine.docker.clone();
    let creation = tokio::spawn(async move {
        let _held = turn;
        docker.create_network(request).await
    });
    match creation.await.map_err(|error| error.to_string())? {
        Ok(_) => Ok(()),
        Err(error) => Err(format!(
            "spec.network: the network of the group cannot be created: {}",
            describe_error(&error)
        )),
    }
}
