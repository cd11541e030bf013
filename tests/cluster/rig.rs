//! A cluster of real node processes in a temporary folder, on unused ports. All its processes, including guards and
//! instances, end when a pipe that the test process holds is closed, so nothing outlives a test.

use std::io::Write;
use std::net::Ipv4Addr;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use quorate_rig::lists::{ListSource, fetch_list};
use quorate_rig::ports::free_port;
use quorate_rig::wait::await_some;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::cluster::net::Net;

/// The path of the program under test.
pub const QUORATE: &str = env!("CARGO_BIN_EXE_quorate");

/// Returns the spec of a service that runs the sample workload, which logs its events to the file `record`.
pub fn workload(name: &str, extra: &str, record: &Path) -> String {
    format!(
        "name: {name}\n{extra}\nspec: {{command: [{}, workload, --record, {}]}}\nstop: {{grace: 2s}}\n",
        QUORATE,
        record.display()
    )
}

/// One line of a workload's record.
#[derive(Debug, Clone, serde::Deserialize)]
pub struct Line {
    pub event: String,
    pub pid: u32,
    pub boottime_ns: u64,
}

/// Reads all lines of a workload's record, except one that is still being written.
pub fn record(path: &Path) -> Vec<Line> {
    let text = std::fs::read_to_string(path).unwrap_or_default();
    text.lines().filter_map(|line| serde_json::from_str(line).ok()).collect()
}

/// Fails unless the workload has started exactly `wanted` times. An instance counts as running before it has written its
/// first line, so this waits for starts that are missing.
pub fn assert_starts(path: &Path, wanted: usize) {
    let starts = await_some("the workload records its starts", || {
        let starts = record(path).iter().filter(|line| line.event == "start").count();
        if starts >= wanted { Ok(starts) } else { Err(format!("{starts} of {wanted} in {}", path.display())) }
    });
    assert_eq!(starts, wanted, "the workload of {} was started again", path.display());
}

/// Fails if two processes wrote to the record at overlapping times.
pub fn never_twice(path: &Path) {
    let mut spans: Vec<(u32, u64, u64)> = Vec::new();
    for line in record(path) {
        match spans.iter_mut().find(|span| span.0 == line.pid) {
            Some(span) => span.2 = span.2.max(line.boottime_ns),
            None => spans.push((line.pid, line.boottime_ns, line.boottime_ns)),
        }
    }
    spans.sort_by_key(|span| span.1);
    for pair in spans.windows(2) {
        assert!(pair[0].2 < pair[1].1, "{pair:?} of {} overlap", path.display());
    }
}

pub struct Member {
    /// A command that prepares the node's process and then executes its remaining arguments.
    pub wrapper: Vec<String>,
    pub name: String,
    /// The executable from which the node is started next time.
    pub program: PathBuf,
    /// The lines of the config file that set how soon the node is declared dead, and how soon its
    /// instances count as healthy.
    pub timing: &'static str,
    /// Whether the node marks its cluster as a demo.
    pub is_demo: bool,
    /// Further lines of the config file.
    extra: String,
    pub bind: u16,
    pub grpc: u16,
    pub http: u16,
    child: Option<Child>,
    launch: Option<Launch>,
}

/// Starts a node that is not a child process of the test, with these additional arguments.
type Launch = Box<dyn Fn(&[&str]) + Send + Sync>;

impl Member {
    pub fn bind(&self) -> String {
        format!("127.0.0.1:{}", self.bind)
    }
}

pub struct Cluster {
    pub dir: tempfile::TempDir,
    pub members: Vec<Member>,
    hold: Option<OwnedFd>,
    held: OwnedFd,
    net: Option<Net>,
}

impl Cluster {
    /// Returns a cluster of `count` running nodes, all of which vote and hold a lease.
    pub fn formed(count: usize) -> Self {
        Self::prepared(count).form()
    }

    /// Starts all nodes, and waits until they all vote and hold a lease.
    pub fn form(self) -> Self {
        let count = self.members.len();
        let mut cluster = self;
        cluster.start(0, &[]);
        cluster.ready(0);
        for at in 1..count {
            cluster.join(at);
        }
        await_some("all nodes vote and hold a lease", || {
            let nodes = cluster.list(0, "nodes")?;
            let items = nodes["items"].as_array().cloned().unwrap_or_default();
            let good = |node: &&Value| node["voter"] == true && node["state"] == "alive";
            let voting = items.iter().filter(good).count();
            if voting == count && (0..count).all(|at| cluster.is_ready(at)) {
                Ok(())
            } else {
                Err(nodes.to_string())
            }
        });
        cluster
    }

