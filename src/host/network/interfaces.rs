//! Lists the addresses of this host's network interfaces. Unlike `getifaddrs`, the routing socket also tells which
//! addresses are secondary or temporary, and when each one was added.

use std::io;
use std::net::IpAddr;

use netlink_packet_core::{Emitable, NLM_F_DUMP, NlasIterator, Parseable};
use netlink_packet_route::address::{AddressAttribute, AddressFlags, AddressMessage};
use netlink_packet_route::link::{LinkFlags, LinkHeader, LinkLayerType};
use quorate_model::address::HostNetwork;
use rustix::net::netdevice::index_to_name;
use rustix::net::{AddressFamily, SocketFlags, SocketType, socket_with};

use super::netlink::call_kernel;

/// One address of a network interface.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct InterfaceAddress {
    pub interface: String,
    pub index: u32,
    /// The label of an IPv4 alias, such as `eth0:1`.
    pub alias: Option<String>,
    pub address: IpAddr,
    pub prefix_length: u8,
    /// True for a secondary IPv4 address, and for an address that is temporary, deprecated or a duplicate.
    pub is_transient: bool,
    /// True if the address has the form in which a guard adds floating addresses.
    pub is_floating: bool,
    /// When the address was added, in hundredths of a second since the boot.
    pub added_at: u32,
}

impl InterfaceAddress {
    pub fn to_network(&self, is_up: bool) -> HostNetwork {
        HostNetwork {
            interface: self.interface.clone(),
            ip: self.address,
            prefix_length: self.prefix_length,
            is_up,
        }
    }
}

/// The length of a prefix that contains only this address.
pub(super) fn full_prefix(ip: IpAddr) -> u8 {
    if ip.is_ipv4() { 32 } else { 128 }
}

/// Returns all addresses in the kernel's order, except for loopback and link-local ones.
pub(crate) fn list_interface_addresses() -> io::Result<Vec<InterfaceAddress>> {
    let socket = socket_with(AddressFamily::UNIX, SocketType::DGRAM, SocketFlags::CLOEXEC, None)?;
    let bodies = call_kernel(libc::RTM_GETADDR, NLM_F_DUMP, &AddressMessage::default())?;
    // The listing also has addresses of other families than IP, which cannot be parsed.
    let messages = bodies.iter().filter_map(|body| AddressMessage::parse(body.as_slice()).ok());
    Ok(messages
        .filter_map(|message| read_address(message, |index| index_to_name(&socket, index).ok()))
        .collect())
}

fn read_address(
    message: AddressMessage,
    name_of: impl Fn(u32) -> Option<String>,
) -> Option<InterfaceAddress> {
    let header = message.header;
    let mut address = None;
    let mut label = None;
    let mut added_at = 0;
    let mut flags = AddressFlags::from_bits_retain(header.flags.bits().into());
    for attribute in message.attributes {
        match attribute {
            // On a point-to-point link, `Address` is the other end.
            AddressAttribute::Address(ip) => address = address.or(Some(ip)),
            AddressAttribute::Local(ip) => address = Some(ip),
            AddressAttribute::Label(text) => label = Some(text),
            AddressAttribute::CacheInfo(times) => added_at = times.cstamp,
            AddressAttribute::Flags(all) => flags = all,
            _ => {}
        }
    }
    let address = address.filter(|address| match address {
        IpAddr::V4(ip) => !ip.is_loopback() && !ip.is_link_local(),
        IpAddr::V6(ip) => !ip.is_loopback() && !ip.is_unicast_link_local(),
    })?;
    let interface = name_of(header.index)?;
    Some(InterfaceAddress {
        alias: label.filter(|label| *label != interface),
        interface,
        index: header.index,
        address,
        prefix_length: header.prefix_len,
        // IPv6 uses the bit of a secondary address for a temporary one.
        is_transient: flags
            .intersects(AddressFlags::Secondary | AddressFlags::Deprecated | AddressFlags::Dadfailed),
        is_floating: header.prefix_len == full_prefix(address)
            && flags.contains(AddressFlags::Noprefixroute | AddressFlags::Deprecated),
        added_at,
    })
}

/// A network interface.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NetworkInterface {
    /// The kernel's number for the interface.
    pub index: u32,
    /// True if the interface is up and has a carrier.
    pub is_up: bool,
    /// The Ethernet address. Other kinds of link have no neighbours to announce anything to.
    pub(super) mac: Option<[u8; 6]>,
}

pub(super) fn read_link(index: u32) -> io::Result<NetworkInterface> {
    let body = call_kernel(libc::RTM_GETLINK, 0, &LinkHeader { index, ..LinkHeader::default() })?.concat();
    let header = LinkHeader::parse(&body).map_err(io::Error::other)?;
    // Only one attribute is parsed, so that those of a newer kernel cannot cause an error.
    let mut attributes = NlasIterator::new(&body[header.buffer_len()..]).flatten();
    let mac = attributes.find(|it| it.kind() == libc::IFLA_ADDRESS).and_then(|it| it.value().try_into().ok());
    Ok(NetworkInterface {
        index,
        is_up: header.flags.contains(LinkFlags::Up | LinkFlags::LowerUp),
        mac: mac.filter(|_| header.link_layer_type == LinkLayerType::Ether),
    })
}
