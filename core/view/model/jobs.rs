//! Jobs as people and scripts see them.

use std::sync::Arc;

use quorate_model::ids::{GroupName, ServiceName, Version};
use quorate_model::job::{RunOutcome, Timetable};
use quorate_model::spec::ServiceSpec;
use quorate_model::units::WallMs;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::model::explanation::{Explanation, Headline};
use crate::releases::rollouts::VersionView;
use crate::services::job_runs::RunView;

/// A job. Scripts rely on the field names.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct JobView {
    /// Its name.
    pub name: ServiceName,
    /// Its group.
    pub group: Option<GroupName>,
    /// What triggers the job's runs.
    pub triggers: String,
    /// True if the schedule is paused.
    pub paused: bool,
    /// The next scheduled time.
    pub next: Option<WallMs>,
    /// The job's status, as a word and a sentence.
    pub verdict: Headline,
    /// The total number of successful runs.
    pub succeeded: u64,
    /// The total number of runs that failed, timed out, were lost or were missed.
    pub failed: u64,
    /// The median duration of the successful runs that State retains.
    pub usual_ms: Option<u64>,
    /// The start and the worst outcome of each recent quarter of an hour in which a run was due.
    pub timeline: Vec<(WallMs, RunOutcome)>,
    /// The open runs and a few ended runs, newest first.
    pub runs: Vec<RunView>,
    /// The version that the next attempt will use.
    pub version: Version,
    /// Its recent deployments, the newest first.
    pub versions: Vec<VersionView>,
    /// The stored spec.
    #[serde(with = "quorate_formats::stored")]
    #[schemars(with = "serde_json::Value")]
    pub spec: Arc<ServiceSpec>,
    /// The answer to `why`.
    pub why: Arc<Explanation>,
    /// Its data and their intended protection, unless the job is in a stack.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub declared_data: Vec<crate::DeclaredData>,
}

impl JobView {
    /// Returns the timetable from which later runs can be computed; `None` if no run is scheduled.
    pub fn to_timetable(&self) -> Option<Timetable> {
        self.next.and(self.spec.job.as_ref()).map(|policy| Timetable::of_job(&self.name, policy))
    }

    /// Such as `98% of 51`.
    pub fn describe_success_rate(&self) -> String {
        let all = self.succeeded + self.failed;
        (self.succeeded * 100).checked_div(all).map(|share| format!("{share}% of {all}")).unwrap_or_default()
    }
}
