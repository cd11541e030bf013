//! The network addresses of instances.

use quorate_model::ids::NodeId;
use quorate_model::spec::ServiceSpec;

use super::State;

/// Formats `HOST:PORT` as in a URL. Port 0 is omitted.
pub fn format_address(host: &str, port: u16) -> String {
    match port {
        0 => host.to_owned(),
        _ if host.contains(':') => format!("[{host}]:{port}"),
        _ => format!("{host}:{port}"),
    }
}

/// The host and port at which an instance on this node accepts connections.
pub fn find_address(state: &State, spec: &ServiceSpec, node: &NodeId) -> (String, u16) {
    let published = spec
        .workload
        .host_ports()
        .into_iter()
        .next()
        .and_then(|port| port.address)
        .filter(|it| !["0.0.0.0", "::"].contains(&it.as_str()));
    let host = published.or_else(|| Some(state.nodes.get(node)?.facts.endpoints.first()?.host.clone()));
    (host.unwrap_or_default(), spec.find_offered_port().unwrap_or_default())
}
