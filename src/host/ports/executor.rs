//! The interfaces to engines ([`Executor`]) and to the process that owns native processes and all deadlines
//! ([`Guard`]), with their result types. Does not know what should run, or how either is implemented.

use std::collections::BTreeMap;
use std::path::PathBuf;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use quorate_model::effect::{StartInstance, StopInstance};
use quorate_model::ids::{InstanceId, OperationId, SlotId, Token};
use quorate_model::observation::{ExecutorFact, Health, InstanceUsage, SlotReport, Unavailable, UnitFinding};
use quorate_model::primary::MemberOrder;
use quorate_model::spec::{ExecutorKind, MachineNetwork};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::{ExecCommand, ImageStore, InstanceLogChunk, InstanceLogQuery, LiveMigrator, RunningExec};

/// Why an executor or the guard did not carry out a request. No error is final: the effect may be retried.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum ExecutorError {
    /// The slot has seen a higher token, or this one belonged to a stop.
    #[error("{slot}: token {token} is void, the slot has seen {highest}; plan again")]
    StaleToken {
        slot: SlotId,
        token: Token,
        /// The highest token that the guard keeps.
        highest: Token,
    },
    /// Another instance of the slot is not gone yet.
    #[error("{running} still runs; stop it first")]
    StillRunning {
        /// The instance that still runs.
        running: InstanceId,
    },
    /// The lease has expired or was never granted. Without one, only a crashed instance that may outlive the lease
    /// restarts.
    #[error("{slot}: no live lease; renew it first")]
    NoLease {
        /// The slot that was to start.
        slot: SlotId,
    },
    /// It was tried and failed.
    #[error("{0}")]
    Failed(String),
    /// The guard does not answer now.
    #[error("the guard does not answer: {0}; it is started again by itself")]
    GuardUnavailable(String),
}

/// Identifies one run of an instance. Each restart in place is a new run.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RunId {
    pub instance: InstanceId,
    /// The restart count; 0 for the first run.
    pub restart: u32,
}

impl RunId {
    pub fn of_start(start: &StartInstance) -> Self {
        Self { instance: start.id.clone(), restart: start.restart }
    }
}

impl std::fmt::Display for RunId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} run {}", self.instance, self.restart)
    }
}

/// How an engine places what it starts in control groups.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct CgroupPlacement {
    /// True if the engine takes the name of a systemd slice instead of a control group path.
    pub uses_slice: bool,
    /// Why the engine's runs cannot be in one of the guard's control groups. The node is then not armed while one runs.
    pub no_cgroup_reason: Option<String>,
}

