//! The cluster as people and scripts see it: plain data for the cockpit and for `-o json`. Scripts rely on the field
//! names: new ones may come, none may change. The parent module works it out.

use std::collections::BTreeMap;
use std::sync::Arc;

use imbl::OrdMap;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::change_log::ChangeView;
pub use super::explanation::{EvidenceView, Explanation, NextStepView};
use super::fencing::FencingView;
use super::links::LinksView;
pub use super::operation_model::{BlockedView, NoteView, OperationKindView, OperationView};
use super::rollouts::RolloutView;
use crate::backup::BackupStatus;
use crate::data::MaxLoss;
use crate::event::Severity;
use crate::group::GroupRules;
use crate::ids::{
    BootId, ClusterId, Endpoint, Epoch, GroupName, InstanceId, LeaseEpoch, NodeId, OperationId, RaftId,
    Revision, ServiceName, SlotId, Version,
};
use crate::incident::{Incident, Silence};
use crate::level::FeatureLevel;
use crate::observation::{ExecutorFact, Health, InstanceUsage, KeptFolder, NodeUsage, Unavailable};
use crate::plugin::PluginStatus;
use crate::spec::{ExecutorKind, Priority, Resources, ServiceSpec};
use crate::units::WallMs;

/// Everything there is to see, from one node, at one moment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterView {
    /// The node that shows it.
    pub me: NodeId,
    /// The State it was made from.
    pub revision: Revision,
    /// The viewer's wall clock when it was made.
    pub at: WallMs,
    /// Which cluster.
    pub cluster: ClusterSummary,
    /// The quorum, leader and lease of the viewer's side.
    pub standing: QuorumStatus,
    /// The one sentence above all tables.
    pub verdict: Headline,
    /// What will happen by itself, soonest first.
    pub countdowns: Vec<Countdown>,
    /// All nodes.
    pub nodes: OrdMap<NodeId, Arc<NodeView>>,
    /// All services.
    pub services: OrdMap<ServiceName, Arc<ServiceView>>,
    /// All instances and all waiting slots, by slot and token (`SLOT@TOKEN`, or `SLOT` while it waits).
    pub instances: OrdMap<String, Arc<InstanceView>>,
    /// Running and recent operations.
    pub operations: OrdMap<OperationId, Arc<OperationView>>,
    /// Recent events, oldest first, bounded.
    pub events: Vec<Arc<EventView>>,
    /// What happened here and is in no log: a side without quorum writes none. Oldest first, bounded; their
    /// revision is 0.
    pub sightings: Vec<Arc<EventView>>,
    /// The events, folded by what caused them. Newest first, bounded; an older release has none.
    #[serde(default)]
    pub changes: Vec<Arc<ChangeView>>,
    /// Who reaches whom.
    pub links: LinksView,
    /// Jobs; their instances are among the others.
    #[serde(default, skip_serializing_if = "OrdMap::is_empty")]
    pub jobs: OrdMap<ServiceName, Arc<super::JobView>>,
    /// Programs that hold a session, by group.
    #[serde(default, skip_serializing_if = "OrdMap::is_empty")]
    pub sessions: OrdMap<ServiceName, Arc<super::SessionGroupView>>,
    /// The data of instances with a state folder, by `SERVICE/ORDINAL`.
    #[serde(default, skip_serializing_if = "OrdMap::is_empty")]
    pub data: OrdMap<String, Arc<super::DataView>>,
}

