//! Keeps a TCP port from refusing connections while its server is replaced. The kernel ignores each attempt to connect
//! instead, and the client repeats it after a second.
//!
//! The server has to listen on all addresses with `SO_REUSEPORT`, as Caddy does. A socket that drops every packet then joins
//! its group. The kernel numbers a group's sockets in the order in which they joined, and gives the number of one that leaves
//! to the last. A program of the group chooses the number that gets new connections.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::fchown;

use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, listen, socket_with, sockopt};

/// Which socket of the port gets new connections. A socket that is alone gets them in any case.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PortTakers {
    /// The oldest one: the present server, for as long as it listens.
    Earlier = 0,
    /// The second one: a holder beside the present server, or the next server beside a holder.
    Later = 1,
}

/// The port is held until this is dropped.
#[derive(Debug)]
pub struct HeldPort(OwnedFd);

impl HeldPort {
    /// `owner` is the server's account, if that is not the caller's. Only sockets of one account can share a port.
    pub fn open(port: u16, owner: Option<u32>, takers: PortTakers) -> io::Result<Self> {
        let open_socket = |family| socket_with(family, SocketType::STREAM, SocketFlags::CLOEXEC, None);
        let (socket, address) = match open_socket(AddressFamily::INET6) {
            Ok(socket) => {
                sockopt::set_ipv6_v6only(&socket, false)?;
                (socket, SocketAddr::from((Ipv6Addr::UNSPECIFIED, port)))
            }
            Err(_) => (open_socket(AddressFamily::INET)?, SocketAddr::from((Ipv4Addr::UNSPECIFIED, port))),
        };
        if owner.is_some() {
            fchown(&socket, owner, None)?;
        }
        sockopt::set_socket_reuseaddr(&socket, true)?;
        sockopt::set_socket_reuseport(&socket, true)?;
        // A filter returns how many bytes of a packet to keep.
        attach_constant(&socket, libc::SO_ATTACH_FILTER, 0)?;
        bind(&socket, &address)?;
        listen(&socket, 1)?;
        let held = Self(socket);
        held.set_takers(takers)?;
        Ok(held)
    }

    pub fn set_takers(&self, takers: PortTakers) -> io::Result<()> {
        attach_constant(&self.0, libc::SO_ATTACH_REUSEPORT_CBPF, takers as u32)
    }
}

/// Attaches a classic BPF program that only returns `result`.
#[expect(unsafe_code, reason = "rustix cannot attach a program to a socket")]
fn attach_constant(socket: &OwnedFd, option: libc::c_int, result: u32) -> io::Result<()> {
    let mut instruction =
        libc::sock_filter { code: (libc::BPF_RET | libc::BPF_K) as u16, jt: 0, jf: 0, k: result };
    let program = libc::sock_fprog { len: 1, filter: &raw mut instruction };
    let size = size_of_val(&program) as libc::socklen_t;
    // SAFETY: both pointers are valid during the call, and the kernel copies the program.
    let outcome = unsafe {
        libc::setsockopt(socket.as_raw_fd(), libc::SOL_SOCKET, option, (&raw const program).cast(), size)
    };
    if outcome == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind;
    use std::net::TcpStream;
    use std::time::Duration;

    use super::*;

    fn start_server(port: u16) -> HeldPort {
        let server = HeldPort::open(port, None, PortTakers::Later).unwrap();
        attach_constant(&server.0, libc::SO_ATTACH_FILTER, u32::MAX).unwrap();
        listen(&server.0, 64).unwrap();
        server
    }

    #[test]
    fn a_held_port_leaves_its_servers_all_connections_and_refuses_none_between_them() {
        let old = start_server(0);
        let port = SocketAddr::try_from(rustix::net::getsockname(&old.0).unwrap()).unwrap().port();
        let connect = || {
            let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
            TcpStream::connect_timeout(&address, Duration::from_millis(100))
                .map(drop)
                .map_err(|error| error.kind())
        };
        let held = HeldPort::open(port, None, PortTakers::Earlier).unwrap();
        assert_eq!([(); 16].map(|()| connect()), [Ok(()); 16]);
        drop(old);
        assert_eq!(connect(), Err(ErrorKind::TimedOut));
        let new = start_server(port);
        assert_eq!([(); 16].map(|()| connect()), [Ok(()); 16]);
        drop((held, new));
        assert_eq!(connect(), Err(ErrorKind::ConnectionRefused));
    }
}
