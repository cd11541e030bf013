//! Virtual machines under a real libvirt. Each test runs itself again in namespaces where it has its own daemon. The
//! guests are emulated, because emulation works on every host.

mod consoles;
mod disks;

use std::fs;
use std::ops::Deref;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;

use futures::future::BoxFuture;
use futures::stream::BoxStream;
use quorate_executors::{DomainType, LibvirtExecutor};
use quorate_host::ports::{
    EngineFact, EngineLogPiece, EngineRun, Executor, PrepareProgress, RunEnvironment, RunId,
};
use quorate_host::system::boot_now;
use quorate_model::effect::StartInstance;
use quorate_model::observation::{ExitKind, Health, InstancePhase, Unavailable};
use quorate_model::spec::{ExecutorKind, SpecDefaults, parse_service};
use quorate_model::units::Millis;
use quorate_rig::parts::require;
use quorate_rig::servers::watch_server;
use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::sync::watch;

use crate::node::Node;
use crate::rig::{MARGIN, alive, script, signal_process, slot, stop, until, until_so};

/// This variable is set inside the test host, and holds the host's working folder.
const INSIDE: &str = "QUORATE_TEST_MACHINE_HOST";
/// The arguments of `virsh`, which inspects libvirt independently of the program under test.
const VIRSH: [&str; 3] = ["-q", "-c", "qemu:///system"];
/// The folders of the daemon's data and logs.
const FILES: &str = "/var/lib/libvirt";
const LOGS: &str = "/var/log/libvirt";

fn parts() -> PathBuf {
    quorate_rig::unit_host::parts().join("machines")
}

/// True if this host has everything that is needed to run virtual machines.
pub fn is_possible() -> bool {
    let here = |tool: &&str| {
        let path = std::env::var_os("PATH").unwrap_or_default();
        std::env::split_paths(&path).any(|folder| folder.join(tool).is_file())
    };
    let tools =
        ["libvirtd", "virsh", "qemu-img", "qemu-system-x86_64", "unshare", "setpriv"].iter().all(here);
    rustix::process::getuid().is_root() && tools && parts().join(".done").exists()
}

/// True in the run inside a test host. Outside, this starts the test in such a host, checks that it passes, and returns
/// false.
fn inside(test: &str) -> bool {
    inside_where(test, &[])
}

/// Works like `inside`, with environment variables for the script that writes libvirt's settings.
fn inside_where(test: &str, settings: &[(&str, &str)]) -> bool {
    if std::env::var_os(INSIDE).is_some() {
        return true;
    }
    require("libvirt", is_possible());
    let work = tempfile::tempdir().unwrap();
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/parts/machine-host.sh");
    let mut command = Command::new(script);
    command.arg(work.path()).arg(parts().join("cache")).arg(std::env::current_exe().unwrap());
    command.envs(settings.iter().copied()).env(INSIDE, work.path());
    crate::rerun::assert_passes(&mut command, &format!("machines::{test}"));
    false
}

/// A libvirt daemon that is killed when this value is dropped.
pub struct Daemon(Child);

impl Daemon {
    fn begin() -> Self {
        Self(Self::spawn())
    }

    /// Sets up libvirt on a test host that has none, and starts the daemon.
    pub fn begin_first() -> Self {
        let settings = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/parts/machine-settings.sh");
        assert!(Command::new(settings).arg("/etc/libvirt").status().unwrap().success());
        // libvirt requires the default account of its emulators to exist, whatever its settings say.
        let account = ["--system", "--user-group", "libvirt-qemu"];
        assert!(Command::new("useradd").args(account).status().unwrap().success());
        for folder in [FILES, LOGS] {
            fs::create_dir_all(folder).unwrap();
        }
        Self::begin()
    }

