//! A cluster of real node processes, each on its own host, with helpers to run commands and read the workloads'
//! records. Nothing outlives a test: the nodes exit when this process closes a pipe, and the lab kills whatever
//! remains.

use std::fs::File;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use quorate_rig::clients::Served;
pub use quorate_rig::judge::boottime_ns;
use quorate_rig::judge::runs::{Reader, Span};
use quorate_rig::lists::{ListSource, fetch_list};
use quorate_rig::wait::await_some;
use rustix::pipe::{PipeFlags, pipe_with};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;

use crate::partition::hosts::{Host, choose_program};
use crate::partition::lab::{Lab, PREFIX, SEGMENTS, address, folder};

/// The heartbeat interval and the lease: long enough for a busy machine, and short enough for a test.
pub const INTERVAL: Duration = Duration::from_millis(250);
pub const LEASE: Duration = Duration::from_millis(2_500);
/// How long a kill may take.
pub const MARGIN: Duration = Duration::from_millis(200);

const GRPC: u16 = 7001;
const QUORATE: &str = env!("CARGO_BIN_EXE_quorate");

/// Returns the milliseconds between two times in nanoseconds.
pub fn ms(from: u64, to: u64) -> i64 {
    (i64::try_from(to).unwrap() - i64::try_from(from).unwrap()) / 1_000_000
}

/// Returns the number in an environment variable, if the variable is set.
pub fn setting(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().unwrap_or_else(|_| panic!("{name}={text} is no number")))
}

/// Prints the times of QUORATE_ROUNDS rounds, and returns their median in seconds.
pub fn measure(what: &str, round: impl FnMut() -> Duration) -> f64 {
    let rounds = setting("QUORATE_ROUNDS").unwrap_or(1) as usize;
    let mut times: Vec<Duration> = std::iter::repeat_with(round).take(rounds).collect();
    times.sort();
    println!("{what}: median {:.2?} of {times:.2?}", times[rounds / 2]);
    times[rounds / 2].as_secs_f64()
}

impl Served for Cluster {
    fn count(&self) -> usize {
        self.members.len()
    }

    fn secret(&self) -> String {
        std::fs::read_to_string(self.data(0).join("secret")).unwrap()
    }

    fn approach(&self, at: usize) -> impl FnOnce() -> u16 + Send + 'static {
        let mover = self.lab.mover(at);
        move || {
            mover();
            GRPC
        }
    }
}

struct Member {
    name: String,
    host: Host,
    child: Option<Child>,
    /// Environment variables for the node's future processes.
    environment: Vec<(String, String)>,
}

pub struct Cluster {
    pub dir: TempDir,
    /// The program that the nodes run.
    pub program: PathBuf,
    members: Vec<Member>,
    hold: Option<OwnedFd>,
    held: OwnedFd,
    // This field is last, so that the lab is dropped after the nodes.
    pub lab: Lab,
}

impl Cluster {
    /// Forms a cluster of `count` nodes on as many hosts, and waits until all of them vote and hold a lease. Fails the
    /// test if no lab can be created.
    pub fn formed(count: usize) -> Self {
        let mut cluster = Self::prepared(count);
        cluster.form();
        cluster
    }

    /// Creates the hosts and configuration files of `count` nodes, without starting the nodes.
    pub fn prepared(count: usize) -> Self {
        let lab = Lab::new(count);
        let prefix = format!("{PREFIX}{}-", std::process::id());
        let dir = tempfile::Builder::new().prefix(&prefix).tempdir_in(folder()).unwrap();
        std::fs::create_dir(dir.path().join("records")).unwrap();
        let (held, hold) = pipe_with(PipeFlags::CLOEXEC).unwrap();
        let members = (0..count).map(|at| Member {
            name: format!("n{}", at + 1),
            host: Host::Plain,
            child: None,
            environment: Vec::new(),
        });
        let members: Vec<Member> = members.collect();
        let cluster = Self { dir, program: choose_program(), members, hold: Some(hold), held, lab };
        for at in 0..count {
            std::fs::write(cluster.file(at), cluster.config(at)).unwrap();
        }
        cluster
    }

