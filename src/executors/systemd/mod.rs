//! Runs instances as systemd units: either transient units, each created for one run in a slice whose control group the
//! guard holds, or existing units that are started by name. No unit is ever enabled or restarted by systemd.

mod bus;
mod environment;
mod host_units;
mod journal;
mod names;
mod transient;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};

use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt};
use quorate_host::instance_logs::open_collected_output;
use quorate_host::lock::lock;
use quorate_host::ports::{
    CgroupPlacement, EngineFact, EngineLogPiece, EngineRun, EngineRunExit, EngineRunStage, Executor,
    PrepareProgress, RunEnvironment, RunId,
};
use quorate_host::system::Account;
use quorate_model::effect::StartInstance;
use quorate_model::observation::{Unavailable, UnitFinding};
use quorate_model::spec::{ExecutorKind, UnitSource, UnitWorkload, Workload};
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;
use zbus::wire::OwnedObjectPath;

use self::bus::SystemdBus;
use crate::systemd::host_units::UnitMarks;

/// The `ExecMainCode` of a process that exited.
const CLD_EXITED: i32 = 1;
/// The `ExecMainCode` values of a process that was killed by a signal, without and with a core dump.
const CLD_KILLED: [i32; 2] = [2, 3];
/// Why an existing unit's deadline is never armed.
const NO_CGROUP_REASON: &str = "an existing unit runs in a control group of the host's own";

pub struct SystemdExecutor {
    shared: Arc<SystemdShared>,
    _event_watcher: AbortOnDropHandle<()>,
}

struct SystemdShared {
    address: String,
    bus: tokio::sync::Mutex<Option<SystemdBus>>,
    /// For each run, whether it is over.
    run_ends: Mutex<BTreeMap<RunId, watch::Sender<bool>>>,
    changes: watch::Sender<u64>,
}

impl SystemdExecutor {
    /// Creates an executor for the bus at `address`, by default the system bus. Must be called on a runtime.
    pub fn new(address: Option<String>) -> Self {
        let address = address
            .or_else(|| std::env::var("DBUS_SYSTEM_BUS_ADDRESS").ok())
            .unwrap_or_else(|| bus::SYSTEM_BUS_ADDRESS.to_owned());
        let shared = Arc::new(SystemdShared {
            address,
            bus: tokio::sync::Mutex::default(),
            run_ends: Mutex::default(),
            changes: watch::Sender::new(0),
        });
        let listening = AbortOnDropHandle::new(tokio::spawn(shared.clone().watch_events()));
        Self { shared, _event_watcher: listening }
    }
}

