//! Releases of projects and rollouts of services, and how a client follows them.

pub(crate) mod follow;
pub(crate) mod follow_stage;
pub(crate) mod history;
pub(crate) mod projects;
pub(crate) mod rehearsals;
pub(crate) mod rollouts;
pub(crate) mod sources;
