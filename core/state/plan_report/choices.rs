//! What an operator can choose during an incident, and what each choice leads to. The planner works these out once, so
//! that status lines, countdowns, dialogs, `why` and `--dry-run` cannot disagree.
//!
//! Times are counted from the moment of the view that carries them. Programs rely on the field names.

use quorate_model::data_backup::BackupId;
use quorate_model::ids::{NodeId, OperationId, ServiceName};
use quorate_model::spec::Priority;
use quorate_model::units::{Millis, WallMs};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A situation that an operator may act on, with the choices that lead to different results.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Decision {
    pub question: Question,
    /// The least destructive choice comes first, and [`ChoiceAction::Wait`] last. Waiting is always listed; any other
    /// choice is listed only if it changes something.
    pub choices: Vec<Choice>,
    /// The best choice that the operator can take from the keyboard. It is `Wait` if no other choice brings an instance
    /// back sooner, or if that choice gives up data that waiting may still bring back.
    pub advised: ChoiceAction,
    /// True if the viewer has no quorum, so that this is an estimate of what the other side does.
    pub is_inferred: bool,
}

/// What a decision is about.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum Question {
    /// A node is lost or cut off, and some of its instances have not started elsewhere yet.
    LostNode { node: NodeId },
    /// An instance waits, because its newest data are on a node that cannot be reached.
    MissingData { slot: String, node: NodeId },
    /// An instance continued without its newest data, which are still on that node.
    DisplacedData { slot: String, node: NodeId },
    /// A drain cannot finish.
    StuckDrain { node: NodeId, operation: OperationId },
    /// A new version has failed, and is being rolled back or waits for an operator.
    FailedRollout { service: ServiceName },
    /// A service has no primary, and its election waits.
    Election { service: ServiceName },
}

/// One choice and its consequences.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Choice {
    pub action: ChoiceAction,
    /// The affected instances, by worst outcome of waiting and then by priority. Every choice of a decision lists the
    /// same instances in the same order. Empty if a node will be powered off although no instance waits for that.
    pub outcomes: Vec<ChoiceOutcome>,
    /// The number of further instances that are not listed.
    pub unlisted: u32,
    /// The time until a fence device is told to power off the decision's node, if this choice leads to that.
    pub powered_off_in_ms: Option<Millis>,
}

/// What an operator does.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum ChoiceAction {
    /// Does nothing.
    Wait,
    /// Repairs the network or restarts the host. This happens outside Quorate.
    BringBack { node: NodeId },
    /// Powers the node off through its fence device.
    Fence { node: NodeId },
    /// Powers the node off by hand, and attests that it is dead.
    Attest { node: NodeId },
    /// Starts the instance on the copy of its data that this node has. If the question is about displaced data, and this
    /// is their node, the instance goes back to them.
    UseCopy { slot: String, node: NodeId },
    /// Starts the instance with an empty folder.
    StartEmpty { slot: String },
    /// Keeps the data on which the instance runs now.
    KeepData { slot: String },
    /// Ends the drain.
    Uncordon { node: NodeId },
    /// Stops the service that is in the way.
    StopService { service: ServiceName },
    /// Returns to the last good version.
    RollBack { service: ServiceName },
    /// Promotes this member, although the election would wait.
    ForcePrimary { slot: String },
    /// Starts the instance on this backup, which was made at this time.
    RestoreBackup { slot: String, backup: BackupId, at: WallMs },
}

/// What a choice means for one instance. For a service with a primary, the outcome describes the primary role: it
/// "restarts" where and when another member is promoted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ChoiceOutcome {
    /// As `SERVICE/ORDINAL`.
    pub slot: String,
    pub priority: Priority,
    pub comeback: Comeback,
    pub loss: WriteLoss,
    /// The span of writes that is lost if fencing and reports take their usual time. Absent unless `loss` is a longer span.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expected_loss_ms: Option<Millis>,
}

/// Where and when an instance runs again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum Comeback {
    /// It runs, or runs again at once, on the node where it is.
    Stays { node: NodeId },
    /// It is started on this node after about this time.
    Restarts { node: NodeId, in_ms: Millis },
    /// It does not run until somebody acts.
    Down { until: DownCause },
}

/// What keeps an instance down.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum DownCause {
    /// Nothing proves that its old instance has stopped.
    Proof,
    /// Its data cannot be reached.
    Data,
    /// No node fits it.
    Placement,
    /// The service is stopped, or its version does not become healthy.
    Service,
    /// Something else, which `why` names.
    Other,
}

/// The writes that an instance no longer has after a choice. This is an upper bound, never a typical value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum WriteLoss {
    /// Nothing is lost, or the instance has no data.
    Nothing,
    /// The writes of at most this last span of time.
    UpTo { ms: Millis },
    /// Everything that was written after this time.
    Since { at: WallMs },
    /// Some writes may be lost, and no bound is known.
    Unknown,
    /// It starts empty.
    Everything,
}

impl Decision {
    pub fn find_choice(&self, action: &ChoiceAction) -> Option<&Choice> {
        self.choices.iter().find(|choice| choice.action == *action)
    }
}