    fn spawn() -> Child {
        let path = Path::new(LOGS).join("libvirtd.log");
        let log = fs::File::options().create(true).append(true).open(&path).unwrap();
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "KILL", "libvirtd", "--pid-file", "/run/libvirtd.pid"]);
        command.stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log).process_group(0);
        watch_server("libvirtd", command.spawn().unwrap(), &path)
    }

    fn signal(&self, signal: Signal) {
        signal_process(self.0.id(), signal);
    }

    /// Kills the daemon.
    fn dies(&mut self) {
        self.0.kill().unwrap();
        self.0.wait().unwrap();
    }

    /// Starts a new daemon in place of the killed one.
    fn comes_back(&mut self) {
        self.0 = Self::spawn();
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
        // Kill the emulators that a failed test left behind. This host's private /run lists only the test's own
        // emulators.
        for entry in fs::read_dir("/run/libvirt/qemu").into_iter().flatten().flatten() {
            let path = entry.path();
            if path.extension().is_some_and(|ending| ending == "pid")
                && let Ok(pid) = fs::read_to_string(&path).unwrap_or_default().trim().parse::<u32>()
                && fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|name| name.starts_with("qemu"))
            {
                signal_process(pid, Signal::KILL);
            }
        }
    }
}

/// A node that uses the test host's libvirt.
struct Host {
    node: Node,
    daemon: Daemon,
}

impl Deref for Host {
    type Target = Node;

    fn deref(&self) -> &Node {
        &self.node
    }
}

impl Host {
    async fn new() -> Self {
        Self::with(LibvirtExecutor::new(None, Some(DomainType::Qemu))).await
    }

    async fn with(engine: impl Executor) -> Self {
        let daemon = Daemon::begin();
        let host = Self { node: Node::with(vec![Arc::new(engine)]).await, daemon };
        host.answers().await;
        host
    }

    /// Starts a new node process, and waits until it reaches libvirt.
    async fn comes(&mut self) {
        self.node.comes(vec![Arc::new(LibvirtExecutor::new(None, Some(DomainType::Qemu)))]).await;
        self.answers().await;
    }

    async fn goes(&mut self) {
        self.node.goes().await;
    }

    fn usable(&self) -> bool {
        self.all().executor_facts()[1].unavailable.is_none()
    }

    async fn answers(&self) {
        until("libvirt answers", async || self.usable().then_some(())).await;
    }

    /// Returns the paths of a slot's disk overlays.
    fn overlays(&self, name: &str) -> Vec<PathBuf> {
        let folder = self.rig.layout.instance_dir(&slot(name));
        let entries = fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path());
        entries.filter(|path| path.extension().is_some_and(|ending| ending == "qcow2")).collect()
    }
}

fn virsh(arguments: &[&str]) -> String {
    let out = Command::new("virsh").args(VIRSH).args(arguments).output().unwrap();
    String::from_utf8_lossy(&out.stdout).trim().to_owned()
}

/// Returns the id and UUID of each running domain. They change with every start.
pub fn known() -> Vec<String> {
    virsh(&["list", "--id", "--uuid"]).lines().map(|line| line.trim().to_owned()).collect()
}

/// Returns the name of every domain, running or not.
fn domains() -> Vec<String> {
    virsh(&["list", "--all", "--name"]).lines().filter(|line| !line.is_empty()).map(str::to_owned).collect()
}

/// Returns the path of the tiny guest's disk image, creating it once for each host.
fn image() -> String {
    let path = Path::new(FILES).join("disk.img");
    if !path.exists() {
        fs::File::create(&path).unwrap().set_len(1 << 20).unwrap();
    }
    path.display().to_string()
}

/// Returns the `spec` of the tiny guest, with `words` on its kernel command line.
pub fn tiny(words: &str) -> Value {
    let kernel = |file: &str| parts().join(file).display().to_string();
    let arguments = format!("console=ttyS0 quiet panic=1 {words}");
    json!({
        "vm_image": image(), "vm_memory": 96, "vm_network": "none",
        "boot": {"kernel": kernel("vmlinuz"), "initrd": kernel("initrd.gz"), "arguments": arguments},
    })
}

/// Describes a libvirt service: the tiny guest, with the keys of `more` overriding its `spec`.
fn machine(name: &str, token: &str, words: &str, more: Value) -> StartInstance {
    let mut spec = tiny(words);
    spec.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    let whole = json!({"name": name, "executor": "libvirt", "stop": {"grace": "1s"}, "spec": spec});
    let spec = parse_service(&whole.to_string(), &SpecDefaults::default()).unwrap();
    StartInstance { spec: Arc::new(spec), ..script(name, token, "true") }
}

fn guest(name: &str, token: &str, words: &str) -> StartInstance {
    machine(name, token, words, json!({}))
}

