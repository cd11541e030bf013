//! Finds ports for nodes that the program starts by itself, as a demo does. A port that is free now is not necessarily
//! safe: it may belong to a node that is briefly down. So processes reserve ports in blocks, and keep them until they end.

use std::io;
use std::net::{Ipv4Addr, SocketAddrV4, UdpSocket};
use std::ops::Range;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener};
use std::sync::{Mutex, PoisonError};

use quorate_model::spec::AUTO_PORTS;
use rand::seq::SliceRandom;
use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, socket_with};

const PORTS_IN_RANGE: u16 = 10_000;
const PORTS_IN_BLOCK: u16 = 100;

/// The unused ports of the block that this process reserved last.
static UNUSED_PORTS: Mutex<Range<u16>> = Mutex::new(0..0);

/// Returns free ports that no other caller on this host will get while this process lives.
pub fn free_ports(count: usize) -> io::Result<Vec<u16>> {
    let mut unused = UNUSED_PORTS.lock().unwrap_or_else(PoisonError::into_inner);
    let mut found = Vec::with_capacity(count);
    while found.len() < count {
        match unused.find(|port| is_free(*port)) {
            Some(port) => found.push(port),
            None => *unused = reserve_any_block()?,
        }
    }
    Ok(found)
}

/// The range lies below the ports that instances and outgoing connections get, so that neither takes the port of a node
/// while that node is down.
fn port_range() -> Range<u16> {
    let ephemeral = std::fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range").unwrap_or_default();
    let first = ephemeral.split_ascii_whitespace().next().and_then(|text| text.parse::<u16>().ok());
    let end = first.filter(|first| (12_000..AUTO_PORTS.start).contains(first)).unwrap_or(AUTO_PORTS.start);
    end - PORTS_IN_RANGE..end
}

/// An earlier connection stays in TIME_WAIT for a minute, and a program that does not set `SO_REUSEADDR` cannot bind its
/// port meanwhile. `TcpListener` sets that option, so it would call such a port free.
fn is_free(port: u16) -> bool {
    let address = SocketAddrV4::new(Ipv4Addr::UNSPECIFIED, port);
    let stream = socket_with(AddressFamily::INET, SocketType::STREAM, SocketFlags::CLOEXEC, None);
    // Nodes probe their links by datagrams to the same port.
    stream.and_then(|stream| bind(&stream, &address)).is_ok() && UdpSocket::bind(address).is_ok()
}

fn reserve_any_block() -> io::Result<Range<u16>> {
    let range = port_range();
    let mut starts: Vec<u16> = range.clone().step_by(PORTS_IN_BLOCK.into()).collect();
    starts.shuffle(&mut rand::rng());
    for start in starts {
        match reserve_block(start) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => {}
            reserved => return reserved,
        }
    }
    Err(io::Error::other(format!("no port from {} to {} is free", range.start, range.end - 1)))
}

/// Binds an abstract socket, whose name the kernel frees however the process ends.
fn reserve_block(start: u16) -> io::Result<Range<u16>> {
    let name = SocketAddr::from_abstract_name(format!("quorate-ports-{start}"))?;
    std::mem::forget(UnixListener::bind_addr(&name)?);
    Ok(start..start + PORTS_IN_BLOCK)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::io::Read;
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn a_port_on_which_nobody_listens_goes_to_no_other_caller_and_to_no_instance() {
        let ports = BTreeSet::from_iter([free_ports(150).unwrap(), free_ports(150).unwrap()].concat());
        assert_eq!(ports.len(), 300);
        for port in ports {
            assert!(!AUTO_PORTS.contains(&port), "{port}");
            let block = port - (port - port_range().start) % PORTS_IN_BLOCK;
            assert_eq!(reserve_block(block).unwrap_err().kind(), io::ErrorKind::AddrInUse);
        }
    }

    #[test]
    fn a_port_whose_last_connection_lingers_is_not_free() {
        let port = free_ports(1).unwrap()[0];
        let server = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).unwrap();
        let mut client = TcpStream::connect(server.local_addr().unwrap()).unwrap();
        // The side that closes first is the one that lingers.
        drop(server.accept().unwrap());
        assert_eq!(client.read(&mut [0]).unwrap(), 0);
        drop((client, server));
        assert!(!is_free(port));
    }
}
