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

/// A socket drops the packets whose time to live is below its minimum, and every router lowers that time. A socket filter
/// would be plainer, but newer kernels allow one on a TCP socket only with `CAP_NET_ADMIN`.
const UNREACHED_TTL: libc::c_int = 255;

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
                set_option(&socket, libc::IPPROTO_IPV6, libc::IPV6_MINHOPCOUNT, &UNREACHED_TTL)?;
                (socket, SocketAddr::from((Ipv6Addr::UNSPECIFIED, port)))
            }
            Err(_) => (open_socket(AddressFamily::INET)?, SocketAddr::from((Ipv4Addr::UNSPECIFIED, port))),
        };
        if owner.is_some() {
            fchown(&socket, owner, None)?;
        }
        sockopt::set_socket_reuseaddr(&socket, true)?;
        sockopt::set_socket_reuseport(&socket, true)?;
        set_option(&socket, libc::IPPROTO_IP, libc::IP_MINTTL, &UNREACHED_TTL)?;
        bind(&socket, &address)?;
        listen(&socket, 1)?;
        let held = Self(socket);
        held.set_takers(takers)?;
        Ok(held)
    }

    pub fn set_takers(&self, takers: PortTakers) -> io::Result<()> {
        let code = (libc::BPF_RET | libc::BPF_K) as u16;
        let mut only_instruction = libc::sock_filter { code, jt: 0, jf: 0, k: takers as u32 };
        let program = libc::sock_fprog { len: 1, filter: &raw mut only_instruction };
        set_option(&self.0, libc::SOL_SOCKET, libc::SO_ATTACH_REUSEPORT_CBPF, &program)
    }
}

#[expect(unsafe_code, reason = "rustix lacks these options")]
fn set_option<T>(socket: &OwnedFd, level: libc::c_int, option: libc::c_int, value: &T) -> io::Result<()> {
    let size = size_of::<T>() as libc::socklen_t;
    // SAFETY: the value is valid during the call, and the kernel only reads it.
    let outcome =
        unsafe { libc::setsockopt(socket.as_raw_fd(), level, option, (&raw const *value).cast(), size) };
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
        set_option(&server.0, libc::IPPROTO_IP, libc::IP_MINTTL, &0).unwrap();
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
