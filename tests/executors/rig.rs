//! A private guard for each test, and helpers to drive it. The guard exits with all of its instances when the test's
//! end of a pipe closes, so nothing is left behind even if the test is killed.

use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_guard::{GuardClient, GuardOptions};
use quorate_host::layout::DataLayout;
use quorate_host::ports::{ExecutorError, Guard};
use quorate_host::system::{ProcessStat, boot_now};
use quorate_model::effect::{Isolation, StartInstance, StopInstance};
use quorate_model::ids::{InstanceId, NodeId, SlotId, Version};
use quorate_model::observation::{ExitReason, InstancePhase, InstanceReport, SlotReport};
use quorate_model::spec::{SpecDefaults, parse_service};
use quorate_model::units::{BootMs, Millis};
use quorate_rig::servers::check_servers;
use rustix::pipe::{PipeFlags, pipe_with};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use tempfile::TempDir;

/// The program under test.
pub const QUORATE: &str = env!("CARGO_BIN_EXE_quorate");

/// The timeout of every wait, long enough for a busy machine.
pub const PATIENCE: Duration = Duration::from_secs(120);

/// How long a kill may take.
pub const MARGIN: Millis = Millis(200);

pub struct Rig {
    pub client: Option<GuardClient>,
    pub layout: DataLayout,
    program: PathBuf,
    arguments: Vec<String>,
    held: OwnedFd,
    hold: Option<OwnedFd>,
    _folder: TempDir,
}

impl Rig {
    /// Starts a guard, connects to it as a node, and gives it a lease of one minute.
    pub async fn new() -> Self {
        Self::with(&[]).await
    }

    /// Works like `new`, with additional arguments for the guard.
    pub async fn with(arguments: &[&str]) -> Self {
        let rig = Self::without_lease(arguments).await;
        rig.renew_for(60_000).await;
        rig
    }

    pub async fn without_lease(arguments: &[&str]) -> Self {
        Self::of_program(PathBuf::from(QUORATE), arguments).await
    }

    /// Starts the guard from this program, and gives it no lease.
    pub async fn of_program(program: PathBuf, arguments: &[&str]) -> Self {
        let folder = tempfile::tempdir().unwrap();
        // The accounts that instances run as have to be able to enter the folder.
        use std::os::unix::fs::PermissionsExt;
        std::fs::set_permissions(folder.path(), std::fs::Permissions::from_mode(0o755)).unwrap();
        let layout = DataLayout::new(folder.path().canonicalize().unwrap().join("data"));
        let (held, hold) = pipe_with(PipeFlags::CLOEXEC).unwrap();
        let arguments = arguments.iter().map(|one| (*one).to_owned()).collect();
        let mut rig =
            Self { client: None, layout, program, arguments, held, hold: Some(hold), _folder: folder };
        rig.node_comes().await;
        rig
    }

    /// Simulates the start of a node process, which connects to the guard or starts one.
    pub async fn node_comes(&mut self) {
        let client = GuardClient::connect(GuardOptions {
            program: self.program.clone(),
            layout: self.layout.clone(),
            node: NodeId::new("n1").unwrap(),
            hold_pipe: Some(self.held.try_clone().unwrap()),
            arguments: self.arguments.clone(),
        });
        client.wait_for_guard(PATIENCE).await.unwrap();
        self.client = Some(client);
    }

    /// Simulates a crash of the node process. The guard is not notified.
    pub async fn node_goes(&mut self) {
        let Some(client) = self.client.take() else { return };
        let mut status = client.subscribe_status();
        drop(client);
        // Wait until the session's task has ended, so that it cannot start another guard.
        while status.changed().await.is_ok() {}
    }

    /// Ends the node process, and replaces the guard with one that speaks another release's protocol. Returns the new
    /// guard's process id.
    pub async fn becomes_another_release(&mut self) -> u32 {
        let guard = self.guard_pid();
        self.node_goes().await;
        signal_process(guard, Signal::KILL);
        until_so("the guard is gone", || !alive(guard)).await;
        let mut next = std::process::Command::new(QUORATE);
        next.args(["guard", "--detach", "--protocol", "1", "--hold", "0", "--data-dir"]);
        let output = next.arg(self.layout.root()).stdin(self.held.try_clone().unwrap()).output().unwrap();
        let said = String::from_utf8(output.stdout).unwrap();
        said.trim().strip_prefix("ready ").and_then(|pid| pid.parse().ok()).expect("another guard listens")
    }

    pub fn guard(&self) -> &GuardClient {
        self.client.as_ref().expect("the node is there")
    }

    pub fn guard_pid(&self) -> u32 {
        self.guard().subscribe_status().borrow().pid
    }

    /// Closes the pipe that keeps the guard alive, as the end of a demo does.
    pub fn let_go(&mut self) {
        self.hold = None;
    }

    /// Renews the lease for `ms` milliseconds, and returns its expiry.
    pub async fn renew_for(&self, ms: u64) -> BootMs {
        let until = boot_now() + Millis(ms);
        ask(async || self.guard().renew_lease(until, Some(MARGIN)).await).await.unwrap();
        until
    }

    pub async fn start(&self, start: &StartInstance) -> Result<(), ExecutorError> {
        ask(async || self.guard().start_process(start.clone()).await).await
    }

    pub async fn stop(&self, stop: StopInstance) {
        ask(async || self.guard().stop_instance(stop.clone()).await).await.unwrap();
    }

    pub async fn slot(&self, name: &str) -> Option<SlotReport> {
        ask(async || self.guard().list_slots().await).await.unwrap().remove(&slot(name))
    }

