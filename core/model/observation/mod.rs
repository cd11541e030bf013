//! Observations from drivers: plain facts with their age, never decisions. A node's observations reach the leader in
//! its heartbeats, never through the log.
//!
//! The leader receives every report whole, so it never decides on a patched one. It passes on each change of status,
//! and the time when each node was last heard, which a node checks before it fences another.

mod exit;
mod host_units;
mod instance;
mod network_health;
mod outages;
mod slot_reports;
mod strain;
mod supplies;

use std::collections::BTreeMap;
use std::sync::Arc;

pub use exit::{ExitKind, ExitReason, RunEnd};
pub use host_units::{UnitFinding, UnitSurvey};
use imbl::OrdMap;
pub use instance::{Health, InstanceDetail, InstanceNote, InstancePhase, InstanceReport};
pub use network_health::NetworkHealth;
pub use outages::HostOutages;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
pub use slot_reports::{SlotReport, SlotReports};
pub use strain::{STRAIN_WINDOW, Strain, StrainCause, StrainLog, StrainSample};
pub use supplies::{SupplyKey, SupplyReport, SupplyStage};

use crate::address::{HostNetwork, HostNetworks, NeighbourReport};
use crate::data::DataReport;
use crate::disk::DiskTrouble;
use crate::fencing::FenceTool;
use crate::front::TrafficByService;
use crate::host_room::HostRoom;
use crate::host_trouble::HostTrouble;
use crate::ids::{BootId, LeaseEpoch, NodeId, OperationId, RaftId, Revision, SlotId, Token};
use crate::patience::PatienceVersion;
use crate::probes::ProbeReport;
use crate::reach::{LinkVerdict, PartitionSide, Reachability};
use crate::spec::ExecutorKind;
use crate::trials::TrialReport;
use crate::units::{BootMs, CpuMillis, MemoryMib, Millis, WallMs};

/// Everything a node reports with a heartbeat. A new field also needs its line in `core/formats/report/extras.rs`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeReport {
    pub node: NodeId,
    pub boot: BootId,
    /// The node's lease epoch, according to its own State.
    pub lease_epoch: LeaseEpoch,
    /// True if the node's lease expired or it was declared lost, so that it requests a committed rejoin.
    pub wants_rejoin: bool,
    /// The heartbeat's number, counted from the start of the node process.
    pub heartbeat: u64,
    /// The number of the newest answered heartbeat. A node that receives no answers is declared lost too, even if its
    /// heartbeats arrive.
    pub last_answered: u64,
    /// The revision it has applied.
    pub revision: Revision,
    /// The process id of the node.
    pub pid: u32,
    pub guard: GuardReport,
    /// The table of patience that guard and twin hold, if any.
    pub patience: Option<PatienceVersion>,
    pub usage: NodeUsage,
    /// The requests that this host's fronts have counted. Like the usage, they are no part of the node's status.
    pub traffic: Option<Arc<TrafficByService>>,
    pub executors: Vec<ExecutorFact>,
    /// `None` if the node may not add addresses. Networks stay out of the log, because a container bridge gains and loses
    /// its carrier all the time.
    pub networks: Option<HostNetworks>,
    /// Who answers this node for the floating addresses.
    pub neighbours: NeighbourReport,
    /// Every slot the guard knows of, by slot.
    pub slots: SlotReports,
    /// State transfers that are in progress or finished on this node.
    pub transfers: Vec<TransferReport>,
    pub fencing: FencingReport,
    /// `None` if the node fetches nothing ahead of a start, as in a cell or before release 0.11. Nothing waits for it then.
    pub supplies: Option<Vec<SupplyReport>>,
    /// `None` if the node looks for no units, as on a witness, in a cell or before release 0.12.
    pub units: Option<Arc<UnitSurvey>>,
    /// For about how long each instance was frozen for its latest standby copy or backup.
    pub freezes: Vec<(SlotId, Millis)>,
    /// How many percent of each first standby copy this node has received.
    pub first_copies: Vec<(SlotId, u8)>,
    /// The file in which the trace of this node's disk has missed a write, until an operator acknowledges that.
    pub missed_write: Option<String>,
    /// Empty in a cell, and before release 0.13.
    pub room: Arc<HostRoom>,
    /// Set while the names of services fail on a host that has all they need.
    pub broken_names: Option<Arc<Unavailable>>,
    /// `None` if the node leaves its host's network alone, or is of a release before 0.13.
    pub network_health: Option<Arc<NetworkHealth>>,
    /// Set while elections or expired leases repeat for a cause that this node has measured.
    pub strain: Option<Strain>,
    /// `None` if the node probes nothing, as in a cell or before release 0.12.
    pub probes: Option<Arc<ProbeReport>>,
    /// `None` if the node finds nothing out for releases, as in a cell or before release 0.14.
    pub trials: Option<Arc<TrialReport>>,
    /// What the node has found out about the clones that it runs.
    pub clones: Arc<crate::project_clone::findings::FindingsByClone>,
}

