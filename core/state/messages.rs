//! Sentences about a node that a recovery left behind.

use quorate_model::ids::{Epoch, NodeId};

/// Why a node with data from before a recovery is refused, without the remedy.
pub fn describe_left_behind(node: &NodeId, data: Epoch, cluster: Epoch) -> String {
    format!("{LEFT_BEHIND_PREFIX} {cluster}, and the data of {node} are of epoch {data}")
}

/// How [`describe_left_behind`] begins. A joining node recognizes the refusal by these words, which every release sends.
pub const LEFT_BEHIND_PREFIX: &str = "the cluster goes on in epoch";
