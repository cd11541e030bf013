//! Changes to what the cluster knows and has decided about the data of one slot.

use quorate_model::data_backup::{BackupId, BackupNews, WantedBackup};
use quorate_model::ids::{NodeId, Revision, SlotId, Token};
use quorate_model::level::FeatureLevel;
use quorate_model::project_database::DatabaseVersion;
use quorate_model::project_database::orders::DatabaseFacts;
use quorate_model::stack_volumes::{FoundVolumes, RestoreScope};
use serde::{Deserialize, Serialize};

/// One such change. Those with a command line are decisions of an operator, and the others are observations.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DataChange {
    /// The next instance starts on this copy instead of the newest data.
    UseCopy { node: NodeId, generation: Token },
    /// The next instance starts with an empty folder.
    StartEmpty,
    /// The data that the slot has now are the right ones: displaced data become an ordinary older copy, and a choice
    /// that has not been carried out is withdrawn.
    KeepCurrent,
    /// The node has prepared the folder for this generation, so the instance may start.
    Confirm {
        generation: Token,
        /// The generation whose data the folder holds; `None` if it is empty.
        base: Option<Token>,
    },
    /// A node has data that State does not know: from the part of the log that a recovery has lost, or of a deleted service
    /// of the same name.
    Discover {
        node: NodeId,
        /// The generation of its folder.
        generation: Token,
    },
    /// A recovery has found newer data than these, and nothing shows that the newer ones continue them. They are kept as
    /// displaced data.
    Displace {
        /// The node that has them.
        node: NodeId,
        generation: Token,
    },
    /// These nodes keep standby copies from now on.
    AssignStandbys(Vec<NodeId>),
    /// The node with the newest data is lost, and the slot may start on this standby copy.
    TakeStandby(crate::StandbyTakeover),
    /// The next instance starts on a backup instead of the newest data.
    Restore(WantedBackup),
    /// The node that has or prepares this generation reports on the slot's repository.
    RecordBackups { generation: Token, repository: String, news: BackupNews },
    /// The instance with this token has data in a `VOLUME` of its image. They become the slot's state folder where they are.
    AdoptImageVolumes(Token),
    /// Like `Restore`, once the node with the data has found the backup. See [`crate::RestoreRequest`].
    RequestRestore { wanted: WantedBackup, if_latest: bool },
    /// That node's answer to the request with this token.
    AnswerRestore { request: Token, found: Result<BackupId, String> },
    /// An operator wants a backup of a stack restored, in whole or in part.
    RestoreStack { wanted: WantedBackup, if_latest: bool, scope: RestoreScope },
    /// An operator wants a backup made now.
    RequestBackup,
    /// An operator wants this unused volume of a stack erased.
    EraseVolume(String),
    /// The node with this generation of a stack's data has found these volumes in it.
    RecordVolumes { generation: Token, found: FoundVolumes },
    /// The node with this generation has read a standby copy, and has raised the number on its disk from `found`.
    CountCopy { generation: Token, found: u64, number: u64 },
    /// That node has found a lower number on its disk than expected, or the expected one again.
    RecordCopyNumber { generation: Token, expected: u64, found: u64 },
    /// This standby has replaced the copy that was in doubt since this revision.
    RenewCopy { node: NodeId, since: Revision },
    /// Like `RequestRestore` or `RestoreStack`, but if both versions do not fit, the current data are backed up and erased.
    RestoreErasing { wanted: WantedBackup, if_latest: bool, scope: RestoreScope },
    /// The node with the data has reached this stage of the request with this token.
    ReportRestore { request: Token, stage: crate::RestoreStage, delay: Option<String> },
    /// This node is about to erase what a project's own folder had in this generation, so nothing can return to it.
    GiveUpCopy { node: NodeId, generation: Token },
    /// A standby puts aside its last copy of volumes that were emptied, or of the whole folder if `copy` names none.
    /// `others` are the earlier such copies that it still has.
    KeepEmptied { copy: crate::ReducedCopy, others: Vec<Token>, is_routine: bool },
    /// The service of this slot gets away from a host that is gone for good.
    LeaveGoneHost(GoneHostStep),
    /// This backup lacks these own folders, so its restore leaves them as they are.
    LeaveFolders { backup: BackupId, paths: Vec<String> },
    /// The tags of the slot's backups say that these steps have run on them.
    RecordBackupSteps(crate::BackupSteps),
    /// The standby copy that an operator has chosen is from this moment.
    DateCopy(crate::DatedCopy),
    /// The releases keep running on the slot's data, although those do not have their steps.
    AcceptSteps,
    /// This standby cannot save its last copy of emptied volumes, or of the whole folder if none is named.
    DropEmptied { node: NodeId, volumes: std::collections::BTreeSet<String>, why: String },
    /// The numbers of the slot's standby copies have been compared with those of their source.
    CompareCopies(crate::CopyFinding),
    /// A change to the versions of the database that belongs to this stack.
    ChangeDatabase(DatabaseChange),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DatabaseChange {
    /// This node is about to load this backup, for the restore request or the generation with this token. `taken` are the
    /// versions that the server has, which another cluster may have named.
    Load { wanted_by: Token, backup: BackupId, node: NodeId, taken: Vec<DatabaseVersion> },
    /// The node that prepares this generation is about to make this version live.
    Exchange { generation: Token, version: DatabaseVersion },
    /// The server has had these facts while this generation was the newest.
    Survey { generation: Token, facts: DatabaseFacts },
    /// An operator wants the stack to run on this replaced version, with its present files.
    Use(DatabaseVersion),
}

