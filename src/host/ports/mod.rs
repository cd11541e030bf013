//! The traits through which parts of the node call one another without direct dependencies.

mod caller;
mod exec;
mod executor;
mod images;
mod instance_logs;
mod live_migration;
mod raft;

pub use caller::{Caller, CallerStream};
pub use exec::{DEFAULT_SHELL, ExecCommand, ExecEvent, ExecWindow, InstanceExec, RunningExec};
pub use executor::{
    AdmittedRun, CgroupPlacement, EngineFact, EngineLogPiece, EngineRun, EngineRunEnd, EngineRunExit,
    EngineRunStage, Executor, ExecutorError, Guard, PrepareProgress, RunEnvironment, RunId,
};
pub use images::{
    ContainerNetwork, EngineHoldings, HeldImage, HeldLayers, ImageArchive, ImageHolders, ImageSources,
    ImageStore, RegistryLogins,
};
pub use instance_logs::{InstanceLogChunk, InstanceLogQuery, InstanceLogStart, LogNote, RunStart};
pub use raft::{
    InboxError, PeerCall, PeerError, PeerInbox, PeerNetwork, PeerSender, RaftRole, SnapshotJob, StateMachine,
};

pub use crate::ports::live_migration::{
    ArrivalPlaces, DiskDescription, IncomingDisk, LiveMigrator, MigrationSocket, MigrationSockets,
    MigrationTarget, SendProgress,
};
