//! Forms a cluster of three hosts with two commands. Each host is a network namespace that runs only the program.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use quorate_rig::parts::require;
use quorate_rig::wait::await_some;
use serde_json::Value;

use crate::cluster::rig::{Cluster, quorate};

/// Hosts that are connected to one switch. The hosts and all their processes end with the test.
struct Hosts {
    dir: tempfile::TempDir,
    switch: String,
}

fn run_tool(line: &str) -> bool {
    let mut words = line.split(' ');
    Command::new(words.next().unwrap()).args(words).output().is_ok_and(|output| output.status.success())
}

impl Hosts {
    fn new(count: usize) -> Self {
        let hosts = Self {
            dir: tempfile::Builder::new().prefix("quorate-hosts-").tempdir().unwrap(),
            switch: format!("qh{}", std::process::id()),
        };
        let switch = &hosts.switch;
        let made = run_tool(&format!("ip netns add {switch}"));
        require("netns", made);
        let done = |line: String| assert!(run_tool(&line), "{line}");
        done(format!("ip -n {switch} link add br0 type bridge"));
        done(format!("ip -n {switch} link set br0 up"));
        for at in 1..=count {
            let host = hosts.name(at);
            done(format!("ip netns add {host}"));
            done(format!("ip -n {host} link set lo up"));
            done(format!("ip -n {host} link add eth0 type veth peer name p{at} netns {switch}"));
            done(format!("ip -n {host} addr add 10.99.0.{at}/24 dev eth0"));
            done(format!("ip -n {host} link set eth0 up"));
            done(format!("ip -n {switch} link set p{at} master br0 up"));
        }
        hosts
    }

    fn name(&self, at: usize) -> String {
        format!("{}-{at}", self.switch)
    }

    fn data(&self, at: usize) -> PathBuf {
        self.dir.path().join(format!("n{at}"))
    }

    fn run(&self, at: usize, arguments: &[&str]) -> Output {
        let program = quorate();
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &self.name(at)]).arg(program.get_program());
        command.env("QUORATE_DATA_DIR", self.data(at)).args(arguments).output().unwrap()
    }

    fn json(&self, at: usize, arguments: &[&str]) -> Result<Value, String> {
        let output = self.run(at, &[arguments, &["-o", "json"]].concat());
        let said = String::from_utf8_lossy(&output.stderr).into_owned();
        if output.status.success() { Ok(serde_json::from_slice(&output.stdout).unwrap()) } else { Err(said) }
    }

    /// Disconnects a host and kills all its processes at once, as a power loss would.
    fn power_off(&self, at: usize) {
        run_tool(&format!("ip -n {} link set p{at} down", self.switch));
        end_all(&self.name(at));
    }
}

fn end_all(host: &str) {
    let pids = || {
        let output = Command::new("ip").args(["netns", "pids", host]).output().unwrap();
        String::from_utf8(output.stdout).unwrap().split_whitespace().map(str::to_owned).collect::<Vec<_>>()
    };
    // A process may start another one before it is killed, so repeat until none is left.
    while let all @ [_, ..] = &pids()[..] {
        let _ = Command::new("kill").arg("-9").args(all).output();
    }
}

impl Drop for Hosts {
    fn drop(&mut self) {
        let known = Path::new("/run/netns").read_dir().into_iter().flatten().flatten();
        let names = known.map(|entry| entry.file_name().to_string_lossy().into_owned());
        for name in names.filter(|name| name.starts_with(&self.switch)) {
            end_all(&name);
            run_tool(&format!("ip netns del {name}"));
        }
    }
}

