//! Tests how a node's configuration file is parsed and when it is refused, including the project's example files.

use std::collections::BTreeSet;

use super::*;
use crate::document::{DocumentNode, DocumentValue, ErrorCollector, MapEntry, parse_documents as parse_tree};
use crate::fencing::{FenceAction, FenceDevice, FenceMethod, GuestEngine};
use crate::settings::{SETTING_NAMES, TimingProfile};
use crate::spec;

const REFERENCE: &str = include_str!("../../../configs/reference.yaml");
const NODES: [&str; 3] = [
    include_str!("../../../configs/node1.yaml"),
    include_str!("../../../configs/node2.yaml"),
    include_str!("../../../configs/node3.yaml"),
];
const PULSAR: &str = include_str!("../../../configs/pulsar-example.yaml");
const SERVICES: [(&str, usize); 7] = [
    (include_str!("../../../configs/services/web.yaml"), 1),
    (include_str!("../../../configs/services/database.yaml"), 1),
    (include_str!("../../../configs/services/batch.yaml"), 2),
    (include_str!("../../../configs/services/container.yaml"), 1),
    (include_str!("../../../configs/services/unit.yaml"), 2),
    (include_str!("../../../configs/services/java.yaml"), 1),
    (include_str!("../../../configs/services/worker.yaml"), 1),
];

fn read(text: &str) -> Config {
    parse(text).unwrap_or_else(|errors| panic!("{errors}\n{text}"))
}

fn with(lines: &str) -> Config {
    read(&format!("node_id: n1\n{lines}\n"))
}

/// Returns the error for a file with these lines, and fails unless there is exactly one.
fn error(lines: &str) -> ConfigError {
    let mut errors = parse(&format!("node_id: n1\n{lines}\n")).expect_err(lines).0;
    assert_eq!(errors.len(), 1, "{errors:?}");
    errors.remove(0)
}

fn paths(node: &DocumentNode, path: &str, found: &mut BTreeSet<String>) {
    match &node.value {
        DocumentValue::Map(entries) if !entries.is_empty() => {
            for MapEntry { key, node, .. } in entries {
                paths(node, &if path.is_empty() { key.clone() } else { format!("{path}.{key}") }, found);
            }
        }
        _ => _ = found.insert(path.to_owned()),
    }
}

#[test]
fn the_reference_names_every_key_and_gives_the_defaults() {
    let faults = ErrorCollector::default();
    let mut named = BTreeSet::new();
    paths(&parse_tree(REFERENCE, &faults)[0], "", &mut named);
    assert_eq!(named, known_keys().into_iter().collect(), "the reference and the code know different keys");
    let reference = read(REFERENCE);
    let defaults = Config::new(NodeId::new("n1").unwrap());
    assert_eq!(
        Config { given_settings: BTreeSet::new(), decides_exec: false, ..reference.clone() },
        defaults
    );
    assert_eq!(reference.given_settings.len(), SETTING_NAMES.len(), "{:?}", reference.given_settings);
}

#[test]
fn the_reference_shows_values_that_are_taken() {
    let shown = with(
        "addresses: [{segment: main, host: 10.0.0.1, port: 7000}]\nlabels: {zone: a, disk: ssd}\n\
         fencing: {methods: [[{name: ipmi, agent: fence_ipmilan, parameters: {ip: 10.0.0.9, username: admin, \
         lanplus: 1}, password_file: /etc/quorate/bmc-n1, action: off, timeout: 20s, attempts: 2, delay: 0s}], \
         [{exec: [/usr/local/bin/fence, n1]}], [{virsh: n1, connect: qemu+ssh://host/system, action: reboot}]]}",
    );
    let texts = |pairs: &[(&str, &str)]| {
        pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
    };
    let ipmi = FenceDevice::Agent {
        agent: "fence_ipmilan".to_owned(),
        parameters: texts(&[("ip", "10.0.0.9"), ("lanplus", "1"), ("username", "admin")]),
        password_file: Some("/etc/quorate/bmc-n1".to_owned()),
    };
    let exec = FenceDevice::Exec {
        command: vec!["/usr/local/bin/fence".to_owned(), "n1".to_owned()],
        parameters: BTreeMap::new(),
        password_file: None,
    };
    let guest = FenceDevice::Guest {
        engine: GuestEngine::Virsh,
        guest: "n1".to_owned(),
        connect: Some("qemu+ssh://host/system".to_owned()),
    };
    let levels = [
        [FenceMethod { name: "ipmi".to_owned(), timeout: Millis(20_000), ..FenceMethod::for_device(ipmi) }],
        [FenceMethod::for_device(exec.clone())],
        [FenceMethod { action: FenceAction::Reboot, ..FenceMethod::for_device(guest) }],
    ];
    assert_eq!(shown.fencing, levels);
    assert_eq!(
        with("fencing: {methods: [{exec: [/usr/local/bin/fence, n1]}]}").fencing,
        [[FenceMethod::for_device(exec)]]
    );
    assert_eq!(shown.addresses[0].to_string(), "main=10.0.0.1:7000");
    for comment in ["addresses:", "labels: {}", "methods: []"] {
        assert!(REFERENCE.contains(comment), "{comment} is not in the reference");
    }
}

