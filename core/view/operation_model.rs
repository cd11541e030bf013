//! Operations as people and scripts see them. Scripts rely on the field names.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::fencing::FenceRunView;
use crate::ids::{NodeId, OperationId};
use crate::units::WallMs;

/// An operation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct OperationView {
    /// Its number.
    pub id: OperationId,
    /// Which kind.
    pub kind: OperationKindView,
    /// The node, slot or service it is about.
    pub target: String,
    /// Where to, for migrations.
    pub to: Option<NodeId>,
    /// The drain it belongs to.
    pub parent: Option<OperationId>,
    /// The phase's name.
    pub phase: String,
    /// Steps or moves done.
    pub done: u64,
    /// Of how many.
    pub total: u64,
    /// Bytes copied.
    pub bytes: u64,
    /// Bytes to copy.
    pub bytes_total: u64,
    /// Bytes a second.
    pub rate: u64,
    /// Expected time left.
    pub eta_ms: Option<u64>,
    /// The latest end there can be, on the wall clock.
    pub worst_case_end: Option<WallMs>,
    /// What blocks it.
    pub blocked: Vec<BlockedView>,
    /// How it ended: `done`, `rolled back: ..`, `failed: ..`, `cancelled`.
    pub result: Option<String>,
    /// Who asked.
    pub by: String,
    /// When.
    pub begun_at: WallMs,
    /// When it ended.
    pub ended_at: Option<WallMs>,
    /// Can it be cancelled?
    pub cancellable: bool,
    /// Why it was asked for.
    pub reason: String,
    /// What happened, oldest first, bounded.
    pub history: Vec<NoteView>,
    /// How far a fencing is; absent for other kinds.
    pub fence: Option<FenceRunView>,
}

/// One line of an operation's history.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NoteView {
    /// When.
    pub at: WallMs,
    /// What was done or said.
    pub text: String,
}

/// Kinds of operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum OperationKindView {
    /// Empties a node.
    Drain,
    /// Moves a slot.
    Migration,
    /// Replaces a service's instances.
    Rollout,
    /// Proves a node off.
    Fence,
}

/// One thing that blocks an operation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BlockedView {
    /// What is blocked.
    pub what: String,
    /// By what.
    pub why: String,
}