#[test]
fn three_hosts_become_a_cluster_by_init_and_join_and_outlive_the_loss_of_one() {
    let hosts = Hosts::new(3);
    // The first host begins as a trial: a loopback-only node, as plain `quorate` would start it, with a
    // running service.
    let tried = hosts.json(1, &["init", "--name", "n1", "--address", "127.0.0.1"]).unwrap();
    assert!(tried["address"].as_str().unwrap().starts_with("127.0.0.1:"), "{tried}");
    let spec = hosts.dir.path().join("web.yaml");
    std::fs::write(&spec, "name: web\nreplicas: 3\nspec: {command: [sleep, 600]}\n").unwrap();
    let deployed = hosts.run(1, &["deploy", "--wait", "-f", spec.to_str().unwrap()]);
    assert!(deployed.status.success(), "{}", String::from_utf8_lossy(&deployed.stderr));
    let instances = |at| hosts.json(at, &["instances"]).map(|all| all["items"].as_array().unwrap().clone());
    let before: Vec<Value> = instances(1).unwrap().iter().map(|one| one["pid"].clone()).collect();

    let opened = hosts.json(1, &["init"]).unwrap();
    assert_eq!(opened["address"], "10.99.0.1:7000", "{opened}");
    let token = opened["token"].as_str().unwrap();
    let refused = hosts.json(2, &["join", token, "--address", "10.99.0.99"]).unwrap_err();
    assert!(refused.contains("--address takes one of the addresses"), "{refused}");
    assert!(!hosts.data(2).join("node.yaml").exists());
    // A user who runs `init` on every host has a separate cluster on this host before joining.
    hosts.json(3, &["init", "--name", "n3"]).unwrap();
    for at in [2, 3] {
        let joined = hosts.json(at, &["join", token, "--name", &format!("n{at}")]).unwrap();
        assert_eq!(joined["address"], format!("10.99.0.{at}:7000"), "{joined}");
    }
    await_some("three nodes vote", || {
        let nodes = hosts.json(2, &["nodes"])?;
        let votes = nodes["items"].as_array().unwrap().iter().filter(|node| node["voter"] == true).count();
        if votes == 3 { Ok(()) } else { Err(nodes.to_string()) }
    });
    let after = await_some("n2 has the report of n1", || {
        let pids: Vec<Value> = instances(2)?.iter().map(|one| one["pid"].clone()).collect();
        if pids.iter().all(Value::is_u64) { Ok(pids) } else { Err(format!("{pids:?}")) }
    });
    assert_eq!(after, before, "what ran runs on");

    hosts.power_off(1);
    await_some("all instances run on the two others", || {
        let all = instances(2)?;
        let good = |one: &&Value| one["node"] != "n1" && one["state"] == "running";
        if all.iter().filter(good).count() == 3 { Ok(()) } else { Err(format!("{all:?}")) }
    });
}

#[test]
fn init_and_join_take_no_floating_address_and_init_prints_no_permanent_token() {
    let hosts = Hosts::new(3);
    for at in 1..=3 {
        let host = hosts.name(at);
        for change in [
            format!("addr add 10.99.0.5{at}/24 dev eth0"),
            format!("addr add 10.99.0.6{at}/32 dev eth0"),
            format!("addr add 10.98.0.{at}/24 dev eth0 label eth0:1"),
            format!("route replace 10.99.0.0/24 dev eth0 src 10.99.0.5{at}"),
        ] {
            assert!(run_tool(&format!("ip -n {host} {change}")), "{change}");
        }
    }
    let first = hosts.json(1, &["init", "--name", "n1", "--interface", "eth0"]).unwrap();
    let token = first["token"].as_str().unwrap();
    let joined = hosts.json(2, &["join", token, "--name", "n2", "--witness"]).unwrap();
    assert_eq!(joined["installed"], false, "only root's default directory gets a unit");
    let refused = hosts.json(1, &["init", "--witness"]).unwrap_err();
    assert!(refused.contains("quorate leave n1"), "{refused}");
    let alone = hosts.json(3, &["init", "--name", "n3"]).unwrap();
    for (at, node) in [(1, &first), (2, &joined), (3, &alone)] {
        assert_eq!(node["address"], format!("10.99.0.{at}:7000"), "{node}");
    }
    let labelled = hosts.json(3, &["init", "--label", "zone=a", "--allow-exec", "admin"]).unwrap();
    assert_ne!(labelled["pid"], alone["pid"], "the node reads its file only when it starts");
    await_some("n3 has its label", || {
        let nodes = hosts.json(3, &["nodes"])?;
        if nodes["items"][0]["labels"]["zone"] == "a" { Ok(()) } else { Err(nodes.to_string()) }
    });
    for node in [&first, &alone] {
        assert!(node["token"].as_str().unwrap().starts_with("q2/"), "{node}");
    }
}

