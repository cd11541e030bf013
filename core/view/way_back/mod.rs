//! Plans every way back: a rollback, a restore, the choice of a copy, a recovery and a rebuild.
//!
//! A [`WayBackPlan`] says what will run, on which data of which moment, and what is left behind. Dry runs, confirmations and
//! the cockpit all print it through `wording`. Scripts rely on the field names.

mod data_choice;
mod data_rollback;
mod databases;
mod recovery;
mod rollback;
mod wording;

use quorate_model::data_backup::BackupId;
use quorate_model::ids::{NodeId, ServiceName, SlotId, Version};
use quorate_model::units::WallMs;
use quorate_state::{FoundBackup, State, StepMismatch};
pub use recovery::{KnownCluster, plan_rebuild};
pub use rollback::plan_rollback;
use serde::{Serialize, Serializer};
pub use wording::WayBackLine;

pub use self::data_choice::plan_data_choice;
pub use self::data_rollback::{OfferedBackup, PlannedLoss, ReleaseOfData, plan_data_rollback};
pub use self::databases::{DatabaseFate, PlannedDatabase};

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct WayBackPlan {
    pub kind: WayBackKind,
    pub runs: Vec<PlannedRun>,
    /// An entry with a path is an exception from the entry of the same owner without one.
    pub data: Vec<PlannedData>,
    pub left_behind: Vec<LeftBehindData>,
    /// The data that will not have the steps of the release that runs on them.
    pub step_mismatches: Vec<StepMismatch>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub databases: Vec<PlannedDatabase>,
    /// Of a rollback with data.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub loss: Option<PlannedLoss>,
    /// Of a rollback that leaves a later step on the data.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub offered_backup: Option<OfferedBackup>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub release_of_data: Option<ReleaseOfData>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum WayBackKind {
    Rollback,
    RollbackWithData,
    Restore,
    UseCopy,
    Empty,
    Recovery,
    Rebuild,
}

/// A project or a single service.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct PlannedRun {
    pub name: String,
    /// The release whose code will run.
    pub release: Option<u64>,
    /// The version to which a single service returns.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<Version>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct PlannedData {
    #[serde(serialize_with = "write_slot")]
    pub owner: SlotId,
    /// A volume or a folder of the host; `None` for all data of the owner.
    pub path: Option<String>,
    pub source: PlannedSource,
    pub node: Option<NodeId>,
    pub backup: Option<BackupId>,
    /// The data have every write that was acknowledged before this time.
    #[serde(serialize_with = "write_time")]
    pub earliest: Option<WallMs>,
    /// They have no write that began after this time.
    #[serde(serialize_with = "write_time")]
    pub latest: Option<WallMs>,
    /// The place that the earlier version names, and that a rollback does not mount.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub instead_of: Option<String>,
    /// Why the source is unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub doubt: Option<DataDoubt>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum PlannedSource {
    /// They have every write.
    Newest,
    Backup,
    StandbyCopy,
    OlderCopy,
    Empty,
    Unknown,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum DataDoubt {
    /// The node with the newest data is gone, or has lost them.
    NewestOutOfReach,
    /// The members of a database have yet to elect a primary.
    Election,
    /// The record is as old as a snapshot, and the nodes have yet to report.
    Unreported,
    /// An earlier choice of data is still being carried out.
    OpenChoice,
    /// Only the node knows whether this folder of the host belongs to the chosen copy.
    FolderOfCopy,
    /// No node has read the repository for this plan.
    UnreadRepository,
    /// The repository offers no backup to start on, for this reason.
    NoBackup(String),
}

/// Data with writes that the planned ones lack.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct LeftBehindData {
    #[serde(serialize_with = "write_slot")]
    pub owner: SlotId,
    pub path: Option<String>,
    pub node: Option<NodeId>,
    /// Writes from this time on may be only here. `None` if that may be true of any.
    #[serde(serialize_with = "write_time")]
    pub since: Option<WallMs>,
}

fn write_slot<S: Serializer>(slot: &SlotId, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(slot)
}

fn write_time<S: Serializer>(time: &Option<WallMs>, serializer: S) -> Result<S::Ok, S::Error> {
    let stamp = time.and_then(|at| jiff::Timestamp::from_millisecond(at.0.try_into().ok()?).ok());
    stamp.map(|stamp| format!("{stamp:.3}")).serialize(serializer)
}

impl WayBackPlan {
    fn new(kind: WayBackKind, runs: Vec<PlannedRun>) -> Self {
        Self {
            kind,
            runs,
            data: Vec::new(),
            left_behind: Vec::new(),
            step_mismatches: Vec::new(),
            databases: Vec::new(),
            loss: None,
            offered_backup: None,
            release_of_data: None,
        }
    }
}

impl PlannedRun {
    /// The project of this service with its current release, or else the service itself.
    fn of_service(state: &State, name: &ServiceName) -> Self {
        let project = state.find_owning_project(name);
        Self {
            name: project.map_or_else(|| name.stack_name().to_owned(), ToString::to_string),
            release: project.and_then(|project| Some(state.current_release(project)?.0)),
            version: None,
        }
    }
}

impl PlannedData {
    fn new(owner: &SlotId, source: PlannedSource, node: Option<&NodeId>) -> Self {
        Self {
            owner: owner.clone(),
            path: None,
            source,
            node: node.cloned(),
            backup: None,
            earliest: None,
            latest: None,
            instead_of: None,
            doubt: None,
        }
    }

    fn unknown(owner: &SlotId, doubt: DataDoubt, node: Option<&NodeId>) -> Self {
        Self { doubt: Some(doubt), ..Self::new(owner, PlannedSource::Unknown, node) }
    }

    fn of_backup(owner: &SlotId, found: &FoundBackup) -> Self {
        Self {
            backup: Some(found.id),
            earliest: Some(found.moment.from),
            latest: Some(found.moment.until),
            ..Self::new(owner, PlannedSource::Backup, None)
        }
    }

    /// The data that the slot has now, for a way back that leaves them alone.
    fn untouched(state: &State, owner: &SlotId) -> Self {
        let node = state.find_data_node(owner);
        let has_choice = state.data.get(owner).is_some_and(|data| data.choice.is_some());
        if has_choice || state.find_wanted_backup(owner).is_some() {
            Self::unknown(owner, DataDoubt::OpenChoice, node)
        } else if state.is_data_home_lost(owner) || state.find_reverted_home(owner).is_some() {
            Self::unknown(owner, DataDoubt::NewestOutOfReach, node)
        } else {
            Self::new(owner, PlannedSource::Newest, node)
        }
    }

    fn is_database(&self) -> bool {
        self.path.as_deref() == Some(quorate_model::stack_volumes::RestoreScope::DATABASE)
    }

    fn at_path(&self, path: &str) -> Self {
        Self { path: Some(path.to_owned()), ..self.clone() }
    }
}
