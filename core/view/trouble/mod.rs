//! What is wrong: problems, the record of their episodes, alerts, notifications and incidents.

pub(crate) mod alerts;
pub(crate) mod cluster_problems;
pub(crate) mod episodes;
pub(crate) mod host_alerts;
pub(crate) mod host_units;
pub(crate) mod incident_tracker;
pub mod incidents;
pub(crate) mod notifying;
pub(crate) mod outages;
pub(crate) mod problem;
pub(crate) mod problem_log;
pub(crate) mod problems;
pub(crate) mod repeats;
pub(crate) mod room_alerts;
pub(crate) mod second_copies;
pub(crate) mod service_problems;
pub(crate) mod serving;
pub(crate) mod spans;
pub(crate) mod suspects;
