//! What the cluster agrees on. [`State`] is changed by [`State::apply`] alone, on every node alike, in log
//! order; everything else reads it. Knows no clock, no node of its own and nothing observed.

pub mod codec;

mod addresses;
mod apply;
mod assets;
mod audit;
mod data;
mod delegated;
mod encryption;
mod fault_tolerance;
mod invariants;
mod jobs;
mod level;
mod lifted_deadlines;
mod messages;
mod node_kinds;
mod part;
mod part_update;
mod purges;
mod records;
mod rollouts;
mod runs;
mod secret_change;
mod service_files;
mod slot_table;
mod table;
mod tokens;

use std::sync::Arc;

use serde::{Deserialize, Serialize};

pub use crate::access::SecretPhase;
pub use crate::command::RecoveryCause;
pub use crate::evidence::{Evidence, NodeProof};
pub use crate::settings::{ClusterSettings, RaftTiming, SettingChange, SettingsError, TimingProfile};
pub use crate::state::messages::{REJOIN_REMEDY, describe_left_behind};
pub use addresses::{find_address, format_address};
pub use apply::{AppliedEntry, KvChange, limits};
pub use audit::AuditRecord;
pub use data::{DataChoice, DataHome, DataReadiness, DisplacedData, PendingData, SlotData};
pub use delegated::{DelegatedEnd, DelegatedRun, DelegatedSlot, delegated_name};
pub use jobs::{JobRecord, TIMELINE_STEP};
pub use node_kinds::CellPromise;
pub use part::{PartScope, PartSource};
pub use part_update::PartUpdate;
pub use purges::PurgeRecord;
pub use records::{
    Claim, ClientRecord, DrainRecord, EndedClaim, FencePhase, FenceRecord, InventoryStatus, KvRecord,
    MigrationPhase, MigrationRecord, NodeRecord, NodeStanding, Operation, OperationEnd, OperationKind,
    OperationNote, OperationResult, PASS_BACK, PASS_RUNNING, PASS_STOPPED, RecoveryRecord, RememberedAnswers,
    RolloutRecord, ServiceRecord, SlotRecord, StopOrder, VersionRecord,
};
pub use rollouts::{RolloutProgress, RolloutStage};
pub use runs::SlotRuns;
pub use secret_change::SecretChange;
pub use slot_table::{SlotTable, slot_range};
pub use table::RecordTable;
pub use tokens::TokenRecord;

use crate::asset::{AssetVersion, ConfigBody, Package};
use crate::backup::BackupStatus;
use crate::event::EventRecord;
use crate::group::GroupRules;
use crate::ids::{
    AssetName, ClientId, ClusterId, Epoch, GroupName, NodeId, OperationId, RaftId, Revision, ServiceName,
    SlotId, Token, TokenName,
};
use crate::incident::{Incident, Silence};
use crate::job::{JobRun, RunKey};
use crate::level::FeatureLevel;
use crate::observation::{ExitKind, InstancePhase};
use crate::session::{SessionId, SessionRecord};
use crate::spec::{MaxLoss, OnFailure};

