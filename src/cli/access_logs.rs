//! Finds the access logs that `quorate logs --access` merges: one for each routed service on each instance of a front.

use quorate_model::named::Names;
use quorate_model::routes::list_routes;
use quorate_model::spec::ServiceSpec;
use quorate_proto::error::ApiError;
use quorate_proto::{LogsResponse, ViewSelection, ViewTable};

use crate::client::ApiClient;
use crate::fetch::{fetch_local_table, fetch_selection};

/// Returns each instance of a front with the name of a service. `only_node` leaves out the fronts of other nodes.
pub(super) async fn find_access_logs(
    client: &mut ApiClient,
    names: &[String],
    only_node: Option<&str>,
) -> Result<Vec<(String, String)>, ApiError> {
    let view = fetch_local_table(client, ViewTable::Services).await?.view;
    let mut services = Vec::new();
    for name in names {
        let project = view.resolve_project(name);
        let is_named =
            |spec: &&ServiceSpec| spec.name.as_str() == name || (project.is_some() && spec.group == project);
        let named = Vec::from_iter(view.services.values().map(|service| &*service.spec).filter(is_named));
        if named.is_empty() {
            let remedy =
                "with --access, name a service or a project, and no instance; see `quorate services`";
            return Err(ApiError::not_found(format!("no service {name:.70?}"), remedy));
        }
        services.extend(named.into_iter().filter(|spec| !list_routes(&spec.labels).is_empty()));
    }
    if services.is_empty() {
        let message = format!("{} has no label host, so no front logs its requests", names.join(" or "));
        return Err(ApiError::not_found(message, "name the service that visitors reach"));
    }
    services.sort_by_key(|spec| &spec.name);
    services.dedup_by_key(|spec| &spec.name);
    let fronts = view.services.values().filter(|service| service.spec.serves_visitors());
    let fronts = Vec::from_iter(fronts.map(|front| front.name.as_str()));
    if fronts.is_empty() {
        let remedy = "deploy the front that `quorate recipe caddy` prints";
        return Err(ApiError::not_found("no HTTPS front is deployed that keeps access logs", remedy));
    }
    let of_fronts = fetch_selection(client, true, ViewSelection::of_services(&fronts)).await?.view;
    let mut slots = Vec::new();
    for front in fronts {
        let mut own = crate::logs::slots_of(&of_fronts, front);
        // A single front has also left logs on the nodes where it ran before.
        if let Some(node) = only_node.filter(|_| own.len() > 1) {
            let mut instances = of_fronts.instances.values().filter(|instance| own.contains(&instance.slot));
            let there =
                instances.find(|instance| instance.node.as_ref().is_some_and(|its| its.as_str() == node));
            own = Vec::from_iter(there.map(|instance| instance.slot.clone()));
        }
        slots.extend(own);
    }
    if slots.is_empty() {
        let message = format!("no front runs on {:.70}", only_node.unwrap_or_default());
        return Err(ApiError::not_found(message, "see `quorate instances`"));
    }
    let pairs =
        slots.iter().flat_map(|slot| services.iter().map(|spec| (slot.clone(), spec.name.to_string())));
    Ok(pairs.collect())
}

/// A node of release 0.13 would answer with the front's own output.
pub(super) fn check_answer(part: &LogsResponse, access_of: &str) -> Result<(), ApiError> {
    if part.access_of == access_of {
        return Ok(());
    }
    Err(ApiError::usage(
        "the node that you asked runs an older release, which has no access logs",
        "upgrade it",
    ))
}
