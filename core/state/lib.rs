//! What the cluster agrees on. [`State`] is changed by [`State::apply`] alone, on every node alike, in log
//! order; everything else reads it. Knows no clock, no node of its own and nothing observed.

pub mod catalogue;
pub mod changes;
pub mod codec;
pub mod command;
pub mod entrances;
pub mod event;
pub mod incident;
pub mod incident_ledger;
pub mod plan_report;
pub mod primaries;

mod addresses;
mod advice;
mod answer;
mod apply;
mod assets;
mod audit;
mod clones;
mod cluster_backup;
mod copy_history;
mod copy_reuse;
mod copy_trust;
mod data;
mod data_backups;
mod data_rollbacks;
mod data_writers;
mod database_backups;
mod database_dumps;
mod database_duties;
mod database_forecast;
mod database_only_stacks;
mod database_versions;
mod delegated;
mod deploy_turns;
mod fault_tolerance;
mod file_canary;
mod former_services;
mod front_change;
mod front_notes;
mod front_stops;
mod gone_hosts;
mod growth;
mod holds;
mod host_units;
mod invariants;
mod jobs;
mod level;
mod lifted_deadlines;
mod missing_databases;
mod node_kinds;
mod node_slots;
mod one_offs;
mod operator_access;
mod own_folders;
mod part;
mod part_update;
mod patience;
mod plain_texts;
mod ports;
mod prerequisites;
mod project_clones;
mod project_databases;
mod project_forms;
mod purges;
mod quotas;
mod receivers;
mod records;
mod rehearsal;
mod relations;
mod release_backups;
mod release_mounts;
mod release_rollback;
mod release_trials;
mod release_variables;
mod releases;
mod restores;
mod roles;
mod rollback_mounts;
mod rollback_secrets;
mod rollouts;
mod routes;
mod runs;
mod secret_change;
mod sections;
mod service_files;
mod shutdowns;
mod slot_table;
mod spare;
mod stacks;
mod standbys;
mod step_histories;
mod step_mismatches;
mod step_reach;
mod successors;
mod supplies;
mod table;
mod tokens;
mod volume_handovers;
mod volumes;

use std::collections::BTreeSet;
use std::sync::Arc;

