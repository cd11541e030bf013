//! A part is sent to its agent as the rows that differ from the previous part on the same stream.
//!
//! A part is sent before each lease, and the agent never stores it. An agent that restarts does nothing until it has a
//! new part, while its guard holds the deadlines.

use std::sync::Arc;

use quorate_model::asset::{AssetVersion, ConfigBody, Package};
use quorate_model::data::MaxLoss;
use quorate_model::ids::{AssetName, NodeId, OperationId, Revision, ServiceName, SlotId, TokenName};
use quorate_model::job::{JobRun, RunKey};
use quorate_model::level::FeatureLevel;
use serde::{Deserialize, Deserializer, Serialize};

use super::table::RowChanges;
use super::{
    ClusterRecord, JobRecord, NodeRecord, Operation, PartScope, PurgeRecord, SecretChange, ServiceRecord,
    SlotData, SlotRecord, State, TokenRecord,
};

/// The difference between two parts. The first update of a stream is relative to [`State::empty`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartUpdate {
    revision: Revision,
    head: Option<PartHead>,
    scope: Option<Arc<PartScope>>,
    nodes: RowChanges<NodeId, NodeRecord>,
    services: RowChanges<ServiceName, ServiceRecord>,
    slots: RowChanges<SlotId, SlotRecord>,
    operations: RowChanges<OperationId, Operation>,
    purges: RowChanges<ServiceName, PurgeRecord>,
    tokens: RowChanges<TokenName, TokenRecord>,
    jobs: RowChanges<ServiceName, JobRecord>,
    open_runs: RowChanges<RunKey, JobRun>,
    configs: RowChanges<(AssetName, u64), AssetVersion<ConfigBody>>,
    artifacts: RowChanges<(AssetName, u64), AssetVersion<Package>>,
    /// This field and those after it must stay last: updates from release 0.5 end before it, and agents of that release
    /// read no further.
    #[serde(deserialize_with = "deserialize_trailing")]
    data: RowChanges<SlotId, SlotData>,
    #[serde(deserialize_with = "deserialize_trailing")]
    max_loss: Option<MaxLoss>,
    #[serde(deserialize_with = "deserialize_trailing")]
    holds: RowChanges<ServiceName, crate::Hold>,
    #[serde(deserialize_with = "deserialize_trailing")]
    ports: RowChanges<SlotId, super::SlotPorts>,
    #[serde(deserialize_with = "deserialize_trailing")]
    primaries: RowChanges<ServiceName, crate::primaries::PrimaryRecord>,
    #[serde(deserialize_with = "deserialize_trailing")]
    standbys: RowChanges<SlotId, super::SlotStandbys>,
    #[serde(deserialize_with = "deserialize_trailing")]
    data_backups: RowChanges<SlotId, super::SlotBackups>,
    #[serde(deserialize_with = "deserialize_trailing")]
    runs: RowChanges<SlotId, super::SlotRuns>,
    #[serde(deserialize_with = "deserialize_trailing")]
    patience: RowChanges<SlotId, super::SlotPatience>,
    #[serde(deserialize_with = "deserialize_trailing")]
    restore_requests: RowChanges<SlotId, super::RestoreRequest>,
    #[serde(deserialize_with = "deserialize_trailing")]
    stacks: RowChanges<ServiceName, super::StackRecord>,
    #[serde(deserialize_with = "deserialize_trailing")]
    backup_requests: RowChanges<SlotId, quorate_model::units::WallMs>,
    #[serde(deserialize_with = "deserialize_trailing")]
    address_range: Option<quorate_model::names::AddressRange>,
    #[serde(deserialize_with = "deserialize_trailing")]
    copy_trust: RowChanges<SlotId, super::CopyTrust>,
    #[serde(deserialize_with = "deserialize_trailing")]
    cluster_backup: Option<Arc<super::ClusterBackup>>,
    #[serde(deserialize_with = "deserialize_trailing")]
    rebuild: Option<Arc<super::RebuildRecord>>,
    #[serde(deserialize_with = "deserialize_trailing")]
    lost_data: RowChanges<SlotId, NodeId>,
    #[serde(deserialize_with = "deserialize_trailing")]
    restores: RowChanges<SlotId, super::SlotRestore>,
    #[serde(deserialize_with = "deserialize_trailing")]
    copy_histories: RowChanges<SlotId, super::CopyHistory>,
    #[serde(deserialize_with = "deserialize_trailing")]
    database_versions: RowChanges<ServiceName, super::DatabaseVersions>,
    #[serde(deserialize_with = "deserialize_trailing")]
    project_databases: RowChanges<quorate_model::ids::GroupName, super::ProjectDatabaseRecord>,
}

fn deserialize_trailing<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(
    from: D,
) -> Result<T, D::Error> {
    Ok(T::deserialize(from).unwrap_or_default())
}

