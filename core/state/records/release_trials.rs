//! What an unfinished release is compared with, and what is known about the data of its new versions.

use std::collections::{BTreeMap, BTreeSet};

use quorate_model::front::FailureExtent;
use quorate_model::ids::{InstanceId, NodeId, ServiceName, Version};
use quorate_model::units::WallMs;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleaseTrial {
    /// The project's services with a host name that were healthy before the release.
    pub sites: BTreeMap<ServiceName, SiteBaseline>,
    /// When a new instance last became healthy. Earlier failures of visitors may be those of its start.
    pub watched_since: WallMs,
    /// The services of which the release has started only one instance. Nobody can vouch for the data of any other.
    pub writers: BTreeMap<ServiceName, TrialWriter>,
}

/// How well a service has served before a release.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SiteBaseline {
    pub serves_home_page: bool,
    /// The trouble that its visitors had, if any.
    pub trouble: Option<FailureExtent>,
    pub failing_pages: BTreeSet<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrialWriter {
    /// The first instance of the new version. Its node knows when that started.
    pub instance: InstanceId,
    pub node: NodeId,
    pub version: Version,
    pub stage: WriterStage,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum WriterStage {
    MayWrite,
    /// The release has failed. The instance stops and gets no successor, so that its node can inspect the data.
    Halted,
    Unchanged,
}
