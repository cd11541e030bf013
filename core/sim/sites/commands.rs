//! The kinds of command that an operator has.
//!
//! No new command can be forgotten: `OperatorCommand::of` does not compile until it is listed there, the operator of a site
//! does not compile until it draws a new kind, and a test fails unless each kind is sent.

use std::fmt;

use quorate_state::command::{AssetChange, Command, DataChange, HoldChange, PrimaryChange, SessionChange};
use serde::Serialize;

use crate::random::SimRandom;

macro_rules! operator_commands {
    ($($kind:ident: $weight:literal,)*) => {
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
        #[serde(rename_all = "snake_case")]
        pub enum OperatorCommand {
            $($kind,)*
        }

        /// Each kind, and how often it is drawn in relation to the others.
        pub(super) const WEIGHTS: &[(OperatorCommand, usize)] = &[$((OperatorCommand::$kind, $weight),)*];
    };
}

operator_commands! {
    DeployFile: 24, DeployService: 8, DeployWithData: 1, Scale: 4, Restart: 10, Stop: 3, Delete: 3,
    Purge: 1, RollBack: 6, SteerRollout: 6, Hold: 6, Unhold: 8, Migrate: 8, Cancel: 3, Rebalance: 2,
    Switchover: 6, RestartMember: 4, SteerJob: 3, Exec: 1, UseCopy: 3, StartEmpty: 1, KeepData: 2,
    Restore: 3, BackUp: 3, EraseVolume: 3, Cordon: 2, Uncordon: 8, Drain: 3, Fence: 2, Attest: 12, Leave: 1,
    RemoveNode: 2, SetSettings: 2, SetOnFailure: 1, SetMaxLoss: 1, SetOnIsolation: 1, SetAddressRange: 1,
    SetGroup: 1, RequireEncryption: 1, FinishUpgrade: 1, PutConfig: 2, DeleteConfig: 1, Publish: 1,
    Unpublish: 1, PutKey: 1, DeleteKey: 1, Evict: 1, Silence: 1, CreateToken: 1, RevokeToken: 1,
    ChangeSecret: 1, EndOldSecret: 1,
}

impl OperatorCommand {
    pub(super) fn draw(random: &mut SimRandom) -> Option<Self> {
        let mut lots = WEIGHTS.iter().flat_map(|(kind, weight)| std::iter::repeat_n(*kind, *weight));
        lots.nth(random.draw_index(WEIGHTS.iter().map(|(_, weight)| weight).sum()))
    }

