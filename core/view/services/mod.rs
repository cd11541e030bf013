//! The rows of services, jobs and their instances.

pub(crate) mod assets;
pub(crate) mod ended_runs;
pub(crate) mod exit_advice;
pub(crate) mod failures;
pub(crate) mod file_updates;
pub(crate) mod gaps;
pub(crate) mod instances;
pub(crate) mod job_runs;
pub(crate) mod jobs;
pub(crate) mod primaries;
pub(crate) mod relations;
pub(crate) mod replica_counts;
pub(crate) mod rows;
pub(crate) mod sessions;
pub(crate) mod stacks;
pub(crate) mod without_secrets;
