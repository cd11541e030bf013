//! Everything that can be written to the log. Operators, `detect` and `plan` make commands; `apply` accepts or refuses
//! them.

mod assets;
mod data;
mod delegation;
mod jobs;
mod nodes;
mod steps;

pub use assets::AssetChange;
pub use data::DataChange;
pub use delegation::{DelegationAction, DelegationStep};
pub use jobs::{AttemptId, JobAction, RunStep, SessionChange, Tick};
pub use nodes::{FoundSlot, NodeAdmission, NodeFacts, Recovery, RecoveryCause};
pub use steps::{OperationStep, RolloutAction, WatchedInstance};

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::access::{NewToken, Role, SecretPhase, TokenDigest, TokenPurpose};
use crate::backup::BackupStatus;
use crate::evidence::Evidence;
use crate::group::GroupRules;
use crate::ids::{
    AssetName, BootId, ClusterId, GroupName, LeaseEpoch, NodeId, OperationId, RequestId, Revision,
    ServiceName, SlotId, Token, TokenName, Version,
};
use crate::incident::Incident;
use crate::level::FeatureLevel;
use crate::observation::RunEnd;
use crate::settings::{ClusterSettings, SettingChange};
use crate::spec::{MaxLoss, OnFailure, ServiceSpec};
use crate::units::{Millis, WallMs};

/// A command with who proposes it: what is proposed, answered, and remembered for retries.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Proposal {
    /// Set by clients, so that a retry gets the first answer again.
    pub request_id: Option<RequestId>,
    /// Who proposes it.
    pub actor: Actor,
    /// The proposer's wall clock, for people only.
    pub proposed_at: WallMs,
    /// Refused with `stale_revision` if what it concerns changed after this revision.
    pub expected_revision: Option<Revision>,
    /// What is to change.
    pub command: Command,
}

/// Who proposes a command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Actor {
    /// The leader's own planner or detector.
    Planner,
    /// A node, about itself.
    Node(NodeId),
    /// A person or a program.
    Operator {
        /// The name the caller gives, checked where it can be.
        name: String,
        /// Such as `cli@n1` or `cockpit@n2`.
        from: String,
    },
}

