//! The stable names and addresses of services, and where they lead. Such an address never appears on the wire: each host
//! translates it to an instance.

use core::net::{Ipv4Addr, SocketAddrV4};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::ids::{InstanceId, NodeId, Token};
use crate::spec::Transport;

pub const NAME_SUFFIX: &str = ".quorate.internal";
pub const RANGE_SETTING: &str = "service.address_range";

/// The networks that the internet does not route.
const RESERVED: [AddressRange; 5] = [
    AddressRange::new(Ipv4Addr::new(10, 0, 0, 0), 8),
    AddressRange::new(Ipv4Addr::new(100, 64, 0, 0), 10),
    AddressRange::new(Ipv4Addr::new(172, 16, 0, 0), 12),
    AddressRange::new(Ipv4Addr::new(192, 168, 0, 0), 16),
    AddressRange::new(Ipv4Addr::new(198, 18, 0, 0), 15),
];

/// The first is set aside for benchmarks (RFC 2544). Unlike a private network, it is hardly ever behind the default route.
pub const USUAL_RANGES: [AddressRange; 3] = [
    AddressRange::new(Ipv4Addr::new(198, 18, 64, 0), 18),
    AddressRange::new(Ipv4Addr::new(10, 251, 64, 0), 18),
    AddressRange::new(Ipv4Addr::new(100, 125, 64, 0), 18),
];

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddressRange {
    pub first: Ipv4Addr,
    pub prefix_length: u8,
}

impl AddressRange {
    pub const fn new(first: Ipv4Addr, prefix_length: u8) -> Self {
        Self { first, prefix_length }
    }

    pub fn contains(self, address: Ipv4Addr) -> bool {
        (self.first.to_bits() ^ address.to_bits()).leading_zeros() >= u32::from(self.prefix_length)
    }

    /// True if this range would hide a part of the route's network. Default routes, and the halves into which VPNs split
    /// them, name no network.
    pub fn hides(self, route: Self) -> bool {
        route.prefix_length >= 8 && (self.contains(route.first) || route.contains(self.first))
    }

    pub fn choose_free(routes: &[Self]) -> Option<Self> {
        USUAL_RANGES.into_iter().find(|range| !routes.iter().any(|route| range.hides(*route)))
    }

    fn host_mask(self) -> u32 {
        u32::MAX.checked_shr(self.prefix_length.into()).unwrap_or(0)
    }

    /// The number of addresses without the first and the last.
    pub fn capacity(self) -> u64 {
        u64::from(self.host_mask().saturating_sub(1))
    }

    /// Counts through the addresses, and begins again after the last.
    pub fn address_at(self, count: u64) -> Ipv4Addr {
        Ipv4Addr::from_bits(self.first.to_bits() | (count % self.capacity().max(1) + 1) as u32)
    }
}

impl FromStr for AddressRange {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let read = || {
            let (first, length) = text.split_once('/')?;
            Some(Self::new(first.parse().ok()?, length.parse().ok()?))
        };
        let is_usable = |range: &Self| {
            (16..=24).contains(&range.prefix_length)
                && range.first.to_bits() & range.host_mask() == 0
                && RESERVED.iter().any(|reserved| reserved.contains(range.first))
        };
        read()
            .filter(is_usable)
            .ok_or("use off, or an unused private IPv4 network of /16 to /24, such as 198.18.64.0/18")
    }
}

impl fmt::Display for AddressRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.first, self.prefix_length)
    }
}

/// The value of [`RANGE_SETTING`].
pub fn format_range(range: Option<AddressRange>) -> String {
    range.map_or_else(|| "off".to_owned(), |range| range.to_string())
}

/// New connections go to the back ends of the best standing that a port has. Open connections stay in every standing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum BackendStanding {
    Serving,
    /// It probably still serves: news of it is overdue, or it is about to stop.
    Reserve,
    /// Its node is lost. The instance may outlive the node's process, so it counts for as long as its port answers.
    Orphaned,
    /// It is known to be unfit, and gets no new connection.
    Unfit,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackendPort {
    pub transport: Transport,
    /// The port that clients use with the name.
    pub dialled: u16,
    pub target: SocketAddrV4,
    pub in_container: Option<u16>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NameBackend {
    pub instance: InstanceId,
    pub node: NodeId,
    pub standing: BackendStanding,
    pub ports: Vec<BackendPort>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NameEntry {
    pub address: Ipv4Addr,
    pub backends: Vec<NameBackend>,
}

/// Where all names lead, as one node sees it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NameMap {
    /// The position of the log at the last change; `None` until anything is known.
    pub as_of: Option<Token>,
    pub range: Option<AddressRange>,
    /// By whole host name.
    pub entries: BTreeMap<String, NameEntry>,
}

/// How a map differs from the one that an agent was sent before.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NameMapUpdate {
    changed: NameMap,
    removed: Vec<String>,
}

impl NameMap {
    pub fn changes_since(&self, sent: &Self) -> NameMapUpdate {
        let changed = self.entries.iter().filter(|(name, entry)| sent.entries.get(*name) != Some(*entry));
        let entries = changed.map(|(name, entry)| (name.clone(), entry.clone())).collect();
        NameMapUpdate {
            changed: Self { as_of: self.as_of, range: self.range, entries },
            removed: sent.entries.keys().filter(|name| !self.entries.contains_key(*name)).cloned().collect(),
        }
    }

    pub fn apply_update(&mut self, update: NameMapUpdate) {
        self.as_of = update.changed.as_of;
        self.range = update.changed.range;
        self.entries.extend(update.changed.entries);
        for name in &update.removed {
            self.entries.remove(name);
        }
    }
}

pub type HostNames = BTreeMap<String, Ipv4Addr>;

/// The address and port that a client has dialled, and where its connection went.
pub type TranslatedPath = (Transport, SocketAddrV4, SocketAddrV4);

/// What one host does with the addresses of services.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Translations {
    pub names: HostNames,
    /// The targets of new connections.
    pub targets: BTreeMap<(Transport, SocketAddrV4), Vec<SocketAddrV4>>,
    /// Open connections are reset when their path leaves this set.
    pub open_paths: BTreeSet<TranslatedPath>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_is_private_aligned_and_beside_every_route() {
        for wrong in ["8.8.0.0/16", "10.0.0.1/24", "10.0.0.0/8", "10.0.0.0/99", "fd00::/16", "10.0.0.0"] {
            assert!(wrong.parse::<AddressRange>().is_err(), "{wrong}");
        }
        let half_of_default = AddressRange::new(Ipv4Addr::new(128, 0, 0, 0), 1);
        let one_host = AddressRange::new(Ipv4Addr::new(198, 18, 70, 9), 32);
        assert_eq!(AddressRange::choose_free(&[half_of_default]), Some(USUAL_RANGES[0]));
        assert_eq!(AddressRange::choose_free(&[one_host, RESERVED[0]]), Some(USUAL_RANGES[2]));
        assert_eq!(AddressRange::choose_free(&RESERVED), None);
    }
}
