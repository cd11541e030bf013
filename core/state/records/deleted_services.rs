//! What is remembered of deleted services, and the orders to erase their data.

use quorate_model::ids::{Revision, Token};
use quorate_model::units::WallMs;
use serde::{Deserialize, Serialize};

/// A service that was deleted while a node had rules for operators.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FormerService {
    /// True if a non-admin deployed its last version.
    pub was_restricted: bool,
    /// When its deletion was complete.
    pub at: WallMs,
}

/// An order to erase all data that a deleted service left.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PurgeRecord {
    /// The revision of the order.
    pub ordered: Revision,
    /// The highest token whose data are erased. `None` (no limit) until the name is reused or the cluster is recovered.
    pub until: Option<Token>,
}
