//! The log entries of `quorate exec`, and their lines in the audit trail.

use quorate_model::ids::{NodeId, ServiceName, SlotId};
use quorate_model::units::Millis;
use serde::{Deserialize, Serialize};

/// A command that an operator is about to run in an instance.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExecRecord {
    /// The instance.
    pub slot: SlotId,
    pub node: NodeId,
    /// The program and its arguments; empty for a shell.
    pub command: Vec<String>,
}

impl ExecRecord {
    /// The line for the audit trail.
    pub fn describe(&self) -> String {
        format!("exec {} on {} {}", self.slot, self.node, quote_command(&self.command))
    }
}

/// How long a one-off container outlives the node through which its client is connected.
pub const ONE_OFF_TTL: Millis = Millis(20_000);

/// A command that an operator is about to run in a new container of a service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OneOffOrder {
    pub service: ServiceName,
    /// The release of the service's project. `None` means the version that a new instance would run.
    pub release: Option<u64>,
    /// The program and its arguments; empty for a shell.
    pub command: Vec<String>,
    pub session_key: u128,
}

impl OneOffOrder {
    /// The line for the audit trail.
    pub fn describe(&self) -> String {
        let release = self.release.map(|number| format!(" --release {number}")).unwrap_or_default();
        format!("exec {} --new{release} {}", self.service, quote_command(&self.command))
    }
}

/// Unusual words are quoted, so that none can pose as two words or as another line.
fn quote_command(command: &[String]) -> String {
    let quote = |word: &String| {
        let is_plain =
            !word.is_empty() && word.chars().all(|c| c.is_ascii_alphanumeric() || "-_./=:,@+".contains(c));
        if is_plain { word.clone() } else { format!("{word:?}") }
    };
    let words: Vec<String> = command.iter().map(quote).collect();
    if words.is_empty() { "(shell)".to_owned() } else { format!("-- {}", words.join(" ")) }
}