/// Checks that a process is in its slot's control group, in every hierarchy that the guard uses.
fn assert_in_its_group(pid: u32, slot: &str) {
    let groups = fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap();
    println!("{groups}");
    let used = ["", "memory", "cpu", "cpu,cpuacct", "pids", "freezer", "blkio", "name=systemd"];
    for line in groups.lines().filter(|line| used.contains(&line.split(':').nth(1).unwrap())) {
        assert!(
            line.contains("/quorate.slice/quorate-") && line.contains(&format!("-{slot}.slice")),
            "{groups}"
        );
    }
}

#[tokio::test]
async fn a_machine_is_as_described_stops_by_its_power_button_and_leaves_nothing() {
    if !inside("a_machine_is_as_described_stops_by_its_power_button_and_leaves_nothing") {
        return;
    }
    // No domain type is given, so the executor detects it as it does on a real node.
    let node = Host::with(LibvirtExecutor::new(None, None)).await;
    let fact = &node.all().executor_facts()[1];
    println!("libvirt {}: {}", fact.version, fact.capabilities.join(" "));
    assert!(fact.capabilities.iter().any(|one| one.starts_with("domain:")));
    let network = Path::new(&std::env::var_os(INSIDE).unwrap()).join("net.xml");
    fs::write(&network, "<network><name>lab</name><bridge name='lab0'/></network>").unwrap();
    let lab = quorate_model::spec::MachineNetwork::Network("lab".to_owned());
    assert!(node.all().lacks_machine_network(&lab).await);
    virsh(&["net-create", network.to_str().unwrap()]);
    assert!(!node.all().lacks_machine_network(&lab).await);
    let more = json!({"vm_memory": 112, "vm_cpus": 2, "vm_network": "network:lab", "vm_graphics": "vnc"});
    let start = machine("web", "1.5", "", more);
    node.all().start_instance(start.clone()).await.unwrap();
    let pid = node.running("web").await;
    node.all().start_instance(start).await.unwrap();
    assert_eq!(node.running("web").await, pid, "a repeated start changes nothing");
    let names = domains();
    assert_eq!(names.len(), 1, "{names:?}");
    assert!(names[0].starts_with("quorate-") && names[0].ends_with("-web.0-1.5-0"), "{names:?}");
    node.armed("web").await;

    let text = virsh(&["dumpxml", &names[0]]);
    let overlay = node.overlays("web").pop().unwrap();
    for part in [
        "<memory unit='KiB'>114688</memory>".to_owned(),
        "<vcpu placement='static'>2</vcpu>".to_owned(),
        format!("<source file='{}'", overlay.display()),
        format!("<source file='{}'", image()),
        "<source network='lab'".to_owned(),
        "<graphics type='vnc' port='59".to_owned(),
        "listen='127.0.0.1'".to_owned(),
        "<on_crash>destroy</on_crash>".to_owned(),
        r#"slot="web/0" token="1.5" restart="0""#.to_owned(),
        "<partition>/quorate.slice/".to_owned(),
    ] {
        assert!(text.contains(&part), "{part} is not in {text}");
    }
    assert!(virsh(&["dominfo", &names[0]]).contains("Persistent:     no"));
    assert_in_its_group(pid, "web.0");
    node.says("web", "GUEST-UP").await;
    node.says("web", "beat 3").await;
    until("its use is seen", async || node.instance("web").filter(|one| one.usage.memory.0 > 10)).await;
    let stale = node.all().start_instance(guest("web", "1.4", "")).await.unwrap_err().to_string();
    assert!(stale.contains("void"), "{stale}");

    node.all().stop_instance(stop("web", "1.6", 15_000)).await.unwrap();
    node.emptied("web").await;
    assert!(!alive(pid));
    assert!(node.output("web").await.contains("POWER-BUTTON"), "it ended by its own power button");
    until_so("no domain is left", || domains().is_empty()).await;
    let owner = names[0].split('-').nth(1).unwrap();
    until_so("no mark is left", || !Path::new("/run/quorate").join(owner).join("machines").exists()).await;
    assert!(overlay.exists());
    node.all().remove_slot_folders(slot("web")).await.unwrap();
    until_so("no overlay is left", || !overlay.exists()).await;
}