#[test]
fn a_node_says_how_long_its_instances_have_to_run() {
    assert_eq!(with("service: {min_uptime: 0s}").min_uptime, Millis(0));
    assert!(error("service: {min_uptime: 11s}").message.contains("out of range"));
}

#[test]
fn a_watchdog_is_named_or_switched_on() {
    let watchdog = |value: &str| with(&format!("guard: {{watchdog: {value}}}")).watchdog;
    for on in ["on", "true", "/dev/watchdog"] {
        assert_eq!(watchdog(on).as_deref(), Some("/dev/watchdog"), "{on}");
    }
    assert_eq!(watchdog("/dev/watchdog1").as_deref(), Some("/dev/watchdog1"));
    assert_eq!((watchdog("off"), watchdog("false")), (None, None));
    assert!(error("guard: {watchdog: watchdog0}").to_string().contains("/dev/watchdog0"));
}

#[test]
fn the_example_nodes_can_run_beside_one_another() {
    let nodes = NODES.map(read);
    let mut ports = BTreeSet::new();
    for node in &nodes {
        assert_eq!(node.bind.host, "127.0.0.1");
        assert!([node.bind.port, node.grpc_port, node.http_port].iter().all(|port| ports.insert(*port)));
        assert_eq!(node.settings, ClusterSettings::from_profile(TimingProfile::Lan));
    }
    assert_eq!(nodes.iter().filter(|node| node.bootstrap).count(), 1);
    assert_eq!(nodes.iter().map(|node| &node.data_dir).collect::<BTreeSet<_>>().len(), 3);
}

#[test]
fn the_example_services_are_taken() {
    for (text, count) in SERVICES {
        let services = spec::parse_services(text, &SpecDefaults::default());
        assert_eq!(services.unwrap_or_else(|errors| panic!("{errors}")).len(), count);
    }
}

#[test]
fn pulsars_file_is_taken_as_it_stands() {
    let config = read(PULSAR);
    assert_eq!((config.bind.to_string().as_str(), config.bootstrap), ("0.0.0.0:7000", true));
    assert_eq!(config.addresses, [], "nobody can dial 0.0.0.0");
    let raft = config.settings.raft;
    assert_eq!(
        (raft.heartbeat, raft.election_min, raft.election_max),
        (Millis(100), Millis(1_000), Millis(2_000))
    );
    assert_eq!((config.snapshot.interval, config.weight), (Millis(120_000), 2));
}

#[test]
fn a_file_with_a_short_lease_keeps_elections_that_fit_into_it() {
    let election_max = |text| with(text).settings.raft.election_max;
    assert_eq!(election_max("heartbeat: {timeout: 30s}"), Millis(800));
    assert_eq!(election_max("heartbeat: {interval: 250ms, timeout: 1s}"), Millis(250));
    assert_eq!(with("timing: {profile: wan}").settings, ClusterSettings::from_profile(TimingProfile::Wan));
}

