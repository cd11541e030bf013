//! The command line for a command.

use super::Command;

/// Returns the command line that does the same, such as `quorate drain n3`. The cockpit shows it with each action, so
/// that operators learn it.
pub fn shell_line(command: &Command) -> Option<String> {
    let quote = |text: &str| format!("'{}'", text.replace('\'', r"'\''"));
    // Most commands are typed as the audit trail words them.
    let arguments = match command {
        Command::Fence { node, reason } => format!("fence {node} --reason={}", quote(reason)),
        Command::AttestDead { node, reason } => format!("attest {node} --dead --reason={}", quote(reason)),
        Command::Deploy { .. }
        | Command::DeployServices { .. }
        | Command::DeployWithData { .. }
        | Command::DeployClone { .. }
        | Command::DeployRelease { .. } => "deploy -f FILE_WITH_THIS_SPEC".to_owned(),
        Command::Silence { key, span, .. } if span.0 > 0 => format!("silence {key} --for {span}"),
        other => other.row().words?,
    };
    Some(format!("quorate {arguments}"))
}
