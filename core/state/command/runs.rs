//! The verdict that is recorded with the end of a run.

use serde::{Deserialize, Serialize};

/// What happens to a slot after one of its runs has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RunVerdict {
    /// The instance restarts according to its restart policy.
    Restarts,
    /// The restart policy does not restart the instance: its work is done, or has failed permanently.
    Finished,
    /// The instance has failed too often on this node, and moves to another.
    LeavesNode,
}