/// How an engine's run ended, as the engine reports it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum EngineRunEnd {
    /// The run never started and can no longer start.
    NotStarted(String),
    /// It ran and is gone.
    Exited(EngineRunExit),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct EngineRunExit {
    pub code: Option<i32>,
    pub signal: Option<i32>,
    /// True if the kernel killed the run for exceeding its memory limit.
    pub oom: bool,
    /// True if the run was live-migrated to another host.
    pub moved: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct EngineFact {
    pub version: String,
    /// Declared abilities.
    pub capabilities: Vec<String>,
    /// Identifies the host, if the engine can migrate a running instance.
    pub live_migration_host: Option<String>,
    /// How it places what it starts in control groups.
    pub placement: CgroupPlacement,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RunEnvironment {
    /// Distinguishes this node's runs from all others in the engine.
    pub owner: String,
    /// The variables from the spec and those that identify the instance. Paths in them are host paths.
    pub variables: BTreeMap<String, String>,
    /// Its own folder on the host.
    pub instance_folder: PathBuf,
    /// The state folder on the host, if the spec names one.
    pub state_folder: Option<PathBuf>,
    /// The folder of its output on the host.
    pub log_folder: PathBuf,
    /// The control group for the run: a path from the root of the tree, or the name of a slice.
    pub cgroup: Option<String>,
    /// The live migration whose transferred machine this run resumes, if any.
    pub migration: Option<OperationId>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EngineRun {
    pub run: RunId,
    pub stage: EngineRunStage,
    /// What the engine's own check says, if it has one.
    pub health: Option<(Health, String)>,
    /// Resource usage, if the guard cannot measure it.
    pub usage: Option<InstanceUsage>,
    /// Requested settings that the engine does not enforce, such as limits, for display.
    pub unenforced: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EngineRunStage {
    /// The run was made, and does not run yet.
    Created,
    /// The main process exists, but is paused until the run is released.
    AwaitingRelease(u32),
    /// Running, with this main process.
    Running(u32),
    Exited(EngineRunExit),
}

/// A piece of a run's output, as read from its engine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EngineLogPiece {
    pub bytes: Bytes,
    /// The cursor from which to continue after this piece.
    pub cursor: String,
}

/// Receives human-readable progress messages during a preparation.
pub type PrepareProgress<'a> = &'a (dyn Fn(String) + Send + Sync);

/// Drives one engine. The guard decides whether a run may start, and holds its deadline before `launch_run` is called.
/// Every call may be repeated and may hang, so the caller sets a timeout.
pub trait Executor: Send + Sync + 'static {
    fn kind(&self) -> ExecutorKind;
    /// Returns the engine's current facts, or why it is unavailable.
    fn survey_engine(&self) -> BoxFuture<'_, Result<EngineFact, Unavailable>>;
    /// Returns how the engine will place this start in control groups.
    fn cgroup_placement(&self, fact: &EngineFact, _start: &StartInstance) -> CgroupPlacement {
        fact.placement.clone()
    }
    /// Fetches and checks what a start needs. An error names the field at fault, and means that nothing was started.
    fn prepare_start<'a>(
        &'a self,
        start: &'a StartInstance,
        tell: PrepareProgress<'a>,
    ) -> BoxFuture<'a, Result<(), String>>;
    /// Prepares the folders that a run will mount. Follows `prepare_start`, and may take as long.
    fn prepare_storage<'a>(
        &'a self,
        _start: &'a StartInstance,
        _place: &'a RunEnvironment,
        _tell: PrepareProgress<'a>,
    ) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(std::future::ready(Ok(())))
    }
    /// Starts a run. Returns its main process, or `None` if it exited at once. After an error the run may still start,
    /// until `remove_run` has succeeded. A run that starts paused does nothing before `release_run`.
    fn launch_run<'a>(
        &'a self,
        start: &'a StartInstance,
        place: &'a RunEnvironment,
    ) -> BoxFuture<'a, Result<Option<u32>, String>>;
    /// Resumes a run that was started paused. Called once the guard knows the main process, and repeated until the run
    /// is released. Most engines never start paused.
    fn release_run<'a>(&'a self, _owner: &'a str, _run: &'a RunId) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(std::future::ready(Ok(())))
    }
    fn list_runs<'a>(&'a self, owner: &'a str) -> BoxFuture<'a, Result<Vec<EngineRun>, String>>;
    /// Asks a run to stop through the engine, for runs that a signal to the main process would not stop cleanly.
    fn ask_to_stop<'a>(&'a self, owner: &'a str, run: &'a RunId) -> BoxFuture<'a, Result<(), String>>;
    /// Returns the stop signal that the run's image declares, if any.
    fn image_stop_signal<'a>(&'a self, _owner: &'a str, _run: &'a RunId) -> BoxFuture<'a, Option<i32>> {
        Box::pin(std::future::ready(None))
    }
    /// Removes a run in any state. Success means that the run can no longer start.
    fn remove_run<'a>(&'a self, owner: &'a str, run: &'a RunId) -> BoxFuture<'a, Result<(), String>>;
    /// Removes what this owner has made besides runs, such as networks that no run uses.
    fn remove_leftovers<'a>(&'a self, _owner: &'a str) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(std::future::ready(Ok(())))
    }
    /// Runs a program inside a run and returns its output, as `Err` if the exit code is not 0.
    fn exec_command<'a>(
        &'a self,
        owner: &'a str,
        run: &'a RunId,
        command: &'a [String],
    ) -> BoxFuture<'a, Result<String, String>>;
    /// Starts an operator's command inside a run, with its streams attached.
    fn start_exec<'a>(
        &'a self,
        _owner: &'a str,
        _run: &'a RunId,
        _command: ExecCommand,
    ) -> BoxFuture<'a, Result<RunningExec, String>> {
        Box::pin(std::future::ready(Err(format!("{} cannot run commands in an instance", self.kind()))))
    }
    /// Streams a run's output from a cursor until the run ends. Returns `None` if runs write directly to their log
    /// folder.
    fn stream_run_logs(
        &self,
        _owner: &str,
        _run: &RunId,
        _after: Option<String>,
    ) -> Option<BoxStream<'static, Result<EngineLogPiece, String>>> {
        None
    }
    /// Changes whenever a run began or ended, as far as the engine reports it.
    fn subscribe_changes(&self) -> watch::Receiver<u64>;
    /// How often the engine has closed a lasting connection. This reveals a restart that is over before the next survey.
    fn count_disconnections(&self) -> u64 {
        0
    }
    /// The account that the engine's runs use, if it is not the node's.
    fn run_account(&self) -> Option<u32> {
        None
    }
    /// Looks whether the host runs an installed unit, or could run it, without a node.
    fn inspect_host_unit<'a>(&'a self, _name: &'a str) -> BoxFuture<'a, Option<UnitFinding>> {
        Box::pin(std::future::ready(None))
    }
    /// Returns the engine's images, if it runs containers.
    fn image_store(&self) -> Option<&dyn ImageStore> {
        None
    }
    /// True if it is certain that a virtual machine could not join this network now.
    fn lacks_machine_network<'a>(&'a self, _network: &'a MachineNetwork) -> BoxFuture<'a, bool> {
        Box::pin(std::future::ready(false))
    }
    /// Returns the engine's live migration interface, if it has one.
    fn live_migrator(&self) -> Option<&dyn LiveMigrator> {
        None
    }
}