#[test]
fn single_timings_change_a_profile_and_unsafe_ones_are_refused_by_name() {
    let config = with("timing: {profile: fast, kill_margin: 300ms}\nheartbeat: {timeout: 2s}");
    assert_eq!(
        (config.settings.terms.kill_margin, config.settings.terms.lease),
        (Millis(300), Millis(2_000))
    );
    assert_eq!(config.settings.terms.heartbeat, Millis(100));
    assert!(error("heartbeat: {timeout: 2s}").message.contains("under three times heartbeat.interval"));
    assert!(
        error("timing: {profile: lan, election_max: 600ms}").message.contains("longest election timeout")
    );
    assert!(
        error("timing: {election_min: 200ms}\nraft: {heartbeat_timeout: 1s}")
            .message
            .contains("sets the same value")
    );
    let unsafe_raft = error("raft: {heartbeat_timeout: 10s, election_timeout: 10s}");
    assert_eq!((unsafe_raft.line, unsafe_raft.field.as_str()), (2, "raft"));
}

#[test]
fn wrong_keys_and_values_are_refused_where_they_stand() {
    let cases = [
        ("bind_adr: x", "bind_adr", "unknown", "did you mean bind_addr?"),
        ("heartbeat: {intervall: 1s}", "heartbeat.intervall", "unknown", "did you mean interval?"),
        ("bind_addr: 7000", "bind_addr", "not an address", "HOST:PORT"),
        ("bind_addr: '::1:7000'", "bind_addr", "not an address", "HOST:PORT"),
        ("grpc_port: 70000", "grpc_port", "whole number", "65535"),
        ("grpc_port: 7000", "grpc_port", "taken by bind_addr", "another port"),
        ("bootstrap: perhaps", "bootstrap", "true or false", "write"),
        (
            "plugin: {enable: true, plugins: [{name: a, path: a}]}",
            "plugin.plugins[0].path",
            "not an absolute path",
            "/opt",
        ),
        (
            "notify: {receivers: [{webhook: example.org}]}",
            "notify.receivers[0].webhook",
            "no URL",
            "https://",
        ),
        (
            "notify: {receivers: [{command: ['plugin:a']}]}",
            "notify.receivers[0].command",
            "no plugin",
            "enable",
        ),
        ("notify: {receivers: [{name: a}]}", "notify.receivers[0]", "exactly one destination", "webhook"),
        ("split_brain: {enable: false}", "split_brain.enable", "cannot be switched off", "exclusive: false"),
        ("split_brain: {role: boss}", "split_brain.role", "not a value", "member"),
        ("split_brain: {role: witness, weight: 3}", "split_brain.weight", "never leads", "remove"),
        (
            "split_brain: {autonomous_shutdown: maybe}",
            "split_brain.autonomous_shutdown",
            "true or false",
            "write",
        ),
        ("service: {executor_type: dokcer}", "service.executor_type", "not a value", "did you mean docker"),
        ("service: {default_priority: urgent}", "service.default_priority", "not a value", "critical"),
        ("heartbeat: {interval: 1000}", "heartbeat.interval", "without its unit", "1000ms"),
        ("join: {addresses: ['h:0']}", "join.addresses[0]", "cannot be dialled", "HOST:PORT"),
        ("join: {token: 'a b'}", "join.token", "not a join token", "quorate join-token"),
        (
            "addresses: [{segment: a, host: 0.0.0.0, port: 1}]",
            "addresses[0].host",
            "not a valid host",
            "address",
        ),
        ("labels: {node: x}", "labels.node", "label", "node is taken"),
        ("fencing: {methods: [{name: x}]}", "fencing.methods[0]", "names no device", "fence_ipmilan"),
        ("fencing: {methods: [{exec: [a], docker: b}]}", "fencing.methods[0]", "two devices", "write"),
        ("fencing: {methods: [[{exec: []}]]}", "fencing.methods[0][0].exec", "no program", "PATH"),
        ("fencing: {methods: [{exec: [./a]}]}", "fencing.methods[0].exec", "no program", "whole path"),
        ("fencing: {methods: [[]]}", "fencing.methods[0]", "no method", "give it one"),
        ("fencing: {methods: [{agent: ipmilan}]}", "fencing.methods[0].agent", "not a fence agent", "fence_"),
        (
            "fencing: {methods: [{agent: fence_x, parameters: {passwd: hush}}]}",
            "fencing.methods[0].parameters.passwd",
            "secret does not belong here",
            "password_file",
        ),
        (
            "fencing: {methods: [{agent: fence_x, parameters: {action: on}}]}",
            "fencing.methods[0].parameters.action",
            "set for each call",
            "remove",
        ),
        (
            "fencing: {methods: [{agent: fence_x, password_file: secret}]}",
            "fencing.methods[0].password_file",
            "not an absolute path",
            "/etc",
        ),
        (
            "fencing: {methods: [{docker: n1, parameters: {}}]}",
            "fencing.methods[0].parameters",
            "accepts only the guest",
            "remove",
        ),
        ("fencing: {methods: [{docker: --all}]}", "fencing.methods[0].docker", "cannot be passed", "engine"),
        (
            "fencing: {methods: [{docker: n1, action: cycle}]}",
            "fencing.methods[0].action",
            "not a value",
            "reboot",
        ),
        ("resources: {cpu: many}", "resources.cpu", "a number", "write"),
        ("log: {level: loud}", "log.level", "not a value", "info"),
        ("raft: {snapshot_interval: 1ms}", "raft.snapshot_interval", "out of range", "1s"),
        ("kv: {quota_mib: 0}", "kv.quota_mib", "a whole number of MiB from 1", "size such as"),
    ];
    for (line, field, message, remedy) in cases {
        let error = error(line);
        assert_eq!((error.line, error.field.as_str()), (2, field), "{error}");
        assert!(error.message.contains(message) && error.remedy.contains(remedy), "{error}");
    }
}

