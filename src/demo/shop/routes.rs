//! Chooses the node at which the visitors arrive, and finds the instances that this node can reach.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use quorate_host::beneath::OpenFolder;
use quorate_host::bounded_read::read_at_most;
use quorate_host::layout::DataLayout;
use quorate_model::ids::SlotId;
use quorate_proto::{Listing, ServiceEndpoint};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::VisitedCluster;
use crate::demo_dir::node_dir;
use crate::node_configs::{NodePlan, SEGMENTS};
use crate::relay::{DirectedLink, InjectedFault};
use crate::sample_workload::ADDRESS_FILE;

/// Shorter than the `stop.linger` of `web`, so that no request goes to an instance that a release stops.
const REFRESH_INTERVAL: Duration = Duration::from_millis(500);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
const MAX_ADDRESS_BYTES: u64 = 64;

pub(super) struct VisitorRoutes {
    /// The node at which the visitors arrive, and which reports their requests.
    pub entrance: String,
    listings: Vec<Listing>,
}

impl VisitorRoutes {
    pub(super) fn list_addresses(&self, cluster: &VisitedCluster, service: &str) -> Vec<SocketAddr> {
        let faults = cluster.list_faults();
        let own = self.listings.iter().filter(|listing| listing.service == service);
        own.flat_map(|listing| &listing.endpoints)
            .filter(|endpoint| are_connected(&faults, &self.entrance, &endpoint.node))
            .filter_map(|endpoint| read_address(&cluster.dir, endpoint))
            .collect()
    }
}

/// The visitors stay with one node until it fails or loses its quorum, and then try the next one.
pub(super) async fn follow_catalogue(
    cluster: Arc<VisitedCluster>,
    routes: watch::Sender<Option<VisitorRoutes>>,
) {
    for node in cluster.nodes.iter().cycle() {
        let Err(error) = follow_node(&cluster, node, &routes).await;
        tracing::debug!(%error, "the visitors try the next node");
        sleep(REFRESH_INTERVAL).await;
    }
}

async fn follow_node(
    cluster: &VisitedCluster,
    node: &NodePlan,
    routes: &watch::Sender<Option<VisitorRoutes>>,
) -> anyhow::Result<Infallible> {
    let mut client = timeout(CONNECT_TIMEOUT, cluster.connect(node)).await??;
    loop {
        let catalogue = client.read_catalogue().await?;
        routes.send_replace(Some(VisitorRoutes { entrance: node.name.clone(), listings: catalogue.items }));
        anyhow::ensure!(!catalogue.stale, "the catalogue of {} is stale", node.name);
        sleep(REFRESH_INTERVAL).await;
    }
}

/// True if some segment works in both directions. Requests do not pass through the relay, so its cuts apply here.
fn are_connected(faults: &[(DirectedLink, InjectedFault)], one: &str, other: &str) -> bool {
    let is_between = |link: &DirectedLink| {
        (link.from == one && link.to == other) || (link.from == other && link.to == one)
    };
    let is_cut = |segment: &str| {
        faults.iter().any(|(link, fault)| fault.cut && link.segment == segment && is_between(link))
    };
    !SEGMENTS.into_iter().all(is_cut)
}

/// All nodes share one host, so an instance lets the kernel choose its port, which the catalogue does not know.
fn read_address(dir: &Path, endpoint: &ServiceEndpoint) -> Option<SocketAddr> {
    let slot: SlotId = endpoint.id.parse().ok()?;
    let folder = DataLayout::new(node_dir(dir, &endpoint.node)).instance_dir(&slot);
    let file = OpenFolder::open(&folder).ok()?.open_file(ADDRESS_FILE).ok()?;
    let bytes = read_at_most(file, MAX_ADDRESS_BYTES).ok()?;
    let address: SocketAddr = str::from_utf8(&bytes).ok()?.parse().ok()?;
    address.ip().is_loopback().then_some(address)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_nodes_are_connected_until_every_segment_is_cut_in_some_direction() {
        let cut = |from: &str, to: &str, segment: &str| {
            let link = DirectedLink { from: from.to_owned(), to: to.to_owned(), segment: segment.to_owned() };
            (link, InjectedFault { cut: true, ..InjectedFault::default() })
        };
        let faults = [cut("n1", "n2", "a"), cut("n2", "n1", "b"), cut("n1", "n3", "a")];
        assert_eq!(["n1", "n2", "n3"].map(|node| are_connected(&faults, "n1", node)), [true, false, true]);
    }
}
