//! Every key of a node's file. The parser accepts only these, `quorate explain` prints them, and a test checks
//! docs/configuration.md and configs/reference.yaml against them.

use crate::document::{KeyDoc, KeyTable, key, names_under};

#[rustfmt::skip]
pub static NODE_KEYS: KeyTable = KeyTable { keys: &[
    key("node_id", "name", "required", "node_id: n1", "Name of the node, unique in the cluster"),
    key("bind_addr", "HOST:PORT", "`127.0.0.1:7000`", "bind_addr: 10.0.0.1:7000", "Address to listen on for traffic between nodes. :7000 means loopback, and 0.0.0.0:7000 means all addresses"),
    key("grpc_port", "0 to 65,535", "7001", "grpc_port: 7001", "Port of the gRPC API, on the same IP address as bind_addr. 0 picks a free port"),
    key("http_port", "0 to 65,535", "7002", "http_port: 7002", "Port for REST, metrics and health checks, on the same IP address as bind_addr. 0 picks a free port"),
    key("addresses", "list", "`bind_addr`", "addresses: [{segment: main, host: 10.0.0.1, port: 7000}]", "Addresses at which other nodes reach this node, one for each network"),
    key("addresses.segment", "name", "required", "segment: main", "Name of the network"),
    key("addresses.host", "host", "required", "host: 10.0.0.1", "IP address or host name that other nodes connect to"),
    key("addresses.port", "1 to 65,535", "required", "port: 7000", "Port that other nodes connect to"),
    key("data_dir", "path", "`~/.local/state/quorate/node`", "data_dir: /var/lib/quorate", "Folder for everything the node stores. ~ and $HOME mean the home folder of the account that runs the node"),
    key("state_disk", "path", "none", "state_disk: /srv/state", "Folder on a disk of its own that holds the state folders of instances, their standby copies, incoming copies and the data that were put aside. Without it, they are in data_dir"),
    key("labels", "mapping", "none", "labels: {zone: a, disk: ssd}", "Labels of the node, used by the placement rules of services"),
    key("bootstrap", "true or false", "false", "bootstrap: true", "Creates a new cluster, unless data_dir already contains one"),
    key("join.addresses", "list", "none", "addresses: [10.0.0.1:7000]", "Addresses (bind_addr) of one or more nodes in the cluster to join"),
    key("join.token", "text", "none", "token: TOKEN", "Token printed by `quorate join-token`. It is secret, so prefer --token-file"),
    key("resources.cpu", "cores", "as measured", "cpu: 4", "CPU capacity of the node, used to place services"),
    key("resources.memory_mib", "size", "as measured", "memory_mib: 16g", "Memory capacity of the node, used to place services. A plain number means MiB"),
    key("resources.reserved_cpu", "cores", "0", "reserved_cpu: 0.5", "CPU reserved for the host and not offered to services"),
    key("resources.reserved_memory_mib", "size", "0", "reserved_memory_mib: 512m", "Memory reserved for the host and not offered to services. A plain number means MiB"),
    key("service.executor_type", "process, docker, podman, systemd or libvirt", "`process`", "executor_type: docker", "Default executor for services that are deployed through this node"),
    key("service.min_uptime", "time", "5s", "min_uptime: 2s", "Time that an instance on this node must run before it counts as healthy, unless its service sets health.min_uptime"),
    key("service.keep_deleted", "time", "30d", "keep_deleted: 7d", "How long this node keeps the data of deleted services. 0s erases the data immediately"),
    key("service.handover_timeout", "time", "1m", "handover_timeout: 5m", "How long instances and their data may take to move away when this host shuts down. Whatever is left then stops here"),
    key("service.trace_writes", "true or false", "true", "trace_writes: false", "Finds the changes of large files in the kernel's trace of disk writes, so that copies, backups and moves need not read those files in full"),
    key("service.names", "true or false", "true under `quorate.service`", "names: false", "Makes NAME.quorate.internal work on this host, through nftables, a route and /etc/hosts, and closes private ports. Only one node of a host may do so"),
    key("service.private_clients", "list", "none", "private_clients: [203.0.113.0/24]", "Public addresses and networks that may use the private ports on this node, besides the addresses of the nodes"),
    key("service.default_priority", "critical, high, normal or low", "`normal`", "default_priority: normal", "Priority of services that do not set one (cluster setting)"),
    key("operators.executors", "list", "`[process]`", "executors: [process, docker]", "Executors allowed for services deployed by non-admins. Setting any operators key turns on an allowlist: non-admins are denied everything that is not listed"),
    key("operators.users", "list", "none", "users: [app, \"1000\"]", "Accounts that services of non-admins may run as. For containers, list numeric user and group IDs"),
    key("operators.paths", "list", "none", "paths: [/srv/apps]", "Host folders, including subfolders, that services of non-admins may use for working directories, mounts and disk images"),
    key("operators.volumes", "list", "none", "volumes: [cache]", "Volumes that containers of non-admins may mount"),
    key("operators.networks", "list", "none", "networks: [shop]", "Networks and bridges that services of non-admins may join, in addition to the default network"),
    key("operators.units", "list", "none", "units: [nginx.service]", "systemd units on this host that services of non-admins may start"),
    key("operators.plugins", "list", "none", "plugins: [network]", "Plugins that services of non-admins may use"),
    key("operators.capabilities", "list", "none", "capabilities: [NET_BIND_SERVICE]", "Linux capabilities that containers of non-admins may add"),
    key("exec.allow", "off, admin or operator", "`off`", "allow: admin", "Least role that may run commands and shells with `quorate exec`. A value in a node's file overrides the cluster's setting on that node"),
    key("limits.specs_mib", "size", "256", "specs_mib: 512", "Memory limit for the definitions of all services and jobs, including earlier versions. This node refuses deploys that exceed it"),
    key("split_brain.enable", "true", "true", "enable: true", "Has no effect, because split-brain protection is always on. Accepted so that files written for the pulsar cluster manager still load"),
    key("split_brain.role", "member, witness, agent, primary or secondary", "`member`", "role: witness", "Role of the node. A member can vote and runs services, a witness only votes, and an agent only runs services. The role primary is a member with weight 2, and secondary is a member with weight 1"),
    key("split_brain.weight", "0 to 1,000", "1", "weight: 2", "Preference for this node as leader. Among equally well connected voters, the highest weight wins"),
    key("split_brain.arbiters", "list", "none", "arbiters: [{name: gateway, tcp: 10.0.0.1:22}]", "External addresses that are always reachable, such as a gateway. The node probes them to learn whether it is cut off or its peers are down"),
    key("split_brain.arbiters.name", "name", "required", "name: gateway", "Display name of the arbiter"),
    key("split_brain.arbiters.tcp", "HOST:PORT", "required", "tcp: 10.0.0.1:22", "Address to probe. A refused connection also counts as reachable"),
    key("split_brain.autonomous_shutdown", "true or false", "on", "autonomous_shutdown: on", "Whether a node stops its services when its lease expires. If off, exclusive services on a silent node fail over only after it is fenced or declared dead (cluster setting)"),
    key("parent.name", "name", "none", "name: site-a", "Name of this cluster in its parent cluster. The parent treats it as a single node, called a cell"),
    key("parent.token_file", "path", "none", "token_file: /etc/quorate/parent.token", "File that contains the parent cluster's join token. Only the file's owner may have access to it"),
    key("parent.labels", "mapping", "none", "labels: {region: north}", "Labels of this cell, used by placement rules in the parent cluster"),
    key("evidence.silence", "true or false", "on", "silence: off", "Allows failover without fencing: if this node stays unreachable past its lease and grace period, its non-critical services count as stopped. Turn this off if the host can be paused, as a virtual machine can"),
    key("guard.reset", "true or false", "off", "reset: on", "Resets the host if instances cannot be killed in time after the lease expires"),
    key("guard.watchdog", "on, off or path", "off", "watchdog: /dev/watchdog", "Watchdog device. Two guard processes stop the services when the lease expires. If both have died, the watchdog resets the host"),
    key("fencing.auto", "true or false", "on", "auto: on", "Automatically fences (powers off) a lost node that has exclusive services (cluster setting)"),
    key("fencing.delay", "time", "0s", "delay: 10s", "Time to wait before a lost node is fenced automatically (cluster setting)"),
    key("fencing.methods", "list", "none", "methods: [{agent: fence_ipmilan, parameters: {ip: 10.0.0.9}}]", "Methods that other nodes use to power this node off, tried in order"),
    key("fencing.methods.name", "name", "the device", "name: ipmi", "Display name of the method"),
    key("fencing.methods.agent", "program", "none", "agent: fence_ipmilan", "ClusterLabs fence agent to run"),
    key("fencing.methods.exec", "list", "none", "exec: [/usr/local/bin/fence, n1]", "Your own fence program, called with the argument off, on or status"),
    key("fencing.methods.docker", "name", "none", "docker: n1", "Docker container that this node runs in"),
    key("fencing.methods.podman", "name", "none", "podman: n1", "Podman container that this node runs in"),
    key("fencing.methods.virsh", "name", "none", "virsh: n1", "libvirt virtual machine that this node runs in"),
    key("fencing.methods.connect", "text", "none", "connect: qemu+ssh://host/system", "Address of the Docker, Podman or libvirt daemon"),
    key("fencing.methods.parameters", "mapping", "none", "parameters: {ip: 10.0.0.9, username: admin}", "Parameters passed to the fence agent or program"),
    key("fencing.methods.password_file", "path", "none", "password_file: /etc/quorate/bmc.password", "File that contains the device's password. It must exist, with mode 0600, on every node that may fence this one"),
    key("fencing.methods.action", "off or reboot", "off", "action: reboot", "Whether the node stays off (off) or is powered on again after it is confirmed off (reboot)"),
    key("fencing.methods.timeout", "time", "3s", "timeout: 30s", "Timeout for each call to the fence device"),
    key("fencing.methods.attempts", "1 to 10", "2", "attempts: 3", "Number of attempts before the next method is tried"),
    key("fencing.methods.delay", "time", "0s", "delay: 5s", "Time to wait before each call to the fence device"),
    key("raft.snapshot_interval", "time", "1d", "snapshot_interval: 2m", "Time after which the Raft log is compacted into a snapshot"),
    key("raft.snapshot_entries", "number", "10000", "snapshot_entries: 10000", "Number of new log entries that triggers a snapshot"),
    key("raft.snapshot_mib", "size", "64", "snapshot_mib: 64", "Amount of new log data that triggers a snapshot. A quarter of this amount is kept so that slow nodes can catch up"),
    key("raft.heartbeat_timeout", "time", "none", "heartbeat_timeout: 1s", "Shortest election timeout. Accepted for compatibility with pulsar; prefer timing.election_min"),
    key("raft.election_timeout", "time", "none", "election_timeout: 1s", "Difference between the shortest and longest election timeouts. Accepted for compatibility with pulsar; prefer timing.election_max"),
    key("log.level", "error, warn, info, debug or trace", "`info`", "level: debug", "Lowest severity that is logged"),
    key("log.file", "path", "`quorate.log` in `data_dir`", "file: /var/log/quorate.log", "Log file of the node. It is rotated at 16 MiB, and four older files are kept"),
    key("history.max_mib", "size", "256", "max_mib: 1g", "Disk space for this node's recording of past cluster states, which --at reads. 0 disables recording"),
    key("dns.port", "1 to 65,535", "none", "port: 8600", "Enables service discovery by DNS on this UDP and TCP port"),
    key("dns.host", "address", "`127.0.0.1`", "host: 172.17.0.1", "Address that the DNS server listens on. Queries are not authenticated"),
    key("dns.domains", "list", "`[quorate]`", "domains: [quorate, consul]", "Domains under which service names are resolved"),
    key("gossip.port", "0 to 65,535", "none", "port: 7946", "Enables gossip on this UDP and TCP port, on the same IP address as bind_addr. 0 picks a free port"),
    key("gossip.profile", "local, lan or wan", "`lan`", "profile: wan", "Gossip timing preset for your kind of network. Use the same value on all members"),
    key("gossip.tags", "mapping", "none", "tags: {role: web}", "Tags that this member announces to the others, up to 512 bytes"),
    key("gossip.handlers", "list", "none", "handlers: [{events: member-failed, path: /usr/local/bin/tell}]", "Programs that handle gossip events and answer queries"),
    key("gossip.handlers.path", "path", "required", "path: /usr/local/bin/tell", "Path of the handler program, which is run without arguments"),
    key("gossip.handlers.events", "text", "all that serf has", "events: member-failed", "Comma-separated event types to handle. user:NAME and query:NAME select one event or query by name"),
    key("gossip.handlers.timeout", "time", "30s", "timeout: 5s", "Time after which the handler is killed"),
    key("gossip.handlers.user", "name", "the node's account", "user: nobody", "Account that runs the handler"),
    key("backup.every", "time", "1h", "every: 6h", "Time between the automatic backups of this node"),
    key("backup.dir", "path", "none", "dir: /mnt/backup", "Existing folder for the backups, preferably mounted from another host"),
    key("backup.keep", "number", "48", "keep: 100", "Number of backups to keep in backup.dir"),
    key("backup.command", "list", "none", "command: [/usr/local/bin/ship-backup]", "Command to run after each backup, for example to upload it. QUORATE_BACKUP contains the path of the backup"),
    key("backup.artifacts", "all, dir or none", "all", "artifacts: none", "Whether backups include artifacts. If set to dir, backups in backup.dir include them, but the file passed to backup.command does not"),
    key("backup.keys", "true or false", "true", "keys: false", "Includes encryption keys in backups. Without the keys, secrets and tokens cannot be restored"),
    key("notify.after", "time", "30s", "after: 1m", "Time that an alert must last before a notification is sent. The alert is resolved after it has been clear for the same time"),
    key("notify.cut_off_after", "time", "30s", "cut_off_after: 5m", "Replaces notify.after on a node that is cut off from the majority. If it is not set, it follows notify.after"),
    key("notify.receivers", "list", "none", "receivers: [{mail: oncall@example.org}]", "Destinations for notifications"),
    key("notify.receivers.name", "text", "its kind", "name: pager", "Display name of the receiver. Use the same name on every node"),
    key("notify.receivers.webhook", "URL", "none", "webhook: https://chat.example.org/hooks/ops", "URL that receives each notification as a POST request"),
    key("notify.receivers.format", "text", "by its URL", "format: ntfy", "Format of the webhook's messages: json, slack, discord or ntfy"),
    key("notify.receivers.headers", "mapping", "none", "headers: {Authorization: Bearer KEY}", "HTTP headers to send to the webhook"),
    key("notify.receivers.mail", "address or list", "none", "mail: oncall@example.org", "Email addresses to notify. Mail goes to the server in smtp, or else to this receiver's command, or else to sendmail"),
    key("notify.receivers.smtp", "URL", "none", "smtp: smtp://mail.example.org", "Mail server. With smtp:// the port is 587 and STARTTLS is required; with smtps:// the port is 465"),
    key("notify.receivers.user", "text", "none", "user: quorate@example.org", "User name for the mail server"),
    key("notify.receivers.password", "text", "none", "password: PASSWORD", "Password for the mail server"),
    key("notify.receivers.from", "address", "the user, or the first recipient", "from: quorate@example.org", "Sender of the mail"),
    key("notify.receivers.command", "list", "none", "command: [/usr/local/bin/page]", "Command that receives each notification as JSON on standard input"),
    key("traces.endpoint", "URL", "none", "endpoint: http://127.0.0.1:4318", "URL of an OpenTelemetry collector that accepts OTLP over HTTP"),
    key("traces.headers", "mapping", "none", "headers: {Authorization: Bearer KEY}", "HTTP headers to send to the collector"),
    key("plugin.enable", "true or false", "false", "enable: true", "Enables the plugins listed in plugin.plugins"),
    key("plugin.plugins", "list", "none", "plugins: [{name: network, path: /opt/plugins/network}]", "Plugins of this node, at most 16"),
    key("plugin.plugins.name", "name", "required", "name: network", "Name of the plugin. Service and node files refer to it as plugin:NAME"),
    key("plugin.plugins.path", "path", "required", "path: /opt/plugins/network", "Path of the plugin. A node that runs as root refuses a plugin that other accounts can modify"),
    key("plugin.plugins.type", "binary, script or python", "`binary`", "type: python", "Kind of program. Python plugins are run with python3; the others are executed directly"),
    key("plugin.plugins.timeout", "time", "10s", "timeout: 30s", "Timeout for each call to the plugin"),
    key("plugin.plugins.memory_mib", "size", "256", "memory_mib: 512", "Memory limit for each call, including child processes"),
    key("plugin.plugins.interval", "time", "30s", "interval: 1m", "Time between the plugin's health checks of the node"),
    key("plugin.plugins.user", "account", "the node's", "user: nobody", "Account that runs the plugin. When the plugin starts a service, the service's account is used instead"),
    key("plugin.plugins.config", "mapping", "none", "config: {gateway: 10.0.0.1}", "Settings passed to the plugin with every call"),
    key("heartbeat.interval", "time", "1s", "interval: 1s", "Time between the heartbeats that each node sends to the leader (cluster setting)"),
    key("heartbeat.timeout", "time", "5s", "timeout: 5s", "Duration of a node's lease. A node that cannot reach the leader for this long starts nothing new, and treats each service as its on_isolation says (cluster setting)"),
    key("timing.profile", "default, lan, fast or wan", "`default`", "profile: lan", "Preset for all heartbeat and election times (cluster setting)"),
    key("timing.kill_margin", "time", "200ms", "kill_margin: 200ms", "Time allowed for killing an instance, which is added to the wait before a failover (cluster setting)"),
    key("timing.clock_drift", "percent", "1", "clock_drift: 1", "Maximum percentage by which a node's clock may run fast or slow (cluster setting)"),
    key("timing.raft_heartbeat", "time", "100ms", "raft_heartbeat: 100ms", "Time between the leader's Raft heartbeats (cluster setting)"),
    key("timing.election_min", "time", "400ms", "election_min: 400ms", "Shortest election timeout (cluster setting)"),
    key("timing.election_max", "time", "800ms", "election_max: 800ms", "Longest election timeout (cluster setting)"),
    key("stop.max_grace", "time", "2m", "max_grace: 5m", "Longest stop.grace that a service may set (cluster setting)"),
    key("kv.quota_mib", "size", "256", "quota_mib: 256", "Memory limit of the key-value store. A plain number means MiB (cluster setting)"),
    key("kv.max_value_kib", "size", "1024", "max_value_kib: 1024", "Maximum size of one key and its value, up to 1024 KiB. A plain number means KiB (cluster setting)"),
], foreign: FOREIGN, without_counterpart: WITHOUT_COUNTERPART };

