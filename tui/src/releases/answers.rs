//! The questions about a project's releases, and their answers. No answer has the value of a variable.

use quorate_model::ids::{GroupName, ServiceName};
use quorate_model::units::WallMs;
use quorate_state::{ReleaseFate, ReleaseTurn};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReleaseQuery {
    pub project: GroupName,
    /// The earlier and the later release to compare; `None` asks for the list.
    pub pair: Option<(u64, u64)>,
}

#[derive(Debug, Clone)]
pub enum ReleaseAnswer {
    List(ReleaseList),
    Comparison(ReleaseComparison),
}

#[derive(Debug, Clone, Default)]
pub struct ReleaseList {
    /// The name by which a command means the whole project.
    pub name: String,
    /// Newest first.
    pub items: Vec<ListedRelease>,
    /// The newest release that was done.
    pub current: Option<u64>,
    /// The servers of that release that run another version now or are stopped, as the Compose file names them.
    pub departed: Vec<String>,
    pub has_all_departed: bool,
    /// True once the nodes have the images of the unfinished release.
    pub is_prepared: bool,
    /// True while it waits for the backup that it takes first.
    pub awaits_backup: bool,
    /// The service whose new version may have changed data, which keeps a failed release from going back by itself.
    pub irreversible: Option<String>,
    pub rehearsals: Vec<ListedRehearsal>,
}

#[derive(Debug, Clone)]
pub struct ListedRehearsal {
    /// The release that has followed it.
    pub release: Option<u64>,
    pub is_running: bool,
    pub has_failed: bool,
    pub has_warnings: bool,
    /// Such as `passed in 41 s`.
    pub outcome: String,
    pub findings: Vec<String>,
}

#[derive(Debug, Clone)]
pub struct ListedRelease {
    pub number: u64,
    /// `None` for a fate that only a later version of this program knows.
    pub fate: Option<ReleaseFate>,
    /// The steps that are known to have run to their end, if the release has failed.
    pub finished_steps: Vec<ServiceName>,
    pub at: WallMs,
    pub by: String,
    pub commit: Option<String>,
    /// The earlier release that this one deploys again.
    pub restores: Option<u64>,
    /// The backup that a rollback with data to this release would restore.
    pub fitting_backup: Option<String>,
    pub failure: Option<String>,
    pub failed_service: Option<ServiceName>,
    /// Its changes on one line, the longest form first.
    pub summaries: Vec<String>,
    /// The services that it changes.
    pub members: Vec<ReleasedService>,
}

#[derive(Debug, Clone)]
pub struct ReleasedService {
    pub service: ServiceName,
    /// Its name in the Compose file.
    pub label: String,
    /// The cluster keeps turns and steps only while a release is unfinished.
    pub turn: Option<ReleaseTurn>,
    pub is_step: bool,
}

#[derive(Debug, Clone, Default)]
pub struct ReleaseComparison {
    /// Each change, after the name of its service in the Compose file.
    pub changes: Vec<(String, String)>,
    pub file: Vec<FileDiffLine>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FileDiffLine {
    /// Begins a hunk, and names its service.
    Heading(String),
    Same(String),
    Removed(String),
    Added(String),
}

impl ListedRelease {
    pub(crate) fn is_unfinished(&self) -> bool {
        matches!(self.fate, Some(ReleaseFate::Running | ReleaseFate::Held))
    }
}

impl ReleaseList {
    /// Returns the release that was current when this one began.
    pub(crate) fn find_before(&self, number: u64) -> Option<u64> {
        let mut done = self.items.iter().filter(|release| release.fate == Some(ReleaseFate::Done));
        done.find(|release| release.number < number).map(|release| release.number)
    }

    pub(crate) fn find_unfinished(&self) -> Option<&ListedRelease> {
        self.items.first().filter(|release| release.is_unfinished())
    }
}
