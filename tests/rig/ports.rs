//! Reserves ports for tests. A port that is free now is not necessarily safe: it may belong to a node that is briefly
//! down.

use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::ops::Range;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener};
use std::sync::Mutex;

use rand::seq::SliceRandom;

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

fn is_free(port: u16) -> bool {
    let address = (Ipv4Addr::LOCALHOST, port);
    TcpListener::bind(address).is_ok() && UdpSocket::bind(address).is_ok()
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