impl SystemdShared {
    fn lock_run_ends(&self) -> MutexGuard<'_, BTreeMap<RunId, watch::Sender<bool>>> {
        lock(&self.run_ends)
    }

    async fn connect_bus(&self) -> Result<SystemdBus, String> {
        let mut cached = self.bus.lock().await;
        if let Some(bus) = cached.as_ref() {
            return Ok(bus.clone());
        }
        let bus = SystemdBus::connect(&self.address).await.map_err(|error| error.to_string())?;
        *cached = Some(bus.clone());
        Ok(bus)
    }

    /// Drops a broken connection; the next call makes a new one.
    async fn drop_broken_bus(&self, error: &zbus::Error) -> String {
        if matches!(error, zbus::Error::InputOutput(_) | zbus::Error::Failure(_)) {
            *self.bus.lock().await = None;
        }
        error.to_string()
    }

    /// Notifies subscribers whenever a job finishes or a unit is removed.
    async fn watch_events(self: Arc<Self>) {
        loop {
            if let Ok(bus) = self.connect_bus().await
                && let Ok(jobs) = bus.manager().receive_job_removed().await
                && let Ok(units) = bus.manager().receive_unit_removed().await
            {
                let mut any = futures::stream::select(jobs.map(drop), units.map(drop));
                while any.next().await.is_some() {
                    self.changes.send_modify(|count| *count += 1);
                }
                *self.bus.lock().await = None;
            }
            tokio::time::sleep(std::time::Duration::from_secs(1)).await;
        }
    }

    async fn survey_engine(&self) -> Result<EngineFact, Unavailable> {
        let unavailable = |why: String, remedy: &str| Unavailable { why, remedy: remedy.to_owned() };
        let remedy = "run the node on a host whose init is systemd, with its bus (package dbus)";
        if let Some(socket) = self.address.strip_prefix("unix:path=").filter(|path| !Path::new(path).exists())
        {
            return Err(unavailable(format!("there is no bus at {socket}"), remedy));
        }
        let unreachable_error =
            |error: String| unavailable(format!("{} does not answer: {error}", self.address), remedy);
        if !rustix::process::getuid().is_root() {
            let why = "only root may make units of the system".to_owned();
            return Err(unavailable(why, "run the node as root"));
        }
        let bus = self.connect_bus().await.map_err(unreachable_error)?;
        let version = match bus.manager().version().await {
            Ok(version) => version,
            Err(error) => return Err(unreachable_error(self.drop_broken_bus(&error).await)),
        };
        let capabilities =
            ["adopt", "logs", "limit:cpu", "limit:memory", "limit:pids", "limit:io", "existing_units"];
        Ok(EngineFact {
            version,
            capabilities: capabilities.map(str::to_owned).into(),
            live_migration_host: None,
            placement: CgroupPlacement { uses_slice: true, no_cgroup_reason: None },
        })
    }

    async fn inspect_host_unit(&self, name: &str) -> Option<UnitFinding> {
        let why = match self.connect_bus().await {
            Ok(bus) => match host_units::inspect_unit(&bus, name).await {
                Ok(finding) => return finding,
                Err(error) => self.drop_broken_bus(&error).await,
            },
            Err(why) => why,
        };
        // A host with another init runs no units. This is the test that sd_booted(3) makes.
        Path::new("/run/systemd/system").exists().then_some(UnitFinding::Unknown(why))
    }

    async fn prepare_start(&self, start: &StartInstance) -> Result<(), String> {
        let unit = unit_workload(start)?;
        match &unit.source {
            UnitSource::Existing(name) => host_units::check_unit(&self.connect_bus().await?, name).await,
            UnitSource::Transient { command, working_dir, user, .. } => {
                let program = command.first().map(String::as_str).unwrap_or_default();
                check_program(program)?;
                if let Some(folder) = working_dir.as_deref().filter(|folder| !Path::new(folder).is_dir()) {
                    return Err(format!(
                        "spec.working_dir: {folder} is no folder of this node; make it here"
                    ));
                }
                match user {
                    Some(name) => check_account(name),
                    None => Ok(()),
                }
            }
        }
    }

    async fn launch_run(&self, start: &StartInstance, place: &RunEnvironment) -> Result<Option<u32>, String> {
        let run = RunId::of_start(start);
        let unit = unit_workload(start)?;
        let bus = self.connect_bus().await?;
        let manager = bus.manager();
        let name = match &unit.source {
            UnitSource::Transient { .. } => {
                let name = names::unit_name(&place.owner, &run);
                let variables = environment::write_environment(&bus, &run, place).await?;
                if !transient::is_journal_running() {
                    open_collected_output(&place.log_folder)
                        .map_err(|error| format!("cannot open its output: {error}"))?;
                }
                let properties = transient::unit_properties(start, unit, place, &variables)?;
                // A failed unit left by an earlier attempt would block the name.
                let _ = manager.reset_failed_unit(&name).await;
                let none = Vec::new();
                let request = manager.start_transient_unit(&name, "fail", &properties, &none);
                self.check_started(&bus, bus.wait_for_job(request).await, &name, unit).await?;
                name
            }
            UnitSource::Existing(name) => {
                host_units::check_unit(&bus, name).await?;
                let marks = UnitMarks::for_owner(&place.owner);
                if let Some(other) = marks.find_other_run(&run, name) {
                    return Err(format!("spec.unit: {name} is not free of {other} yet"));
                }
                marks
                    .insert(&run, name)
                    .map_err(|error| format!("cannot note down whose {name} is: {error}"))?;
                let job = tokio::select! {
                    job = bus.wait_for_job(manager.start_unit(name, "fail")) => job,
                    pid = host_units::await_oneshot_process(&bus, name) => return Ok(Some(pid)),
                };
                self.check_started(&bus, job, name, unit).await?;
                name.clone()
            }
        };
        let is_transient = matches!(unit.source, UnitSource::Transient { .. });
        let mut stage = self.run_stage(&bus, &name, is_transient).await?;
        // A unit whose process has just ended also lacks a main process, until systemd has taken it down.
        for pause in [10, 40, 200, 750].map(std::time::Duration::from_millis) {
            if !matches!(stage, EngineRunStage::Created) {
                break;
            }
            tokio::time::sleep(pause).await;
            stage = self.run_stage(&bus, &name, is_transient).await?;
        }
        match stage {
            EngineRunStage::Running(pid) | EngineRunStage::AwaitingRelease(pid) => Ok(Some(pid)),
            EngineRunStage::Exited(_) => Ok(None),
            EngineRunStage::Created => Err(format!(
                "{name} runs without a main process that systemd knows; set Type= or PIDFile= so that it does"
            )),
        }
    }

    async fn check_started(
        &self,
        bus: &SystemdBus,
        job: zbus::Result<String>,
        name: &str,
        unit: &UnitWorkload,
    ) -> Result<(), String> {
        match job {
            Ok(result) if result == "done" => Ok(()),
            Ok(result) => {
                let path = bus.manager().load_unit(name).await.map_err(|error| error.to_string())?;
                let number = async |property: &str| {
                    bus.read_property::<i32>(&path, "Service", property).await.unwrap_or(0)
                };
                let code = number("ExecMainCode").await;
                let status = number("ExecMainStatus").await;
                match (code, status) {
                    (0, _) => Err(format!("{name}: its start ended as {result}; see its journal")),
                    (CLD_EXITED, status) if transient::START_FAILURE_STATUSES.contains(&status) => {
                        Err(transient::describe_start_failure(status, unit))
                    }
                    // The program ran, and exited before its start job finished.
                    _ => Ok(()),
                }
            }
            Err(error) => Err(self.drop_broken_bus(&error).await),
        }
    }

    /// Returns the stage of a unit. A transient unit remains loaded after it exits, so that its result can be read.
    async fn run_stage(
        &self,
        bus: &SystemdBus,
        name: &str,
        is_transient: bool,
    ) -> Result<EngineRunStage, String> {
        let failed = |error: zbus::Error| error.to_string();
        let path = bus.manager().load_unit(name).await.map_err(failed)?;
        let active: String = bus.read_property(&path, "Unit", "ActiveState").await.map_err(failed)?;
        let pid: u32 = bus.read_property(&path, "Service", "MainPID").await.map_err(failed)?;
        if pid > 0 {
            return Ok(EngineRunStage::Running(pid));
        }
        // A unit counts as exited only once it is fully down, not while it is stopping or is active without a main
        // process.
        let sub: String = bus.read_property(&path, "Unit", "SubState").await.map_err(failed)?;
        let remains_after_exit = active == "active" && sub == "exited";
        if remains_after_exit && !is_transient {
            // With `RemainAfterExit=yes`, systemd would call the dead unit active for ever.
            bus.manager().stop_unit(name, "replace").await.map_err(failed)?;
            return Ok(EngineRunStage::Created);
        }
        if !remains_after_exit && !matches!(active.as_str(), "inactive" | "failed") {
            return Ok(EngineRunStage::Created);
        }
        if !is_transient {
            // A unit is also down in the middle of a restart, but then it has a pending job that starts it again.
            let listed = bus.manager().list_units_by_patterns(&[], &[name]).await.map_err(failed)?;
            if listed.iter().any(|unit| unit.7 != 0 || !matches!(unit.3.as_str(), "inactive" | "failed")) {
                return Ok(EngineRunStage::Created);
            }
        }
        Ok(EngineRunStage::Exited(self.run_exit(bus, &path).await.map_err(failed)?))
    }

    async fn run_exit(&self, bus: &SystemdBus, path: &OwnedObjectPath) -> zbus::Result<EngineRunExit> {
        let result: String = bus.read_property(path, "Service", "Result").await?;
        let code: i32 = bus.read_property(path, "Service", "ExecMainCode").await?;
        let status: i32 = bus.read_property(path, "Service", "ExecMainStatus").await?;
        let signal = CLD_KILLED.contains(&code).then_some(status);
        let code = if signal.is_none() && code != 0 { Some(status) } else { None };
        // systemd forgets the exit code of an installed unit at once, unless the unit has failed.
        let has_succeeded =
            result == "success" && code.or(signal).is_none() && host_units::is_oneshot(bus, path).await?;
        let code = if has_succeeded { Some(0) } else { code };
        Ok(EngineRunExit { code, signal, oom: result == "oom-kill", moved: false })
    }

    async fn list_runs(&self, owner: &str) -> Result<Vec<EngineRun>, String> {
        let bus = self.connect_bus().await?;
        let listed = match bus.manager().list_units_by_patterns(&[], &[&names::unit_pattern(owner)]).await {
            Ok(listed) => listed,
            Err(error) => return Err(self.drop_broken_bus(&error).await),
        };
        let transient_units = listed
            .into_iter()
            .filter_map(|unit| Some((names::parse_unit_name(owner, &unit.0)?, unit.0, true)));
        let marked =
            UnitMarks::for_owner(owner).list_marks().into_iter().map(|(run, unit)| (run, unit, false));
        let mut runs = Vec::new();
        for (run, unit, is_transient) in transient_units.chain(marked) {
            let stage = self.run_stage(&bus, &unit, is_transient).await?;
            if matches!(stage, EngineRunStage::Exited(_)) {
                self.run_end_sender(&run).send_replace(true);
            }
            // The unit may have been enabled since this node started it.
            let other_starter = if is_transient {
                None
            } else {
                host_units::find_other_starter(&bus, &unit).await.ok().flatten()
            };
            let unenforced = other_starter.into_iter().collect();
            runs.push(EngineRun { run, stage, health: None, usage: None, unenforced });
        }
        Ok(runs)
    }

    fn run_end_sender(&self, run: &RunId) -> watch::Sender<bool> {
        self.lock_run_ends().entry(run.clone()).or_insert_with(|| watch::Sender::new(false)).clone()
    }

    /// Returns the name of a run's unit, and whether it is an existing host unit.
    fn find_unit(owner: &str, run: &RunId) -> (String, bool) {
        match UnitMarks::for_owner(owner).get(run) {
            Some(unit) => (unit, true),
            None => (names::unit_name(owner, run), false),
        }
    }

    async fn ask_to_stop(&self, owner: &str, run: &RunId) -> Result<(), String> {
        // The guard signals a transient unit. An existing unit has its own stop procedure.
        if let (unit, true) = Self::find_unit(owner, run) {
            self.stop_unit(&unit).await?;
        }
        Ok(())
    }

    async fn stop_unit(&self, unit: &str) -> Result<(), String> {
        let bus = self.connect_bus().await?;
        // During a shutdown, the unit's stop is ordered after that of this node, which waits for it here.
        let is_shutdown = bus.manager().system_state().await.is_ok_and(|state| state == "stopping");
        let mode = if is_shutdown { "ignore-dependencies" } else { "replace" };
        match bus.wait_for_job(bus.manager().stop_unit(unit, mode)).await {
            Ok(_) => Ok(()),
            Err(error) if is_unknown_unit(&error) => Ok(()),
            Err(error) => Err(self.drop_broken_bus(&error).await),
        }
    }

    async fn remove_run(&self, owner: &str, run: &RunId) -> Result<(), String> {
        let (unit, marked) = Self::find_unit(owner, run);
        let marks = UnitMarks::for_owner(owner);
        // The unit may already belong to the next run.
        if !marked || marks.find_other_run(run, &unit).is_none() {
            let bus = self.connect_bus().await?;
            let _ = bus.manager().kill_unit(&unit, "all", libc::SIGKILL).await;
            self.stop_unit(&unit).await?;
            if !matches!(self.run_stage(&bus, &unit, !marked).await?, EngineRunStage::Exited(_)) {
                return Err(format!("{unit} is not down yet"));
            }
            let _ = bus.manager().reset_failed_unit(&unit).await;
        }
        if marked {
            marks.remove(run);
        }
        environment::remove_environment(owner, run);
        self.lock_run_ends().remove(run);
        Ok(())
    }
}