/// Every command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Makes the cluster; the first command in every log.
    Bootstrap {
        /// Its id, drawn by the bootstrapping node.
        cluster: ClusterId,
        /// Its name for people.
        name: String,
        /// The settings in the bootstrapping node's file.
        settings: ClusterSettings,
    },
    /// Continues from incomplete data in a higher epoch. Never proposed: it is applied to State on the disk, before any
    /// node starts from it.
    Recover(Recovery),
    /// Changes cluster settings, all or none.
    ChangeSettings(Vec<SettingChange>),

    /// Admits a node, or updates what a known node reports about itself. Answered with its number in Raft.
    AdmitNode(NodeAdmission),
    /// A node updates what it reports about itself: addresses, capacity, fence methods, executors, guard.
    UpdateNode(NodeFacts),
    /// After a recovery: what a node reports that it runs. Its claims are made again from this.
    TakeInventory {
        /// The node.
        node: NodeId,
        /// The boot it is in now.
        boot: BootId,
        /// The recovery, by the revision that began it; refused for any other.
        recovery_revision: Revision,
        /// The highest token that any of its slots ever accepted.
        highest_token: Token,
        /// Every slot in which something runs or that the node has a claim of.
        slots: Vec<FoundSlot>,
    },
    /// Commits that a node is lost.
    MarkLost {
        /// The node.
        node: NodeId,
        /// The lease epoch in which it was judged; refused in any other.
        lease_epoch: LeaseEpoch,
        /// The detector's reasons.
        because: Vec<String>,
    },
    /// Lets a node that expired, was lost, or rebooted back in, with a new lease epoch.
    Rejoin {
        /// Lets a node that expired, was lost or rebooted back in, with a new lease epoch.
        node: NodeId,
        /// The boot it is in now.
        boot: BootId,
        /// The lease epoch it leaves; refused in any other.
        lease_epoch: LeaseEpoch,
        /// The instances it runs, by slot and token: they are adopted.
        holds: Vec<(SlotId, Token)>,
    },
    /// Stops or resumes placing new instances on a node.
    Cordon {
        /// The node.
        node: NodeId,
        /// Is the node cordoned from now on?
        on: bool,
    },
    /// An operator attests that a node is dead.
    AttestDead {
        /// The node.
        node: NodeId,
        /// Why the operator is sure.
        reason: String,
    },
    /// Removes a node for good: it is drained first.
    Leave {
        /// The node.
        node: NodeId,
    },
    /// Forgets a node that has no claims left.
    RemoveNode {
        /// The node.
        node: NodeId,
    },

    /// Makes or changes a service.
    Deploy {
        /// The service as it should be.
        spec: Arc<ServiceSpec>,
    },
    /// Changes only the number of instances.
    Scale {
        /// The service.
        service: ServiceName,
        /// The number of instances from now on.
        replicas: u32,
    },
    /// Replaces all running instances, one after another, without changing the spec.
    Restart {
        /// The service.
        service: ServiceName,
    },
    /// Keeps the service, but stops all its instances.
    StopService {
        /// The service.
        service: ServiceName,
    },
    /// Forgets the service once its claims ended.
    DeleteService {
        /// The service.
        service: ServiceName,
    },

    /// Gives a slot to a node: makes a claim with a new token.
    Grant {
        /// The slot.
        slot: SlotId,
        /// The node that gets it.
        node: NodeId,
        /// The node's boot at that time.
        boot: BootId,
        /// The node's lease epoch at that time.
        lease_epoch: LeaseEpoch,
        /// The version of the service that is to run.
        version: Version,
        /// The operation that needs it, if one does.
        operation: Option<OperationId>,
        /// The planner's reason, for people.
        because: String,
    },
    /// Tells a claim's node to stop the instance and to acknowledge that.
    StopClaim {
        /// The slot.
        slot: SlotId,
        /// The token of the claim.
        token: Token,
        /// The reason, for people.
        because: String,
        /// The operation that needs it, if one does.
        operation: Option<OperationId>,
    },
    /// Ends a claim, with the proof that nothing runs under it any more.
    EndClaim {
        /// The slot.
        slot: SlotId,
        /// The token of the claim.
        token: Token,
        /// The proof.
        evidence: Evidence,
    },

    /// Begins a drain.
    Drain {
        /// The node.
        node: NodeId,
        /// How many instances may move at the same time.
        max_in_flight: u32,
    },
    /// Ends the cordon of a node and cancels its drain.
    Uncordon {
        /// The node.
        node: NodeId,
    },
    /// Begins a migration.
    Migrate {
        /// The slot.
        slot: SlotId,
        /// The target; `None` lets the planner choose.
        to: Option<NodeId>,
        /// The drain it belongs to.
        parent: Option<OperationId>,
    },
    /// Begins fencing a node.
    Fence {
        /// The node.
        node: NodeId,
        /// The reason, for people.
        reason: String,
    },
    /// Asks an operation to stop and undo.
    CancelOperation {
        /// The operation.
        operation: OperationId,
    },
    /// Takes an operation one step further. Refused when it is no longer at `from_step`.
    Advance {
        /// The operation.
        operation: OperationId,
        /// The step at which the planner saw it; every advance raises the counter.
        from_step: u32,
        /// What happens.
        step: OperationStep,
    },

    /// Key-value: sets a key.
    KvPut {
        /// The key.
        #[serde(with = "serde_bytes")]
        key: Vec<u8>,
        /// Its new value.
        #[serde(with = "serde_bytes")]
        value: Vec<u8>,
        /// Gone this long after the put unless put again.
        ttl: Option<Millis>,
        /// Refused unless the key was last changed at this revision; 0 means it must not exist.
        /// Puts that share a revision count as one change: the last of them wins.
        if_revision: Option<Revision>,
    },
    /// Key-value: removes a key, or all in a range.
    KvDelete {
        /// The key, or the range's first.
        key: Vec<u8>,
        /// The range's end, itself not included; `None` means just the key.
        range_end: Option<Vec<u8>>,
    },
    /// Key-value: removes keys whose time ran out, each only if unchanged since.
    KvExpire {
        /// Key and the revision of the put that set its time.
        keys: Vec<(Vec<u8>, Revision)>,
    },

    /// Ends an upgrade: from now on the cluster uses this feature level and no older release may join. Any other
    /// command of that level does the same.
    RaiseLevel {
        /// The new level.
        to: FeatureLevel,
    },

    /// Remembers that a run ended by itself, or could not start: of a slot at most once a minute, but for what the
    /// planner decides by.
    RecordRunEnd {
        /// The slot.
        slot: SlotId,
        /// The token of its claim.
        token: Token,
        /// Which run under this token, from 0.
        run: u32,
        /// How it ended.
        end: RunEnd,
        /// When, by the clock of its node.
        at: WallMs,
        /// Failures in a row on this node, this one included.
        failures: u32,
        /// What follows.
        verdict: RunVerdict,
        /// The last lines that it wrote.
        output: Vec<String>,
    },

    /// Makes or changes several services: all of them or, if one is refused, none. Answered with [`Reply::Each`].
    ///
    /// [`Reply::Each`]: crate::state::Reply::Each
    DeployServices {
        /// The services as they should be.
        specs: Vec<Arc<ServiceSpec>>,
    },
    /// Deletes a service, if there is one of that name, and has all nodes erase its data at once: those that they keep
    /// since an earlier delete too.
    PurgeService {
        /// The service.
        service: ServiceName,
    },

    /// Gives out a token.
    CreateToken {
        /// Its name, for people.
        name: TokenName,
        /// All but its name.
        token: NewToken,
    },
    /// Takes a token back: whoever shows it is refused from now on.
    RevokeToken {
        /// Its name.
        name: TokenName,
    },
    /// As [`Command::AdmitNode`], for a node that showed a join token instead of the cluster's secret.
    AdmitByToken {
        /// The hash of the token.
        digest: TokenDigest,
        /// The node.
        admission: NodeAdmission,
    },

    /// Begins a change of the cluster's secret.
    ChangeSecret {
        /// The SHA-256 of the new one.
        digest: [u8; 32],
        /// The new one, sealed by the old one.
        sealed: Vec<u8>,
    },
    /// A node has done what a phase of that change asks of it.
    ConfirmSecret {
        /// The node.
        node: NodeId,
        /// The revision that began the change.
        begun: Revision,
        /// The phase.
        phase: SecretPhase,
    },
    /// The old secret is not taken any more.
    EndOldSecret,
    /// Callers without TLS are turned away, or let in again.
    RequireEncryption {
        /// Are they turned away?
        on: bool,
    },
    /// Deploys an earlier version again, with today's number of instances and without waiting for anything.
    RollBack {
        /// The service.
        service: ServiceName,
        /// `None` is the last good one.
        to: Option<Version>,
    },
    /// Steers the rollout of a service.
    SteerRollout {
        /// The service.
        service: ServiceName,
        /// What is done with it.
        action: RolloutAction,
    },
    /// Says what follows a failed rollout where the service does not.
    SetOnFailure(OnFailure),
    /// Replaces the quota and the windows of a group.
    SetGroupRules {
        /// The group, which needs no service yet.
        group: GroupName,
        /// Its rules from now on.
        rules: GroupRules,
    },
    /// A node tells how its backups stand.
    RecordBackup {
        /// The node.
        node: NodeId,
        /// `None` if it makes none any more.
        status: Option<BackupStatus>,
    },
    /// A node is about to notify people, or has done so.
    RecordIncident(Box<Incident>),
    /// Keeps alerts from waking anybody.
    Silence {
        /// That of an alert, its beginning, or the name of a node or service.
        key: String,
        /// From now on; 0 ends the silence.
        span: Millis,
        /// For those who find it.
        reason: String,
    },
    /// Runs, pauses, resumes or cancels a job.
    SteerJob(ServiceName, JobAction),
    /// Takes a job's runs one step further.
    AdvanceRun(RunStep),
    /// As [`Command::SetGroupRules`], with how many runs of the group's jobs may be under way at once.
    SetGroupLimits(GroupName, GroupRules, Option<u32>),
    /// Opens or ends a session.
    ChangeSession(SessionChange),
    /// Changes a configuration or an artifact.
    ChangeAsset(AssetName, AssetChange),
    /// In a cell: starts or stops a slot of its parent.
    ChangeDelegation(DelegationStep),
    /// Records where a slot's data are, or which data an operator chose for it.
    ChangeData(SlotId, DataChange),
    /// Says what an instance may lose of its data where the service does not.
    SetMaxLoss(MaxLoss),
}

