//! The nftables table that translates the addresses of services.
//!
//! The table always has the same chains and no sets, and a change replaces only rules. A packet that passes meanwhile
//! could miss both versions of a replaced hook or set, and its connection would be refused.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU32, Ordering};

use quorate_host::network::call_netlink;
use quorate_model::names::{AddressRange, Translations};
use rustix::net::netlink::NETFILTER;

use crate::messages::{NETFILTER_HEADER, push_attribute, read_attribute, run_tool};

/// The last bits of an address choose one of these chains, so that a new connection passes few rules.
const BUCKETS: u32 = 32;
/// Patterns cover the first connection of a container whose network has only just been made.
pub(crate) const ENGINE_BRIDGES: [&str; 4] = ["docker0", "br-*", "podman*", "cni-podman*"];
/// The translation comes before that of the engines, which have the priorities -100 and 100.
const HOOKS: [(&str, &str); 5] = [
    ("from_host", "nat hook output priority -110"),
    ("from_containers", "nat hook prerouting priority -110"),
    ("source", "nat hook postrouting priority 90"),
    ("rest_of_host", "filter hook output priority -5"),
    ("rest_of_containers", "filter hook forward priority -5"),
];
// From linux/netfilter/nf_tables.h.
pub(crate) const GET_TABLE: u16 = 0x0a01;
const GET_GENERATION: u16 = 0x0a10;
pub(crate) const TABLE_NAME: u16 = 1;
const GENERATION_ID: u16 = 1;
pub(crate) const INET_HEADER: [u8; 4] = [1, 0, 0, 0];
pub(crate) const PRIVATE_TABLE: &str = "inet quorate_private";

/// How often this process has changed the table of private ports, or the seal. That is no reason to load all names again.
static PRIVATE_CHANGES: AtomicU32 = AtomicU32::new(0);