/// Keys from pulsar, Nomad, Consul, etcd and others, each with its equivalent here.
#[rustfmt::skip]
const FOREIGN: &[(&str, &str)] = &[
    ("id", "node_id"), ("name", "node_id"), ("node", "node_id"), ("node_name", "node_id"), ("hostname", "node_id"),
    ("bind", "bind_addr"), ("listen", "bind_addr"), ("address", "bind_addr"), ("listen_addr", "bind_addr"), ("bind_address", "bind_addr"),
    ("port", "grpc_port"), ("api_port", "grpc_port"), ("advertise_addr", "addresses"), ("advertise", "addresses"),
    ("data", "data_dir"), ("datadir", "data_dir"), ("data_path", "data_dir"), ("storage", "data_dir"), ("state_dir", "state_disk"),
    ("bootstrap_expect", "bootstrap"), ("peers", "join.addresses"), ("seeds", "join.addresses"), ("retry_join", "join.addresses"),
    ("initial_cluster", "join.addresses"), ("token", "join.token"), ("log_level", "log.level"), ("log_file", "log.file"),
    ("memory", "resources.memory_mib"), ("cpus", "resources.cpu"), ("executor", "service.executor_type"),
    ("priority", "service.default_priority"), ("role", "split_brain.role"), ("weight", "split_brain.weight"), ("tags", "labels"), ("meta", "labels"),
];