impl NodeReport {
    /// The report of a node of which nothing else is known.
    pub fn new(node: NodeId, boot: BootId) -> Self {
        Self {
            node,
            boot,
            lease_epoch: LeaseEpoch(0),
            wants_rejoin: false,
            heartbeat: 0,
            last_answered: 0,
            revision: Revision(0),
            pid: 0,
            guard: GuardReport::default(),
            patience: None,
            usage: NodeUsage::default(),
            traffic: None,
            executors: Vec::new(),
            networks: None,
            neighbours: NeighbourReport::default(),
            slots: SlotReports::default(),
            transfers: Vec::new(),
            fencing: FencingReport::default(),
            supplies: None,
            units: None,
            freezes: Vec::new(),
            first_copies: Vec::new(),
            missed_write: None,
            room: Arc::default(),
            broken_names: None,
            network_health: None,
            strain: None,
            probes: None,
            trials: None,
            clones: Arc::default(),
        }
    }

    /// The host's networks; none if the node may not add addresses.
    pub fn list_networks(&self) -> &[HostNetwork] {
        self.networks.as_ref().map_or(&[][..], |networks| &networks.0[..])
    }

    /// Why this executor cannot be used on the node now, if the node has it and it cannot.
    pub fn explain_unavailable(&self, kind: ExecutorKind) -> Option<&Unavailable> {
        self.executors.iter().find(|fact| fact.kind == kind)?.unavailable.as_ref()
    }

    pub fn has_names(&self) -> bool {
        self.network_health.as_ref().is_some_and(|health| health.has_names)
    }

    /// False if an instance of this executor could not use names on the host, or could not reach beyond it.
    pub fn has_sound_network(&self, kind: ExecutorKind) -> bool {
        self.broken_names.is_none()
            && self.network_health.as_ref().is_none_or(|health| {
                health.missing_names.is_none()
                    && (kind != ExecutorKind::Docker || health.broken_egress.is_none())
            })
    }

    /// True if the reports are equal apart from counters, ages and resource usage.
    pub fn is_same_status(&self, other: &Self) -> bool {
        let Self {
            node,
            boot,
            lease_epoch,
            wants_rejoin,
            revision,
            pid,
            guard,
            patience,
            executors,
            networks,
            neighbours,
            slots,
            transfers,
            fencing,
            supplies,
            units,
            freezes,
            first_copies,
            missed_write,
            room,
            broken_names,
            network_health,
            strain,
            probes,
            trials,
            clones,
            heartbeat: _,
            last_answered: _,
            usage: _,
            traffic: _,
        } = self;
        (node, boot, lease_epoch, wants_rejoin) == (&other.node, &other.boot, &other.lease_epoch, &other.wants_rejoin)
            && (pid, guard, patience, executors) == (&other.pid, &other.guard, &other.patience, &other.executors)
            && *units == other.units
            && *trials == other.trials
            && clones.keys().eq(other.clones.keys())
            && clones.values().zip(other.clones.values()).all(|(one, other)| one.is_same_status(other))
            && room.is_same_status(&other.room)
            && *network_health == other.network_health
            && *freezes == other.freezes
            && (probes, broken_names) == (&other.probes, &other.broken_names)
            && (first_copies, missed_write) == (&other.first_copies, &other.missed_write)
            && (networks, neighbours, strain) == (&other.networks, &other.neighbours, &other.strain)
            && (transfers, fencing, supplies) == (&other.transfers, &other.fencing, &other.supplies)
            // A rejoin waits until the node reports a certain revision, so the revision matters then.
            && (!wants_rejoin || *revision == other.revision)
            && slots.len() == other.slots.len()
            && slots.iter().zip(&other.slots).all(|(one, other)| one.0 == other.0 && one.1.is_same_status(other.1))
    }
}

/// The guard as its node sees it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct GuardReport {
    /// The guard's process id; 0 while there is no guard.
    pub pid: u32,
    /// The process id of the guard's twin; 0 while there is no twin.
    pub twin_pid: u32,
    /// True if the guard has answered its node since the last heartbeat. False while the guard holds a lease under
    /// terms that were lost in a recovery.
    pub answering: bool,
    /// True if both the guard and its twin have confirmed that they can kill every instance here.
    pub armed: bool,
    /// Why the guard is not armed, if it is not.
    pub unarmed: Option<Unavailable>,
}

