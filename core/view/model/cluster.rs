//! The cluster as people and scripts see it: plain data for the cockpit and for `-o json`. Scripts rely on the field
//! names, so fields may be added but never renamed.

use std::collections::BTreeMap;
use std::sync::Arc;

use imbl::OrdMap;
use quorate_model::backup::BackupStatus;
use quorate_model::data::MaxLoss;
use quorate_model::disk::DiskTrouble;
use quorate_model::group::GroupRules;
use quorate_model::ids::{
    BootId, ClusterId, Endpoint, Epoch, GroupName, InstanceId, LeaseEpoch, NodeId, OperationId, RaftId,
    Revision, ServiceName, SlotId, Version,
};
use quorate_model::level::FeatureLevel;
use quorate_model::observation::{
    ExecutorFact, ExitKind, Health, InstanceUsage, KeptFolder, NodeUsage, Unavailable,
};
use quorate_model::plugin::PluginStatus;
use quorate_model::spec::{ExecutorKind, Priority, Resources, ServiceSpec};
use quorate_model::units::WallMs;
use quorate_state::event::Severity;
use quorate_state::incident::{Incident, Silence};
use quorate_state::plan_report::Decision;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use crate::model::explanation::{EvidenceView, Explanation, Headline, NextStepView, WaitingView};
use crate::model::fencing::FencingView;
use crate::model::links::LinksView;
pub use crate::model::operations::{BlockedView, EventView, NoteView, OperationKindView, OperationView};
pub use crate::model::quorum::QuorumStatus;
use crate::releases::rollouts::{RolloutView, VersionView};
pub use crate::services::replica_counts::ReplicaCounts;
use crate::trouble::problem::Problem;
use crate::trouble::problem_log::ProblemLog;

/// The complete view of the cluster from one node at one moment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ClusterView {
    /// The viewing node.
    pub me: NodeId,
    /// The revision of the State from which the view was built.
    pub revision: Revision,
    /// The viewer's wall clock when the view was built.
    pub at: WallMs,
    /// The cluster's identity and settings.
    pub cluster: ClusterSummary,
    /// The quorum, leader and lease of the viewer's side.
    pub standing: QuorumStatus,
    /// The one sentence above all tables.
    pub verdict: Headline,
    /// The problems that no row shows. `find_problems` lists all of them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub cluster_problems: Vec<Problem>,
    /// When problems began and ended, as the viewing node saw them.
    #[serde(default, skip_serializing_if = "ProblemLog::is_empty")]
    pub problem_log: ProblemLog,
    /// What will happen automatically, soonest first.
    pub countdowns: Vec<Countdown>,
    /// What an operator can choose now, most urgent first. Times are counted from `at`. Empty from an older release.
    #[serde(default, deserialize_with = "crate::other_releases::read_known_decisions")]
    #[schemars(with = "Vec<Decision>")]
    pub decisions: Vec<Arc<Decision>>,
    /// All nodes.
    #[schemars(with = "BTreeMap<String, NodeView>")]
    pub nodes: OrdMap<NodeId, Arc<NodeView>>,
    /// All services.
    #[schemars(with = "BTreeMap<String, ServiceView>")]
    pub services: OrdMap<ServiceName, Arc<ServiceView>>,
    /// All instances and all waiting slots, by slot and token (`SLOT@TOKEN`, or `SLOT` while it waits).
    #[schemars(with = "BTreeMap<String, InstanceView>")]
    pub instances: OrdMap<String, Arc<InstanceView>>,
    /// Running and recent operations.
    #[schemars(with = "BTreeMap<String, OperationView>")]
    pub operations: OrdMap<OperationId, Arc<OperationView>>,
    /// Recent events, oldest first, bounded.
    pub events: Vec<Arc<EventView>>,
    /// Local events that are in no log, since a side without quorum writes none. Oldest first, bounded; revision 0.
    pub sightings: Vec<Arc<EventView>>,
    /// The events, grouped by cause. Newest first, bounded; empty from an older release.
    #[serde(default)]
    pub changes: Vec<Arc<ChangeView>>,
    /// Who reaches whom.
    pub links: LinksView,
    /// All jobs. Their instances are listed in `instances`.
    #[serde(default, skip_serializing_if = "OrdMap::is_empty")]
    #[schemars(with = "BTreeMap<String, crate::JobView>")]
    pub jobs: OrdMap<ServiceName, Arc<crate::JobView>>,
    /// Programs that hold a session, by group.
    #[serde(default, skip_serializing_if = "OrdMap::is_empty")]
    #[schemars(with = "BTreeMap<String, crate::SessionGroupView>")]
    pub sessions: OrdMap<ServiceName, Arc<crate::SessionGroupView>>,
    /// The data of instances with a state folder, by `SERVICE/ORDINAL`.
    #[serde(default, skip_serializing_if = "OrdMap::is_empty")]
    #[schemars(with = "BTreeMap<String, crate::DataView>")]
    pub data: OrdMap<String, Arc<crate::DataView>>,
}