fn is_unknown_unit(error: &zbus::Error) -> bool {
    matches!(error, zbus::Error::MethodError(name, ..) if name.as_str() == "org.freedesktop.systemd1.NoSuchUnit")
}

fn unit_workload(start: &StartInstance) -> Result<&UnitWorkload, String> {
    match &start.spec.workload {
        Workload::Unit(unit) => Ok(unit),
        other => Err(format!("{} is no unit but of the executor {}", start.id, other.executor_kind())),
    }
}

fn check_program(program: &str) -> Result<(), String> {
    use std::os::unix::fs::PermissionsExt;
    let missing = || format!("spec.command: {program:?} is not on this node; install it or correct the path");
    let found = std::fs::metadata(program).map_err(|_| missing())?;
    if !found.is_file() || found.permissions().mode() & 0o111 == 0 {
        return Err(format!("spec.command: {program:?} is no program that can be run"));
    }
    Ok(())
}

fn check_account(name: &str) -> Result<(), String> {
    match Account::find(name) {
        Ok(Some(_)) => Ok(()),
        Ok(None) => Err(format!("spec.user: there is no account {name:?} on this node; make it here")),
        Err(error) => Err(format!("spec.user: cannot look up {name:?}: {error}")),
    }
}

impl Executor for SystemdExecutor {
    fn kind(&self) -> ExecutorKind {
        ExecutorKind::Systemd
    }

