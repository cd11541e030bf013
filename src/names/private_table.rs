//! The nftables table that closes private ports to the public side. It is separate from that of the names, because it
//! also covers IPv6 and hosts without names. Like that one, it has no sets, and stays when the node exits.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::time::{Duration, Instant};

use quorate_host::atomic_file::{Durability, replace_file};
use quorate_host::own_address::{is_private, list_choices};
use quorate_model::config::ClientNetwork;
use quorate_model::ids::InstanceId;
use quorate_model::spec::{ClosedAddresses, ClosedPort, Transport};
use serde::{Deserialize, Serialize};
use tokio::task::block_in_place;

use crate::messages::run_tool;
use crate::routes::list_routes;
use crate::table::{
    ENGINE_BRIDGES, PRIVATE_TABLE, can_be_quoted, is_lookalike, load_private_rules, read_generation,
    remove_private_table,
};

const FILE: &str = "private-ports.json";
/// Starts wait for the table, and must not each wait anew for an `nft` that hangs.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// The delay grows with each failure, so that a host without nftables does not run `nft` every second.
const MAX_RETRY_FACTOR: u32 = 30;
const PRIVATE_NETWORKS: [(&str, &str); 5] = [
    ("ip", "10.0.0.0/8"),
    ("ip", "172.16.0.0/12"),
    ("ip", "192.168.0.0/16"),
    ("ip", "100.64.0.0/10"),
    ("ip6", "fc00::/7"),
];

/// What a node closes. It is kept on disk for `doctor`, and for a node that restarts without its cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PortClosure {
    pub ports: BTreeSet<(InstanceId, ClosedPort)>,
    /// The addresses of the nodes, which keep their access.
    pub nodes: BTreeSet<IpAddr>,
    /// Why the table is not installed.
    pub failure: Option<String>,
}

impl PortClosure {
    pub fn read(data_dir: &Path) -> Option<Self> {
        serde_json::from_slice(&std::fs::read(data_dir.join(FILE)).ok()?).ok()
    }

    pub fn closes_tcp(&self, address: SocketAddr) -> bool {
        self.failure.is_none()
            && self.ports.iter().any(|(_, port)| {
                (port.transport, port.number) == (Transport::Tcp, address.port()) && port.covers(address.ip())
            })
    }
}

fn name_family(address: IpAddr) -> &'static str {
    if address.is_ipv4() { "ip" } else { "ip6" }
}

/// `outer` are the host's addresses with their interfaces, and `routed` all interfaces that it routes to.
fn write_rules(
    closure: &PortClosure,
    clients: &[ClientNetwork],
    outer: &[(String, IpAddr)],
    routed: &BTreeSet<String>,
) -> String {
    let mut lines = vec![
        format!("add table {PRIVATE_TABLE}"),
        // This comes after connection tracking, and before an engine translates a published port.
        format!("add chain {PRIVATE_TABLE} ports {{ type filter hook prerouting priority -140; }}"),
    ];
    lines.extend(
        ["interfaces", "sources", "private"].map(|chain| format!("add chain {PRIVATE_TABLE} {chain}")),
    );
    lines.push(format!("flush table {PRIVATE_TABLE}"));
    let mut add = |rule: &str| lines.push(format!("add rule {PRIVATE_TABLE} {rule}"));
    add("ports ct state established,related accept");
    add("ports iifname \"lo\" accept");
    for (_, ClosedPort { transport, number, addresses }) in &closure.ports {
        let head = format!("ports {transport} dport {number}");
        match addresses {
            ClosedAddresses::Only(ip) => {
                add(&format!("{head} {} daddr {ip} goto interfaces", name_family(*ip)));
            }
            ClosedAddresses::AllExcept(open) => {
                for ip in open {
                    add(&format!("{head} {} daddr {ip} accept", name_family(*ip)));
                }
                add(&format!("{head} fib daddr type local goto interfaces"));
            }
        }
    }
    for other in routed.iter().filter(|name| is_lookalike(name) && can_be_quoted(name)) {
        add(&format!("interfaces iifname \"{other}\" goto sources"));
    }
    for bridge in ENGINE_BRIDGES {
        add(&format!("interfaces iifname \"{bridge}\" accept"));
    }
    add("interfaces goto sources");
    for node in &closure.nodes {
        add(&format!("sources {} saddr {node} accept", name_family(*node)));
    }
    for ClientNetwork { address, prefix_length } in clients {
        add(&format!("sources {} saddr {address}/{prefix_length} accept", name_family(*address)));
    }
    for (family, network) in PRIVATE_NETWORKS {
        add(&format!("sources {family} saddr {network} goto private"));
    }
    add("sources drop");
    // A provider's other customers may have private addresses too.
    for (interface, ip) in outer.iter().filter(|(name, ip)| !is_private(*ip) && can_be_quoted(name)) {
        add(&format!("private iifname \"{interface}\" {} daddr {ip} drop", name_family(*ip)));
    }
    lines.join("\n") + "\n"
}