/// The replicated state. Cheap to clone: every table is persistent.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct State {
    /// The applied log index.
    pub revision: Revision,
    /// Cluster-wide values.
    pub cluster: ClusterRecord,
    /// All nodes ever admitted and not removed.
    pub nodes: RecordTable<NodeId, NodeRecord>,
    /// All services.
    pub services: RecordTable<ServiceName, ServiceRecord>,
    /// All slots that are wanted or claimed, or were claimed while their service lives.
    pub slots: SlotTable,
    /// Running and recent operations.
    pub operations: RecordTable<OperationId, Operation>,
    /// The key-value store.
    pub kv: RecordTable<Vec<u8>, KvRecord>,
    /// Remembered answers.
    pub clients: RecordTable<ClientId, ClientRecord>,
    /// Recent events, oldest first, bounded.
    pub events: imbl::Vector<Arc<EventRecord>>,
    /// What every node can read by now. Stored, like everything after release 0.1, in a section of its own.
    #[serde(skip)]
    pub level: FeatureLevel,
    /// The run that ended last in each slot, in a section of its own too.
    #[serde(skip)]
    pub runs: RecordTable<SlotId, SlotRuns>,
    /// What is to be erased of deleted services, by their names.
    #[serde(skip)]
    pub purges: RecordTable<ServiceName, PurgeRecord>,
    /// By which callers and new nodes are known.
    #[serde(skip)]
    pub tokens: RecordTable<TokenName, TokenRecord>,
    /// The change of the cluster's secret that is under way.
    #[serde(skip)]
    pub secret_change: Option<SecretChange>,
    /// Are callers without TLS turned away?
    #[serde(skip)]
    pub requires_encryption: bool,
    /// How far the newest version of each service has come.
    #[serde(skip)]
    pub rollouts: RecordTable<ServiceName, RolloutProgress>,
    /// What follows a failed rollout where the service does not say.
    #[serde(skip)]
    pub on_failure: OnFailure,
    /// The groups that have a quota or windows.
    #[serde(skip)]
    pub groups: RecordTable<GroupName, GroupRules>,
    /// By the node that makes them.
    #[serde(skip)]
    pub backups: RecordTable<NodeId, BackupStatus>,
    /// The newest one that people were notified of.
    #[serde(skip)]
    pub incident: Option<Arc<Incident>>,
    /// By their keys. One that has ended stays until the next is made.
    #[serde(skip)]
    pub silences: RecordTable<String, Silence>,
    /// The services that are jobs.
    #[serde(skip)]
    pub jobs: RecordTable<ServiceName, JobRecord>,
    /// Their runs that wait or are under way.
    #[serde(skip)]
    pub open_runs: RecordTable<RunKey, JobRun>,
    /// Their newest runs that have ended.
    #[serde(skip)]
    pub past_runs: RecordTable<RunKey, JobRun>,
    /// The jobs that run after each job.
    #[serde(skip)]
    pub followers: RecordTable<ServiceName, Vec<ServiceName>>,
    /// How many runs of a group's jobs may be under way at once.
    #[serde(skip)]
    pub run_limits: RecordTable<GroupName, u32>,
    /// Of programs that register, campaign or work.
    #[serde(skip)]
    pub sessions: RecordTable<SessionId, SessionRecord>,
    /// Configurations, by name and version.
    #[serde(skip)]
    pub configs: RecordTable<(AssetName, u64), AssetVersion<ConfigBody>>,
    /// Artifacts, by name and in the order in which they were published.
    #[serde(skip)]
    pub artifacts: RecordTable<(AssetName, u64), AssetVersion<Package>>,
    /// In a cell: the slots of its parent, by their names there.
    #[serde(skip)]
    pub delegated: RecordTable<SlotId, DelegatedSlot>,
    /// Where the data of each slot with a state folder are.
    #[serde(skip)]
    pub data: RecordTable<SlotId, SlotData>,
    /// What an instance may lose of its data where the service does not say.
    #[serde(skip, default = "max_loss_after_upgrade")]
    pub max_loss: MaxLoss,
    /// Set where this is only an agent's part, which is never stored.
    #[serde(skip)]
    pub scope: Option<Arc<PartScope>>,
}

/// An upgraded cluster keeps failing over as it did. A new one changes the setting when it is founded.
fn max_loss_after_upgrade() -> MaxLoss {
    MaxLoss::All
}

/// Cluster-wide values.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ClusterRecord {
    /// Its id; empty before the bootstrap.
    pub id: ClusterId,
    /// Its name for people.
    pub name: String,
    /// Raised by restore and forced quorum.
    pub epoch: Epoch,
    /// The last restore or forced quorum, if there was one.
    pub recovery: Option<RecoveryRecord>,
    /// Settings in force.
    pub settings: ClusterSettings,
    /// The revision that last changed them.
    pub settings_changed: Revision,
    /// The next number for a node.
    pub next_raft_id: u64,
    /// The next number for an operation.
    pub next_operation: u64,
    /// Bytes of all keys and values.
    pub kv_bytes: u64,
}

/// What a command is answered with; remembered for its client.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Answer {
    /// The revision it was decided at.
    pub revision: Revision,
    /// Accepted, or why not.
    pub result: Result<Reply, Rejection>,
}