pub use addresses::{find_address, format_address};
pub use advice::{Act, Advice, Advises};
pub use answer::{Answer, Rejection, Reply};
pub use apply::{AppliedEntry, KvChange, limits};
pub use audit::AuditRecord;
pub use clones::HostMarks;
pub use copy_history::{CopyFinding, CopyHistory};
pub use copy_trust::{CopyCount, CopyDoubt, CopyTrust, MissedWriteRecord};
pub use data::DataReadiness;
pub use data_backups::{BackupMoments, BackupNeed};
pub use data_rollbacks::FittingBackup;
pub use data_writers::RivalWriter;
pub use database_backups::BY_RESTORE;
pub use database_dumps::BackupDatabases;
pub use database_forecast::{DatabaseCheck, DatabaseForecast};
pub use database_versions::{CopyDatabase, DatabaseNeed};
pub use delegated::delegated_name;
pub use deploy_turns::{DeployTurnVerdict, ReleaseAhead};
pub use file_canary::FileTurn;
pub use former_services::ReportedData;
pub use front_stops::{Callers, FrontHandover, Linger};
pub use gone_hosts::replace_pin;
pub use operator_access::OperatorDenial;
pub use part::PartSource;
pub use part_update::PartUpdate;
pub use plain_texts::name_earlier_secret;
pub use prerequisites::{Prerequisite, ReturningMount};
pub use project_clones::CloneRequest;
pub use quorate_model::access::SecretPhase;
use quorate_model::asset::{AssetVersion, ConfigBody, Package};
use quorate_model::backup::BackupStatus;
pub use quorate_model::evidence::{Evidence, NodeProof};
pub use quorate_model::facts::{CellPromise, ShutdownPhase};
use quorate_model::group::GroupRules;
use quorate_model::ids::{
    AssetName, ClientId, ClusterId, Epoch, GroupName, NodeId, OperationId, RaftId, Revision, ServiceName,
    SlotId, Token, TokenName,
};
use quorate_model::job::{JobRun, RunKey};
use quorate_model::level::FeatureLevel;
pub use quorate_model::observation::RaftObserved;
use quorate_model::observation::{ExitKind, InstancePhase};
use quorate_model::patience::IsolationDefault;
use quorate_model::session::{SessionId, SessionRecord};
pub use quorate_model::settings::{ClusterSettings, RaftTiming, SettingChange, SettingsError, TimingProfile};
use quorate_model::spec::{MaxLoss, OnFailure};
pub use quotas::SpecMeter;
pub use records::access::{SecretChange, TokenRecord};
pub use records::clients::{ClientRecord, KvRecord, RememberedAnswers};
pub use records::clones::{CloneRecord, CloneSign, SecondHost};
pub use records::cluster_backup::{ClusterBackup, RebuildRecord};
pub use records::data::{
    DataChoice, DataHome, DisplacedData, PendingData, ReducedCopy, RestoreRequest, RestoreStage, SlotBackups,
    SlotData, SlotRestore, SlotStandbys, StandbyTakeover,
};
pub use records::database_versions::{
    DatabaseExchange, DatabaseLoad, DatabasePeriod, DatabaseVersions, ReplacedDatabase,
};
pub use records::delegated::{DelegatedEnd, DelegatedRun, DelegatedSlot};
pub use records::deleted_services::{FormerService, PurgeRecord};
pub use records::gone_hosts::{LoneRestore, MovedPin};
pub use records::jobs::{JobRecord, TIMELINE_STEP};
pub use records::names::NameRecord;
pub use records::nodes::{InventoryStatus, NodeRecord, NodeStanding};
pub use records::operations::{
    DrainRecord, FencePhase, FenceRecord, MigrationPhase, MigrationRecord, Operation, OperationEnd,
    OperationKind, OperationNote, OperationResult, PASS_BACK, PASS_RUNNING, PASS_STOPPED, RolloutRecord,
};
pub use records::part_scope::PartScope;
pub use records::patience::{PatienceChange, PatienceRecord, SlotPatience};
pub use records::placement::{Hold, NodeSlots, SlotPorts};
pub use records::plain_texts::{FormSecret, ReferringForm};
pub use records::project_clones::{CloneStage, ProjectClone, ProjectProofs, ProofSchedule};
pub use records::project_databases::{
    DatabasePresence, DatabaseTenure, KeptDatabase, LoginRecord, PasswordRotation, ProjectDatabaseRecord,
    SealedPassword,
};
pub use records::recovery::RecoveryRecord;
pub use records::release_backups::{DataRollback, DataRollbackStage, ReleaseBackup, ReleaseBackupStage};
pub use records::release_trials::{ReleaseTrial, SiteBaseline, TrialWriter, WriterStage};
pub use records::releases::{
    CandidateRelease, ChangedMember, Release, ReleaseFailure, ReleaseFate, ReleaseMember, ReleaseMembers,
    ReleaseTurn,
};
pub use records::rollouts::{RolloutProgress, RolloutStage};
pub use records::runs::SlotRuns;
pub use records::services::{Claim, EndedClaim, ServiceRecord, SlotRecord, StopOrder, VersionRecord};
pub use records::stacks::{FormerFolder, StackRecord};
pub use records::step_histories::{
    BackupSteps, DatedCopy, SlotSteps, StepDoubts, StepHistory, StepMark, StepPeriod, StepRun,
};
pub use rehearsal::FoundBackup;
pub use relations::BrokenRelation;
pub use release_backups::ReleaseBackupIds;
pub use release_rollback::{ProjectRollback, RollbackKind};
pub use rollback_secrets::RollbackValues;
pub use rollouts::ServiceRollback;
use serde::{Deserialize, Serialize};
pub use shutdowns::EXPECTED_RETURN;
pub use slot_table::{SlotTable, slot_range};
pub use standbys::describe_lost_writes;
pub use step_histories::{DataSteps, StepSource};
pub use step_mismatches::StepMismatch;
pub use supplies::{Supply, WantedSupply};
pub use table::RecordTable;

pub use crate::command::RecoveryCause;
use crate::event::EventRecord;
use crate::incident::{Incident, Silence};

