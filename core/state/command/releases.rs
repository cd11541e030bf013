//! The commands that begin and advance a project's release.

use std::collections::{BTreeMap, BTreeSet};

use quorate_model::ids::{GroupName, ServiceName};
use quorate_model::level::FeatureLevel;
use serde::{Deserialize, Serialize};

use super::data::ExistingData;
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
}

impl ReleaseStep {
    pub(super) fn required_level(&self) -> FeatureLevel {
        match self {
            Self::Prepared | Self::Through(_) | Self::Fail { .. } | Self::Conclude => FeatureLevel::V0_13,
            Self::PreparedWithBaselines(_) | Self::HaltWriters | Self::ConcludeUnchanged => {
                FeatureLevel::V0_14
            }
        }
    }
}
