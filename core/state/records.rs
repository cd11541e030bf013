//! The records of State, one struct for each thing the cluster agrees on. Plain data; only `apply` changes them.

use std::sync::Arc;

use quorate_model::evidence::{Evidence, NodeProof};
use quorate_model::ids::{
    BootId, DiskId, Epoch, LeaseEpoch, MachineId, NodeId, OperationId, RaftId, Revision, ServiceName, SlotId,
    Token, Version,
};
use quorate_model::lease::LeaseTerms;
use quorate_model::spec::ServiceSpec;
use quorate_model::units::{Millis, WallMs};
use serde::{Deserialize, Serialize};

use crate::command::{NodeFacts, OperationStep, RecoveryCause};

/// A node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeRecord {
    /// The node's id in Raft.
    pub raft_id: RaftId,
    /// Its host.
    pub machine: MachineId,
    /// Its data directory.
    pub disk: DiskId,
    /// The last recovery epoch that this node's data took part in, or were created in. Data from an earlier epoch may
    /// hold promises that the cluster does not know, or lack some that the node made.
    pub recovery_epoch: Epoch,
    /// The boot in which the node was admitted or last rejoined.
    pub boot: BootId,
    /// Raised by each rejoin.
    pub lease_epoch: LeaseEpoch,
    /// Whether the node is alive or declared lost.
    pub standing: NodeStanding,
    /// Whether the node's claims are known to cover everything that it may run.
    pub inventory: InventoryStatus,
    /// Nothing new is placed there.
    pub cordoned: bool,
    /// To be removed once it has no claims left.
    pub leaving: bool,
    /// Votes, hosts nothing.
    pub witness: bool,
    /// Leadership preference: the healthy voter with the highest weight leads.
    pub weight: u32,
    /// What it reports about itself.
    pub facts: NodeFacts,
    /// The longest terms under which the node may still hold a lease. Evidence from silence uses these.
    pub held: LeaseTerms,
    /// When it was admitted, for people.
    pub admitted_at: WallMs,
    /// The revision that last changed this record.
    pub changed: Revision,
}

/// The committed liveness of a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeStanding {
    /// The node may hold a lease.
    Alive,
    /// The node was declared lost. Its lease is not renewed until it rejoins.
    Lost {
        /// The revision of the verdict.
        revision: Revision,
        /// When the node was declared lost, for display only.
        at: WallMs,
        /// The detector's reasons.
        because: Vec<String>,
        /// The proof that the node is off or dead, if there is one.
        proof: Option<NodeProof>,
    },
}

/// Whether the cluster knows what runs on a node. A recovery resets this for all nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum InventoryStatus {
    /// The node's claims are complete, or the node is proven to run nothing.
    Settled,
    /// The node has not reported since a recovery, and may run more or fewer instances than it has claims.
    Unheard,
    /// The node's claims were rebuilt from its report. The node stops all other instances before it rejoins.
    Taken,
}

impl NodeRecord {
    /// True if the node was declared lost.
    pub fn is_lost(&self) -> bool {
        matches!(self.standing, NodeStanding::Lost { .. })
    }

    /// The revision that an update to these facts must be conditional on. Silence counts as evidence for an armed node,
    /// so a delayed update must not arm the node after its record has changed.
    pub fn expected_for(&self, facts: &NodeFacts) -> Option<Revision> {
        (facts.armed && !self.facts.armed).then_some(self.changed)
    }

    /// True if the node's claims cover everything that may run there.
    pub fn is_settled(&self) -> bool {
        self.inventory == InventoryStatus::Settled
    }

    /// The fields that decide whether the node's lease may be renewed.
    pub fn lease_standing(&self) -> quorate_model::lease::LeaseStanding<'_> {
        quorate_model::lease::LeaseStanding {
            alive: !self.is_lost() && self.is_settled(),
            boot: &self.boot,
            lease_epoch: self.lease_epoch,
            armed: self.facts.armed,
        }
    }

    /// The proof that the node is off or dead, if there is one.
    pub fn proof(&self) -> Option<&NodeProof> {
        match &self.standing {
            NodeStanding::Alive => None,
            NodeStanding::Lost { proof, .. } => proof.as_ref(),
        }
    }
}

/// The last time that the cluster continued from incomplete data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoveryRecord {
    /// What the cluster continued from.
    pub cause: RecoveryCause,
    /// The epoch that began with it.
    pub epoch: Epoch,
    /// The last revision that is certainly preserved. Later revisions may be lost or different.
    pub kept: Revision,
    /// The revision that began it.
    pub begun: Revision,
    /// When, for people.
    pub at: WallMs,
    /// Who did it.
    pub by: String,
    /// The reason.
    pub reason: String,
    /// True until every node has reported or is proven to run nothing. No exclusive slot is granted meanwhile.
    pub open: bool,
}

