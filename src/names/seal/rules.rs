//! Writes the rules that seal the bridges of a node's clones.
//!
//! The rules judge a packet as it leaves the bridge, before any address is translated, and before the kernel decides whether
//! it is for this host or for another. So one chain covers both, in IPv4 and IPv6. As in the table of names, the chains are
//! always the same and there are no sets, so that no packet can slip between two versions.

use std::collections::BTreeSet;
use std::net::SocketAddrV4;

use quorate_host::clone_network::{SUBNETS, SealId};

const CHAINS: [(&str, &str); 5] = [
    // This comes after connection tracking, and before the table of private ports.
    ("gate", " { type filter hook prerouting priority -160; policy accept; }"),
    // This comes before the table of names, which would lead to the original.
    ("database", " { type nat hook prerouting priority -120; policy accept; }"),
    ("translated", " { type filter hook prerouting priority -90; policy accept; }"),
    ("sealed", ""),
    ("refused", ""),
];
/// Enough for the beginning of any packet, and for the question of a lookup.
pub(super) const LOGGED_BYTES: u32 = 400;

/// What the containers on one bridge may reach besides each other.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SealOpenings {
    pub bridge: String,
    pub database: Option<DatabaseOpening>,
    pub destinations: BTreeSet<SocketAddrV4>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DatabaseOpening {
    /// What a container may dial. The address of the original's server is among these.
    pub dialled: BTreeSet<SocketAddrV4>,
    /// Where the clone's own server listens.
    pub server: SocketAddrV4,
}

/// How a packet is refused. Both parts need modules that a kernel may lack.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RefusalStyle {
    logs: bool,
    rejects: bool,
}

impl RefusalStyle {
    /// The best comes first.
    pub(super) const ALL: [Self; 4] = [
        Self { logs: true, rejects: true },
        Self { logs: true, rejects: false },
        Self { logs: false, rejects: true },
        Self { logs: false, rejects: false },
    ];
}

/// The commands that create or refill the table. A bridge of this node that is not among `clones` gets no opening.
pub(super) fn write_commands(
    table: &str,
    id: &SealId,
    clones: &[SealOpenings],
    style: RefusalStyle,
) -> Vec<String> {
    let mut commands = Vec::from(CHAINS.map(|(chain, hook)| format!("add chain inet {table} {chain}{hook}")));
    commands.extend(CHAINS.map(|(chain, _)| format!("flush chain inet {table} {chain}")));
    let mut add = |rule: &str| commands.push(format!("add rule inet {table} {rule}"));
    add(&format!("gate iifname \"{}*\" goto sealed", id.bridge_prefix()));
    // A forged sender could pass for the far end of somebody else's connection.
    add("sealed meta nfproto ipv4 fib saddr . iif oif missing drop");
    // Only answers pass, so a connection that a container has opened ends when its opening is gone.
    add("sealed meta nfproto ipv4 ct direction reply accept");
    // The host's own address on the bridge is of the type local.
    add(&format!("sealed ip daddr {SUBNETS} fib daddr type unicast fib daddr . iif oif exists accept"));
    // Every network stack sends such packets by itself, so they say nothing about the application.
    for noise in
        ["ct state invalid", "fib daddr type broadcast", "fib daddr type multicast", "meta l4proto ipv6-icmp"]
    {
        add(&format!("sealed {noise} drop"));
    }
    for SealOpenings { bridge, database, destinations } in clones {
        let from = format!("iifname \"{bridge}\"");
        let to = |target: &SocketAddrV4| format!("ip daddr {} tcp dport {}", target.ip(), target.port());
        for target in destinations {
            add(&format!("sealed {from} {} accept", to(target)));
        }
        if let Some(DatabaseOpening { dialled, server }) = database {
            for target in dialled {
                add(&format!("sealed {from} {} accept", to(target)));
                add(&format!("database {from} {} dnat ip to {server}", to(target)));
                // A connection keeps its first translation, and may have got that while this table was missing.
                let (address, port) = (target.ip(), target.port());
                let opened = format!(
                    "translated {from} meta l4proto tcp ct original ip daddr {address} ct original proto-dst {port}"
                );
                add(&format!("{opened} {} accept", to(server)));
                add(&format!("{opened} drop"));
            }
        }
        if style.logs {
            let log = format!("log prefix \"{bridge}\" group {}", id.log_group());
            add(&format!("refused {from} limit rate 20/second burst 100 packets {log}"));
        }
    }
    add("sealed goto refused");
    if style.rejects {
        add("refused meta l4proto tcp reject with tcp reset");
        add("refused reject");
    }
    add("refused drop");
    commands
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list_rules(chain: &str, style: RefusalStyle) -> Vec<String> {
        let id = SealId::of_owner("0123456789abcdef");
        let address = |text: &str| text.parse::<SocketAddrV4>().unwrap();
        let database = DatabaseOpening {
            dialled: [address("198.18.64.1:5432")].into(),
            server: address("10.0.0.1:15001"),
        };
        let clone = SealOpenings {
            bridge: "br-5e01234aaaaa".to_owned(),
            database: Some(database),
            destinations: [address("203.0.113.7:443")].into(),
        };
        let head = format!("add rule inet t {chain} ");
        let commands = write_commands("t", &id, &[clone], style);
        commands.iter().filter_map(|it| it.strip_prefix(&head)).map(str::to_owned).collect()
    }

    #[test]
    fn every_bridge_of_the_node_ends_in_a_drop_whatever_the_kernel_lacks() {
        for style in RefusalStyle::ALL {
            assert_eq!(list_rules("gate", style), ["iifname \"br-5e01234*\" goto sealed"]);
            assert_eq!(list_rules("sealed", style).last().unwrap(), "goto refused");
            assert_eq!(list_rules("refused", style).last().unwrap(), "drop");
        }
        assert_eq!(list_rules("refused", RefusalStyle::ALL[3]), ["drop"]);
    }

    #[test]
    fn an_opening_is_for_one_bridge_and_the_originals_database_leads_to_the_clones() {
        let style = RefusalStyle::ALL[0];
        let mut openings = list_rules("sealed", style);
        openings.retain(|rule| rule.contains("dport"));
        assert_eq!(
            openings,
            [
                "iifname \"br-5e01234aaaaa\" ip daddr 203.0.113.7 tcp dport 443 accept",
                "iifname \"br-5e01234aaaaa\" ip daddr 198.18.64.1 tcp dport 5432 accept"
            ]
        );
        assert_eq!(
            list_rules("database", style),
            ["iifname \"br-5e01234aaaaa\" ip daddr 198.18.64.1 tcp dport 5432 dnat ip to 10.0.0.1:15001"]
        );
    }
}