#[rustfmt::skip]
const WITHOUT_COUNTERPART: &[(&str, &str, &str)] = &[
    ("spec", "this is a service file, and a node's file belongs here", "deploy it: quorate deploy -f FILE"),
    ("tls", "nodes encrypt by themselves, with certificates that they make", "remove it"),
];

/// True if the key belongs inside another key's value, such as the entries of a list.
fn is_inside_value(doc: &KeyDoc) -> bool {
    let mut parent = doc.parent();
    while !parent.is_empty() {
        if NODE_KEYS.find(parent).is_some() {
            return true;
        }
        parent = parent.rsplit_once('.').map_or("", |(above, _)| above);
    }
    false
}

/// The dotted path of every key that holds its own value.
pub fn known_keys() -> Vec<String> {
    NODE_KEYS.keys.iter().filter(|doc| !is_inside_value(doc)).map(|doc| doc.path.to_owned()).collect()
}

/// The sections, which contain only other keys.
pub(super) fn sections() -> Vec<&'static str> {
    let mut sections: Vec<&'static str> = Vec::new();
    for doc in NODE_KEYS.keys.iter().filter(|doc| !doc.parent().is_empty() && !is_inside_value(doc)) {
        if !sections.contains(&doc.parent()) {
            sections.push(doc.parent());
        }
    }
    sections
}

/// The keys of a section, or of the top level if `section` is empty.
pub(super) fn keys_under(section: &str) -> Vec<&'static str> {
    names_under(NODE_KEYS.keys, section)
}
