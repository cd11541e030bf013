//! Operations and events as people and scripts see them. Scripts rely on the field names.

use quorate_formats::events::read_result;
use quorate_model::event_kinds::{EventKind, EventSubject, OperationOutcome};
use quorate_model::ids::{NodeId, OperationId, Revision};
use quorate_model::units::WallMs;
use quorate_state::MigrationPhase;
use quorate_state::event::Severity;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::model::fencing::FenceRunView;

/// An operation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct OperationView {
    /// Its number.
    pub id: OperationId,
    /// The kind of operation.
    pub kind: OperationKindView,
    /// The node, slot or service it is about.
    pub target: String,
    /// The target node of a migration, or the node that carries out a fence operation.
    pub to: Option<NodeId>,
    /// The drain it belongs to.
    pub parent: Option<OperationId>,
    /// The phase's name.
    pub phase: String,
    /// Steps or moves done.
    pub done: u64,
    /// The total number of steps or moves.
    pub total: u64,
    /// Bytes copied.
    pub bytes: u64,
    /// Bytes to copy.
    pub bytes_total: u64,
    /// The copy rate, in bytes per second.
    pub rate: u64,
    /// Expected time left.
    pub eta_ms: Option<u64>,
    /// The worst-case end, on the wall clock. Absent if no timeout bounds the operation, as when data are copied.
    pub worst_case_end: Option<WallMs>,
    /// What blocks it.
    pub blocked: Vec<BlockedView>,
    /// How it ended: `done`, `rolled back: ..`, `failed: ..`, `cancelled`.
    pub result: Option<String>,
    /// How it ended, for programs. Null while it runs, and if it comes from a node of an earlier release.
    #[serde(default)]
    pub outcome: Option<OperationOutcome>,
    /// Who requested the operation.
    pub by: String,
    /// When the operation began.
    pub begun_at: WallMs,
    /// When it ended.
    pub ended_at: Option<WallMs>,
    /// True if the operation can be cancelled.
    pub cancellable: bool,
    /// Why the operation was requested.
    pub reason: String,
    /// What happened, oldest first, bounded.
    pub history: Vec<NoteView>,
    /// The progress of a fence operation; absent for other kinds.
    pub fence: Option<FenceRunView>,
}

impl OperationView {
    pub fn is_in_phase(&self, phase: MigrationPhase) -> bool {
        self.phase == phase.name()
    }

    /// How it ended, also for an operation from a node that sends no outcome. `None` while it runs.
    pub fn outcome(&self) -> Option<OperationOutcome> {
        self.outcome.or_else(|| Some(read_result(self.result.as_deref()?).0))
    }

    /// Why it failed, was rolled back or was not needed any more.
    pub fn end_reason(&self) -> Option<&str> {
        read_result(self.result.as_deref()?).1
    }
}

/// One line of an operation's history.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NoteView {
    /// When the step happened.
    pub at: WallMs,
    /// The description of the step.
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
    /// Powers a node off and verifies the result.
    Fence,
    /// A kind from a later release. No node sends it; a client reads an unknown kind as this one.
    #[schemars(skip)]
    Other,
}

/// One thing that blocks an operation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BlockedView {
    /// What is blocked.
    pub what: String,
    /// The cause.
    pub why: String,
    /// If no node fits: the reason that most of the other nodes have.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub main_refusal: Option<String>,
}

/// One event.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct EventView {
    /// The revision that produced the event.
    pub revision: Revision,
    /// The proposer's wall clock.
    pub at: WallMs,
    /// The severity.
    pub level: Severity,
    /// The subject, such as `node n2` or `web/0`.
    #[serde(with = "quorate_formats::stored")]
    #[schemars(with = "String")]
    pub subject: EventSubject,
    /// What happened, for programs. Null if the event comes from a node of an earlier release.
    #[serde(default)]
    pub kind: Option<EventKind>,
    /// What happened, in a sentence.
    pub text: String,
    /// The operator who caused the event, if any.
    pub by: Option<String>,
}
