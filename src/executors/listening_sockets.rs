//! Asks the kernel for the TCP sockets that listen in this thread's network namespace (sock_diag(7)). A read of /proc/net/tcp
//! goes on through the whole table of connections, which takes milliseconds even if it is empty.

use std::net::{IpAddr, Ipv6Addr};

use quorate_host::network::call_netlink;
use rustix::net::netlink::SOCK_DIAG;

const LIST_SOCKETS: u16 = 20;
const LISTEN_STATE: u32 = 1 << 10;

pub(super) struct ListeningSocket {
    pub(super) address: IpAddr,
    pub(super) port: u16,
    pub(super) inode: u64,
    /// True if a connection waits to be accepted.
    pub(super) has_queue: bool,
}

fn read_field<const N: usize>(message: &[u8], offset: usize) -> Option<[u8; N]> {
    message.get(offset..)?.first_chunk().copied()
}

/// Reads a `struct inet_diag_msg`.
fn parse_socket(family: i32, message: &[u8]) -> Option<ListeningSocket> {
    let address = match family {
        libc::AF_INET => IpAddr::from(read_field::<4>(message, 8)?),
        _ => Ipv6Addr::from(read_field::<16>(message, 8)?).to_canonical(),
    };
    Some(ListeningSocket {
        address,
        port: u16::from_be_bytes(read_field(message, 4)?),
        inode: u64::from(u32::from_ne_bytes(read_field(message, 68)?)),
        has_queue: u32::from_ne_bytes(read_field(message, 56)?) > 0,
    })
}

/// Returns `None` if the kernel lacks the module `tcp_diag`.
pub(super) fn list_listening_sockets() -> Option<Vec<ListeningSocket>> {
    let mut sockets = Vec::new();
    for family in [libc::AF_INET, libc::AF_INET6] {
        // This is a `struct inet_diag_req_v2` that names no particular socket.
        let mut request = vec![family as u8, libc::IPPROTO_TCP as u8, 0, 0];
        request.extend(LISTEN_STATE.to_ne_bytes());
        request.extend([0_u8; 48]);
        for message in call_netlink(Some(SOCK_DIAG), LIST_SOCKETS, libc::NLM_F_DUMP as u16, &request).ok()? {
            sockets.push(parse_socket(family, &message)?);
        }
    }
    Some(sockets)
}