/// The load of a host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct NodeUsage {
    /// The CPU capacity of all cores.
    pub cpu_total: CpuMillis,
    /// CPU in use.
    pub cpu_used: CpuMillis,
    /// Memory of the host.
    pub memory_total: MemoryMib,
    /// Memory in use.
    pub memory_used: MemoryMib,
    /// The size of the file system that holds the data directory.
    pub disk_total: MemoryMib,
    /// Space in use on that file system.
    pub disk_used: MemoryMib,
    /// One-minute load, times 100.
    pub load_centi: u32,
    /// Bytes received per second, on all interfaces except loopback.
    pub network_in_bps: u64,
    /// Bytes sent per second, on the same interfaces.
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
    /// Bytes received per second, if the instance has its own network.
    pub network_in_bps: u64,
    /// Bytes sent per second, likewise.
    pub network_out_bps: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExecutorFact {
    pub kind: ExecutorKind,
    /// The engine's version; the kernel's for processes. An unavailable engine has one only if it has answered this
    /// process of the node before.
    pub version: String,
    /// Declared abilities, such as `limits:cgroup2`, `adopt`.
    pub capabilities: Vec<String>,
    /// Identifies the host, if the engine can migrate a running instance.
    pub live_migration_host: Option<String>,
    /// Why the executor cannot be used now, and what to do about it.
    pub unavailable: Option<Unavailable>,
}

impl ExecutorFact {
    /// An available executor that declares no abilities.
    pub fn new(kind: ExecutorKind, version: &str) -> Self {
        let version = version.to_owned();
        Self { kind, version, capabilities: Vec::new(), live_migration_host: None, unavailable: None }
    }

    /// True if virtual machines start without KVM here.
    pub fn is_emulating(&self) -> bool {
        self.unavailable.is_none() && self.capabilities.iter().any(|capability| capability == "domain:qemu")
    }

    /// True if an instance can be live-migrated to the `other` engine. Both engines must support it, and they must be
    /// on different hosts.
    pub fn can_migrate_live_to(&self, other: &Self) -> bool {
        let usable = self.unavailable.is_none() && other.unavailable.is_none();
        let hosts = self.live_migration_host.as_ref().zip(other.live_migration_host.as_ref());
        usable && hosts.is_some_and(|(from, to)| from != to)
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
    pub operation: OperationId,
    /// The number of the pass. A later pass copies the changes since the previous one.
    pub pass: u32,
    pub bytes_done: u64,
    pub bytes_total: u64,
    /// The outcome, once the transfer has ended.
    pub outcome: Option<TransferOutcome>,
    /// The total time that a virtual machine was paused, once it runs here.
    pub paused: Option<Millis>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TransferOutcome {
    /// Everything arrived, and the digests of both ends match.
    Complete {
        /// The hexadecimal digest of names and contents. Empty for a virtual machine, which its sender verifies.
        digest: String,
    },
    /// The transfer is incomplete, for this reason.
    Failed(String),
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct FencingReport {
    /// Attempts that are in progress or finished on this node.
    pub attempts: Vec<FenceAttemptReport>,
    /// The tools that other nodes' fence methods need and this node lacks. The list is bounded.
    pub missing: Vec<MissingTool>,
    /// The last test of each method that was tested from this node. The list is bounded.
    pub tests: Vec<FenceTest>,
}

/// Something that a fence method needs and that is not on this node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MissingTool {
    pub tool: FenceTool,
    /// What is wrong with it, and what to do.
    pub unavailable: Unavailable,
}

/// The result of querying a fence device for the power state only.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FenceTest {
    /// The node that the device fences.
    pub target: NodeId,
    /// Which level, from 0.
    pub level: u32,
    /// The method's index within the level, from 0.
    pub method: u32,
    /// When the test ran, for display.
    pub at: WallMs,
    pub took: Millis,
    /// `on` or `off`, or why the device's answer is unreliable.
    pub power: Result<String, String>,
}

/// One fencing attempt, as the node that makes it reports it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FenceAttemptReport {
    pub operation: OperationId,
    /// The number of the attempt, counted across all levels.
    pub attempt: u32,
    /// The outcome; `None` while the attempt is in progress.
    pub outcome: Option<FenceOutcome>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum FenceOutcome {
    /// The node was powered off, and the power state was read back as off.
    ProvenOff {
        /// The method's output, truncated.
        output: String,
    },
    /// The node is not proven to be off.
    Failed {
        /// The method's output, truncated.
        output: String,
    },
    /// A node that was proven off was switched on again.
    SwitchedOn {
        /// The method's output, truncated.
        output: String,
    },
    /// Not attempted: the quorum round right before it failed, or the target answered again.
    Withheld {
        /// Which of the two reasons applies.
        why: String,
    },
}

/// One node's knowledge at one moment: its own report, and the reports it received. The leader hears nearly all nodes
/// directly; the other nodes know what the leader forwards and what they observe themselves.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Observed {
    pub me: NodeId,
    /// The observer's clock when this value was built.
    pub now: BootMs,
    /// The newest report of every node heard.
    pub nodes: OrdMap<NodeId, ReceivedReport>,
    /// When the observer first saw each node in State with its current lease epoch. Silence from before a node was
    /// admitted or rejoined does not count.
    pub known_since: OrdMap<NodeId, BootMs>,
    /// The reachability matrix, as far as this node knows it.
    pub reach: Reachability,
    pub raft: RaftObserved,
    /// As leader: the hash of State at a few recent revisions, by node, this one included. Nodes of release 0.1 do not
    /// report it.
    pub state_hashes: BTreeMap<NodeId, Vec<StateHash>>,
    /// The data of deleted services that each node retains. Nodes of release 0.1 retain none.
    pub deleted_data: BTreeMap<NodeId, Arc<NodeData>>,
    /// The nodes that have a problem with their disk, this one included. Releases before 0.6 report none.
    pub disks: BTreeMap<NodeId, DiskTrouble>,
    /// The problems of hosts that the leader has observed. Leaders before release 0.9 report none.
    pub host_troubles: Vec<(NodeId, HostTrouble)>,
    /// As leader: when engines and networks of the nodes have failed.
    pub outages: HostOutages,
}