/// The replicated state. It is cheap to clone, because every table is persistent.
///
/// `sections.rs` says how each field is stored.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct State {
    // The cluster as a whole.
    /// The applied log index.
    pub revision: Revision,
    /// The level that every node can read.
    pub level: FeatureLevel,
    pub cluster: ClusterRecord,
    /// The default for what happens after a failed rollout.
    pub on_failure: OnFailure,
    /// The default for how much data an instance may lose.
    pub max_loss: MaxLoss,
    /// The default for what a node without a lease does with its instances.
    pub on_isolation: IsolationDefault,
    /// The least role that may use `exec` on the nodes whose files do not decide that.
    pub exec_role: Option<quorate_model::access::Role>,
    pub cluster_backup: Arc<ClusterBackup>,
    /// Set if the cluster was rebuilt after all its hosts were lost.
    pub rebuild: Option<Arc<RebuildRecord>>,
    /// The slots whose data were lost with those hosts, each with the node that had them, until they have data again.
    pub lost_data: RecordTable<SlotId, NodeId>,
    /// Set where this is only an agent's part, which is never stored.
    pub scope: Option<Arc<PartScope>>,

    // Nodes.
    /// All nodes ever admitted and not removed.
    pub nodes: RecordTable<NodeId, NodeRecord>,
    /// The nodes under whose identity a second host has spoken.
    pub clones: RecordTable<NodeId, CloneRecord>,
    /// The status of backups, by the node that makes them.
    pub backups: RecordTable<NodeId, BackupStatus>,

    // Services, and what governs them.
    pub services: RecordTable<ServiceName, ServiceRecord>,
    /// The groups that have a quota or windows.
    pub groups: RecordTable<GroupName, GroupRules>,
    /// For each service, the services whose relations name it.
    pub referrers: RecordTable<ServiceName, BTreeSet<ServiceName>>,
    /// How far the newest version of each service has come.
    pub rollouts: RecordTable<ServiceName, RolloutProgress>,
    /// The remembered releases of each project, by number.
    pub releases: RecordTable<(GroupName, u64), Release>,
    /// What the unfinished release of each project is judged by.
    pub release_trials: RecordTable<GroupName, ReleaseTrial>,
    /// The release of each project that is running or held.
    pub candidates: RecordTable<GroupName, CandidateRelease>,
    /// The backups that releases take before they change anything, by the number of the release.
    pub release_backups: RecordTable<(GroupName, u64), ReleaseBackup>,
    /// The latest rollback of each project that was to bring data back too.
    pub data_rollbacks: RecordTable<GroupName, DataRollback>,
    /// The rehearsal before each release that had one. The number 0 has the project's last one that no release has followed.
    pub rehearsals: RecordTable<(GroupName, u64), Arc<quorate_model::project_clone::rehearsal::Rehearsal>>,
    /// The projects that are clones of others.
    pub project_clones: RecordTable<GroupName, ProjectClone>,
    pub holds: RecordTable<ServiceName, Hold>,
    /// The services that are being rebalanced, each with the revision of the request.
    pub rebalancing: RecordTable<ServiceName, Revision>,
    /// Configurations, by name and version.
    pub configs: RecordTable<(AssetName, u64), AssetVersion<ConfigBody>>,
    /// Artifacts, by name and in the order in which they were published.
    pub artifacts: RecordTable<(AssetName, u64), AssetVersion<Package>>,
    /// Running and recent operations.
    pub operations: RecordTable<OperationId, Operation>,

    // The names of services.
    /// The range of their addresses; `None` if services have no names.
    pub address_range: Option<quorate_model::names::AddressRange>,
    /// How many addresses were drawn or skipped.
    pub drawn_addresses: u64,
    /// By whole host name.
    pub names: RecordTable<String, NameRecord>,

    // Slots.
    /// All slots that are wanted or claimed, or were claimed while their service lives.
    pub slots: SlotTable,
    /// The number of instances of each service that began on one or two hosts, until it has all its replicas.
    pub reduced_sizes: RecordTable<ServiceName, u32>,
    /// The services whose pins have left a host that is gone for good.
    pub moved_pins: RecordTable<ServiceName, MovedPin>,
    /// The databases that are being restored on too few hosts to confirm a write.
    pub lone_restores: RecordTable<ServiceName, LoneRestore>,
    /// The slots of the services that run on every node.
    pub node_slots: RecordTable<ServiceName, NodeSlots>,
    /// For each service whose two slots swap their roles, the ordinal of the one that is its replica.
    pub slot_pairs: RecordTable<ServiceName, u32>,
    /// The automatic ports of the claims that have any.
    pub ports: RecordTable<SlotId, SlotPorts>,
    /// How long instances keep running without a lease.
    pub patience: RecordTable<SlotId, SlotPatience>,
    /// The run that ended last in each slot.
    pub runs: RecordTable<SlotId, SlotRuns>,
    /// The role of each service that has a primary.
    pub primaries: RecordTable<ServiceName, primaries::PrimaryRecord>,
    /// In a cell: the slots of its parent, by their names there.
    pub delegated: RecordTable<SlotId, DelegatedSlot>,

    // Data.
    /// Where the data of each slot with a state folder are.
    pub data: RecordTable<SlotId, SlotData>,
    /// The nodes that keep standby copies of each slot's data.
    pub standbys: RecordTable<SlotId, SlotStandbys>,
    /// The count of each slot's standby copies, and the doubts about them.
    pub copy_trust: RecordTable<SlotId, CopyTrust>,
    /// Where each slot's earlier counts of standby copies have ended.
    pub copy_histories: RecordTable<SlotId, CopyHistory>,
    /// The nodes whose disk trace has missed a write, until an operator acknowledges that.
    pub missed_writes: RecordTable<NodeId, MissedWriteRecord>,
    /// The backups of each slot's data.
    pub data_backups: RecordTable<SlotId, SlotBackups>,
    /// The restores that wait for a look into the repository, or were refused after it.
    pub restore_requests: RecordTable<SlotId, RestoreRequest>,
    /// How far the latest restore of each slot is.
    pub restores: RecordTable<SlotId, SlotRestore>,
    /// The moment that each backup of a slot shows, as far as its node has reported that.
    pub backup_moments: RecordTable<SlotId, BackupMoments>,
    /// The backups of each stack that have the project's database.
    pub backup_databases: RecordTable<SlotId, BackupDatabases>,
    /// The time of an operator's request for a backup, until that backup is made.
    pub backup_requests: RecordTable<SlotId, quorate_model::units::WallMs>,
    /// The latest proofs of each project's backups.
    pub proofs: RecordTable<GroupName, ProjectProofs>,
    pub proof_schedule: Option<Arc<ProofSchedule>>,
    /// Which steps have run on the data of each slot, and on their copies and backups.
    pub step_histories: RecordTable<SlotId, SlotSteps>,
    /// The volumes of each stack, by the service that owns them.
    pub stacks: RecordTable<ServiceName, StackRecord>,
    /// The versions of each project's database, by the service that owns the stack's volumes.
    pub database_versions: RecordTable<ServiceName, DatabaseVersions>,
    /// The database of each project that owns one.
    pub project_databases: RecordTable<GroupName, ProjectDatabaseRecord>,
    /// Orders to erase the data of deleted services, by service.
    pub purges: RecordTable<ServiceName, PurgeRecord>,
    /// The services that were deleted while a node had rules for operators.
    pub former_services: RecordTable<ServiceName, FormerService>,
    /// Where the newest data of each slot were when its service was deleted.
    pub former_data: RecordTable<SlotId, DataHome>,

    // Jobs.
    pub jobs: RecordTable<ServiceName, JobRecord>,
    /// The runs of jobs that are queued or running.
    pub open_runs: RecordTable<RunKey, JobRun>,
    /// The newest finished runs of jobs.
    pub past_runs: RecordTable<RunKey, JobRun>,
    /// The jobs that run after each job.
    pub followers: RecordTable<ServiceName, Vec<ServiceName>>,
    /// How many runs of a group's jobs may be running at once.
    pub run_limits: RecordTable<GroupName, u32>,

    // What programs keep here.
    pub kv: RecordTable<Vec<u8>, KvRecord>,
    /// The sessions of programs that register, campaign or work.
    pub sessions: RecordTable<SessionId, SessionRecord>,
    /// The owners of stopped stacks that were started for a one-off container, and when.
    pub woken_stacks: RecordTable<ServiceName, Revision>,
    /// The texts of projects' containers from before level 16, by their digests. They may contain the values of variables.
    /// A row has no form until a model shows which values those are, and stays while an instance has those texts.
    pub plain_texts: RecordTable<(ServiceName, u64), Vec<ReferringForm<u64>>>,
    /// The releases that have restored an earlier one with the values of its secrets.
    pub value_rollbacks: RecordTable<(GroupName, u64), Revision>,
    /// The secrets `PROJECT.env` that an admin has stored.
    pub reserved_variables: RecordTable<AssetName, Revision>,
    /// Remembered answers.
    pub clients: RecordTable<ClientId, ClientRecord>,

    // Access.
    /// The tokens of callers and of joining nodes.
    pub tokens: RecordTable<TokenName, TokenRecord>,
    /// The change of the cluster's secret that is in progress.
    pub secret_change: Option<SecretChange>,
    /// True if callers without TLS are refused.
    pub requires_encryption: bool,

    // What people are told.
    /// Recent events, oldest first, bounded.
    pub events: imbl::Vector<Arc<EventRecord>>,
    /// The newest incident that people were notified of.
    pub incident: Option<Arc<Incident>>,
    /// The details of that incident, unless it was recorded below the level of 0.13.
    pub incident_ledger: Option<Arc<incident_ledger::IncidentLedger>>,
    /// Silences by alert key. An expired silence stays until the next one is created.
    pub silences: RecordTable<String, Silence>,
}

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
    pub settings: ClusterSettings,
    /// The revision that last changed them.
    pub settings_changed: Revision,
    pub next_raft_id: u64,
    pub next_operation: u64,
    /// Bytes of all keys and values.
    pub kv_bytes: u64,
}

