//! Jobs: work that is run at set times, after another job, or by hand. A job is kept as a service whose slots are wanted
//! only while a run has them, so leases, evidence and the guard hold for it unchanged.

mod clock;
mod run;
mod schedule;
#[cfg(test)]
mod schedule_tests;

pub use clock::{AgreedTime, WallClocks};
pub use run::{
    Attempt, AttemptEnd, JobRun, RunCause, RunKey, RunOutcome, RunResult, Runner, Shard, ShardStatus,
};
pub use schedule::{
    DueTimes, Timetable, check_schedule, describe_next_times, format_in_zone, format_utc, parse_time_zone,
};

/// Runs of one job that may wait for their turn.
pub const MAX_WAITING_RUNS: u32 = 100;