#[test]
fn a_file_that_says_nothing_or_too_much_is_refused() {
    for nothing in ["", "# only words\n", "---\n"] {
        assert!(parse(nothing).unwrap_err().0[0].remedy.contains("node_id"));
    }
    assert!(parse("bind_addr: 127.0.0.1:1").unwrap_err().0[0].message.contains("node_id is missing"));
    assert!(error("---\nnode_id: n2").message.contains("second document"));
    let errors = parse("node_id: a/b\ngrpc_port: x\n").unwrap_err().0;
    assert_eq!(errors.iter().map(|error| error.field.as_str()).collect::<Vec<_>>(), ["node_id", "grpc_port"]);
}

#[test]
fn a_port_alone_is_loopback_and_tokens_are_never_printed() {
    assert_eq!(with("bind_addr: ':7000'").bind.to_string(), "127.0.0.1:7000");
    assert_eq!(with("bind_addr: '[::1]:7000'").addresses[0].to_string(), "main=[::1]:7000");
    let joining = with("join: {addresses: [10.0.0.1:7000, 'host.example:7000'], token: tell-nobody}");
    assert_eq!(joining.join.addresses.len(), 2);
    assert!(!format!("{joining:?}").contains("tell-nobody"));
}

#[test]
fn what_is_kept_back_is_not_given_away() {
    let measured = Resources { cpu: CpuMillis(4_000), memory: MemoryMib(8_192) };
    let config = with("resources: {memory_mib: 4096, reserved_cpu: 0.5, reserved_memory_mib: 5000}");
    let capacity = config.resources.schedulable_capacity(measured);
    assert_eq!(capacity, Resources { cpu: CpuMillis(3_500), memory: MemoryMib(0) });
}