impl RecoveryRecord {
    /// What was done, in a few words.
    pub fn describe_cause(&self) -> String {
        self.cause.to_string()
    }
}

/// A service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceRecord {
    /// What is wanted.
    pub spec: Arc<ServiceSpec>,
    /// Raised by each deploy that changes what runs and by each restart; claims of older ones are replaced.
    pub version: Version,
    /// True if each slot may have only one instance. The default is fixed at the first deploy.
    pub exclusive: bool,
    /// The revision at which the service became exclusive; 0 if it is not. A slot may have several claims from before.
    pub exclusive_since: Revision,
    /// True if the service is stopped: its definition is kept, and no instance is wanted.
    pub stopped: bool,
    /// True if the service is removed once its claims have ended.
    pub deleting: bool,
    /// Recent deployments, newest first, bounded; the running versions' specs are always kept.
    pub versions: Vec<VersionRecord>,
    /// The revision that last changed this record.
    pub changed: Revision,
}

/// One deployment of a service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VersionRecord {
    /// Its number.
    pub version: Version,
    /// What was wanted then.
    pub spec: Arc<ServiceSpec>,
    /// When, for people.
    pub at: WallMs,
    /// By whom.
    pub by: String,
    /// `deploy`, `restart`, `scale`.
    pub cause: String,
}

impl ServiceRecord {
    /// How many slots are wanted all the time; with `every_node`, on each node. `State::count_replicas` has the total.
    pub fn wanted_count(&self) -> u32 {
        if self.stopped || self.deleting || self.is_job() { 0 } else { self.spec.replicas }
    }

    /// The spec of a version, or the newest spec if that version is no longer stored.
    pub fn spec_of(&self, version: Version) -> &Arc<ServiceSpec> {
        self.versions.iter().find(|v| v.version == version).map_or(&self.spec, |v| &v.spec)
    }

    /// How long an instance of this version keeps serving after it is withdrawn from the catalogue.
    pub fn linger_time(&self, version: Version) -> Millis {
        // Include the previous deployment: a service that was scaled down to one had several instances a moment ago.
        let recent = self.versions.iter().filter(|known| known.version == version).take(2);
        let for_spare = self.spec.extras.starts_first.then(|| self.spec.linger_time());
        let by_default = recent
            .map(|known| known.spec.linger_time())
            .chain(for_spare)
            .max()
            .filter(|_| self.wanted_count() > 0);
        self.spec.extras.linger.or(by_default).unwrap_or_default()
    }
}

/// A slot: one wanted instance and everything that may run for it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct SlotRecord {
    /// The claims that have not ended, oldest first. An exclusive slot has at most one, unless the service became
    /// exclusive while it had more, or a recovery found several.
    pub claims: Vec<Claim>,
    /// The claim that ended last, with what proved it.
    pub last_ended: Option<EndedClaim>,
    /// The revision that last changed this record.
    pub changed: Revision,
}

/// A node's right to run one slot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    /// The fencing token of the grant.
    pub token: Token,
    /// The node that has it.
    pub node: NodeId,
    /// The node's Raft id, which identifies its disk.
    pub raft_id: RaftId,
    /// That node's host.
    pub machine: MachineId,
    /// The node's boot.
    pub boot: BootId,
    /// The node's lease epoch when the claim was granted or adopted.
    pub lease_epoch: LeaseEpoch,
    /// The version of the service.
    pub version: Version,
    /// When, for people.
    pub granted_at: WallMs,
    /// Why this node was chosen.
    pub because: String,
    /// The operation that made the grant, if any. The instance's state comes from that operation's staging folder.
    pub operation: Option<OperationId>,
    /// The revision of the grant or, after a recovery, of the inventory that found the instance.
    pub since: Revision,
    /// The order to stop, if it was given.
    pub stop: Option<StopOrder>,
    /// The longest stop grace that the node may still apply. Evidence from silence waits for it.
    pub grace: Millis,
    /// True if the instance may keep running without a lease, so that silence is no evidence against this claim.
    pub critical: bool,
}

/// An order to end a claim.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StopOrder {
    /// The stop's own token, higher than the claim's.
    pub token: Token,
    /// The reason, for people.
    pub because: String,
}

/// A claim that ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndedClaim {
    /// Its token.
    pub token: Token,
    /// The node that had it.
    pub node: NodeId,
    /// The node's Raft id. A new disk under the same name has none of the claim's data.
    pub raft_id: RaftId,
    /// The evidence that ended the claim.
    pub evidence: Evidence,
    /// The revision at which the claim ended.
    pub revision: Revision,
}

