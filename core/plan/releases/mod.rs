//! Drives releases and rollouts, and waits for the images and artifacts that they need.

pub(crate) mod answers;
pub(crate) mod data;
pub(crate) mod image_traits;
pub(crate) mod progress;
pub(crate) mod rollout;
pub(crate) mod rollout_failure;
pub(crate) mod silent_engines;
pub(crate) mod supplies;
pub(crate) mod supply_reports;
pub(crate) mod waits;
