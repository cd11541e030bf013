//! What the world tells the checkers, and what they answer.

use std::sync::Arc;

use quorate_model::ids::{Epoch, OperationId, Revision, SlotId, Token};
use quorate_model::lease::LeaseAnswer;
use quorate_model::observation::{ExitKind, NodeReport, Observed};
use quorate_model::project_database::orders::DatabaseRequest;
use quorate_model::units::BootMs;
use quorate_state::command::{Command, Proposal};
use quorate_state::event::EventRecord;
use quorate_state::plan_report::Plan;
use quorate_state::{Answer, State};

use crate::host::database_server::ServerContents;
use crate::host::folders::SimFolder;
use crate::host::messages::LogHistory;
use crate::host::process::SimProcess;
use crate::raft_log::SimLogEntry;

/// A ground-truth event: something that really happened, regardless of what the nodes believe.
#[derive(Debug, Clone)]
pub(super) enum TrueEvent {
    Spawned {
        host: usize,
        process: SimProcess,
    },
    /// A staged copy became a slot's state.
    StateInstalled {
        host: usize,
        slot: SlotId,
        token: Token,
        operation: OperationId,
        content: u64,
    },
    /// A state folder was read for a migration.
    StateFetched {
        from: usize,
        to: usize,
        operation: OperationId,
    },
    /// A node erased a folder that it had put aside.
    FolderErased {
        host: usize,
        slot: SlotId,
        folder: SimFolder,
    },
    /// A node began to count these two halves as its standby copy.
    StandbyStored {
        host: usize,
        slot: SlotId,
        halves: Vec<SimFolder>,
        replaced: Option<SimFolder>,
        /// When the source read its folder.
        read_at_us: u64,
    },
    /// An entry was committed in the current history and produced this State.
    Committed {
        state: Box<State>,
        entry: SimLogEntry,
        events: Vec<Arc<EventRecord>>,
    },
    /// A process began to fail its health check. It is shown as it was before.
    Sickened {
        process: SimProcess,
    },
    /// A process ended. `end` is `None` if its host lost power.
    Ended {
        host: usize,
        process: SimProcess,
        end: Option<ExitKind>,
    },
    /// A node process sent a heartbeat. `armed` is true if guard and twin both enforced deadlines at that time.
    HeartbeatSent {
        host: usize,
        session: u64,
        heartbeat: u64,
        at: BootMs,
        armed: bool,
    },
    /// An answer reached the process that sent the heartbeat.
    LeaseAnswered {
        host: usize,
        by: usize,
        session: u64,
        answer: LeaseAnswer,
    },
    /// A replica applied an entry.
    Applied {
        host: usize,
        /// The history to which the replica belongs.
        history: LogHistory,
        /// The token epoch after the entry.
        epoch: Epoch,
        revision: Revision,
        hash: u64,
        entry: SimLogEntry,
        events: Vec<Arc<EventRecord>>,
        /// State after the entry, if an operation ended, an inventory was taken, a service was deployed or a note was
        /// recorded.
        state: Option<Box<State>>,
    },
    /// A recovery at revision `at` started a new history, which keeps the old entries up to `kept`. The entries between
    /// `kept` and `at` were never known to be committed, and no node ever acts on a State between them.
    Forked {
        kept: Revision,
        at: Revision,
        history: LogHistory,
    },
    /// A member created the first data of its service.
    MemberInitialized {
        serial: u64,
    },
    /// A member began to take writes.
    MemberPromoted {
        host: usize,
        serial: u64,
    },
    /// A primary acknowledged its log up to this length.
    WritesAcknowledged {
        serial: u64,
        length: usize,
    },
    /// The server got an order that may change the databases of projects.
    DatabaseOrdered {
        request: Box<DatabaseRequest>,
        before: ServerContents,
        after: ServerContents,
    },
    /// A fence device switched a host off, which may have been off already.
    PowerCut {
        host: usize,
    },
    Planned(Box<(State, Observed, Plan)>),
    /// The planner's proposal was refused, and why.
    Refused(Box<Proposal>, String),
    Accepted(Box<Command>),
    /// A leader cut a part of its State for the agent that had sent this report.
    PartSent {
        whole: Arc<State>,
        part: Arc<State>,
        report: Box<NodeReport>,
    },
    /// A client got an answer; `first` is its earlier answer to the same request.
    Answered {
        ask: usize,
        first: Option<Answer>,
        answer: Answer,
    },
}

/// The result of a check. The error describes the violation.
pub(super) type CheckResult = Result<(), String>;