#[tokio::test]
async fn ends_are_told_apart_and_an_overlay_lasts_as_long_as_its_token() {
    if !inside("ends_are_told_apart_and_an_overlay_lasts_as_long_as_its_token") {
        return;
    }
    use std::os::unix::fs::MetadataExt;
    let node = Host::new().await;
    let first = guest("web", "1.5", "brief");
    node.all().start_instance(first.clone()).await.unwrap();
    let reason = node.exited("web").await;
    assert_eq!((reason.kind, reason.code), (ExitKind::Completed, Some(0)), "it powered itself off");
    until_so("its domain is gone", || domains().is_empty()).await;
    let overlay = node.overlays("web").pop().unwrap();
    let inode = fs::metadata(&overlay).unwrap().ino();

    let again = StartInstance { restart: 1, ..first };
    node.all().start_instance(again).await.unwrap();
    let pid = node.running("web").await;
    assert!(domains()[0].ends_with("-web.0-1.5-1"));
    assert_eq!(node.overlays("web"), std::slice::from_ref(&overlay));
    assert_eq!(fs::metadata(&overlay).unwrap().ino(), inode, "a restart in place keeps it");
    signal_process(pid, Signal::KILL);
    let reason = node.exited("web").await;
    assert!(matches!(reason.kind, ExitKind::Lost | ExitKind::Signaled), "{reason:?}");

    node.all().start_instance(guest("web", "1.7", "deaf")).await.unwrap();
    let pid = node.running("web").await;
    let overlays = node.overlays("web");
    assert!(overlays.len() == 1 && overlays[0] != overlay, "another token has another: {overlays:?}");
    node.says("web", "beat 1").await;
    let at = boot_now();
    node.all().stop_instance(stop("web", "1.8", 1_000)).await.unwrap();
    until_so("it is killed", || !alive(pid)).await;
    let took = boot_now().duration_since(at).0;
    assert!((1_000..2_000).contains(&took), "killed {took} ms after the stop, its grace being 1000");
    node.emptied("web").await;
    until_so("its domain is gone", || domains().is_empty()).await;
    node.all().start_instance(guest("web", "1.9", "deaf")).await.unwrap();
    node.running("web").await;
    assert_eq!(node.instance("web").unwrap().last_exit.unwrap().kind, ExitKind::Killed);
}

#[tokio::test]
async fn a_node_or_daemon_that_comes_back_finds_its_machines() {
    if !inside("a_node_or_daemon_that_comes_back_finds_its_machines") {
        return;
    }
    let mut node = Host::new().await;
    node.all().start_instance(guest("web", "1.5", "")).await.unwrap();
    let pid = node.running("web").await;
    let name = domains().pop().unwrap();
    let number = virsh(&["domid", &name]);
    node.says("web", "beat 1\r").await;
    node.goes().await;
    node.comes().await;
    assert_eq!((node.running("web").await, virsh(&["domid", &name])), (pid, number));
    node.armed("web").await;

    // A domain that the guard does not know is removed.
    let owner = name.split('-').nth(1).unwrap().to_owned();
    let stray = format!("quorate-{owner}-other.0-1.1-0");
    let text = format!(
        "<domain type='qemu'><name>{stray}</name><memory>65536</memory><os><type>hvm</type></os></domain>"
    );
    let file = Path::new(&std::env::var_os(INSIDE).unwrap()).join("stray.xml");
    fs::write(&file, text).unwrap();
    virsh(&["create", file.to_str().unwrap()]);
    assert!(domains().contains(&stray));
    until_so("the stray is gone", || !domains().contains(&stray)).await;

    // A machine that somebody pauses still counts as running, and the node reports the problem.
    virsh(&["suspend", &name]);
    let paused = until("it is said to be paused", async || {
        node.instance("web").filter(|report| report.health == Health::Unhealthy)
    })
    .await;
    assert!(
        paused.phase == InstancePhase::Running && paused.last_probe().contains("virsh resume"),
        "{paused:?}"
    );
    virsh(&["resume", &name]);
    until("it goes on", async || node.instance("web").filter(|one| one.health != Health::Unhealthy)).await;

    node.daemon.dies();
    node.daemon.comes_back();
    until_so("the daemon is back", || domains() == [name.clone()]).await;
    until("it is seen again", async || {
        (node.usable() && node.instance("web")?.last_probe().is_empty()).then_some(())
    })
    .await;
    assert_eq!(node.running("web").await, pid);
    let more = node.output("web").await.len();
    until("it goes on counting", async || (node.output("web").await.len() > more).then_some(())).await;

    // The machine exits while the daemon is down. The new daemon does not know it, and the next start must leave only
    // one domain.
    node.daemon.dies();
    signal_process(pid, Signal::KILL);
    node.exited("web").await;
    node.daemon.comes_back();
    node.answers().await;
    until_so("no domain is left", || domains().is_empty()).await;
    node.all().start_instance(guest("web", "1.6", "")).await.unwrap();
    node.running("web").await;
    assert_eq!(domains().len(), 1);
}

