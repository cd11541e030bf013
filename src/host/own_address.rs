//! Finds the address at which other hosts reach this one, from the kernel's routes and interfaces. Sends no packets.
//!
//! A node keeps its address, so it must not take a floating one, which may move to another host. The kernel does not
//! mark those. They are recognised by how tools add them: after the host's own address, and as a secondary address, an
//! alias, or an address without a subnet.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs, UdpSocket};

use anyhow::{Context, bail};

use crate::network::{InterfaceAddress, list_interface_addresses, read_link};

/// An address reserved for documentation, used to look up the default route.
const ELSEWHERE: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)), 9);
const ELSEWHERE_V6: SocketAddr =
    SocketAddr::new(IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0xffff, 0, 0, 0, 0, 1)), 9);

/// How the bridges of Docker, Podman and libvirt are named. Every host has the same address on them.
const ENGINE_BRIDGES: [&str; 5] = ["docker", "br-", "podman", "cni-", "virbr"];

/// How other networks are named that end within a host.
const GUEST_NETWORKS: [&str; 10] =
    ["lxdbr", "lxcbr", "incusbr", "cni", "flannel", "cilium", "kube-", "veth", "vboxnet", "vmnet"];

/// True if the internet does not route this address.
pub fn is_private(address: IpAddr) -> bool {
    match address {
        // Tailscale and some providers use 100.64.0.0/10.
        IpAddr::V4(ip) => ip.is_private() || ip.is_loopback() || matches!(ip.octets(), [100, 64..128, ..]),
        IpAddr::V6(ip) => ip.is_unique_local() || ip.is_loopback(),
    }
}

/// An address that was missing when the node started, such as that of a tunnel, looked like NAT then. A private address is
/// never replaced by a public one.
pub fn choose_listen_address(advertised: &str, found_at_start: IpAddr) -> IpAddr {
    let Ok(advertised) = advertised.parse::<IpAddr>() else { return found_at_start };
    let would_expose = is_private(advertised) && !is_private(found_at_start);
    if would_expose || UdpSocket::bind((advertised, 0)).is_ok() { advertised } else { found_at_start }
}

/// The addresses at which another host may reach this one.
fn list_outer_addresses() -> Vec<InterfaceAddress> {
    let mut all = list_addresses().unwrap_or_default();
    all.retain(|one| {
        let is_inner =
            ENGINE_BRIDGES.iter().chain(&GUEST_NETWORKS).any(|name| one.interface.starts_with(name));
        !is_inner && one.interface != "lo" && read_link(one.index).is_ok_and(|link| link.is_up)
    });
    all
}

/// The interfaces among which a user can choose, each with its lasting addresses.
pub fn list_choices() -> Vec<(String, IpAddr)> {
    let lasting = list_outer_addresses().into_iter().filter(|one| !one.is_transient);
    lasting.map(|one| (one.interface, one.address)).collect()
}

/// The address for a new cluster: one on a private network, if the host has any.
pub fn find_private_address() -> anyhow::Result<IpAddr> {
    let all = list_outer_addresses();
    let own = find_own_address()?;
    // A host whose only default route is of IPv6 may have IPv4 addresses that lead to no other host.
    let leads_out =
        address_towards(ELSEWHERE).is_some() || all.iter().any(|one| one.address == own && is_on_lan(one));
    let of_ipv6 = address_towards(ELSEWHERE_V6)
        .filter(|address| !leads_out && all.iter().any(|one| one.address == *address));
    Ok(prefer_private(of_ipv6.unwrap_or(own), &all))
}

/// A private address without a subnet is a provider's, which probably translates a public one to it.
fn is_on_lan(one: &InterfaceAddress) -> bool {
    is_private(one.address) && one.prefix_length < if one.address.is_ipv4() { 32 } else { 128 }
}

/// A private address on the public interface does not count, because providers use those for their own purposes.
fn prefer_private(of_default_route: IpAddr, all: &[InterfaceAddress]) -> IpAddr {
    let Some(public) = all.iter().find(|one| one.address == of_default_route && !is_on_lan(one)) else {
        return of_default_route;
    };
    let private = || all.iter().filter(|one| one.interface != public.interface && is_private(one.address));
    let is_tunnel =
        |name: &str| ["wg", "tailscale", "tun", "tap", "zt"].iter().any(|kind| name.starts_with(kind));
    choose_address(private().filter(|one| !is_tunnel(&one.interface)))
        .or_else(|| choose_address(private()).filter(|_| !is_private(of_default_route)))
        .unwrap_or(of_default_route)
}