/// The identity and settings of a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ClusterSummary {
    /// Its id.
    pub id: ClusterId,
    /// Its name.
    pub name: String,
    /// The recovery epoch.
    pub epoch: Epoch,
    /// The last recovery, if any.
    pub recovery: Option<RecoveryView>,
    /// Whether it is a real, a demo or a simulated one.
    pub kind: ClusterKind,
    /// The feature level that every node must support. A node of release 0.1 omits it.
    #[serde(default)]
    pub level: FeatureLevel,
    /// The cluster's `state.max_loss`. A node of a release before 0.6 omits it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_loss: Option<MaxLoss>,
    /// True if the leader lets any instance keep running after its node's lease has expired.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_patience: bool,
    /// The newest release of each project, if it is being rolled out, is held with a way back, or failed and was taken back.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub releases: Vec<crate::model::releases::ProjectReleaseView>,
    /// The databases that projects own, including those of deleted projects.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub databases: Vec<crate::OwnedDatabaseView>,
    /// The sealed clones of projects.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub clones: Vec<crate::CloneView>,
    /// The groups that have a quota or windows.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub groups: BTreeMap<GroupName, GroupRules>,
    /// The status of backups, by the node that makes them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub backups: BTreeMap<NodeId, BackupStatus>,
    /// The repository for everything that names none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup_repository: Option<crate::ClusterRepositoryView>,
    /// The newest incident that people were notified of.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub incident: Option<Arc<Incident>>,
    /// The active silences, by key.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub silences: BTreeMap<String, Silence>,
    /// The most concurrent runs of each group's jobs.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub max_running: BTreeMap<GroupName, u32>,
}

/// The last recovery of a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RecoveryView {
    /// What was done, such as `restored from a snapshot`.
    pub what: String,
    /// The epoch that the recovery began.
    pub epoch: Epoch,
    /// The last revision that certainly survived; acknowledged writes after it may be lost.
    pub last_revision: Revision,
    /// When the recovery happened.
    pub at: WallMs,
    /// Who did it.
    pub by: String,
    /// The reason.
    pub reason: String,
    /// Nothing exclusive is granted while this is true.
    pub open: bool,
    /// The nodes whose running instances are not known yet.
    pub unheard: Vec<NodeId>,
    /// Those of them that are no members any more, and return only by `quorate join --rejoin`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub left_behind: Vec<NodeId>,
    /// All nodes that return only in that way, even if they are proven off. They must not simply be started.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub awaiting_rejoin: Vec<NodeId>,
    /// For each service that elects no primary before all its members have answered: the lost nodes of its members.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub awaited_members: BTreeMap<ServiceName, Vec<NodeId>>,
}

/// The kind of cluster, shown so that a demo or simulation is never mistaken for production.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ClusterKind {
    /// A real cluster.
    Real,
    /// `quorate demo`.
    Demo,
    /// `quorate sim`.
    Sim,
}

