//! Gossip between real processes: standalone members, and cluster nodes that have gossip enabled.

use std::fs::{self, File};
use std::net::UdpSocket;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output};
use std::time::Duration;

use quorate_rig::parts::require_root;
use quorate_rig::wait::await_some;
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::cluster::rig::{Cluster, free_ports, quorate, runs, send};

/// A process that is killed when this value is dropped, or when the test's thread ends.
struct OwnedProcess(Child);

impl OwnedProcess {
    #[expect(unsafe_code, reason = "only the child itself can ask to be killed with its parent")]
    fn spawn(command: &mut Command, output: &Path) -> Self {
        let file = File::options().create(true).append(true).open(output).unwrap();
        // SAFETY: the closure makes one system call, and neither allocates nor locks.
        unsafe {
            command.pre_exec(|| Ok(rustix::process::set_parent_process_death_signal(Some(Signal::KILL))?))
        };
        Self(command.stdout(file.try_clone().unwrap()).stderr(file).spawn().unwrap())
    }
}

impl Drop for OwnedProcess {
    fn drop(&mut self) {
        let _ = (self.0.kill(), self.0.wait());
    }
}

/// Up to five members `m0` to `m4`, and a key for them.
struct GossipRig {
    processes: [Option<OwnedProcess>; 5],
    ports: Vec<u16>,
    first_key: String,
    dir: tempfile::TempDir,
}

impl GossipRig {
    fn new() -> Self {
        let dir = tempfile::Builder::new().prefix("quorate-gossip-").tempdir().unwrap();
        let mut rig =
            Self { processes: Default::default(), ports: free_ports(5), first_key: String::new(), dir };
        rig.first_key = rig.make_key("first.key");
        rig
    }

    fn with_members(count: usize, arguments: &[&str]) -> Self {
        let mut rig = Self::new();
        (0..count).for_each(|at| rig.join(at, "first.key", arguments));
        (0..count).for_each(|at| rig.await_statuses(at, &vec!["alive"; count]));
        rig
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap_or_default()
    }

    /// Creates a key in this file, and returns the key's id.
    fn make_key(&self, file: &str) -> String {
        self.json(0, &["gossip", "key", "new", file]).unwrap()["id"].as_str().unwrap().to_owned()
    }

    fn write_handler(&self, name: &str, body: &str) {
        fs::write(self.path(name), format!("#!/bin/sh\ncd {}\n{body}\n", self.dir.path().display())).unwrap();
        fs::set_permissions(self.path(name), fs::Permissions::from_mode(0o755)).unwrap();
    }

    fn address(&self, at: usize) -> String {
        format!("127.0.0.1:{}", self.ports[at])
    }

    fn command(&self, at: usize, arguments: &[&str]) -> Command {
        let mut command = quorate();
        command.current_dir(self.dir.path()).args(["--data-dir", &format!("m{at}")]).args(arguments);
        command
    }

    fn start(&mut self, at: usize, arguments: &[&str]) {
        let mut command =
            self.command(at, &["gossip", "run", "--name", &format!("m{at}"), "--bind", &self.address(at)]);
        self.processes[at] =
            Some(OwnedProcess::spawn(command.args(arguments), &self.path(&format!("m{at}.out"))));
    }

    fn join(&mut self, at: usize, key_file: &str, arguments: &[&str]) {
        self.start(at, &[&["--key-file", key_file, "--join", &self.address(0)], arguments].concat());
    }

    fn signal(&self, at: usize, signal: Signal) {
        send(self.processes[at].as_ref().unwrap().0.id(), signal);
    }

    fn run(&self, at: usize, arguments: &[&str]) -> Output {
        self.command(at, arguments).output().unwrap()
    }

    fn json(&self, at: usize, arguments: &[&str]) -> Result<Value, String> {
        let output = self.run(at, &[arguments, &["-o", "json"]].concat());
        let error = || String::from_utf8_lossy(&output.stderr).into_owned();
        serde_json::from_slice(&output.stdout).ok().filter(|_| output.status.success()).ok_or_else(error)
    }

    #[track_caller]
    fn await_statuses(&self, at: usize, wanted: &[&str]) {
        await_json(|| self.json(at, &["members"]), |members| list_field(members, "status") == wanted);
    }

    #[track_caller]
    fn await_text(&self, file: &str, wanted: &str) {
        await_some(wanted, || {
            Some(self.read(file)).filter(|text| text.contains(wanted)).ok_or_else(|| self.read(file))
        });
    }
}

fn list_field<'a>(list: &'a Value, field: &str) -> Vec<&'a str> {
    list["items"].as_array().unwrap().iter().map(|item| item[field].as_str().unwrap()).collect()
}

