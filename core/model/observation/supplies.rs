//! How far a node is with the images and artifacts that it gets ready before an instance needs them.

use serde::{Deserialize, Serialize};

use crate::ids::Revision;

/// Identifies an image, one instance's copy of an artifact, or a prerequisite of a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SupplyKey(pub u64);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SupplyReport {
    pub key: SupplyKey,
    /// The revision that the node had applied when this attempt began. An outcome from before an operation says nothing
    /// about that operation: the image may have been pruned since, or the registry repaired.
    pub tried_at: Revision,
    pub stage: SupplyStage,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SupplyStage {
    /// The words follow the node's name, such as `pulls nginx:1.27`.
    Fetching(String),
    Ready,
    /// The node tries again later.
    Failed(String),
    /// The node has only looked, and lacks it. That is no fault of the node.
    Absent,
}