/// Which cluster this is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ClusterSummary {
    /// Its id.
    pub id: ClusterId,
    /// Its name.
    pub name: String,
    /// State's epoch.
    pub epoch: Epoch,
    /// How it went on from less than it once had, if it did.
    pub recovery: Option<RecoveryView>,
    /// Whether it is a real, a demo or a simulated one.
    pub kind: ClusterKind,
    /// What every node has to be able to read. A node of release 0.1 tells nothing of it.
    #[serde(default)]
    pub level: FeatureLevel,
    /// The cluster's `state.max_loss`. A node of a release before 0.6 tells nothing of it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_loss: Option<MaxLoss>,
    /// The groups that have a quota or windows.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub groups: BTreeMap<GroupName, GroupRules>,
    /// By the node that makes them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub backups: BTreeMap<NodeId, BackupStatus>,
    /// The newest one that people were notified of.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub incident: Option<Arc<Incident>>,
    /// Those in force, by key.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub silences: BTreeMap<String, Silence>,
    /// How many runs of a group's jobs may be under way at once.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub max_running: BTreeMap<GroupName, u32>,
}

/// The last recovery of a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RecoveryView {
    /// What was done, such as `restored from a snapshot`.
    pub what: String,
    /// The epoch that began with it.
    pub epoch: Epoch,
    /// The last revision that is surely there: acknowledged writes after it may be gone.
    pub last_revision: Revision,
    /// When.
    pub at: WallMs,
    /// Who did it.
    pub by: String,
    /// The reason.
    pub reason: String,
    /// Nothing exclusive is granted while this is true.
    pub open: bool,
    /// Nodes of which it is not known what they run.
    pub unheard: Vec<NodeId>,
}

/// Marks what must never be taken for production.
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

/// How the viewer's side stands.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct QuorumStatus {
    /// Does the viewer's side have quorum, as far as can be told from here?
    pub quorum: bool,
    /// Voters heard from here, counting itself.
    pub voters_heard: u32,
    /// All voters.
    pub voters: u32,
    /// How many of them decide.
    pub voters_needed: u32,
    /// How many voters may still be lost before quorum is.
    pub voters_spare: u32,
    /// Without quorum here: may another side have one?
    #[serde(default)]
    pub others_may_decide: bool,
    /// Whom the viewer takes for the leader.
    pub leader: Option<NodeId>,
    /// Does the leader, as far as known here, accept proposals?
    pub accepting_proposals: bool,
    /// How long ago a quorum acknowledged the leader.
    pub quorum_ack_age_ms: Option<u64>,
    /// Raft's term.
    pub term: u64,
    /// What is left of the viewer's own lease.
    pub lease_left_ms: u64,
    /// How old the newest report of the leader is.
    pub data_age_ms: u64,
    /// All of it in words, such as `3 of 3 voters heard, quorum, 1 spare`.
    pub sentence: String,
}

/// One word and one sentence.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Headline {
    /// How bad it is.
    pub level: Severity,
    /// One word, such as `healthy`, `degraded`, `waiting`, `down`.
    pub word: String,
    /// One sentence.
    pub sentence: String,
}

/// Something that will happen by itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Countdown {
    /// In how many milliseconds; `None` when it waits for an event, not for a time.
    pub in_ms: Option<u64>,
    /// Is it over already, and shown because it just happened?
    pub done: bool,
    /// What it concerns.
    pub subject: String,
    /// The number of instances it concerns on the viewer's side, and their nodes: `2 (n4 n5)`; empty if it concerns
    /// none.
    pub here: String,
    /// The concerned service's priority, for order and colour.
    pub priority: Option<Priority>,
    /// What happens, such as `starts on n3`.
    pub action: String,
    /// What triggers it.
    pub why: String,
    /// What follows, or what the operator can do.
    pub then: String,
    /// In how many milliseconds that follows, if a time is set.
    pub then_ms: Option<u64>,
    /// Is this seen from here, or inferred?
    pub observed: bool,
}

