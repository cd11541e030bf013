//! What drivers observed: plain facts with their age, never decisions. A node's own facts travel to the leader with its
//! heartbeats and never through the log.

mod instance;
mod slot_reports;

use std::collections::BTreeMap;
use std::sync::Arc;

use imbl::OrdMap;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::data::DataReport;
use crate::fencing::FenceTool;
use crate::ids::{BootId, LeaseEpoch, NodeId, OperationId, RaftId, Revision, SlotId, Token};
use crate::reach::{LinkVerdict, PartitionSide, Reachability};
use crate::spec::ExecutorKind;
use crate::units::{BootMs, CpuMillis, MemoryMib, Millis, WallMs};

pub use instance::{ExitKind, ExitReason, Health, InstancePhase, InstanceReport, RunEnd, STATE_FOLDER_NOTE};
pub use slot_reports::{SlotReport, SlotReports};

/// Everything a node reports with a heartbeat.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeReport {
    /// The node that sends it.
    pub node: NodeId,
    /// In which boot of its host.
    pub boot: BootId,
    /// The lease epoch it believes to be in.
    pub lease_epoch: LeaseEpoch,
    /// Its lease expired or was lost: it asks to be let back in by a committed rejoin.
    pub wants_rejoin: bool,
    /// Which of its heartbeats this is, counted from the start of its process.
    pub heartbeat: u64,
    /// The newest of its heartbeats that was answered. A node that answers do not reach is lost too, however well it is
    /// heard.
    pub last_answered: u64,
    /// The revision it has applied.
    pub revision: Revision,
    /// The node process.
    pub pid: u32,
    /// Its guard.
    pub guard: GuardReport,
    /// The host's load.
    pub usage: NodeUsage,
    /// What each executor can do here.
    pub executors: Vec<ExecutorFact>,
    /// Every slot the guard knows of, by slot.
    pub slots: SlotReports,
    /// State copies under way or finished here.
    pub transfers: Vec<TransferReport>,
    /// Its part in fencing others.
    pub fencing: FencingReport,
}

/// The guard as its node sees it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct GuardReport {
    /// Its process; 0 while there is none.
    pub pid: u32,
    /// The guard's twin; 0 while there is none.
    pub twin_pid: u32,
    /// Has the guard answered its node since the last heartbeat? Also false while it holds a lease by terms that a recovery
    /// has lost.
    pub answering: bool,
    /// Have guard and twin both confirmed that they can kill every instance here?
    pub armed: bool,
    /// Why they have not, if so.
    pub unarmed: Option<Unavailable>,
}

/// The load of a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct NodeUsage {
    /// All its cores.
    pub cpu_total: CpuMillis,
    /// In use.
    pub cpu_used: CpuMillis,
    /// Memory of the host.
    pub memory_total: MemoryMib,
    /// In use.
    pub memory_used: MemoryMib,
    /// Of the file system that holds the data directory.
    pub disk_total: MemoryMib,
    /// In use.
    pub disk_used: MemoryMib,
    /// One-minute load, times 100.
    pub load_centi: u32,
    /// Received bytes a second, all interfaces but loopback.
    pub network_in_bps: u64,
    /// Sent bytes a second.
    pub network_out_bps: u64,
}

/// The load of one instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct InstanceUsage {
    /// Processor time.
    pub cpu: CpuMillis,
    /// Memory.
    pub memory: MemoryMib,
    /// Processes and threads.
    pub tasks: u32,
    /// Bytes read from disks per second.
    pub io_read_bps: u64,
    /// Bytes written to disks per second.
    pub io_write_bps: u64,
    /// Bytes received per second, where it has a network of its own.
    pub network_in_bps: u64,
    /// Bytes sent per second, likewise.
    pub network_out_bps: u64,
}

/// The capability to migrate instances while they run; what follows tells one host from another.
pub const LIVE_MIGRATION_PREFIX: &str = "live_migration:";

