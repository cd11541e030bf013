//! Parses a node's file. Every known key is listed in one table, in `keys`. A key for an unsupported feature is
//! reported as an error instead of being ignored.

use std::collections::BTreeMap;

use super::keys::{NODE_KEYS, keys_under, sections};
use super::{
    Address, Arbiter, ClientNetwork, Config, HiddenText, JoinConfig, LogConfig, LogLevel, ResourceConfig,
    SnapshotConfig, check_host, default_endpoints,
};
use crate::document::{
    DocumentErrors, ErrorCollector, Field, Fields, TextPair, parse_documents as parse_tree,
};
use crate::ids::{Endpoint, NodeId, Segment};
use crate::settings::explain_oversized_values;
use crate::spec::{EXECUTORS, Resources};
use crate::units::{DAY, MAX_CPU_MILLIS, MAX_MEMORY_MIB, MemoryMib, Millis, SizeUnit};

const MAX_PATH_BYTES: usize = 4_096;
/// The leader does not know other nodes' `service.min_uptime`, so it always allows a start this much time.
const MAX_DEFAULT_UPTIME: Millis = Millis(10_000);

/// Reads the text of a node's file.
pub fn parse(text: &str) -> Result<Config, DocumentErrors> {
    let faults = ErrorCollector::with_key_table(&NODE_KEYS);
    let config = parse_config(text, &faults);
    faults.into_result(config)
}

pub(super) fn parse_config(text: &str, faults: &ErrorCollector) -> Option<Config> {
    let documents = parse_tree(text, faults);
    match documents.as_slice() {
        [] => {
            faults.push(empty_file_error());
            None
        }
        [first, rest @ ..] => {
            if let Some(second) = rest.first() {
                Field::root(second, faults).report_error::<()>("a second document begins here", "keep one");
            }
            let root = Field::root(first, faults);
            if root.is_null() {
                faults.push(empty_file_error());
                None
            } else {
                ConfigFile::from_root(&root).and_then(|file| file.parse_config())
            }
        }
    }
}

