//! Floating addresses: IP addresses that follow a service from host to host.
//!
//! An address is part of an exclusive instance's claim, and is released by the same evidence. Beside the guard and its
//! twin, the kernel is a third holder of its deadline (see `lifetime`).

mod lifetime;
mod neighbours;
mod networks;

use core::net::IpAddr;

pub use lifetime::{AddressLifetime, AddressRenewal, MIN_ADDRESS_GRACE, renew_address, renewal_limit};
pub use neighbours::{AddressSighting, MacAddress, NeighbourReport, ProbeHistory, WatchedAddress};
pub use networks::{HostNetwork, HostNetworks, KnownNetworks};
use serde::{Deserialize, Serialize};

use crate::ids::AssetName;

/// Stands in `attach` for the program that Quorate ships for Hetzner Cloud. Any other program has a full path.
pub const HETZNER: &str = "hetzner";

/// One entry under a service's key `address`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FloatingAddress {
    pub ip: IpAddr,
    /// The network interface. By default it is the one whose subnet contains the address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub interface: Option<String>,
    /// A command that makes a cloud provider route the address to this host.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub attach: Vec<String>,
    /// The secret that the command reads from its standard input.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret: Option<AssetName>,
}

impl From<IpAddr> for FloatingAddress {
    fn from(ip: IpAddr) -> Self {
        Self { ip, interface: None, attach: Vec::new(), secret: None }
    }
}
