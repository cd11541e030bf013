//! The table of all cockpit commands, with their keys, contexts, confirmations and help texts.

use quorate_model::access::Act;

use crate::commands::{
    ANY, BLOCKED, CHARTS, CommandEntry, Confirmation, DEMO, GROUP, INCIDENT, INSTANCE, JOB, LIST, LOG, NODE,
    OPERATION, PANES, PAST, SERVICE, SIM, SUBJECTS,
};

const fn view_command(
    name: &'static str,
    keys: &'static [&'static str],
    at: u16,
    short: &'static str,
    help: &'static str,
) -> CommandEntry {
    CommandEntry {
        // `commands!` fills these in.
        cmd: UiCommand::Overview,
        act: Act::Look,
        name,
        keys,
        any_of: at,
        all_of: 0,
        none_of: 0,
        confirmation: Confirmation::ReadOnly,
        footer_text: short,
        help,
    }
}

const fn change_command(
    name: &'static str,
    keys: &'static [&'static str],
    at: u16,
    confirmation: Confirmation,
    short: &'static str,
    help: &'static str,
) -> CommandEntry {
    // A simulated cluster accepts no requests.
    CommandEntry { none_of: SIM, confirmation, ..view_command(name, keys, at, short, help) }
}

const fn demo_command(
    name: &'static str,
    keys: &'static [&'static str],
    confirmation: Confirmation,
    help: &'static str,
) -> CommandEntry {
    CommandEntry { all_of: DEMO, confirmation, ..view_command(name, keys, NODE, "", help) }
}

const fn sim_command(
    name: &'static str,
    keys: &'static [&'static str],
    short: &'static str,
    help: &'static str,
) -> CommandEntry {
    CommandEntry { all_of: SIM, ..view_command(name, keys, ANY, short, help) }
}

const fn past_command(
    name: &'static str,
    keys: &'static [&'static str],
    short: &'static str,
    help: &'static str,
) -> CommandEntry {
    CommandEntry { all_of: PAST, none_of: SIM, ..view_command(name, keys, ANY, short, help) }
}

/// A command of the graphs screen. Home has charts too, but there a list has the focus.
const fn graph_command(
    name: &'static str,
    keys: &'static [&'static str],
    short: &'static str,
    help: &'static str,
) -> CommandEntry {
    CommandEntry { none_of: SIM | LIST, ..view_command(name, keys, CHARTS, short, help) }
}

const fn rollout_command(
    name: &'static str,
    keys: &'static [&'static str],
    help: &'static str,
) -> CommandEntry {
    change_command(name, keys, SERVICE | INSTANCE | OPERATION, Confirmation::PressY, name, help)
}

const fn job_command(
    name: &'static str,
    keys: &'static [&'static str],
    short: &'static str,
    help: &'static str,
) -> CommandEntry {
    change_command(name, keys, JOB, Confirmation::PressY, short, help)
}

macro_rules! commands {
    ($($variant:ident: $act:ident => $entry:expr,)*) => {
        /// A command of the cockpit. Its row in the table describes it.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub(crate) enum UiCommand {
            $($variant,)*
        }

        /// All commands, in the order of their variants.
        pub(crate) const ALL: &[CommandEntry] = &[$(CommandEntry { cmd: UiCommand::$variant, act: Act::$act, ..$entry }),*];
    };
}

