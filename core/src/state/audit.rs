//! What operators asked the cluster for, as the log has it: who, when, what, and whether it was done. Reads of the
//! key-value store and changes in it are left out: they may come by the thousand.

use serde::{Deserialize, Serialize};

use crate::command::{Actor, Command, Proposal, SessionChange};
use crate::ids::Revision;
use crate::state::Answer;
use crate::units::WallMs;

/// One line of the audit trail.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditRecord {
    /// Where the log has it.
    pub revision: Revision,
    /// When, by the clock of the node that was asked.
    pub at: WallMs,
    /// Who asked, as far as the cluster knows.
    pub by: String,
    /// Where from, such as `cli@n1`.
    pub from: String,
    /// What was asked for.
    pub what: String,
    /// Why it was refused, if so.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refused: Option<String>,
}

impl AuditRecord {
    /// The line for a proposal and its answer, if an operator made it.
    pub fn of_answer(proposal: &Proposal, answer: &Answer) -> Option<Self> {
        let Actor::Operator { name, from } = &proposal.actor else { return None };
        Some(Self {
            revision: answer.revision,
            at: proposal.proposed_at,
            by: name.clone(),
            from: from.clone(),
            what: describe_command(&proposal.command)?,
            refused: answer.result.as_ref().err().map(ToString::to_string),
        })
    }
}

/// What an operator asks for, in the words of the command line. `None` for what operators do not ask for, and for keys.
fn describe_command(command: &Command) -> Option<String> {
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
