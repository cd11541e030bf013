//! The commands of the command line that the cockpit can run, typed after `:` or as an action on a row. The cockpit
//! runs the same code with the same words, so both always do the same.

use quorate_model::access::Act;

/// What a command does to the cluster, which decides how it is confirmed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Impact {
    /// It changes nothing, and runs at once.
    Read,
    /// It is confirmed with `y`.
    Change,
    /// The same, after its plan was shown.
    Planned,
    /// It cannot be undone, so its subject has to be typed.
    Final,
}

/// One command with its arguments.
#[derive(Debug)]
pub(crate) struct CommandForm {
    pub words: &'static str,
    /// The required arguments.
    pub usage: &'static str,
    pub act: Act,
    pub impact: Impact,
    pub help: &'static str,
}

const fn form(
    words: &'static str,
    usage: &'static str,
    act: Act,
    impact: Impact,
    help: &'static str,
) -> CommandForm {
    CommandForm { words, usage, act, impact, help }
}

/// The command that reads a value from its input, for which the cockpit asks.
pub(crate) const SET_VARIABLE: &str = "config set-var";

pub(crate) const FORMS: &[CommandForm] = &[
    form("artifacts", "NAME", Act::Look, Impact::Read, "show an artifact's versions or copies"),
    form("configs", "NAME", Act::Look, Impact::Read, "list a configuration's versions"),
    form("config get", "NAME", Act::Look, Impact::Read, "show a configuration"),
    form("config diff", "NAME", Act::Look, Impact::Read, "compare two versions of a configuration"),
    form(
        "config rollback",
        "NAME",
        Act::ChangeServices,
        Impact::Planned,
        "restore the previous version of a configuration",
    ),
    form(
        "config delete",
        "NAME",
        Act::ChangeServices,
        Impact::Final,
        "delete a configuration with all its versions",
    ),
    form("config vars", "PROJECT", Act::Look, Impact::Read, "list the names of a project's variables"),
    form(SET_VARIABLE, "PROJECT NAME", Act::ChangeServices, Impact::Planned, "set a variable of a project"),
    form(
        "config unset-var",
        "PROJECT NAME",
        Act::ChangeServices,
        Impact::Planned,
        "remove a variable of a project",
    ),
    form("unpublish", "NAME@VERSION", Act::ChangeServices, Impact::Final, "delete an artifact"),
    form(
        "hold",
        "SERVICE",
        Act::ChangeServices,
        Impact::Change,
        "suspend restarts, moves and failover for an hour",
    ),
    form("unhold", "SERVICE", Act::ChangeServices, Impact::Planned, "end the hold of a service"),
    form("switchover", "SERVICE", Act::ChangeServices, Impact::Planned, "make another instance the primary"),
    form("rebalance", "", Act::MoveWork, Impact::Planned, "spread services over the nodes again"),
    form("why", "NAME", Act::Look, Impact::Read, "explain a state"),
    form("evict", "GROUP MEMBER", Act::MoveWork, Impact::Change, "end a program's session"),
    form(
        "gossip force-leave",
        "MEMBER",
        Act::ChangeMembers,
        Impact::Change,
        "mark a failed gossip member as having left",
    ),
    form("event", "NAME", Act::ChangeServices, Impact::Change, "send an event to all gossip members"),
    form("query", "NAME", Act::ChangeServices, Impact::Change, "ask the handlers of all gossip members"),
    form(
        "group set",
        "GROUP NAME=VALUE",
        Act::ChangeSettings,
        Impact::Planned,
        "change a group's quota or windows",
    ),
    form("token revoke", "NAME", Act::ManageAccess, Impact::Final, "revoke a token"),
    form("settings set", "NAME=VALUE", Act::ChangeSettings, Impact::Planned, "change a cluster setting"),
    form("kv get", "KEY", Act::Look, Impact::Read, "show a key's value"),
    form("kv put", "KEY VALUE", Act::UseKeyValueStore, Impact::Change, "set a key"),
    form("kv delete", "KEY", Act::UseKeyValueStore, Impact::Final, "delete a key"),
    form("alerts --test", "", Act::ManageAlerts, Impact::Read, "send a test message to all receivers"),
    form("unsilence", "KEY", Act::ManageAlerts, Impact::Change, "end a silence"),
    form("raft transfer", "NODE", Act::MoveWork, Impact::Change, "make another voter the leader"),
    form("leave", "NODE", Act::ChangeMembers, Impact::Final, "drain a node and remove it from the cluster"),
    form("doctor", "", Act::Look, Impact::Read, "check this host's node for problems"),
    form("bundle", "FILE", Act::Look, Impact::Read, "save the nodes' recordings to a new file"),
    form("deleted", "", Act::Look, Impact::Read, "list the retained data of deleted services"),
    form("version", "", Act::Look, Impact::Read, "show the release of every node"),
];

/// Commands that need a shell, because they read files, print secrets or act on this host.
pub(crate) const SHELL_ONLY: &str = "publish snapshot join-token secret init join login logout install uninstall \
    check explain plan lock demo sim bench plugin history versions runs job";

/// Finds the command with which these words begin.
pub(crate) fn find_form(words: &[&str]) -> Option<&'static CommandForm> {
    FORMS.iter().find(|form| words.starts_with(&form.words.split(' ').collect::<Vec<_>>()))
}

#[derive(Debug, Clone)]
pub(crate) struct CommandLine {
    pub form: &'static CommandForm,
    pub arguments: Vec<String>,
    /// True if the arguments come from a row, and so must never be read as options.
    pub is_literal: bool,
}

impl CommandLine {
    /// Returns the program's arguments.
    pub fn to_words(&self) -> Vec<String> {
        // Without this option, the command would show only this program's own release.
        if self.form.words == "version" {
            return vec!["version".to_owned(), "--cluster".to_owned()];
        }
        let needs_guard = self.is_literal && self.arguments.iter().any(|word| word.starts_with('-'));
        let command = self.form.words.split(' ').chain(needs_guard.then_some("--"));
        command.map(str::to_owned).chain(self.arguments.iter().cloned()).collect()
    }

    pub fn to_shell_line(&self) -> String {
        let quote = |word: String| {
            let is_plain =
                !word.is_empty() && word.chars().all(|c| c.is_ascii_alphanumeric() || "-_./=@:,".contains(c));
            if is_plain { word } else { format!("'{}'", word.replace('\'', "'\\''")) }
        };
        format!("quorate {}", self.to_words().into_iter().map(quote).collect::<Vec<_>>().join(" "))
    }
}