async fn list_table() -> anyhow::Result<String> {
    run_tool("nft", &[format!("list table {PRIVATE_TABLE}").as_str()], String::new()).await
}

/// What this process has installed.
#[derive(Default)]
pub struct PrivateTable {
    closure: PortClosure,
    clients: Vec<ClientNetwork>,
    is_saved: bool,
    rules: String,
    /// How `nft` listed the table when it was loaded.
    listing: String,
    generation: Option<u32>,
    failed_at: Option<Instant>,
    failures: u32,
}

impl PrivateTable {
    pub fn resume(data_dir: &Path, clients: &[ClientNetwork]) -> Self {
        Self {
            closure: PortClosure::read(data_dir).unwrap_or_default(),
            clients: clients.to_vec(),
            ..Self::default()
        }
    }

    /// Removes the table, if it was the node of this directory that installed it.
    pub async fn give_back(data_dir: &Path) -> anyhow::Result<()> {
        if std::fs::remove_file(data_dir.join(FILE)).is_ok() { remove_private_table().await } else { Ok(()) }
    }

    pub fn closure(&self) -> &PortClosure {
        &self.closure
    }

    /// Needs a runtime with several threads. A failure is recorded in the closure.
    pub async fn update(&mut self, data_dir: &Path, mut wanted: PortClosure) {
        let factor = if wanted.ports == self.closure.ports { self.failures } else { 1 };
        if self.failed_at.is_some_and(|at| at.elapsed() < RETRY_DELAY * factor) {
            return;
        }
        wanted.failure = self.install(&wanted).await.err().map(|error| format!("{error:#}"));
        self.failed_at = wanted.failure.is_some().then(Instant::now);
        self.failures = if wanted.failure.is_some() { MAX_RETRY_FACTOR.min(self.failures + 1) } else { 0 };
        if wanted != self.closure || !self.is_saved {
            let save =
                || replace_file(&data_dir.join(FILE), &serde_json::to_vec(&wanted)?, Durability::Unsynced);
            self.is_saved = block_in_place(save).is_ok();
            self.closure = wanted;
        }
    }

    async fn install(&mut self, wanted: &PortClosure) -> anyhow::Result<()> {
        let loaded = std::mem::take(&mut self.rules);
        if wanted.ports.is_empty() {
            return remove_private_table().await;
        }
        let routed = BTreeSet::from_iter(list_routes()?.into_iter().map(|route| route.interface));
        let rules = write_rules(wanted, &self.clients, &list_choices(), &routed);
        let generation = read_generation();
        let is_current = rules == loaded
            && (generation == self.generation
                || list_table().await.is_ok_and(|listing| listing == self.listing));
        if !is_current {
            load_private_rules(rules.clone()).await?;
            self.listing = list_table().await?;
            // A foreign change in between may be part of the listing, so the next update loads the table again.
            if read_generation() != generation {
                return Ok(());
            }
        }
        self.rules = rules;
        self.generation = generation;
        Ok(())
    }
}