#[test]
fn hosts_that_have_only_ipv6_form_a_cluster() {
    let hosts = Hosts::new(2);
    for at in 1..=2 {
        for change in ["-4 addr flush dev eth0", &format!("addr add fd99::{at}/64 dev eth0 nodad")] {
            assert!(run_tool(&format!("ip -n {} {change}", hosts.name(at))), "{change}");
        }
    }
    // Neither a bridge for guests nor an address without a route leads to another host.
    hosts.execute(1, "ip link add lxdbr0 up type bridge");
    hosts.execute(1, "ip address add 10.98.0.1/24 dev lxdbr0");
    hosts.execute(1, "ip address add 100.65.0.1/32 dev eth0");
    hosts.execute(1, "ip -6 route add default via fd99::2");
    let first = hosts.json(1, &["init", "--name", "n1"]).unwrap();
    assert_eq!(first["address"], "[fd99::1]:7000");
    let joined = hosts.json(2, &["join", first["token"].as_str().unwrap(), "--name", "n2"]).unwrap();
    assert_eq!(joined["address"], "[fd99::2]:7000");
    await_some("n2 takes a write", || hosts.json(2, &["kv", "put", "a", "b"]));
}

#[test]
fn the_command_after_init_or_join_works_at_the_first_attempt() {
    let hosts = Hosts::new(3);
    let start_and_use = |at: usize, arguments: &[&str]| {
        let output = hosts.run(at, &[arguments, &["-o", "json"]].concat());
        let notes = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success() && !notes.contains("not ready"), "{arguments:?}: {notes}");
        let started: Value = serde_json::from_slice(&output.stdout).unwrap();
        let nodes = hosts.json(at, &["nodes"]).unwrap();
        let own = &nodes["items"][at - 1];
        assert_eq!(own["pid"], started["pid"], "{arguments:?}: {nodes}");
        assert!(own["lease_left_ms"].as_u64() > Some(0), "{arguments:?}: {nodes}");
        hosts.json(at, &["kv", "put", "a", "b"]).unwrap();
        started
    };
    start_and_use(1, &["init", "--name", "n1"]);
    let restarted = start_and_use(1, &["init", "--label", "zone=a"]);
    let token = restarted["token"].as_str().unwrap();
    start_and_use(2, &["join", token, "--name", "n2", "--witness"]);
    start_and_use(3, &["join", token, "--name", "n3", "--agent"]);
}

#[test]
fn the_first_answer_of_a_new_cluster_lists_its_node() {
    let mut cluster = Cluster::prepared(1);
    cluster.start(0, &[]);
    let nodes = await_some("the node answers", || cluster.json(0, &["nodes"]));
    assert_eq!(nodes["items"][0]["name"], "n1", "{nodes}");
}

#[test]
fn init_says_that_it_has_changed_the_address_of_a_node_without_a_quorum() {
    let hosts = Hosts::new(3);
    let first = hosts.json(1, &["init", "--name", "n1"]).unwrap();
    for at in [2, 3] {
        hosts.json(at, &["join", first["token"].as_str().unwrap(), "--name", &format!("n{at}")]).unwrap();
    }
    hosts.await_voters(3);
    hosts.power_off(2);
    hosts.power_off(3);
    assert!(run_tool(&format!("ip -n {} addr add 10.98.0.1/24 dev eth0", hosts.name(1))));
    let said = hosts.json(1, &["init", "--address", "10.98.0.1"]).unwrap_err();
    assert!(said.contains("now runs at 10.98.0.1:7000") && !said.contains("nothing was changed"), "{said}");
}

impl Hosts {
    fn execute(&self, at: usize, line: &str) {
        assert!(run_tool(&format!("ip netns exec {} {line}", self.name(at))), "{line}");
    }

    fn await_voters(&self, count: u64) {
        await_some("all nodes vote", || {
            let status = self.json(1, &["status"])?;
            if status["standing"]["voters"] == count { Ok(()) } else { Err(status.to_string()) }
        });
    }
}

#[test]
fn a_host_behind_nat_advertises_another_address_and_join_changes_that_of_a_member() {
    let hosts = Hosts::new(3);
    // The third host is known as 10.97.0.3, which none of its interfaces has.
    for at in [1, 2] {
        hosts.execute(at, "ip route add 10.97.0.3 via 10.99.0.3");
    }
    hosts.execute(3, "nft table ip router { chain incoming { type nat hook prerouting priority 0 ; ip daddr 10.97.0.3 dnat to 10.99.0.3 ; } ; }");
    let first = hosts.json(1, &["init", "--name", "n1"]).unwrap();
    let token = first["token"].as_str().unwrap();
    hosts.json(2, &["join", token, "--name", "n2"]).unwrap();
    hosts.json(3, &["join", token, "--name", "n3", "--advertise", "10.97.0.3"]).unwrap();
    hosts.await_voters(3);
    assert_eq!(hosts.json(1, &["nodes"]).unwrap()["items"][2]["endpoints"]["grpc"], "10.97.0.3:7001");

    hosts.execute(2, "ip address add 10.99.0.22/24 dev eth0");
    assert_eq!(hosts.json(2, &["join", "--address", "10.99.0.22"]).unwrap()["address"], "10.99.0.22:7000");
}