/// A process of several steps, recorded in State so that it survives a change of leader at any point.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operation {
    /// What it does.
    pub kind: OperationKind,
    /// Raised by each advance, so that no step is ever taken twice.
    pub step: u32,
    /// Who asked.
    pub by: String,
    /// The reason, for people.
    pub reason: String,
    /// When, for people.
    pub begun_at: WallMs,
    /// True if the operation was asked to stop and undo its work.
    pub cancelling: bool,
    /// How it ended, when it did.
    pub ended: Option<OperationEnd>,
    /// What happened, in order, bounded.
    pub history: Vec<OperationNote>,
    /// The revision that last changed this record.
    pub changed: Revision,
}

/// One line of an operation's history.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OperationNote {
    /// When, for people.
    pub at: WallMs,
    /// What was done.
    pub step: OperationStep,
}

/// How an operation ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OperationEnd {
    /// When, for people.
    pub at: WallMs,
    /// The result.
    pub result: OperationResult,
}

/// The result of an operation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum OperationResult {
    /// Completed successfully.
    Done,
    /// Undone, with the reason.
    RolledBack(String),
    /// Failed, with nothing left half done.
    Failed(String),
    /// Cancelled by an operator.
    Cancelled,
    /// Not needed any more, such as fencing a node that answered again.
    Released(String),
}

/// Kinds of operation with their own progress.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum OperationKind {
    /// Empties a node.
    Drain(DrainRecord),
    /// Moves a slot.
    Migration(MigrationRecord),
    /// Replaces a service's instances by a newer version's. Done when no older claim is left.
    Rollout(RolloutRecord),
    /// Proves a node off.
    Fence(FenceRecord),
}

/// A drain. Its moves are migrations that name it as their parent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DrainRecord {
    /// The node.
    pub node: NodeId,
    /// The maximum number of concurrent migrations.
    pub max_in_flight: u32,
    /// The number of claims at the start, plus the slots that had only data on the node.
    pub total: u32,
    /// True if the node was already cordoned. Cancelling the drain then leaves the cordon in place.
    pub was_cordoned: bool,
}

/// The pass of copying while the source still runs.
pub const PASS_RUNNING: u32 = 1;
/// The pass that copies the rest once the source has stopped.
pub const PASS_STOPPED: u32 = 2;
/// The pass that copies back to the source what the target wrote.
pub const PASS_BACK: u32 = 3;

/// A migration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MigrationRecord {
    /// The slot.
    pub slot: SlotId,
    /// The source node.
    pub source: NodeId,
    /// The claim it moves; the zero token if it moves only data.
    pub source_token: Token,
    /// The target that the operator named, if any.
    pub wanted_target: Option<NodeId>,
    /// The target node, once chosen.
    pub target: Option<NodeId>,
    /// For a live migration, the version of the machine that is copied.
    pub live: Option<Version>,
    /// The drain it belongs to.
    pub parent: Option<OperationId>,
    /// How far it is.
    pub phase: MigrationPhase,
    /// Passes of copying that are complete.
    pub passes: u32,
    /// Bytes of all complete passes.
    pub bytes: u64,
    /// The token granted to the target or, after a rollback, to the source.
    pub granted: Option<Token>,
    /// Why it is rolled back, once it is.
    pub rollback: Option<String>,
}

impl MigrationRecord {
    /// True if a live-migrated machine has left its source. From then on it can continue only on the target.
    pub fn has_left_source(&self) -> bool {
        self.live.is_some() && self.passes >= PASS_RUNNING
    }

    /// The node that gets the slot next: the target until it runs there, the source during a rollback, `None` before
    /// the source is told to stop.
    pub fn next_holder(&self) -> Option<&NodeId> {
        match self.phase {
            MigrationPhase::Switchover => self.target.as_ref(),
            MigrationPhase::RollingBack => Some(&self.source),
            MigrationPhase::Planned
            | MigrationPhase::Preparing
            | MigrationPhase::Copying
            | MigrationPhase::Verifying
            | MigrationPhase::Done
            | MigrationPhase::RolledBack => None,
        }
    }

    /// The node that is receiving a copy of the state now, and the number of the pass.
    pub fn active_copy(&self) -> Option<(&NodeId, u32)> {
        match self.phase {
            MigrationPhase::Copying => self.target.as_ref().map(|target| (target, PASS_RUNNING)),
            MigrationPhase::Switchover | MigrationPhase::RollingBack => self.next_holder().map(|holder| {
                (holder, if self.phase == MigrationPhase::Switchover { PASS_STOPPED } else { PASS_BACK })
            }),
            MigrationPhase::Planned
            | MigrationPhase::Preparing
            | MigrationPhase::Verifying
            | MigrationPhase::Done
            | MigrationPhase::RolledBack => None,
        }
    }
}

