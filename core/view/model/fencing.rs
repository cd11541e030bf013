//! Fencing as people and scripts see it. Scripts rely on the field names.

use quorate_model::fencing::FenceAction;
use quorate_model::ids::{NodeId, OperationId};
use quorate_model::units::WallMs;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// How a node can be fenced.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct FencingView {
    /// The levels, tried in order. All methods of a level must succeed.
    pub levels: Vec<Vec<FenceMethodView>>,
    /// True if the node is fenced automatically when it is lost while holding exclusive instances.
    pub automatic: bool,
    /// The fence operation in progress.
    pub operation: Option<OperationId>,
    /// The node's fence operations that State retains, newest first.
    pub history: Vec<OperationId>,
    /// What the fence operation is waiting for or blocked by, with the remedy; `None` while an attempt is in progress.
    pub waiting: Option<String>,
    /// The node's exclusive instances, which need evidence before they can start elsewhere. The list is bounded.
    pub exclusive: Vec<String>,
    /// Milliseconds until the node is fenced automatically; absent if silence frees its instances before that. Without a
    /// quorum, this is an estimate of when the other side will fence the node.
    pub expected_ms: Option<u64>,
    /// True if the node counts as fenced only because an operator has attested that it is dead.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub attested: bool,
}

/// The progress of a fence operation.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct FenceRunView {
    /// The node that makes the current attempt.
    pub by: Option<NodeId>,
    /// The current method.
    pub method: String,
    /// The current level, counted from 1.
    pub level: u32,
    /// The number of levels.
    pub levels: u32,
    /// Attempts so far, over all levels.
    pub attempt: u32,
    /// The longest time that the current attempt can still take.
    pub left_ms: Option<u64>,
    /// The most recent output.
    pub output: String,
    /// True if an operator forced the operation, so that it continues even if the node answers.
    pub forced: bool,
}

/// One way to fence a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FenceMethodView {
    /// Its name.
    pub name: String,
    /// `agent`, `exec`, `docker`, `podman` or `virsh`.
    pub kind: String,
    /// Which agent, program or guest.
    pub device: String,
    pub action: FenceAction,
    /// The timeout of each call.
    pub timeout_ms: u64,
    /// The number of attempts before the next level is tried.
    pub attempts: u32,
    /// The delay before each attempt.
    pub delay_ms: u64,
    /// The nodes that have the required tools and could use the method now.
    pub able: Vec<NodeId>,
    /// The tools that other nodes lack.
    pub missing: Vec<MissingToolView>,
    /// The last test, which only reads the power state from the device.
    pub last_test: Option<FenceTestView>,
}

/// What one node lacks for a fence method.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MissingToolView {
    /// The node.
    pub node: NodeId,
    /// What is wrong.
    pub why: String,
    /// What to do.
    pub remedy: String,
}

/// The result of a test, which only reads the power state from a fence device.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FenceTestView {
    /// The node that tested it.
    pub by: NodeId,
    /// When the test ran.
    pub at: WallMs,
    /// How long it took.
    pub took_ms: u64,
    /// `on` or `off`.
    pub power: Option<String>,
    /// The error, if the test failed.
    pub error: Option<String>,
}