/// Holds native processes and all deadlines, outside of the node's process.
pub trait Guard: Send + Sync {
    fn start_process(&self, start: StartInstance) -> BoxFuture<'_, Result<(), ExecutorError>>;
    /// Holds the deadline of an instance that an engine is about to start. Returns `None` if this run was already
    /// started.
    fn admit_run(
        &self,
        start: StartInstance,
        placing: CgroupPlacement,
    ) -> BoxFuture<'_, Result<Option<AdmittedRun>, ExecutorError>>;
    /// Reports that the engine has started a run, with this main process.
    fn report_engine_started(&self, run: RunId, pid: u32) -> BoxFuture<'_, Result<(), ExecutorError>>;
    /// Reports that the engine did not start a run, or that the run has ended.
    fn report_engine_ended(&self, run: RunId, end: EngineRunEnd) -> BoxFuture<'_, Result<(), ExecutorError>>;
    /// Gives a member of a service with a primary its next duty.
    fn order_member(&self, order: MemberOrder) -> BoxFuture<'_, Result<(), ExecutorError>>;
    fn stop_instance(&self, stop: StopInstance) -> BoxFuture<'_, Result<(), ExecutorError>>;
    /// Ends the run with this token without raising the slot's token, so that its claim may start it again.
    fn halt_instance(&self, stop: StopInstance) -> BoxFuture<'_, Result<(), ExecutorError>>;
    fn remove_slot_folders(&self, slot: SlotId) -> BoxFuture<'_, Result<(), ExecutorError>>;
    /// Every slot that the guard knows.
    fn list_slots(&self) -> BoxFuture<'_, Result<BTreeMap<SlotId, SlotReport>, ExecutorError>>;
    /// How each running instance was started.
    fn running_starts(&self) -> BoxFuture<'_, Result<Vec<StartInstance>, ExecutorError>>;
    /// What the guard can run on this host.
    fn executor_fact(&self) -> BoxFuture<'_, Result<ExecutorFact, ExecutorError>>;
    /// Changes whenever an instance starts, ends or fails, and when the guard reconnects.
    fn subscribe_changes(&self) -> watch::Receiver<u64>;
    fn read_logs(
        &self,
        slot: SlotId,
        query: InstanceLogQuery,
    ) -> BoxFuture<'_, Result<InstanceLogChunk, ExecutorError>>;
}

/// An instance whose deadline the guard holds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AdmittedRun {
    /// The control group for the instance, if the host has control groups.
    pub cgroup: Option<String>,
}