#[track_caller]
fn await_json(ask: impl Fn() -> Result<Value, String>, holds: impl Fn(&Value) -> bool) -> Value {
    await_some("the answer is as wanted", || {
        ask().and_then(|it| if holds(&it) { Ok(it) } else { Err(it.to_string()) })
    })
}

#[track_caller]
fn assert_refused(output: Output, code: i32, words: &str) {
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(code) && said.contains(words), "{}: {said}", output.status);
}

#[test]
fn a_member_that_was_away_while_the_key_changed_comes_back_and_strangers_stay_out() {
    let mut rig = GossipRig::with_members(3, &[]);
    rig.processes[2] = None;
    rig.await_statuses(0, &["alive", "alive", "failed"]);
    assert_ne!(rig.json(0, &["members", "m2"]).unwrap()["items"][0]["accusers"], json!([]));
    let old = rig.first_key.clone();
    let new = rig.make_key("next.key");
    for step in [["install", "next.key"], ["use", &new]] {
        await_json(|| rig.json(0, &[&["gossip", "key"], &step[..]].concat()), |_| true);
    }
    assert_refused(rig.run(0, &["gossip", "key", "remove", &old]), 6, "still used by m2");

    // The member reads the old key and the addresses of the others from its data directory.
    rig.start(2, &[]);
    await_json(|| rig.json(0, &["gossip", "key", "remove", &old]), |_| true);
    await_json(|| rig.json(2, &["gossip", "key", "list"]), |keys| list_field(keys, "id") == [&new]);
    assert!(rig.read("m2/keyring").starts_with(&rig.read("next.key")));

    let await_refusal = |rig: &GossipRig, at, counter: &str| {
        await_json(|| rig.json(at, &["gossip", "info"]), |info| info[counter].as_u64() > Some(0));
    };
    rig.start(3, &["--key-file", "first.key", "--join", &rig.address(1)]);
    await_refusal(&rig, 1, "refused_foreign");
    rig.start(4, &["--key-file", "next.key", "--cluster", "other", "--join", &rig.address(2)]);
    await_refusal(&rig, 2, "refused_foreign");
    UdpSocket::bind("127.0.0.1:0")
        .unwrap()
        .send_to(b"hello, this is plain text and long enough", rig.address(0))
        .unwrap();
    await_refusal(&rig, 0, "refused_unsealed");
    for (at, count) in [(0, 3), (1, 3), (2, 3), (3, 1), (4, 1)] {
        rig.await_statuses(at, &vec!["alive"; count]);
    }
}

#[test]
fn a_member_that_is_stopped_for_five_seconds_accuses_nobody() {
    let rig = GossipRig::with_members(4, &[]);
    let count = |counter: &str| rig.json(3, &["gossip", "info"]).unwrap()[counter].as_u64().unwrap();
    let accusations = count("accusations");
    let stalls = count("stalls");
    rig.signal(3, Signal::STOP);
    // This sleep is fixed because the length of the stop is what the test is about.
    std::thread::sleep(Duration::from_secs(5));
    rig.await_statuses(0, &["alive", "alive", "alive", "failed"]);
    rig.signal(3, Signal::CONT);
    (0..4).for_each(|at| rig.await_statuses(at, &["alive"; 4]));
    assert!(count("stalls") > stalls);
    assert_eq!(count("accusations"), accusations, "{}", rig.read("m3.out"));
}