    pub async fn instance(&self, name: &str) -> Option<InstanceReport> {
        self.slot(name).await.and_then(|slot| slot.instance)
    }

    /// Waits until the instance runs, and returns its process id.
    pub async fn running(&self, name: &str) -> u32 {
        until(&format!("{name} runs"), async || {
            let instance = self.instance(name).await?;
            (instance.phase == InstancePhase::Running).then_some(instance.pid).flatten()
        })
        .await
    }

    /// Waits until the instance has exited, and returns the reason.
    pub async fn exited(&self, name: &str) -> ExitReason {
        until(&format!("{name} ends"), async || match self.instance(name).await?.phase {
            InstancePhase::Exited(reason) => Some(reason),
            _ => None,
        })
        .await
    }

    /// Waits until nothing runs in the slot.
    pub async fn emptied(&self, name: &str) {
        until(&format!("{name} is empty"), async || {
            let slot = self.slot(name).await?;
            slot.instance.is_none_or(|one| !one.phase.may_run()).then_some(())
        })
        .await;
    }

    pub fn signal_guard(&self, signal: Signal) {
        signal_process(self.guard_pid(), signal);
    }
}

impl Drop for Rig {
    fn drop(&mut self) {
        let pid = self.client.as_ref().map_or(0, |client| client.subscribe_status().borrow().pid);
        self.client = None;
        self.hold = None;
        let until = Instant::now() + PATIENCE;
        while pid > 0 && alive(pid) && Instant::now() < until {
            std::thread::sleep(Duration::from_millis(5));
        }
        // A test that failed after killing its guard would leave instances behind. A new guard with a closed pipe
        // adopts them, stops them and exits.
        let hold = self.held.try_clone().unwrap();
        let mut last = std::process::Command::new(QUORATE);
        last.args(["guard", "--hold", "0", "--data-dir"]).arg(self.layout.root());
        last.stdin(hold).stdout(std::process::Stdio::null()).stderr(std::process::Stdio::null());
        let _ = last.status();
    }
}

/// Polls until `look` returns a value. On timeout, fails with `what` in the message.
pub async fn until<T>(what: &str, mut look: impl AsyncFnMut() -> Option<T>) -> T {
    let end = Instant::now() + PATIENCE;
    loop {
        if let Some(value) = look().await {
            return value;
        }
        check_servers(what);
        assert!(Instant::now() < end, "not within {PATIENCE:?}: {what}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Polls until a synchronous condition is true.
pub async fn until_so(what: &str, mut so: impl FnMut() -> bool) {
    until(what, async || so().then_some(())).await;
}

/// Retries a request while the guard is unavailable, as a node does. Every request is safe to send twice.
async fn ask<T>(request: impl AsyncFn() -> Result<T, ExecutorError>) -> Result<T, ExecutorError> {
    until("the guard answers", async || match request().await {
        Err(ExecutorError::GuardUnavailable(_)) => None,
        answer => Some(answer),
    })
    .await
}

pub fn slot(name: &str) -> SlotId {
    format!("{name}/0").parse().unwrap()
}

pub fn alive(pid: u32) -> bool {
    ProcessStat::read(pid).is_some_and(|stat| !stat.is_dead())
}

pub fn signal_process(pid: u32, signal: Signal) {
    kill_process(Pid::from_raw(pid.cast_signed()).unwrap(), signal).unwrap();
}

/// Returns the content of a file of a process's control group, from each hierarchy that has the file.
pub fn group_file(pid: u32, name: &str) -> Vec<String> {
    let groups = std::fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap_or_default();
    let mounts = std::fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    let trees =
        mounts.lines().filter(|line| line.contains(" - cgroup")).filter_map(|line| line.split(' ').nth(4));
    let groups =
        || groups.lines().filter_map(|line| line.splitn(3, ':').nth(2)).filter(|group| *group != "/");
    let files = trees.flat_map(|tree| groups().map(move |group| format!("{tree}{group}/{name}")));
    files.filter_map(|file| std::fs::read_to_string(file).ok()).collect()
}

/// Describes a service that runs a command. `service` adds top-level keys, and `process` adds keys under `spec`.
pub fn service(name: &str, token: &str, command: &[&str], service: Value, process: Value) -> StartInstance {
    let mut spec = json!({"command": command});
    spec.as_object_mut().unwrap().extend(process.as_object().unwrap().clone());
    let mut whole = json!({"name": name, "executor": "process", "stop": {"grace": "5s"}, "spec": spec});
    whole.as_object_mut().unwrap().extend(service.as_object().unwrap().clone());
    let spec = parse_service(&whole.to_string(), &SpecDefaults::default()).unwrap();
    StartInstance {
        id: InstanceId { slot: slot(name), token: token.parse().unwrap() },
        spec: Arc::new(spec),
        version: Version(1),
        restart: 0,
        host: "127.0.0.1".to_owned(),
        isolation: Isolation::Stop { grace: Millis(5_000) },
        state_from: None,
        keeps_disk: false,
    }
}

/// Describes a service that runs a shell script.
pub fn script(name: &str, token: &str, text: &str) -> StartInstance {
    service(name, token, &["/bin/sh", "-c", text], json!({}), json!({}))
}

pub fn stop(name: &str, token: &str, grace: u64) -> StopInstance {
    StopInstance {
        slot: slot(name),
        token: token.parse().unwrap(),
        signal: 15,
        grace: Millis(grace),
        because: "the test says so".to_owned(),
    }
}
