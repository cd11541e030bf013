//! What travels through the simulation's queue: messages between hosts, calls to guards, and timed events.

use std::collections::BTreeMap;
use std::sync::Arc;

use imbl::OrdMap;
use quorate_model::effect::{StartInstance, StopInstance};
use quorate_model::ids::{NodeId, OperationId, RaftId, SlotId, Token};
use quorate_model::lease::LeaseAnswer;
use quorate_model::level::FeatureLevel;
use quorate_model::observation::{ExitKind, NodeData, NodeReport, ReceivedReport, StateHash};
use quorate_model::patience::{PatienceTable, PatienceVersion};
use quorate_model::project_database::orders::DatabaseRequest;
use quorate_model::units::{BootMs, Millis, WallMs};
use quorate_state::command::Proposal;
use quorate_state::plan_report::{Subject, Waiting};
use quorate_state::{Answer, State};

use crate::host::folders::{SimFolder, Writes};
use crate::raft_log::SimRaftMessage;
use crate::script::StepAction;

/// What a node process reports to the leader at intervals.
#[derive(Debug, Clone)]
pub(crate) struct SimHeartbeat {
    pub(crate) session: u64,
    pub(crate) report: Arc<NodeReport>,
    /// The feature level that the node's release can read.
    pub(crate) level: FeatureLevel,
    /// The node's state folders.
    pub(crate) folders: Option<Arc<NodeData>>,
    /// The node's recent State hashes. Release 0.1 reports none.
    pub(crate) hashes: Option<Vec<StateHash>>,
    pub(crate) wall_clock: WallMs,
}

/// What a leader forwards with a lease answer: the reports of all nodes, and the planner's waiting reasons.
#[derive(Debug, Clone)]
pub(crate) struct SimLeaderReport {
    /// When the report was made, on the leader's clock.
    pub(crate) leader_clock: BootMs,
    pub(crate) heard: OrdMap<NodeId, ReceivedReport>,
    /// The state folders and standby copies of each node.
    pub(crate) folders: BTreeMap<NodeId, Arc<NodeData>>,
    pub(crate) waiting: Arc<BTreeMap<Subject, Vec<Waiting>>>,
    pub(crate) quorum_ack_age: Option<Millis>,
}

impl SimLeaderReport {
    /// The node reports, with their times converted to the clock of a node that received them at `received_at`.
    pub(super) fn reports_received_at(
        &self,
        received_at: BootMs,
    ) -> impl Iterator<Item = (NodeId, ReceivedReport)> {
        let here =
            move |at: BootMs| BootMs(received_at.0.saturating_sub(self.leader_clock.duration_since(at).0));
        self.heard.iter().map(move |(name, heard)| {
            let received = here(heard.received_at);
            let answered = heard.answered_at.map(here);
            let heard = ReceivedReport {
                received_at: received,
                answered_at: answered,
                answer_advanced_at: received,
                report: heard.report.clone(),
            };
            (name.clone(), heard)
        })
    }
}

#[derive(Debug, Clone)]
pub(crate) enum MigrationMessage {
    /// Asks for the machine.
    Request { slot: SlotId, token: Token },
    /// The whole machine, paused.
    Sent { serial: u64 },
    /// The machine has arrived and is paused.
    Received { serial: u64 },
    /// The source has ended the machine, whose disk held these writes.
    Released { content: Writes },
}

/// What a standby and the node with the newest data say to each other.
#[derive(Debug, Clone)]
pub(crate) enum StandbyMessage {
    Request { serial: u64, generation: Token },
    Half { serial: u64, read_at_us: u64, index: usize, folder: SimFolder, number: u64 },
}

#[derive(Debug, Clone)]
pub(crate) enum SimMessage {
    Log {
        from: RaftId,
        to: RaftId,
        message: SimRaftMessage,
    },
    /// Notifies a node that a recovery has replaced its log history.
    HistoryOver,
    /// A node reports to the leader.
    Heartbeat(SimHeartbeat),
    /// The leader answers a heartbeat.
    LeaseAnswer {
        session: u64,
        answer: LeaseAnswer,
        leader_report: Option<Arc<SimLeaderReport>>,
    },
    /// A proposal on its way to the leader.
    Propose {
        proposal: Box<Proposal>,
        origin: ProposalOrigin,
        hops: u32,
    },
    LiveMigration {
        operation: OperationId,
        message: MigrationMessage,
    },
    /// Asks for one copy of a state folder.
    StateRequest {
        operation: OperationId,
        pass: u32,
        slot: SlotId,
    },
    /// The copy, or `None` if the source does not have the data.
    StateReply {
        operation: OperationId,
        pass: u32,
        content: Option<Writes>,
    },
    /// A part of making a standby copy.
    Standby {
        slot: SlotId,
        message: StandbyMessage,
    },
    /// An agent asks who leads.
    FindLeader,
    /// The answer to `FindLeader`.
    LeaderHint {
        term: u64,
        leader: RaftId,
    },
    /// The part of State that an agent needs.
    Part {
        session: u64,
        part: Arc<State>,
    },
    /// A message from the parent to the leader of a cell.
    FromParent(Box<SimMessage>),
}

