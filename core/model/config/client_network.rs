//! An address or a network of clients, as in `service.private_clients` and a front's trusted proxies.

use core::net::IpAddr;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ClientNetwork {
    pub address: IpAddr,
    pub prefix_length: u8,
}

impl ClientNetwork {
    pub fn contains(&self, address: IpAddr) -> bool {
        let shared_bits = match (self.address, address.to_canonical()) {
            (IpAddr::V4(own), IpAddr::V4(other)) => (own.to_bits() ^ other.to_bits()).leading_zeros(),
            (IpAddr::V6(own), IpAddr::V6(other)) => (own.to_bits() ^ other.to_bits()).leading_zeros(),
            _ => return false,
        };
        shared_bits >= u32::from(self.prefix_length)
    }
}

impl fmt::Display for ClientNetwork {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.address, self.prefix_length)
    }
}

impl From<ClientNetwork> for String {
    fn from(network: ClientNetwork) -> Self {
        network.to_string()
    }
}

impl TryFrom<String> for ClientNetwork {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

impl FromStr for ClientNetwork {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (address, length) =
            text.split_once('/').map_or((text, None), |(address, length)| (address, Some(length)));
        let address = address.parse::<IpAddr>().ok().ok_or("this is not an IP address or a network")?;
        let longest: u8 = if address.is_ipv4() { 32 } else { 128 };
        let length = length.map_or(Some(longest), |length| length.parse::<u8>().ok());
        let prefix_length =
            length.filter(|length| *length <= longest).ok_or("the prefix length is not valid")?;
        Ok(Self { address, prefix_length })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_a_network_of_one() {
        let read = |text: &str| text.parse::<ClientNetwork>().ok().map(|network| network.prefix_length);
        assert_eq!(["192.0.2.1", "2001:db8::1", "192.0.2.0/24"].map(read), [Some(32), Some(128), Some(24)]);
        assert_eq!(["a.example", "192.0.2.0/33", "192.0.2.0/"].map(read), [None; 3]);
    }

    #[test]
    fn a_network_contains_the_addresses_of_its_prefix_and_family() {
        let network: ClientNetwork = "192.0.2.128/25".parse().unwrap();
        let addresses = ["192.0.2.255", "::ffff:192.0.2.128", "192.0.2.127", "2001:db8::1"];
        assert_eq!(addresses.map(|text| network.contains(text.parse().unwrap())), [true, true, false, false]);
    }
}