/// The data on a node's disk: the folders of deleted services that it retains for a time, and its state folders.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NodeData {
    /// How long deleted data are retained; 0 erases them immediately.
    pub keep_for: Millis,
    /// The retained folders, by slot, newest first within each slot.
    pub folders: Vec<KeptFolder>,
    /// The state folders of all services, once the node has scanned them.
    pub state_folders: Option<DataReport>,
}

/// The folder of a slot whose service was deleted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct KeptFolder {
    /// The slot.
    pub slot: SlotId,
    /// The slot's highest token on that node. Among several nodes, the one with the highest token has the newest data.
    pub token: Token,
    /// The folder's path on that node.
    pub path: String,
    /// When the folder will be erased, for display.
    pub erased_at: WallMs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateHash {
    pub revision: Revision,
    /// The value of `State::hash` at that revision.
    pub hash: u64,
}

/// The conclusions that `detect` draws from the observations.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Verdicts {
    /// Every admitted node.
    pub nodes: BTreeMap<NodeId, NodeVerdict>,
    /// Link faults, worst first.
    pub links: Vec<LinkVerdict>,
    /// The sides of a partition, the one with the most voters first. A single side if there is no partition.
    pub sides: Vec<PartitionSide>,
    /// Nodes whose State differs from that of the others, and the revision that shows it.
    pub diverged: BTreeMap<NodeId, Revision>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeVerdict {
    /// The node is heard, and answers reach it.
    Alive,
    /// The node has missed heartbeats or answers, but is not yet lost.
    Suspect {
        because: Vec<String>,
        /// The time left until the node will be declared lost.
        lost_in: Millis,
    },
    /// The node is to be declared lost, or already is.
    Lost { because: Vec<String> },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReceivedReport {
    /// When the observer received it, on the observer's clock.
    pub received_at: BootMs,
    /// When the observer last answered it with a lease, on the observer's clock.
    pub answered_at: Option<BootMs>,
    /// When the observer last saw [`NodeReport::last_answered`] rise, on the observer's clock.
    pub answer_advanced_at: BootMs,
    pub report: NodeReport,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RaftObserved {
    /// True if this node believes that it is the leader.
    pub leading: bool,
    /// When this node became leader, on its own clock, or when it resumed listening after a pause, which may be
    /// slightly in the future. No wait for silence counts from earlier than this.
    pub leading_since: Option<BootMs>,
    /// The node that this node believes to be the leader.
    pub leader: Option<NodeId>,
    /// Since when this node has followed that leader. Only forecasts use this, because followers decide nothing.
    pub followed_since: Option<BootMs>,
    pub term: u64,
    /// The last applied revision.
    pub applied: Revision,
    /// How long ago a quorum last acknowledged the leader. On a follower, this is the value that the leader reported.
    pub quorum_ack_age: Option<Millis>,
    /// True on a new leader until it has applied an entry of its own term. Its State may lack committed entries.
    pub is_catching_up: bool,
    pub voters: Vec<RaftId>,
    pub learners: Vec<RaftId>,
    /// As leader: entries each member still lacks.
    pub lag: BTreeMap<RaftId, u64>,
}
