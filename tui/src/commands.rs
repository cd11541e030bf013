//! The registry of commands: name, keys, where each applies, how it is confirmed, and its help text. Keys, footer,
//! menus, palette and help are all made from it; `dispatch` carries the commands out.

use quorate_model::access::Act;

use crate::command_table::ALL;
pub(crate) use crate::command_table::UiCommand;
use quorate_paint::theme::TextRole;

/// Everywhere.
pub(crate) const ANY: u16 = 1;
/// A list has the focus.
pub(crate) const LIST: u16 = 2;
/// The focus is on a node.
pub(crate) const NODE: u16 = 4;
/// The focus is on a service.
pub(crate) const SERVICE: u16 = 8;
/// The focus is on an instance or a waiting slot.
pub(crate) const INSTANCE: u16 = 16;
/// The focus is on an operation.
pub(crate) const OPERATION: u16 = 32;
/// The log screen.
pub(crate) const LOG: u16 = 64;
/// The cluster is a demo.
pub(crate) const DEMO: u16 = 128;
/// There is more than one pane.
pub(crate) const PANES: u16 = 256;

/// The cluster is simulated.
pub(crate) const SIM: u16 = 512;
/// The focus is on a service or an instance that waits for evidence about a node.
pub(crate) const BLOCKED: u16 = 1_024;
/// A recorded view is shown.
pub(crate) const PAST: u16 = 2_048;
/// A job or one of its runs is selected.
pub(crate) const JOB: u16 = 4_096;
/// A past incident is selected.
pub(crate) const INCIDENT: u16 = 8_192;
/// The row of a group or stack is selected.
pub(crate) const GROUP: u16 = 16_384;
/// The graphs screen, or home unless a node is selected.
pub(crate) const CHARTS: u16 = 32_768;
/// The kinds of things that can be selected.
pub(crate) const SUBJECTS: u16 = NODE | SERVICE | INSTANCE | OPERATION | JOB;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Confirmation {
    ReadOnly,
    /// The command only repairs a node of the demo, so it runs without a dialog.
    Immediate,
    PressY,
    /// The operator types the name, then presses ctrl-x before the timeout.
    TypeName,
    /// The operator types the name and a reason, then presses ctrl-x before the timeout.
    TypeNameAndReason,
}

impl Confirmation {
    pub fn help_text(self) -> String {
        let label = if self >= Confirmation::PressY { "asks: " } else { "" };
        format!("{label}{}", self.question())
    }

    fn question(self) -> &'static str {
        match self {
            Confirmation::ReadOnly => "",
            Confirmation::Immediate => "at once on its row",
            Confirmation::PressY => "y",
            Confirmation::TypeName => "type the name",
            Confirmation::TypeNameAndReason => "name, reason, ctrl-x",
        }
    }
}

impl UiCommand {
    pub fn required_act(self) -> Act {
        entry_of(self).act
    }
}

#[derive(Debug)]
pub(crate) struct CommandEntry {
    pub cmd: UiCommand,
    pub act: Act,
    pub name: &'static str,
    pub keys: &'static [&'static str],
    /// The command applies if at least one of these context flags is set.
    pub any_of: u16,
    /// All of these context flags must be set.
    pub all_of: u16,
    /// None of these context flags may be set.
    pub none_of: u16,
    pub confirmation: Confirmation,
    /// The label in the footer and in other short lists; empty if none of them shows the command.
    pub footer_text: &'static str,
    pub help: &'static str,
}

impl CommandEntry {
    /// True if the command applies to nodes but not to services.
    pub fn needs_node(&self) -> bool {
        self.any_of & (NODE | SERVICE) == NODE
    }

    /// Returns the name that operators type. `name` cannot change, because key bindings in preferences files use it.
    /// For example, `quit` would be mistaken for leaving the cockpit.
    pub fn typed_name(&self) -> &'static str {
        match self.cmd {
            UiCommand::Overview => "home",
            UiCommand::Quit => "stop-node",
            UiCommand::Uncordon => "uncordon",
            _ => self.name,
        }
    }

    pub fn is_available_in(&self, context: u16) -> bool {
        self.any_of & (context | ANY) != 0
            && self.all_of & context == self.all_of
            && self.none_of & context == 0
    }

    /// True if both commands can apply at once. A subject has one kind, and the log screen has no subjects.
    pub fn can_overlap(&self, other: &CommandEntry) -> bool {
        if self.all_of & other.none_of != 0 || other.all_of & self.none_of != 0 {
            return false;
        }
        self.any_of & ANY != 0 || other.any_of & ANY != 0 || self.any_of & other.any_of != 0
    }
}

/// Returns the Markdown reference of all commands: name, built-in keys, confirmation and description.
pub fn command_reference() -> String {
    let mut out = String::from("| command | keys | asks | what it does |\n| --- | --- | --- | --- |\n");
    for entry in ALL {
        let keys: Vec<String> = entry.keys.iter().map(|key| format!("`{key}`")).collect();
        let asks = entry.confirmation.question();
        out.push_str(&format!("| {} | {} | {asks} | {} |\n", entry.name, keys.join(" "), entry.help));
    }
    out
}

/// Returns the style of a command's key: a warning if the confirmation requires a typed name.
pub(crate) fn key_role(cmd: UiCommand) -> TextRole {
    if entry_of(cmd).confirmation >= Confirmation::TypeName { TextRole::Warning } else { TextRole::Key }
}

pub(crate) fn find_by_name(name: &str) -> Option<&'static CommandEntry> {
    ALL.iter().find(|entry| entry.name == name || entry.typed_name() == name)
}

pub(crate) fn entry_of(cmd: UiCommand) -> &'static CommandEntry {
    &ALL[cmd as usize]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_has_a_name_of_its_own_a_key_and_a_help_text() {
        for (at, entry) in ALL.iter().enumerate() {
            let others = &ALL[at + 1..];
            assert!(others.iter().all(|other| other.name != entry.name), "{}", entry.name);
            // Opening and restoring are in the menu of actions. Releases share that of the rollback.
            let has_key = !entry.keys.is_empty()
                || matches!(entry.cmd, UiCommand::OpenDetail | UiCommand::Releases | UiCommand::Restore);
            assert!(has_key && !entry.help.is_empty(), "{}", entry.name);
        }
    }

    #[test]
    fn what_changes_the_cluster_says_what_it_asks() {
        assert!(
            ALL.iter()
                .filter(|entry| entry.confirmation > Confirmation::ReadOnly)
                .all(|entry| !entry.confirmation.help_text().is_empty())
        );
        assert!(
            entry_of(UiCommand::Fence).confirmation == Confirmation::TypeNameAndReason
                && entry_of(UiCommand::Attest).confirmation == Confirmation::TypeNameAndReason
        );
    }
}
