//! A node's configuration file, validated and with defaults filled in: the node's identity, listen addresses and
//! resources, and the initial cluster settings. This module does not read files, resolve names or measure the host.

mod backup;
mod client_network;
mod cluster_receivers;
mod dns;
mod fencing;
mod gossip;
mod initial_settings;
mod keys;
mod mail;
mod notes;
mod notify;
mod operators;
mod parent;
mod parse;
mod plugins;
#[cfg(test)]
mod tests;
mod webhook_format;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;

pub use backup::{BackupArtifacts, BackupConfig};
pub use client_network::ClientNetwork;
pub use cluster_receivers::{ClusterReceivers, HEARTBEAT_NAME, RECEIVERS_SECRET, ReceiversError};
pub use dns::DnsConfig;
pub use gossip::{GossipConfig, HandlerConfig, HandlerEvents};
pub use keys::{NODE_KEYS, known_keys};
pub use mail::{MailSecurity, SmtpReceiver};
pub use notify::{HttpTarget, NotifyConfig, NotifyReceiver, add_receiver};
pub use parent::ParentConfig;
pub use parse::parse;
pub use plugins::PluginConfig;
pub use webhook_format::WebhookFormat;

use crate::access::Role;
pub use crate::document::{DocumentError as ConfigError, DocumentErrors as ConfigErrors, decode_text};
use crate::fencing::FenceLevels;
use crate::ids::{Endpoint, NodeId, Segment};
use crate::operator_rules::OperatorRules;
use crate::settings::{ClusterSettings, TimingProfile};
use crate::spec::{DEFAULT_MIN_UPTIME, Resources, SpecDefaults};
use crate::units::{CpuMillis, MemoryMib, Millis, QuantityError};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    pub node: NodeId,
    /// `bind_addr`: traffic between nodes. The API and HTTP listen on the same host.
    pub bind: Address,
    /// The API; 0 picks a free port.
    pub grpc_port: u16,
    /// REST, metrics and health; 0 picks a free port.
    pub http_port: u16,
    /// The addresses at which other nodes reach this one. Empty if `bind` cannot be dialled, in which case the node
    /// must discover its own address.
    pub addresses: Vec<Endpoint>,
    /// The data directory; `None` means the state folder of the account that runs the node.
    pub data_dir: Option<String>,
    /// Where the disk for state folders and their copies is mounted; `None` keeps them in the data directory.
    pub state_disk: Option<String>,
    /// True to create a cluster, unless the data directory already belongs to one.
    pub bootstrap: bool,
    pub join: JoinConfig,
    /// For placement.
    pub labels: BTreeMap<String, String>,
    /// True if the node votes but runs no instances.
    pub witness: bool,
    /// True if the node runs instances but has no log and no vote.
    pub agent: bool,
    /// The parent cluster, if this cluster is a cell.
    pub parent: Option<ParentConfig>,
    /// The node's preference as leader: the healthy voter with the highest weight leads.
    pub weight: u32,
    pub resources: ResourceConfig,
    pub default_executor: String,
    /// How long an instance must run on this node before it counts as healthy, unless its service overrides this.
    pub min_uptime: Millis,
    /// How long the node retains the data of deleted services.
    pub keep_deleted: Millis,
    /// How long instances and their data may take to move away when this host shuts down.
    pub handover_timeout: Millis,
    /// Whether copies may use the block trace.
    pub trace_writes: bool,
    /// Whether the node gives its host the names of services; `None` means only if it runs as the host's unit.
    pub keeps_names: Option<bool>,
    /// Who may use private ports from a public address, besides the nodes.
    pub private_clients: Vec<ClientNetwork>,
    /// What the services of non-admins may use on this node; `None` means everything.
    pub operators: Option<OperatorRules>,
    /// The least role that may run commands inside the instances of this node; `None` if the file names none.
    pub exec_role: Option<Role>,
    /// True if the file has `exec.allow`, even as `off`. The cluster's setting then does not apply here.
    pub decides_exec: bool,
    /// The memory for all specs, beyond which this node refuses deploys.
    pub specs_quota: MemoryMib,
    /// How other nodes can fence this one, level by level. All methods of a level must succeed.
    pub fencing: FenceLevels,
    /// True if this node's silence may count as evidence that its instances have stopped.
    pub silence_counts: bool,
    /// True to reset the host when a kill takes longer than half the kill margin.
    pub reset_host: bool,
    /// The watchdog device that resets the host if both the guard and its twin are dead at a deadline.
    pub watchdog: Option<String>,
    /// Addresses that should always answer, such as the gateway. They let the node distinguish being cut off from
    /// having lost its peers.
    pub arbiters: Vec<Arbiter>,
    /// When the Raft log is compacted into a snapshot.
    pub snapshot: SnapshotConfig,
    pub log: LogConfig,
    /// The disk space for the history of this node's view of the cluster; 0 disables recording.
    pub history_size: MemoryMib,
    pub backup: Option<BackupConfig>,
    pub dns: Option<DnsConfig>,
    pub gossip: Option<GossipConfig>,
    pub notify: NotifyConfig,
    /// The collector of traces.
    pub traces: Option<HttpTarget>,
    /// Empty unless plugins are enabled.
    pub plugins: Vec<PluginConfig>,
    /// The initial cluster settings. They are used at bootstrap, and afterwards only compared with the live settings.
    pub settings: ClusterSettings,
    /// The names of the cluster settings that the file sets explicitly.
    pub given_settings: BTreeSet<&'static str>,
    /// One sentence for each part of the file that is ignored.
    pub ignored: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct JoinConfig {
    /// Addresses of any of its nodes, as in their `bind_addr`.
    pub addresses: Vec<Address>,
    /// What `quorate join-token` prints.
    pub token: Option<HiddenText>,
}