fn empty_file_error() -> crate::document::DocumentError {
    crate::document::DocumentError {
        line: 1,
        column: 1,
        field: "node_id".to_owned(),
        message: "the file is empty".to_owned(),
        remedy: "write at least node_id: followed by a name such as n1".to_owned(),
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ConfiguredRole {
    Member,
    Witness,
    Agent,
}

/// A node's file, with its sections parsed.
pub(super) struct ConfigFile<'a> {
    pub(super) root: Fields<'a>,
    sections: BTreeMap<&'static str, Fields<'a>>,
}

impl<'a> ConfigFile<'a> {
    fn from_root(root: &Field<'a>) -> Option<Self> {
        let top = root.parse_fields(&[keys_under(""), sections()].concat())?;
        let open =
            |section: &'static str| Some((section, top.get(section)?.parse_fields(&keys_under(section))?));
        let sections = sections().into_iter().filter_map(open).collect();
        Some(Self { root: top, sections })
    }

    pub(super) fn get(&self, key: &str) -> Option<Field<'a>> {
        match key.split_once('.') {
            Some((section, key)) => self.sections.get(section)?.get(key),
            None => self.root.get(key),
        }
    }

    fn parse_config(&self) -> Option<Config> {
        let node = match self.get("node_id") {
            Some(field) => field.parse_with(256, "write a name such as n1", str::parse::<NodeId>),
            None => self.root.report_missing("node_id", "write node_id: followed by a name such as n1"),
        };
        // If the name is invalid, use a placeholder so that the rest of the file is still validated.
        let defaults = Config::new(node.or_else(|| NodeId::new("unnamed").ok())?);
        self.refuse_unsupported();
        let bind = self.parse_address("bind_addr", defaults.bind);
        let grpc_port = self.parse_port("grpc_port", defaults.grpc_port);
        let http_port = self.parse_port("http_port", defaults.http_port);
        self.check_ports(&bind, grpc_port, http_port);
        let (role, weight) = self.parse_role(defaults.weight);
        if role == ConfiguredRole::Agent {
            self.check_agent_keys();
        }
        let (settings, given) = self.parse_settings();
        let plugins = self.parse_plugins().unwrap_or_default();
        let ignored_plugins =
            self.get("plugin.plugins").filter(|field| plugins.is_empty() && !field.is_empty_list());
        let oversized_values = explain_oversized_values(settings.kv_max_value_bytes / 1024);
        Some(Config {
            node: defaults.node,
            addresses: self.parse_endpoints().unwrap_or_else(|| default_endpoints(&bind)),
            bind,
            grpc_port,
            http_port,
            data_dir: self.parse_path("data_dir"),
            state_disk: self.parse_whole_path("state_disk"),
            bootstrap: self
                .get("bootstrap")
                .and_then(|field| field.parse_bool())
                .unwrap_or(defaults.bootstrap),
            join: self.parse_join(),
            labels: self.parse_labels("labels"),
            witness: role == ConfiguredRole::Witness,
            agent: role == ConfiguredRole::Agent,
            parent: self.parse_parent(),
            weight,
            resources: self.parse_resources(),
            default_executor: self
                .get("service.executor_type")
                .and_then(|field| field.parse_choice(&EXECUTORS.map(|name| (name, name))))
                .map_or(defaults.default_executor, str::to_owned),
            min_uptime: self
                .get("service.min_uptime")
                .and_then(|field| field.parse_duration(Millis(0)..=MAX_DEFAULT_UPTIME))
                .unwrap_or(defaults.min_uptime),
            keep_deleted: self
                .get("service.keep_deleted")
                .and_then(|field| field.parse_duration(Millis(0)..=Millis(DAY.0 * 3_650)))
                .unwrap_or(defaults.keep_deleted),
            // After 30 minutes, systemd switches the host off whatever is still running.
            handover_timeout: self
                .get("service.handover_timeout")
                .and_then(|field| field.parse_duration(Millis(0)..=Millis(15 * 60_000)))
                .unwrap_or(defaults.handover_timeout),
            trace_writes: self.parse_switch("service.trace_writes", defaults.trace_writes),
            keeps_names: self.get("service.names").and_then(|field| field.parse_bool()),
            private_clients: self.parse_private_clients(),
            operators: self.parse_operators(role == ConfiguredRole::Witness),
            exec_role: self.parse_exec_role(),
            decides_exec: self.get("exec.allow").is_some(),
            specs_quota: self
                .get("limits.specs_mib")
                .and_then(|field| field.parse_size(1..=16_384, SizeUnit::Mib))
                .map_or(defaults.specs_quota, MemoryMib),
            fencing: self.parse_fence_levels().unwrap_or_default(),
            silence_counts: self.parse_switch("evidence.silence", defaults.silence_counts),
            reset_host: self.parse_switch("guard.reset", defaults.reset_host),
            watchdog: self.parse_watchdog(),
            arbiters: self.parse_arbiters(),
            snapshot: self.parse_snapshot(defaults.snapshot),
            log: self.parse_log(defaults.log),
            history_size: self
                .get("history.max_mib")
                .and_then(|field| field.parse_size(0..=65_536, SizeUnit::Mib))
                .map_or(defaults.history_size, MemoryMib),
            backup: self.parse_backup(),
            dns: self.parse_dns(),
            gossip: self.parse_gossip(),
            notify: self.parse_notify(&plugins),
            traces: self.parse_traces(),
            plugins,
            settings,
            given_settings: given,
            ignored: ignored_plugins
                .map(|_| "plugin.plugins: ignored without plugin.enable: true".to_owned())
                .into_iter()
                .chain(oversized_values)
                .collect(),
        })
    }

    /// Rejects keys that request something that this build does not support.
    fn refuse_unsupported(&self) {
        if let Some(field) = self.get("split_brain.enable")
            && field.parse_bool() == Some(false)
        {
            let remedy = "remove the key; a service that may run twice is one with exclusive: false";
            field.report_error::<()>("the protection against a split brain cannot be switched off", remedy);
        }
    }

    fn parse_address(&self, key: &str, default_address: Address) -> Address {
        let remedy = "write HOST:PORT, such as 127.0.0.1:7000";
        self.get(key).and_then(|field| field.parse_with(512, remedy, str::parse)).unwrap_or(default_address)
    }

    fn parse_port(&self, key: &str, default_port: u16) -> u16 {
        self.get(key).and_then(|field| field.parse_whole(0..=65_535)).unwrap_or(default_port)
    }

    fn check_ports(&self, bind: &Address, grpc_port: u16, http_port: u16) {
        let named = [("bind_addr", bind.port), ("grpc_port", grpc_port), ("http_port", http_port)];
        for (at, (key, port)) in named.iter().enumerate().filter(|(_, (_, port))| *port != 0) {
            if let Some((other, _)) = named[..at].iter().find(|(_, other)| other == port) {
                let message = format!("the port {port} is taken by {other} already");
                let field = self.get(key).or_else(|| self.get(other));
                field
                    .as_ref()
                    .unwrap_or(self.root.as_field())
                    .report_error::<()>(message, format!("give {key} another port"));
            }
        }
    }

    fn parse_endpoints(&self) -> Option<Vec<Endpoint>> {
        let remedy = "name an address or a host that others can resolve, without a port";
        let endpoint = |item: &Field<'_>| {
            let map = item.parse_fields(&["segment", "host", "port"])?;
            let segment = match map.get("segment") {
                Some(field) => field.parse_with(256, "write a name such as main", str::parse::<Segment>),
                None => map.report_missing("segment", "write segment: main"),
            };
            let host = match map.get("host") {
                Some(field) => field.parse_with(512, remedy, |text| match check_host(text) {
                    Ok(()) if !["0.0.0.0", "::"].contains(&text) => Ok(text.to_owned()),
                    _ => Err(format!("{text:?} is not a valid host")),
                }),
                None => map.report_missing("host", remedy),
            };
            let port = match map.get("port") {
                Some(field) => field.parse_whole(1..=65_535),
                None => map.report_missing("port", "write port: 7000"),
            };
            Some(Endpoint { segment: segment?, host: host?, port: port? })
        };
        let field = self.get("addresses")?;
        let endpoints: Vec<Endpoint> = field.parse_list(16)?.iter().filter_map(endpoint).collect();
        for (at, one) in endpoints.iter().enumerate() {
            if endpoints[..at].iter().any(|other| other.segment == one.segment) {
                field.report_error::<()>(
                    format!("the segment {} is named twice", one.segment),
                    "list only one address for each segment",
                );
            }
        }
        (!endpoints.is_empty()).then_some(endpoints)
    }

    /// Parses a path that must not depend on the folder from which the node is started.
    fn parse_whole_path(&self, key: &str) -> Option<String> {
        let path = self.parse_path(key)?;
        if path.starts_with(['/', '~', '$']) {
            return Some(path);
        }
        self.get(key)?.report_error("the path is relative", "write a whole path, such as /srv/state")
    }

    pub(super) fn parse_path(&self, key: &str) -> Option<String> {
        let field = self.get(key)?;
        let path = field.parse_text(MAX_PATH_BYTES)?;
        if path.is_empty() {
            field.report_error("the path is empty", "name a path or remove the key")
        } else {
            Some(path)
        }
    }

    fn parse_watchdog(&self) -> Option<String> {
        let field = self.get("guard.watchdog")?;
        let text = field.parse_text(MAX_PATH_BYTES)?;
        match text.to_ascii_lowercase().as_str() {
            "on" | "true" | "yes" => Some("/dev/watchdog".to_owned()),
            "off" | "false" | "no" => None,
            _ if text.starts_with('/') => Some(text),
            _ => field.report_error(
                "this is not a device path",
                "write on, off or the whole path, such as /dev/watchdog0",
            ),
        }
    }

    fn parse_private_clients(&self) -> Vec<ClientNetwork> {
        let remedy = "write it as in 203.0.113.7 or 203.0.113.0/24";
        let items =
            self.get("service.private_clients").and_then(|field| field.parse_list(256)).unwrap_or_default();
        items.iter().filter_map(|item| item.parse_with(64, remedy, str::parse::<ClientNetwork>)).collect()
    }

    fn parse_join(&self) -> JoinConfig {
        let remedy = "write HOST:PORT of a node of the cluster, such as 10.0.0.1:7000";
        let addresses = self.get("join.addresses").and_then(|field| field.parse_list(64)).unwrap_or_default();
        let addresses = addresses.iter().filter_map(|item| {
            let address: Address = item.parse_with(512, remedy, str::parse)?;
            if address.port == 0 {
                item.report_error("the port 0 cannot be dialled", remedy)
            } else {
                Some(address)
            }
        });
        let token = self.get("join.token").and_then(|field| {
            let token = field.parse_text(4_096)?;
            let good = !token.is_empty() && token.chars().all(|c| c.is_ascii_graphic());
            let remedy = "copy what quorate join-token printed, on one line";
            if good {
                Some(HiddenText(token))
            } else {
                field.report_error("this is not a join token", remedy)
            }
        });
        JoinConfig { addresses: addresses.collect(), token }
    }

    pub(super) fn parse_labels(&self, key: &str) -> BTreeMap<String, String> {
        let pairs = self.get(key).and_then(|field| field.parse_text_pairs(64, 256)).unwrap_or_default();
        let label = |TextPair { name: key, field: value, text }: TextPair<'_>| {
            let named = |c: char| c.is_ascii_alphanumeric() || "-._/".contains(c);
            if key.is_empty() || key.len() > 256 || key == "node" || !key.chars().all(named) {
                return value.report_error(
                    "this cannot be a node's label",
                    "use a-z, 0-9, '-', '.', '_' and '/'; node is taken",
                );
            }
            Some((key.to_owned(), text?))
        };
        pairs.into_iter().filter_map(label).collect()
    }

    /// Parses the role and its weight. pulsar's primary and secondary are members with different weights.
    fn parse_role(&self, default_weight: u32) -> (ConfiguredRole, u32) {
        let words = [
            ("member", (ConfiguredRole::Member, default_weight)),
            ("witness", (ConfiguredRole::Witness, 0)),
            ("agent", (ConfiguredRole::Agent, 0)),
            ("primary", (ConfiguredRole::Member, 2)),
            ("secondary", (ConfiguredRole::Member, 1)),
        ];
        let (role, role_weight) = self
            .get("split_brain.role")
            .and_then(|field| field.parse_choice(&words))
            .unwrap_or((ConfiguredRole::Member, default_weight));
        let weight =
            self.get("split_brain.weight").and_then(|field| match (role, field.parse_whole(0..=1_000)?) {
                (ConfiguredRole::Witness, 1..) => {
                    field.report_error("a witness never leads", "remove its weight")
                }
                (ConfiguredRole::Agent, 1..) => {
                    field.report_error("an agent never leads", "remove its weight")
                }
                (_, weight) => Some(weight),
            });
        (role, weight.unwrap_or(role_weight))
    }

    fn parse_resources(&self) -> ResourceConfig {
        let cpu = |key| self.get(key)?.parse_cores(0..=MAX_CPU_MILLIS);
        let memory = |key| self.get(key)?.parse_size(0..=MAX_MEMORY_MIB, SizeUnit::Mib).map(MemoryMib);
        ResourceConfig {
            cpu: cpu("resources.cpu"),
            memory: memory("resources.memory_mib"),
            reserved: Resources {
                cpu: cpu("resources.reserved_cpu").unwrap_or_default(),
                memory: memory("resources.reserved_memory_mib").unwrap_or_default(),
            },
        }
    }

    fn parse_arbiters(&self) -> Vec<Arbiter> {
        let remedy = "write {name: gateway, tcp: 10.0.0.1:22}";
        let arbiter = |item: &Field<'_>| {
            let map = item.parse_fields(&["name", "tcp"])?;
            let name = match map.get("name") {
                // An arbiter's name has the same syntax as a segment's.
                Some(field) => field.parse_with(256, "write a name such as gateway", str::parse::<Segment>),
                None => map.report_missing("name", remedy),
            };
            let tcp: Option<Address> = match map.get("tcp") {
                Some(field) => field.parse_with(512, "write HOST:PORT, such as 10.0.0.1:22", str::parse),
                None => map.report_missing("tcp", remedy),
            };
            let name = name?.to_string();
            let tcp = tcp?;
            if tcp.port == 0 {
                item.report_error("the port 0 cannot be dialled", remedy)
            } else {
                Some(Arbiter { name, tcp })
            }
        };
        let Some(field) = self.get("split_brain.arbiters") else { return Vec::new() };
        let arbiters: Vec<Arbiter> =
            field.parse_list(8).unwrap_or_default().iter().filter_map(arbiter).collect();
        for (at, one) in arbiters.iter().enumerate() {
            if arbiters[..at].iter().any(|other| other.name == one.name) {
                field.report_error::<()>(
                    format!("the arbiter {} is named twice", one.name),
                    "give each a name of its own",
                );
            }
        }
        arbiters
    }

    fn parse_switch(&self, key: &str, default_value: bool) -> bool {
        self.get(key).and_then(|field| field.parse_bool()).unwrap_or(default_value)
    }

    fn parse_snapshot(&self, defaults: SnapshotConfig) -> SnapshotConfig {
        let interval =
            self.get("raft.snapshot_interval").and_then(|field| field.parse_duration(Millis(1_000)..=DAY));
        let entries = self.get("raft.snapshot_entries").and_then(|field| field.parse_whole(100..=10_000_000));
        SnapshotConfig {
            interval: interval.unwrap_or(defaults.interval),
            entries: entries.unwrap_or(defaults.entries),
            size: self
                .get("raft.snapshot_mib")
                .and_then(|field| field.parse_size(1..=4_096, SizeUnit::Mib))
                .map_or(defaults.size, MemoryMib),
        }
    }

    fn parse_log(&self, defaults: LogConfig) -> LogConfig {
        let level = self.get("log.level").and_then(|field| field.parse_choice(&LogLevel::ALL));
        LogConfig {
            level: level.unwrap_or(defaults.level),
            file: self.parse_path("log.file").or(defaults.file),
        }
    }
}
