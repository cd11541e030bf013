//! The command line that does what an act in the cockpit does. It is shown with each act, so that people learn it.

use quorate_core::command::Command;

/// Such as `quorate drain n3`; nothing for what the cockpit cannot ask for.
pub fn shell_line(command: &Command) -> Option<String> {
    let arguments = match command {
        Command::Drain { node, .. } => format!("drain {node}"),
        Command::Cordon { node, on: true } => format!("cordon {node}"),
        Command::Uncordon { node } => format!("uncordon {node}"),
        Command::Fence { node, reason } => format!("fence {node} --reason={}", quote_for_shell(reason)),
        Command::AttestDead { node, reason } => {
            format!("attest {node} --dead --reason={}", quote_for_shell(reason))
        }
        Command::Deploy { .. } | Command::DeployServices { .. } => "deploy -f FILE_WITH_THIS_SPEC".to_owned(),
        Command::RollBack { service, to: Some(to) } => format!("rollback {service} --to {to}"),
        Command::SteerRollout { service, action } => format!("rollout {} {service}", action.name()),
        Command::SteerJob(job, action) => action.to_command_line(job),
        Command::Scale { service, replicas } => format!("scale {service} {replicas}"),
        Command::Restart { service } => format!("restart {service}"),
        Command::StopService { service } => format!("stop {service}"),
        Command::DeleteService { service } => format!("delete {service}"),
        Command::Migrate { slot, to: Some(to), .. } => format!("migrate {slot} --to {to}"),
        Command::Migrate { slot, to: None, .. } => format!("migrate {slot}"),
        Command::ChangeData(slot, change) => change.to_command_line(slot)?,
        Command::CancelOperation { operation } => format!("cancel {}", operation.0),
        Command::Silence { key, span, .. } if span.0 == 0 => format!("unsilence {key}"),
        Command::Silence { key, span, .. } => format!("silence {key} --for {span}"),
        _ => return None,
    };
    Some(format!("quorate {arguments}"))
}

fn quote_for_shell(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}