/// What follows the end of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RunVerdict {
    /// It starts again by its restart policy.
    Restarts,
    /// Its restart policy leaves it so: its work is done, or has failed for good.
    Finished,
    /// It has failed too often on this node: another one is to run it.
    LeavesNode,
}

impl Command {
    /// The feature level that a cluster needs to read this command. A command's stored form never changes: a new
    /// variant comes last, with the level of the release that adds it.
    pub fn required_level(&self) -> FeatureLevel {
        match self {
            Command::Deploy { spec } => spec.required_level(),
            Command::RaiseLevel { to } => (*to).max(FeatureLevel(4)),
            Command::DeployServices { specs } => {
                specs.iter().map(|spec| spec.required_level()).fold(FeatureLevel(4), FeatureLevel::max)
            }
            Command::AdmitNode(admission) => admission.facts.required_level(),
            Command::AdmitByToken { admission, .. } => admission.facts.required_level().max(FeatureLevel(5)),
            Command::RecordRunEnd { .. } | Command::PurgeService { .. } => FeatureLevel(4),
            Command::ChangeData(..) | Command::SetMaxLoss(_) => FeatureLevel::DATA,
            Command::SteerJob(..)
            | Command::AdvanceRun(_)
            | Command::SetGroupLimits(..)
            | Command::ChangeSession(_)
            | Command::ChangeAsset(..)
            | Command::ChangeDelegation(_)
            | Command::CreateToken {
                token: NewToken { purpose: TokenPurpose::Calls(Role::Program), .. },
                ..
            } => FeatureLevel(7),
            Command::CreateToken { .. }
            | Command::RevokeToken { .. }
            | Command::ChangeSecret { .. }
            | Command::ConfirmSecret { .. }
            | Command::EndOldSecret
            | Command::RequireEncryption { .. } => FeatureLevel(5),
            Command::RollBack { .. }
            | Command::SteerRollout { .. }
            | Command::SetOnFailure(_)
            | Command::SetGroupRules { .. }
            | Command::RecordIncident(_)
            | Command::Silence { .. }
            | Command::RecordBackup { .. }
            | Command::Advance {
                step:
                    OperationStep::Watch(_)
                    | OperationStep::Promote
                    | OperationStep::Pause
                    | OperationStep::Resume,
                ..
            } => FeatureLevel(6),
            Command::Bootstrap { .. }
            | Command::Recover(_)
            | Command::ChangeSettings(_)
            | Command::UpdateNode(_)
            | Command::TakeInventory { .. }
            | Command::MarkLost { .. }
            | Command::Rejoin { .. }
            | Command::Cordon { .. }
            | Command::AttestDead { .. }
            | Command::Leave { .. }
            | Command::RemoveNode { .. }
            | Command::Scale { .. }
            | Command::Restart { .. }
            | Command::StopService { .. }
            | Command::DeleteService { .. }
            | Command::Grant { .. }
            | Command::StopClaim { .. }
            | Command::EndClaim { .. }
            | Command::Drain { .. }
            | Command::Uncordon { .. }
            | Command::Migrate { .. }
            | Command::Fence { .. }
            | Command::CancelOperation { .. }
            | Command::Advance { .. }
            | Command::KvPut { .. }
            | Command::KvDelete { .. }
            | Command::KvExpire { .. } => FeatureLevel::FIRST,
        }
    }
}
