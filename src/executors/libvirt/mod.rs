//! Runs virtual machines in libvirt.
//!
//! Two rules keep a machine from running without the guard's deadline. Domains are transient and never defined, so
//! libvirt cannot start one by itself, at boot or otherwise. And each domain starts paused, is moved into the guard's
//! control group, and is resumed only afterwards, so a domain that a hung daemon starts too late never runs.

mod acceleration;
mod cloud_init;
mod connection;
mod console;
mod domain_marks;
mod domain_xml;
mod domains;
mod holes;
mod identity;
mod image;
mod kept_disk;
mod launch;
mod library;
mod live_migration;
mod migration_job;
mod migration_xml;
mod places;
mod resource_partition;

use std::path::Path;
use std::sync::Arc;

use futures::future::BoxFuture;
use futures::{FutureExt, TryFutureExt};
use quorate_host::ports::{
    CgroupPlacement, DEFAULT_SHELL, EngineFact, EngineRun, EngineRunStage, ExecCommand, Executor,
    LiveMigrator, PrepareProgress, RunEnvironment, RunId, RunningExec,
};
use quorate_model::effect::StartInstance;
use quorate_model::observation::Unavailable;
use quorate_model::spec::{ExecutorKind, MachineGraphics, MachineNetwork, MachineWorkload, Workload};
use tokio::sync::{OnceCell, watch};

use self::domains::MachineEmulator;
use crate::libvirt::connection::LibvirtConnection;
use crate::libvirt::domain_marks::DomainMarks;

/// The libvirt of the whole host.
const SYSTEM_URI: &str = "qemu:///system";

/// Whether a machine runs on hardware or is emulated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DomainType {
    /// Runs on the host's CPUs, with KVM.
    Kvm,
    /// Emulated.
    Qemu,
}

impl DomainType {
    /// The type's name in libvirt.
    fn as_str(self) -> &'static str {
        match self {
            DomainType::Kvm => "kvm",
            DomainType::Qemu => "qemu",
        }
    }
}

pub struct LibvirtExecutor {
    shared: Arc<LibvirtShared>,
}

struct LibvirtShared {
    uri: String,
    /// For short calls.
    query_connection: LibvirtConnection,
    /// For starts, which take long.
    start_connection: LibvirtConnection,
    emulator: OnceCell<MachineEmulator>,
    /// Set once KVM and emulation have been benchmarked.
    chosen_type: OnceCell<watch::Receiver<Option<DomainType>>>,
    changes: watch::Sender<u64>,
}

impl LibvirtExecutor {
    /// Creates an executor for the libvirt at `uri`, by default the host's own. Machines use `domain_type`, by default
    /// the faster of the two types.
    pub fn new(uri: Option<String>, domain_type: Option<DomainType>) -> Self {
        let uri = uri.unwrap_or_else(|| SYSTEM_URI.to_owned());
        let known = domain_type.map(|one| watch::Sender::new(Some(one)).subscribe());
        let shared = LibvirtShared {
            query_connection: LibvirtConnection::new(&uri),
            start_connection: LibvirtConnection::new(&uri),
            uri,
            emulator: OnceCell::new(),
            chosen_type: OnceCell::new_with(known),
            changes: watch::Sender::new(0),
        };
        Self { shared: Arc::new(shared) }
    }
}

impl LibvirtShared {
    async fn load_emulator(&self) -> Result<&MachineEmulator, String> {
        self.emulator
            .get_or_try_init(|| {
                self.query_connection.run_on_thread(|connection, _| domains::find_emulator(connection))
            })
            .await
    }

    /// Returns the domain type. The benchmark runs in its own task, because the caller may time out before it ends.
    async fn domain_type(&self) -> Result<DomainType, String> {
        let emulator = self.load_emulator().await?;
        let begin = async || {
            let (sender, chosen) = watch::channel(None);
            let path = emulator.path.clone();
            let offered = emulator.kvm;
            tokio::spawn(async move {
                sender.send_replace(Some(acceleration::choose_domain_type(&path, offered).await));
                sender.closed().await;
            });
            chosen
        };
        let mut chosen = self.chosen_type.get_or_init(begin).await.clone();
        let found = chosen.wait_for(Option::is_some).await.map(|found| *found);
        found.ok().flatten().ok_or_else(|| "it was not found out how machines run here".to_owned())
    }