#[test]
#[ignore = "long: tests/long.sh firewall"]
fn join_names_the_ports_that_a_firewall_closes_and_finishes_once_they_are_open() {
    let hosts = Hosts::new(2);
    hosts.execute(2, "nft table ip wall { chain incoming { type filter hook input priority 0 ; iif eth0 ct state new drop ; } ; }");
    let first = hosts.json(1, &["init", "--name", "n1"]).unwrap();
    let said = hosts.json(2, &["join", first["token"].as_str().unwrap(), "--name", "n2"]).unwrap_err();
    assert!(said.contains("not been reached at 10.99.0.2") && said.contains("7001 and 7002"), "{said}");
    hosts.execute(2, "nft delete table ip wall");
    await_some("the node has joined", || {
        let nodes = hosts.json(2, &["nodes"])?;
        if nodes["items"][1]["state"] == "alive" { Ok(()) } else { Err(nodes.to_string()) }
    });
}

#[test]
#[ignore = "long: tests/long.sh firewall"]
fn join_names_the_firewall_of_a_node_that_does_not_answer_and_the_token_stays_good() {
    let hosts = Hosts::new(2);
    hosts.execute(1, "nft table ip wall { chain incoming { type filter hook input priority 0 ; iif eth0 ct state new drop ; } ; }");
    let first = hosts.json(1, &["init", "--name", "n1"]).unwrap();
    let join = ["join", first["token"].as_str().unwrap(), "--name", "n2"];
    let said = hosts.json(2, &join).unwrap_err();
    assert!(
        said.contains("10.99.0.1:7000 did not answer (timed out)") && said.contains("firewall"),
        "{said}"
    );
    hosts.execute(1, "nft delete table ip wall");
    hosts.json(2, &join).unwrap();
}

#[test]
fn one_host_is_healthy_and_the_second_learns_what_it_lacks_and_gets_the_copy() {
    let hosts = Hosts::new(2);
    let first = hosts.json(1, &["init", "--name", "n1"]).unwrap();
    let program = hosts.dir.path().join("sleep");
    let install = || std::os::unix::fs::symlink("/bin/sleep", &program).unwrap();
    install();
    let file = hosts.dir.path().join("site.yaml");
    let text = format!(
        "name: db\nstate: {{dir: data, copies: 1, every: 1s, max_loss: 1m}}\nspec: {{command: [{}, 600]}}\n---\n\
         name: web\nreplicas: 3\nplacement: {{spread: require}}\nspec: {{command: [sleep, 600]}}\n",
        program.display()
    );
    std::fs::write(&file, text).unwrap();
    let read = |at: usize, arguments: &[&str]| {
        let output = hosts.run(at, arguments);
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
    };
    let deployed = read(1, &["deploy", "--wait", "-f", file.to_str().unwrap()]);
    assert!(deployed.contains("web runs 1 of 3 instances"), "{deployed}");
    await_some("one host is healthy", || {
        let verdict = hosts.json(1, &["status"])?["verdict"].take();
        if verdict["word"] == "healthy" { Ok(()) } else { Err(verdict.to_string()) }
    });

    // The hosts share their files, but the running instance no longer needs this one.
    std::fs::remove_file(&program).unwrap();
    let lack = format!("this host lacks {} for db", program.display());
    for arguments in
        [&["join", first["token"].as_str().unwrap(), "--name", "n2"][..], &["doctor", "-o", "json"]]
    {
        let said = read(2, arguments);
        assert!(said.contains(&lack), "{said}");
    }
    install();
    assert!(!read(2, &["doctor", "-o", "json"]).contains(&lack));
    await_some("n2 has a standby copy", || {
        let state = hosts.json(1, &["state", "db/0"])?;
        if state["items"][0]["standbys"][0]["taken_at"].is_u64() { Ok(()) } else { Err(state.to_string()) }
    });
}
