//! Another release of the program takes over a node without disturbing its instances. One test uses an instance of each
//! executor, and runs itself again inside a test host that has every engine.

use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use quorate_host::system::boot_now;
use quorate_model::observation::ExitKind;
use quorate_model::units::Millis;
use quorate_rig::parts::require;
use quorate_rig::unit_host;
use quorate_rig::unit_host::UnitHost;
use rustix::pipe::{PipeFlags, pipe_with};
use rustix::process::Signal;
use serde_json::Value;

use crate::contract::engines::{Engine, Kind};
#[cfg(feature = "libvirt")]
use crate::machines;
use crate::rig::{QUORATE, Rig, alive, script, signal_process, until, until_so};

/// In milliseconds: a lease that outlasts a node's start on a busy machine, each service's grace period, and the time
/// that a kill may take.
const LEASE: u64 = 8_000;
const GRACE: u64 = 1_000;
const MARGIN: u64 = 200;

/// This variable is set inside the test host.
const INSIDE: &str = "QUORATE_TEST_EVERY_ENGINE";

#[tokio::test]
async fn timed_a_guard_of_another_release_is_replaced_and_what_runs_goes_on_under_its_deadline() {
    let mut rig = Rig::new().await;
    rig.start(&script("web", "1.5", "trap '' TERM; while :; do sleep 0.01; done")).await.unwrap();
    let pid = rig.running("web").await;
    let before = rig.becomes_another_release().await;
    rig.node_comes().await;
    assert!(!alive(before) && rig.guard_pid() != before);
    assert_eq!(rig.running("web").await, pid);
    until("both holders are of this release", async || rig.instance("web").await.filter(|one| one.armed))
        .await;
    // The previous guard's lease is still valid, and can be renewed.
    let expiry = rig.renew_for(500).await;
    until_so("it is killed at its deadline", || !alive(pid)).await;
    let late = boot_now().duration_since(expiry + Millis(5_000));
    assert!(boot_now() >= expiry + Millis(5_000) && late < Millis(1_000), "{late:?}");
    assert_eq!(rig.exited("web").await.kind, ExitKind::LeaseExpired);
}

#[tokio::test]
async fn an_updated_node_finds_one_instance_of_each_executor_as_it_was() {
    if std::env::var_os(INSIDE).is_some() {
        return update().await;
    }
    let root = unit_host::root();
    let here = |program: &str| {
        Path::new("/usr/bin").join(program).exists() || Path::new("/usr/sbin").join(program).exists()
    };
    require("docker", here("dockerd") && here("busybox"));
    require("podman", here("podman") && here("runc"));
    // The engines cannot store layers on the test host's root file system, so they use a folder in memory.
    let scratch = tempfile::tempdir_in("/dev/shm").unwrap();
    let target = Path::new(QUORATE).parent().unwrap();
    let parts = unit_host::parts();
    let scripts = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/parts");
    let host = UnitHost::begin(
        &root,
        &[target, scratch.path(), &parts, &scripts, Path::new("/etc/containers")],
        &["PROGRAMS"],
    );
    let name = "updates::an_updated_node_finds_one_instance_of_each_executor_as_it_was";
    let mut command = host.command();
    command.arg(std::env::current_exe().unwrap()).env(INSIDE, "1").env("TMPDIR", scratch.path());
    crate::rerun::assert_passes(&mut command, name);
}

/// A single-node cluster whose program is removed and replaced.
struct Node {
    folder: tempfile::TempDir,
    engines: Vec<(&'static str, String)>,
    held: OwnedFd,
    _hold: OwnedFd,
    process: Option<Child>,
}

impl Node {
    /// Copies the program into a new folder to simulate a release, and returns the copy's path.
    fn release(&self, name: &str) -> PathBuf {
        let folder = self.folder.path().join(name);
        std::fs::create_dir(&folder).unwrap();
        std::fs::copy(QUORATE, folder.join("quorate")).unwrap();
        folder.join("quorate")
    }

    fn file(&self, name: &str, text: &str) -> String {
        let path = self.folder.path().join(name);
        std::fs::write(&path, text).unwrap();
        path.display().to_string()
    }

    fn data(&self) -> PathBuf {
        self.folder.path().join("data")
    }

    fn begin(&mut self, program: &Path) {
        let log = std::fs::File::create(self.folder.path().join("said")).unwrap();
        let mut command = Command::new(program);
        command.args(["node", "--demo", "--hold", "0", "--config"]).arg(self.folder.path().join("node.yaml"));
        command.envs(self.engines.iter().map(|(name, value)| (name, value)));
        command.stdin(self.held.try_clone().unwrap()).stdout(Stdio::null()).stderr(log);
        self.process = Some(command.spawn().unwrap());
    }

    /// Ends the node's process with a signal: SIGTERM for a clean stop, or SIGKILL for a crash.
    fn end(&mut self, signal: Signal) {
        let mut process = self.process.take().unwrap();
        signal_process(process.id(), signal);
        process.wait().unwrap();
    }

    fn ask(&self, arguments: &[&str]) -> Option<Value> {
        let mut command = Command::new(QUORATE);
        command.args(["-o", "json", "--data-dir"]).arg(self.data()).args(arguments);
        let output = command.output().unwrap();
        output.status.success().then(|| serde_json::from_slice(&output.stdout).unwrap())
    }