/// One node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeView {
    /// Its name.
    pub name: NodeId,
    /// Its number in Raft.
    pub raft_id: RaftId,
    /// Its process, if known.
    pub pid: Option<u32>,
    /// Its guard's process.
    pub guard_pid: Option<u32>,
    /// Its guard's twin.
    pub twin_pid: Option<u32>,
    /// Have guard and twin both confirmed that they can kill every instance there, as committed? Only then does silence
    /// prove anything.
    pub armed: bool,
    /// Why they have not, and what to do about it.
    pub unarmed: Option<Unavailable>,
    /// Its lease epoch.
    pub lease_epoch: LeaseEpoch,
    /// Its boot.
    pub boot_id: BootId,
    /// Alive, suspect, lost or fenced.
    pub state: NodeState,
    /// Does it believe itself cut off?
    pub isolated: bool,
    /// Does it vote?
    pub voter: bool,
    /// Votes but hosts nothing.
    pub witness: bool,
    /// Runs instances without a log or a vote.
    #[serde(default)]
    pub agent: bool,
    /// An agent that is a whole cluster.
    #[serde(default)]
    pub cell: bool,
    /// Does it lead?
    pub leader: bool,
    /// The heaviest leads.
    pub weight: u32,
    /// As leader: how long ago a quorum acknowledged it.
    pub quorum_ack_age_ms: Option<u64>,
    /// What is left of its lease, at least.
    pub lease_left_ms: u64,
    /// Is anything new placed there?
    pub schedulable: bool,
    /// Cordoned, without instances, and without needed data that another node could take.
    pub drained: bool,
    /// Of a cordoned node: the instances that are stopped until it is uncordoned, and the data that are still there.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub drain_notes: Vec<String>,
    /// Where it listens: `grpc`, `http`.
    pub endpoints: BTreeMap<String, String>,
    /// Its addresses by segment.
    pub segments: Vec<Endpoint>,
    /// What it can run.
    pub executors: Vec<ExecutorFact>,
    /// What it has and uses.
    pub resources: NodeResources,
    /// How long ago the leader last heard it; `None` if never.
    pub heard_ms: Option<u64>,
    /// Instances there.
    pub instances: u32,
    /// Labels for placement.
    pub labels: BTreeMap<String, String>,
    /// How it can be fenced, in words; empty when it cannot.
    pub fence_methods: Vec<String>,
    /// How it can be fenced, by whom, what is missing, and what happened.
    pub fencing: FencingView,
    /// The release it runs.
    pub release: String,
    /// For how long it keeps the data of deleted services. A node of release 0.1 says nothing, and keeps none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keeps_deleted_ms: Option<u64>,
    /// What it keeps of them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub deleted_data: Vec<KeptFolder>,
    /// Can it notify people?
    #[serde(default)]
    pub has_receivers: bool,
    /// Of the leader of a cell: why it is out of touch with its parent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parent_trouble: Option<String>,
    /// Its plugins, by name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub plugins: BTreeMap<String, PluginStatus>,
    /// Seen from here, or reported by another node?
    pub observed: bool,
    /// Why it is in this state and what follows.
    pub why: Arc<Explanation>,
}

/// The state of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum NodeState {
    /// It is heard.
    Alive,
    /// A detector doubts it.
    Suspect,
    /// A committed verdict.
    Lost,
    /// Lost and proven unable to act.
    Fenced,
}

/// What a node has, has reserved and uses.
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
    /// What runs it.
    pub executor: ExecutorKind,
    /// Its priority.
    pub priority: Priority,
    /// At most one running instance a slot?
    pub exclusive: bool,
    /// Wanted, running and healthy instances.
    pub replicas: ReplicaCounts,
    /// Its newest deployment.
    pub version: Version,
    /// How it is.
    pub verdict: Headline,
    /// Being deleted?
    pub deleting: bool,
    /// Stopped by an operator?
    pub stopped: bool,
    /// Where its instances are.
    pub nodes: Vec<NodeId>,
    /// The spec as it stands.
    #[schemars(with = "serde_json::Value")]
    pub spec: Arc<ServiceSpec>,
    /// What the operator on call should read or do first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub runbook: Option<String>,
    /// The services that it belongs with.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<GroupName>,
    /// How far its newest version has come, if that replaced another.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rollout: Option<RolloutView>,
    /// Its recent deployments, newest first.
    pub versions: Vec<VersionView>,
    /// Why it is so and what follows.
    pub why: Arc<Explanation>,
    /// `HOST:PORT` of its healthy instances, if it has a port.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub endpoints: Vec<String>,
    /// Its artifact and configurations.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub assets: Vec<super::AssetView>,
}