    /// `None` for a command that nodes, programs or the planner propose. Joins and recoveries come with the faults.
    pub(crate) fn of(command: &Command) -> Option<Self> {
        Some(match command {
            Command::DeployServices { .. } | Command::DeployRelease { .. } => Self::DeployFile,
            Command::DeployClone { .. } => Self::DeployFile,
            Command::Deploy { .. } => Self::DeployService,
            Command::DeployWithData { .. } => Self::DeployWithData,
            Command::Scale { .. } => Self::Scale,
            Command::Restart { .. } => Self::Restart,
            Command::StopService { .. } => Self::Stop,
            Command::DeleteService { .. } => Self::Delete,
            Command::PurgeService { .. } => Self::Purge,
            Command::RollBack { .. } | Command::RollBackWithValues { .. } => Self::RollBack,
            Command::RollBackWithData(_) => Self::RollBack,
            Command::SteerRollout { .. } => Self::SteerRollout,
            Command::ChangeHold(_, HoldChange::Begin { .. }) => Self::Hold,
            Command::ChangeHold(_, HoldChange::Release) => Self::Unhold,
            Command::Migrate { .. } => Self::Migrate,
            Command::CancelOperation { .. } => Self::Cancel,
            Command::Rebalance(_) => Self::Rebalance,
            Command::ChangePrimary(_, PrimaryChange::Request(_)) => Self::Switchover,
            Command::ChangePrimary(_, PrimaryChange::RestartMember(_)) => Self::RestartMember,
            Command::SteerJob(..) => Self::SteerJob,
            Command::RecordExec(_) | Command::StartOneOff(_) | Command::SetExecRole(_) => Self::Exec,
            Command::Cordon { .. } => Self::Cordon,
            Command::Uncordon { .. } => Self::Uncordon,
            Command::Drain { .. } => Self::Drain,
            Command::Fence { .. } => Self::Fence,
            Command::AttestDead { .. } => Self::Attest,
            Command::Leave { .. } => Self::Leave,
            Command::RemoveNode { .. } => Self::RemoveNode,
            Command::ChangeSettings(_) | Command::SetBackupSettings(_) => Self::SetSettings,
            Command::SetOnFailure(_) => Self::SetOnFailure,
            Command::SetMaxLoss(_) => Self::SetMaxLoss,
            Command::SetIsolationDefault(_) => Self::SetOnIsolation,
            Command::SetAddressRange(_) => Self::SetAddressRange,
            Command::SetGroupRules { .. } | Command::SetGroupLimits(..) => Self::SetGroup,
            Command::RequireEncryption { .. } => Self::RequireEncryption,
            Command::RaiseLevel { .. } => Self::FinishUpgrade,
            Command::ChangeAsset(_, AssetChange::PutConfig { .. }) => Self::PutConfig,
            Command::ChangeAsset(_, AssetChange::DeleteConfig) => Self::DeleteConfig,
            Command::ChangeAsset(_, AssetChange::Publish(_)) => Self::Publish,
            Command::ChangeAsset(_, AssetChange::DeleteArtifact(_)) => Self::Unpublish,
            Command::KvPut { .. } => Self::PutKey,
            Command::KvDelete { .. } => Self::DeleteKey,
            Command::ChangeSession(SessionChange::Evict(..)) => Self::Evict,
            Command::Silence { .. } => Self::Silence,
            Command::CreateToken { .. } => Self::CreateToken,
            Command::RevokeToken { .. } => Self::RevokeToken,
            Command::ChangeSecret { .. } => Self::ChangeSecret,
            Command::EndOldSecret => Self::EndOldSecret,
            Command::ChangeData(_, change) => return Self::of_data_change(change),
            Command::ChangeHold(_, HoldChange::Expire(_))
            | Command::ChangePrimary(_, PrimaryChange::Step(..))
            | Command::ChangeSession(
                SessionChange::Open(..) | SessionChange::Close(_) | SessionChange::Expire(_),
            )
            | Command::SteerClone(..)
            | Command::RecordCloneResult(..)
            | Command::Bootstrap { .. }
            | Command::Recover(_)
            | Command::AdmitNode(_)
            | Command::AdmitByToken { .. }
            | Command::UpdateNode(_)
            | Command::TakeInventory { .. }
            | Command::MarkLost { .. }
            | Command::Rejoin { .. }
            | Command::Grant { .. }
            | Command::StopClaim { .. }
            | Command::EndClaim { .. }
            | Command::Advance { .. }
            | Command::AdvanceRelease { .. }
            | Command::KvExpire { .. }
            | Command::RecordRunEnd { .. }
            | Command::ConfirmSecret { .. }
            | Command::AdvanceClusterBackup(_)
            | Command::SeparateValues(..)
            | Command::ReserveVariables(_)
            | Command::SteerDatabase(..)
            | Command::ReportDatabaseDuty(..)
            | Command::ExpireDatabase(..)
            | Command::RecordBackup { .. }
            | Command::RecordIncident(_)
            | Command::TrackIncident(_)
            | Command::RecordMissedWrite(..)
            | Command::AdvanceRun(_)
            | Command::ChangeDelegation(_)
            | Command::ChangeClones(..)
            | Command::ChangePatience(_) => return None,
        })
    }

    fn of_data_change(change: &DataChange) -> Option<Self> {
        Some(match change {
            DataChange::UseCopy { .. }
            | DataChange::ChangeDatabase(quorate_state::command::DatabaseChange::Use(_)) => Self::UseCopy,
            DataChange::StartEmpty => Self::StartEmpty,
            DataChange::KeepCurrent | DataChange::AcceptSteps => Self::KeepData,
            DataChange::Restore(_)
            | DataChange::RequestRestore { .. }
            | DataChange::RestoreStack { .. }
            | DataChange::RestoreErasing { .. } => Self::Restore,
            DataChange::RequestBackup => Self::BackUp,
            DataChange::EraseVolume(_) => Self::EraseVolume,
            DataChange::Confirm { .. }
            | DataChange::Discover { .. }
            | DataChange::Displace { .. }
            | DataChange::LeaveGoneHost(_)
            | DataChange::AssignStandbys(_)
            | DataChange::TakeStandby(_)
            | DataChange::CountCopy { .. }
            | DataChange::RecordCopyNumber { .. }
            | DataChange::RenewCopy { .. }
            | DataChange::CompareCopies(_)
            | DataChange::RecordBackups { .. }
            | DataChange::RecordBackupSteps(_)
            | DataChange::DateCopy(_)
            | DataChange::AdoptImageVolumes(_)
            | DataChange::AnswerRestore { .. }
            | DataChange::ReportRestore { .. }
            | DataChange::DropEmptied { .. }
            | DataChange::KeepEmptied { .. }
            | DataChange::LeaveFolders { .. }
            | DataChange::ChangeDatabase(_)
            | DataChange::GiveUpCopy { .. }
            | DataChange::RecordVolumes { .. } => return None,
        })
    }
}

impl fmt::Display for OperatorCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = serde_json::to_value(self).unwrap_or_default();
        f.pad(name.as_str().unwrap_or_default())
    }
}

/// How often operators sent one kind of command, and how often the cluster accepted it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub struct CommandCount {
    pub sent: u64,
    pub accepted: u64,
}
