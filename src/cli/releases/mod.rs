//! What `deploy`, `rollback` and `versions` do for a project that has releases.

mod failure;
pub(crate) mod fetch;
pub(crate) mod follow;
pub(crate) mod host_queue;
mod interrupt;
mod step_output;
pub(crate) mod turns;
pub(crate) mod versions;
pub(crate) mod with_data;
