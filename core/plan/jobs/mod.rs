//! Schedules jobs, and records how their attempts and all other runs have ended.

pub(crate) mod attempts;
pub(crate) mod ended_runs;
pub(crate) mod scheduler;