/// Something that will happen automatically.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Countdown {
    /// Milliseconds until it happens; `None` if it depends on an event rather than a time.
    pub in_ms: Option<u64>,
    /// True if it has already happened.
    pub done: bool,
    /// The affected node, instance, service or operation.
    pub subject: String,
    /// The number of affected instances on the viewer's side and their nodes, such as `2 (n4 n5)` or
    /// `maybe on n1`; empty if none.
    pub here: String,
    /// The affected service's priority, for order and colour.
    pub priority: Option<Priority>,
    /// What happens, such as `starts on n3`.
    pub action: String,
    /// What triggers it.
    pub why: String,
    /// What follows, or what the operator can do.
    pub then: String,
    /// Milliseconds until `then` happens, if a time is set.
    pub then_ms: Option<u64>,
    /// True if the viewer observes this, false if it is inferred.
    pub observed: bool,
}

/// One node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeView {
    /// Its name.
    pub name: NodeId,
    /// Its number in Raft.
    pub raft_id: RaftId,
    /// The node's process id, if known.
    pub pid: Option<u32>,
    /// The process id of the node's guard.
    pub guard_pid: Option<u32>,
    /// The process id of the guard's twin.
    pub twin_pid: Option<u32>,
    /// True if State records that guard and twin have both confirmed that they can kill every instance on the node.
    /// Only then is the node's silence evidence.
    pub armed: bool,
    /// Why the node is not armed, and the remedy.
    pub unarmed: Option<Unavailable>,
    /// Its lease epoch.
    pub lease_epoch: LeaseEpoch,
    /// Its boot id.
    pub boot_id: BootId,
    /// Alive, suspect, lost or fenced.
    pub state: NodeState,
    /// True if the node holds no lease and is waiting to rejoin.
    pub isolated: bool,
    /// True if the node is a Raft voter.
    pub voter: bool,
    /// True if the node votes but hosts no instances.
    pub witness: bool,
    /// True if the node runs instances without a log or a vote.
    #[serde(default)]
    pub agent: bool,
    /// True if the node is an agent that represents a whole cluster.
    #[serde(default)]
    pub cell: bool,
    /// True if the node is the leader.
    pub leader: bool,
    /// The preference for leadership; the node with the highest weight is preferred.
    pub weight: u32,
    /// For the leader, how long ago a quorum acknowledged it.
    pub quorum_ack_age_ms: Option<u64>,
    /// A lower bound on the remaining time of the node's lease.
    pub lease_left_ms: u64,
    /// True if new instances may be placed on the node.
    pub schedulable: bool,
    /// True if the node is cordoned, and has no instances and no needed data that another node could take.
    pub drained: bool,
    /// True if the node is leaving the cluster, so that its cordon cannot be ended.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub leaving: bool,
    /// For a cordoned node: the instances that are stopped until it is uncordoned, and the data that remain on it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub drain_notes: Vec<String>,
    /// Set while the node's host is shutting down, and afterwards for as long as it is expected back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shutdown: Option<crate::model::shutdowns::ShutdownView>,
    /// Where it listens: `grpc`, `http`.
    pub endpoints: BTreeMap<String, String>,
    /// Its addresses by segment.
    pub segments: Vec<Endpoint>,
    /// The executors on the node.
    #[serde(with = "quorate_formats::stored")]
    #[schemars(with = "Vec<quorate_formats::report::StoredExecutor>")]
    pub executors: Vec<ExecutorFact>,
    /// The node's capacity, reservations and usage.
    pub resources: NodeResources,
    /// How long ago the leader last heard it; `None` if never.
    pub heard_ms: Option<u64>,
    /// The number of instances on the node.
    pub instances: u32,
    /// Labels for placement.
    pub labels: BTreeMap<String, String>,
    /// How it can be fenced, in words; empty when it cannot.
    pub fence_methods: Vec<String>,
    /// The details of fencing: methods, capable nodes, missing tools and history.
    pub fencing: FencingView,
    /// The release it runs.
    pub release: String,
    /// How long the node retains the data of deleted services. A node of release 0.1 omits this, and retains none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keeps_deleted_ms: Option<u64>,
    /// The retained folders of deleted services.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub deleted_data: Vec<KeptFolder>,
    /// True if the node has notification receivers.
    #[serde(default)]
    pub has_receivers: bool,
    /// True if the node is known to allow `quorate exec` for nobody.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub refuses_exec: bool,
    /// For the leader of a cell: why it has lost contact with its parent cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parent_trouble: Option<String>,
    /// The problem of the disk that holds its data directory, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk: Option<DiskTrouble>,
    /// How full the disks of its data directory, state folders and container engines are.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub file_systems: Vec<quorate_model::host_room::DiskFill>,
    /// What is wrong with its host: a clone, a reverted log, a wrong clock, or another cluster at its address.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub host_alerts: Vec<crate::HostAlert>,
    /// The same as `host_alerts`, with the cause apart from the remedy.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub problems: Vec<Problem>,
    /// Its plugins, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub plugins: BTreeMap<String, PluginStatus>,
    /// True if this is the viewing node, or its last report is recent.
    pub observed: bool,
    /// Why it is in this state and what follows.
    pub why: Arc<Explanation>,
}

