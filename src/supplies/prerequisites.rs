//! Looks whether this host meets a container's prerequisites. It changes nothing on the host.

use std::io::{ErrorKind, Result as IoResult};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::path::PathBuf;
use std::time::Duration;

use quorate_host::ports::ImageStore;
use quorate_model::spec::Transport;
use quorate_state::Prerequisite;
use tokio::net::TcpSocket;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

/// A container that starts or stops holds its port for a moment in which its engine does not list that port.
const SECOND_LOOK_PAUSE: Duration = Duration::from_secs(1);

/// Fails if the node cannot tell.
pub(crate) async fn is_met(engine: &dyn ImageStore, prerequisite: &Prerequisite) -> Result<bool, String> {
    match prerequisite {
        // A start refuses a path that the node may not look at, but it leaves devices to the engine.
        Prerequisite::Path(path) => Ok(look_for_path(path).await?.unwrap_or(false)),
        Prerequisite::Device(path) => Ok(look_for_path(path).await?.unwrap_or(true)),
        Prerequisite::Volume(name) => engine.has_volume(name).await,
        Prerequisite::Network(name) => engine.has_network(name).await,
        Prerequisite::Address(ip) => {
            Ok(!fails_to_bind(SocketAddr::new(*ip, 0), Transport::Tcp, ErrorKind::AddrNotAvailable))
        }
        Prerequisite::Port { address, number, transport } => {
            let address = SocketAddr::new(address.unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED)), *number);
            if !is_held_by_stranger(engine, address, *transport).await? {
                return Ok(true);
            }
            sleep(SECOND_LOOK_PAUSE).await;
            Ok(!is_held_by_stranger(engine, address, *transport).await?)
        }
        Prerequisite::Processors(limit) => {
            let count = engine.count_processors().await?;
            Ok(count.is_none_or(|count| count.saturating_mul(1_000) >= limit.0))
        }
    }
}

/// A path on a network file system may take long to answer.
async fn look_for_path(path: &str) -> Result<IoResult<bool>, String> {
    let path = PathBuf::from(path);
    spawn_blocking(move || path.try_exists()).await.map_err(|error| error.to_string())
}

/// An instance is no stranger: the planner knows when it leaves, and it may be the very container that is to come, if
/// two nodes share a host.
async fn is_held_by_stranger(
    engine: &dyn ImageStore,
    address: SocketAddr,
    transport: Transport,
) -> Result<bool, String> {
    Ok(fails_to_bind(address, transport, ErrorKind::AddrInUse)
        && !engine.is_published_by_instance(address.port(), transport).await?)
}

/// The TCP socket never listens, so it takes no connection, and a server that starts at this moment can still bind.
fn fails_to_bind(address: SocketAddr, transport: Transport, kind: ErrorKind) -> bool {
    let bind = || match transport {
        Transport::Tcp => {
            let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
            socket.set_reuseaddr(true)?;
            socket.bind(address)
        }
        Transport::Udp => UdpSocket::bind(address).map(drop),
    };
    bind().is_err_and(|error| error.kind() == kind)
}