    /// Writes the config files of `count` nodes without starting them. The first node bootstraps the cluster.
    pub fn prepared(count: usize) -> Self {
        let dir = tempfile::Builder::new().prefix("quorate-cluster-").tempdir().unwrap();
        let (held, hold) = rustix::pipe::pipe_with(rustix::pipe::PipeFlags::CLOEXEC).unwrap();
        let mut ports = free_ports(count * 3);
        let mut port = || ports.pop().unwrap();
        let members = (0..count).map(|at| Member {
            name: format!("n{}", at + 1),
            program: std::env::var_os("QUORATE_PROGRAM").map_or(QUORATE.into(), PathBuf::from),
            // The election timeouts tolerate a busy machine, and the leases are short enough for a test.
            is_demo: true,
            timing: "heartbeat: {interval: 250ms, timeout: 2500ms}\n\
                     timing: {raft_heartbeat: 50ms, election_min: 300ms, election_max: 600ms}\n\
                     service: {min_uptime: 0s}\n",
            extra: String::new(),
            bind: port(),
            grpc: port(),
            http: port(),
            child: None,
            launch: None,
            wrapper: Vec::new(),
        });
        let cluster = Self { members: members.collect(), dir, hold: Some(hold), held, net: None };
        for at in 0..count {
            cluster.write_file(at);
        }
        cluster
    }

    /// Puts the nodes on these network segments. Each pair of nodes has a link on each segment, which can be cut.
    pub fn apart(self, segments: &[&str]) -> Self {
        self.with_net(segments, false)
    }

    /// Works like `apart` with one segment, and gives each node its own IP address.
    pub fn on_own_hosts(self) -> Self {
        self.with_net(&["main"], true)
    }

    fn with_net(mut self, segments: &[&str], has_own_hosts: bool) -> Self {
        let mut net = Net::new(segments, &self.members.iter().map(|member| member.bind).collect::<Vec<_>>());
        net.has_own_hosts = has_own_hosts;
        for at in 0..self.members.len() {
            self.members[at].extra.push_str(&net.addresses(at));
            std::fs::write(self.detours(at), net.detours(at)).unwrap();
            self.write_file(at);
        }
        self.net = Some(net);
        self
    }

    /// Returns the links between the nodes.
    pub fn net(&self) -> &Net {
        self.net.as_ref().expect("the nodes are apart")
    }

    fn detours(&self, at: usize) -> PathBuf {
        self.dir.path().join(format!("{}.detours", self.members[at].name))
    }

    /// Adds lines to a node's config file before the node starts, and returns the cluster.
    pub fn also(mut self, at: usize, lines: &str) -> Self {
        self.members[at].extra.push_str(lines);
        self.write_file(at);
        self
    }

    fn write_file(&self, at: usize) {
        let Member { name, timing, extra, bind, grpc, http, .. } = &self.members[at];
        let data = self.data(at);
        let bootstrap = at == 0;
        let text = format!(
            "node_id: {name}\nbind_addr: 127.0.0.1:{bind}\ngrpc_port: {grpc}\nhttp_port: {http}\n\
             data_dir: {}\nbootstrap: {bootstrap}\nlabels: {{zone: z{at}}}\nlog: {{level: debug}}\n\
             {timing}{extra}",
            data.display()
        );
        std::fs::write(self.file(at), text).unwrap();
    }

    pub fn file(&self, at: usize) -> PathBuf {
        self.dir.path().join(format!("{}.yaml", self.members[at].name))
    }

    pub fn data(&self, at: usize) -> PathBuf {
        self.dir.path().join(&self.members[at].name)
    }

    /// Adds lines to a node's config file before the node starts.
    pub fn append(&mut self, at: usize, lines: &str) {
        self.members[at].extra.push_str(lines);
        self.write_file(at);
    }

    /// Returns the command that starts a node.
    pub fn command(&self, at: usize) -> Command {
        let member = &self.members[at];
        let mut words = member.wrapper.iter().map(Path::new).chain([member.program.as_path()]);
        let mut command = program(words.next().unwrap());
        command.args(words).args(["node", "--hold", "0", "--config"]).arg(self.file(at));
        command.args(member.is_demo.then_some("--demo"));
        if self.net.is_some() {
            command.arg("--detours").arg(self.detours(at));
        }
        command
    }

    /// Returns a copy of the read end of the pipe whose closing ends all processes of the cluster.
    pub fn held(&self) -> Stdio {
        Stdio::from(self.held.try_clone().unwrap())
    }

    /// Makes `start` call `launch` for this node instead of spawning a child process.
    pub fn launch_by(&mut self, at: usize, launch: impl Fn(&[&str]) + Send + Sync + 'static) {
        self.members[at].launch = Some(Box::new(launch));
    }

    /// Starts a node's process.
    pub fn start(&mut self, at: usize, arguments: &[&str]) {
        if let Some(launch) = &self.members[at].launch {
            return launch(arguments);
        }
        let stderr =
            std::fs::File::create(self.dir.path().join(format!("{}.err", self.members[at].name))).unwrap();
        let child = self
            .command(at)
            .args(arguments)
            .stdin(self.held())
            .stdout(Stdio::null())
            .stderr(stderr)
            .spawn()
            .unwrap();
        self.members[at].child = Some(child);
    }