/// The addresses at which strangers may reach this host, if its node is known to the others as `advertised`.
pub fn list_public_addresses(advertised: IpAddr) -> Vec<IpAddr> {
    let of_default_route = address_towards(ELSEWHERE).filter(|address| *address != advertised);
    let all = list_outer_addresses().into_iter().map(|one| one.address);
    all.filter(|address| !is_private(*address) || Some(*address) == of_default_route).collect()
}

/// The address of this host at which traffic for `advertised` arrives, for a node that listens on `bound`.
pub fn find_local_address(advertised: &str, bound: IpAddr) -> IpAddr {
    let is_own = |address: &IpAddr| UdpSocket::bind((*address, 0)).is_ok();
    if let Some(address) = advertised.parse().ok().filter(is_own) {
        return address;
    }
    if !bound.is_unspecified() {
        return bound;
    }
    // Debian resolves a host's own name to a loopback address.
    let resolved = (advertised, 0).to_socket_addrs().into_iter().flatten().map(|address| address.ip());
    let mut usable = resolved.filter(|address| !address.is_loopback() || advertised == "localhost");
    usable.find(is_own).or_else(|| find_own_address().ok()).unwrap_or(Ipv4Addr::LOCALHOST.into())
}

/// Returns this host's own address on the route to `target`.
pub fn address_towards(target: SocketAddr) -> Option<IpAddr> {
    let any = if target.is_ipv4() { IpAddr::V4(Ipv4Addr::UNSPECIFIED) } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    // Connecting a datagram socket selects a route and sends nothing.
    socket.connect(target).ok()?;
    let source = Some(socket.local_addr().ok()?.ip()).filter(|address| !address.is_unspecified())?;
    Some(replace_floating(source, &list_addresses().unwrap_or_default()))
}

/// The address by which this host reaches others: that of its default route or, without one, of its first interface.
pub fn find_own_address() -> anyhow::Result<IpAddr> {
    if let Some(address) = address_towards(ELSEWHERE).filter(|address| !address.is_loopback()) {
        return Ok(address);
    }
    // Load balancers put shared addresses on the loopback interface.
    choose_address(list_addresses()?.iter().filter(|one| one.interface != "lo"))
        .context("this host has no address but loopback; connect it to a network, or name one with --address")
}

/// The host's own address on the interface with this name, or the address of the alias with this name.
pub fn interface_address(name: &str) -> anyhow::Result<IpAddr> {
    let known = list_addresses()?;
    let of_alias = known.iter().find(|one| one.alias.as_deref() == Some(name)).map(|one| one.address);
    if let Some(address) =
        of_alias.or_else(|| choose_address(known.iter().filter(|one| one.interface == name)))
    {
        return Ok(address);
    }
    let lasting = known.iter().filter(|one| !one.is_transient);
    let lasting: Vec<String> = lasting.map(|one| format!("{} ({})", one.interface, one.address)).collect();
    bail!("no interface {name} has an address here; there are: {}", lasting.join(", "))
}

/// Lists the interfaces' addresses, except for loopback and link-local ones.
fn list_addresses() -> anyhow::Result<Vec<InterfaceAddress>> {
    list_interface_addresses().context("cannot list this host's addresses; name one with --address")
}

/// Returns the candidate that is least likely to float, preferring IPv4.
fn choose_address<'a>(candidates: impl Iterator<Item = &'a InterfaceAddress>) -> Option<IpAddr> {
    let lasting = candidates.filter(|one| !one.is_transient);
    let best = lasting.min_by_key(|&one| {
        let has_no_subnet = one.prefix_length >= if one.address.is_ipv4() { 32 } else { 128 };
        let is_of_engine = ENGINE_BRIDGES.iter().any(|prefix| one.interface.starts_with(prefix));
        (
            is_of_engine,
            one.address.is_ipv6(),
            has_no_subnet,
            one.alias.is_some(),
            &one.interface,
            one.added_at,
        )
    });
    best.map(|one| one.address)
}

