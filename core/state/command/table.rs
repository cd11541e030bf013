//! One row for each command: the feature level that it needs, its words in the audit trail, and what the rules for
//! operators check before a non-admin may ask for it.

use std::sync::Arc;

use quorate_formats::sentences::describe_revocation;
use quorate_formats::spec::required_level;
use quorate_model::access::{EXEC_SETTING, Role, TokenPurpose, name_exec_role};
use quorate_model::ids::{AssetName, GroupName, OperationId, ServiceName, Version};
use quorate_model::level::FeatureLevel;
use quorate_model::names::{RANGE_SETTING, format_range};
use quorate_model::patience::IsolationDefault;
use quorate_model::spec::ServiceSpec;

use super::{
    AssetChange, Command, DatabaseAction, DelegationAction, DelegationStep, OperationStep, ReleaseOrder,
    RolloutAction, SessionChange,
};
use crate::RollbackValues;

/// What a command influences, as far as the rules for operators care. `operator_access.rs` checks each kind.
pub(crate) enum Influence<'a> {
    /// The command does not change what a service runs. Moving, draining and fencing change only where it runs. For the
    /// other commands, either the caller's role decides, or only nodes propose them.
    Nothing,
    Service(&'a ServiceName),
    NewSpecs(&'a [Arc<ServiceSpec>]),
    Release(&'a [Arc<ServiceSpec>], &'a ReleaseOrder),
    /// A service, and the version that it returns to.
    Rollback(&'a ServiceName, Option<Version>, RollbackValues),
    /// A service, and the version that it had before its rollout.
    UndoneRollout(&'a ServiceName),
    /// A service, and everything that it shares with other services.
    Inside(&'a ServiceName),
    /// The same, and the version that the service has in this release.
    OneOff(&'a ServiceName, Option<u64>),
    Database(&'a GroupName, DatabaseAction),
    /// The services of a clone, and its original.
    NewClone(&'a [Arc<ServiceSpec>], &'a GroupName),
    /// A project, or the original of a clone with this name.
    Original(&'a GroupName),
    Operation(OperationId),
    Config(&'a AssetName),
    Artifact(&'a AssetName),
}

pub(crate) struct CommandRow<'a> {
    level: FeatureLevel,
    /// The request in the words of the command line. `None` if operators do not ask for it, and for
    /// writes to the key-value store.
    pub(crate) words: Option<String>,
    pub(crate) influence: Influence<'a>,
    needs_preview_line: bool,
}

/// The row of a command that operators ask for.
fn asked(level: FeatureLevel, influence: Influence<'_>, words: impl Into<Option<String>>) -> CommandRow<'_> {
    CommandRow { level, words: words.into(), influence, needs_preview_line: false }
}

/// The row of a command that the audit trail omits, and that a preview need not describe.
fn recorded(level: FeatureLevel) -> CommandRow<'static> {
    asked(level, Influence::Nothing, None)
}

/// The row of a command that only the planner proposes, and that a preview has to describe.
fn planned(level: FeatureLevel) -> CommandRow<'static> {
    CommandRow { needs_preview_line: true, ..recorded(level) }
}

fn with_reason(words: String, reason: &str) -> String {
    if reason.is_empty() { words } else { format!("{words}: {reason}") }
}

impl Command {
    /// The feature level that a cluster needs to read this command. A command's stored form never changes: a new
    /// variant comes last, with the level of the release that adds it.
    pub fn required_level(&self) -> FeatureLevel {
        self.row().level
    }

    /// True if a preview has to describe this command. It may describe others too.
    pub fn needs_preview_line(&self) -> bool {
        self.row().needs_preview_line
    }

    pub(crate) fn row(&self) -> CommandRow<'_> {
        use FeatureLevel as Level;
        use Influence::{Nothing, Service};
        match self {
            // The cluster and its settings
            Self::Bootstrap { .. } | Self::Recover(_) => recorded(Level::FIRST),
            Self::ChangeSettings(changes) => {
                let changes: Vec<String> =
                    changes.iter().map(|change| format!("{}={}", change.name, change.value)).collect();
                asked(Level::FIRST, Nothing, format!("settings set {}", changes.join(" ")))
            }
            Self::SetOnFailure(choice) => {
                asked(Level::V0_4, Nothing, format!("settings set update.on_failure={}", choice.name()))
            }
            Self::SetMaxLoss(max_loss) => {
                asked(Level::V0_6, Nothing, format!("settings set state.max_loss={max_loss}"))
            }
            Self::SetIsolationDefault(value) => asked(
                Level::V0_12,
                Nothing,
                format!("settings set {}={}", IsolationDefault::SETTING, value.name()),
            ),
            Self::SetExecRole(role) => {
                asked(Level::V0_13, Nothing, format!("settings set {EXEC_SETTING}={}", name_exec_role(*role)))
            }
            Self::SetAddressRange(range) => {
                asked(Level::V0_12, Nothing, format!("settings set {RANGE_SETTING}={}", format_range(*range)))
            }
            Self::SetBackupSettings(changes) => {
                let has_proofs = changes.iter().any(|it| matches!(it, super::BackupSetting::Prove(_)));
                let level = if has_proofs { Level::V0_14 } else { Level::V0_13 };
                let changes = Vec::from_iter(
                    changes.iter().map(|change| format!("{}={}", change.name(), change.value())),
                );
                asked(level, Nothing, format!("settings set {}", changes.join(" ")))
            }
            Self::AdvanceClusterBackup(_) => recorded(Level::V0_13),
            Self::RequireEncryption { on } => {
                let value = if *on { "on" } else { "off" };
                asked(Level::V0_3, Nothing, format!("settings set encryption.required={value}"))
            }
            Self::SetGroupRules { group, .. } => asked(Level::V0_4, Nothing, format!("group set {group}")),
            Self::SetGroupLimits(group, ..) => asked(Level::V0_5, Nothing, format!("group set {group}")),
            Self::RaiseLevel { to } => {
                let words = format!("finish the upgrade to release {}", to.first_release());
                asked((*to).max(Level::V0_2), Nothing, words)
            }

            // Nodes
            Self::AdmitNode(admission) => asked(
                admission.facts.required_level(),
                Nothing,
                format!("admit node {}", admission.facts.node),
            ),
            Self::AdmitByToken { admission, .. } => {
                let level = admission.facts.required_level().max(Level::V0_3);
                asked(level, Nothing, format!("admit node {}", admission.facts.node))
            }
            Self::UpdateNode(_) => recorded(Level::FIRST),
            Self::RecordMissedWrite(..) => recorded(Level::V0_13),
            Self::ChangeClones(..) => recorded(Level::V0_9),
            Self::TakeInventory { .. } | Self::MarkLost { .. } | Self::Rejoin { .. } => planned(Level::FIRST),
            Self::Cordon { node, on: true } => asked(Level::FIRST, Nothing, format!("cordon {node}")),
            Self::Cordon { node, on: false } | Self::Uncordon { node } => {
                asked(Level::FIRST, Nothing, format!("uncordon {node}"))
            }
            Self::Drain { node, .. } => asked(Level::FIRST, Nothing, format!("drain {node}")),
            Self::Fence { node, reason } => {
                asked(Level::FIRST, Nothing, with_reason(format!("fence {node}"), reason))
            }
            Self::AttestDead { node, reason } => {
                asked(Level::FIRST, Nothing, with_reason(format!("attest that {node} is dead"), reason))
            }
            Self::Leave { node } => asked(Level::FIRST, Nothing, format!("leave {node}")),
            Self::RemoveNode { node } => asked(Level::FIRST, Nothing, format!("remove node {node}")),

            // Services
            Self::Deploy { spec } => {
                let specs = Influence::NewSpecs(std::slice::from_ref(spec));
                asked(required_level(spec), specs, format!("deploy {}", spec.name))
            }
            Self::DeployServices { specs } => {
                let level = specs.iter().map(|spec| required_level(spec)).fold(Level::V0_2, Level::max);
                let names: Vec<&str> = specs.iter().map(|spec| spec.name.as_str()).collect();
                asked(level, Influence::NewSpecs(specs), format!("deploy {}", names.join(", ")))
            }
            Self::DeployWithData { specs, data } => {
                let level = specs.iter().map(|spec| required_level(spec)).fold(Level::V0_11, Level::max);
                let names: Vec<&str> = specs.iter().map(|spec| spec.name.as_str()).collect();
                let words = format!("deploy {} with existing data on {}", names.join(", "), data.node);
                asked(level, Influence::NewSpecs(specs), words)
            }
            Self::DeployRelease { specs, order } => {
                let level = specs.iter().map(|spec| required_level(spec)).fold(Level::V0_13, Level::max);
                let names: Vec<&str> = specs.iter().map(|spec| spec.name.as_str()).collect();
                let data = order.data.as_ref().map(|data| format!(" with existing data on {}", data.node));
                let prune = if order.pruned.is_empty() { "" } else { " --prune" };
                let words = format!("deploy {}{prune}{}", names.join(", "), data.unwrap_or_default());
                asked(level, Influence::Release(specs, order), words)
            }
            Self::DeployClone { specs, release, order } => {
                let words = format!("deploy --name {} --data-from {}", release.project, order.original);
                asked(Level::V0_14, Influence::NewClone(specs, &order.original), words)
            }
            Self::SteerClone(clone, action) => {
                asked(Level::V0_14, Influence::Original(clone), action.to_command_line(clone))
            }
            Self::RecordCloneResult(project, result) => {
                asked(Level::V0_14, Influence::Original(project), result.to_command_line(project))
            }
            Self::AdvanceRelease { step, .. } => recorded(step.required_level()),
            Self::Scale { service, replicas } => {
                asked(Level::FIRST, Service(service), format!("scale {service} {replicas}"))
            }
            Self::Restart { service } => asked(Level::FIRST, Service(service), format!("restart {service}")),
            Self::StopService { service } => asked(Level::FIRST, Service(service), format!("stop {service}")),
            Self::DeleteService { service } => {
                asked(Level::FIRST, Service(service), format!("delete {service}"))
            }
            Self::PurgeService { service } => {
                asked(Level::V0_2, Service(service), format!("delete {service} --purge"))
            }
            Self::RollBack { service, to } => {
                let version = to.map(|to| format!(" --to {to}")).unwrap_or_default();
                asked(
                    Level::V0_4,
                    Influence::Rollback(service, *to, RollbackValues::Today),
                    format!("rollback {service}{version}"),
                )
            }
            Self::RollBackWithValues { service, to } => {
                let version = to.map(|to| format!(" --to {to}")).unwrap_or_default();
                let influence = Influence::Rollback(service, *to, RollbackValues::Earlier);
                asked(Level::V0_14, influence, format!("rollback {service}{version} --with-values"))
            }
            Self::RollBackWithData(order) => {
                // This also checks the owner of the stack, as any choice of its data does.
                let values = if order.with_values { RollbackValues::Earlier } else { RollbackValues::Today };
                let influence =
                    Influence::Rollback(&order.slot.service, Some(Version(order.release)), values);
                asked(Level::V0_14, influence, order.to_command_line())
            }
            Self::SteerRollout { service, action } => {
                let is_undo = *action == RolloutAction::Undo;
                let influence = if is_undo { Influence::UndoneRollout(service) } else { Service(service) };
                asked(Level::V0_4, influence, format!("rollout {} {service}", action.name()))
            }
            Self::ChangeHold(service, change) => {
                asked(Level::V0_7, Service(service), change.to_command_line(service))
            }
            Self::ChangePrimary(service, change) => {
                asked(change.required_level(), Service(service), change.to_command_line(service))
            }
            Self::SteerDatabase(project, action) => {
                asked(Level::V0_14, Influence::Database(project, *action), action.to_command_line(project))
            }
            Self::ReportDatabaseDuty(..) | Self::ExpireDatabase(..) => recorded(Level::V0_14),
            Self::Rebalance(step) => asked(Level::V0_7, Nothing, step.to_command_line()),
            Self::SeparateValues(..) | Self::ReserveVariables(_) => recorded(Level::V0_14),
            Self::ChangeAsset(name, change) => {
                let influence = match change {
                    AssetChange::PutConfig { .. } | AssetChange::DeleteConfig => Influence::Config(name),
                    AssetChange::Publish(_) | AssetChange::DeleteArtifact(_) => Influence::Artifact(name),
                };
                asked(change.required_level(), influence, change.to_command_line(name))
            }

            // Instances and operations
            Self::Grant { .. } | Self::StopClaim { .. } | Self::EndClaim { .. } => planned(Level::FIRST),
            Self::RecordRunEnd { .. } => recorded(Level::V0_2),
            Self::StartOneOff(order) => {
                asked(Level::V0_13, Influence::OneOff(&order.service, order.release), order.describe())
            }
            Self::RecordExec(record) => {
                asked(Level::V0_8, Influence::Inside(&record.slot.service), record.describe())
            }
            Self::ChangeData(slot, change) => {
                asked(change.required_level(), Service(&slot.service), change.to_command_line(slot))
            }
            Self::Migrate { slot, to, .. } => {
                let target = to.as_ref().map(|to| format!(" --to {to}")).unwrap_or_default();
                asked(Level::FIRST, Nothing, format!("migrate {slot}{target}"))
            }
            Self::CancelOperation { operation } => {
                asked(Level::FIRST, Influence::Operation(*operation), format!("cancel {operation}"))
            }
            Self::Advance {
                step:
                    OperationStep::Watch(_)
                    | OperationStep::Promote
                    | OperationStep::Pause
                    | OperationStep::Resume,
                ..
            } => planned(Level::V0_4),
            Self::Advance { .. } => planned(Level::FIRST),

            // Jobs, sessions, keys and cells
            Self::SteerJob(job, action) => asked(Level::V0_5, Service(job), action.to_command_line(job)),
            Self::ChangeSession(SessionChange::Evict(group, identifier)) => {
                asked(Level::V0_5, Nothing, format!("evict {group} {identifier}"))
            }
            // Earlier releases logged every delegation at the level of cells, and their logs have to replay.
            Self::ChangeDelegation(DelegationStep {
                action: DelegationAction::Start { spec, .. }, ..
            }) if required_level(spec) >= Level::V0_7 => recorded(required_level(spec)),
            Self::AdvanceRun(_) | Self::ChangeSession(_) | Self::ChangeDelegation(_) => recorded(Level::V0_5),
            Self::KvPut { .. } | Self::KvDelete { .. } | Self::KvExpire { .. } => recorded(Level::FIRST),

            // Access
            Self::CreateToken { name, token } => {
                let is_for_programs = token.purpose == TokenPurpose::Calls(Role::Program);
                let level = if is_for_programs { Level::V0_5 } else { Level::V0_3 };
                asked(level, Nothing, format!("create token {name} ({})", token.purpose))
            }
            Self::RevokeToken { name } => asked(Level::V0_3, Nothing, describe_revocation(name)),
            Self::ChangeSecret { .. } => {
                asked(Level::V0_3, Nothing, "change the cluster's secret".to_owned())
            }
            Self::ConfirmSecret { .. } => recorded(Level::V0_3),
            Self::EndOldSecret => asked(Level::V0_3, Nothing, "end the old secret".to_owned()),

            // Alerts and backups
            Self::Silence { key, span, .. } if span.0 == 0 => {
                asked(Level::V0_4, Nothing, format!("unsilence {key}"))
            }
            Self::Silence { key, span, reason } => {
                asked(Level::V0_4, Nothing, with_reason(format!("silence {key} --for {span}"), reason))
            }
            Self::ChangePatience(_) => recorded(Level::V0_12),
            Self::TrackIncident(record) => recorded(record.ledger.find_level()),
            Self::RecordIncident(_) | Self::RecordBackup { .. } => recorded(Level::V0_4),
        }
    }
}
