//! Finds nodes that use a network without encryption. Anyone who can intercept their traffic can read the cluster's
//! secret.

use quorate_model::ids::NodeId;
use quorate_model::level::FeatureLevel;
use quorate_model::reach::is_beyond_loopback;

use crate::model::cluster::{ClusterView, NodeView};

/// Returns the nodes that do not encrypt and that advertise an address other than loopback.
pub fn unencrypted_nodes(view: &ClusterView) -> Vec<&NodeId> {
    let nodes = view.nodes.values();
    nodes.filter(|node| !encrypts(node) && is_reached_by_network(node)).map(|node| &node.name).collect()
}

/// True if the node's release encrypts its traffic to other nodes.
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