    fn config(&self, at: usize) -> String {
        let addresses = (0..SEGMENTS.len()).map(|segment| {
            format!("{{segment: {}, host: {}, port: 7000}}", SEGMENTS[segment], address(at, segment))
        });
        // Automatic fencing is off, so that the tests see the effect of deadlines before they request a fence.
        format!(
            "node_id: {}\nbind_addr: 0.0.0.0:7000\ngrpc_port: {GRPC}\nhttp_port: 7002\naddresses: [{}]\n\
             data_dir: {}\nbootstrap: {}\nlabels: {{zone: z{at}}}\nlog: {{level: debug}}\n\
             service: {{min_uptime: 0s}}\n\
             resources: {{cpu: 8, memory_mib: 65536}}\n\
             heartbeat: {{interval: {}ms, timeout: {}ms}}\n\
             timing: {{raft_heartbeat: 50ms, election_min: 200ms, election_max: 300ms, kill_margin: {}ms}}\n\
             fencing: {{auto: off, methods: [[{{exec: [{}], timeout: 10s}}]]}}\n",
            self.members[at].name,
            addresses.collect::<Vec<_>>().join(", "),
            self.data(at).display(),
            at == 0,
            INTERVAL.as_millis(),
            LEASE.as_millis(),
            MARGIN.as_millis(),
            self.lab.power_switch(at, self.dir.path()).display(),
        )
    }

    /// Gives every host an engine. Call this before any node starts.
    pub fn equip(&mut self, host: impl Fn(&Self, usize) -> Host) {
        for at in 0..self.members.len() {
            self.members[at].host = host(self, at);
        }
    }

    /// Gives a host a new engine, after a cut of the power has ended the old one.
    #[cfg(feature = "libvirt")]
    pub fn equip_again(&mut self, at: usize, host: impl Fn(&Self, usize) -> Host) {
        self.members[at].host = host(self, at);
    }

    pub fn host(&self, at: usize) -> &Host {
        &self.members[at].host
    }

    /// Starts all nodes and waits until they have formed a cluster.
    pub fn form(&mut self) {
        self.form_of(&Vec::from_iter(0..self.members.len()));
    }

    /// Forms a cluster of only these nodes, the first of which bootstraps it. Returns a join token for that cluster.
    pub fn form_of(&mut self, nodes: &[usize]) -> String {
        let first = nodes[0];
        let create_token = |cluster: &Self| {
            let token = await_some("the first node gives a token", || cluster.json(first, &["join-token"]));
            token["token"].as_str().unwrap().to_owned()
        };
        self.start(first, &[]);
        let token = create_token(self);
        nodes[1..].iter().for_each(|at| self.start(*at, &["--token", &token]));
        self.await_voters(first, nodes.len());
        create_token(self)
    }

    /// Waits until every node votes, is alive and armed.
    #[track_caller]
    pub fn await_whole(&self) {
        self.await_voters(0, self.members.len());
    }

    /// Waits until this many nodes vote, are alive and armed.
    #[track_caller]
    pub fn await_voters(&self, at: usize, count: usize) {
        await_some("all nodes vote, hold a lease and are armed", || {
            let nodes = self.list(at, "nodes")?;
            let items = nodes["items"].as_array().cloned().unwrap_or_default();
            // If a node is cut off before the cluster knows that it is armed, its silence does not prove that its
            // instances stopped.
            let is_armed = |node: &Value| node["armed"] == true || node["witness"] == true;
            let good = |node: &&Value| node["voter"] == true && node["state"] == "alive" && is_armed(node);
            if items.iter().filter(good).count() == count { Ok(()) } else { Err(nodes.to_string()) }
        });
    }

    /// Edits a node's configuration file. Call this before the node starts.
    pub fn edit_file(&self, at: usize, edit: impl FnOnce(String) -> String) {
        std::fs::write(self.file(at), edit(std::fs::read_to_string(self.file(at)).unwrap())).unwrap();
    }

    pub fn count(&self) -> usize {
        self.members.len()
    }

    pub fn name(&self, at: usize) -> &str {
        &self.members[at].name
    }

    fn file(&self, at: usize) -> PathBuf {
        self.dir.path().join(format!("{}.yaml", self.members[at].name))
    }

    pub fn data(&self, at: usize) -> PathBuf {
        self.dir.path().join(&self.members[at].name)
    }

    /// Returns the folder of the workloads' records.
    pub fn records(&self) -> PathBuf {
        self.dir.path().join("records")
    }

    /// Sets an environment variable for a node's future processes.
    pub fn set_environment(&mut self, at: usize, name: &str, value: &str) {
        self.members[at].environment.push((name.to_owned(), value.to_owned()));
    }