/// True for a bridge such as `br-lan`, which only looks like one of Docker's.
pub(crate) fn is_lookalike(interface: &str) -> bool {
    interface
        .strip_prefix("br-")
        .is_some_and(|id| id.len() != 12 || !id.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

pub(crate) fn can_be_quoted(interface: &str) -> bool {
    !interface.contains(['"', '*', '\\'])
}

/// The table, as commands for `nft`.
#[derive(Default, PartialEq, Eq)]
pub(crate) struct TableRules {
    /// Creates and empties all chains, and adds the rules that concern no single service.
    common: String,
    buckets: Vec<String>,
}

impl TableRules {
    pub(crate) fn write_whole(&self) -> String {
        [self.common.as_str(), self.buckets.concat().as_str()].concat()
    }

    /// Replaces only the chains that differ, because a failover would wait for `nft` to load thousands of rules.
    pub(crate) fn write_changes(&self, loaded: &Self) -> String {
        if self.common != loaded.common {
            return self.write_whole();
        }
        let mut chains = Vec::new();
        for (bucket, (new, old)) in self.buckets.iter().zip(&loaded.buckets).enumerate() {
            if new != old {
                chains.push(format!("flush chain ip quorate services_{bucket}\n{new}"));
            }
        }
        chains.concat()
    }
}

/// `bridges` are those of this node's containers, and `interfaces` all that the host routes to.
pub(crate) fn write_rules(
    range: AddressRange,
    translations: &Translations,
    bridges: &BTreeSet<&str>,
    interfaces: &BTreeSet<&str>,
) -> TableRules {
    let mut lines = vec!["add table ip quorate".to_owned()];
    lines.extend(HOOKS.map(|(chain, hook)| format!("add chain ip quorate {chain} {{ type {hook}; }}")));
    lines.push("add chain ip quorate services".to_owned());
    lines.extend((0..BUCKETS).map(|bucket| format!("add chain ip quorate services_{bucket}")));
    lines.push("flush table ip quorate".to_owned());
    let mut add = |rule: String| lines.push(format!("add rule ip quorate {rule}"));
    add(format!("from_host ip daddr {range} goto services"));
    add(format!("from_containers ip daddr != {range} return"));
    for other in interfaces.difference(bridges).filter(|name| is_lookalike(name) && can_be_quoted(name)) {
        add(format!("from_containers iifname \"{other}\" return"));
    }
    for bridge in bridges.iter().copied().filter(|name| can_be_quoted(name)).chain(ENGINE_BRIDGES) {
        add(format!("from_containers iifname \"{bridge}\" goto services"));
    }
    // The answer has to return through this host, and a provider drops packets with a container's address.
    add(format!("source ct original ip daddr {range} oifname != \"lo\" masquerade"));
    for chain in ["rest_of_host", "rest_of_containers"] {
        add(format!("{chain} ip daddr != {range} return"));
        // A late packet of a sound connection is not translated, and a reset would end that connection.
        add(format!("{chain} ct state invalid drop"));
        add(format!("{chain} meta l4proto tcp reject with tcp reset"));
        add(format!("{chain} reject"));
    }
    for bucket in 0..BUCKETS {
        add(format!("services ip daddr & 0.0.0.{} == 0.0.0.{bucket} goto services_{bucket}", BUCKETS - 1));
    }
    let mut buckets = vec![String::new(); BUCKETS as usize];
    for ((transport, dialled), targets) in &translations.targets {
        let address = dialled.ip();
        let bucket = (address.to_bits() % BUCKETS) as usize;
        let head = format!(
            "add rule ip quorate services_{bucket} ip daddr {address} {transport} dport {}",
            dialled.port()
        );
        for (index, target) in targets.iter().enumerate() {
            let rule = match targets.len() - index {
                1 => format!("{head} dnat to {target}\n"),
                left => format!("{head} numgen random mod {left} == 0 dnat to {target}\n"),
            };
            buckets[bucket].push_str(&rule);
        }
    }
    TableRules { common: lines.join("\n") + "\n", buckets }
}

/// The kernel applies all of the text or none of it.
pub(crate) async fn load_rules(text: String) -> anyhow::Result<()> {
    run_tool("nft", &["-f", "-"], text).await.map(drop)
}

pub(crate) async fn load_private_rules(text: String) -> anyhow::Result<()> {
    load_rules(text).await?;
    PRIVATE_CHANGES.fetch_add(1, Ordering::Relaxed);
    Ok(())
}

pub fn has_private_table() -> bool {
    let mut request = INET_HEADER.to_vec();
    push_attribute(&mut request, TABLE_NAME, b"quorate_private\0");
    call_netlink(Some(NETFILTER), GET_TABLE, 0, &request).is_ok()
}

pub async fn remove_private_table() -> anyhow::Result<()> {
    if has_private_table() {
        load_private_rules(format!("delete table {PRIVATE_TABLE}\n")).await
    } else {
        Ok(())
    }
}

/// A number that every change of any table raises by one, except those of [`load_private_rules`].
pub(crate) fn read_generation() -> Option<u32> {
    let answers = call_netlink(Some(NETFILTER), GET_GENERATION, 0, &NETFILTER_HEADER).ok()?;
    let bytes = read_attribute(answers.first()?.get(NETFILTER_HEADER.len()..)?, &[GENERATION_ID])?;
    Some(u32::from_be_bytes(bytes).wrapping_sub(PRIVATE_CHANGES.load(Ordering::Relaxed)))
}

pub(crate) fn has_table() -> bool {
    let mut request = NETFILTER_HEADER.to_vec();
    push_attribute(&mut request, TABLE_NAME, b"quorate\0");
    call_netlink(Some(NETFILTER), GET_TABLE, 0, &request).is_ok()
}

pub(crate) async fn remove_table() -> anyhow::Result<()> {
    if has_table() { load_rules("delete table ip quorate\n".to_owned()).await } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, SocketAddrV4};

    use quorate_model::names::USUAL_RANGES;
    use quorate_model::spec::Transport;

    use super::*;

    fn write_services(count: u64, bridge: &str) -> TableRules {
        let range = USUAL_RANGES[0];
        let target = SocketAddrV4::new(Ipv4Addr::new(10, 0, 0, 2), 8080);
        let mut translations = Translations::default();
        for number in 0..count {
            let dialled = SocketAddrV4::new(range.address_at(number), 80);
            translations.targets.insert((Transport::Tcp, dialled), vec![target]);
        }
        write_rules(range, &translations, &BTreeSet::from([bridge]), &BTreeSet::new())
    }

    #[test]
    fn a_changed_service_replaces_only_its_chain() {
        let loaded = write_services(33, "one");
        assert_eq!(
            write_services(32, "one").write_changes(&loaded),
            "flush chain ip quorate services_1\n\
             add rule ip quorate services_1 ip daddr 198.18.64.1 tcp dport 80 dnat to 10.0.0.2:8080\n"
        );
        let on_other_bridge = write_services(33, "other").write_changes(&loaded);
        assert_eq!(on_other_bridge.matches("dnat to").count(), 33);
    }
}