    /// Waits until `count` instances run and are armed, and checks that none has restarted. Returns the id and the
    /// process id of each.
    async fn running(&self, count: usize) -> Vec<(String, u32)> {
        until("all run and are armed", async || {
            let rows = self.ask(&["instances"])?["items"].as_array()?.clone();
            let good =
                |row: &&Value| row["state"] == "running" && row["armed"] == true && row["observed"] != false;
            if rows.len() != count || rows.iter().filter(good).count() != count {
                return None;
            }
            assert!(rows.iter().all(|row| row["restarts"].as_u64().unwrap_or(0) == 0), "{rows:?}");
            let told =
                |row: &Value| (row["id"].as_str().unwrap().to_owned(), row["pid"].as_u64().unwrap() as u32);
            Some(rows.iter().map(told).collect())
        })
        .await
    }
}

async fn update() {
    let docker = Engine::begin_docker().await;
    let podman = Engine::begin(Kind::Podman).await;
    let mut services = vec![
        ("process", "{command: [/bin/sleep, '1000']}".to_owned()),
        ("systemd", "{command: [/bin/sleep, '1000']}".to_owned()),
    ];
    for (name, engine) in [("docker", &docker), ("podman", &podman)] {
        let spec =
            format!("{{image: '{}', pull: never, network: none, command: [sleep, '1000']}}", engine.image);
        services.push((name, spec));
    }
    #[cfg(feature = "libvirt")]
    let _daemon = machines::is_possible().then(|| {
        let daemon = machines::Daemon::begin_first();
        services.push(("libvirt", machines::tiny("").to_string()));
        daemon
    });
    let (held, hold) = pipe_with(PipeFlags::CLOEXEC).unwrap();
    let unix = |engine: &Engine| format!("unix://{}", engine.socket.display());
    let engines = vec![("DOCKER_HOST", unix(&docker)), ("CONTAINER_HOST", unix(&podman))];
    let folder = tempfile::tempdir().unwrap();
    let mut node = Node { folder, engines, held, _hold: hold, process: None };
    node.file(
        "node.yaml",
        &format!(
            "node_id: n1\nbind_addr: 127.0.0.1:7000\ngrpc_port: 7001\nhttp_port: 7002\ndata_dir: {}\nbootstrap: true\n\
             heartbeat: {{interval: 250ms, timeout: {LEASE}ms}}\n",
            node.data().display()
        ),
    );
    let old = node.release("old");
    node.begin(&old);
    for (name, spec) in &services {
        // On a single node, an instance would otherwise have no deadline.
        let text = format!(
            "name: {name}\nexecutor: {name}\non_isolation: by_priority\nspec: {spec}\nstop: {{grace: {GRACE}ms}}\n"
        );
        let file = node.file("service.yaml", &text);
        until("it is deployed", async || node.ask(&["deploy", "-f", &file])).await;
    }
    let before = node.running(services.len()).await;
    println!("{before:#?}");
    let known = known_to_engines(&[&docker, &podman], &services).await;
    println!("{known:#?}");

    // An update removes the old program while the node is running. The node must still be able to restart its guard.
    std::fs::remove_dir_all(old.parent().unwrap()).unwrap();
    let guard = || Some(node.ask(&["nodes"])?["items"][0]["guard_pid"].as_u64()? as u32);
    let first = until("its guard is known", async || guard()).await;
    signal_process(first, Signal::KILL);
    let second =
        until("there is another guard", async || guard().filter(|pid| *pid != first && *pid > 0)).await;
    assert_eq!(node.running(services.len()).await, before);
    assert_eq!(known_to_engines(&[&docker, &podman], &services).await, known);

    let new = node.release("new");
    node.end(Signal::TERM);
    node.begin(&new);
    assert_eq!(node.running(services.len()).await, before);
    assert_eq!(known_to_engines(&[&docker, &podman], &services).await, known);
    assert!(alive(second), "the guard does not notice either");

    node.end(Signal::KILL);
    let at = boot_now();
    until_so("all end by their deadlines", || before.iter().all(|(_, pid)| !alive(*pid))).await;
    let after = boot_now().duration_since(at);
    println!("without a node all had ended after {after:?}");
    assert!(after < Millis(LEASE + GRACE + MARGIN), "{after:?}");
}

/// Returns each engine's own ids for the instances that it runs. These ids change with every start.
async fn known_to_engines(engines: &[&Engine], services: &[(&str, String)]) -> Vec<String> {
    let mut all = Vec::new();
    for engine in engines {
        let none = None::<bollard::query_parameters::ListContainersOptions>;
        all.extend(engine.docker.list_containers(none).await.unwrap().into_iter().filter_map(|one| one.id));
    }
    let shown =
        Command::new("systemctl").args(["show", "-P", "InvocationID", "quorate-*.service"]).output().unwrap();
    all.extend(
        String::from_utf8_lossy(&shown.stdout).lines().filter(|line| !line.is_empty()).map(str::to_owned),
    );
    #[cfg(feature = "libvirt")]
    if services.iter().any(|(name, _)| *name == "libvirt") {
        all.extend(machines::known());
    }
    assert_eq!(all.len(), services.len() - 1, "all but the native process: {all:?}");
    all
}
