//! Jobs: work that runs on a schedule, after another job, or on request. A job is stored as a service whose slots are
//! wanted only while a run uses them, so leases, evidence and the guard apply to it unchanged. An attempt is never
//! restarted in place. A retry is a new grant. Between runs, the guard omits a job's slots from its reports. Otherwise
//! thousands of jobs would travel with each heartbeat.

mod clock;
mod crontab;
mod dialects;
mod run;
mod schedule;
#[cfg(test)]
mod schedule_tests;

pub use clock::{AgreedTime, WallClocks};
pub use crontab::CrontabLine;
pub use dialects::{explain_ignored_zone, notes_on_schedule};
pub use run::{
    Attempt, AttemptEnd, JobRun, RunCause, RunKey, RunOutcome, RunResult, Runner, Shard, ShardStatus,
};
pub use schedule::{
    DueTimes, Timetable, check_schedule, describe_next_times, format_in_zone, format_utc, parse_time_zone,
};

/// The maximum number of queued runs per job.
pub const MAX_WAITING_RUNS: u32 = 100;