    /// Starts a node's process on its host.
    pub fn start(&mut self, at: usize, arguments: &[&str]) {
        let said = File::options()
            .create(true)
            .append(true)
            .open(self.dir.path().join(format!("{}.err", self.members[at].name)))
            .unwrap();
        // The node gets its own high-priority scheduling group, so that other load such as a compiler does not slow it.
        let apart = "echo -15 >/proc/self/autogroup; exec \"$0\" \"$@\"";
        let mut command = self.members[at].host.command("setsid");
        let boot_id = self.boot_file(at);
        if boot_id.exists() {
            let mount = "mount --bind \"$0\" /proc/sys/kernel/random/boot_id && exec \"$@\"";
            command.args(["unshare", "--mount", "sh", "-c", mount]).arg(boot_id);
        }
        command
            .args(["sh", "-c", apart])
            .arg(&self.program)
            .args(["node", "--demo", "--hold", "0", "--config"])
            .arg(self.file(at))
            .args(arguments)
            .envs(self.members[at].environment.iter().cloned())
            .stdin(Stdio::from(self.held.try_clone().unwrap()))
            .stdout(Stdio::null())
            .stderr(said);
        let spawned = self.lab.within(at, || command.spawn());
        self.members[at].child = Some(spawned.unwrap());
    }

    /// Starts a host whose power was cut. Its node sees a new boot id, as after a real reboot.
    pub fn boot(&mut self, at: usize) {
        std::fs::write(self.boot_file(at), std::fs::read("/proc/sys/kernel/random/uuid").unwrap()).unwrap();
        self.start(at, &[]);
    }

    fn boot_file(&self, at: usize) -> PathBuf {
        self.dir.path().join(format!("{}.boot", self.members[at].name))
    }

    /// Cuts a host's power, which kills its node, guard and workloads at once.
    pub fn power_off(&mut self, at: usize) {
        self.lab.power_off(at);
        self.buried(at);
    }

    /// Waits for the exit of a node process that something else killed, and reaps it.
    pub fn buried(&mut self, at: usize) {
        let mut child = self.members[at].child.take().expect("the node was started");
        await_some("the node is dead", || child.try_wait().unwrap().ok_or_else(|| "it runs".to_owned()));
    }

    /// Returns the process id of a node.
    pub fn pid(&self, at: usize) -> u32 {
        let child = self.members[at].child.as_ref().expect("the node was started").id();
        self.members[at].host.process(child)
    }

    /// Freezes a node's process with SIGSTOP, or resumes it.
    pub fn freeze(&self, at: usize, frozen: bool) {
        let child = self.members[at].child.as_ref().expect("the node was started").id();
        // A wrapper such as `nsenter` stops when its child stops, and has to be resumed separately.
        let processes = if frozen { vec![self.pid(at)] } else { vec![self.pid(at), child] };
        for pid in processes {
            let signal = if frozen { Signal::STOP } else { Signal::CONT };
            kill_process(Pid::from_raw(pid.cast_signed()).unwrap(), signal).unwrap();
        }
    }

    /// Runs a command on a node's own host.
    pub fn run(&self, at: usize, arguments: &[&str]) -> Output {
        let mut command = quorate();
        command.arg("--data-dir").arg(self.data(at)).args(arguments);
        self.lab.within(at, || command.output()).unwrap()
    }

    /// Runs a command on a node's own host, and returns its JSON output or its error.
    pub fn json(&self, at: usize, arguments: &[&str]) -> Result<Value, String> {
        let output = self.run(at, &[&["-o", "json"], arguments].concat());
        if !output.status.success() {
            return Err(String::from_utf8_lossy(&output.stderr).into_owned());
        }
        serde_json::from_slice(&output.stdout).map_err(|error| error.to_string())
    }

    /// Returns what a command such as `quorate nodes -o json` prints, without starting the program.
    pub fn list(&self, at: usize, name: &str) -> Result<Value, String> {
        self.read_list(at, name, ListSource::Quorum)
    }

    /// Works like `list`, from the node's local state.
    pub fn local_list(&self, at: usize, name: &str) -> Result<Value, String> {
        self.read_list(at, name, ListSource::Local)
    }

    fn read_list(&self, at: usize, name: &str, source: ListSource) -> Result<Value, String> {
        self.lab.within(at, || fetch_list(&self.data(at), name, source, |arguments| self.json(at, arguments)))
    }

    /// Runs a command, and retries until it succeeds, because an election may be in progress.
    #[track_caller]
    pub fn done(&self, at: usize, arguments: &[&str]) {
        await_some(&format!("{arguments:?} is taken"), || {
            let output = self.run(at, arguments);
            let taken = output.status.success();
            if taken { Ok(()) } else { Err(String::from_utf8_lossy(&output.stderr).into_owned()) }
        });
    }

    /// Returns the row of node `of` from the local state of node `at`, which needs no quorum.
    pub fn node(&self, at: usize, of: usize) -> Result<Value, String> {
        let nodes = self.local_list(at, "nodes")?;
        let items = nodes["items"].as_array().cloned().unwrap_or_default();
        let found = items.into_iter().find(|node| node["name"] == self.members[of].name.as_str());
        found.ok_or_else(|| nodes.to_string())
    }