/// The fields of a part that are not tables.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct PartHead {
    cluster: ClusterRecord,
    level: FeatureLevel,
    secret_change: Option<SecretChange>,
    requires_encryption: bool,
}

impl PartHead {
    fn of_part(part: &State) -> Self {
        Self {
            cluster: part.cluster.clone(),
            level: part.level,
            secret_change: part.secret_change.clone(),
            requires_encryption: part.requires_encryption,
        }
    }
}

impl PartUpdate {
    pub fn between(sent: &State, part: &State) -> Self {
        Self {
            revision: part.revision,
            head: Some(PartHead::of_part(part)).filter(|head| *head != PartHead::of_part(sent)),
            scope: part.scope.clone().filter(|_| part.scope != sent.scope),
            nodes: part.nodes.changes_since(&sent.nodes),
            services: part.services.changes_since(&sent.services),
            slots: part.slots.changes_since(&sent.slots),
            operations: part.operations.changes_since(&sent.operations),
            purges: part.purges.changes_since(&sent.purges),
            tokens: part.tokens.changes_since(&sent.tokens),
            primaries: part.primaries.changes_since(&sent.primaries),
            project_databases: part.project_databases.changes_since(&sent.project_databases),
            holds: part.holds.changes_since(&sent.holds),
            jobs: part.jobs.changes_since(&sent.jobs),
            open_runs: part.open_runs.changes_since(&sent.open_runs),
            configs: part.configs.changes_since(&sent.configs),
            artifacts: part.artifacts.changes_since(&sent.artifacts),
            ports: part.ports.changes_since(&sent.ports),
            patience: part.patience.changes_since(&sent.patience),
            data: part.data.changes_since(&sent.data),
            copy_trust: part.copy_trust.changes_since(&sent.copy_trust),
            copy_histories: part.copy_histories.changes_since(&sent.copy_histories),
            standbys: part.standbys.changes_since(&sent.standbys),
            restore_requests: part.restore_requests.changes_since(&sent.restore_requests),
            restores: part.restores.changes_since(&sent.restores),
            data_backups: part.data_backups.changes_since(&sent.data_backups),
            runs: part.runs.changes_since(&sent.runs),
            stacks: part.stacks.changes_since(&sent.stacks),
            database_versions: part.database_versions.changes_since(&sent.database_versions),
            backup_requests: part.backup_requests.changes_since(&sent.backup_requests),
            cluster_backup: (part.cluster_backup != sent.cluster_backup).then(|| part.cluster_backup.clone()),
            rebuild: part.rebuild.clone().filter(|_| part.rebuild != sent.rebuild),
            lost_data: part.lost_data.changes_since(&sent.lost_data),
            address_range: part.address_range,
            max_loss: Some(part.max_loss).filter(|max_loss| *max_loss != sent.max_loss),
        }
    }

    /// Applies the update to the part that the stream's earlier updates built.
    pub fn apply_to(self, part: &mut State) {
        part.revision = self.revision;
        if let Some(PartHead { cluster, level, secret_change, requires_encryption }) = self.head {
            (part.cluster, part.level) = (cluster, level);
            (part.secret_change, part.requires_encryption) = (secret_change, requires_encryption);
        }
        part.scope = self.scope.or(part.scope.take());
        for (slot, record) in self.slots {
            match record {
                Some(record) => part.slots.insert(slot, record),
                None => drop(part.slots.remove(&slot)),
            }
        }
        part.nodes.apply_changes(self.nodes);
        part.services.apply_changes(self.services);
        part.operations.apply_changes(self.operations);
        part.runs.apply_changes(self.runs);
        part.purges.apply_changes(self.purges);
        part.tokens.apply_changes(self.tokens);
        part.primaries.apply_changes(self.primaries);
        part.project_databases.apply_changes(self.project_databases);
        part.holds.apply_changes(self.holds);
        part.jobs.apply_changes(self.jobs);
        part.open_runs.apply_changes(self.open_runs);
        part.configs.apply_changes(self.configs);
        part.artifacts.apply_changes(self.artifacts);
        part.ports.apply_changes(self.ports);
        part.patience.apply_changes(self.patience);
        part.data.apply_changes(self.data);
        part.stacks.apply_changes(self.stacks);
        part.database_versions.apply_changes(self.database_versions);
        part.backup_requests.apply_changes(self.backup_requests);
        part.copy_trust.apply_changes(self.copy_trust);
        part.copy_histories.apply_changes(self.copy_histories);
        part.standbys.apply_changes(self.standbys);
        part.restore_requests.apply_changes(self.restore_requests);
        part.restores.apply_changes(self.restores);
        part.data_backups.apply_changes(self.data_backups);
        if let Some(settings) = self.cluster_backup {
            part.cluster_backup = settings;
        }
        part.rebuild = self.rebuild.or(part.rebuild.take());
        part.lost_data.apply_changes(self.lost_data);
        part.address_range = self.address_range;
        part.max_loss = self.max_loss.unwrap_or(part.max_loss);
    }
}