    fn survey_engine(&self) -> BoxFuture<'_, Result<EngineFact, Unavailable>> {
        self.shared.survey_engine().boxed()
    }

    fn cgroup_placement(&self, fact: &EngineFact, start: &StartInstance) -> CgroupPlacement {
        let existing = matches!(&start.spec.workload, Workload::Unit(unit)
            if matches!(unit.source, UnitSource::Existing(_)));
        CgroupPlacement {
            no_cgroup_reason: existing.then(|| NO_CGROUP_REASON.to_owned()),
            ..fact.placement.clone()
        }
    }

    fn prepare_start<'a>(
        &'a self,
        start: &'a StartInstance,
        _report_progress: PrepareProgress<'a>,
    ) -> BoxFuture<'a, Result<(), String>> {
        self.shared.prepare_start(start).boxed()
    }

    fn launch_run<'a>(
        &'a self,
        start: &'a StartInstance,
        place: &'a RunEnvironment,
    ) -> BoxFuture<'a, Result<Option<u32>, String>> {
        self.shared.launch_run(start, place).boxed()
    }

    fn list_runs<'a>(&'a self, owner: &'a str) -> BoxFuture<'a, Result<Vec<EngineRun>, String>> {
        self.shared.list_runs(owner).boxed()
    }

    fn ask_to_stop<'a>(&'a self, owner: &'a str, run: &'a RunId) -> BoxFuture<'a, Result<(), String>> {
        self.shared.ask_to_stop(owner, run).boxed()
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
        // Checks of units run on the host, like those of native processes.
        async move { Err(format!("{run}: nothing is run inside of a unit")) }.boxed()
    }

    fn stream_run_logs(
        &self,
        owner: &str,
        run: &RunId,
        after: Option<String>,
    ) -> Option<BoxStream<'static, Result<EngineLogPiece, String>>> {
        let (unit, marked) = SystemdShared::find_unit(owner, run);
        // An existing unit's journal also has entries from before this run.
        let since = if marked { UnitMarks::for_owner(owner).assigned_at(run) } else { None };
        let over = || self.shared.run_end_sender(run).subscribe();
        transient::is_journal_running().then(|| journal::stream_run_logs(unit, after, since, over()))
    }

    fn inspect_host_unit<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Option<UnitFinding>> {
        self.shared.inspect_host_unit(name).boxed()
    }

    fn subscribe_changes(&self) -> watch::Receiver<u64> {
        self.shared.changes.subscribe()
    }
}