    /// Returns the index of the leader, as node `at` reports it.
    pub fn leader(&self, at: usize) -> Result<usize, String> {
        let nodes = self.list(at, "nodes")?;
        let items = nodes["items"].as_array().cloned().unwrap_or_default();
        let name = items.iter().find(|node| node["leader"] == true).map(|node| node["name"].clone());
        name.and_then(|name| self.place(&name)).ok_or_else(|| nodes.to_string())
    }

    fn place(&self, name: &Value) -> Option<usize> {
        self.members.iter().position(|member| *name == member.name.as_str())
    }

    /// Deploys services that run the recording workload, without waiting for them to start.
    #[track_caller]
    pub fn deploy(&self, at: usize, services: &[Service]) {
        let file = self.dir.path().join("services.yaml");
        let specs: Vec<String> = services.iter().map(|service| service.spec(&self.records())).collect();
        std::fs::write(&file, specs.join("---\n")).unwrap();
        self.done(at, &["deploy", "-f", file.to_str().unwrap()]);
    }

    /// Deploys a service file with these further arguments.
    #[track_caller]
    pub fn deploy_file(&self, at: usize, text: &str, arguments: &[&str]) {
        let file = self.dir.path().join("deployed.yaml");
        std::fs::write(&file, text).unwrap();
        self.done(at, &[&["deploy", "-f", file.to_str().unwrap()], arguments].concat());
    }

    /// Waits until a command prints this text, and returns all that it printed.
    #[track_caller]
    pub fn await_output(&self, at: usize, arguments: &[&str], wanted: &str) -> String {
        await_some(&format!("{arguments:?} prints {wanted:?}"), || {
            let output = self.run(at, arguments);
            let text = String::from_utf8_lossy(&output.stdout).into_owned();
            if text.contains(wanted) { Ok(text) } else { Err(format!("{output:?}")) }
        })
    }

    /// Runs a shell script on a host, in the cluster's folder, and returns its output.
    #[track_caller]
    pub fn run_script(&self, at: usize, script: &str) -> String {
        let mut command = self.host(at).command("sh");
        command.args(["-ec", &format!("cd \"$0\"; {script}")]).arg(self.dir.path());
        command.envs(self.members[at].environment.iter().cloned());
        let output = self.lab.within(at, || command.output()).unwrap();
        assert!(output.status.success(), "{script}: {output:?}");
        String::from_utf8_lossy(&output.stdout).trim().to_owned()
    }

    /// Returns the row of every instance, as node `at` reports them.
    pub fn instances(&self, at: usize) -> Result<Vec<Value>, String> {
        let all = self.list(at, "instances")?;
        Ok(all["items"].as_array().cloned().unwrap_or_default())
    }

    /// Waits until a slot's latest run is on one of these nodes and is still alive. Returns that run.
    #[track_caller]
    pub fn await_life(&self, reader: &mut Reader, slot: &str, nodes: &[usize]) -> Span {
        await_some(&format!("{slot} runs on one of {:?}", self.names(nodes)), || {
            reader.catch_up(&self.records());
            let last = reader.runs.of(slot).last().ok_or("it never ran")?;
            let lives = ms(last.last, boottime_ns()) < 500;
            let good = lives && nodes.iter().any(|at| last.node == self.members[*at].name);
            if good { Ok(last.clone()) } else { Err(format!("{last:?}, now {}", boottime_ns())) }
        })
    }

    /// Returns the node on which a slot ran last.
    pub fn home(&self, reader: &mut Reader, slot: &str) -> usize {
        reader.catch_up(&self.records());
        let last = reader.runs.of(slot).last().expect("it ran");
        self.members.iter().position(|member| member.name == last.node).unwrap()
    }

    /// Waits until a slot runs on the node `home`, and migrates it there if it started elsewhere.
    #[track_caller]
    pub fn await_home(&self, reader: &mut Reader, slot: &str, home: usize) {
        let name = self.name(home);
        let mut moved = None;
        await_some(&format!("{slot} runs on {name}"), || {
            reader.catch_up(&self.records());
            let last = reader.runs.of(slot).last().ok_or("it never ran")?;
            let lives = ms(last.last, boottime_ns()) < 500;
            if lives && last.node == name {
                return Ok(());
            }
            if lives && moved != Some(last.token) {
                let asked = self.run(0, &["migrate", slot, "--to", name]);
                moved = asked.status.success().then_some(last.token);
            }
            Err(format!("{last:?}, now {}", boottime_ns()))
        });
    }

