//! TCP for probes: a handshake that the server's program does not notice, and the kernel's counters of a connection.

use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd, AsRawFd};
use std::time::Duration;

use rustix::net::sockopt::{set_socket_linger, set_tcp_quickack};
use tokio::net::{TcpSocket, TcpStream};

/// For how long Linux holds back the last packet of a handshake.
const MAX_ACK_DELAY: Duration = Duration::from_millis(200);

fn open_socket(to: SocketAddr) -> io::Result<TcpSocket> {
    if to.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }
}

/// Succeeds if something listens there. The last packet of the handshake is held back and replaced by a reset, so the
/// program gets no connection. Servers log empty connections, and MariaDB bans a host after a hundred of them.
pub async fn knock(to: SocketAddr) -> io::Result<()> {
    end_knock(begin_knock(to).await?)
}

async fn begin_knock(to: SocketAddr) -> io::Result<TcpStream> {
    let socket = open_socket(to)?;
    set_tcp_quickack(&socket, false)?;
    set_socket_linger(&socket, Some(Duration::ZERO))?;
    socket.connect(to).await
}

/// If this process has stalled, the kernel has completed the handshake. The connection is then closed in the ordinary
/// way, because PostgreSQL and others log a reset as an error.
fn end_knock(stream: TcpStream) -> io::Result<()> {
    if read_tcp_counters(&stream).is_ok_and(|counters| counters.since_last_ack >= MAX_ACK_DELAY) {
        set_socket_linger(&stream, None)?;
    }
    drop(stream);
    Ok(())
}

/// Opens a connection on which neither side sends a packet of more than `mtu` bytes.
pub async fn connect_with_mtu(to: SocketAddr, mtu: u16) -> io::Result<TcpStream> {
    let socket = open_socket(to)?;
    let headers = if to.is_ipv4() { 40 } else { 60 };
    let size = libc::c_int::from(mtu) - headers;
    let length = size_of_val(&size) as libc::socklen_t;
    #[expect(unsafe_code, reason = "rustix lacks this option; the value outlives the call")]
    let code = unsafe {
        libc::setsockopt(
            socket.as_raw_fd(),
            libc::IPPROTO_TCP,
            libc::TCP_MAXSEG,
            (&raw const size).cast(),
            length,
        )
    };
    if code != 0 {
        return Err(io::Error::last_os_error());
    }
    socket.connect(to).await
}

#[derive(Debug, Clone, Copy)]
pub struct TcpCounters {
    pub retransmissions: u32,
    /// The largest packet that the kernel expects the path to carry.
    pub mtu: u32,
    since_last_ack: Duration,
}

pub fn read_tcp_counters(socket: impl AsFd) -> io::Result<TcpCounters> {
    let mut length = size_of::<libc::tcp_info>() as libc::socklen_t;
    let socket = socket.as_fd().as_raw_fd();
    #[expect(
        unsafe_code,
        reason = "rustix lacks this option; the kernel writes only `length` bytes of integers"
    )]
    let (code, info) = unsafe {
        let mut info: libc::tcp_info = std::mem::zeroed();
        (
            libc::getsockopt(
                socket,
                libc::IPPROTO_TCP,
                libc::TCP_INFO,
                (&raw mut info).cast(),
                &raw mut length,
            ),
            info,
        )
    };
    if code != 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(TcpCounters {
        retransmissions: info.tcpi_total_retrans,
        mtu: info.tcpi_pmtu,
        since_last_ack: Duration::from_millis(info.tcpi_last_ack_recv.into()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_knock_finds_a_listener_and_hardly_ever_gives_it_a_connection() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        for _ in 0..20 {
            knock(listener.local_addr().unwrap()).await.unwrap();
        }
        // The kernel completes the handshake by itself if this process stalls.
        assert!(listener.incoming().map_while(Result::ok).count() < 3);

        let closed = TcpSocket::new_v4().unwrap();
        closed.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let error = knock(closed.local_addr().unwrap()).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::ConnectionRefused);
    }

    #[tokio::test]
    async fn a_knock_that_stalls_until_the_server_has_a_connection_does_not_reset_it() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let stream = begin_knock(listener.local_addr().unwrap()).await.unwrap();
        let (accepted, _) = listener.accept().unwrap();
        end_knock(stream).unwrap();
        assert_eq!(accepted.peek(&mut [0]).unwrap(), 0);
    }
}
