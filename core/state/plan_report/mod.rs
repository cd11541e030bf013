//! The output of `plan`: commands to propose, what waits and why, and previews. Nodes send these types to one another,
//! and `view` shows them. None of this is replicated state.

mod choices;
mod contents;
mod database_waits;
mod details;
mod evidence;
mod macros;
mod messages;
mod node_loss;
mod reasons;
mod refusals;
mod sent_reasons;
mod steps;

use std::collections::BTreeMap;
use std::sync::Arc;

pub use choices::{Choice, ChoiceAction, ChoiceOutcome, Comeback, Decision, DownCause, Question, WriteLoss};
pub use contents::{describe_contents, format_data_age};
pub use database_waits::{DatabaseWait, RotationWait};
pub use details::{
    DataRemedy, DataWait, OperationWait, RelationWait, StopPurpose, Throttle, UnreachableData, Unreadiness,
    UnusedStandby,
};
pub use evidence::{EvidenceStatus, FenceStatus, MissingStep, RecoverySummary, UselessSilence};
pub use messages::describe_refusals;
pub use node_loss::{DataFate, FailoverTrigger, JointLoss, LostInstance, MemberFate, NodeLoss};
use quorate_model::ids::{NodeId, OperationId, RaftId, Revision, SlotId, Token};
pub use quorate_model::units::format_bytes;
pub use reasons::{StayReason, TaggedReason, WaitReason, describe_canary_choice};
pub use refusals::{CellObstacle, NodeDoubt, NodeUnfitness, RelationConflict};
use serde::{Deserialize, Serialize};
pub use steps::{PreviewStep, StepKind};

use crate::Rejection;

/// What `plan` returns: commands to propose in this order, what waits, and who should vote.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Plan {
    /// The revision that the plan was made from.
    pub revision: Revision,
    /// To be proposed, in order.
    pub commands: Vec<crate::command::Command>,
    /// What waits for what, by subject.
    pub waiting: BTreeMap<Subject, Vec<Waiting>>,
    /// The next change to Raft's membership, if one is needed.
    pub membership: Option<MembershipStep>,
}

/// What commands would lead to, worked out by the planner that would carry them out.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Preview {
    /// The revision that the preview was computed from.
    pub revision: Revision,
    /// What would be done, in order, in words.
    pub actions: Vec<String>,
    /// What would wait, and for what, in words.
    pub waiting: Vec<String>,
    /// What would happen without the commands, soonest first, followed by what would still wait.
    pub otherwise: Vec<ForecastItem>,
    /// The instances that lose their node at once.
    pub loses: Vec<DisplacedInstance>,
    /// What is left of the quorum, if the commands take a node away.
    pub quorum: Option<String>,
    /// The first command that would be refused, if one would.
    pub rejected: Option<Rejection>,
    /// The instances that start, stop or move as a result of the commands.
    pub slots: Vec<SlotChange>,
    /// A digest of the commands and `slots`. A write can be made conditional on it.
    pub digest: String,
    /// The time until all actions are done if every stop and start takes as long as it may, without copying state.
    pub worst_case: Option<quorate_model::units::Millis>,
    /// Describes the change in which nodes may fail, if there is one.
    pub tolerance: Option<String>,
    /// The steps that `actions` describes, in the same order.
    #[serde(skip)]
    pub steps: Vec<PreviewStep>,
    /// True if `tolerance` names a node whose loss the cluster would no longer bear.
    #[serde(skip)]
    pub lowers_tolerance: bool,
    /// The services that can fail over now, and could not afterwards.
    #[serde(skip)]
    pub ended_failovers: Vec<quorate_model::ids::ServiceName>,
    /// True if `quorum` says that too few voters are left.
    pub loses_quorum: bool,
    /// What the forecast cannot know, and what would follow. These lines inform, and warn of nothing.
    #[serde(skip)]
    pub notes: Vec<String>,
}