    pub fn names(&self, nodes: &[usize]) -> Vec<&str> {
        nodes.iter().map(|at| self.name(*at)).collect()
    }

    fn log_tail(&self, at: usize) -> String {
        let mut text = std::fs::read_to_string(self.data(at).join("quorate.log")).unwrap_or_default();
        let said = self.dir.path().join(format!("{}.err", self.members[at].name));
        text += &std::fs::read_to_string(said).unwrap_or_default();
        let lines: Vec<&str> = text.lines().rev().take(12).collect();
        lines.into_iter().rev().collect::<Vec<_>>().join("\n")
    }
}

/// A service of the recording workload, with one or more instances.
#[derive(Debug, Clone)]
pub struct Service {
    pub name: String,
    pub priority: &'static str,
    pub replicas: u32,
    pub exclusive: bool,
    pub grace: Duration,
    /// True if the workload ignores SIGTERM, and so is killed at the end of its grace period.
    pub stubborn: bool,
    /// The preferred node.
    pub home: Option<String>,
}

impl Service {
    /// Describes an exclusive service with one instance.
    pub fn new(name: impl Into<String>, priority: &'static str) -> Self {
        let grace = Duration::from_secs(1);
        let home = None;
        Self { name: name.into(), priority, replicas: 1, exclusive: true, grace, stubborn: false, home }
    }

    pub fn at(mut self, node: &str) -> Self {
        self.home = Some(node.to_owned());
        self
    }

    /// Returns the slot of the first instance.
    pub fn slot(&self) -> String {
        format!("{}/0", self.name)
    }

    fn spec(&self, records: &Path) -> String {
        let Self { name, priority, replicas, exclusive, grace, .. } = self;
        let affinity = self.home.as_ref().map(|node| format!("\"node == {node}\"")).unwrap_or_default();
        format!(
            "name: {name}\npriority: {priority}\nreplicas: {replicas}\nexclusive: {exclusive}\n\
             spec: {{command: [{}, workload, --record, {}{}]}}\nresources: {{cpu: 0.01, memory_mib: 8}}\n\
             placement: {{affinity: [{affinity}]}}\nstop: {{grace: {}ms}}\n",
            QUORATE,
            records.join(name).display(),
            if self.stubborn { ", --ignore-sigterm" } else { "" },
            grace.as_millis(),
        )
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for at in 0..self.members.len() {
                eprintln!("--- {}\n{}", self.members[at].name, self.log_tail(at));
            }
            if std::env::var_os("QUORATE_KEEP").is_some() {
                // The lab's cleanup never removes a folder with this name.
                let kept = folder().join(format!("kept-{PREFIX}{}", std::process::id()));
                let _ = std::fs::rename(self.dir.path(), &kept);
                eprintln!("kept: {}", kept.display());
            }
        }
        // Closing the pipe makes the guards stop their instances and exit. Whatever remains is killed with its host.
        drop(self.hold.take());
        for at in 0..self.members.len() {
            if let Some(mut child) = self.members[at].child.take() {
                let deadline = Instant::now() + Duration::from_secs(5);
                while child.try_wait().is_ok_and(|ended| ended.is_none()) && Instant::now() < deadline {
                    std::thread::sleep(Duration::from_millis(20));
                }
                self.lab.power_off(at);
                let _ = child.kill();
                let _ = child.wait();
            }
        }
    }
}

/// Returns the values that must not change unless something fails over: lease epochs, tokens, nodes and process ids.
pub fn standing(cluster: &Cluster, at: usize) -> Vec<String> {
    let nodes = await_some("nodes are told", || cluster.list(at, "nodes"));
    let epochs = nodes["items"].as_array().unwrap().iter().map(|node| node["lease_epoch"].to_string());
    let instances = await_some("all instances run", || {
        let rows = cluster.instances(at)?;
        let run = rows.iter().all(|row| row["state"] == "running" && row["pid"].is_number());
        if run { Ok(rows) } else { Err(format!("{rows:?}")) }
    });
    let running = instances.iter().map(|row| format!("{} {} {}", row["id"], row["node"], row["pid"]));
    epochs.chain(running).collect()
}

/// Returns a command for the real program, without the environment variables that select a cluster.
pub fn quorate() -> Command {
    let mut command = Command::new(choose_program());
    command.env_remove("QUORATE_ENDPOINT").env_remove("QUORATE_DATA_DIR").env_remove("QUORATE_SECRET_FILE");
    command.env("QUORATE_NO_ROOM_WARNINGS", "1");
    command
}