/// One deployment of a service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct VersionView {
    /// The version of the service.
    pub version: Version,
    /// When.
    pub at: WallMs,
    /// By whom.
    pub by: String,
    /// `deploy`, `scale`, `restart`, `rollback`.
    pub cause: String,
    /// What was wanted then, unless that is what is wanted now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "serde_json::Value")]
    pub spec: Option<Arc<ServiceSpec>>,
}

/// Counts of instances.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct ReplicaCounts {
    /// Wanted.
    pub wanted: u32,
    /// Running.
    pub running: u32,
    /// Running and healthy.
    pub healthy: u32,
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
    /// How far it is.
    pub state: InstanceState,
    /// What its health check says.
    pub health: Health,
    /// What the last probe said.
    pub health_detail: String,
    /// Can the guard and its twin each kill it at its deadline?
    pub armed: bool,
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
    /// The last lines that the run wrote which ended last, as long as it matters.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub output: Vec<String>,
    /// Its work has ended, and nothing runs it again in this version of the service.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub finished: Option<FinishedView>,
    /// Its use of the host.
    pub usage: InstanceUsage,
    /// Which deployment it is of.
    pub version: Version,
    /// What it waits for.
    pub waiting: Vec<WaitingView>,
    /// True if it has continued without its newest data, and no operator has settled that.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub displaced: bool,
    /// Limits that its host does not enforce.
    pub unenforced: Vec<String>,
    /// Seen, or inferred from what was last heard?
    pub observed: bool,
    /// Why it is so and what follows.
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
    /// Told to stop.
    Stopping,
    /// Not running, and that is right.
    Stopped,
    /// Ended or could not start; waits for its next try.
    Failed,
    /// Its executor does not answer for it.
    Unknown,
}

/// How a run ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ExitView {
    /// `completed`, `failed`, `signaled`, ...
    pub kind: String,
    /// Exit code.
    pub code: Option<i32>,
    /// Signal number.
    pub signal: Option<i32>,
    /// Over its memory limit?
    pub oom: bool,
}

/// Work that has ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FinishedView {
    /// Did it end with code 0?
    pub well: bool,
    /// When.
    pub at: WallMs,
    /// Where it ran.
    pub node: NodeId,
    /// How it ended, such as `ended with code 0`.
    pub how: String,
}

/// One thing waited for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WaitingView {
    /// As a sentence.
    pub reason: String,
    /// In how many milliseconds it ends by itself, if it does.
    pub until_ms: Option<u64>,
}

/// One event.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct EventView {
    /// The revision that made it.
    pub revision: Revision,
    /// The proposer's wall clock.
    pub at: WallMs,
    /// How bad it is.
    pub level: Severity,
    /// What it concerns, such as `node n2`, `web/0`.
    pub subject: String,
    /// What happened, in a sentence.
    pub text: String,
    /// Who asked for it, if a person did.
    pub by: Option<String>,
}

impl ClusterView {
    /// The newest spec of a service or job, and its remembered deployments.
    pub fn find_deployments(&self, name: &ServiceName) -> Option<(&ServiceSpec, &[VersionView])> {
        let of_service = self.services.get(name).map(|it| (&*it.spec, &it.versions[..]));
        of_service.or_else(|| self.jobs.get(name).map(|it| (&*it.spec, &it.versions[..])))
    }
}

impl InstanceView {
    /// The key it has in [`ClusterView::instances`].
    pub fn key(slot: &SlotId, id: Option<&InstanceId>) -> String {
        id.map_or_else(|| slot.to_string(), InstanceId::to_string)
    }
}
