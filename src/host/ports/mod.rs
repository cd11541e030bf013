//! The few traits through which parts of the shell use one another without knowing each other.

mod assets;
mod caller;
mod executor;
mod gossip;
mod instance_logs;
mod live_migration;
mod node;
mod raft;

pub use crate::ports::live_migration::{
    LiveMigrator, MigrationSocket, MigrationSockets, MigrationTarget, SendProgress,
};
pub use assets::{AssetApi, HeldChunks};
pub use caller::{Caller, CallerStream};
pub use executor::{
    AdmittedRun, CgroupPlacement, EngineFact, EngineLogPiece, EngineRun, EngineRunEnd, EngineRunExit,
    EngineRunStage, Executor, ExecutorError, Guard, PrepareProgress, RunEnvironment, RunId,
};
pub use gossip::{LocalMember, name_gossip_event};
pub use instance_logs::{
    InstanceLogChunk, InstanceLogPart, InstanceLogQuery, InstanceLogSelection, InstanceLogStart,
    InstanceLogStream, LogNote, RunStart,
};
pub use node::{
    FenceWithoutQuorum, FenceWithoutQuorumResult, KvChanges, MAX_SUBMIT_BATCH, NodeApi, RaftMember, RaftView,
    RecoveryAgreement, SubmitError,
};
pub use raft::{
    InboxError, PeerCall, PeerError, PeerInbox, PeerNetwork, PeerSender, SnapshotJob, StateMachine,
};