/// An address that should always answer a node. An arbiter never votes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Arbiter {
    /// The display name.
    pub name: String,
    /// The TCP address to probe. A refused connection counts as an answer.
    pub tcp: Address,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ResourceConfig {
    /// Overrides the measured CPU capacity.
    pub cpu: Option<CpuMillis>,
    /// Overrides the measured memory.
    pub memory: Option<MemoryMib>,
    /// Reserved for the host itself.
    pub reserved: Resources,
}

impl ResourceConfig {
    /// The capacity available to placement on a host with the `measured` resources.
    pub fn schedulable_capacity(&self, measured: Resources) -> Resources {
        let cpu = self.cpu.unwrap_or(measured.cpu).0.saturating_sub(self.reserved.cpu.0);
        let memory = self.memory.unwrap_or(measured.memory).0.saturating_sub(self.reserved.memory.0);
        Resources { cpu: CpuMillis(cpu), memory: MemoryMib(memory) }
    }
}

/// When the Raft log is compacted into a snapshot: at whichever limit is reached first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SnapshotConfig {
    /// After this long, if anything was written.
    pub interval: Millis,
    /// After this many entries.
    pub entries: u64,
    /// After this much was written.
    pub size: MemoryMib,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogConfig {
    /// The least severe level that is logged.
    pub level: LogLevel,
    /// `None` is a file in the data folder.
    pub file: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum LogLevel {
    /// Failures only.
    Error,
    /// Also warnings.
    Warn,
    /// Also changes of state.
    Info,
    /// Also the reasons for those changes.
    Debug,
    /// Everything.
    Trace,
}

impl LogLevel {
    const ALL: [(&'static str, LogLevel); 5] = [
        ("error", LogLevel::Error),
        ("warn", LogLevel::Warn),
        ("info", LogLevel::Info),
        ("debug", LogLevel::Debug),
        ("trace", LogLevel::Trace),
    ];
}

impl fmt::Display for LogLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = LogLevel::ALL.iter().find(|(_, level)| level == self).map_or("info", |(name, _)| name);
        f.pad(name)
    }
}

/// A secret string, which `Debug` never prints.
#[derive(Clone, PartialEq, Eq)]
pub struct HiddenText(pub String);

impl fmt::Debug for HiddenText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(secret)")
    }
}

/// A host and a port, `127.0.0.1:7000` or `[::1]:7000`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Address {
    /// An address or a resolvable name, without brackets.
    pub host: String,
    /// The port. In a listen address, 0 picks a free port.
    pub port: u16,
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = if self.host.contains(':') {
            format!("[{}]:{}", self.host, self.port)
        } else {
            format!("{}:{}", self.host, self.port)
        };
        f.pad(&text)
    }
}