/// Replaces the source address that the kernel chose by the host's own address in the same subnet. The kernel takes a
/// floating address if a route names it, if it is the target itself, or if it is the newest IPv6 address.
fn replace_floating(source: IpAddr, all: &[InterfaceAddress]) -> IpAddr {
    let Some(chosen) = all.iter().find(|one| one.address == source) else { return source };
    let is_in_subnet = |one: &&InterfaceAddress| one.to_network(true).contains(source);
    let on_interface = all.iter().filter(|one| one.interface == chosen.interface);
    choose_address(on_interface.filter(is_in_subnet)).unwrap_or(source)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(interface: &str, text: &str, added_at: u32) -> InterfaceAddress {
        let (address, prefix_length) = text.split_once('/').unwrap();
        InterfaceAddress {
            interface: interface.to_owned(),
            alias: None,
            address: address.parse().unwrap(),
            prefix_length: prefix_length.parse().unwrap(),
            is_transient: false,
            is_floating: false,
            is_unmarked: false,
            index: 1,
            added_at,
        }
    }

    #[test]
    fn an_address_that_comes_late_is_not_taken_for_nat() {
        for (advertised, found_at_start, expected) in [
            ("127.0.0.1", "10.0.0.1", "127.0.0.1"),
            ("10.8.0.1", "203.0.113.1", "10.8.0.1"),
            ("203.0.113.1", "10.0.0.1", "10.0.0.1"),
        ] {
            assert_eq!(
                choose_listen_address(advertised, found_at_start.parse().unwrap()).to_string(),
                expected
            );
        }
    }

    #[test]
    fn loopback_is_reached_from_loopback_and_unknown_interfaces_are_named_with_those_there_are() {
        let near = address_towards("127.0.0.1:9".parse().unwrap());
        assert_eq!(near, Some(Ipv4Addr::LOCALHOST.into()));
        let refused = interface_address("no-such-0").unwrap_err().to_string();
        assert!(refused.contains("no-such-0") && refused.contains("there are"), "{refused}");
    }

    #[test]
    fn no_kind_of_floating_address_is_chosen() {
        let own = address("eth0", "10.0.0.9/24", 5);
        for floating in [
            InterfaceAddress { is_transient: true, ..address("eth0", "10.0.0.2/24", 1) },
            InterfaceAddress { alias: Some("eth0:1".to_owned()), ..address("eth0", "10.0.0.2/25", 1) },
            address("eth0", "10.0.0.2/32", 1),
            address("dummy0", "10.0.0.2/32", 1),
            address("eth0", "10.1.0.2/24", 9),
        ] {
            assert_eq!(choose_address([&floating, &own].into_iter()), Some(own.address), "{floating:?}");
        }
    }

    #[test]
    fn a_new_cluster_takes_the_private_network_unless_its_default_route_is_on_one() {
        for (of_default_route, others, expected) in [
            ("203.0.113.9/32", &[("enp7s0", "10.0.0.2/32"), ("wg0", "10.8.0.1/24")][..], "10.0.0.2"),
            ("203.0.113.9/20", &[("eth0", "10.19.0.5/16"), ("eth1", "10.114.0.2/20")], "10.114.0.2"),
            ("203.0.113.9/24", &[("tailscale0", "100.101.2.3/32")], "100.101.2.3"),
            ("203.0.113.9/24", &[("eth1", "198.51.100.1/24")], "203.0.113.9"),
            ("2001:db8::9/64", &[("eth1", "fd00::9/64")], "fd00::9"),
            ("192.168.1.9/24", &[("eth1", "10.0.0.2/24")], "192.168.1.9"),
            ("10.128.0.9/32", &[("wg0", "10.8.0.1/24")], "10.128.0.9"),
        ] {
            let mut all = vec![address("eth0", of_default_route, 1)];
            all.extend(others.iter().map(|(interface, text)| address(interface, text, 2)));
            assert_eq!(prefer_private(all[0].address, &all).to_string(), expected);
        }
    }

    #[test]
    fn the_bridge_of_an_engine_is_the_last_choice() {
        let all = [address("docker0", "172.17.0.1/16", 1), address("eth0", "10.0.0.9/24", 5)];
        assert_eq!(choose_address(all.iter()), Some(all[1].address));
    }

    #[test]
    fn the_source_of_a_route_is_replaced_only_within_its_subnet() {
        let all = [
            address("eth0", "10.0.0.2/32", 9),
            address("eth0", "10.0.0.9/24", 1),
            address("eth0", "10.1.0.9/24", 2),
            address("eth0", "203.0.113.9/32", 3),
            address("eth0", "2001:db8::2/64", 9),
            address("eth0", "2001:db8::9/64", 1),
        ];
        let replaced = |source: &str| replace_floating(source.parse().unwrap(), &all).to_string();
        assert_eq!(["10.0.0.2", "2001:db8::2"].map(replaced), ["10.0.0.9", "2001:db8::9"]);
        assert_eq!(["10.1.0.9", "203.0.113.9"].map(replaced), ["10.1.0.9", "203.0.113.9"]);
    }
}