/// One step away from a host that is gone for good.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum GoneHostStep {
    /// The service and those that are tied to it are pinned to this node instead, or else to the one with the fewest instances.
    MovePin(Option<NodeId>),
    /// The new node lacks this address, so the service publishes its ports on one that the node has.
    ReplaceAddress(core::net::IpAddr),
    /// The restore of this database ends with its first member alone.
    RestoreAlone,
}

/// The data that a client has put into the state folders of one node before a deploy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExistingData {
    pub node: NodeId,
    pub slots: Vec<SlotId>,
}

impl DataChange {
    pub(super) fn required_level(&self) -> FeatureLevel {
        match self {
            Self::RecordBackupSteps(_) | Self::DateCopy(_) | Self::AcceptSteps => FeatureLevel::V0_14,
            Self::AssignStandbys(_) | Self::TakeStandby(_) => FeatureLevel::V0_8,
            Self::RecordBackups { news: BackupNews::Moments(_) | BackupNews::Databases(_), .. } => {
                FeatureLevel::V0_14
            }
            Self::Restore(_) | Self::RecordBackups { .. } => FeatureLevel::V0_11,
            Self::AdoptImageVolumes(_) => FeatureLevel::V0_11,
            Self::LeaveGoneHost(_) => FeatureLevel::V0_14,
            Self::RequestRestore { .. }
            | Self::AnswerRestore { .. }
            | Self::RestoreStack { .. }
            | Self::RequestBackup
            | Self::EraseVolume(_)
            | Self::RecordVolumes { .. } => FeatureLevel::V0_12,
            Self::RestoreErasing { .. } | Self::ReportRestore { .. } | Self::GiveUpCopy { .. } => {
                FeatureLevel::V0_13
            }
            Self::DropEmptied { .. } => FeatureLevel::V0_14,
            Self::KeepEmptied { .. } => FeatureLevel::V0_13,
            Self::LeaveFolders { .. } => FeatureLevel::V0_14,
            Self::CountCopy { .. } | Self::RecordCopyNumber { .. } | Self::RenewCopy { .. } => {
                FeatureLevel::V0_13
            }
            Self::CompareCopies(_) | Self::ChangeDatabase(_) => FeatureLevel::V0_14,
            Self::UseCopy { .. }
            | Self::StartEmpty
            | Self::KeepCurrent
            | Self::Confirm { .. }
            | Self::Discover { .. }
            | Self::Displace { .. } => FeatureLevel::V0_6,
        }
    }

    /// What an operator asks for, in the words of the command line.
    pub fn to_command_line(&self, slot: &SlotId) -> Option<String> {
        match self {
            Self::UseCopy { node, generation } => {
                Some(format!("state {slot} --use-copy {node}@{generation}"))
            }
            Self::StartEmpty => Some(format!("state {slot} --empty")),
            Self::KeepCurrent => Some(format!("state {slot} --keep")),
            Self::LeaveGoneHost(GoneHostStep::MovePin(None)) => Some(format!("migrate {slot}")),
            Self::LeaveGoneHost(GoneHostStep::MovePin(Some(to))) => Some(format!("migrate {slot} --to {to}")),
            Self::LeaveGoneHost(GoneHostStep::ReplaceAddress(_) | GoneHostStep::RestoreAlone) => None,
            Self::Restore(wanted) | Self::RequestRestore { wanted, .. } => {
                Some(format!("state {slot} --restore {wanted}"))
            }
            Self::RestoreStack { wanted, scope, .. } | Self::RestoreErasing { wanted, scope, .. } => {
                let backup = scope.until.map_or_else(|| wanted.to_string(), quorate_model::job::format_utc);
                let to_flag = |name: &String| match name.as_str() {
                    RestoreScope::DATABASE => " --database".to_owned(),
                    _ => format!(" --volume {name}"),
                };
                let volumes = String::from_iter(scope.volumes.iter().map(to_flag));
                let leave = if scope.allows_empty { " --allow-empty" } else { "" };
                let erase = if matches!(self, Self::RestoreErasing { .. }) { " --erase-first" } else { "" };
                Some(format!("state {slot} --restore {backup}{volumes}{leave}{erase}"))
            }
            Self::AcceptSteps => Some(format!("state {slot} --accept-steps")),
            Self::RequestBackup => Some(format!("backups {slot} --now")),
            Self::EraseVolume(name) => Some(format!("state {slot} --erase-volume {name}")),
            Self::ChangeDatabase(DatabaseChange::Use(version)) => {
                Some(format!("state {slot} --use-database {version}"))
            }
            Self::ChangeDatabase(_)
            | Self::RecordVolumes { .. }
            | Self::Confirm { .. }
            | Self::RecordBackups { .. }
            | Self::RecordBackupSteps(_)
            | Self::DateCopy(_)
            | Self::ReportRestore { .. }
            | Self::DropEmptied { .. }
            | Self::KeepEmptied { .. }
            | Self::LeaveFolders { .. }
            | Self::GiveUpCopy { .. }
            | Self::AnswerRestore { .. }
            | Self::Discover { .. }
            | Self::Displace { .. }
            | Self::CountCopy { .. }
            | Self::RecordCopyNumber { .. }
            | Self::RenewCopy { .. }
            | Self::CompareCopies(_)
            | Self::AssignStandbys(_)
            | Self::AdoptImageVolumes(_)
            | Self::TakeStandby(_) => None,
        }
    }
}