/// A libvirt executor that never releases its machines, so they stay paused.
struct Withheld(LibvirtExecutor);

impl Executor for Withheld {
    fn kind(&self) -> ExecutorKind {
        self.0.kind()
    }
    fn survey_engine(&self) -> BoxFuture<'_, Result<EngineFact, Unavailable>> {
        self.0.survey_engine()
    }
    fn prepare_start<'a>(
        &'a self,
        start: &'a StartInstance,
        tell: PrepareProgress<'a>,
    ) -> BoxFuture<'a, Result<(), String>> {
        self.0.prepare_start(start, tell)
    }
    fn launch_run<'a>(
        &'a self,
        start: &'a StartInstance,
        place: &'a RunEnvironment,
    ) -> BoxFuture<'a, Result<Option<u32>, String>> {
        self.0.launch_run(start, place)
    }
    fn release_run<'a>(&'a self, _: &'a str, _: &'a RunId) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(std::future::ready(Err("withheld by the test".to_owned())))
    }
    fn list_runs<'a>(&'a self, owner: &'a str) -> BoxFuture<'a, Result<Vec<EngineRun>, String>> {
        self.0.list_runs(owner)
    }
    fn ask_to_stop<'a>(&'a self, owner: &'a str, run: &'a RunId) -> BoxFuture<'a, Result<(), String>> {
        self.0.ask_to_stop(owner, run)
    }
    fn remove_run<'a>(&'a self, owner: &'a str, run: &'a RunId) -> BoxFuture<'a, Result<(), String>> {
        self.0.remove_run(owner, run)
    }
    fn exec_command<'a>(
        &'a self,
        owner: &'a str,
        run: &'a RunId,
        command: &'a [String],
    ) -> BoxFuture<'a, Result<String, String>> {
        self.0.exec_command(owner, run, command)
    }
    fn stream_run_logs(
        &self,
        owner: &str,
        run: &RunId,
        after: Option<String>,
    ) -> Option<BoxStream<'static, Result<EngineLogPiece, String>>> {
        self.0.stream_run_logs(owner, run, after)
    }
    fn subscribe_changes(&self) -> watch::Receiver<u64> {
        self.0.subscribe_changes()
    }
}

#[tokio::test]
async fn a_machine_stands_still_until_it_is_released_by_the_next_node_process_too() {
    if !inside("a_machine_stands_still_until_it_is_released_by_the_next_node_process_too") {
        return;
    }
    let mut node = Host::with(Withheld(LibvirtExecutor::new(None, Some(DomainType::Qemu)))).await;
    node.all().start_instance(guest("web", "1.5", "")).await.unwrap();
    let pid = node.running("web").await;
    node.armed("web").await;
    let name = domains().pop().unwrap();
    assert_eq!(virsh(&["domstate", &name]), "paused");
    assert_in_its_group(pid, "web.0");
    assert_eq!(node.output("web").await, "", "the guard has it and nothing in it ran");
    node.goes().await;
    assert_eq!(virsh(&["domstate", &name]), "paused");
    node.comes().await;
    node.says("web", "GUEST-UP").await;
    assert_eq!(node.running("web").await, pid);
}

#[tokio::test]
async fn deadlines_hold_without_the_daemon_and_a_late_start_does_not_run() {
    if inside("deadlines_hold_without_the_daemon_and_a_late_start_does_not_run") {
        deadlines_hold().await;
    }
}

#[tokio::test]
async fn what_libvirt_leaves_outside_is_taken_in_before_it_runs() {
    if inside_where(
        "what_libvirt_leaves_outside_is_taken_in_before_it_runs",
        &[("QUORATE_TEST_NO_GROUPS", "1")],
    ) {
        deadlines_hold().await;
    }
}