/// The change to one slot. If `from` equals `to`, the instance is replaced in place. If both are `None`, it waits.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotChange {
    pub slot: SlotId,
    /// Where it runs without the change.
    pub from: Option<NodeId>,
    /// Where it runs with the change.
    pub to: Option<NodeId>,
    /// The digest of the spec that it runs with the change.
    pub run_digest: Option<u64>,
    /// True if its state folder is copied to another node.
    pub copies_state: bool,
}

/// One thing that will happen by itself, or that waits for something other than time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForecastItem {
    /// The time until it happens; `None` for a wait without a deadline.
    pub after: Option<quorate_model::units::Millis>,
    /// What happens, and why.
    pub what: String,
    pub kind: StepKind,
    /// The instance that it happens to, if there is one.
    pub slot: Option<SlotId>,
    /// True if another item implies this one, so that a short list can leave it out.
    pub is_implied: bool,
    /// True if the previewed commands fence a node, and the item is about that node or one of its instances.
    pub concerns_fenced_node: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DisplacedInstance {
    pub slot: SlotId,
    pub priority: quorate_model::spec::Priority,
    pub exclusive: bool,
    /// True if the instance keeps state on the lost node.
    pub state: bool,
    /// Where it starts instead, if anywhere.
    pub to: Option<NodeId>,
    /// Why that node was chosen, or why none was.
    pub because: String,
    /// True if it starts there on other data than its newest.
    pub without_newest_data: bool,
    /// True if the preview ends before its fate is decided. It may still find a node.
    pub is_unforeseen: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MembershipStep {
    /// Adds a node as a learner, so that it receives the log.
    AddLearner(RaftId),
    SetVoters(Vec<RaftId>),
    Remove(RaftId),
    TransferTo(RaftId),
}

/// What a line of the waiting report is about.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Subject {
    Node(NodeId),
    Slot(SlotId),
    Operation(OperationId),
}

/// One line of the waiting report.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Waiting {
    pub cause: WaitCause,
    /// The time from when the plan was made until the wait ends by itself, if it does.
    pub left: Option<quorate_model::units::Millis>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum WaitCause {
    NoNodeFits {
        /// Every node, with its reason.
        refusals: Arc<[(NodeId, Refusal)]>,
    },
    /// An older claim has not ended; lists what would end it.
    Evidence {
        node: NodeId,
        token: Token,
        /// Where the slot would start then, if anywhere.
        then: Option<NodeId>,
        /// The five kinds of evidence, with whether each holds.
        items: Vec<EvidenceItem>,
    },
    /// A node is suspect, and will be declared lost when the wait ends.
    Suspect { node: NodeId, because: Vec<String> },
    /// The instance was ordered to stop, and its node has not acknowledged the stop yet.
    Stopping { node: NodeId, because: StopPurpose },
    /// Granted, not running yet.
    Starting { node: NodeId },
    /// The instance exited, and restarts in place when the wait ends.
    Backoff {
        node: NodeId,
        /// How the last run ended.
        detail: String,
    },
    /// The instance ended, and its restart policy does not restart it.
    Ended {
        /// How it ended.
        detail: String,
    },
    /// Another operation must proceed first.
    Operation { operation: OperationId, detail: OperationWait },
    /// Some nodes have not reported since a recovery, and may be running an exclusive instance.
    Recovery { detail: RecoverySummary, unheard: Vec<(NodeId, MissingStep)> },
    /// A limit applies, such as the number of concurrent migrations or the minimum of healthy instances.
    Throttled(Throttle),
    /// Not healthy yet.
    Health {
        node: NodeId,
        /// The result of the last probe.
        detail: String,
    },
    Copying {
        /// Bytes so far.
        done: u64,
        /// Bytes in all.
        total: u64,
    },
    /// A fencing is in progress, is waiting, or has failed.
    Fencing {
        /// The operation, if it is part of one.
        operation: Option<OperationId>,
        /// True if an attempt is in progress, so that nothing blocks the fencing.
        under_way: bool,
        detail: FenceStatus,
    },
    /// An operator must decide.
    Operator(WaitReason),
    /// Something else, which needs no decision.
    Other(WaitReason),
    /// The data that the instance must start with are unreachable. Known since level 8.
    Data {
        /// The node that should have them.
        node: NodeId,
        detail: Box<DataWait>,
    },
    /// Another service has to start, finish or stop first. Known since level 9.
    Relation { service: quorate_model::ids::ServiceName, detail: Box<RelationWait> },
}

