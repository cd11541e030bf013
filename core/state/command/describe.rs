//! Describes a command in the words of the command line, as the audit trail shows it.

use super::{Command, SessionChange};

/// What an operator asks for, in the words of the command line. `None` for what operators do not ask for, and for keys.
pub(crate) fn describe_command(command: &Command) -> Option<String> {
    let because = |text: String, reason: &str| match reason {
        "" => text,
        _ => format!("{text}: {reason}"),
    };
    Some(match command {
        Command::ChangeSettings(changes) => {
            let changes: Vec<String> =
                changes.iter().map(|change| format!("{}={}", change.name, change.value)).collect();
            format!("settings set {}", changes.join(" "))
        }
        Command::AdmitNode(admission) | Command::AdmitByToken { admission, .. } => {
            format!("admit node {}", admission.facts.node)
        }
        Command::Cordon { node, on: true } => format!("cordon {node}"),
        Command::Cordon { node, on: false } | Command::Uncordon { node } => format!("uncordon {node}"),
        Command::AttestDead { node, reason } => because(format!("attest that {node} is dead"), reason),
        Command::Leave { node } => format!("leave {node}"),
        Command::RecordExec(record) => record.describe(),
        Command::RemoveNode { node } => format!("remove node {node}"),
        Command::Deploy { spec } => format!("deploy {}", spec.name),
        Command::DeployServices { specs } => {
            let names: Vec<&str> = specs.iter().map(|spec| spec.name.as_str()).collect();
            format!("deploy {}", names.join(", "))
        }
        Command::Scale { service, replicas } => format!("scale {service} {replicas}"),
        Command::Restart { service } => format!("restart {service}"),
        Command::StopService { service } => format!("stop {service}"),
        Command::DeleteService { service } => format!("delete {service}"),
        Command::PurgeService { service } => format!("delete {service} --purge"),
        Command::Drain { node, .. } => format!("drain {node}"),
        Command::Migrate { slot, to: Some(to), .. } => format!("migrate {slot} --to {to}"),
        Command::Migrate { slot, to: None, .. } => format!("migrate {slot}"),
        Command::Fence { node, reason } => because(format!("fence {node}"), reason),
        Command::CancelOperation { operation } => format!("cancel {operation}"),
        Command::RaiseLevel { to } => format!("finish the upgrade to release {}", to.first_release()),
        Command::CreateToken { name, token } => format!("create token {name} ({})", token.purpose),
        Command::RevokeToken { name } => format!("revoke token {name}"),
        Command::ChangeSecret { .. } => "change the cluster's secret".to_owned(),
        Command::EndOldSecret => "end the old secret".to_owned(),
        Command::RequireEncryption { on } => {
            format!("settings set encryption.required={}", if *on { "on" } else { "off" })
        }
        Command::RollBack { service, to: Some(to) } => format!("rollback {service} --to {to}"),
        Command::RollBack { service, to: None } => format!("rollback {service}"),
        Command::SteerRollout { service, action } => format!("rollout {} {service}", action.name()),
        Command::SetOnFailure(choice) => format!("settings set update.on_failure={}", choice.name()),
        Command::SetMaxLoss(max_loss) => format!("settings set state.max_loss={max_loss}"),
        Command::ChangeData(slot, change) => change.to_command_line(slot)?,
        Command::ChangeAsset(name, change) => change.to_command_line(name),
        Command::ChangePrimary(name, change) => change.to_command_line(name)?,
        Command::ChangeHold(name, change) => change.to_command_line(name)?,
        Command::Rebalance(step) => step.to_command_line()?,
        Command::SteerJob(job, action) => action.to_command_line(job),
        Command::ChangeSession(SessionChange::Evict(group, identifier)) => {
            format!("evict {group} {identifier}")
        }
        Command::SetGroupRules { group, .. } | Command::SetGroupLimits(group, ..) => {
            format!("group set {group}")
        }
        Command::Silence { key, span, .. } if span.0 == 0 => format!("unsilence {key}"),
        Command::Silence { key, span, reason } => because(format!("silence {key} --for {span}"), reason),
        Command::Bootstrap { .. }
        | Command::AdvanceRun(_)
        | Command::ChangeSession(_)
        | Command::ChangeDelegation(_)
        | Command::RecordIncident(_)
        | Command::RecordBackup { .. }
        | Command::Recover(_)
        | Command::UpdateNode(_)
        | Command::TakeInventory { .. }
        | Command::MarkLost { .. }
        | Command::Rejoin { .. }
        | Command::Grant { .. }
        | Command::StopClaim { .. }
        | Command::EndClaim { .. }
        | Command::Advance { .. }
        | Command::KvPut { .. }
        | Command::KvDelete { .. }
        | Command::KvExpire { .. }
        | Command::RecordRunEnd { .. }
        | Command::ConfirmSecret { .. } => return None,
    })
}
