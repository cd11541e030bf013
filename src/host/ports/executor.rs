//! The interfaces to engines ([`Executor`]) and to the process that holds native processes and all deadlines
//! ([`Guard`]), with their answers. Does not know what is to run, nor how either does it.

use std::collections::BTreeMap;
use std::path::PathBuf;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use quorate_core::effect::{StartInstance, StopInstance};
use quorate_core::ids::{InstanceId, OperationId, SlotId, Token};
use quorate_core::observation::{ExecutorFact, Health, InstanceUsage, SlotReport, Unavailable};
use quorate_core::spec::ExecutorKind;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::{InstanceLogChunk, InstanceLogQuery, LiveMigrator};

/// Why an executor or the guard did not do as asked. No error is final: the same effect may be given again.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum ExecutorError {
    /// The slot has seen a higher token, or this one belonged to a stop.
    #[error("{slot}: token {token} is void, the slot has seen {highest}; plan again")]
    StaleToken {
        /// The slot that the request was for.
        slot: SlotId,
        /// The token of the request.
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
    /// The lease ran out or was never given; only a crashed instance that may stay starts again without one.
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

/// One run of an instance: a restart in place is another.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RunId {
    /// The instance.
    pub instance: InstanceId,
    /// The restart that this run is.
    pub restart: u32,
}

impl RunId {
    /// The run that a start asks for.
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
    /// It takes a slice of systemd by name rather than the path of a control group.
    pub uses_slice: bool,
    /// Why what it starts cannot be in a control group of the guard. Its deadline is then never armed.
    pub no_cgroup_reason: Option<String>,
}

/// How an engine's run ended, as the engine reports it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum EngineRunEnd {
    /// It never began, and will not begin any more.
    NotStarted(String),
    /// It ran and is gone.
    Exited(EngineRunExit),
}

/// How an engine's run exited.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct EngineRunExit {
    /// Its exit code, if it is known.
    pub code: Option<i32>,
    /// The signal that ended it, if one did.
    pub signal: Option<i32>,
    /// Did the kernel kill it over its memory limit?
    pub oom: bool,
    /// Did it leave for another host while it ran?
    pub moved: bool,
}

/// What an engine that can be used reports of itself.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct EngineFact {
    /// Its version.
    pub version: String,
    /// Declared abilities.
    pub capabilities: Vec<String>,
    /// How it places what it starts in control groups.
    pub placement: CgroupPlacement,
}

/// What an instance of an engine finds around it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RunEnvironment {
    /// Tells this node's instances from those of all others that the engine knows.
    pub owner: String,
    /// Its variables: those of its description, and those that identify it. Paths among them are the host's.
    pub variables: BTreeMap<String, String>,
    /// Its own folder on the host.
    pub instance_folder: PathBuf,
    /// Its state folder on the host, if its description names one.
    pub state_folder: Option<PathBuf>,
    /// The folder of its output on the host.
    pub log_folder: PathBuf,
    /// The control group that it is to be in: a path from the root of the tree, or a slice by name.
    pub cgroup: Option<String>,
    /// Set if it goes on from what a migration brought here for this operation.
    pub migration: Option<OperationId>,
}

/// A run as an engine knows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EngineRun {
    /// The run.
    pub run: RunId,
    /// Its stage.
    pub stage: EngineRunStage,
    /// What the engine's own check says, if it has one.
    pub health: Option<(Health, String)>,
    /// Its use, where the guard cannot see it.
    pub usage: Option<InstanceUsage>,
    /// What the engine leaves out of what was asked for, such as a limit, for people.
    pub unenforced: Vec<String>,
}

/// The stage of a run in its engine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EngineRunStage {
    /// The run was made, and does not run yet.
    Created,
    /// Its main process exists, and does nothing before the run is released.
    AwaitingRelease(u32),
    /// Running, with this main process.
    Running(u32),
    /// The run is over.
    Exited(EngineRunExit),
}

/// A piece of output as an engine gives it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EngineLogPiece {
    /// What was written.
    pub bytes: Bytes,
    /// The cursor to go on from after it.
    pub cursor: String,
}

/// Reports how far a preparation is, in words for people.
pub type PrepareProgress<'a> = &'a (dyn Fn(String) + Send + Sync);

