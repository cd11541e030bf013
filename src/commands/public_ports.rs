//! Finds the ports of the node and its services that answer on this host's public addresses, for `quorate doctor`. It
//! connects from the host itself, so it sees what would be open without a firewall, and then leaves out what the
//! node has closed.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures::StreamExt;
use quorate_host::own_address::{is_private, list_public_addresses};
use quorate_model::spec::{ServiceSpec, Workload};
use quorate_names::PortClosure;
use quorate_view::{ClusterView, NodeView};
use tokio::net::TcpStream;
use tokio::time::timeout;

const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
const MAX_CONNECTIONS: usize = 64;
const NODE_REMEDY: &str = "these ports require the cluster's credentials; to hide them too, admit only the other hosts in \
                           a firewall";
const TABLE_REMEDY: &str = "the node closes no ports here; for that, it needs root, the package nftables and \
                            service.names: true in its file";

pub(super) struct PublicPorts {
    pub(super) owner: String,
    pub(super) open: Vec<SocketAddr>,
    pub(super) remedy: &'static str,
}

fn choose_remedy(spec: &ServiceSpec) -> &'static str {
    match &spec.workload {
        Workload::Container(_) => {
            "if that is not intended, deploy it with listen: private (in a Compose file, under x-quorate); ufw does \
             not close the ports of Docker"
        }
        _ if spec.database.is_none() && !spec.binds_own_ports() => {
            "if that is not intended, close the port in a firewall"
        }
        _ if spec.has_private_ports() => {
            "its floating address or its parameters ask for that; close the port in a firewall"
        }
        _ => "if that is not intended, deploy it with listen: private",
    }
}

fn read_port(address: &str) -> Option<u16> {
    address.rsplit_once(':')?.1.parse().ok()
}

async fn list_open(addresses: &[IpAddr], ports: BTreeSet<u16>) -> Vec<SocketAddr> {
    let all = addresses.iter().flat_map(|ip| ports.iter().map(|port| SocketAddr::new(*ip, *port)));
    let attempts = futures::stream::iter(all).map(|address| async move {
        timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await.ok()?.ok().map(|_| address)
    });
    attempts.buffered(MAX_CONNECTIONS).filter_map(std::future::ready).collect().await
}

/// Returns `None` for a host without a public side, and for a trial on loopback.
pub(super) async fn find_public_ports(
    view: &ClusterView,
    node: &NodeView,
    closure: Option<PortClosure>,
) -> Option<Vec<PublicPorts>> {
    let endpoint = node.segments.first()?;
    let own = tokio::net::lookup_host(endpoint.address()).await.ok()?.next()?.ip();
    let addresses = list_public_addresses(own);
    if own.is_loopback() || addresses.is_empty() {
        return None;
    }
    let ports = node.endpoints.values().filter_map(|address| read_port(address)).chain([endpoint.port]);
    let open = list_open(&addresses, ports.collect()).await;
    let mut found = vec![PublicPorts { owner: "the node".to_owned(), open, remedy: NODE_REMEDY }];
    let closure = closure.filter(|closure| closure.failure.is_none());
    for service in view.services.values().filter(|service| service.nodes.contains(&node.name)) {
        let fixed = service.spec.list_host_ports(&[]).into_iter().map(|(_, port)| port.host);
        let main = service.endpoints.iter().filter_map(|address| read_port(address));
        let mut open = list_open(&addresses, fixed.chain(main).filter(|port| *port != 0).collect()).await;
        open.retain(|address| closure.as_ref().is_none_or(|closure| !closure.closes_tcp(*address)));
        let is_bound_privately = is_private(own)
            && (service.spec.database.is_some() || matches!(service.spec.workload, Workload::Container(_)));
        found.push(PublicPorts {
            owner: service.name.to_string(),
            open,
            remedy: if closure.is_some() || is_bound_privately {
                choose_remedy(&service.spec)
            } else {
                TABLE_REMEDY
            },
        });
    }
    found.retain(|ports| !ports.open.is_empty());
    Some(found)
}