/// What an accepted command gives back.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// Nothing more.
    Accepted,
    /// Nothing changed: it was so already.
    Unchanged,
    /// The node's number in Raft.
    Admitted(RaftId),
    /// The operation that does it.
    Began(OperationId),
    /// The token of the grant or stop order.
    Token(Token),
    /// How many keys were removed.
    Removed(u64),
    /// What each part gives back, in their order. Known since level 4.
    Each(Vec<Reply>),
    /// The number of a new run or version. Known since level 7.
    Numbered(u64),
}

/// Why a command was refused. State did not change.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum Rejection {
    /// The thing it is about does not exist.
    #[error("no {what} {name:?}")]
    NotFound {
        /// `node`, `service`, ...
        what: String,
        /// Its name.
        name: String,
    },
    /// What it is about changed since the caller looked.
    #[error(
        "{what} changed at revision {changed}, after the revision {expected} this was decided on; look again"
    )]
    Stale {
        /// What changed.
        what: String,
        /// When.
        changed: Revision,
        /// What the caller saw.
        expected: Revision,
    },
    /// A rule forbids it.
    #[error("{because}; {remedy}")]
    Refused {
        /// The rule in words.
        because: String,
        /// What to do.
        remedy: String,
    },
    /// A limit is reached.
    #[error("{what} would exceed the limit of {limit}; {remedy}")]
    Limit {
        /// What grows.
        what: String,
        /// How far it may.
        limit: u64,
        /// What to do.
        remedy: String,
    },
    /// Settings that do not fit.
    #[error(transparent)]
    Settings(#[from] SettingsError),
    /// An entry that this release cannot read; it changed nothing anywhere.
    #[error(
        "entry of format {format} is not known to this release; use the one that wrote it, or a later one"
    )]
    Unreadable {
        /// Its format.
        format: u32,
    },
}

impl State {
    /// Before the bootstrap: nothing.
    pub fn empty() -> Self {
        Self {
            revision: Revision(0),
            cluster: ClusterRecord::default(),
            nodes: RecordTable::new(),
            services: RecordTable::new(),
            slots: SlotTable::default(),
            operations: RecordTable::new(),
            kv: RecordTable::new(),
            clients: RecordTable::new(),
            events: imbl::Vector::new(),
            level: FeatureLevel::FIRST,
            runs: RecordTable::new(),
            purges: RecordTable::new(),
            tokens: RecordTable::new(),
            secret_change: None,
            requires_encryption: false,
            rollouts: RecordTable::new(),
            on_failure: OnFailure::Hold,
            groups: RecordTable::new(),
            backups: RecordTable::new(),
            incident: None,
            silences: RecordTable::new(),
            jobs: RecordTable::new(),
            open_runs: RecordTable::new(),
            past_runs: RecordTable::new(),
            followers: RecordTable::new(),
            run_limits: RecordTable::new(),
            sessions: RecordTable::new(),
            configs: RecordTable::new(),
            artifacts: RecordTable::new(),
            delegated: RecordTable::new(),
            data: RecordTable::new(),
            max_loss: max_loss_after_upgrade(),
            scope: None,
        }
    }

    /// The token a grant or stop order made by the current entry gets.
    pub fn current_token(&self) -> Token {
        Token { epoch: self.cluster.epoch, revision: self.revision }
    }

    /// The recovery that is not over: some nodes were not heard since.
    pub fn open_recovery(&self) -> Option<&RecoveryRecord> {
        self.cluster.recovery.as_ref().filter(|recovery| recovery.open)
    }

    /// Was an instance in this phase ended for want of a lease, while what other nodes run is not known since a recovery?
    /// In what is gone one of them may have been granted its slot, so an exclusive one waits for a new grant.
    pub fn may_run_elsewhere_after(&self, phase: &InstancePhase) -> bool {
        let is_late = matches!(phase, InstancePhase::Exited(end) if end.kind == ExitKind::LeaseExpired);
        is_late && self.open_recovery().is_some()
    }

    /// The epoch that began with the last recovery; the first epoch if there was none. Unlike the epoch of tokens,
    /// nothing else raises it.
    pub fn recovery_epoch(&self) -> Epoch {
        self.cluster.recovery.as_ref().map_or(Epoch(1), |recovery| recovery.epoch)
    }