impl Address {
    /// Parses `HOST:PORT`, or a host alone, which gets this port.
    pub fn parse_with_port(text: &str, port: u16) -> Result<Self, QuantityError> {
        let is_bare_ipv6 = text.matches(':').count() > 1 && !text.starts_with('[');
        let whole = if is_bare_ipv6 { format!("[{text}]:{port}") } else { format!("{text}:{port}") };
        text.parse().or_else(|error| whole.parse().ok().filter(|_| !text.is_empty()).ok_or(error))
    }
}

impl FromStr for Address {
    type Err = QuantityError;

    /// A port alone (`:7000`) means loopback, so that nothing is exposed to the network by accident.
    fn from_str(text: &str) -> Result<Self, QuantityError> {
        let invalid = || QuantityError { text: text.to_owned(), form: "an address such as 127.0.0.1:7000" };
        let (host, port) = text.rsplit_once(':').ok_or_else(invalid)?;
        let host = match host.strip_prefix('[').map(|rest| rest.strip_suffix(']')) {
            Some(inner) => inner.filter(|inner| inner.contains(':')).ok_or_else(invalid)?,
            None if host.is_empty() => "127.0.0.1",
            None => host,
        };
        let port = port.parse().map_err(|_| invalid())?;
        check_host(host).map_err(|()| invalid())?;
        if host.contains(':') && !text.starts_with('[') {
            return Err(invalid());
        }
        Ok(Self { host: host.to_owned(), port })
    }
}

fn check_host(host: &str) -> Result<(), ()> {
    let good = |c: char| c.is_ascii_alphanumeric() || ".-_:%".contains(c);
    if host.is_empty() || host.len() > 253 || host.starts_with('-') || !host.chars().all(good) {
        Err(())
    } else {
        Ok(())
    }
}

impl Config {
    /// The default configuration for a node with this name.
    pub fn new(node: NodeId) -> Self {
        let bind = Address { host: "127.0.0.1".to_owned(), port: 7000 };
        Self {
            node,
            addresses: default_endpoints(&bind),
            bind,
            grpc_port: 7001,
            http_port: 7002,
            data_dir: None,
            state_disk: None,
            bootstrap: false,
            join: JoinConfig::default(),
            labels: BTreeMap::new(),
            witness: false,
            agent: false,
            parent: None,
            weight: 1,
            resources: ResourceConfig::default(),
            default_executor: "process".to_owned(),
            min_uptime: DEFAULT_MIN_UPTIME,
            keep_deleted: Millis(30 * 86_400_000),
            handover_timeout: Millis(60_000),
            trace_writes: true,
            keeps_names: None,
            private_clients: Vec::new(),
            operators: None,
            exec_role: None,
            decides_exec: false,
            specs_quota: MemoryMib(256),
            fencing: Vec::new(),
            silence_counts: true,
            reset_host: false,
            watchdog: None,
            arbiters: Vec::new(),
            snapshot: SnapshotConfig { interval: Millis(86_400_000), entries: 10_000, size: MemoryMib(64) },
            log: LogConfig { level: LogLevel::Info, file: None },
            history_size: MemoryMib(256),
            backup: None,
            dns: None,
            gossip: None,
            notify: NotifyConfig::default(),
            traces: None,
            plugins: Vec::new(),
            settings: ClusterSettings::from_profile(TimingProfile::Default),
            given_settings: BTreeSet::new(),
            ignored: Vec::new(),
        }
    }

    pub fn spec_defaults(&self, current: &ClusterSettings) -> SpecDefaults {
        SpecDefaults {
            priority: current.default_priority,
            executor: self.default_executor.clone(),
            ..SpecDefaults::default()
        }
    }
}

/// The address that other nodes can dial, as a list of one; empty if the bound address cannot be dialled.
fn default_endpoints(bind: &Address) -> Vec<Endpoint> {
    let everywhere = ["0.0.0.0", "::"].contains(&bind.host.as_str());
    if everywhere || bind.port == 0 {
        return Vec::new();
    }
    let segment = Segment::new("main").ok();
    segment
        .map(|segment| Endpoint { segment, host: bind.host.clone(), port: bind.port })
        .into_iter()
        .collect()
}
