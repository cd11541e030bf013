//! The networks of a host, and which of them can carry a floating address.

use core::net::IpAddr;
use std::collections::BTreeSet;

use super::FloatingAddress;

/// One of a host's own addresses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostNetwork {
    pub interface: String,
    pub ip: IpAddr,
    pub prefix_length: u8,
    /// True if the interface is up and has a carrier.
    pub is_up: bool,
}

impl HostNetwork {
    pub fn contains(&self, other: IpAddr) -> bool {
        let differing_bits = match (self.ip, other) {
            (IpAddr::V4(own), IpAddr::V4(other)) => u128::from(own.to_bits() ^ other.to_bits()) << 96,
            (IpAddr::V6(own), IpAddr::V6(other)) => own.to_bits() ^ other.to_bits(),
            _ => return false,
        };
        differing_bits.leading_zeros() >= u32::from(self.prefix_length)
    }

    /// True if this network could carry the floating address.
    pub fn is_meant_by(&self, address: &FloatingAddress) -> bool {
        address.interface.as_ref().map_or_else(|| self.contains(address.ip), |name| self.interface == *name)
    }

    /// True for the first and the last address of an IPv4 subnet, which no host may have.
    fn is_reserved(&self, other: IpAddr) -> bool {
        let IpAddr::V4(address) = other else { return false };
        let host_bits = u32::MAX.checked_shr(self.prefix_length.into()).unwrap_or(0);
        host_bits > 1 && self.contains(other) && [0, host_bits].contains(&(address.to_bits() & host_bits))
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HostNetworks(pub Vec<HostNetwork>);

impl HostNetworks {
    /// The interface on which the host has this address without Quorate.
    pub fn find_own(&self, ip: IpAddr) -> Option<&str> {
        self.0.iter().find(|network| network.ip == ip).map(|network| network.interface.as_str())
    }

    /// Chooses the network for a floating address, or explains why there is none. The network may be down.
    pub fn choose_network(&self, address: &FloatingAddress) -> Result<&HostNetwork, String> {
        let ip = address.ip;
        if let Some(interface) = self.find_own(ip) {
            return Err(format!("{ip} is already configured on {interface}, and not by Quorate"));
        }
        if self.0.iter().any(|network| network.is_reserved(ip)) {
            return Err(format!("{ip} is the network or broadcast address of its subnet"));
        }
        let fitting = self.0.iter().filter(|network| network.is_meant_by(address));
        fitting.max_by_key(|network| (network.is_up, network.prefix_length)).ok_or_else(|| {
            match &address.interface {
                Some(name) => format!("the interface {name} is missing or has no address of its own"),
                None => format!("no interface is in the subnet of {ip}; name one with address.interface"),
            }
        })
    }
}

/// What a deploy knows about the networks of the cluster. It is empty where a file is checked without a cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KnownNetworks {
    /// The networks of all nodes.
    pub subnets: Vec<HostNetwork>,
    /// The addresses that services already have. Deploying such a file again has to work.
    pub deployed: BTreeSet<IpAddr>,
}

impl KnownNetworks {
    /// Returns the reason and the remedy if a new address is written with a subnet that no host has. The address is added
    /// without a route, so the prefix length would be ignored in silence.
    pub fn explain_wrong_prefix(&self, ip: IpAddr, length: u8) -> Option<(String, String)> {
        let containing = || self.subnets.iter().filter(|network| network.contains(ip));
        if self.subnets.is_empty()
            || self.deployed.contains(&ip)
            || containing().any(|it| it.prefix_length == length)
        {
            return None;
        }
        let why = format!(
            "no node is in the subnet of {ip}/{length}, and Quorate adds no route for a floating address"
        );
        Some(match containing().next() {
            Some(network) => {
                (why, format!("write {ip}/{}, as the nodes have it, or just {ip}", network.prefix_length))
            }
            None => (
                why,
                format!("write {ip} with address.interface, and add the route on the hosts if they need one"),
            ),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_goes_to_the_narrowest_subnet_or_the_named_interface() {
        let reported =
            [("eth0", "10.0.0.9", 16, true), ("eth1", "10.0.1.9", 24, true), ("eth2", "fd00::9", 64, false)];
        let networks = reported.map(|(name, ip, prefix_length, is_up)| HostNetwork {
            interface: name.to_owned(),
            ip: ip.parse().unwrap(),
            prefix_length,
            is_up,
        });
        let networks = HostNetworks(networks.into());
        for (ip, interface, expected) in [
            ("10.0.0.50", None, "eth0"),
            ("10.0.1.50", None, "eth1"),
            ("fd00::50", None, "eth2"),
            ("203.0.113.5", Some("eth0"), "eth0"),
            ("203.0.113.5", None, "no interface is in the subnet"),
            ("10.0.0.50", Some("eth9"), "the interface eth9 is missing"),
            ("10.0.1.9", None, "10.0.1.9 is already configured on eth1"),
            ("10.0.1.255", None, "10.0.1.255 is the network or broadcast address"),
        ] {
            let interface = interface.map(str::to_owned);
            let address =
                FloatingAddress { ip: ip.parse().unwrap(), interface, attach: Vec::new(), secret: None };
            let chosen = networks.choose_network(&address).map_or_else(|why| why, |it| it.interface.clone());
            assert!(chosen.starts_with(expected), "{ip}: {chosen}");
        }
    }
}