    async fn survey_engine(&self) -> Result<EngineFact, Unavailable> {
        let unavailable = |why: String, remedy: &str| Unavailable { why, remedy: remedy.to_owned() };
        let unreachable_error = |error: String| {
            let why = format!("libvirt does not answer at {}: {error}", self.uri);
            unavailable(why, "install and start libvirt with its qemu driver on this host")
        };
        if !rustix::process::getuid().is_root() {
            let why = "only root may put machines into control groups".to_owned();
            return Err(unavailable(why, "run the node as root"));
        }
        if !image::has_qemu_img() {
            return Err(unavailable("qemu-img is not on this host".to_owned(), "install qemu-utils"));
        }
        // The library and those that it needs take memory, which a host that only has them installed should not pay.
        if self.uri == SYSTEM_URI
            && !live_migration::LIBVIRT_SOCKETS.iter().any(|path| Path::new(path).exists())
        {
            return Err(unreachable_error("it has no socket in /run/libvirt".to_owned()));
        }
        library::load_library()?;
        let version = self
            .query_connection
            .run_on_thread(|connection, _| domains::read_version(connection))
            .await
            .map_err(unreachable_error)?;
        let domain_type = self.domain_type().await.map_err(unreachable_error)?;
        let host = self
            .query_connection
            .run_on_thread(|connection, _| domains::host_uuid(connection))
            .await
            .map_err(unreachable_error)?;
        let capabilities =
            vec!["adopt".to_owned(), "logs".to_owned(), format!("domain:{}", domain_type.as_str())];
        Ok(EngineFact {
            version,
            capabilities,
            live_migration_host: Some(host),
            placement: CgroupPlacement { uses_slice: true, no_cgroup_reason: None },
        })
    }

    /// Checks whether this machine could run here. Its image is checked when a disk is made from it.
    async fn check_machine(&self, machine: &MachineWorkload) -> Result<(), String> {
        if let Some(boot) = &machine.boot {
            check_readable("spec.boot.kernel", &boot.kernel)?;
            boot.initrd.as_ref().map_or(Ok(()), |initrd| check_readable("spec.boot.initrd", initrd))?;
        }
        self.check_network(&machine.network).await?;
        let platform = &self.load_emulator().await?.platform;
        if platform.needs_uefi(machine) && !platform.has_uefi {
            return Err(format!(
                "spec.vm_image: a machine starts from its disk by a UEFI firmware, and this node has none for {}; install it (Debian: qemu-efi-aarch64), or name a kernel in spec.boot",
                platform.arch
            ));
        }
        let screen = match machine.graphics {
            MachineGraphics::None => return Ok(()),
            MachineGraphics::Vnc => "vnc",
            MachineGraphics::Spice => "spice",
        };
        let emulator = self.load_emulator().await?;
        if emulator.graphics.iter().any(|one| one == screen) {
            return Ok(());
        }
        let has = emulator.graphics.join(" or ");
        let path = &emulator.path;
        Err(format!("spec.vm_graphics: {path} has no {screen}; write {has}, or install what it lacks"))
    }

    async fn check_network(&self, network: &MachineNetwork) -> Result<(), String> {
        match network {
            MachineNetwork::None | MachineNetwork::User => Ok(()),
            MachineNetwork::Bridge(name) => {
                if is_bridge(name) {
                    return Ok(());
                }
                Err(format!("spec.vm_network: {name} is no bridge of this node; make it here"))
            }
            MachineNetwork::Network(name) => {
                let name = name.clone();
                self.query_connection
                    .run_on_thread(move |connection, _| domains::check_network(connection, &name))
                    .await
            }
        }
    }

    async fn list_runs(&self, owner: &str) -> Result<Vec<EngineRun>, String> {
        let owner_name = owner.to_owned();
        let marks = DomainMarks::for_owner(owner).list_marks();
        let names = marks.iter().map(|(run, domain)| (domain.clone(), run.clone())).collect();
        let mut runs = self
            .query_connection
            .run_on_thread(move |connection, _| domains::list_runs(connection, &owner_name, &names))
            .await?;
        for (run, domain) in marks {
            if !runs.iter().any(|found| found.run == run) {
                let stage =
                    domain_marks::read_exit(&domain).map_or(EngineRunStage::Created, EngineRunStage::Exited);
                runs.push(EngineRun { run, stage, health: None, usage: None, unenforced: Vec::new() });
            }
        }
        Ok(runs)
    }

    async fn remove_run(&self, owner: &str, run: &RunId) -> Result<(), String> {
        let marks = DomainMarks::for_owner(owner);
        let name = marks.domain_name(run);
        self.query_connection
            .run_on_thread(move |connection, _| domains::destroy_domain(connection, &name))
            .await?;
        domain_marks::remove_firmware_state(&marks.domain_name(run));
        marks.remove(run);
        Ok(())
    }
}

fn machine_workload(start: &StartInstance) -> Result<&MachineWorkload, String> {
    match &start.spec.workload {
        Workload::Machine(machine) => Ok(machine),
        other => {
            Err(format!("{} is no virtual machine but of the executor {}", start.id, other.executor_kind()))
        }
    }
}