/// The state of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum NodeState {
    /// The node is heard.
    Alive,
    /// The detector suspects the node, but the log has not declared it lost.
    Suspect,
    /// The log has declared the node lost.
    Lost,
    /// Lost, and either fenced or declared dead by an operator.
    Fenced,
}

/// A node's capacity, reservations and usage.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeResources {
    /// What placement may reserve.
    pub capacity: Resources,
    /// What is reserved.
    pub reserved: Resources,
    /// What is in use on the host.
    pub usage: NodeUsage,
}

/// One service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ServiceView {
    /// Its name.
    pub name: ServiceName,
    /// The executor that runs the instances.
    pub executor: ExecutorKind,
    /// Its priority.
    pub priority: Priority,
    /// True if each slot may have at most one running instance.
    pub exclusive: bool,
    /// Wanted, running and healthy instances.
    pub replicas: ReplicaCounts,
    /// Its newest deployment.
    pub version: Version,
    /// The service's status, as a word and a sentence.
    pub verdict: Headline,
    /// What makes the verdict a warning or worse, most severe first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub problems: Vec<Problem>,
    /// True if the service is being deleted.
    pub deleting: bool,
    /// True if an operator stopped the service.
    pub stopped: bool,
    /// Where its instances are.
    pub nodes: Vec<NodeId>,
    /// The current spec.
    #[serde(with = "quorate_formats::stored")]
    #[schemars(with = "serde_json::Value")]
    pub spec: Arc<ServiceSpec>,
    /// What the operator on call should read or do first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub runbook: Option<String>,
    /// The service's group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<GroupName>,
    /// The progress of the newest version, if that version replaced another.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rollout: Option<RolloutView>,
    /// Its relations to other services, and its hold.
    #[serde(default, skip_serializing_if = "crate::RelationsView::is_empty")]
    pub relations: crate::RelationsView,
    /// Its recent deployments, newest first.
    pub versions: Vec<VersionView>,
    /// Why the service is in this state, and what happens next.
    pub why: Arc<Explanation>,
    /// Its floating addresses.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub addresses: Vec<crate::AddressView>,
    /// The primary and its replicas, if the service has them and should run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub primary: Option<crate::PrimaryView>,
    /// `HOST:PORT` of its healthy instances, if it has a port.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub endpoints: Vec<String>,
    /// True if other nodes get an answer from this version. They report that only for the newest services.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub answers: bool,
    /// The requests that the fronts have counted, if it has had any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub traffic: Option<Arc<crate::TrafficView>>,
    /// The verdict on each of its host names, if the cluster has an HTTPS front.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub sites: Vec<crate::SiteView>,
    /// Its artifact and configurations.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub assets: Vec<crate::AssetView>,
    /// Its data and their intended protection. The owner of a stack has those of all members.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub declared_data: Vec<crate::DeclaredData>,
}