#[test]
fn events_and_queries_reach_handlers_as_text_and_leaving_is_no_failure() {
    let mut rig = GossipRig::new();
    rig.write_handler(
        "note",
        r#"echo "$QUORATE_EVENT $SERF_USER_EVENT $SERF_TAG_ROLE $(cat)" >> $SERF_SELF_NAME.notes"#,
    );
    rig.write_handler("answer", r#"printf '%s has %s\033[2J' "$QUORATE_SELF_NAME" "$(cat)""#);
    rig.write_handler("hang", "setsid sleep 600 & echo $! > hang.pid; wait");
    let handlers = ["--handler", "query:load=answer", "--handler", "member-join,member-leave,user=note"];
    rig.join(0, "first.key", &[&handlers[..], &["--tag", "role=db"]].concat());
    rig.join(1, "first.key", &[&handlers[..], &["--tag", "role=web"]].concat());
    rig.join(2, "first.key", &["--handler", "query:hang=hang", "--handler-timeout", "2s"]);
    (0..3).for_each(|at| rig.await_statuses(at, &["alive"; 3]));
    rig.await_text("m0.notes", "member-join  db m1\t127.0.0.1\tweb\trole=web\n");
    let _monitor = OwnedProcess::spawn(&mut rig.command(1, &["monitor"]), &rig.path("monitor.out"));
    rig.await_text("monitor.out", "following");

    let payload = "$(touch hacked); `touch hacked` \u{1b}[2J";
    rig.json(2, &["event", "deploy", payload]).unwrap();
    rig.await_text("m1.notes", &format!("user deploy web {payload}\n"));
    rig.await_text("monitor.out", "user deploy from m2: $(touch hacked)");
    assert!(
        !rig.path("hacked").exists() && !(rig.read("monitor.out") + &rig.read("m1.out")).contains('\u{1b}')
    );
    assert_refused(rig.run(0, &["event", "deploy", &"x".repeat(1_025)]), 2, "limit of 1024");
    assert_refused(rig.run(0, &["event", "a;b"]), 2, "is no name");
    assert_refused(rig.run(0, &["nodes"]), 6, "without a cluster");

    assert_refused(
        rig.run(2, &["query", "hang", "--member", "m2", "--timeout", "1s"]),
        8,
        "not finished in time: m2",
    );
    let all = await_json(
        || rig.json(2, &["query", "load", "it", "--timeout", "30s"]),
        |all| all["acks"][2] == "m2",
    );
    assert_eq!(
        [&all["answers"][1]["text"], &all["answers"][2]],
        [&json!("m1 has it\u{1b}[2J"), &Value::Null]
    );
    let web = rig.run(1, &["query", "load", "it", "--tag", "role=w*", "--timeout", "30s"]);
    assert_eq!(String::from_utf8_lossy(&web.stdout), "m1: m1 has it\u{fffd}[2J\n");
    rig.await_text("m2/quorate.log", "did not end within 2s");
    let sleeper = rig.read("hang.pid").trim().parse().unwrap();
    await_some("what the handler started has ended", || {
        (!runs(sleeper)).then_some(()).ok_or_else(String::new)
    });

    rig.json(2, &["gossip", "tags", "role=cache"]).unwrap();
    await_json(|| rig.json(0, &["members", "--tag", "role=cache"]), |it| list_field(it, "name") == ["m2"]);
    await_json(|| rig.json(0, &["gossip", "rtt", "m1", "m2"]), |it| it["rtt_us"].is_u64());
    assert_refused(rig.run(0, &["gossip", "force-leave", "m0"]), 6, "has not failed");
    rig.json(2, &["gossip", "leave"]).unwrap();
    rig.signal(1, Signal::INT);
    rig.await_statuses(0, &["alive", "left", "left"]);
    rig.await_text("m0.notes", "member-leave  db m2\t");
    rig.json(0, &["gossip", "force-leave", "m2", "--prune"]).unwrap();
    rig.await_statuses(0, &["alive", "left"]);
}

#[test]
fn root_runs_no_handler_that_others_can_change() {
    require_root();
    let mut rig = GossipRig::new();
    rig.write_handler("open", "echo ran");
    rig.start(0, &["--handler", "query=open"]);
    await_json(|| rig.json(0, &["query", "any"]), |it| it["answers"][0]["text"] == "ran\n");
    fs::set_permissions(rig.path("open"), fs::Permissions::from_mode(0o777)).unwrap();
    assert_refused(rig.run(0, &["query", "any", "--timeout", "5m"]), 8, "failed or not finished in time: m0");
    rig.await_text("m0/quorate.log", "others than root can change");
    let start = rig.run(2, &["gossip", "run", "--bind", &rig.address(2), "--handler", "open"]);
    assert_refused(start, 1, "others than root can change");
}

#[test]
fn a_member_does_not_start_with_a_wrong_handler_or_address_or_a_key_that_others_can_read() {
    let rig = GossipRig::new();
    rig.write_handler("open", "echo ran");
    let other = |more: &[&str]| rig.run(2, &[&["gossip", "run", "--bind", &rig.address(2)], more].concat());
    assert_refused(other(&["--handler", "first.key"]), 1, "chmod +x");
    assert_refused(other(&["--handler", "open", "--handler-user", "nobdoy"]), 1, "no account");
    assert_refused(
        other(&["--key-file", "first.key", "--join", &format!("0.0.0.0:{}", rig.ports[0])]),
        1,
        "add --bind 0.0.0.0:",
    );
    fs::set_permissions(rig.path("first.key"), fs::Permissions::from_mode(0o644)).unwrap();
    assert_refused(rig.run(1, &["gossip", "run", "--key-file", "first.key"]), 2, "chmod 600");
    assert_refused(rig.run(1, &["gossip", "run", "--join", &rig.address(0)]), 2, "requires the members' key");
}

#[test]
fn nodes_find_one_another_follow_the_secret_and_gossip_without_a_quorum() {
    let section = "gossip: {port: 0, tags: {role: node}}\n";
    let mut cluster = Cluster::prepared(3).also(0, section).also(1, section).form();
    let await_statuses = |cluster: &Cluster, at, wanted: &[&str]| {
        await_json(
            || cluster.json(at, &["members", "--tag", "role=node"]),
            |it| list_field(it, "status") == wanted,
        )
    };
    await_statuses(&cluster, 0, &["alive"; 2]);
    assert_refused(cluster.run(2, &["members"]), 6, "gossip is off");
    assert!(!cluster.data(2).join("gossip.snapshot").exists());
    let old = cluster.json(0, &["gossip", "key", "list"]).unwrap()["items"][0]["id"].take();
    assert_refused(cluster.run(0, &["gossip", "key", "use", old.as_str().unwrap()]), 6, "secret change");

    // n2 is down when the change begins, and returns on another port.
    cluster.kill(1);
    assert_eq!(await_statuses(&cluster, 0, &["alive", "failed"])["items"][1]["accusers"], json!(["n1"]));
    await_json(
        || cluster.json(0, &["why", "n2"]),
        |why| why["because"].to_string().contains("n1 got no answer"),
    );
    cluster.done(0, &["secret", "change"]);
    cluster.start(1, &[]);
    cluster.done(0, &["secret", "end-old"]);
    let is_new_everywhere = |keys: &Value| {
        let key = &keys["items"][0];
        keys["items"][1].is_null() && key["id"] != old && key["used_by"] == json!(["n1", "n2"])
    };
    await_json(|| cluster.json(1, &["gossip", "key", "list"]), is_new_everywhere);

    cluster.kill(2);
    await_json(|| cluster.json(0, &["query", "ping"]), |it| it["acks"] == json!(["n1", "n2"]));
    cluster.kill(0);
    await_statuses(&cluster, 1, &["failed", "alive"]);
    cluster.json(1, &["event", "alone"]).unwrap();
}

#[test]
fn agents_find_one_another_by_way_of_a_voter() {
    let agent = "gossip: {port: 0}\nsplit_brain: {role: agent}\n";
    let mut cluster = Cluster::prepared(3).also(0, "gossip: {port: 0}\n").also(1, agent).also(2, agent);
    cluster.start(0, &[]);
    cluster.ready(0);
    (1..3).for_each(|at| cluster.join(at));
    await_json(|| cluster.json(2, &["query", "ping"]), |it| it["acks"] == json!(["n1", "n2", "n3"]));
}

#[test]
fn handlers_and_filters_follow_the_habits_of_serf() {
    let rig = GossipRig::new();
    let daemon = "setsid sh -c 'echo $$ >daemon.pid; exec sleep 120' >/dev/null 2>&1 &";
    let script = format!("{daemon}\nuntil [ -s daemon.pid ]; do sleep 0.1; done; echo $STAGE\n");
    fs::write(rig.path("start"), script).unwrap();
    fs::set_permissions(rig.path("start"), fs::Permissions::from_mode(0o755)).unwrap();
    let mut command = rig.command(0, &["gossip", "run", "--name", "web-12", "--bind", &rig.address(0)]);
    command.args(["--tag", "role=web", "--tag", "lang=c++", "--handler", "query:start=start"]);
    command.args(["--handler", "query:os=uname"]).env("STAGE", "live").env("PATH", "/usr/bin:/bin");
    let _member = OwnedProcess::spawn(&mut command, &rig.path("m0.out"));
    rig.await_statuses(0, &["alive"]);
    let ask = |name, option, pattern| {
        rig.json(0, &["query", name, option, pattern, "--timeout", "30s"]).unwrap()["answers"][0]["text"]
            .clone()
    };
    assert_eq!(ask("start", "--member", "web-.*"), "live\n");
    for tag in ["role=^(web|db)$", "role=w.*", "lang=c++"] {
        assert_eq!(ask("os", "--tag", tag), "Linux\n", "{tag}");
    }
    assert_eq!(ask("os", "--member", "web-[0-9]"), Value::Null);
    let found = rig.json(0, &["members", r"web-\d+", "--status", "(alive|left)"]).unwrap();
    assert_eq!(list_field(&found, "name"), ["web-12"]);
    assert_refused(rig.run(0, &["members", "web-[0"]), 2, "not a valid regular expression");
    assert_refused(rig.run(0, &["members", "--tag", "role=db", "--tag", "role=web"]), 2, "given twice");
    let daemon: u32 = rig.read("daemon.pid").trim().parse().unwrap();
    assert!(runs(daemon.into()));
    send(daemon, Signal::KILL);
}