/// Phases of a migration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MigrationPhase {
    /// Asked for; a target is looked for.
    Planned,
    /// A target is chosen.
    Preparing,
    /// State is copied while the source still runs.
    Copying,
    /// The source is told to stop; then the rest is copied and the target granted.
    Switchover,
    /// The new instance's health is watched.
    Verifying,
    /// Done.
    Done,
    /// Being given back to the source.
    RollingBack,
    /// Given back.
    RolledBack,
}

impl MigrationPhase {
    /// Its name for people and JSON.
    pub fn name(self) -> &'static str {
        match self {
            MigrationPhase::Planned => "planned",
            MigrationPhase::Preparing => "preparing",
            MigrationPhase::Copying => "copying",
            MigrationPhase::Switchover => "switchover",
            MigrationPhase::Verifying => "verifying",
            MigrationPhase::Done => "done",
            MigrationPhase::RollingBack => "rolling back",
            MigrationPhase::RolledBack => "rolled back",
        }
    }
}

/// A rollout.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RolloutRecord {
    /// The service.
    pub service: ServiceName,
    /// The version to roll out.
    pub version: Version,
    /// Claims to replace at the beginning.
    pub total: u32,
}

/// A fencing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FenceRecord {
    /// The node to fence.
    pub node: NodeId,
    /// The node's lease epoch when the fencing began. A rejoin ends the fencing.
    pub lease_epoch: LeaseEpoch,
    /// An operator forced it: it continues even if the target is heard.
    pub forced: bool,
    /// How far it is.
    pub phase: FencePhase,
    /// The node that makes the current attempt.
    pub by_node: Option<NodeId>,
    /// The number of the current attempt, counted over all levels; 0 before the first.
    pub attempt: u32,
    /// The current level.
    pub level: u32,
    /// The current method of the level or, between attempts, the next one. Restarts at 0 after the proof, for the
    /// methods that power the node on.
    pub method: u32,
    /// The newest output of a method.
    pub output: String,
}

/// Phases of a fencing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FencePhase {
    /// Asked for.
    Requested,
    /// A method is being tried.
    Running,
    /// The node was read back as off; the operation lasts until it is switched on again, if it is to be.
    Proven,
    /// Nothing proved it.
    Failed,
    /// Not needed any more.
    Released,
}

impl FencePhase {
    /// Its name for people and JSON.
    pub fn name(self) -> &'static str {
        match self {
            FencePhase::Requested => "requested",
            FencePhase::Running => "running",
            FencePhase::Proven => "proven",
            FencePhase::Failed => "failed",
            FencePhase::Released => "released",
        }
    }
}

/// A key of the key-value store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KvRecord {
    /// Its value.
    #[serde(with = "serde_bytes")]
    pub value: Vec<u8>,
    /// The revision that made it.
    pub created: Revision,
    /// The revision that last changed it.
    pub modified: Revision,
    /// Changes since it was made, from 1.
    pub version: u64,
    /// The key expires this long after `modified`, unless it is put again.
    pub ttl: Option<Millis>,
}

/// A client's most recent answers, so that a retry gets the same answer.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ClientRecord {
    /// The newest answers, up to a limit.
    pub answers: RememberedAnswers,
    /// The client has promised not to retry requests up to this number. Any that still arrive are refused.
    pub settled: u64,
    /// The revision of the client's newest request. The least recently active clients are dropped first.
    pub last: Revision,
}

/// Remembered answers, sorted by request number. A `Vec` uses the least memory: there are thousands of clients, and
/// most have at most one answer.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct RememberedAnswers(Vec<(u64, super::Answer)>);

impl RememberedAnswers {
    fn find_position(&self, sequence: u64) -> Result<usize, usize> {
        self.0.binary_search_by_key(&sequence, |(known, _)| *known)
    }

    /// The answer to a request.
    pub fn get(&self, sequence: u64) -> Option<&super::Answer> {
        self.find_position(sequence).ok().map(|at| &self.0[at].1)
    }

    /// The numbers of the requests, in order.
    pub fn sequences(&self) -> impl ExactSizeIterator<Item = u64> {
        self.0.iter().map(|(sequence, _)| *sequence)
    }

    /// Adds an answer. Drops the answers up to `settled`, and the oldest ones beyond `most`.
    pub(super) fn remember(&mut self, sequence: u64, answer: super::Answer, settled: u64, most: usize) {
        self.0.retain(|(known, _)| *known > settled);
        match self.find_position(sequence) {
            Ok(at) => self.0[at].1 = answer,
            Err(at) => self.0.insert(at, (sequence, answer)),
        }
        self.0.drain(..self.0.len().saturating_sub(most));
    }
}
