//! Looks whether this host meets a container's prerequisites. It changes nothing on the host.

use std::collections::BTreeMap;
use std::io::{ErrorKind, Result as IoResult};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::path::Path;
use std::sync::Mutex;
use std::time::Duration;

use quorate_host::lock::lock;
use quorate_host::ports::ImageStore;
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
pub(crate) async fn is_met(engine: &dyn ImageStore, prerequisite: &Prerequisite) -> Result<bool, String> {
    match prerequisite {
        // A start refuses a path that the node may not look at, but it leaves devices to the engine.
        Prerequisite::Path(path) => Ok(look_for_path(path, Path::try_exists).await? == PathAnswer::Exists),
        Prerequisite::Device(path) => {
            Ok(matches!(look_for_path(path, Path::try_exists).await?, PathAnswer::Exists | PathAnswer::Error))
        }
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

#[cfg(test)]
mod tests {
    use super::*;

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
