//! Lists the addresses of this host's network interfaces. Unlike `getifaddrs`, the routing socket also tells which
//! addresses are secondary or temporary, and when each one was added.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::sync::LazyLock;

use netlink_packet_core::{NLM_F_DUMP, NlasIterator, Parseable};
use netlink_packet_route::address::{AddressAttribute, AddressFlags, AddressMessage};
use netlink_packet_route::link::{LinkFlags, LinkHeader, LinkLayerType};
use quorate_model::address::{HostNetwork, MacAddress};
use quorate_model::level::parse_version;
use rustix::net::netdevice::index_to_name;
use rustix::net::{AddressFamily, SocketFlags, SocketType, socket_with};

use super::netlink::call_kernel;

/// The metric that marks an address as a floating one of Quorate. It has no effect, because such an address has no route.
/// `IFA_PROTO` was made for this purpose, but needs Linux 5.18.
pub(super) const OWN_METRIC: u32 = 7_001_007;
/// More interfaces than this are not reported.
const MAX_MACS: usize = 32;
/// The size of `struct ifinfomsg`.
const LINK_HEADER_BYTES: usize = 16;

/// False before Linux 4.18, which drops the metric of an address. The form alone has to do there.
static KEEPS_METRIC: LazyLock<bool> =
    LazyLock::new(|| parse_version(&rustix::system::uname().release().to_string_lossy()) >= [4, 18, 0]);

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
    /// True if a guard has added the address.
    pub is_floating: bool,
    /// True if it has the form of a floating address without the mark. Guards before release 0.10 add theirs like that, and so
    /// does keepalived for IPv6.
    pub is_unmarked: bool,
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
    let mut is_marked = !*KEEPS_METRIC;
    let mut flags = AddressFlags::from_bits_retain(header.flags.bits().into());
    for attribute in message.attributes {
        match attribute {
            // On a point-to-point link, `Address` is the other end.
            AddressAttribute::Address(ip) => address = address.or(Some(ip)),
            AddressAttribute::Local(ip) => address = Some(ip),
            AddressAttribute::Label(text) => label = Some(text),
            AddressAttribute::CacheInfo(times) => added_at = times.cstamp,
            AddressAttribute::Flags(all) => flags = all,
            AddressAttribute::RoutePriority(metric) => is_marked |= metric == OWN_METRIC,
            _ => {}
        }
    }
    let address = address.filter(|address| match address {
        IpAddr::V4(ip) => !ip.is_loopback() && !ip.is_link_local(),
        IpAddr::V6(ip) => !ip.is_loopback() && !ip.is_unicast_link_local(),
    })?;
    let interface = name_of(header.index)?;
    let has_form = header.prefix_len == full_prefix(address)
        && flags.contains(AddressFlags::NoPrefixRoute | AddressFlags::Deprecated);
    Some(InterfaceAddress {
        alias: label.filter(|label| *label != interface),
        interface,
        index: header.index,
        address,
        prefix_length: header.prefix_len,
        // IPv6 uses the bit of a secondary address for a temporary one.
        is_transient: flags
            .intersects(AddressFlags::Secondary | AddressFlags::Deprecated | AddressFlags::DadFailed),
        is_floating: has_form && is_marked,
        is_unmarked: has_form && !is_marked,
        added_at,
    })
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NetworkInterface {
    pub index: u32,
    /// True if the interface is up and has a carrier.
    pub is_up: bool,
    /// The Ethernet address. Other kinds of link have no neighbours to announce anything to.
    pub(super) mac: Option<[u8; 6]>,
}

pub(crate) fn read_link(index: u32) -> io::Result<NetworkInterface> {
    let mut header = LinkHeader::default();
    header.index = index;
    let body = call_kernel(libc::RTM_GETLINK, 0, &header)?.concat();
    parse_link(&body)
}

/// The Ethernet addresses with which this host may answer. The ports of a bridge or a bond never do.
pub fn list_own_macs() -> io::Result<BTreeSet<MacAddress>> {
    let bodies = call_kernel(libc::RTM_GETLINK, NLM_F_DUMP, &LinkHeader::default())?;
    let links = bodies.iter().filter(|body| find_attribute(body, libc::IFLA_MASTER).is_none());
    let up = links.filter_map(|body| parse_link(body).ok()).filter(|link| link.is_up);
    Ok(up.filter_map(|link| link.mac.map(MacAddress)).take(MAX_MACS).collect())
}

/// Only the attributes that are needed are parsed, so that those of a newer kernel cannot cause an error.
fn find_attribute(link: &[u8], kind: u16) -> Option<Vec<u8>> {
    let mut attributes = NlasIterator::new(link.get(LINK_HEADER_BYTES..)?).ok()?;
    attributes.find(|it| it.kind_bare() == kind).map(|it| it.value().to_vec())
}

fn parse_link(body: &[u8]) -> io::Result<NetworkInterface> {
    let header = LinkHeader::parse(body).map_err(io::Error::other)?;
    let mac = find_attribute(body, libc::IFLA_ADDRESS).and_then(|bytes| bytes.try_into().ok());
    Ok(NetworkInterface {
        index: header.index,
        is_up: header.flags.contains(LinkFlags::Up | LinkFlags::LowerUp),
        mac: mac.filter(|_| header.link_layer_type == LinkLayerType::Ether),
    })
}
