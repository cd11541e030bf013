//! Reads the host's IPv4 routes, and keeps one for the range: without any, a program's `connect` fails before the
//! translation.
//!
//! The route uses the node's interface. On loopback, every address would lead to this host's own ports while the table is
//! missing.

use std::io;
use std::net::{IpAddr, Ipv4Addr, UdpSocket};

use netlink_packet_core::{NLM_F_ACK, NLM_F_CREATE};
use quorate_host::network::{HostInterfaces, call_netlink};
use quorate_model::names::AddressRange;
use rustix::net::netdevice::name_to_index;

use crate::messages::push_attribute;

/// The metric that marks the route as ours.
const OWN_METRIC: u32 = 7_001_007;

pub(crate) struct HostRoute {
    pub(crate) network: AddressRange,
    pub(crate) interface: String,
    pub(crate) is_own: bool,
}

pub(crate) fn list_routes() -> io::Result<Vec<HostRoute>> {
    let text = std::fs::read("/proc/net/route")?;
    Ok(String::from_utf8_lossy(&text).lines().filter_map(parse_route).collect())
}

fn parse_route(line: &str) -> Option<HostRoute> {
    let fields = Vec::from_iter(line.split_whitespace());
    let [interface, destination, _, _, _, _, metric, mask, ..] = fields[..] else { return None };
    let first = Ipv4Addr::from(u32::from_str_radix(destination, 16).ok()?.to_ne_bytes());
    Some(HostRoute {
        network: AddressRange::new(first, u32::from_str_radix(mask, 16).ok()?.count_ones() as u8),
        interface: interface.to_owned(),
        is_own: metric.parse::<u32>() == Ok(OWN_METRIC),
    })
}

/// Chooses a range that hides none of this host's networks.
pub fn choose_range() -> Option<AddressRange> {
    let others = list_routes().ok()?.into_iter().filter(|route| !route.is_own);
    AddressRange::choose_free(&Vec::from_iter(others.map(|route| route.network)))
}

/// Returns `struct rtmsg` with the attributes that identify the route.
fn describe_route(range: AddressRange) -> Vec<u8> {
    let mut message = vec![libc::AF_INET as u8, range.prefix_length, 0, 0];
    message.extend([
        libc::RT_TABLE_MAIN,
        libc::RTPROT_STATIC,
        libc::RT_SCOPE_LINK,
        libc::RTN_UNICAST,
        0,
        0,
        0,
        0,
    ]);
    push_attribute(&mut message, libc::RTA_DST, &range.first.octets());
    push_attribute(&mut message, libc::RTA_PRIORITY, &OWN_METRIC.to_ne_bytes());
    message
}

pub(crate) fn add_route(range: AddressRange, own: Ipv4Addr) -> io::Result<()> {
    let interfaces = HostInterfaces::read()?;
    let interface = interfaces.networks.find_own(IpAddr::V4(own)).ok_or(io::ErrorKind::AddrNotAvailable)?;
    let index = name_to_index(UdpSocket::bind((own, 0))?, interface)?;
    let mut message = describe_route(range);
    push_attribute(&mut message, libc::RTA_OIF, &index.to_ne_bytes());
    push_attribute(&mut message, libc::RTA_PREFSRC, &own.octets());
    call_netlink(None, libc::RTM_NEWROUTE, NLM_F_ACK | NLM_F_CREATE, &message).map(drop)
}

pub(crate) fn remove_routes(routes: &[HostRoute], kept: Option<AddressRange>) -> io::Result<()> {
    for route in routes.iter().filter(|route| route.is_own && Some(route.network) != kept) {
        call_netlink(None, libc::RTM_DELROUTE, NLM_F_ACK, &describe_route(route.network))?;
    }
    Ok(())
}
