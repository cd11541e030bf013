//! The release of a project as plain data. Scripts rely on the field names.

use quorate_model::ids::{GroupName, ServiceName};
use quorate_model::units::WallMs;
use quorate_state::Act;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A project's newest release, while that is being rolled out or after it has failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ProjectReleaseView {
    pub project: GroupName,
    /// The name by which a command means the whole project.
    pub name: ServiceName,
    pub number: u64,
    /// The services that it runs to completion.
    pub steps: Vec<ServiceName>,
    /// The services whose new version waits for its turn.
    pub waiting: Vec<ServiceName>,
    /// Set once the release is held or was taken back.
    pub failure: Option<ReleaseFailureView>,
}

/// Why a release has failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReleaseFailureView {
    /// The service that has failed, or `PROJECT.stack` if it no longer exists.
    pub service: ServiceName,
    pub because: String,
    /// Absent while the release is held.
    pub taken_back_at: Option<WallMs>,
    /// True if the release is held because its rollback was refused.
    pub is_way_back_refused: bool,
}

impl ProjectReleaseView {
    pub fn is_held(&self) -> bool {
        self.failure.as_ref().is_some_and(|failure| failure.taken_back_at.is_none())
    }

    /// `None` if the cluster has tried that in vain.
    pub fn advise_rollback(&self) -> Option<Act> {
        let is_refused = self.failure.as_ref().is_some_and(|failure| failure.is_way_back_refused);
        (!is_refused).then(|| Act::RollBack(self.name.clone(), None))
    }

    /// Such as `has failed and is held`.
    pub fn describe_fate(&self) -> &'static str {
        match self.failure {
            None => "is being rolled out",
            Some(_) if self.is_held() => "has failed and is held",
            Some(_) => "failed and was rolled back",
        }
    }

    /// A sentence without its full stop.
    pub fn describe(&self) -> String {
        let reason = self.failure.as_ref().map(|it| format!(": {}", it.because)).unwrap_or_default();
        format!("Release {} of {} {}{reason}", self.number, self.project, self.describe_fate())
    }
}
