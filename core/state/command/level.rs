//! The feature level that each command needs.

use quorate_model::access::{NewToken, Role, TokenPurpose};
use quorate_model::level::FeatureLevel;

use super::{Command, DelegationAction, DelegationStep, OperationStep};

impl Command {
    /// The feature level that a cluster needs to read this command. A command's stored form never changes: a new
    /// variant comes last, with the level of the release that adds it.
    pub fn required_level(&self) -> FeatureLevel {
        match self {
            Command::Deploy { spec } => spec.required_level(),
            Command::RaiseLevel { to } => (*to).max(FeatureLevel::RUN_ENDS),
            Command::DeployServices { specs } => {
                specs.iter().map(|spec| spec.required_level()).fold(FeatureLevel::RUN_ENDS, FeatureLevel::max)
            }
            Command::ChangeAsset(_, change) => change.required_level(),
            Command::RecordExec(_) => FeatureLevel::PRIMARIES,
            Command::AdmitNode(admission) => admission.facts.required_level(),
            Command::AdmitByToken { admission, .. } => {
                admission.facts.required_level().max(FeatureLevel::TOKENS)
            }
            Command::ChangePrimary(..) => FeatureLevel::PRIMARIES,
            Command::ChangeHold(..) | Command::Rebalance(_) => FeatureLevel::ADDRESSES,
            Command::RecordRunEnd { .. } | Command::PurgeService { .. } => FeatureLevel::RUN_ENDS,
            // Earlier releases logged every delegation at the level of cells, and their logs have to replay.
            Command::ChangeDelegation(DelegationStep {
                action: DelegationAction::Start { spec, .. },
                ..
            }) if spec.required_level() >= FeatureLevel::ADDRESSES => spec.required_level(),
            Command::ChangeData(_, change) => change.required_level(),
            Command::SetMaxLoss(_) => FeatureLevel::DATA,
            Command::SteerJob(..)
            | Command::AdvanceRun(_)
            | Command::SetGroupLimits(..)
            | Command::ChangeSession(_)
            | Command::ChangeDelegation(_)
            | Command::CreateToken {
                token: NewToken { purpose: TokenPurpose::Calls(Role::Program), .. },
                ..
            } => FeatureLevel::JOBS,
            Command::CreateToken { .. }
            | Command::RevokeToken { .. }
            | Command::ChangeSecret { .. }
            | Command::ConfirmSecret { .. }
            | Command::EndOldSecret
            | Command::RequireEncryption { .. } => FeatureLevel::TOKENS,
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
            } => FeatureLevel::ROLLOUTS,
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
