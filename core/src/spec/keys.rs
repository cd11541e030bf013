//! Every key of a service file, for `quorate explain`, for what is said of unknown keys, and for docs/services.md, which
//! a test holds to it.

use crate::document::{KeyDoc, KeyTable};

const PROCESS: &[&str] = &["process"];
const CONTAINER: &[&str] = &["docker", "podman"];
const SYSTEMD: &[&str] = &["systemd"];
const LIBVIRT: &[&str] = &["libvirt"];
const PROGRAMS: &[&str] = &["process", "systemd"];
const ALL_BUT_LIBVIRT: &[&str] = &["process", "docker", "podman", "systemd"];

const fn key(
    path: &'static str,
    kind: &'static str,
    default: &'static str,
    example: &'static str,
    meaning: &'static str,
) -> KeyDoc {
    KeyDoc { path, executors: &[], kind, default, example, meaning }
}

/// A key under `spec`, which not every executor knows.
const fn of(executors: &'static [&'static str], doc: KeyDoc) -> KeyDoc {
    KeyDoc { executors, ..doc }
}

/// The keys of a service file.
#[rustfmt::skip]
pub static SERVICE_KEYS: KeyTable = KeyTable { keys: &[
    key("name", "name", "required", "name: web", "unique in the cluster; 1 to 63 letters, digits, -, . and _"),
    key("executor", "process, docker, podman, systemd or libvirt", "`service.executor_type`", "executor: docker", "what runs the service; by default what the node that is asked has in its file"),
    key("spec", "mapping", "required", "spec: {command: [/usr/bin/web, --port, \"8080\"]}", "what is run; its keys depend on the executor"),
    of(ALL_BUT_LIBVIRT, key("spec.command", "list", "required", "command: [/usr/bin/web, --port, \"8080\"]", "program and arguments, through no shell; for one write [sh, -c, \"...\"]. A container without it runs its image's own command")),
    of(PROCESS, key("spec.runtime", "java, node or binary", "", "runtime: java", "makes the command of program, options and arguments")),
    of(PROCESS, key("spec.program", "path", "", "program: /opt/app.jar", "the archive, script or binary that runtime runs")),
    of(PROCESS, key("spec.options", "list", "", "options: [-Xss2m]", "for the runtime itself")),
    of(PROCESS, key("spec.arguments", "list", "", "arguments: [serve]", "for the program")),
    of(ALL_BUT_LIBVIRT, key("spec.environment", "mapping or list of NAME=text", "none", "environment: {LOG_LEVEL: info}", "variables for the program")),
    of(ALL_BUT_LIBVIRT, key("spec.working_dir", "path", "the instance's own folder", "working_dir: /srv/web", "where the program runs; a container's is the image's own by default")),
    of(ALL_BUT_LIBVIRT, key("spec.user", "account", "the node's account", "user: www-data", "who runs the program; root for systemd, the image's own for a container")),
    of(PROGRAMS, key("spec.port", "1 to 65,535", "none", "port: 8080", "kept for the instance on its host, and told to it as PORT")),
    of(CONTAINER, key("spec.image", "image", "required", "image: nginx:1.27", "[REGISTRY/]NAME[:TAG][@DIGEST]")),
    of(CONTAINER, key("spec.pull", "missing, always or never", "`missing`", "pull: always", "when the image is fetched")),
    of(CONTAINER, key("spec.entrypoint", "list", "the image's own", "entrypoint: [/usr/bin/web]", "takes the place of the image's own entry point")),
    of(CONTAINER, key("spec.ports", "list", "none", "ports: [\"8080:80\"]", "published on the host: [ADDRESS:]HOST:CONTAINER[/tcp or /udp], or a mapping")),
    of(CONTAINER, key("spec.ports.address", "address", "all", "address: 127.0.0.1", "the host's address that it is published at")),
    of(CONTAINER, key("spec.ports.host", "1 to 65,535", "required", "host: 8080", "the port of the host")),
    of(CONTAINER, key("spec.ports.container", "1 to 65,535", "required", "container: 80", "the port inside")),
    of(CONTAINER, key("spec.ports.transport", "tcp or udp", "tcp", "transport: udp", "what carries it")),
    of(CONTAINER, key("spec.mounts", "list", "none", "mounts: [\"/srv/data:/data:ro\"]", "folders of the host or volumes seen inside: SOURCE:TARGET[:ro or :rw], or a mapping")),
    of(CONTAINER, key("spec.mounts.source", "path or volume", "required", "source: /srv/data", "a full path of the host, or a volume's name")),
    of(CONTAINER, key("spec.mounts.target", "path", "required", "target: /data", "a full path inside")),
    of(CONTAINER, key("spec.mounts.read_only", "true or false", "false", "read_only: true", "may nothing be written?")),
    of(CONTAINER, key("spec.network", "name", "the engine's own", "network: host", "bridge, host, none or a network of the engine")),
    of(CONTAINER, key("spec.labels", "mapping", "none", "labels: {com.example.team: shop}", "for the engine")),
    of(SYSTEMD, key("spec.unit", "unit", "", "unit: nginx.service", "a unit that the hosts have, in place of every other key")),
    of(LIBVIRT, key("spec.vm_image", "path", "required", "vm_image: /srv/images/web.qcow2", "the disk image, the same on every host")),
    of(LIBVIRT, key("spec.vm_memory", "size", "required", "vm_memory: 2g", "a number alone is in MiB; at least 16")),
    of(LIBVIRT, key("spec.vm_cpus", "1 to 512", "1", "vm_cpus: 2", "virtual processors")),
    of(LIBVIRT, key("spec.vm_network", "none, user, bridge:NAME or network:NAME", "`network:default`", "vm_network: bridge:br0", "how it is connected")),
    of(LIBVIRT, key("spec.vm_graphics", "none, vnc or spice", "`none`", "vm_graphics: vnc", "how its screen is shown, on loopback")),
    of(LIBVIRT, key("spec.boot", "mapping", "from the image", "boot: {kernel: /srv/vmlinuz, arguments: console=ttyS0}", "a kernel to start directly")),
    of(LIBVIRT, key("spec.boot.kernel", "path", "required", "kernel: /srv/vmlinuz", "the kernel")),
    of(LIBVIRT, key("spec.boot.initrd", "path", "none", "initrd: /srv/initrd", "its initial file system")),
    of(LIBVIRT, key("spec.boot.arguments", "text", "none", "arguments: console=ttyS0", "what the kernel is told")),
    of(ALL_BUT_LIBVIRT, key("spec.cpu_limit", "cores", "none", "cpu_limit: 0.5", "cores, or thousandths such as 500m")),
    of(ALL_BUT_LIBVIRT, key("spec.memory_limit", "size", "none", "memory_limit: 512m", "above it the kernel kills; a number alone is in MiB")),
    of(ALL_BUT_LIBVIRT, key("spec.memory_high", "size", "none", "memory_high: 400m", "above it the kernel slows down; a number alone is in MiB")),
    of(ALL_BUT_LIBVIRT, key("spec.pids_limit", "number", "none", "pids_limit: 100", "processes and threads")),
    of(ALL_BUT_LIBVIRT, key("spec.io_read_limit", "size a second", "none", "io_read_limit: 10m", "read from disks; a number alone is in bytes")),
    of(ALL_BUT_LIBVIRT, key("spec.io_write_limit", "size a second", "none", "io_write_limit: 10m", "written to disks; a number alone is in bytes")),
    key("priority", "critical, high, normal or low", "`service.default_priority`", "priority: high", "what a node that is cut off does with it, and who makes room for whom"),
    key("replicas", "0 to 10,000", "1", "replicas: 3", "how many instances; 0 keeps the service with nothing running"),
    key("exclusive", "true or false", "true for one replica", "exclusive: true", "each instance runs at most once: it starts elsewhere only on evidence that the old one has stopped"),
    key("on_isolation", "by_priority or keep", "`by_priority`", "on_isolation: keep", "keep: instances run on where their node is cut off; not for exclusive services"),
    key("labels", "mapping", "none", "labels: {team: shop}", "free text for your own use"),
    key("state", "mapping", "none", "state: {dir: data}", "what a migration takes along"),
    key("state.dir", "path", "none", "dir: data", "a folder inside the instance's own folder"),
    key("resources", "mapping", "", "resources: {cpu: 0.2, memory_mib: 64}", "what is reserved on the node"),
    key("resources.cpu", "cores", "`cpu_limit`", "cpu: 0.2", "cores, or thousandths such as 200m"),
    key("resources.memory_mib", "size", "`memory_limit`", "memory_mib: 64", "a number alone is in MiB"),
    key("placement", "mapping", "none", "placement: {constraints: [disk == ssd], spread: require}", "where it may run"),
    key("placement.constraints", "list", "none", "constraints: [disk == ssd, node != n1]", "all must hold; the left side is node or a label of the nodes"),
    key("placement.affinity", "list", "none", "affinity: [zone == a]", "what is preferred, as a condition or with its weight"),
    key("placement.affinity.constraint", "condition", "required", "constraint: zone == a", "what is preferred"),
    key("placement.affinity.weight", "-100 to 100", "50", "weight: 20", "how much; below 0 it is avoided"),
    key("placement.spread", "prefer or require", "`prefer`", "spread: require", "require: never two instances on one node"),
    key("health", "mapping", "", "health: {http: {port: 8080, path: /healthz}}", "how to tell that an instance works: one probe, and its times"),
    key("health.http", "mapping", "none", "http: {port: 8080, path: /healthz}", "healthy when a GET answers 2xx or 3xx"),
    key("health.http.port", "1 to 65,535", "required", "port: 8080", "where it is asked"),
    key("health.http.path", "path", "`/`", "path: /healthz", "what is asked for"),
    key("health.http.scheme", "http or https", "`http`", "scheme: https", "how it is asked"),
    key("health.http.headers", "mapping", "none", "headers: {Host: shop.example}", "sent with the request"),
    key("health.http.tls_skip_verify", "true or false", "false", "tls_skip_verify: true", "take any certificate, such as one of the service's own"),
    key("health.http.follow_redirects", "true or false", "false", "follow_redirects: true", "judge the page that a redirect leads to"),
    key("health.http.expected_status", "list", "2xx and 3xx", "expected_status: [200, 204]", "the statuses that are healthy, such as 200, 200-299 or 2xx"),
    key("health.tcp", "mapping", "none", "tcp: {port: 5432}", "healthy when the connection is accepted"),
    key("health.tcp.port", "1 to 65,535", "required", "port: 5432", "where it is asked"),
    key("health.exec", "mapping", "none", "exec: {command: [/usr/bin/check]}", "healthy when the program ends with 0"),
    key("health.exec.command", "list", "required", "command: [/usr/bin/check]", "program and arguments, run beside or inside the instance"),
    key("health.grpc", "mapping", "none", "grpc: {port: 9000}", "healthy when the standard health service says SERVING"),
    key("health.grpc.port", "1 to 65,535", "required", "port: 9000", "where it is asked"),
    key("health.grpc.service", "text", "none", "service: shop.Orders", "the service asked for; without it the whole server"),
    key("health.host", "host", "where the instance listens", "host: 10.0.0.1", "the address that is asked"),
    key("health.interval", "time", "1s", "interval: 5s", "from one probe to the next"),
    key("health.timeout", "time", "500ms", "timeout: 2s", "a probe without an answer by then has failed"),
    key("health.failures", "number", "3", "failures: 5", "so many in a row make an instance unhealthy"),
    key("health.successes", "number", "1", "successes: 2", "so many in a row make it healthy"),
    key("health.start_period", "time", "1m", "start_period: 5m", "until an instance was healthy once, failures this early do not count"),
    key("health.min_uptime", "time", "`service.min_uptime`", "min_uptime: 5s", "an instance has to run this long before it counts as healthy"),
    key("stop", "mapping", "none", "stop: {signal: SIGTERM, grace: 10s}", "how an instance ends"),
    key("stop.signal", "signal", "`SIGTERM`", "signal: SIGINT", "asks an instance to stop"),
    key("stop.grace", "time", "10s", "grace: 30s", "it is killed after this; at most the cluster setting stop.max_grace"),
    key("restart", "mapping", "none", "restart: {policy: on_failure, backoff: 1s..60s}", "what follows an exit"),
    key("restart.policy", "always, on_failure or never", "`always`", "policy: on_failure", "which exits are followed by a start"),
    key("restart.backoff", "SHORTEST..LONGEST", "`1s..60s`", "backoff: 1s..60s", "the wait before a restart; it doubles each time"),
    key("update", "mapping", "none", "update: {canary: 1, healthy_for: 30s}", "how a new version is rolled out; without it one by one, each as soon as the last is healthy"),
    key("update.parallel", "number", "1", "parallel: 2", "instances that are replaced at a time"),
    key("update.canary", "number", "1", "canary: 2", "instances that try the version before all others"),
    key("update.healthy_for", "time", "10s", "healthy_for: 1m", "for how long a new instance has to stay healthy"),
    key("update.deadline", "time", "5m", "deadline: 10m", "a new instance that is not healthy by then has failed"),
    key("update.on_failure", "roll_back or hold", "the cluster's `update.on_failure`", "on_failure: hold", "what follows when the version does not live"),
    key("update.approve", "auto or by_hand", "`auto`", "approve: by_hand", "by_hand: the canaries wait for `quorate rollout promote`"),
    key("group", "name", "none", "group: shop", "services of a group are rolled out together, and share a quota and maintenance windows"),
    key("runbook", "text", "none", "runbook: call the shop team", "shown by `quorate why` while something is wrong"),
], foreign: FOREIGN, without_counterpart: WITHOUT_COUNTERPART };