/// What an executor can do on a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ExecutorFact {
    /// Which executor.
    pub kind: ExecutorKind,
    /// The engine's version; the kernel's for processes.
    pub version: String,
    /// Declared abilities, such as `limits:cgroup2`, `adopt`.
    pub capabilities: Vec<String>,
    /// Why it cannot be used now, and what to do about it.
    pub unavailable: Option<Unavailable>,
}

impl ExecutorFact {
    /// Can an instance move to that other engine while it runs? Both must support it, and they must be on two hosts.
    pub fn can_migrate_live_to(&self, other: &Self) -> bool {
        let host = |fact: &Self| {
            fact.capabilities.iter().find(|one| one.starts_with(LIVE_MIGRATION_PREFIX)).cloned()
        };
        let usable = self.unavailable.is_none() && other.unavailable.is_none();
        usable && host(self).zip(host(other)).is_some_and(|(from, to)| from != to)
    }
}

/// Why something cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Unavailable {
    /// What is wrong.
    pub why: String,
    /// What to do.
    pub remedy: String,
}

/// One transfer to this node: a pass of copying a state folder, or a running virtual machine.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransferReport {
    /// The migration it belongs to.
    pub operation: OperationId,
    /// Which pass; a repeated pass copies what changed since.
    pub pass: u32,
    /// Bytes so far.
    pub bytes_done: u64,
    /// Bytes in all.
    pub bytes_total: u64,
    /// How it ended, when it did.
    pub outcome: Option<TransferOutcome>,
    /// How long a machine was paused in all, once it runs here.
    pub paused: Option<Millis>,
}

/// How a transfer ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TransferOutcome {
    /// All there, the digest agreed on both ends.
    Complete {
        /// Over names and contents, hexadecimal; nothing for a machine, which is checked by who sends it.
        digest: String,
    },
    /// Not all there; the reason.
    Failed(String),
}

/// A node's part in fencing others.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct FencingReport {
    /// Attempts under way or finished here.
    pub attempts: Vec<FenceAttemptReport>,
    /// What fence methods of other nodes need and this node lacks, bounded.
    pub missing: Vec<MissingTool>,
    /// The last test of each method that was tried from here, bounded.
    pub tests: Vec<FenceTest>,
}

/// Something that a fence method needs and that is not on this node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MissingTool {
    /// The tool.
    pub tool: FenceTool,
    /// What is wrong with it, and what to do.
    pub unavailable: Unavailable,
}

/// What a device said when it was asked for the power state alone.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FenceTest {
    /// The node whose device it is.
    pub target: NodeId,
    /// Which level, from 0.
    pub level: u32,
    /// Which method of it, from 0.
    pub method: u32,
    /// When, for people.
    pub at: WallMs,
    /// How long it took.
    pub took: Millis,
    /// `on` or `off`, or why it cannot be relied on.
    pub power: Result<String, String>,
}

/// One fencing attempt, as the node that makes it reports it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FenceAttemptReport {
    /// The operation.
    pub operation: OperationId,
    /// Which attempt, counted over all levels.
    pub attempt: u32,
    /// What was seen; `None` while it runs.
    pub outcome: Option<FenceOutcome>,
}

/// What a fencing attempt ended in.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum FenceOutcome {
    /// The device was switched, and the power state was read back as off.
    ProvenOff {
        /// What the method said, bounded.
        output: String,
    },
    /// It is not proven off; why.
    Failed {
        /// What the method said, bounded.
        output: String,
    },
    /// A node that was proven off was switched on again.
    SwitchedOn {
        /// What the method said, bounded.
        output: String,
    },
    /// Not attempted: the quorum round right before it failed, or the target answered again.
    Withheld {
        /// Which of the two.
        why: String,
    },
}