async fn deadlines_hold() {
    let node = Host::new().await;
    node.all().start_instance(guest("deaf", "1.5", "deaf")).await.unwrap();
    let pid = node.running("deaf").await;
    node.says("deaf", "beat 1").await;
    node.armed("deaf").await;
    assert_in_its_group(pid, "deaf.0");
    let late = guest("late", "1.5", "");
    let asked = node.all().start_instance(late);
    let deadline = async {
        // Freeze the daemon in the middle of the start, when the emulator exists but is still paused.
        let emulator = until("the late one's emulator is there", async || {
            let entries = fs::read_dir("/run/libvirt/qemu").ok()?.flatten().map(|entry| entry.path());
            entries.filter(|path| path.to_string_lossy().ends_with("-late.0-1.5-0.pid")).last()
        })
        .await;
        node.daemon.signal(Signal::STOP);
        println!("stopped with {}", emulator.display());
        let expiry = boot_now() + Millis(300);
        node.guard().renew_lease(expiry, Some(MARGIN)).await.unwrap();
        until_so("it is killed at its deadline", || !alive(pid)).await;
        boot_now().duration_since(expiry).0
    };
    let (refused, after) = tokio::join!(asked, deadline);
    assert!((5_000..5_200).contains(&after), "killed {after} ms after the expiry, its grace being 5000");
    let error = refused.unwrap_err().to_string();
    assert!(error.contains("called off"), "{error}");
    node.daemon.signal(Signal::CONT);
    assert_eq!(node.exited("deaf").await.kind, ExitKind::LeaseExpired);
    until_so("no domain is left", || domains().is_empty()).await;
    assert_eq!(node.output("late").await, "", "nothing in it ever ran");
    node.emptied("late").await;
    let error = node.all().start_instance(guest("later", "1.5", "")).await.unwrap_err().to_string();
    assert!(error.contains("lease"), "{error}");
    assert!(domains().is_empty());
}

#[tokio::test]
async fn an_emulator_with_an_account_of_its_own_gets_to_its_disk_and_nobody_else_does() {
    let test = "an_emulator_with_an_account_of_its_own_gets_to_its_disk_and_nobody_else_does";
    if !inside_where(test, &[("QUORATE_TEST_EMULATORS", "libvirt-qemu")]) {
        return;
    }
    let node = Host::new().await;
    node.all().start_instance(guest("web", "1.5", "")).await.unwrap();
    let emulator = fs::metadata(format!("/proc/{}", node.running("web").await)).unwrap().uid();
    node.says("web", "GUEST-UP").await;
    let of = |path: &Path| fs::metadata(path).map(|about| (about.uid(), about.mode() & 0o777)).unwrap();
    assert_ne!(emulator, 0);
    assert_eq!(of(&node.overlays("web")[0]), (emulator, 0o600));
    assert_eq!(of(&node.rig.layout.instance_dir(&slot("web"))), (0, 0o711));
    assert_eq!(of(&node.rig.layout.logs_dir(&slot("web")).join("current")).1, 0o600);
}

#[tokio::test]
async fn bad_input_is_refused_before_anything_is_started() {
    if !inside("bad_input_is_refused_before_anything_is_started") {
        return;
    }
    let node = Host::new().await;
    let boot = |kernel: &str, initrd: &str| json!({"boot": {"kernel": kernel, "initrd": initrd}});
    for (name, spec, field) in [
        ("image", json!({"vm_image": "/no/such.qcow2"}), "spec.vm_image"),
        ("folder", json!({"vm_image": "/etc"}), "spec.vm_image"),
        ("text", json!({"vm_image": "/etc/passwd"}), "spec.vm_image"),
        ("kernel", boot("/no/such/kernel", "/etc/passwd"), "spec.boot.kernel"),
        ("initrd", boot("/etc/passwd", "/no/such"), "spec.boot.initrd"),
        ("network", json!({"vm_network": "network:none-such"}), "spec.vm_network"),
        ("bridge", json!({"vm_network": "bridge:none0"}), "spec.vm_network"),
    ] {
        let error = node.all().start_instance(machine(name, "1.5", "", spec)).await.unwrap_err().to_string();
        assert!(error.contains(field), "{error}");
        let failed = node.failed(name).await;
        assert!(failed.contains(field), "{failed}");
    }
    assert!(domains().is_empty());
}
