//! Adds and removes floating addresses. Ours carry a mark, and an address without it is never touched.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;

use netlink_packet_core::{NLM_F_ACK, NLM_F_CREATE, NLM_F_REPLACE};
use netlink_packet_route::AddressFamily;
use netlink_packet_route::address::{AddressAttribute, AddressCacheInfo, AddressFlags, AddressMessage};
use quorate_model::address::{AddressLifetime, FloatingAddress, HostNetworks};
use rustix::thread::{CapabilitySet, capabilities};

use super::interfaces::{
    InterfaceAddress, NetworkInterface, OWN_METRIC, full_prefix, list_interface_addresses, read_link,
};
use super::netlink::call_kernel;

/// True if this process may add addresses and announce them.
pub fn may_add_addresses() -> bool {
    capabilities(None)
        .is_ok_and(|sets| sets.effective.contains(CapabilitySet::NET_ADMIN | CapabilitySet::NET_RAW))
}

/// This host's interfaces at one moment.
pub struct HostInterfaces {
    /// The host's own addresses. Those that provide a subnet come first.
    pub networks: HostNetworks,
    links: BTreeMap<String, NetworkInterface>,
    floating: Vec<InterfaceAddress>,
}

impl HostInterfaces {
    /// Asks the kernel.
    pub fn read() -> io::Result<Self> {
        Self::read_with_unmarked(&[])
    }

    /// Asks the kernel, and counts these addresses as floating even without the mark, which an earlier release did not set.
    pub fn read_with_unmarked(adopted: &[IpAddr]) -> io::Result<Self> {
        let is_ours =
            |it: &InterfaceAddress| it.is_floating || (it.is_unmarked && adopted.contains(&it.address));
        let (floating, mut own): (Vec<_>, Vec<_>) =
            list_interface_addresses()?.into_iter().partition(is_ours);
        own.sort_by_key(|it| it.is_transient || it.prefix_length == full_prefix(it.address));
        let mut links = BTreeMap::new();
        let mut networks = Vec::new();
        for address in own {
            if !links.contains_key(&address.interface) {
                match read_link(address.index) {
                    Err(error) if error.raw_os_error() == Some(libc::ENODEV) => continue,
                    link => links.insert(address.interface.clone(), link?),
                };
            }
            networks.push(address.to_network(links[&address.interface].is_up));
        }
        Ok(Self { networks: HostNetworks(networks), links, floating })
    }

    /// Chooses the interface for a floating address, or explains why there is none.
    pub fn choose_link(&self, address: &FloatingAddress) -> Result<NetworkInterface, String> {
        Ok(self.links[&self.networks.choose_network(address)?.interface])
    }

    /// The host's own address and its link, on the network on which another machine with this address would be a neighbour.
    pub(super) fn find_neighbourhood(&self, ip: IpAddr) -> Option<(IpAddr, NetworkInterface)> {
        let networks = self.networks.0.iter().filter(|it| it.is_up && it.ip != ip && it.contains(ip));
        networks.max_by_key(|it| it.prefix_length).map(|it| (it.ip, self.links[&it.interface]))
    }

    /// The number of the interface that has this floating address.
    pub fn find_floating(&self, ip: IpAddr) -> Option<u32> {
        self.floating.iter().find(|it| it.address == ip).map(|it| it.index)
    }
}

/// True if this host has the floating address now.
pub fn has_floating_address(ip: IpAddr) -> io::Result<bool> {
    Ok(list_interface_addresses()?.iter().any(|it| it.is_floating && it.address == ip))
}

/// Adds an address, or changes its lifetime.
///
/// The address has no subnet and is deprecated from the start, so the host never sends its own traffic from it. Duplicate
/// detection is skipped, because it would keep an IPv6 address unusable for almost two seconds.
pub fn set_floating_address(ip: IpAddr, link: NetworkInterface, lifetime: AddressLifetime) -> io::Result<()> {
    let mut times = AddressCacheInfo::default();
    times.ifa_valid = match lifetime {
        AddressLifetime::Forever => u32::MAX,
        AddressLifetime::Seconds(seconds) => seconds,
    };
    let mut flags = AddressFlags::NoPrefixRoute;
    flags.set(AddressFlags::NoDad, ip.is_ipv6());
    let mut message = build_message(ip, link.index);
    message.attributes.extend([
        AddressAttribute::CacheInfo(times),
        AddressAttribute::Flags(flags),
        AddressAttribute::RoutePriority(OWN_METRIC),
    ]);
    call_kernel(libc::RTM_NEWADDR, NLM_F_ACK | NLM_F_CREATE | NLM_F_REPLACE, &message).map(drop)
}

/// Removes the selected floating addresses. Succeeds only once a listing shows that they are gone.
pub fn remove_floating_addresses(is_selected: impl Fn(IpAddr) -> bool) -> io::Result<()> {
    remove_addresses(|it| it.is_floating && is_selected(it.address))
}

/// Removes addresses that a guard of an earlier release may have added, whether they have the mark or not.
pub fn remove_unmarked_addresses(adopted: &[IpAddr]) -> io::Result<()> {
    remove_addresses(|it| (it.is_floating || it.is_unmarked) && adopted.contains(&it.address))
}

fn remove_addresses(is_left: impl Fn(&InterfaceAddress) -> bool + Copy) -> io::Result<()> {
    let mut failure = None;
    for address in list_interface_addresses()?.into_iter().filter(is_left) {
        // This also fails if the kernel or the guard's twin was quicker, so the listing decides.
        failure = call_kernel(libc::RTM_DELADDR, NLM_F_ACK, &build_message(address.address, address.index))
            .err()
            .or(failure);
    }
    if list_interface_addresses()?.iter().any(is_left) {
        return Err(
            failure.unwrap_or_else(|| io::Error::other("another program has added the address again"))
        );
    }
    Ok(())
}

fn build_message(ip: IpAddr, index: u32) -> AddressMessage {
    let mut message = AddressMessage::default();
    message.header.family = if ip.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
    message.header.prefix_len = full_prefix(ip);
    message.header.index = index;
    message.attributes = vec![AddressAttribute::Local(ip), AddressAttribute::Address(ip)];
    message
}