    /// Did a recovery continue without this node's data? Until it has joined again as a new node, on a new disk, it
    /// gets no log, has no vote and is not let back in.
    pub fn is_left_behind(&self, record: &NodeRecord) -> bool {
        record.recovery_epoch < self.recovery_epoch()
    }

    /// Nodes of which nobody knows what they run, since a recovery.
    pub fn unsettled_nodes(&self) -> impl Iterator<Item = (&NodeId, &NodeRecord)> {
        self.nodes.iter().filter(|(_, record)| self.open_recovery().is_some() && !record.is_settled())
    }

    /// All claims on one node, by slot.
    pub fn claims_on_node<'a>(&'a self, node: &NodeId) -> impl Iterator<Item = (&'a SlotId, &'a Claim)> {
        self.slots
            .claimed_by(node)
            .filter_map(|id| Some((id, self.slots.get(id)?)))
            .flat_map(|(id, slot)| slot.claims.iter().map(move |claim| (id, claim)))
            .filter(move |(_, claim)| claim.node == *node)
    }

    /// Why the rollout to the newest version of a service failed, if it did and is still remembered.
    pub fn find_rollout_failure(&self, service: &ServiceRecord) -> Option<&str> {
        let (rollout, operation) =
            self.operations.values().rev().find_map(|operation| match &operation.kind {
                OperationKind::Rollout(rollout) if rollout.service == service.spec.name => {
                    Some((rollout, operation))
                }
                _ => None,
            })?;
        match &operation.ended.as_ref()?.result {
            OperationResult::Failed(why) if rollout.version == service.version => Some(why),
            _ => None,
        }
    }

    /// The node with this number in Raft.
    pub fn node_by_raft_id(&self, raft_id: RaftId) -> Option<(&NodeId, &NodeRecord)> {
        self.nodes.iter().find(|(_, record)| record.raft_id == raft_id)
    }

    /// Equal for equal States, kept up to date by every change.
    pub fn hash(&self) -> u64 {
        [
            self.nodes.hash(),
            self.services.hash(),
            self.slots.hash(),
            self.operations.hash(),
            self.kv.hash(),
            self.clients.hash(),
            table::hash_of(&self.cluster),
            self.revision.0,
        ]
        .iter()
        .enumerate()
        .fold(self.sections_hash(), |sum, (at, hash)| sum ^ hash.rotate_left(at as u32 * 7))
    }

    /// 0 as long as nothing is in use that release 0.1 did not know: it has to come to the same hash.
    fn sections_hash(&self) -> u64 {
        let level = if self.level == FeatureLevel::FIRST { 0 } else { table::hash_of(&self.level) };
        // That of an empty table is 0.
        level
            ^ self.runs.hash().rotate_left(1)
            ^ self.purges.hash().rotate_left(2)
            ^ self.tokens.hash().rotate_left(3)
            ^ self.secret_change.as_ref().map_or(0, table::hash_of).rotate_left(4)
            ^ u64::from(self.requires_encryption).rotate_left(5)
            ^ self.rollouts.hash().rotate_left(6)
            ^ u64::from(self.on_failure == OnFailure::RollBack).rotate_left(7)
            ^ self.groups.hash().rotate_left(8)
            ^ self.backups.hash().rotate_left(9)
            ^ self.incident.as_ref().map_or(0, |it| it.step).rotate_left(10)
            ^ self.silences.hash().rotate_left(11)
            ^ self.jobs.hash().rotate_left(12)
            ^ self.open_runs.hash().rotate_left(13)
            ^ self.past_runs.hash().rotate_left(14)
            ^ self.followers.hash().rotate_left(15)
            ^ self.run_limits.hash().rotate_left(16)
            ^ self.sessions.hash().rotate_left(17)
            ^ self.configs.hash().rotate_left(18)
            ^ self.artifacts.hash().rotate_left(19)
            ^ self.delegated.hash().rotate_left(20)
            ^ self.data.hash().rotate_left(21)
            ^ u64::from(self.max_loss == MaxLoss::Nothing).rotate_left(22)
    }
}