#[derive(Debug, Clone)]
pub(crate) enum GuardCall {
    Renew { session: u64, number: u64, valid_until: BootMs, terms: u64, lifted: bool },
    Start(StartInstance),
    Stop(StopInstance),
    Halt(StopInstance),
    HoldPatience { session: u64, version: PatienceVersion, table: PatienceTable },
    Forget(SlotId),
    OrderMember(quorate_model::primary::MemberOrder),
}

/// The log history that a disk belongs to.
///
/// A recovery starts a new history, which shares a prefix with the previous one. In a real cluster, recovery epochs and
/// a restored cluster's new secret keep the members of different histories apart.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(crate) struct LogHistory {
    /// Raised by each restore: members of other clusters are rejected.
    pub(crate) cluster: u32,
    /// Incremented by every forced quorum and restore; 0 if the disk belongs to no history yet.
    pub(crate) number: u32,
}

impl LogHistory {
    pub(crate) const FIRST: Self = Self { cluster: 1, number: 1 };
    pub(crate) const NONE: Self = Self { cluster: 0, number: 0 };
}

/// The client or host that waits for the answer to a proposal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ProposalOrigin {
    Nobody,
    Client(usize),
    /// A host that asks to be admitted with a new disk.
    Joiner {
        host: usize,
        disk: u64,
    },
}

/// A fencing attempt in progress: the host that makes it, and whether a quorum was confirmed first.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SimFenceAttempt {
    pub(crate) by: usize,
    pub(crate) session: u64,
    pub(crate) target: usize,
    pub(crate) operation: OperationId,
    pub(crate) attempt: u32,
    pub(crate) quorate: bool,
}

#[derive(Debug, Clone)]
pub(crate) enum SimEvent {
    /// The guard and the node process of a host take a turn.
    TickHost {
        host: usize,
    },
    /// A message arrives. `history` is the sender's at the time of sending.
    Deliver {
        from: usize,
        history: LogHistory,
        to: usize,
        message: SimMessage,
    },
    /// A call reaches the guard, unless the host has booted since.
    GuardCall {
        host: usize,
        boots: u64,
        call: GuardCall,
    },
    /// The engine finishes a start.
    SpawnProcess {
        host: usize,
        boots: u64,
        slot: SlotId,
        serial: u64,
    },
    EndProcess {
        host: usize,
        serial: u64,
        kind: ExitKind,
    },
    /// The fence program runs.
    StartFence(SimFenceAttempt),
    /// The fence device acts on an attempt that it got at this time, and that has timed out since.
    CutPowerLate(SimFenceAttempt, u64),
    /// The fence program reads the result back.
    ReadPowerState(SimFenceAttempt),
    PowerOn {
        host: usize,
    },
    StartNode {
        host: usize,
    },
    /// A dead guard is replaced.
    StartGuard {
        host: usize,
    },
    ThawNode {
        host: usize,
    },
    ThawGuard {
        host: usize,
    },
    /// A dead twin is replaced.
    StartTwin {
        host: usize,
    },
    ThawTwin {
        host: usize,
    },
    ResumeHost {
        host: usize,
    },
    /// Operators rejoin the hosts that belong to no cluster.
    RejoinHosts,
    /// The answer to an admission request arrives.
    Admitted {
        host: usize,
        disk: u64,
        answer: Answer,
    },
    /// Operators force a quorum of the survivors after all other hosts are lost.
    ForceQuorum {
        survivors: Vec<usize>,
        ms: u64,
        crash: bool,
    },
    /// An order arrives for which its node no longer waits.
    LateDatabaseOrder(Box<DatabaseRequest>),
    /// A drawn or written step is due.
    RunStep(StepAction),
    /// All nodes probe one another, for their screens.
    ProbeLinks,
    CheckExpectations,
    /// Operators may make a new request.
    OperatorTurn,
    AdvisorTurn,
    /// A request is sent, or sent again.
    SendRequest {
        request: usize,
    },
    RequestAnswered {
        request: usize,
        answer: Answer,
    },
    /// An operator's request was refused because some node cannot read the command yet.
    RequestUnreadable {
        request: usize,
        why: String,
    },
    /// All faults end.
    Heal,
    /// Operators undo what could keep work from running.
    LiftRestrictions,
    /// The world ends if all work runs.
    CheckSettled,
}
