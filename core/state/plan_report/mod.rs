//! What `plan` answers with: commands to propose, what waits and why, and what a preview foretells. Nodes send it to one
//! another, and `view` shows it. Nothing of it is replicated state.

mod contents;
mod messages;
mod node_loss;

pub use contents::{WITHOUT_NEWEST_DATA, describe_contents, format_data_age};
pub use messages::format_bytes;
pub use node_loss::{DataFate, FailoverTrigger, JointLoss, LostInstance, NodeLoss};

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::ids::{NodeId, OperationId, RaftId, Revision, SlotId, Token};
use crate::state::Rejection;

/// What `plan` returns: commands to propose in this order, what waits, and who should vote.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Plan {
    /// The revision it was made on.
    pub revision: Revision,
    /// To be proposed, in order.
    pub commands: Vec<crate::command::Command>,
    /// What waits for what, by subject.
    pub waiting: BTreeMap<Subject, Vec<Waiting>>,
    /// What Raft's membership should be, when it should change: one step at a time.
    pub membership: Option<MembershipStep>,
}

/// What commands would lead to, worked out by the planner that would carry them out.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Preview {
    /// The revision it was worked out on.
    pub revision: Revision,
    /// What would be done, in order, in words.
    pub actions: Vec<String>,
    /// What would wait, and for what, in words.
    pub waiting: Vec<String>,
    /// What happens by itself if nobody does anything, soonest first; then what would still wait.
    pub otherwise: Vec<ForecastItem>,
    /// The instances that lose their node at once.
    pub loses: Vec<DisplacedInstance>,
    /// What is left of the quorum, if the commands take a node away.
    pub quorum: Option<String>,
    /// The first command that would be refused, if one would.
    pub rejected: Option<Rejection>,
    /// The instances that start, stop or move in the end, and would not otherwise.
    pub slots: Vec<SlotChange>,
    /// Equal for equal commands and `slots`: a write can be bound to it.
    pub digest: String,
    /// The time until all actions are done if every stop and start takes as long as it may, without copying state.
    pub worst_case: Option<crate::units::Millis>,
    /// Which nodes may die afterwards, if that changes.
    pub tolerance: Option<String>,
}

/// What becomes of one slot. With the same node on both sides it is replaced there; with none it waits.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotChange {
    /// The slot.
    pub slot: SlotId,
    /// Where it runs without the change.
    pub from: Option<NodeId>,
    /// Where it runs with it.
    pub to: Option<NodeId>,
    /// What it runs then.
    pub run_digest: Option<u64>,
    /// Does it take a state folder from one node to another?
    pub copies_state: bool,
}

/// One thing that will happen by itself, or that waits for something other than time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForecastItem {
    /// After how long; `None` for what no time ends.
    pub after: Option<crate::units::Millis>,
    /// What, and why.
    pub what: String,
}

/// An instance that loses its node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DisplacedInstance {
    /// The slot.
    pub slot: SlotId,
    /// How important it is.
    pub priority: crate::spec::Priority,
    /// May only one instance of it run?
    pub exclusive: bool,
    /// Does it keep state on that node?
    pub state: bool,
    /// Where it starts instead, if anywhere.
    pub to: Option<NodeId>,
    /// Why there, or why nowhere.
    pub because: String,
}

/// One step of Raft's membership.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MembershipStep {
    /// A node is to receive the log.
    AddLearner(RaftId),
    /// These are to vote.
    SetVoters(Vec<RaftId>),
    /// A node is to be forgotten by Raft.
    Remove(RaftId),
    /// Another voter is to lead.
    TransferTo(RaftId),
}

/// What a line of the waiting report is about.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Subject {
    /// A node.
    Node(NodeId),
    /// A slot.
    Slot(SlotId),
    /// An operation.
    Operation(OperationId),
}

/// One thing that is waited for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Waiting {
    /// For what.
    pub cause: WaitCause,
    /// How long from the plan's making until it ends by itself, if it does.
    pub left: Option<crate::units::Millis>,
}

