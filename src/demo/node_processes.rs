//! Starts, kills, freezes, thaws, restarts and stops the demo's node processes.

use std::ffi::OsStr;
use std::fs::OpenOptions;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, bail};
use quorate_host::file_modes::open_private;
use quorate_host::local_discovery::NodeLockFile;
use quorate_host::system::ProcessStat;
use rustix::process::{Pid, Signal, kill_process};
use tokio::net::TcpStream;
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep, timeout};

use crate::demo_dir;
use crate::node_configs::NodePlan;
use crate::reaper::ReaperPipe;

/// How long a node may take to end before it is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a node may take until it accepts connections.
const START_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// One node and its process, if it has one.
#[derive(Debug)]
struct NodeProcess {
    plan: NodePlan,
    child: Option<Child>,
}

#[derive(Debug)]
pub(super) struct NodeProcesses {
    dir: PathBuf,
    program: PathBuf,
    nodes: Vec<NodeProcess>,
}

impl NodeProcesses {
    /// The nodes, none of them started.
    pub(super) fn new(dir: &Path, plans: Vec<NodePlan>) -> anyhow::Result<Self> {
        let program = std::env::current_exe().context("cannot find this program")?;
        let members = plans.into_iter().map(|plan| NodeProcess { plan, child: None }).collect();
        Ok(Self { dir: dir.to_path_buf(), program, nodes: members })
    }

    /// All nodes with their process ids; `None` for a node that is not running.
    pub(super) fn list_nodes(&self) -> Vec<(NodePlan, Option<u32>)> {
        self.nodes.iter().map(|one| (one.plan.clone(), one.child.as_ref().and_then(Child::id))).collect()
    }

    /// True if the demo has a node with this name.
    pub(super) fn has_node(&self, node: &str) -> bool {
        self.nodes.iter().any(|one| one.plan.name == node)
    }

    fn find_node(&mut self, node: &str) -> anyhow::Result<&mut NodeProcess> {
        let known = self.nodes.iter_mut().find(|one| one.plan.name == node);
        known.with_context(|| format!("the demo has no node {node}"))
    }

    /// Starts a node, always by the same command.
    pub(super) fn start_node(&mut self, node: &str, reaper_pipe: &ReaperPipe) -> anyhow::Result<()> {
        let file = demo_dir::node_file(&self.dir, node);
        let address_overrides =
            Some(demo_dir::address_overrides_file(&self.dir, node)).filter(|file| file.exists());
        let log = demo_dir::node_dir(&self.dir, node).join("stderr.log");
        let log = open_private(&log, OpenOptions::new().create(true).append(true))?;
        let mut command = Command::new(&self.program);
        command
            .arg("node")
            .env(quorate_model::host_room::NO_ROOM_WARNINGS_VARIABLE, "1")
            .arg("--config")
            .arg(&file)
            .args(["--demo", "--hold", "0"])
            .args(address_overrides.iter().flat_map(|file| [OsStr::new("--detours"), file.as_os_str()]))
            .stdin(reaper_pipe.child_stdin()?)
            .stdout(Stdio::from(log.try_clone()?))
            .stderr(Stdio::from(log));
        // In its own session, a node gets no signal from keys in the demo's terminal. Linux may also share the processors
        // by session, which would leave all nodes together with the share of one service.
        #[expect(unsafe_code, reason = "the session is made between fork and exec")]
        // SAFETY: the closure makes one system call, which takes no lock and allocates no memory.
        unsafe {
            command.pre_exec(|| Ok(rustix::process::setsid().map(drop)?));
        }
        let member = self.find_node(node)?;
        member.child = Some(command.spawn().with_context(|| format!("cannot start node {node}"))?);
        Ok(())
    }