    /// Starts a node with a join token from the first node.
    pub fn join(&mut self, at: usize) {
        let token = self.json(0, &["join-token"]).unwrap()["token"].as_str().unwrap().to_owned();
        self.start(at, &["--token", &token]);
    }

    /// Kills a node's process, as a crash would.
    pub fn kill(&mut self, at: usize) {
        let mut child = self.members[at].child.take().expect("the node was started");
        child.kill().unwrap();
        child.wait().unwrap();
    }

    /// Waits until a node's process exits by itself. Returns its exit code and its standard error.
    pub fn ended(&mut self, at: usize) -> (i32, String) {
        let name = self.members[at].name.clone();
        let mut child = self.members[at].child.take().expect("the node was started");
        let status =
            await_some("the node ends", || child.try_wait().unwrap().ok_or_else(|| "it runs".to_owned()));
        let said = std::fs::read_to_string(self.dir.path().join(format!("{name}.err"))).unwrap_or_default();
        (status.code().unwrap_or(-1), said)
    }

    /// Returns true if the node answers `/readyz` with status 200.
    pub fn is_ready(&self, at: usize) -> bool {
        http_get(self.members[at].http, "/readyz").is_ok_and(|answer| answer.starts_with("HTTP/1.1 200"))
    }

    /// Waits until a node holds a lease.
    pub fn ready(&self, at: usize) {
        await_some(
            "the node holds a lease",
            || if self.is_ready(at) { Ok(()) } else { Err(self.log_tail(at)) },
        );
    }

    /// Waits until the cluster knows that a node is armed. Until then, the node's silence is no evidence that its
    /// instances have stopped.
    pub fn await_armed(&self, of: usize) {
        await_some("the node is armed", || {
            self.node(0, of)
                .and_then(|node| if node["armed"] == true { Ok(()) } else { Err(node.to_string()) })
        });
    }

    fn log_tail(&self, at: usize) -> String {
        let text = std::fs::read_to_string(self.data(at).join("quorate.log")).unwrap_or_default();
        let lines: Vec<&str> = text.lines().rev().take(8).collect();
        lines.into_iter().rev().collect::<Vec<_>>().join("\n")
    }

    /// Runs a command against one node.
    pub fn run(&self, at: usize, arguments: &[&str]) -> Output {
        quorate().arg("--data-dir").arg(self.data(at)).args(arguments).output().unwrap()
    }

    /// Runs a command against one node, and returns its JSON output or its error message.
    pub fn json(&self, at: usize, arguments: &[&str]) -> Result<Value, String> {
        let output = self.run(at, &[&["-o", "json"], arguments].concat());
        if !output.status.success() {
            return Err(String::from_utf8_lossy(&output.stderr).into_owned());
        }
        serde_json::from_slice(&output.stdout).map_err(|error| error.to_string())
    }

    /// Returns what a command such as `quorate nodes -o json` prints, without starting the program.
    pub fn list(&self, at: usize, name: &str) -> Result<Value, String> {
        fetch_list(&self.data(at), name, ListSource::Quorum, |arguments| self.json(at, arguments))
    }

    /// Writes a key through a node, and retries until the write is acknowledged.
    pub fn put(&self, at: usize, key: &str, value: &str) {
        await_some("a write is acknowledged", || {
            let output = self.run(at, &["kv", "put", key, value]);
            if output.status.success() {
                Ok(())
            } else {
                Err(String::from_utf8_lossy(&output.stderr).into_owned())
            }
        });
    }

