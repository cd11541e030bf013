//! Finds, through /proc, the connections that a program has not accepted yet. The kernel completes handshakes for a program
//! that hangs, so a probe from outside cannot tell it from one that works.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::net::SocketAddr;

use quorate_host::network::within_network;
use quorate_host::system::parse_proc_address;

use crate::listening_sockets::list_listening_sockets;
use crate::port_listeners::{LISTENING, OPENING};

/// ESTABLISHED, and CLOSE_WAIT for a client that has given up. In these states only a queued socket lacks an inode.
const QUEUED_STATES: [&str; 2] = ["01", "08"];

/// Lists the port and the client of each connection that waits at one of these ports, in the network namespace of a process.
pub fn list_waiting_clients(pid: u32, ports: &BTreeSet<u16>) -> Vec<(u16, SocketAddr)> {
    let listening = if pid == std::process::id() {
        list_listening_sockets()
    } else {
        within_network(pid, || Ok(list_listening_sockets())).ok().flatten()
    };
    if let Some(sockets) = listening
        && !sockets.iter().any(|socket| socket.has_queue && ports.contains(&socket.port))
    {
        return Vec::new();
    }
    let mut waiting = Vec::new();
    for table in ["tcp", "tcp6"] {
        let Ok(file) = File::open(format!("/proc/{pid}/net/{table}")) else { continue };
        let mut has_queue = false;
        for line in BufReader::new(file).lines().skip(1).map_while(Result::ok) {
            let fields: Vec<&str> = line.split_ascii_whitespace().collect();
            let [_, local, remote, state, queues, _, _, _, _, inode, ..] = fields[..] else { continue };
            // Listening sockets come first, and the rest can be very many.
            if !has_queue && state != LISTENING && state != OPENING {
                break;
            }
            let Some((_, port)) = parse_proc_address(local).filter(|(_, port)| ports.contains(port)) else {
                continue;
            };
            if state == LISTENING {
                has_queue |= !queues.ends_with(":00000000");
            } else if inode == "0" && QUEUED_STATES.contains(&state) {
                waiting.extend(parse_proc_address(remote).map(|client| (port, SocketAddr::from(client))));
            }
        }
    }
    waiting
}

/// True if this port is open in the network namespace of a process. Without a port, any counts that is not on loopback,
/// where an engine's resolver listens.
pub fn has_listener(pid: u32, port: Option<u16>) -> bool {
    let is_wanted =
        |address: SocketAddr| port.map_or(!address.ip().is_loopback(), |port| port == address.port());
    for table in ["tcp", "tcp6"] {
        let Ok(file) = File::open(format!("/proc/{pid}/net/{table}")) else { continue };
        for line in BufReader::new(file).lines().skip(1).map_while(Result::ok) {
            let fields: Vec<&str> = line.split_ascii_whitespace().collect();
            let [_, local, _, state, ..] = fields[..] else { continue };
            if state != LISTENING && state != OPENING {
                break;
            }
            if parse_proc_address(local).map(SocketAddr::from).is_some_and(is_wanted) {
                return true;
            }
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn the_port_of_a_client_is_not_open() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let ports = [listener.local_addr(), client.local_addr()].map(|address| address.unwrap().port());
        assert_eq!(ports.map(|port| has_listener(std::process::id(), Some(port))), [true, false]);
    }

    #[test]
    fn a_client_waits_until_it_is_accepted_even_if_it_has_given_up() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let list = || BTreeSet::from_iter(list_waiting_clients(std::process::id(), &[address.port()].into()));
        let _served = (TcpStream::connect(address).unwrap(), listener.accept().unwrap());
        assert!(list().is_empty());
        let client = TcpStream::connect(address).unwrap().local_addr().unwrap();
        assert_eq!(list(), [(address.port(), client)].into());
        listener.accept().unwrap();
        assert!(list().is_empty());
    }
}
