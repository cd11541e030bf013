//! The records of a project's releases, and of the one that is being rolled out.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_model::ids::{Revision, ServiceName};
use quorate_model::spec::ServiceSpec;
use quorate_model::units::WallMs;
use serde::{Deserialize, Serialize};

use super::runs::SlotRuns;

/// What one deploy of a project asked for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Release {
    /// When, for people.
    pub at: WallMs,
    pub by: String,
    pub commit: Option<String>,
    /// The earlier release that this one deploys again.
    pub restores: Option<u64>,
    /// Empty if the release can no longer be deployed, for example because one of its configurations was deleted.
    pub members: ReleaseMembers,
    pub fate: ReleaseFate,
    pub failure: Option<ReleaseFailure>,
    /// The revision that last changed this record.
    pub changed: Revision,
}

pub type ReleaseMembers = BTreeMap<ServiceName, ReleaseMember>;

/// A service or a job of a release.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleaseMember {
    #[serde(with = "quorate_formats::stored")]
    pub spec: Arc<ServiceSpec>,
    /// The runs that completed its work, by ordinal. They return with the spec, so that the work is not done again.
    pub completed: BTreeMap<u32, SlotRuns>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReleaseFate {
    /// It is being rolled out. If it has a failure, it only waits for the end of a step.
    Running,
    /// It became the current release.
    Done,
    /// It has failed, and stays as far as it came until an operator acts.
    Held,
    /// It has failed or was given up, and all services returned to what they were before.
    TakenBack,
    /// The next release began before this one was done.
    Replaced,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleaseFailure {
    /// `None` if an operator gave the release up.
    pub service: Option<ServiceName>,
    pub because: String,
}

/// The progress of a project's newest release, while that is running or held.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CandidateRelease {
    pub number: u64,
    /// The revision at which it began.
    pub since: Revision,
    /// True once the project's nodes have its images. No running service is touched before that.
    pub is_prepared: bool,
    /// What the services return to after a failure. It is empty until a first release is done.
    pub earlier: ReleaseMembers,
    /// The services and jobs that get other instances.
    pub changes: BTreeMap<ServiceName, ChangedMember>,
    /// The services that are deleted once the release is done.
    pub pruned: BTreeSet<ServiceName>,
    /// The services that the release has stopped, because another one takes their volume or port.
    pub displaced: BTreeSet<ServiceName>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangedMember {
    pub turn: ReleaseTurn,
    /// True if the service has the role of a step in this release.
    pub is_step: bool,
    /// True if an earlier version serves, restarts and fails over until the service's turn.
    pub keeps_serving: bool,
    /// True once a new version was granted, and so may have written data.
    pub has_started: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReleaseTurn {
    Waiting,
    Begun,
    /// Its new version was healthy everywhere, or has completed.
    Through,
}
