//! Ends Caddy's connections to a host that has died or is cut off. Linux would keep trying for a quarter of an hour.
//!
//! Caddy's own timeouts cannot tell a dead host from a slow application, and it has no setting for `TCP_USER_TIMEOUT`. So
//! this process sets that option on its child's sockets. A host that still acknowledges packets keeps its connections.

use std::net::{SocketAddr, TcpStream};
use std::sync::Mutex;
use std::time::Duration;

use futures::future::join_all;
use quorate_host::lock::lock;
use rustix::net::sockopt::{set_tcp_keepidle, set_tcp_keepintvl, set_tcp_user_timeout};
use rustix::process::{Pid, PidfdFlags, PidfdGetfdFlags, pidfd_getfd, pidfd_open};
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::probes::{BackendProbes, BackendState, dial};

const ROUND_PAUSE: Duration = Duration::from_secs(2);
const SILENCE_LIMIT_MS: u32 = 5_000;
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(1);

/// Never returns.
pub(crate) async fn watch_silent_hosts(probes: &BackendProbes, caddy: &Mutex<Option<Pid>>) {
    loop {
        sleep(ROUND_PAUSE).await;
        let checks = probes.list_used().into_iter().map(|address| async move {
            (dial(address).await == BackendState::Unreachable).then_some(address)
        });
        let silent = Vec::from_iter(join_all(checks).await.into_iter().flatten());
        let running = *lock(caddy);
        if let Some(pid) = running.filter(|_| !silent.is_empty()) {
            // A host that forbids access to a child's sockets is left with the kernel's own limit.
            spawn_blocking(move || limit_silence(pid, &silent).ok()).await.ok();
        }
    }
}

fn limit_silence(pid: Pid, peers: &[SocketAddr]) -> std::io::Result<()> {
    let process = pidfd_open(pid, PidfdFlags::empty())?;
    for entry in std::fs::read_dir(format!("/proc/{}/fd", pid.as_raw_nonzero()))?.flatten() {
        let Ok(number) = entry.file_name().to_string_lossy().parse::<i32>() else { continue };
        let Ok(copy) = pidfd_getfd(&process, number, PidfdGetfdFlags::empty()) else { continue };
        let socket = TcpStream::from(copy);
        if socket.peer_addr().is_ok_and(|peer| peers.contains(&peer)) {
            set_tcp_user_timeout(&socket, SILENCE_LIMIT_MS)?;
            // A connection that only waits for its answer has to send something to notice the silence.
            set_tcp_keepintvl(&socket, KEEP_ALIVE_INTERVAL)?;
            set_tcp_keepidle(&socket, KEEP_ALIVE_INTERVAL)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use rustix::net::sockopt::tcp_user_timeout;

    use super::*;

    #[test]
    fn only_the_connections_to_a_silent_peer_get_a_limit() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let peer = listener.local_addr().unwrap();
        let outgoing = TcpStream::connect(peer).unwrap();
        let (incoming, _) = listener.accept().unwrap();
        limit_silence(rustix::process::getpid(), &[peer]).unwrap();
        assert_eq!(tcp_user_timeout(&outgoing).unwrap(), SILENCE_LIMIT_MS);
        assert_eq!(tcp_user_timeout(&incoming).unwrap(), 0);
    }
}