fn is_bridge(name: &str) -> bool {
    Path::new("/sys/class/net").join(name).join("bridge").is_dir()
}

fn describe_error(error: anyhow::Error) -> String {
    format!("{error:#}")
}

fn check_readable(field: &str, path: &str) -> Result<(), String> {
    match std::fs::File::open(path).and_then(|file| file.metadata()) {
        Ok(found) if found.is_file() => Ok(()),
        Ok(_) => Err(format!("{field}: {path} is no file of this node; correct the path")),
        Err(error) => Err(format!("{field}: {path} cannot be read on this node: {error}")),
    }
}

impl Executor for LibvirtExecutor {
    fn kind(&self) -> ExecutorKind {
        ExecutorKind::Libvirt
    }

    fn survey_engine(&self) -> BoxFuture<'_, Result<EngineFact, Unavailable>> {
        self.shared.survey_engine().boxed()
    }

    fn prepare_start<'a>(
        &'a self,
        start: &'a StartInstance,
        _report_progress: PrepareProgress<'a>,
    ) -> BoxFuture<'a, Result<(), String>> {
        async move { self.shared.check_machine(machine_workload(start)?).await }.boxed()
    }

    fn prepare_storage<'a>(
        &'a self,
        start: &'a StartInstance,
        environment: &'a RunEnvironment,
        report_progress: PrepareProgress<'a>,
    ) -> BoxFuture<'a, Result<(), String>> {
        self.shared.prepare_kept_disk(start, environment, report_progress).map_err(describe_error).boxed()
    }

    fn launch_run<'a>(
        &'a self,
        start: &'a StartInstance,
        environment: &'a RunEnvironment,
    ) -> BoxFuture<'a, Result<Option<u32>, String>> {
        self.shared.launch_run(start, environment).map_ok(Some).map_err(describe_error).boxed()
    }

    fn release_run<'a>(&'a self, owner: &'a str, run: &'a RunId) -> BoxFuture<'a, Result<(), String>> {
        let name = DomainMarks::for_owner(owner).domain_name(run);
        self.shared
            .query_connection
            .run_on_thread(move |connection, wanted| domains::release_domain(connection, &name, wanted))
            .boxed()
    }

    fn list_runs<'a>(&'a self, owner: &'a str) -> BoxFuture<'a, Result<Vec<EngineRun>, String>> {
        self.shared.list_runs(owner).boxed()
    }

    fn ask_to_stop<'a>(&'a self, owner: &'a str, run: &'a RunId) -> BoxFuture<'a, Result<(), String>> {
        let name = DomainMarks::for_owner(owner).domain_name(run);
        self.shared
            .query_connection
            .run_on_thread(move |connection, _| domains::press_power_button(connection, &name))
            .boxed()
    }

    fn remove_run<'a>(&'a self, owner: &'a str, run: &'a RunId) -> BoxFuture<'a, Result<(), String>> {
        self.shared.remove_run(owner, run).boxed()
    }

    fn exec_command<'a>(
        &'a self,
        _owner: &'a str,
        run: &'a RunId,
        _command: &'a [String],
    ) -> BoxFuture<'a, Result<String, String>> {
        async move { Err(format!("{run}: nothing is run inside of a virtual machine")) }.boxed()
    }

    fn start_exec<'a>(
        &'a self,
        owner: &'a str,
        run: &'a RunId,
        command: ExecCommand,
    ) -> BoxFuture<'a, Result<RunningExec, String>> {
        async move {
            if command.words != DEFAULT_SHELL {
                let slot = &run.instance.slot;
                return Err(format!(
                    "no command runs in a virtual machine; `quorate exec {slot}` opens its console"
                ));
            }
            let name = DomainMarks::for_owner(owner).domain_name(run);
            let uuid = self.shared.query_connection.run_on_thread(move |connection, _| {
                domains::require_domain(connection, &name)?.uuid_string().map_err(domains::error_message)
            });
            console::open_console(&uuid.await?, command.terminal.is_some()).await
        }
        .boxed()
    }

    fn subscribe_changes(&self) -> watch::Receiver<u64> {
        self.shared.changes.subscribe()
    }

    fn lacks_machine_network<'a>(&'a self, network: &'a MachineNetwork) -> BoxFuture<'a, bool> {
        async move {
            match network.clone() {
                MachineNetwork::None | MachineNetwork::User => false,
                MachineNetwork::Bridge(name) => !is_bridge(&name),
                MachineNetwork::Network(name) => {
                    let answer = self
                        .shared
                        .query_connection
                        .run_on_thread(move |connection, _| domains::is_network_active(connection, &name));
                    answer.await == Ok(false)
                }
            }
        }
        .boxed()
    }

    fn live_migrator(&self) -> Option<&dyn LiveMigrator> {
        Some(self)
    }
}
