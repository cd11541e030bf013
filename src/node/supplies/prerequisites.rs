//! Looks whether this host meets a container's prerequisites. It changes nothing on the host.

use std::collections::BTreeMap;
use std::io::{ErrorKind, Result as IoResult};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;
use std::sync::Mutex;
use std::time::Duration;

use quorate_host::lock::lock;
use quorate_host::ports::ImageStore;
use quorate_host::system::parse_proc_address;
use quorate_model::spec::Transport;
use quorate_state::Prerequisite;
use tokio::net::TcpSocket;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// A container that starts or stops holds its port for a moment in which its engine does not list that port.
const SECOND_LOOK_PAUSE: Duration = Duration::from_secs(1);
const PATH_TIMEOUT: Duration = Duration::from_secs(5);

/// The paths whose file system has yet to answer.
static OPEN_LOOKS: Mutex<BTreeMap<String, watch::Receiver<PathAnswer>>> = Mutex::new(BTreeMap::new());

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PathAnswer {
    Exists,
    Missing,
    Error,
    Silence,
}

/// Fails if the node cannot tell.
pub(super) async fn is_met(engine: &dyn ImageStore, prerequisite: &Prerequisite) -> Result<bool, String> {
    match prerequisite {
        // A start refuses a path that the node may not look at, but it leaves devices to the engine.
        Prerequisite::Path(path) => Ok(look_for_path(path, Path::try_exists).await? == PathAnswer::Exists),
        Prerequisite::Device(path) => {
            Ok(matches!(look_for_path(path, Path::try_exists).await?, PathAnswer::Exists | PathAnswer::Error))
        }
        Prerequisite::Volume(name) => engine.has_volume(name).await,
        Prerequisite::Network(name) => engine.has_network(name).await,
        Prerequisite::Address(ip) => Ok(!fails_to_bind(SocketAddr::new(*ip, 0), ErrorKind::AddrNotAvailable)),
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

async fn look_for_path(
    path: &str,
    exists: impl FnOnce(&Path) -> IoResult<bool> + Send + 'static,
) -> Result<PathAnswer, String> {
    let mut answer = join_look(path, exists).map_err(|error| error.to_string())?;
    let has_answered = matches!(timeout(PATH_TIMEOUT, answer.changed()).await, Ok(Ok(())));
    Ok(if has_answered { *answer.borrow() } else { PathAnswer::Silence })
}

/// A dead network file system never answers, and the call cannot be cancelled. So a path gets one thread at a time, and
/// not one of the few that the node needs for its own files.
fn join_look(
    path: &str,
    exists: impl FnOnce(&Path) -> IoResult<bool> + Send + 'static,
) -> IoResult<watch::Receiver<PathAnswer>> {
    let mut open = lock(&OPEN_LOOKS);
    if let Some(answer) = open.get(path) {
        return Ok(answer.clone());
    }
    let (sender, answer) = watch::channel(PathAnswer::Silence);
    let owned = path.to_owned();
    std::thread::Builder::new().name("path-look".to_owned()).spawn(move || {
        let found = match exists(Path::new(&owned)) {
            Ok(true) => PathAnswer::Exists,
            Ok(false) => PathAnswer::Missing,
            Err(_) => PathAnswer::Error,
        };
        lock(&OPEN_LOOKS).remove(&owned);
        sender.send_replace(found);
    })?;
    open.insert(path.to_owned(), answer.clone());
    Ok(answer)
}

/// An instance is no stranger: the planner knows when it leaves, and it may be the very container that is to come, if
/// two nodes share a host.
async fn is_held_by_stranger(
    engine: &dyn ImageStore,
    address: SocketAddr,
    transport: Transport,
) -> Result<bool, String> {
    let is_held = match transport {
        Transport::Tcp => fails_to_bind(address, ErrorKind::AddrInUse),
        Transport::Udp => is_udp_port_held(address).await.map_err(|error| error.to_string())?,
    };
    Ok(is_held && !engine.is_published_by_instance(address.port(), transport).await?)
}

/// The socket never listens, so it takes no connection. A server that starts at this moment can still bind if it sets
/// `SO_REUSEADDR`, as servers usually do.
pub(super) fn fails_to_bind(address: SocketAddr, kind: ErrorKind) -> bool {
    let bind = || {
        let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        socket.set_reuseaddr(true)?;
        socket.bind(address)
    };
    bind().is_err_and(|error| error.kind() == kind)
}

/// Reads the kernel's tables, because a bound UDP socket would take the port from a container that starts at this moment.
pub(crate) async fn is_udp_port_held(wanted: SocketAddr) -> IoResult<bool> {
    for file in ["/proc/net/udp", "/proc/net/udp6"] {
        let table = match tokio::fs::read_to_string(file).await {
            Ok(table) => table,
            // A kernel without IPv6 has no such file.
            Err(error) if error.kind() == ErrorKind::NotFound && file.ends_with('6') => continue,
            Err(error) => return Err(error),
        };
        let mut held = table
            .lines()
            .skip(1)
            .filter_map(|line| parse_proc_address(line.split_ascii_whitespace().nth(1)?));
        if held.any(|(ip, port)| port == wanted.port() && does_overlap(ip, wanted.ip())) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The tables do not say whether a socket on `::` also takes IPv4. By default it does.
fn does_overlap(held: IpAddr, wanted: IpAddr) -> bool {
    let has_wildcard = held.is_unspecified() || wanted.is_unspecified();
    held == wanted || held == Ipv6Addr::UNSPECIFIED || (has_wildcard && held.is_ipv4() == wanted.is_ipv4())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_udp_port_is_held_only_at_the_addresses_that_overlap() {
        let socket = std::net::UdpSocket::bind("127.0.0.77:0").unwrap();
        let port = socket.local_addr().unwrap().port();
        let is_held = |ip: [u8; 4]| is_udp_port_held(SocketAddr::from((ip, port)));
        assert!(is_held([127, 0, 0, 77]).await.unwrap() && is_held([0, 0, 0, 0]).await.unwrap());
        assert!(!is_held([127, 0, 0, 78]).await.unwrap());
        drop(socket);
        assert!(!is_held([127, 0, 0, 77]).await.unwrap());
    }

    #[tokio::test]
    async fn a_path_that_does_not_answer_is_given_up_and_holds_only_one_thread() {
        let (revive, revived) = std::sync::mpsc::channel::<()>();
        let hang = move |_: &Path| Ok(revived.recv().is_ok());
        assert_eq!(look_for_path("/dead", hang).await, Ok(PathAnswer::Silence));
        assert_eq!(look_for_path("/other", |_| Ok(true)).await, Ok(PathAnswer::Exists));

        let mut joined = join_look("/dead", |_| Ok(false)).unwrap();
        revive.send(()).unwrap();
        joined.changed().await.unwrap();
        assert_eq!(*joined.borrow(), PathAnswer::Exists);
        assert_eq!(look_for_path("/dead", |_| Ok(false)).await, Ok(PathAnswer::Missing));
    }
}