impl State {
    /// The State before the bootstrap.
    pub fn empty() -> Self {
        Self::default()
    }

    /// The token a grant or stop order made by the current entry gets.
    pub fn current_token(&self) -> Token {
        Token { epoch: self.cluster.epoch, revision: self.revision }
    }

    /// The recovery that is not over: some nodes were not heard since.
    pub fn open_recovery(&self) -> Option<&RecoveryRecord> {
        self.cluster.recovery.as_ref().filter(|recovery| recovery.open)
    }

    /// True if the instance was stopped because its lease expired, and a recovery is still open. The lost part of the log
    /// may have granted its slot to another node, so an exclusive instance has to wait for a new grant.
    pub fn may_run_elsewhere_after(&self, phase: &InstancePhase) -> bool {
        let is_late = matches!(phase, InstancePhase::Exited(end) if end.kind == ExitKind::LeaseExpired);
        is_late && self.open_recovery().is_some()
    }

    /// The epoch that began with the last recovery; the first epoch if there was none. Unlike the epoch of tokens,
    /// nothing else raises it.
    pub fn recovery_epoch(&self) -> Epoch {
        self.cluster.recovery.as_ref().map_or(Epoch(1), |recovery| recovery.epoch)
    }

    /// True if a recovery continued without this node's data. The node gets no log and no vote until it has joined
    /// again as a new node.
    pub fn is_left_behind(&self, record: &NodeRecord) -> bool {
        record.recovery_epoch < self.recovery_epoch()
    }