/// Drives one engine. The guard holds the deadline before `launch_run` is called, and decides who may run. Every call
/// may be repeated, and may hang: the caller sets a time limit.
pub trait Executor: Send + Sync + 'static {
    /// The kind of engine.
    fn kind(&self) -> ExecutorKind;
    /// What the engine is now, or why it cannot be used.
    fn survey_engine(&self) -> BoxFuture<'_, Result<EngineFact, Unavailable>>;
    /// How the engine places what this start asks for.
    fn cgroup_placement(&self, fact: &EngineFact, _start: &StartInstance) -> CgroupPlacement {
        fact.placement.clone()
    }
    /// Fetches and checks what a start needs. An error names the field that is wrong; nothing has begun then.
    fn prepare_start<'a>(
        &'a self,
        start: &'a StartInstance,
        tell: PrepareProgress<'a>,
    ) -> BoxFuture<'a, Result<(), String>>;
    /// Starts a run; gives its main process, or none if it was over at once. After an error it may have begun all the
    /// same, until `remove_run` is done. Where a run starts paused, it does nothing before `release_run`.
    fn launch_run<'a>(
        &'a self,
        start: &'a StartInstance,
        place: &'a RunEnvironment,
    ) -> BoxFuture<'a, Result<Option<u32>, String>>;
    /// Resumes a run that was started paused: called once the guard has its main process, again and again until the run
    /// is released. Most engines start nothing paused.
    fn release_run<'a>(&'a self, _owner: &'a str, _run: &'a RunId) -> BoxFuture<'a, Result<(), String>> {
        Box::pin(std::future::ready(Ok(())))
    }
    /// Every run of this owner that the engine knows.
    fn list_runs<'a>(&'a self, owner: &'a str) -> BoxFuture<'a, Result<Vec<EngineRun>, String>>;
    /// Asks a run to end by the engine's own means, where a signal to its main process would not.
    fn ask_to_stop<'a>(&'a self, owner: &'a str, run: &'a RunId) -> BoxFuture<'a, Result<(), String>>;
    /// The signal by which a run's own image asks to be stopped, if it says so.
    fn image_stop_signal<'a>(&'a self, _owner: &'a str, _run: &'a RunId) -> BoxFuture<'a, Option<i32>> {
        Box::pin(std::future::ready(None))
    }
    /// Removes a run, whatever state it is in. Done when it can never begin any more.
    fn remove_run<'a>(&'a self, owner: &'a str, run: &'a RunId) -> BoxFuture<'a, Result<(), String>>;
    /// Runs a program inside of a run; gives its output, as an error if it did not end with 0.
    fn exec_command<'a>(
        &'a self,
        owner: &'a str,
        run: &'a RunId,
        command: &'a [String],
    ) -> BoxFuture<'a, Result<String, String>>;
    /// The output of a run after a cursor, and new output as it comes; ends with the run. `None` where runs write to
    /// their log folder themselves.
    fn stream_run_logs(
        &self,
        owner: &str,
        run: &RunId,
        after: Option<String>,
    ) -> Option<BoxStream<'static, Result<EngineLogPiece, String>>>;
    /// Changes whenever a run began or ended, as far as the engine reports it.
    fn subscribe_changes(&self) -> watch::Receiver<u64>;
    /// The account whose rights its runs have, if that is not the node's.
    fn run_account(&self) -> Option<u32> {
        None
    }
    /// Moves runs of this engine to other hosts while they run, if the engine can.
    fn live_migrator(&self) -> Option<&dyn LiveMigrator> {
        None
    }
}

/// Holds native processes and all deadlines, outside of the node's process.
pub trait Guard: Send + Sync {
    /// Starts an instance that is a native process.
    fn start_process(&self, start: StartInstance) -> BoxFuture<'_, Result<(), ExecutorError>>;
    /// Holds the deadline of an instance that an engine is to start. `None` if there is nothing to start: it runs, or
    /// ran, already.
    fn admit_run(
        &self,
        start: StartInstance,
        placing: CgroupPlacement,
    ) -> BoxFuture<'_, Result<Option<AdmittedRun>, ExecutorError>>;
    /// Reports that the engine has started a run, with this main process.
    fn report_engine_started(&self, run: RunId, pid: u32) -> BoxFuture<'_, Result<(), ExecutorError>>;
    /// Reports that the engine did not start a run, or that the run has ended.
    fn report_engine_ended(&self, run: RunId, end: EngineRunEnd) -> BoxFuture<'_, Result<(), ExecutorError>>;
    /// Ends a slot's instance.
    fn stop_instance(&self, stop: StopInstance) -> BoxFuture<'_, Result<(), ExecutorError>>;
    /// Removes a slot's folders.
    fn remove_slot_folders(&self, slot: SlotId) -> BoxFuture<'_, Result<(), ExecutorError>>;
    /// Every slot that the guard knows.
    fn list_slots(&self) -> BoxFuture<'_, Result<BTreeMap<SlotId, SlotReport>, ExecutorError>>;
    /// How each running instance was started.
    fn running_starts(&self) -> BoxFuture<'_, Result<Vec<StartInstance>, ExecutorError>>;
    /// What the guard can run on this host.
    fn executor_fact(&self) -> BoxFuture<'_, Result<ExecutorFact, ExecutorError>>;
    /// Changes whenever an instance started, ended or failed, and when the guard itself came back.
    fn subscribe_changes(&self) -> watch::Receiver<u64>;
    /// Reads a slot's output.
    fn read_logs(
        &self,
        slot: SlotId,
        query: InstanceLogQuery,
    ) -> BoxFuture<'_, Result<InstanceLogChunk, ExecutorError>>;
}

/// An instance whose deadline the guard holds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AdmittedRun {
    /// The control group that the instance is to be in, where there are any.
    pub cgroup: Option<String>,
}
