//! The commands that begin and advance a project's release.

use std::collections::{BTreeMap, BTreeSet};

use quorate_model::ids::{GroupName, ServiceName, SlotId, Version};
use quorate_model::level::FeatureLevel;
use serde::{Deserialize, Serialize};

use super::Command;
use super::data::{DataChange, ExistingData};
use crate::SiteBaseline;

/// What a deploy of a project asks for, beside its specs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleaseOrder {
    pub project: GroupName,
    pub commit: Option<String>,
    pub data: Option<ExistingData>,
    /// The services and jobs to delete once the release is done.
    pub pruned: BTreeSet<ServiceName>,
    /// The unfinished release that this one may replace. Any other makes the deploy wait for its turn.
    pub replaces: Option<u64>,
}

impl ReleaseOrder {
    pub fn new(project: GroupName) -> Self {
        Self { project, commit: None, data: None, pruned: BTreeSet::new(), replaces: None }
    }
}

/// A choice of a stack's data, and the release that is to run on them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataRollbackOrder {
    pub slot: SlotId,
    pub release: u64,
    pub with_values: bool,
    /// The restore of a backup, or the choice of a copy.
    pub change: DataChange,
}

impl DataRollbackOrder {
    /// The rollback that changes the same code, and no data.
    pub fn to_plain_rollback(&self) -> Command {
        let service = self.slot.service.clone();
        let to = Some(Version(self.release));
        if self.with_values {
            Command::RollBackWithValues { service, to }
        } else {
            Command::RollBack { service, to }
        }
    }

    pub(super) fn to_command_line(&self) -> String {
        let choice = self.change.to_command_line(&self.slot).unwrap_or_default();
        let values = if self.with_values { " --with-values" } else { "" };
        format!("rollback {} --to {}{values} --with-data ({choice})", self.slot.service, self.release)
    }
}

impl Command {
    /// The change of data that this command makes, alone or with a release.
    pub fn find_data_change(&self) -> Option<(&SlotId, &DataChange)> {
        match self {
            Self::ChangeData(slot, change) => Some((slot, change)),
            Self::RollBackWithData(order) => Some((&order.slot, &order.change)),
            _ => None,
        }
    }
}

/// What the planner has observed of a release.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReleaseStep {
    /// The project's nodes have the images.
    Prepared,
    /// These services are healthy in their new versions, or have completed.
    Through(Vec<ServiceName>),
    Fail {
        service: ServiceName,
        because: String,
    },
    /// The release has failed and no step runs any more, so it is taken back or held.
    Conclude,
    /// Like `Prepared`, with what the project's sites have answered before the release.
    PreparedWithBaselines(BTreeMap<ServiceName, SiteBaseline>),
    /// The release has failed, and its new versions have not changed their data so far. They stop for a last inspection.
    HaltWriters,
    /// The halted versions have left their data unchanged, so the release is taken back.
    ConcludeUnchanged,
    /// The project's nodes have the images, so the release asks for the backup that it takes first.
    BackUp,
    /// This earlier release is to return with its data. Its node has the images, unless this says why not.
    FetchedForData(Option<String>),
}

impl ReleaseStep {
    pub(super) fn required_level(&self) -> FeatureLevel {
        match self {
            Self::Prepared | Self::Through(_) | Self::Fail { .. } | Self::Conclude => FeatureLevel::V0_13,
            Self::PreparedWithBaselines(_) | Self::HaltWriters | Self::ConcludeUnchanged => {
                FeatureLevel::V0_14
            }
            Self::BackUp | Self::FetchedForData(_) => FeatureLevel::V0_14,
        }
    }
}
