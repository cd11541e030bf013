//! Ports of a test's own. That a port is free now is not enough: it may be that of a node which is down for a moment.

use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::ops::Range;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener};
use std::sync::Mutex;

use rand::seq::SliceRandom;

/// Below the ports that the kernel gives to outgoing connections, and below those that the program draws for itself.
const TEST_PORTS: Range<u16> = 12_000..22_000;
const PORTS_IN_BLOCK: u16 = 100;

/// What is left of the block that this process reserved last.
static UNUSED_PORTS: Mutex<Range<u16>> = Mutex::new(0..0);

/// A port that nobody uses, and that no test is given again while this process lives.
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

/// The reservation is an abstract socket: the kernel frees its name however the process ends.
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
