//! Ends the connections to back ends that are gone.
//!
//! A new rule does not move an open connection. Deleting its tracking entry resets a client that sends, but one that awaits
//! an answer would hang for ever. So its socket is destroyed too.

use std::collections::BTreeSet;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV4, TcpListener, TcpStream};
use std::time::Duration;

use netlink_packet_core::{NLM_F_ACK, NLM_F_DUMP};
use quorate_host::network::{call_netlink, within_network};
use quorate_host::ports::ContainerNetwork;
use quorate_model::names::TranslatedPath;
use quorate_model::spec::Transport;
use rustix::net::netlink::{NETFILTER, SOCK_DIAG};

use crate::messages::{NESTED, NETFILTER_HEADER, find_attribute, push_attribute, read_attribute, read_bytes};

// From linux/netfilter/nfnetlink_conntrack.h.
const LIST_FLOWS: u16 = 0x0101;
const DELETE_FLOW: u16 = 0x0102;
const ORIGINAL_TUPLE: u16 = 1;
const REPLY_TUPLE: u16 = 2;
const PROTOCOL: [u16; 2] = [2, 1];
/// The paths to an address and its port within a tuple.
const SOURCE: [[u16; 2]; 2] = [[1, 1], [2, 2]];
const DESTINATION: [[u16; 2]; 2] = [[1, 2], [2, 3]];

// From linux/sock_diag.h and linux/inet_diag.h.
const LIST_SOCKETS: u16 = 20;
const DESTROY_SOCKET: u16 = 21;
/// ESTABLISHED, SYN_SENT and both of FIN_WAIT. A client whose server has closed may still be reading the answer.
const WAITING_STATES: u32 = 0b11_0110;
/// `struct inet_diag_sockid`: both ports, both addresses, an interface and a cookie.
type SocketId = [u8; 48];

/// A client's own address, and the one that it has dialled.
type SocketEnds = (SocketAddrV4, SocketAddrV4);

struct TrackedFlow<'a> {
    tuple: &'a [u8],
    client: SocketAddrV4,
    path: TranslatedPath,
}

fn read_end(tuple: &[u8], [address, port]: [[u16; 2]; 2]) -> Option<SocketAddrV4> {
    Some(SocketAddrV4::new(
        read_attribute::<4>(tuple, &address)?.into(),
        u16::from_be_bytes(read_attribute(tuple, &port)?),
    ))
}

fn parse_flow(message: &[u8]) -> Option<TrackedFlow<'_>> {
    let attributes = message.get(NETFILTER_HEADER.len()..)?;
    let tuple = find_attribute(attributes, &[ORIGINAL_TUPLE])?;
    let transport = match i32::from(read_attribute::<1>(tuple, &PROTOCOL)?[0]) {
        libc::IPPROTO_TCP => Transport::Tcp,
        libc::IPPROTO_UDP => Transport::Udp,
        _ => return None,
    };
    let target = read_end(find_attribute(attributes, &[REPLY_TUPLE])?, SOURCE)?;
    Some(TrackedFlow {
        tuple,
        client: read_end(tuple, SOURCE)?,
        path: (transport, read_end(tuple, DESTINATION)?, target),
    })
}

fn read_socket_ends(family: i32, id: &SocketId) -> Option<SocketEnds> {
    let read = |port_offset: usize, address_offset: usize| {
        let address = match family {
            libc::AF_INET => Ipv4Addr::from(read_bytes::<4>(id, address_offset)?),
            _ => Ipv6Addr::from(read_bytes::<16>(id, address_offset)?).to_ipv4_mapped()?,
        };
        Some(SocketAddrV4::new(address, u16::from_be_bytes(read_bytes(id, port_offset)?)))
    };
    read(0, 4).zip(read(2, 20))
}

/// A connection or a container may end by itself at any time.
fn unless_gone<T>(outcome: io::Result<T>) -> io::Result<()> {
    match outcome {
        Err(error) if !matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ESTALE | libc::ESRCH)) => {
            Err(error)
        }
        _ => Ok(()),
    }
}

fn destroy_sockets(doomed: &BTreeSet<SocketEnds>) -> io::Result<()> {
    // Java dials IPv4 addresses from IPv6 sockets.
    for family in [libc::AF_INET, libc::AF_INET6] {
        let call = |kind: u16, flags: u16, id: SocketId| {
            let mut request = vec![family as u8, libc::IPPROTO_TCP as u8, 0, 0];
            request.extend(WAITING_STATES.to_ne_bytes());
            request.extend(id);
            call_netlink(Some(SOCK_DIAG), kind, flags, &request)
        };
        for message in call(LIST_SOCKETS, NLM_F_DUMP, [0; 48])? {
            if let Some(id) = read_bytes::<48>(&message, 4)
                && read_socket_ends(family, &id).is_some_and(|ends| doomed.contains(&ends))
            {
                unless_gone(call(DESTROY_SOCKET, NLM_F_ACK, id))?;
            }
        }
    }
    Ok(())
}

/// Tries it on a connection of this process to itself, since a kernel may lack `CONFIG_INET_DIAG_DESTROY`.
pub(crate) fn can_destroy_sockets() -> bool {
    let attempt = || -> io::Result<bool> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let client = TcpStream::connect_timeout(&listener.local_addr()?, Duration::from_secs(1))?;
        if let (SocketAddr::V4(own), SocketAddr::V4(peer)) = (client.local_addr()?, client.peer_addr()?) {
            destroy_sockets(&BTreeSet::from([(own, peer)]))?;
        }
        Ok(client.take_error()?.is_some())
    };
    attempt().unwrap_or(false)
}

pub(crate) fn reset_connections(
    paths: &BTreeSet<TranslatedPath>,
    containers: &[ContainerNetwork],
    can_destroy: bool,
) -> io::Result<()> {
    let messages = call_netlink(Some(NETFILTER), LIST_FLOWS, NLM_F_DUMP, &NETFILTER_HEADER)?;
    let flows = Vec::from_iter(
        messages.iter().filter_map(|message| parse_flow(message)).filter(|flow| paths.contains(&flow.path)),
    );
    let of_tcp = flows.iter().filter(|flow| flow.path.0 == Transport::Tcp);
    let doomed = BTreeSet::from_iter(of_tcp.map(|flow| (flow.client, flow.path.1)));
    let mut outcome = Ok(());
    if can_destroy && !doomed.is_empty() {
        outcome = destroy_sockets(&doomed);
        let clients = BTreeSet::from_iter(doomed.iter().map(|(client, _)| Some(*client.ip())));
        for container in containers.iter().filter(|container| clients.contains(&container.address)) {
            outcome = outcome.and(unless_gone(within_network(container.pid, || destroy_sockets(&doomed))));
        }
    }
    for flow in flows {
        let mut request = NETFILTER_HEADER.to_vec();
        push_attribute(&mut request, ORIGINAL_TUPLE | NESTED, flow.tuple);
        unless_gone(call_netlink(Some(NETFILTER), DELETE_FLOW, NLM_F_ACK, &request))?;
    }
    outcome
}