/// What one node knows at one moment: its own report, and those it received. The leader hears nearly all nodes; the
/// others know what it passes on and what they see themselves.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Observed {
    /// Who observes.
    pub me: NodeId,
    /// The observer's clock, at the moment of this value.
    pub now: BootMs,
    /// The newest report of every node heard.
    pub nodes: OrdMap<NodeId, ReceivedReport>,
    /// When the observer first saw each node in State in its current lease epoch: a node just admitted or
    /// let back in was not silent before.
    pub known_since: OrdMap<NodeId, BootMs>,
    /// Who reaches whom, as far as known here.
    pub reach: Reachability,
    /// Raft as this node sees it.
    pub raft: RaftObserved,
    /// As leader: the hash of State at a few recent revisions, by node, this one included. Nodes of release 0.1 do not
    /// report it.
    pub state_hashes: BTreeMap<NodeId, Vec<StateHash>>,
    /// What each node keeps of deleted services. Nodes of release 0.1 keep nothing.
    pub deleted_data: BTreeMap<NodeId, Arc<DeletedData>>,
}

/// What a node has on its disk: the data that it has put aside and keeps for a time, and its state folders.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct DeletedData {
    /// For how long; 0 erases them at once.
    pub keep_for: Millis,
    /// What it keeps, by slot, the newest of each first.
    pub folders: Vec<KeptFolder>,
    /// The state folders of all services, once the node has looked. Release 0.5 does not know them, so they travel beside
    /// the other fields, in a message of their own kind.
    #[serde(skip)]
    pub state_folders: Option<DataReport>,
}

/// The folder of a slot whose service was deleted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct KeptFolder {
    /// The slot.
    pub slot: SlotId,
    /// The highest token that the slot had there: of several nodes, the one with the highest has the newest data.
    pub token: Token,
    /// Where it lies on that node.
    pub path: String,
    /// When it is erased, for people.
    pub erased_at: WallMs,
}

/// The hash of State on one node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateHash {
    /// The revision it belongs to.
    pub revision: Revision,
    /// [`State::hash`](crate::state::State::hash) there.
    pub hash: u64,
}

/// What `detect` makes of the observations.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Verdicts {
    /// Every admitted node.
    pub nodes: BTreeMap<NodeId, NodeVerdict>,
    /// What is wrong with the links, the worst first.
    pub links: Vec<LinkVerdict>,
    /// Who is with whom, the larger side first; one side where nothing is split.
    pub sides: Vec<PartitionSide>,
    /// Nodes whose State differs from that of the others, and the revision that shows it.
    pub diverged: BTreeMap<NodeId, Revision>,
}

/// What `detect` makes of one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeVerdict {
    /// Heard, and answers reach it.
    Alive,
    /// In doubt.
    Suspect {
        /// The reason.
        because: Vec<String>,
        /// It is to be committed lost after this.
        lost_in: Millis,
    },
    /// To be committed lost, or lost already.
    Lost {
        /// The reason.
        because: Vec<String>,
    },
}

/// A report with its age.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReceivedReport {
    /// When the observer received it, on the observer's clock.
    pub received_at: BootMs,
    /// When the observer last answered it with a lease, on the observer's clock.
    pub answered_at: Option<BootMs>,
    /// When the observer last saw [`NodeReport::last_answered`] rise, on the observer's clock.
    pub answer_advanced_at: BootMs,
    /// The report.
    pub report: NodeReport,
}

/// Raft as one node sees it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RaftObserved {
    /// Does this node lead, as far as it knows?
    pub leading: bool,
    /// Since when it leads, on its own clock, or since it listens anew after a pause, which may be a moment
    /// ahead: every wait for silence counts from here at the earliest.
    pub leading_since: Option<BootMs>,
    /// The node it believes to lead.
    pub leader: Option<NodeId>,
    /// Since when it believes so. Only forecasts use this: followers decide nothing.
    pub followed_since: Option<BootMs>,
    /// Raft's term.
    pub term: u64,
    /// The last applied revision.
    pub applied: Revision,
    /// How long ago a quorum last acknowledged the leader: this node, or the one it follows, as that one reported.
    pub quorum_ack_age: Option<Millis>,
    /// The voters.
    pub voters: Vec<RaftId>,
    /// The learners.
    pub learners: Vec<RaftId>,
    /// As leader: entries each member still lacks.
    pub lag: BTreeMap<RaftId, u64>,
}