/// One instance, or a slot that waits for one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct InstanceView {
    /// The slot.
    pub slot: String,
    /// `SLOT@TOKEN`; absent while the slot waits.
    pub id: Option<String>,
    /// The service.
    pub service: ServiceName,
    /// Its priority.
    pub priority: Priority,
    /// The node it is on.
    pub node: Option<NodeId>,
    /// The instance's state.
    pub state: InstanceState,
    /// The result of the health check.
    pub health: Health,
    /// The output of the last health probe.
    pub health_detail: String,
    /// Why a virtual machine is paused.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pause_reason: Option<String>,
    /// True if the guard and its twin can each kill the instance at its deadline.
    pub armed: bool,
    /// True if the leader lets the instance keep running when its node has no lease.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub outlives_lease: bool,
    /// Its fencing token.
    pub token: Option<String>,
    /// Its main process.
    pub pid: Option<u32>,
    /// When it last started.
    pub started_at: Option<WallMs>,
    /// Restarts in place.
    pub restarts: u32,
    /// How its last run ended.
    pub exit: Option<ExitView>,
    /// The last output lines of the most recently ended run, while they are relevant.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub output: Vec<String>,
    /// Set if the work has ended, and this version of the service will not run it again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub finished: Option<FinishedView>,
    /// The instance's resource usage.
    pub usage: InstanceUsage,
    /// The version of the service that the instance runs.
    pub version: Version,
    /// What it waits for.
    pub waiting: Vec<WaitingView>,
    /// True if the instance has continued without its newest data, and an operator has to decide about those data.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub displaced: bool,
    /// Limits that its host does not enforce.
    pub unenforced: Vec<String>,
    /// Set until the instance has taken the newest version of its templates and checked files.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub file_update: Option<crate::FileUpdateView>,
    /// True if the row is based on a recent report, false if it is inferred from an old one.
    pub observed: bool,
    /// Why the instance is in this state, and what happens next.
    pub why: Arc<Explanation>,
}

/// The state of an instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum InstanceState {
    /// A slot without a claim.
    Waiting,
    /// Granted, not running yet.
    Starting,
    /// It runs.
    Running,
    /// Its node is lost and nothing proves that it stopped.
    RunningUnconfirmed,
    /// Ordered to stop.
    Stopping,
    /// Not running, as intended.
    Stopped,
    /// Exited unexpectedly or could not start.
    Failed,
    /// The executor or the guard does not answer, so the state is not known.
    Unknown,
}

/// How a run ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ExitView {
    pub kind: ExitKind,
    /// Exit code.
    pub code: Option<i32>,
    /// Signal number.
    pub signal: Option<i32>,
    /// True if the run was killed for exceeding its memory limit.
    pub oom: bool,
}

/// Work that has ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FinishedView {
    /// True if the work ended with code 0.
    pub well: bool,
    /// When the work ended.
    pub at: WallMs,
    /// Where it ran.
    pub node: NodeId,
    /// How it ended, such as `ended with code 0`.
    pub how: String,
}

/// An operator's action or a failure, with its outcome.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ChangeView {
    /// The revision at which the change began.
    pub revision: Revision,
    /// When it began.
    pub at: WallMs,
    /// The operator who requested the change, if any.
    pub by: Option<String>,
    /// The subject, named as in events.
    pub subject: String,
    /// Such as `drained n3`.
    pub what: String,
    /// Such as `4 instances moved`; empty if nothing followed.
    pub outcome: String,
    /// The severity.
    pub level: Severity,
    /// The time from the start of the change to its last step, once that step has happened.
    pub took_ms: Option<u64>,
}

impl InstanceView {
    /// Returns an instance's key in [`ClusterView::instances`].
    pub fn key(slot: &SlotId, id: Option<&InstanceId>) -> String {
        id.map_or_else(|| slot.to_string(), InstanceId::to_string)
    }
}
