//! The shutdown of a host, as a view shows it.

use quorate_model::ids::NodeId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// How far the shutdown of a host has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ShutdownView {
    /// The node is handing its work over.
    InProgress,
    /// Nothing runs on the host, and it is expected back.
    Complete,
}

impl ShutdownView {
    /// The node's state in a table.
    pub fn name(self) -> &'static str {
        match self {
            Self::InProgress => "stopping",
            Self::Complete => "shut down",
        }
    }

    pub(crate) fn describe(self, node: &NodeId) -> String {
        match self {
            Self::InProgress => format!("{node} is shutting down"),
            Self::Complete => format!("{node} has shut down"),
        }
    }
}