/// Words of Compose, Nomad, Kubernetes and systemd for what has another name here.
#[rustfmt::skip]
const FOREIGN: &[(&str, &str)] = &[
    ("update_config", "update"), ("strategy", "update"), ("max_parallel", "update.parallel"), ("parallelism", "update.parallel"),
    ("min_healthy_time", "update.healthy_for"), ("healthy_deadline", "update.deadline"), ("auto_revert", "update.on_failure"),
    ("failure_action", "update.on_failure"), ("auto_promote", "update.approve"),
    ("env", "spec.environment"), ("env_vars", "spec.environment"), ("envs", "spec.environment"), ("variables", "spec.environment"),
    ("volumes", "spec.mounts"), ("volume_mounts", "spec.mounts"), ("binds", "spec.mounts"),
    ("cmd", "spec.command"), ("args", "spec.command"), ("exec_start", "spec.command"), ("run", "spec.command"),
    ("cwd", "spec.working_dir"), ("workdir", "spec.working_dir"), ("work_dir", "spec.working_dir"), ("working_directory", "spec.working_dir"),
    ("run_as_user", "spec.user"), ("mem_limit", "spec.memory_limit"), ("memory", "spec.memory_limit"), ("memory", "resources.memory_mib"), ("memory_max", "spec.memory_limit"),
    ("memory_mb", "spec.memory_limit"), ("mem_reservation", "resources.memory_mib"), ("cpus", "spec.cpu_limit"), ("cpu", "spec.cpu_limit"),
    ("cpu_quota", "spec.cpu_limit"), ("network_mode", "spec.network"), ("networks", "spec.network"), ("image_pull_policy", "spec.pull"),
    ("pull_policy", "spec.pull"), ("published", "spec.ports.host"), ("host_port", "spec.ports.host"), ("host_ip", "spec.ports.address"),
    ("container_port", "spec.ports.container"), ("protocol", "spec.ports.transport"), ("mount_path", "spec.mounts.target"),
    ("host_path", "spec.mounts.source"), ("container_name", "name"), ("service", "name"), ("id", "name"), ("driver", "executor"), ("runtime", "executor"),
    ("type", "executor"), ("instances", "replicas"), ("count", "replicas"), ("scale", "replicas"), ("copies", "replicas"),
    ("healthcheck", "health"), ("health_check", "health"), ("check", "health"), ("liveness_probe", "health"), ("readiness_probe", "health"),
    ("http_get", "health.http"), ("tcp_socket", "health.tcp"), ("test", "health.exec"), ("period_seconds", "health.interval"),
    ("timeout_seconds", "health.timeout"), ("retries", "health.failures"), ("failure_threshold", "health.failures"),
    ("success_threshold", "health.successes"), ("initial_delay_seconds", "health.start_period"), ("startup_probe", "health.start_period"),
    ("stop_signal", "stop.signal"), ("kill_signal", "stop.signal"), ("stop_grace_period", "stop.grace"), ("kill_timeout", "stop.grace"),
    ("termination_grace_period_seconds", "stop.grace"), ("restart_policy", "restart"), ("condition", "restart.policy"),
    ("constraint", "placement.constraints"), ("constraints", "placement.constraints"), ("node_selector", "placement.constraints"),
    ("affinity", "placement.affinity"), ("spread", "placement.spread"), ("tags", "labels"), ("annotations", "labels"), ("meta", "labels"),
    ("reservations", "resources"), ("datacenters", "placement.constraints"),
];

#[rustfmt::skip]
const WITHOUT_COUNTERPART: &[(&str, &str, &str)] = &[
    ("services", "this is a file of Compose; here each service is a document of its own", "write name: web, executor: docker and spec: {image: nginx:1.27}, and --- between two services"),
    ("api_version", "this is a manifest of Kubernetes", "write name: web, executor: docker and spec: {image: nginx:1.27}"),
    ("job", "this is a job of Nomad", "write name: web, executor: docker and spec: {image: nginx:1.27}"),
    ("depends_on", "services start independently of one another", "remove it, and let the program wait for what it needs"),
    ("build", "images are run here, not built", "build and push the image, and name it: spec: {image: NAME}"),
    ("env_file", "a file of variables would have to be on every node", "write the variables under environment"),
    ("expose", "containers of one network reach one another's ports without it", "remove it, or publish the port: ports: [\"8080:80\"]"),
    ("deploy", "its keys have places of their own", "write replicas, placement and resources at the top of the file"),
];
