//! An entry of `service.private_clients`: an address or a network that may use this node's private ports.

use core::net::IpAddr;
use std::str::FromStr;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClientNetwork {
    pub address: IpAddr,
    pub prefix_length: u8,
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
}
