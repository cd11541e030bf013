//! Reserves ports for tests. A port that is free now is not necessarily safe: it may belong to a node that is briefly
//! down.

use std::net::{Ipv4Addr, SocketAddrV4, UdpSocket};
use std::ops::Range;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener};
use std::sync::Mutex;

use rand::seq::SliceRandom;
use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, socket_with};

/// This range is below the kernel's ephemeral ports, and below the ports that the program picks for itself.
const TEST_PORTS: Range<u16> = 12_000..22_000;
const PORTS_IN_BLOCK: u16 = 100;

/// The unused ports of the block that this process reserved last.
static UNUSED_PORTS: Mutex<Range<u16>> = Mutex::new(0..0);

/// Returns a free port that no other test will get while this process lives.
pub fn free_port() -> u16 {
    let mut unused = UNUSED_PORTS.lock().unwrap();
    loop {
        match unused.find(|port| is_free(*port)) {
            Some(port) => return port,
            None => *unused = reserve_block(),
        }
    }
}

/// A connection of an earlier test stays in TIME_WAIT for a minute, and a program that does not set `SO_REUSEADDR`
/// cannot bind its port meanwhile. `TcpListener` sets that option, so it would call such a port free.
fn is_free(port: u16) -> bool {
    let address = SocketAddrV4::new(Ipv4Addr::UNSPECIFIED, port);
    let stream = socket_with(AddressFamily::INET, SocketType::STREAM, SocketFlags::CLOEXEC, None).unwrap();
    bind(&stream, &address).is_ok() && UdpSocket::bind(address).is_ok()
}

/// Reserves a block of ports by binding an abstract socket, whose name the kernel frees however the process ends.
fn reserve_block() -> Range<u16> {
    let mut starts: Vec<u16> = TEST_PORTS.step_by(PORTS_IN_BLOCK.into()).collect();
    starts.shuffle(&mut rand::rng());
    let reserved = starts.into_iter().find(|start| {
        let name = SocketAddr::from_abstract_name(format!("quorate-test-ports-{start}")).unwrap();
        UnixListener::bind_addr(&name).map(std::mem::forget).is_ok()
    });
    let start = reserved.expect("a block of ports is left");
    start..start + PORTS_IN_BLOCK
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn a_port_whose_last_connection_lingers_is_not_free() {
        let port = free_port();
        let server = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).unwrap();
        let mut client = TcpStream::connect(server.local_addr().unwrap()).unwrap();
        // The side that closes first is the one that lingers.
        drop(server.accept().unwrap());
        assert_eq!(client.read(&mut [0]).unwrap(), 0);
        drop((client, server));
        assert!(!is_free(port));
    }
}