    /// Waits until a node accepts connections. Fails with the node's last output if it exits first.
    pub(super) async fn wait_for_port(&mut self, node: &str) -> anyhow::Result<()> {
        let deadline = Instant::now() + START_TIMEOUT;
        let api = self.find_node(node)?.plan.api_address();
        let pid = self.find_node(node)?.child.as_ref().and_then(Child::id);
        // Another program may listen on the port. The node writes its lock file only once it has all of its ports.
        let data_dir = demo_dir::node_dir(&self.dir, node);
        let has_ports =
            || NodeLockFile::read(&data_dir).ok().flatten().is_some_and(|lock| Some(lock.pid) == pid);
        while !has_ports() || TcpStream::connect(&api).await.is_err() {
            self.check_running(node)?;
            if Instant::now() >= deadline {
                bail!("node {node} does not listen on {api}; see {}", self.stderr_file(node).display());
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Fails with the node's last line of output if the node has exited unexpectedly.
    pub(super) fn check_running(&mut self, node: &str) -> anyhow::Result<()> {
        let stderr_path = self.stderr_file(node);
        let Some(child) = &mut self.find_node(node)?.child else { return Ok(()) };
        let Some(status) = child.try_wait()? else { return Ok(()) };
        let output = std::fs::read_to_string(&stderr_path).unwrap_or_default();
        let last = output.trim().lines().next_back().unwrap_or("nothing").to_owned();
        bail!("node {node} ended ({status}): {last}; see {}", stderr_path.display())
    }

    /// Runs `check_running` for all nodes.
    pub(super) fn check_all_running(&mut self) -> anyhow::Result<()> {
        let names: Vec<String> = self.nodes.iter().map(|one| one.plan.name.clone()).collect();
        names.iter().try_for_each(|name| self.check_running(name))
    }

    fn stderr_file(&self, node: &str) -> PathBuf {
        demo_dir::node_dir(&self.dir, node).join("stderr.log")
    }

    fn running_pid(&mut self, node: &str) -> anyhow::Result<Pid> {
        let member = self.find_node(node)?;
        let running = match &mut member.child {
            Some(child) => child.try_wait()?.is_none().then(|| child.id()).flatten(),
            None => None,
        };
        let pid = running.and_then(|pid| Pid::from_raw(i32::try_from(pid).ok()?));
        pid.with_context(|| format!("node {node} does not run; `quorate demo ctl restart {node}` starts it"))
    }

    pub(super) fn is_running(&mut self, node: &str) -> bool {
        self.running_pid(node).is_ok()
    }

    pub(super) fn is_frozen(&mut self, node: &str) -> bool {
        let Ok(pid) = self.running_pid(node) else { return false };
        ProcessStat::read(pid.as_raw_nonzero().get().unsigned_abs()).is_some_and(|stat| stat.state == b'T')
    }

    /// Kills a node's process, as a crash would. Its guard keeps running.
    pub(super) async fn kill_node(&mut self, node: &str) -> anyhow::Result<String> {
        let pid = self.running_pid(node)?;
        kill_process(pid, Signal::KILL).with_context(|| format!("cannot kill node {node}"))?;
        if let Some(child) = &mut self.find_node(node)?.child {
            child.wait().await?;
        }
        Ok(format!("node {node} (pid {}) was killed", pid.as_raw_nonzero()))
    }

    /// Freezes a node's process with SIGSTOP. The process keeps its memory and its connections.
    pub(super) async fn freeze_node(&mut self, node: &str) -> anyhow::Result<String> {
        let pid = self.send_signal(node, Signal::STOP, true).await?;
        Ok(format!("node {node} (pid {pid}) is frozen"))
    }

    pub(super) async fn thaw_node(&mut self, node: &str) -> anyhow::Result<String> {
        let pid = self.send_signal(node, Signal::CONT, false).await?;
        Ok(format!("node {node} (pid {pid}) was resumed"))
    }

    async fn send_signal(&mut self, node: &str, signal: Signal, stopped: bool) -> anyhow::Result<u32> {
        let pid = self.running_pid(node)?;
        kill_process(pid, signal).with_context(|| format!("cannot signal node {node}"))?;
        let number = pid.as_raw_nonzero().get().unsigned_abs();
        let reached = async {
            while ProcessStat::read(number).is_some_and(|stat| (stat.state == b'T') != stopped) {
                sleep(POLL_INTERVAL).await;
            }
        };
        timeout(STOP_TIMEOUT, reached).await.with_context(|| format!("node {node} does not react"))?;
        Ok(number)
    }

    /// Ends a node if it runs, and starts it by the same command.
    pub(super) async fn restart_node(
        &mut self,
        node: &str,
        reaper_pipe: &ReaperPipe,
    ) -> anyhow::Result<String> {
        self.stop_node(node).await?;
        self.start_node(node, reaper_pipe)?;
        self.wait_for_port(node).await?;
        let pid = self.running_pid(node)?.as_raw_nonzero();
        Ok(format!("node {node} was started (pid {pid})"))
    }

    /// Stops a node if it is running. Its guard keeps running.
    pub(super) async fn stop_node(&mut self, node: &str) -> anyhow::Result<()> {
        self.request_stop(node)?;
        self.wait_for_exit(node, Instant::now() + STOP_TIMEOUT).await
    }

    fn request_stop(&mut self, node: &str) -> anyhow::Result<()> {
        if let Ok(pid) = self.running_pid(node) {
            // Also send SIGCONT, because a frozen process would not handle SIGTERM.
            let _ = kill_process(pid, Signal::TERM);
            let _ = kill_process(pid, Signal::CONT);
        }
        Ok(())
    }

    async fn wait_for_exit(&mut self, node: &str, deadline: Instant) -> anyhow::Result<()> {
        let Some(mut child) = self.find_node(node)?.child.take() else { return Ok(()) };
        if tokio::time::timeout_at(deadline, child.wait()).await.is_err() {
            child.kill().await?;
        }
        Ok(())
    }

    pub(super) async fn stop_all(&mut self) -> anyhow::Result<()> {
        let names: Vec<String> = self.nodes.iter().map(|one| one.plan.name.clone()).collect();
        names.iter().try_for_each(|name| self.request_stop(name))?;
        let deadline = Instant::now() + STOP_TIMEOUT;
        for name in &names {
            self.wait_for_exit(name, deadline).await?;
        }
        Ok(())
    }
}