#[test]
fn every_key_that_is_taken_is_explained_and_documented() {
    let files = [
        "addresses: [{segment: a, host: h, port: 1}]\nsplit_brain: {arbiters: [{name: a, tcp: 'h:1'}]}",
        "fencing: {methods: [{docker: a}]}",
        "gossip: {port: 1, handlers: [{path: /a}]}",
        "notify: {receivers: [{mail: a}]}\nplugin: {enable: true, plugins: [{name: a, path: /a}]}",
    ];
    let mut taken = BTreeSet::new();
    for text in files.map(|lines| format!("{REFERENCE}\n---\nnode_id: n1\n{lines}\n")) {
        for document in text.split("\n---\n") {
            let faults = ErrorCollector::with_key_table(&NODE_KEYS);
            parse::parse_config(document, &faults);
            taken.append(&mut faults.taken_keys.borrow_mut());
        }
    }
    let sections: BTreeSet<&str> = NODE_KEYS.keys.iter().map(|doc| doc.parent()).collect();
    let explained = |key: &String| NODE_KEYS.find(key).is_some() || sections.contains(key.as_str());
    let unexplained: Vec<&String> = taken.iter().filter(|key| !explained(key)).collect();
    assert!(unexplained.is_empty(), "add these keys to core/model/config/keys.rs: {unexplained:?}");
    let untaken: Vec<&str> =
        NODE_KEYS.keys.iter().map(|doc| doc.path).filter(|path| !taken.contains(*path)).collect();
    assert!(untaken.is_empty(), "no parser takes these keys of core/model/config/keys.rs: {untaken:?}");
    let docs =
        [include_str!("../../../docs/configuration.md"), include_str!("../../../docs/fencing.md")].concat();
    assert_eq!(
        NODE_KEYS.undocumented_keys(&docs),
        Vec::<&str>::new(),
        "docs/configuration.md says it otherwise"
    );
}

#[test]
fn files_as_people_write_them_mean_what_they_say() {
    let plain =
        with("bootstrap: true\ngrpc_port: 17701\nlabels: {zone: a}\nresources: {memory_mib: 2048, cpu: 0.5}");
    for written in [
        "bootstrap: True\ngrpc_port: '17701'\nlabels: [zone=a]\nresources: {memory_mib: 2g, cpu: 500m}",
        "x-mine: &labels {zone: a}\nbootstrap: yes\ngrpc_port: 17701.0\nlabels: {<<: *labels}\n\
         resources: {memory_mib: 2 GiB, cpu: '0.5'}",
    ] {
        assert_eq!(with(written), plain, "{written}");
    }
    let heartbeat = with("heartbeat: {timeout: 1m 30s}\njoin: {addresses: '10.0.0.1:7000'}");
    assert_eq!(heartbeat.settings.terms.lease, Millis(90_000));
    assert_eq!(heartbeat.join.addresses.len(), 1);
}

#[test]
fn a_file_of_pulsar_is_taken_with_its_plugins() {
    let plugins = "plugins:\n    - {name: network-checker, type: binary, path: /opt/check, timeout: 30s}";
    let with_plugins =
        |enable: bool| PULSAR.replace("enable: false", &format!("enable: {enable}\n  {plugins}"));
    let plugin = read(&with_plugins(true)).plugins.remove(0);
    assert_eq!((plugin.path.as_str(), plugin.timeout), ("/opt/check", Millis(30_000)));
    let config = read(&with_plugins(false));
    assert_eq!((config.ignored.len(), config.weight), (1, 2));
    assert_eq!(Config { ignored: Vec::new(), ..config }, read(PULSAR));
}

#[test]
fn what_is_dangerous_or_ignored_is_noted() {
    for (lines, words) in [
        (
            "bind_addr: 0.0.0.0:7000\naddresses: [{segment: a, host: h, port: 1}]",
            "every network of this host",
        ),
        ("data_dir: ./data", "depends on the folder"),
        ("bootstrap: true\njoin: {addresses: ['h:1']}", "keep one of the two"),
        ("heartbeat: {interval: 1s}", "heartbeat.interval: ignored here"),
        ("join: {token: abc}", "whoever reads this file"),
    ] {
        let notes = with(lines).notes();
        assert!(notes.len() == 1 && notes[0].contains(words), "{lines}: {notes:?}");
    }
    assert_eq!(with("bootstrap: true\ndata_dir: /srv/a").notes(), Vec::<String>::new());
}

#[test]
fn an_address_to_join_may_leave_out_its_port() {
    let parse = |text| Address::parse_with_port(text, 7000).ok().map(|address| address.to_string());
    for (text, address) in [
        ("10.0.0.1", "10.0.0.1:7000"),
        ("n1.example:7100", "n1.example:7100"),
        ("fd00::1", "[fd00::1]:7000"),
        ("[fd00::1]", "[fd00::1]:7000"),
    ] {
        assert_eq!(parse(text).as_deref(), Some(address));
    }
    assert_eq!(["", "n1:port", "n1:70000", "a b"].map(parse), [None, None, None, None]);
}