/// What something waits for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum WaitCause {
    /// No node can take the slot; each with its reason.
    NoNodeFits {
        /// Every node with why not.
        refusals: Arc<[(NodeId, Refusal)]>,
    },
    /// An older claim has not ended; lists what would end it.
    Evidence {
        /// Its node.
        node: NodeId,
        /// Its token.
        token: Token,
        /// Where the slot would start then, if anywhere.
        then: Option<NodeId>,
        /// The five kinds of evidence, with whether each holds.
        items: Vec<EvidenceItem>,
    },
    /// A node is suspect; it is lost when this has passed.
    Suspect {
        /// The node.
        node: NodeId,
        /// The reason.
        because: Vec<String>,
    },
    /// The instance is told to stop and has not acknowledged yet.
    Stopping {
        /// The node it is on.
        node: NodeId,
        /// The reason.
        because: String,
    },
    /// Granted, not running yet.
    Starting {
        /// The node it is on.
        node: NodeId,
    },
    /// An exit; the next start in place comes after this.
    Backoff {
        /// The node it is on.
        node: NodeId,
        /// How the last run ended.
        detail: String,
    },
    /// It ended and its policy says to leave it.
    Ended {
        /// How.
        detail: String,
    },
    /// An operation holds it.
    Operation {
        /// The operation.
        operation: OperationId,
        /// Doing what.
        detail: String,
    },
    /// Since a recovery some nodes were not heard: an exclusive instance may run there.
    Recovery {
        /// What was done, and in which epoch it goes on.
        detail: String,
        /// Which nodes, each with what it lacks.
        unheard: Vec<(NodeId, String)>,
    },
    /// As many moves as allowed are under way, or a minimum of healthy instances must stay.
    Throttled {
        /// Which limit.
        detail: String,
    },
    /// Not healthy yet.
    Health {
        /// The node it is on.
        node: NodeId,
        /// What the probe said.
        detail: String,
    },
    /// State is being copied.
    Copying {
        /// Bytes so far.
        done: u64,
        /// Bytes in all.
        total: u64,
    },
    /// A fencing is under way, waits or failed.
    Fencing {
        /// The operation, if it is part of one.
        operation: Option<OperationId>,
        /// Is an attempt under way, so that nothing blocks it?
        under_way: bool,
        /// Where it stands, and the remedy.
        detail: String,
    },
    /// An operator must decide.
    Operator {
        /// What, and how.
        detail: String,
    },
    /// Something else, in words.
    Other {
        /// The cause, as a sentence.
        detail: String,
    },
    /// The data that it has to start on are out of reach. Known since level 8.
    Data {
        /// The node that should have them.
        node: NodeId,
        /// Why they are out of reach, and the ways out.
        detail: String,
    },
}

/// Why a node cannot take a slot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Refusal {
    /// It is lost, suspect or holds no lease.
    NotAlive(String),
    /// Cordoned, draining or leaving.
    Cordoned,
    /// A witness hosts nothing.
    Witness,
    /// The executor is not there.
    Executor(String),
    /// Too little processor time: wanted, free.
    Cpu(crate::units::CpuMillis, crate::units::CpuMillis),
    /// Too little memory: wanted, free.
    Memory(crate::units::MemoryMib, crate::units::MemoryMib),
    /// A constraint does not hold; the node's value, if it has one.
    Constraint(String, Option<String>),
    /// It has an instance of the service already, and `spread: require` allows one.
    Spread(SlotId),
    /// Only this other node may be chosen.
    NotWanted(NodeId),
    /// Another instance uses something of which a host has only one: a port, or a unit.
    Taken(String, SlotId),
    /// Too little disk for its artifact, which needs so much.
    Disk(crate::units::MemoryMib),
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = match self {
            Refusal::NotAlive(why) => why.clone(),
            Refusal::Cordoned => "cordoned".to_owned(),
            Refusal::Witness => "a witness hosts nothing".to_owned(),
            Refusal::Executor(why) => why.clone(),
            Refusal::Cpu(wanted, free) => format!("cpu: {wanted} wanted, {free} free"),
            Refusal::Disk(wanted) => format!("disk: its artifact needs {wanted}, and less is free"),
            Refusal::Memory(wanted, free) => format!("memory: {wanted} wanted, {free} free"),
            Refusal::Constraint(rule, Some(value)) => format!("{rule} does not hold: it is {value}"),
            Refusal::Constraint(rule, None) => format!("{rule} does not hold: it has no such label"),
            Refusal::Spread(slot) => format!("{slot} is there already"),
            Refusal::NotWanted(node) => format!("{node} was asked for"),
            Refusal::Taken(what, slot) => format!("{what} is taken there by {slot}"),
        };
        f.pad(&text)
    }
}

/// One line of the evidence list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EvidenceItem {
    /// As [`crate::evidence::Evidence::kind`].
    pub kind: String,
    /// Does it hold?
    pub holds: bool,
    /// As a sentence.
    pub detail: String,
    /// When it will hold by itself, if it will.
    pub left: Option<crate::units::Millis>,
}
