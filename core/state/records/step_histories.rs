//! The record of which steps have run on a slot's data, on their earlier generations, and on their backups.

use std::collections::{BTreeMap, BTreeSet};

use quorate_model::data_backup::BackupId;
use quorate_model::ids::{GroupName, NodeId, Revision, ServiceName, Token};
use quorate_model::units::WallMs;
use serde::{Deserialize, Serialize};

/// One successful run of a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct StepRun {
    /// The release that ran it. A rollback counts as the release that it deploys again.
    pub release: u64,
    /// When that release began. A rebuilt cluster or a new project may use the same number again.
    pub released_at: WallMs,
    pub ended_at: WallMs,
    /// The run digest of the step's spec.
    pub digest: u64,
}

/// What one step has done to some data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StepMark {
    pub project: GroupName,
    pub step: ServiceName,
    /// The volume or folder that was restored by itself. `None` stands for all others.
    pub part: Option<String>,
    /// Its latest run on those data. `None` if it has never run on them.
    pub run: Option<StepRun>,
    /// True if the data may also have a later run, in whole or in part.
    pub is_uncertain: bool,
}

/// The marks of all steps on some data.
pub type StepHistory = Vec<StepMark>;

/// The backups whose tags say which steps have run on them, grouped by that history.
pub type BackupSteps = Vec<(StepHistory, Vec<BackupId>)>;

/// A time in which the data had the same history.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StepPeriod {
    /// The generation in which it began.
    pub generation: Token,
    /// True if that generation began with this history, and false if a step ended during it.
    pub begins_generation: bool,
    pub revision: Revision,
    pub since: WallMs,
    pub history: StepHistory,
}

/// The steps whose marks came with other data. Only these can be a mismatch: that a release runs on the schema of a later
/// one is the ordinary result of a rollback.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StepDoubts {
    /// The data may lack the run that a release needs, now or after a rollback.
    pub inherited: BTreeSet<ServiceName>,
    /// The data came with a later run than that of the deployed step, whose digest is the value.
    pub ahead: BTreeMap<ServiceName, Option<u64>>,
}

/// When a standby node asked for its copy. Only that node knows, so the planner records it once the copy is chosen.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DatedCopy {
    pub node: NodeId,
    pub generation: Token,
    pub taken_at: WallMs,
}

/// The members of a service with a primary share the record of the first.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotSteps {
    /// The oldest comes first, and the last describes the current data.
    pub periods: Vec<StepPeriod>,
    /// The latest generation that began with other data. A step that was granted before it has not run on them.
    pub replaced: Token,
    pub doubts: StepDoubts,
    pub backups: BackupSteps,
    pub dated_copy: Option<DatedCopy>,
}