    /// True if the node was left behind, and must not be started before an operator rejoins it. A cell rejoins by itself.
    pub fn awaits_rejoin(&self, node: &NodeId) -> bool {
        self.nodes.get(node).is_some_and(|record| self.is_left_behind(record) && !record.facts.is_cell())
    }

    /// True if the node was left behind, and its rejoin could be that of its clone.
    pub fn is_rejoin_in_doubt(&self, node: &NodeId) -> bool {
        self.awaits_rejoin(node) && self.second_host(node).is_some()
    }

    /// Says how an operator gets a lost node back.
    pub fn advise_return(&self, node: &NodeId) -> Advice {
        if self.is_rejoin_in_doubt(node) {
            return Advice::for_cloned_left_behind(node);
        }
        self.advise_return_without_clone(node)
    }

    /// Refusals below level 0.14 are stored with these words, whether or not the node has a clone.
    pub(crate) fn advise_return_without_clone(&self, node: &NodeId) -> Advice {
        if self.awaits_rejoin(node) {
            return advise!(
                "rejoin {node} as `quorate why {node}` describes",
                rejoin = Act::Rejoin(node.clone())
            );
        }
        advise!("{back}", back = Act::BringBack(node.clone()))
    }

    /// The nodes that have not reported their instances since a recovery.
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

    pub fn node_by_raft_id(&self, raft_id: RaftId) -> Option<(&NodeId, &NodeRecord)> {
        self.nodes.iter().find(|(_, record)| record.raft_id == raft_id)
    }

    /// True if the leader is a quorum by itself. One that hands the only vote to another node is not, although it still leads.
    pub fn is_leader_only_voter(&self, raft: &RaftObserved) -> bool {
        let is_leader = |id: &RaftId| {
            self.node_by_raft_id(*id).is_none_or(|(node, _)| raft.leader.as_ref() == Some(node))
        };
        raft.voters.len() == 1 && raft.voters.iter().all(is_leader)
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
}
