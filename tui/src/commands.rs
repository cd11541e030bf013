//! The registry of commands: name, keys, where each applies, how it is confirmed, and its help text. Keys, footer,
//! menus, palette and help are all made from it; `update` carries the commands out.

use quorate_core::access::Act;

use crate::command_table::ALL;
use crate::theme::TextRole;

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
/// The focus is on a service or an instance that waits for proof about a node.
pub(crate) const BLOCKED: u16 = 1_024;
/// A recorded view is shown.
pub(crate) const PAST: u16 = 2_048;
/// A job or one of its runs is selected.
pub(crate) const JOB: u16 = 4_096;

/// What it takes to confirm a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Confirmation {
    /// Only looks.
    ReadOnly,
    /// Harmless and undone as easily.
    Immediate,
    /// `y`.
    PressY,
    /// The name is typed, then ctrl-x.
    TypeName,
    /// The name and a reason are typed, then ctrl-x in time.
    TypeNameAndReason,
}

impl Confirmation {
    pub fn help_text(self) -> &'static str {
        match self {
            Confirmation::ReadOnly => "",
            Confirmation::Immediate => "at once on its row",
            Confirmation::PressY => "asks: y",
            Confirmation::TypeName => "asks: type the name",
            Confirmation::TypeNameAndReason => "asks: name, reason, ctrl-x",
        }
    }
}

/// Everything that can be told to the cockpit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum UiCommand {
    Overview,
    Nodes,
    Services,
    Operations,
    Events,
    Logs,
    Links,
    Fencing,
    Raft,
    Alerts,
    Left,
    Right,
    Wide,
    WhatIf,
    Rollback,
    Promote,
    Pause,
    Resume,
    UndoRollout,
    PastBack,
    PastForward,
    PastJumpBack,
    PastJumpForward,
    PastNextNode,
    Present,
    Mouse,
    Repaint,
    CopyShellLine,
    NextPane,
    PreviousPane,
    Down,
    Up,
    PageDown,
    PageUp,
    Top,
    Bottom,
    OpenDetail,
    Back,
    Filter,
    Sort,
    SortReverse,
    Mark,
    Unmark,
    Why,
    Palette,
    Help,
    FreezeView,
    Theme,
    CopySummary,
    Leave,
    Quit,
    Deploy,
    Edit,
    Scale,
    Silence,
    Restart,
    Stop,
    Start,
    Delete,
    Migrate,
    ChooseData,
    Drain,
    Cordon,
    Uncordon,
    Fence,
    TestFence,
    Attest,
    Cancel,
    SimPause,
    SimStep,
    SimFaster,
    SimSlower,
    SimBack,
    SimForward,
    SimNextNode,
    ShowLogs,
    Follow,
    Search,
    SearchNext,
    SearchPrevious,
    DemoKill,
    DemoFreeze,
    DemoThaw,
    DemoCut,
    DemoHeal,
    DemoRestart,
    Jobs,
    RunJob,
    PauseJob,
    ResumeJob,
    CancelRun,
}

impl UiCommand {
    /// What the cluster has to allow for it.
    pub fn required_act(self) -> Act {
        use UiCommand as C;
        match self {
            C::Deploy
            | C::Edit
            | C::Scale
            | C::Restart
            | C::Stop
            | C::Start
            | C::Delete
            | C::ChooseData
            | C::Rollback
            | C::Promote
            | C::Pause
            | C::Resume
            | C::RunJob
            | C::PauseJob
            | C::ResumeJob
            | C::CancelRun
            | C::UndoRollout => Act::ChangeServices,
            C::Migrate | C::Drain | C::Cordon | C::Uncordon | C::Cancel => Act::MoveWork,
            C::Fence | C::TestFence => Act::FenceByDevice,
            C::Attest => Act::Attest,
            C::Silence => Act::ManageAlerts,
            _ if entry_of(self).confirmation == Confirmation::ReadOnly => Act::Look,
            // Stopping this node, and what is done to the nodes of a demo.
            _ => Act::ChangeMembers,
        }
    }
}

/// One command.
#[derive(Debug)]
pub(crate) struct CommandEntry {
    pub cmd: UiCommand,
    pub name: &'static str,
    pub keys: &'static [&'static str],
    /// Any of these must hold.
    pub any_of: u16,
    /// All of these must hold.
    pub all_of: u16,
    /// None of these may hold.
    pub none_of: u16,
    pub confirmation: Confirmation,
    /// What the footer says; empty keeps it out of there.
    pub footer_text: &'static str,
    pub help: &'static str,
}

impl CommandEntry {
    /// Is it about a node and nothing else?
    pub fn needs_node(&self) -> bool {
        self.any_of & (NODE | SERVICE) == NODE
    }

    /// What people call it. Names are in their files and stay; `quit` would be taken for leaving.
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

    /// Can both apply at once? An object is of one type, and the log screen has no objects.
    pub fn can_overlap(&self, other: &CommandEntry) -> bool {
        if self.all_of & other.none_of != 0 || other.all_of & self.none_of != 0 {
            return false;
        }
        self.any_of & ANY != 0 || other.any_of & ANY != 0 || self.any_of & other.any_of != 0
    }
}

/// Every command as a table in Markdown, for the reference: name, built-in keys, how it is confirmed, what
/// it does.
pub fn command_reference() -> String {
    let mut out = String::from("| command | keys | asks | what it does |\n| --- | --- | --- | --- |\n");
    for entry in ALL {
        let keys: Vec<String> = entry.keys.iter().map(|key| format!("`{key}`")).collect();
        let asks = entry.confirmation.help_text().trim_start_matches("asks: ");
        out.push_str(&format!("| {} | {} | {asks} | {} |\n", entry.name, keys.join(" "), entry.help));
    }
    out
}

/// How the key of a command is shown: what needs a name to be typed warns.
pub(crate) fn key_role(cmd: UiCommand) -> TextRole {
    if entry_of(cmd).confirmation >= Confirmation::TypeName { TextRole::Warning } else { TextRole::Key }
}

pub(crate) fn find_by_name(name: &str) -> Option<&'static CommandEntry> {
    ALL.iter().find(|entry| entry.name == name)
}

pub(crate) fn entry_of(cmd: UiCommand) -> &'static CommandEntry {
    // Every command is in the registry; a test holds that.
    ALL.iter().find(|entry| entry.cmd == cmd).unwrap_or(&ALL[0])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_is_registered_once_under_its_own_name() {
        assert_eq!(ALL.len(), UiCommand::CancelRun as usize + 1, "the last command counts them all");
        for (at, entry) in ALL.iter().enumerate() {
            let others = &ALL[at + 1..];
            assert!(
                others.iter().all(|other| other.cmd != entry.cmd && other.name != entry.name),
                "{}",
                entry.name
            );
            assert!(!entry.keys.is_empty() && !entry.help.is_empty(), "{}", entry.name);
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
