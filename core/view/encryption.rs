//! Which nodes are reached over a network and do not encrypt. Whoever can listen in there reads the cluster's secret.

use core::net::IpAddr;

use super::model::{ClusterView, NodeView};
use crate::ids::NodeId;
use crate::level::FeatureLevel;

/// Does what is sent to a host, by its name or address, leave the host that sends it?
pub fn is_beyond_loopback(host: &str) -> bool {
    let inner = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(host);
    match inner.parse::<IpAddr>() {
        Ok(address) => !address.to_canonical().is_loopback(),
        // Any other name may lead anywhere.
        Err(_) => !inner.eq_ignore_ascii_case("localhost"),
    }
}

/// The nodes whose traffic others can read, by where they say they are reached.
pub fn unencrypted_nodes(view: &ClusterView) -> Vec<&NodeId> {
    let nodes = view.nodes.values();
    nodes.filter(|node| !encrypts(node) && is_reached_by_network(node)).map(|node| &node.name).collect()
}

/// Does the node's release encrypt what it sends to others?
pub fn encrypts(node: &NodeView) -> bool {
    FeatureLevel::of_release(&node.release).has_tls()
}

fn is_reached_by_network(node: &NodeView) -> bool {
    let ports = node.endpoints.values().filter_map(|address| address.rsplit_once(':')).map(|(host, _)| host);
    node.segments.iter().map(|endpoint| endpoint.host.as_str()).chain(ports).any(is_beyond_loopback)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_loopback_stays_on_its_host() {
        for host in ["127.0.0.1", "127.8.9.10", "::1", "[::1]", "::ffff:127.0.0.1", "localhost", "LocalHost"]
        {
            assert!(!is_beyond_loopback(host), "{host}");
        }
        for host in [
            "0.0.0.0",
            "::",
            "[::]",
            "10.0.0.1",
            "128.0.0.1",
            "fe80::1%eth0",
            "fd00::1",
            "n1",
            "localhost.example",
            "",
        ] {
            assert!(is_beyond_loopback(host), "{host}");
        }
    }
}