// Each row has the command, the act that the operator's role has to allow, and the entry. The help and the menu of
// actions list the commands in this order.
commands! {
    Overview: Look => view_command("overview", &["1"], ANY, "",
        "show what runs where, or the current incident"),
    Nodes: Look => view_command("nodes", &["2"], ANY, "", "all nodes, worst first"),
    Services: Look => view_command("services", &["3"], ANY, "", "all services, worst first"),
    Operations: Look => view_command("operations", &["4"], ANY, "", "drains, migrations, rollouts, fencing"),
    Events: Look => view_command("events", &["5"], ANY, "", "what happened, newest first"),
    Logs: Look => view_command("logs", &["6"], ANY, "", "the output of a service's instances"),
    Links: Look => view_command("links", &["7"], ANY, "",
        "who reaches whom on each segment, and the sides of a split"),
    Fencing: Look => view_command("fencing", &["8"], ANY, "",
        "show each node's fence methods, status and history"),
    Raft: Look => view_command("raft", &["9"], ANY, "", "voters, leader and how far the log is"),
    Jobs: Look => view_command("jobs", &["0"], ANY, "", "jobs on a time line, and their runs"),
    Backups: Look => view_command("backups", &["b"], ANY, "", "list all data with the age of their newest backup"),
    Alerts: Look => view_command("alerts", &["!"], ANY, "", "list the nodes and services that need attention"),
    Incidents: Look => CommandEntry { none_of: SIM, ..view_command("incidents", &["i"], ANY, "",
        "list past incidents with their downtime") },
    SimPause: Look => sim_command("sim-pause", &["space"], "pause", "pause or resume the simulation"),
    SimStep: Look => sim_command("sim-step", &["."], "step", "step to the next event and pause"),
    SimFaster: Look => sim_command("sim-faster", &["+"], "", "speed up the simulation"),
    SimSlower: Look => sim_command("sim-slower", &["-"], "", "slow down the simulation"),
    SimBack: Look => sim_command("sim-back", &["["], "", "go two seconds back"),
    SimForward: Look => sim_command("sim-on", &["]"], "", "go two seconds forward"),
    SimNextNode: Look => sim_command("sim-node", &["v"], "node", "look from the next node"),
    PastBack: Look => CommandEntry { all_of: 0, ..past_command("earlier",
        &["["], "earlier", "go back in time to the previous change") },
    PastForward: Look => past_command("later", &["]"], "later", "go forward to the next change"),
    PastJumpBack: Look => CommandEntry { all_of: 0, ..past_command("much-earlier", &["{"], "", "five minutes back") },
    PastJumpForward: Look => past_command("much-later", &["}"], "", "five minutes forward"),
    PastIncident: Look => CommandEntry { all_of: 0, ..past_command("previous-incident", &["<"], "", "go back to the previous incident") },
    NextIncident: Look => past_command("next-incident", &[">"], "", "go forward to the next incident"),
    PastNextNode: Look => past_command("seen-by", &["v"], "other node", "the same moment as the next node saw it"),
    Present: Look => past_command("now", &["z"], "now", "back to the present"),
    Promote: ChangeServices => rollout_command("promote", &["P"], "continue the rollout past its canary or window"),
    Pause: ChangeServices => rollout_command("pause", &["Z"], "pause the rollout"),
    Resume: ChangeServices => rollout_command("resume", &["C"], "continue a paused rollout"),
    UndoRollout: ChangeServices => rollout_command("undo-rollout", &["B"],
        "back to the last good version, with its group"),
    NextPane: Look => view_command("next-pane", &["tab"], PANES, "pane", "to the next pane of this screen"),
    PreviousPane: Look => view_command("previous-pane", &["backtab"], PANES, "", "to the pane before"),
    Down: Look => view_command("down", &["j", "down"], ANY, "", "one row down"),
    Up: Look => view_command("up", &["k", "up"], ANY, "", "one row up"),
    Left: Look => view_command("left", &["left", "h", "H"], LIST | LOG | CHARTS, "", "one cell or column to the left"),
    Right: Look => view_command("right", &["right", "L"], LIST | LOG | CHARTS, "", "one cell or column to the right"),
    PageDown: Look => view_command("page-down", &["ctrl-d", "pagedown", "ctrl-f"], ANY, "", "half a screen down"),
    PageUp: Look => view_command("page-up", &["ctrl-u", "pageup", "ctrl-b"], ANY, "", "half a screen up"),
    Top: Look => view_command("top", &["g", "home"], ANY, "", "to the first row"),
    Bottom: Look => view_command("bottom", &["G", "end"], ANY, "", "to the last row"),
    Actions: Look => view_command("actions", &["enter"], LIST | SUBJECTS, "actions",
        "list the actions for the selection; enter again opens it"),
    OpenDetail: Look => view_command("open", &[], LIST, "open", "open the selected row"),
    Back: Look => view_command("back", &["esc"], ANY, "", "clear the filter, or return to the previous screen"),
    Why: Look => view_command("why", &["w"], NODE | SERVICE | JOB | INSTANCE | OPERATION, "why",
        "why it runs, stops or waits, and what is next"),
    ShowLogs: Look => view_command("show-logs", &["l"], SERVICE | JOB | INSTANCE | INCIDENT | GROUP, "logs",
        "follow the output of this service, instance or stack"),
    ShowFailures: Look => CommandEntry { none_of: SIM, ..view_command("failures", &["f"], SERVICE | INSTANCE | GROUP, "failing pages",
        "list the requests that its sites have failed") },
    Graphs: Look => CommandEntry { none_of: SIM, ..view_command("graphs", &["v"], ANY | NODE | SERVICE | INSTANCE, "graphs",
        "show a week of traffic and load, with the releases") },
    NextSpan: Look => CommandEntry { none_of: SIM, ..view_command("span", &["t"], CHARTS, "span",
        "switch the graphs between an hour, a day and a week") },
    PreviousMark: Look => graph_command("previous-mark", &[","], "previous mark", "go to the previous release or incident"),
    NextMark: Look => graph_command("next-mark", &["."], "next", "go to the next release or incident"),
    MomentLogs: Look => graph_command("moment-logs", &["l", "enter"], "logs", "open the log at the time of the cursor"),
    CompareHosts: Look => graph_command("compare-hosts", &["tab"], "hosts", "compare all hosts, or return from that page"),
    RunJob: ChangeServices => job_command("run-job", &["r"], "run", "run this job now"),
    PauseJob: ChangeServices => job_command("pause-job", &["Z"], "pause", "pause the schedule; active runs continue"),
    ResumeJob: ChangeServices => job_command("resume-job", &["C"], "resume", "resume the schedule"),
    CancelRun: ChangeServices => job_command("cancel-run", &["x"], "cancel", "cancel this run, or all runs of this job"),
    ChooseData: ChangeServices => change_command("state", &["V"], SERVICE | JOB | INSTANCE, Confirmation::TypeName,
        "data", "choose the copy of its data that it uses"),
    Migrate: MoveWork => change_command("migrate", &["m"], SERVICE | INSTANCE, Confirmation::PressY, "move",
        "move an instance to another node"),
    Switchover: ChangeServices => change_command("switchover", &["E"], SERVICE | INSTANCE, Confirmation::PressY,
        "switchover", "make another instance the primary"),
    Uncordon: MoveWork => change_command("undo", &["u"], NODE, Confirmation::PressY, "uncordon",
        "end the cordon and the drain of this node"),
    Drain: MoveWork => change_command("drain", &["D"], NODE, Confirmation::PressY, "drain",
        "move everything off this node"),
    Deploy: ChangeServices => change_command("deploy", &["d"], ANY, Confirmation::PressY, "deploy",
        "deploy a spec, a pasted file or a path"),
    Edit: ChangeServices => change_command("edit", &["e"], SERVICE | JOB | INSTANCE | GROUP, Confirmation::PressY, "edit",
        "edit this project's file or service's spec"),
    Variables: ChangeServices => change_command("variables", &["ctrl-e"], SERVICE | JOB | INSTANCE | GROUP,
        Confirmation::PressY, "variables", "change a variable of this project or service"),
    Scale: ChangeServices => change_command("scale", &["S"], SERVICE | INSTANCE, Confirmation::PressY, "scale",
        "change the number of instances"),
    Silence: ManageAlerts => change_command("silence", &["I"], NODE | SERVICE | JOB | INSTANCE | GROUP, Confirmation::PressY,
        "", "mute its alerts for 15 minutes to a week, or unmute them"),
    Releases: Look => CommandEntry { none_of: SIM, ..view_command("releases", &[], ANY, "releases",
        "list and compare the releases of a project") },
    Rollback: ChangeServices => change_command("rollback", &["R"], SERVICE | INSTANCE | GROUP, Confirmation::PressY,
        "rollback", "go back to an earlier version or release"),
    Restart: ChangeServices => change_command("restart", &["r"], SERVICE | INSTANCE, Confirmation::PressY, "restart",
        "replace the running instances, one after the other"),
    Stop: ChangeServices => change_command("stop", &["s"], SERVICE | INSTANCE, Confirmation::TypeName, "stop",
        "stop all instances and keep the definition"),
    Start: ChangeServices => change_command("start", &["a"], SERVICE | INSTANCE, Confirmation::PressY, "start",
        "start a stopped service as it was"),
    BackUp: ChangeServices => change_command("back-up", &["n"], SERVICE | JOB | INSTANCE | LIST, Confirmation::PressY,
        "back up now", "back up the data of this project, database or service now"),
    Restore: ChangeServices => change_command("restore", &[], SERVICE | JOB | INSTANCE | LIST, Confirmation::TypeName,
        "", "list the backups of the selection, and restore one"),
    Delete: ChangeServices => change_command("delete", &["X"], SERVICE | JOB, Confirmation::TypeName, "",
        "stop the service and delete its definition"),
    Shell: ChangeServices => change_command("shell", &["$"], SERVICE | INSTANCE, Confirmation::PressY, "",
        "open a shell inside this instance"),
    Cordon: MoveWork => change_command("cordon", &["c"], NODE, Confirmation::PressY, "cordon",
        "stop placing new instances on this node"),
    Fence: FenceByDevice => change_command("fence", &["F"], NODE | BLOCKED, Confirmation::TypeNameAndReason, "fence",
        "power off this node, or the node that blocks the selected service"),
    TestFence: FenceByDevice => CommandEntry { none_of: SIM, ..view_command("fence-test", &["t"], NODE, "test",
        "ask this node's fence devices for its power state; nothing is switched") },
    Attest: Attest => change_command("attest", &["A"], NODE | BLOCKED, Confirmation::TypeNameAndReason, "attest",
        "declare this node dead when no fence device can prove it"),
    Cancel: MoveWork => change_command("cancel", &["x"], OPERATION, Confirmation::PressY, "cancel",
        "stop this operation and undo what it did"),
    WhatIf: Look => CommandEntry { none_of: SIM, ..view_command("what-if", &["p"], NODE, "what if",
        "what would follow if this node died now") },
    Filter: Look => view_command("filter", &["/"], LIST, "filter",
        "words, column:word, !not; such as pri:critical !healthy"),
    Sort: Look => view_command("sort", &["o"], LIST, "sort", "choose the column to sort by"),
    SortReverse: Look => view_command("sort-reverse", &["O"], LIST, "", "reverse the sort order"),
    Mark: Look => CommandEntry { none_of: SIM, ..view_command("mark", &["space"], LIST, "",
        "mark for a command on several at once") },
    Unmark: Look => CommandEntry { none_of: SIM, ..view_command("unmark", &["U"], LIST, "", "unmark all") },
    LinesOfMoment: Look => view_command("lines-of-moment", &["enter"], LOG, "",
        "from a failing request, go to what the application wrote then"),
    Follow: Look => view_command("follow", &["f"], LOG, "follow", "follow new lines, or hold the position"),
    Search: Look => view_command("search", &["/"], LOG, "search", "find a text or a regular expression"),
    SearchNext: Look => view_command("search-next", &["n"], LOG, "", "go to the next older match"),
    SearchPrevious: Look => view_command("search-previous", &["N"], LOG, "", "go to the next newer match"),
    OlderError: Look => view_command("older-error", &["e"], LOG, "error", "go to the previous error"),
    NewerError: Look => view_command("newer-error", &["E"], LOG, "", "go to the next error"),
    FilterLog: Look => view_command("filter-log", &["&"], LOG, "filter", "show only the lines with these words; !word hides lines"),
    LogTime: Look => view_command("log-time", &["t"], LOG, "time", "go to a time, or show only a span of time"),
    CopyLines: Look => view_command("copy-lines", &["y"], LOG, "copy", "copy this line, or the marked ones"),
    ShowRequests: Look => CommandEntry { none_of: SIM, ..view_command("requests", &["a"], LOG, "requests",
        "merge in the requests of visitors, from the access log") },
    LineLevel: Look => view_command("log-level", &["o"], LOG, "only errors", "show only warnings, only errors, or all lines"),
    MarkLine: Look => CommandEntry { none_of: SIM, ..view_command("mark-line", &["space"], LOG, "mark", "mark this line, to copy or save it") },
    SaveLog: Look => CommandEntry { none_of: SIM, ..view_command("save-log", &["s"], LOG, "save", "save the shown or marked lines to a file") },
    WrapLog: Look => view_command("wrap", &["W"], LOG, "wrap", "wrap long lines, or cut them and scroll sideways"),
    DemoKill: ChangeMembers => demo_command("demo-kill", &["K k"], Confirmation::PressY,
        "kill -9 this node of the demo"),
    DemoFreeze: ChangeMembers => demo_command("demo-freeze", &["K f"], Confirmation::PressY,
        "freeze this node of the demo"),
    DemoThaw: ChangeMembers => demo_command("demo-thaw", &["K t"], Confirmation::Immediate,
        "resume a frozen node of the demo"),
    DemoCut: ChangeMembers => demo_command("demo-cut", &["K c"], Confirmation::PressY,
        "cut this node of the demo from all others"),
    DemoHeal: ChangeMembers => demo_command("demo-heal", &["K h"], Confirmation::Immediate,
        "connect this node of the demo again"),
    DemoRestart: ChangeMembers => demo_command("demo-restart", &["K r"], Confirmation::Immediate,
        "revive this node of the demo: heal, thaw or restart it"),
    Palette: Look => view_command("palette", &[":"], ANY, "commands",
        "find a command, or type one: drain n3, scale web 5"),
    Help: Look => view_command("help", &["?", "f1"], ANY, "help", "show the main keys and the signs; again for all commands"),
    CopySummary: Look => view_command("copy", &["y"], ANY, "", "copy a summary of the situation to the clipboard"),
    FreezeView: Look => CommandEntry { none_of: PAST, ..view_command("freeze", &["z"], ANY, "",
        "freeze the display; the cluster continues") },
    CopyShellLine: Look => view_command("copy-command", &["Y"], ANY, "", "copy the command line of the last action"),
    Wide: Look => view_command("wide", &["W"], LIST, "", "switch between plain tables and cards with details"),
    Fold: Look => view_command("fold", &["="], LIST, "", "list the services without their groups and stacks, or with them again"),
    Dismiss: Look => view_command("dismiss", &["backspace"], ANY, "", "dismiss the banner of a failed deploy"),
    Mouse: Look => view_command("mouse", &["M"], ANY, "",
        "turn the mouse off to select text, or on again"),
    Repaint: Look => view_command("repaint", &["ctrl-l"], ANY, "", "redraw the screen"),
    Suspend: Look => view_command("suspend", &["ctrl-z"], ANY, "", "return to the shell; fg continues the cockpit"),
    Theme: Look => view_command("theme", &["T"], ANY, "", "the next theme"),
    Leave: Look => view_command("leave", &["q", "ctrl-c"], ANY, "leave",
        "leave the cockpit; a node keeps running, a demo ends"),
    Quit: ChangeMembers => change_command("quit", &["Q"], ANY, Confirmation::PressY, "",
        "stop this node; its services keep running until their deadlines"),
}
