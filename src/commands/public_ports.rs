//! Finds the ports of the node and its services that answer on this host's public addresses, for `quorate doctor`. It
//! connects from the host itself, so it sees what would be open without a firewall.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures::StreamExt;
use quorate_host::own_address::{is_private, list_public_addresses};
use quorate_model::spec::{ServiceSpec, Workload};
use quorate_view::{ClusterView, NodeView};
use tokio::net::TcpStream;
use tokio::time::timeout;

const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
const MAX_CONNECTIONS: usize = 64;
const MOVE_REMEDY: &str = "admit only the other hosts in a firewall, or move the node to a private network or \
                           WireGuard: quorate join --interface NAME";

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
        _ if spec.database.is_none() => {
            "if that is not intended, let the program listen on $QUORATE_HOST, or close the port in a firewall"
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
pub(super) async fn find_public_ports(view: &ClusterView, node: &NodeView) -> Option<Vec<PublicPorts>> {
    let endpoint = node.segments.first()?;
    let own = tokio::net::lookup_host(endpoint.address()).await.ok()?.next()?.ip();
    let addresses = list_public_addresses(own);
    if own.is_loopback() || addresses.is_empty() {
        return None;
    }
    let ports = node.endpoints.values().filter_map(|address| read_port(address)).chain([endpoint.port]);
    let open = list_open(&addresses, ports.collect()).await;
    let mut found = vec![PublicPorts { owner: "the node".to_owned(), open, remedy: MOVE_REMEDY }];
    for service in view.services.values().filter(|service| service.nodes.contains(&node.name)) {
        let fixed = service.spec.list_host_ports(&[]).into_iter().map(|(_, port)| port.host);
        let main = service.endpoints.iter().filter_map(|address| read_port(address));
        found.push(PublicPorts {
            owner: service.name.to_string(),
            open: list_open(&addresses, fixed.chain(main).filter(|port| *port != 0).collect()).await,
            remedy: if is_private(own) { choose_remedy(&service.spec) } else { MOVE_REMEDY },
        });
    }
    found.retain(|ports| !ports.open.is_empty());
    Some(found)
}