impl WaitCause {
    /// The name by which programs tell causes apart. It is the same on every node, and never changes.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::NoNodeFits { .. } => "no_node_fits",
            Self::Evidence { .. } => "evidence",
            Self::Suspect { .. } => "suspect",
            Self::Stopping { .. } => "stopping",
            Self::Starting { .. } => "starting",
            Self::Backoff { .. } => "backoff",
            Self::Ended { .. } => "ended",
            Self::Operation { .. } => "operation",
            Self::Recovery { .. } => "recovery",
            Self::Throttled(_) => "throttled",
            Self::Health { .. } => "health",
            Self::Copying { .. } => "copying",
            Self::Fencing { .. } => "fencing",
            Self::Operator(_) => "operator",
            Self::Other(_) => "other",
            Self::Data { .. } => "data",
            Self::Relation { .. } => "relation",
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Refusal {
    /// It is lost, suspect or holds no lease.
    NotAlive(NodeDoubt),
    /// Cordoned, draining or leaving.
    Cordoned,
    /// A witness hosts nothing.
    Witness,
    /// It lacks the executor, or something else that the service needs. Nodes of every release can read this variant.
    Executor(NodeUnfitness),
    /// Too little processor time: wanted, free.
    Cpu(quorate_model::units::CpuMillis, quorate_model::units::CpuMillis),
    /// Too little memory: wanted, free.
    Memory(quorate_model::units::MemoryMib, quorate_model::units::MemoryMib),
    /// A constraint does not hold; the node's value, if it has one.
    Constraint(String, Option<String>),
    /// It has an instance of the service already, and `spread: require` allows one.
    Spread(SlotId),
    /// Only this other node may be chosen.
    NotWanted(NodeId),
    /// Another instance uses a resource that exists once per host: a port or a systemd unit.
    Taken(String, SlotId),
    /// Too little free disk space; holds the space that the artifact needs.
    Disk(quorate_model::units::MemoryMib),
    /// A relation to another service rules the node out. Known since level 9.
    Relation(RelationConflict),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EvidenceItem {
    /// As [`quorate_model::evidence::Evidence::kind`].
    pub kind: String,
    /// True if this evidence exists.
    pub holds: bool,
    pub detail: EvidenceStatus,
    /// The time until this evidence holds by itself, if it will.
    pub left: Option<quorate_model::units::Millis>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn details_travel_as_their_sentences_and_are_shown_unchanged() {
        let node: NodeId = "n2".parse().unwrap();
        let slot: SlotId = "db/0".parse().unwrap();
        let limit = Throttle::MovesFirst(slot.clone());
        let order = RelationWait::MovesWith(slot.clone(), slot.service.clone());
        let doubt = NodeDoubt::Lost;
        let refusals = [(node.clone(), Refusal::NotAlive(doubt.clone()))].into();
        for (old_bytes, cause) in [
            (postcard::to_vec(&(9_u8, limit.to_string())), WaitCause::Throttled(limit)),
            (
                postcard::to_vec(&(16_u8, "db", order.to_string())),
                WaitCause::Relation { service: slot.service, detail: order.into() },
            ),
            (
                postcard::to_vec(&(0_u8, 1_u8, node, 0_u8, doubt.to_string())),
                WaitCause::NoNodeFits { refusals },
            ),
        ] {
            let old_bytes = old_bytes.unwrap();
            assert_eq!(postcard::to_vec(&cause).unwrap(), old_bytes);
            let arrived: WaitCause = postcard::from_bytes(&old_bytes).unwrap();
            assert_eq!(arrived.to_string(), cause.to_string());
        }
    }
}