    /// Reads a key through a node, and retries while an election is in progress.
    #[track_caller]
    pub fn get(&self, at: usize, key: &str) -> String {
        await_some("a read is answered", || {
            let output = self.run(at, &["kv", "get", key]);
            match output.status.code() {
                Some(0) => Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned()),
                Some(4) => panic!("{key} is gone at {}", self.members[at].name),
                _ => Err(String::from_utf8_lossy(&output.stderr).into_owned()),
            }
        })
    }

    /// Runs a command and retries until it succeeds, since an election may be in progress.
    #[track_caller]
    pub fn done(&self, at: usize, arguments: &[&str]) {
        await_some("the command is taken", || {
            let output = self.run(at, arguments);
            if output.status.success() {
                Ok(())
            } else {
                Err(String::from_utf8_lossy(&output.stderr).into_owned())
            }
        });
    }

    /// Returns the row of node `of`, as node `at` reports it.
    pub fn node(&self, at: usize, of: usize) -> Result<Value, String> {
        let nodes = self.list(at, "nodes")?;
        let items = nodes["items"].as_array().cloned().unwrap_or_default();
        let found = items.into_iter().find(|node| node["name"] == self.members[of].name.as_str());
        found.ok_or_else(|| nodes.to_string())
    }

    /// Returns the index of the node with this name.
    pub fn place(&self, name: &Value) -> usize {
        self.members.iter().position(|member| name == member.name.as_str()).unwrap()
    }

    /// Sends a signal to a node's process.
    pub fn signal(&self, at: usize, signal: Signal) {
        send(self.pid(at), signal);
    }

    pub fn pid(&self, at: usize) -> u32 {
        self.members[at].child.as_ref().expect("the node was started").id()
    }

    /// Deploys a service.
    pub fn deploy(&self, at: usize, spec: &str) {
        let file = self.dir.path().join("service.yaml");
        std::fs::File::create(&file).unwrap().write_all(spec.as_bytes()).unwrap();
        self.done(at, &["deploy", "-f", file.to_str().unwrap()]);
    }

    /// Returns the rows of a service's instances.
    pub fn instances(&self, at: usize, service: &str) -> Result<Vec<Value>, String> {
        let all = self.list(at, "instances")?;
        let items = all["items"].as_array().cloned().unwrap_or_default();
        Ok(items.into_iter().filter(|item| item["service"] == service).collect())
    }

    /// Waits until a service has exactly `count` instances and all are running. Returns their rows.
    #[track_caller]
    pub fn running(&self, at: usize, service: &str, count: usize) -> Vec<Value> {
        await_some("the service runs", || {
            let rows = self.instances(at, service)?;
            let good = rows.len() == count && rows.iter().all(|row| row["state"] == "running");
            if good { Ok(rows) } else { Err(format!("{rows:?}")) }
        })
    }

    /// Returns the index of the leader, as node `at` reports it.
    pub fn leader(&self, at: usize) -> Result<usize, String> {
        let nodes = self.list(at, "nodes")?;
        let items = nodes["items"].as_array().cloned().unwrap_or_default();
        let name = items.iter().find(|node| node["leader"] == true).map(|node| node["name"].clone());
        let place = |name: Value| self.members.iter().position(|member| name == member.name.as_str());
        name.and_then(place).ok_or_else(|| nodes.to_string())
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for at in 0..self.members.len() {
                eprintln!("--- {}\n{}", self.members[at].name, self.log_tail(at));
            }
        }
        // Closing the pipe ends the guards and everything they started. A node that does not exit by itself is killed.
        drop(self.hold.take());
        for member in &mut self.members {
            if let Some(mut child) = member.child.take() {
                let deadline = Instant::now() + Duration::from_secs(5);
                while child.try_wait().is_ok_and(|ended| ended.is_none()) && Instant::now() < deadline {
                    std::thread::sleep(Duration::from_millis(20));
                }
                let _ = child.kill();
                let _ = child.wait();
            }
        }
        (0..self.members.len())
            .for_each(|at| super::engine_leftovers::remove_engine_leftovers(&self.data(at)));
    }
}

/// Sends a signal to a process that this test or one of its guards started.
pub fn send(pid: u32, signal: Signal) {
    kill_process(Pid::from_raw(i32::try_from(pid).unwrap()).unwrap(), signal).unwrap();
}

/// Returns true if the process exists and is not a zombie.
pub fn runs(pid: u64) -> bool {
    std::fs::read_to_string(format!("/proc/{pid}/stat"))
        .is_ok_and(|stat| stat.rsplit_once(") ").is_some_and(|(_, rest)| !rest.starts_with(['Z', 'X'])))
}

/// Returns a command for the program under test, without the environment variables that select a
/// cluster or credentials.
pub fn quorate() -> Command {
    program(Path::new(QUORATE))
}

/// Works like `quorate`, for the executable at `path`.
pub fn program(path: &Path) -> Command {
    let mut command = Command::new(path);
    for name in
        ["QUORATE_ENDPOINT", "QUORATE_DATA_DIR", "QUORATE_SECRET_FILE", "QUORATE_TOKEN", "QUORATE_CONTEXT"]
    {
        command.env_remove(name);
    }
    command.env_remove("QUORATE_API_TOKEN");
    // Other work fills this machine's disk and memory, which must not change a verdict.
    command.env("QUORATE_NO_ROOM_WARNINGS", "1");
    command
}

pub fn http_get(port: u16, path: &str) -> std::io::Result<String> {
    use std::io::Read;
    let mut stream = std::net::TcpStream::connect((Ipv4Addr::LOCALHOST, port))?;
    stream.set_read_timeout(Some(Duration::from_secs(5)))?;
    write!(stream, "GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    Ok(answer)
}

/// Returns ports that are reserved for this test.
pub fn free_ports(count: usize) -> Vec<u16> {
    (0..count).map(|_| free_port()).collect()
}
