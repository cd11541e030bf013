//! How many instances of a service are wanted, running and healthy.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Counts of instances.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct ReplicaCounts {
    /// Wanted.
    pub wanted: u32,
    /// Running.
    pub running: u32,
    /// Running and healthy according to a recent report.
    pub healthy: u32,
}
