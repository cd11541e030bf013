//! When and how a job runs. `job` reads this from a service file.

use serde::{Deserialize, Serialize};

use crate::ids::ServiceName;
use crate::units::Millis;

/// When and how a job runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobPolicy {
    /// The schedules, as written.
    pub schedules: Vec<String>,
    /// The time zone of the schedules.
    pub time_zone: String,
    /// Every scheduled time is delayed by a fixed, per-job fraction of this.
    pub spread: Millis,
    /// The job also runs whenever this other job succeeds.
    pub after: Option<ServiceName>,
    /// How many runs may be in progress at once.
    pub max_running: u32,
    /// True if a new run stops the previous one.
    pub replaces: bool,
    /// How many missed times are caught up; the most recent ones are chosen.
    pub catch_up: u32,
    /// A run that has not started this long after its scheduled time is missed.
    pub start_within: Option<Millis>,
    /// The timeout of each attempt.
    pub timeout: Option<Millis>,
    /// Further attempts after a failure.
    pub retries: u32,
    /// The shortest and the longest delay before a retry.
    pub backoff: (Millis, Millis),
    /// True to retry an attempt whose node or worker was lost.
    pub retries_lost: bool,
    /// The number of shards in each run.
    pub shards: u32,
    /// The group of worker programs that execute the runs instead of nodes.
    pub workers: Option<ServiceName>,
    /// How many successful runs are retained.
    pub good_history: u32,
    /// How many unsuccessful runs are retained.
    pub bad_history: u32,
}

impl Default for JobPolicy {
    fn default() -> Self {
        Self {
            schedules: Vec::new(),
            time_zone: "UTC".to_owned(),
            spread: Millis(0),
            after: None,
            max_running: 1,
            replaces: false,
            catch_up: 1,
            start_within: None,
            timeout: None,
            retries: 0,
            backoff: (Millis(10_000), Millis(300_000)),
            retries_lost: true,
            shards: 1,
            workers: None,
            good_history: 10,
            bad_history: 10,
        }
    }
}

impl JobPolicy {
    /// True if both policies yield the same scheduled times.
    pub fn has_same_times(&self, other: &Self) -> bool {
        (&self.schedules, &self.time_zone, self.spread) == (&other.schedules, &other.time_zone, other.spread)
    }

    /// Describes the job's triggers in a few words.
    pub fn describe_triggers(&self) -> String {
        let zone = if self.time_zone == "UTC" { String::new() } else { format!(" {}", self.time_zone) };
        let times = (!self.schedules.is_empty()).then(|| self.schedules.join("; ") + &zone);
        let triggers: Vec<String> =
            times.into_iter().chain(self.after.iter().map(|job| format!("after {job}"))).collect();
        if triggers.is_empty() { "by hand".to_owned() } else { triggers.join("; ") }
    }
}
