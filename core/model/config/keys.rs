//! Every key of a node's file. The parser accepts only these, `quorate explain` prints them, and a test checks
//! docs/configuration.md and configs/reference.yaml against them.

use crate::document::{KeyDoc, KeyTable};

const fn key(
    path: &'static str,
    kind: &'static str,
    default: &'static str,
    example: &'static str,
    meaning: &'static str,
) -> KeyDoc {
    KeyDoc { path, executors: &[], kind, default, example, meaning }
}

/// The keys of a node's file.
#[rustfmt::skip]
pub static NODE_KEYS: KeyTable = KeyTable { keys: &[
    key("node_id", "name", "required", "node_id: n1", "the node's name, unique in the cluster"),
    key("bind_addr", "HOST:PORT", "`127.0.0.1:7000`", "bind_addr: 10.0.0.1:7000", "traffic between nodes; :7000 means loopback, 0.0.0.0:7000 every address"),
    key("grpc_port", "0 to 65,535", "7001", "grpc_port: 7001", "the API, on the host of bind_addr; 0 picks a free port"),
    key("http_port", "0 to 65,535", "7002", "http_port: 7002", "REST, metrics and health, on the same host; 0 picks a free port"),
    key("addresses", "list", "`bind_addr`", "addresses: [{segment: main, host: 10.0.0.1, port: 7000}]", "where other nodes reach this one, one entry for each network"),
    key("addresses.segment", "name", "required", "segment: main", "the network's name"),
    key("addresses.host", "host", "required", "host: 10.0.0.1", "an address or a name that other nodes can dial"),
    key("addresses.port", "1 to 65,535", "required", "port: 7000", "the port there"),
    key("data_dir", "path", "`~/.local/state/quorate/node`", "data_dir: /var/lib/quorate", "everything the node stores; ~ and $HOME are the home folder of the account that runs the node"),
    key("labels", "mapping", "none", "labels: {zone: a, disk: ssd}", "for placement"),
    key("bootstrap", "true or false", "false", "bootstrap: true", "create a cluster here, unless data_dir already has one"),
    key("join.addresses", "list", "none", "addresses: [10.0.0.1:7000]", "bind_addr of any nodes of the cluster to join"),
    key("join.token", "text", "none", "token: TOKEN", "what `quorate join-token` prints; better kept out of the file"),
    key("resources.cpu", "cores", "as measured", "cpu: 4", "what placement may give away"),
    key("resources.memory_mib", "size", "as measured", "memory_mib: 16g", "what placement may give away; a number alone is in MiB"),
    key("resources.reserved_cpu", "cores", "0", "reserved_cpu: 0.5", "kept back for the host"),
    key("resources.reserved_memory_mib", "size", "0", "reserved_memory_mib: 512m", "kept back for the host; a number alone is in MiB"),
    key("service.executor_type", "process, docker, podman, systemd or libvirt", "`process`", "executor_type: docker", "for services deployed through this node that name no executor"),
    key("service.min_uptime", "time", "5s", "min_uptime: 2s", "an instance here has to run this long before it counts as healthy, where its service does not say"),
    key("service.keep_deleted", "time", "30d", "keep_deleted: 7d", "for how long this node keeps what deleted services stored; 0s erases it at once"),
    key("service.default_priority", "critical, high, normal or low", "`normal`", "default_priority: normal", "for services that name none; a cluster setting"),
    key("operators.executors", "list", "`[process]`", "executors: [process, docker]", "the executors that services of non-admins may use; any key of this section makes the node refuse what is not listed"),
    key("operators.users", "list", "none", "users: [app, \"1000\"]", "the accounts that they may run as; a container's user and group by number"),
    key("operators.paths", "list", "none", "paths: [/srv/apps]", "the host paths, with all below them, for working directories, mounts and images of machines"),
    key("operators.volumes", "list", "none", "volumes: [cache]", "the volumes that their containers may mount"),
    key("operators.networks", "list", "none", "networks: [shop]", "the networks and bridges that they may join, besides the default one"),
    key("operators.units", "list", "none", "units: [nginx.service]", "the units of this host that they may start"),
    key("operators.plugins", "list", "none", "plugins: [network]", "the plugins that they may call"),
    key("limits.specs_mib", "size", "256", "specs_mib: 512", "the memory for all services and jobs with their earlier versions; beyond it this node refuses deploys"),
    key("split_brain.enable", "true", "true", "enable: true", "accepted for files written for pulsar"),
    key("split_brain.role", "member, witness, agent, primary or secondary", "`member`", "role: witness", "witness: votes, runs nothing; agent: runs instances, has no log and no vote; primary is member with weight 2, secondary with weight 1"),
    key("split_brain.weight", "0 to 1,000", "1", "weight: 2", "among voters that reach equally many nodes, the heaviest should lead"),
    key("split_brain.arbiters", "list", "none", "arbiters: [{name: gateway, tcp: 10.0.0.1:22}]", "addresses that should always answer; they tell a cut-off node from dead peers"),
    key("split_brain.arbiters.name", "name", "required", "name: gateway", "for people"),
    key("split_brain.arbiters.tcp", "HOST:PORT", "required", "tcp: 10.0.0.1:22", "a refused connection counts as an answer"),
    key("split_brain.autonomous_shutdown", "true or false", "on", "autonomous_shutdown: on", "off: silence never counts as evidence; a cluster setting"),
    key("parent.name", "name", "none", "name: site-a", "makes this cluster a cell: its name as a node of the parent"),
    key("parent.token_file", "path", "none", "token_file: /etc/quorate/parent.token", "holds what `quorate join-token` prints in the parent, for its owner's eyes only"),
    key("parent.labels", "mapping", "none", "labels: {region: north}", "for the parent's placement"),
    key("evidence.silence", "true or false", "on", "silence: off", "off where the whole host can be paused: silence then proves nothing"),
    key("guard.reset", "true or false", "off", "reset: on", "on resets the host when a kill at a deadline takes too long"),
    key("guard.watchdog", "on, off or path", "off", "watchdog: /dev/watchdog", "the device that resets the host if guard and twin are both dead at a deadline"),
    key("fencing.auto", "true or false", "on", "auto: on", "fence a lost node that holds exclusive services without being asked; a cluster setting"),
    key("fencing.delay", "time", "0s", "delay: 10s", "wait this long before; a cluster setting"),
    key("fencing.methods", "list", "none", "methods: [{agent: fence_ipmilan, parameters: {ip: 10.0.0.9}}]", "how others power this node off, level by level"),
    key("fencing.methods.name", "name", "the device", "name: ipmi", "for people"),
    key("fencing.methods.agent", "program", "none", "agent: fence_ipmilan", "a ClusterLabs fence agent"),
    key("fencing.methods.exec", "list", "none", "exec: [/usr/local/bin/fence, n1]", "a program of your own, called with off, on or status"),
    key("fencing.methods.docker", "name", "none", "docker: n1", "the container that the node runs in"),
    key("fencing.methods.podman", "name", "none", "podman: n1", "the container that the node runs in"),
    key("fencing.methods.virsh", "name", "none", "virsh: n1", "the virtual machine that the node runs in"),
    key("fencing.methods.connect", "text", "none", "connect: qemu+ssh://host/system", "where the engine of docker, podman or virsh is"),
    key("fencing.methods.parameters", "mapping", "none", "parameters: {ip: 10.0.0.9, username: admin}", "for the agent or program"),
    key("fencing.methods.password_file", "path", "none", "password_file: /etc/quorate/bmc.password", "of mode 0600, on each node that may fence"),
    key("fencing.methods.action", "off or reboot", "off", "action: reboot", "reboot: off, proven, then on again"),
    key("fencing.methods.timeout", "time", "3s", "timeout: 30s", "for each call"),
    key("fencing.methods.attempts", "1 to 10", "2", "attempts: 3", "before the next level"),
    key("fencing.methods.delay", "time", "0s", "delay: 5s", "before each call"),
    key("raft.snapshot_interval", "time", "2m", "snapshot_interval: 2m", "Raft's log becomes a snapshot after this long"),
    key("raft.snapshot_entries", "number", "10000", "snapshot_entries: 10000", "or after this many entries"),
    key("raft.snapshot_mib", "size", "64", "snapshot_mib: 64", "or after this much was written; a quarter of it is kept for nodes that lag"),
    key("raft.heartbeat_timeout", "time", "none", "heartbeat_timeout: 1s", "pulsar's way to write the shortest election timeout"),
    key("raft.election_timeout", "time", "none", "election_timeout: 1s", "pulsar's way to write how far election timeouts spread"),
    key("log.level", "error, warn, info, debug or trace", "`info`", "level: debug", "the least important line that is kept"),
    key("log.file", "path", "`quorate.log` in `data_dir`", "file: /var/log/quorate.log", "rotated at 16 MiB, four older files are kept"),
    key("history.max_mib", "size", "256", "max_mib: 1g", "how much of its own view of the cluster this node keeps on disk; 0 records nothing"),
    key("dns.port", "1 to 65,535", "none", "port: 8600", "where the catalogue is served by DNS, on UDP and TCP"),
    key("dns.host", "address", "`127.0.0.1`", "host: 172.17.0.1", "the address of that port; whoever reaches it is answered"),
    key("dns.domains", "list", "`[quorate]`", "domains: [quorate, consul]", "what names end with"),
    key("gossip.port", "0 to 65,535", "none", "port: 7946", "switches gossip on: its port on the host of bind_addr, for UDP and TCP; 0 picks a free one"),
    key("gossip.profile", "local, lan or wan", "`lan`", "profile: wan", "the network between the members; the same on all"),
    key("gossip.tags", "mapping", "none", "tags: {role: web}", "what this member says of itself, up to 512 bytes"),
    key("gossip.handlers", "list", "none", "handlers: [{events: member-failed, path: /usr/local/bin/tell}]", "programs that are run for events, and answer queries"),
    key("gossip.handlers.path", "path", "required", "path: /usr/local/bin/tell", "the program; it gets no arguments"),
    key("gossip.handlers.events", "text", "all that serf has", "events: member-failed", "kinds of events, separated by commas; user:NAME and query:NAME mean those of one name"),
    key("gossip.handlers.timeout", "time", "30s", "timeout: 5s", "after so long it is killed"),
    key("gossip.handlers.user", "name", "the node's account", "user: nobody", "the account that runs it"),
    key("backup.every", "time", "1h", "every: 6h", "from one snapshot that this node saves to the next"),
    key("backup.dir", "path", "none", "dir: /mnt/backup", "an existing folder that keeps them, best one of another host"),
    key("backup.keep", "number", "48", "keep: 100", "how many of them stay in that folder"),
    key("backup.command", "list", "none", "command: [/usr/local/bin/ship-backup]", "takes each one away; QUORATE_BACKUP is its path"),
    key("backup.artifacts", "all, dir or none", "all", "artifacts: none", "dir: only backup.dir gets artifacts, not the file for backup.command"),
    key("backup.keys", "true or false", "true", "keys: false", "false: a restore brings back neither secrets nor tokens"),
    key("notify.after", "time", "30s", "after: 1m", "for how long an alert has to last before anybody is told, and to be gone before it is over"),
    key("notify.cut_off_after", "time", "2m", "cut_off_after: 5m", "the same for a side without quorum, while another side may have one"),
    key("notify.receivers", "list", "none", "receivers: [{mail: oncall@example.org}]", "where notifications go"),
    key("notify.receivers.name", "text", "its kind", "name: pager", "for messages; the same on every node"),
    key("notify.receivers.webhook", "URL", "none", "webhook: https://chat.example.org/hooks/ops", "gets JSON by POST"),
    key("notify.receivers.headers", "mapping", "none", "headers: {Authorization: Bearer KEY}", "sent to the webhook"),
    key("notify.receivers.mail", "address or list", "none", "mail: oncall@example.org", "gets a mail by sendmail, or by the command beside it"),
    key("notify.receivers.command", "list", "none", "command: [/usr/local/bin/page]", "reads JSON on its standard input"),
    key("traces.endpoint", "URL", "none", "endpoint: http://127.0.0.1:4318", "a collector that takes OTLP over HTTP"),
    key("traces.headers", "mapping", "none", "headers: {Authorization: Bearer KEY}", "sent to it"),
    key("plugin.enable", "true or false", "false", "enable: true", "use the plugins of the list"),
    key("plugin.plugins", "list", "none", "plugins: [{name: network, path: /opt/plugins/network}]", "at most 16"),
    key("plugin.plugins.name", "name", "required", "name: network", "files name it plugin:NAME"),
    key("plugin.plugins.path", "path", "required", "path: /opt/plugins/network", "root runs none that other accounts can change"),
    key("plugin.plugins.type", "binary, script or python", "`binary`", "type: python", "python is run by python3, the others as they are"),
    key("plugin.plugins.timeout", "time", "10s", "timeout: 30s", "of one call"),
    key("plugin.plugins.memory_mib", "size", "256", "memory_mib: 512", "of all processes of one call"),
    key("plugin.plugins.interval", "time", "30s", "interval: 1m", "from one check of the node to the next"),
    key("plugin.plugins.user", "account", "the node's", "user: nobody", "who runs it; the call start is made as the service's account"),
    key("plugin.plugins.config", "mapping", "none", "config: {gateway: 10.0.0.1}", "passed on with every call"),
    key("heartbeat.interval", "time", "1s", "interval: 1s", "from one heartbeat of a node to the next; a cluster setting"),
    key("heartbeat.timeout", "time", "5s", "timeout: 5s", "the lease: a node without an answer for this long stops what it may not keep running; a cluster setting"),
    key("timing.profile", "default, lan, fast or wan", "`default`", "profile: lan", "sets all heartbeat and election times at once; a cluster setting"),
    key("timing.kill_margin", "time", "200ms", "kill_margin: 200ms", "how long a kill may take; a cluster setting"),
    key("timing.clock_drift", "percent", "1", "clock_drift: 1", "by which a clock's rate may be off; a cluster setting"),
    key("timing.raft_heartbeat", "time", "50ms", "raft_heartbeat: 50ms", "from one heartbeat of the leader to the next; a cluster setting"),
    key("timing.election_min", "time", "150ms", "election_min: 150ms", "the shortest election timeout; a cluster setting"),
    key("timing.election_max", "time", "250ms", "election_max: 250ms", "the longest election timeout; a cluster setting"),
    key("stop.max_grace", "time", "2m", "max_grace: 5m", "no service may ask for a longer stop.grace; a cluster setting"),
    key("kv.quota_mib", "size", "256", "quota_mib: 256", "the memory for all keys and values together; a number alone is in MiB; a cluster setting"),
    key("kv.max_value_kib", "size", "1024", "max_value_kib: 1024", "one key with its value, up to 1024; a number alone is in KiB; a cluster setting"),
], foreign: FOREIGN, without_counterpart: WITHOUT_COUNTERPART };

/// Keys from pulsar, Nomad, Consul, etcd and others, each with its equivalent here.
#[rustfmt::skip]
const FOREIGN: &[(&str, &str)] = &[
    ("id", "node_id"), ("name", "node_id"), ("node", "node_id"), ("node_name", "node_id"), ("hostname", "node_id"),
    ("bind", "bind_addr"), ("listen", "bind_addr"), ("address", "bind_addr"), ("listen_addr", "bind_addr"), ("bind_address", "bind_addr"),
    ("port", "grpc_port"), ("api_port", "grpc_port"), ("advertise_addr", "addresses"), ("advertise", "addresses"),
    ("data", "data_dir"), ("datadir", "data_dir"), ("data_path", "data_dir"), ("storage", "data_dir"), ("state_dir", "data_dir"),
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
    NODE_KEYS.keys.iter().filter(|doc| doc.parent() == section).map(KeyDoc::name).collect()
}
