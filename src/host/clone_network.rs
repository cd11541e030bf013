//! The names and addresses of the networks of clones, on which the node's seal and its container engine have to agree.

use std::net::Ipv4Addr;

use quorate_model::ids::GroupName;
use quorate_model::names::AddressRange;
use xxhash_rust::xxh3::xxh3_64;

/// This range is set aside for benchmarks (RFC 2544), so clones use up none of the engine's few default subnets.
pub const SUBNETS: AddressRange = AddressRange::new(Ipv4Addr::new(198, 19, 0, 0), 16);
/// The name server of a clone. Nothing answers there (RFC 5737), so each lookup of a foreign name ends at the seal.
pub const NAME_SERVER: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);
const SUBNET_PREFIX_LENGTH: u8 = 26;
const TABLE_PREFIX: &str = "quorate_seal_";
const ID_DIGITS: usize = 5;

/// Tells the seal of one node from those of other nodes on the same host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SealId(String);

impl SealId {
    /// `owner` is the name of the node's guard.
    pub fn of_owner(owner: &str) -> Self {
        Self(format!("{owner:.ID_DIGITS$}"))
    }

    pub fn of_table(table: &str) -> Option<Self> {
        let is_id = |id: &&str| id.len() == ID_DIGITS && id.bytes().all(|byte| byte.is_ascii_hexdigit());
        table.strip_prefix(TABLE_PREFIX).filter(is_id).map(Self::of_owner)
    }

    pub fn table(&self) -> String {
        format!("{TABLE_PREFIX}{}", self.0)
    }

    pub fn bridge_prefix(&self) -> String {
        format!("br-5e{}", self.0)
    }

    /// The name has the form of Docker's own, so the rules for the bridges of containers apply to it too.
    pub fn name_bridge(&self, clone: &GroupName) -> String {
        format!("{}{:05x}", self.bridge_prefix(), xxh3_64(clone.as_str().as_bytes()) >> 44)
    }

    /// The group of the kernel's packet log. Other programs use low numbers.
    pub fn log_group(&self) -> u16 {
        0x8000 | xxh3_64(self.0.as_bytes()) as u16
    }
}

/// The search begins at a place that depends on the bridge, so that nodes which share an engine hardly ever compete.
pub fn choose_subnet(bridge: &str, taken: &[AddressRange]) -> Option<AddressRange> {
    let count = 1_u32 << (SUBNET_PREFIX_LENGTH - SUBNETS.prefix_length);
    let first = xxh3_64(bridge.as_bytes()) as u32 % count;
    let offsets = (first..first + count).map(|number| (number % count) << (32 - SUBNET_PREFIX_LENGTH));
    offsets
        .map(|offset| {
            AddressRange::new(Ipv4Addr::from_bits(SUBNETS.first.to_bits() | offset), SUBNET_PREFIX_LENGTH)
        })
        .find(|subnet| !taken.iter().any(|other| subnet.hides(*other)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bridge_has_the_longest_name_that_the_kernel_takes() {
        let id = SealId::of_owner("0123456789abcdef");
        assert_eq!(id.name_bridge(&"shop-pr12".parse().unwrap()).len(), 15);
        assert_eq!(SealId::of_table(&id.table()), Some(id));
        assert_eq!(SealId::of_table("quorate_seal_01234_1"), None);
    }

    #[test]
    fn a_subnet_is_beside_all_that_are_taken() {
        let first = choose_subnet("bridge", &[]).unwrap();
        let second = choose_subnet("bridge", &[first]).unwrap();
        assert!(SUBNETS.contains(first.first) && SUBNETS.contains(second.first) && !first.hides(second));
        assert_eq!(choose_subnet("bridge", &[SUBNETS]), None);
    }
}
