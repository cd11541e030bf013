//! Builds the menu of actions for the selection from the command registry. Each row has a key, words and the equivalent
//! command line. Commands that would have no effect are left out.

use quorate_model::ids::ServiceName;
use quorate_paint::format;
use quorate_view::NodeState;

use crate::app::App;
use crate::command_table::ALL;
use crate::commands;
use crate::commands::{ANY, CommandEntry, UiCommand};
use crate::location::Pane;
use crate::places::backup_rows::name_backup_unit;
use crate::popup_state::{ActionMenu, MenuRow};
use crate::rows::RowSubject;
use crate::subjects::describe_subject;

/// The commands that the menu offers while nothing is selected.
const WITHOUT_SUBJECT: [UiCommand; 3] = [UiCommand::Alerts, UiCommand::Deploy, UiCommand::CopySummary];

/// The commands that the menu leaves out on a single host. Their keys work there too.
const OF_SEVERAL_HOSTS: [UiCommand; 7] = [
    UiCommand::Migrate,
    UiCommand::Drain,
    UiCommand::Cordon,
    UiCommand::Fence,
    UiCommand::TestFence,
    UiCommand::Attest,
    UiCommand::WhatIf,
];

/// True if opening is all that can be done with the selection, as with a group. The row of a list that opens by name
/// has a menu of its own, and a version opens the dialog for a rollback.
pub(crate) fn opens_directly(app: &App) -> bool {
    let is_group = app.is_on_board() && app.board.is_on_group();
    let has_no_subject = app.current_subject() == RowSubject::Nothing;
    (is_group || has_no_subject || app.focused_pane() == Pane::Versions) && app.can_run(UiCommand::OpenDetail)
}

pub(crate) fn build_menu(app: &App) -> ActionMenu {
    let subject = app.current_subject();
    let marked = app.has_marked_selection().then(|| app.selected_subjects().len());
    // The menu remembers its subject, because the row under the cursor can change while the menu is open.
    let own_subject = marked.is_none().then(|| subject.clone());
    let is_offered = |entry: &&CommandEntry| match subject {
        RowSubject::Nothing => WITHOUT_SUBJECT.contains(&entry.cmd),
        _ if entry.cmd == UiCommand::Graphs => marked.is_none() && app.find_graph_subject(&subject).is_some(),
        _ if matches!(entry.cmd, UiCommand::BackUp | UiCommand::Restore) => true,
        _ => entry.any_of & commands::SUBJECTS != 0 && entry.any_of & (ANY | commands::LIST) == 0,
    };
    let own = ALL.iter().filter(is_offered).map(|entry| entry.cmd);
    let mut rows: Vec<MenuRow> = [UiCommand::OpenDetail, UiCommand::Releases]
        .into_iter()
        .chain(own)
        .filter(|cmd| app.can_run(*cmd) && !is_needless_repair(app, *cmd, &subject))
        .filter(|cmd| !(app.has_one_host() && OF_SEVERAL_HOSTS.contains(cmd)))
        .map(|cmd| build_row(app, cmd, own_subject.clone()))
        .collect();
    put_advised_first(app, &mut rows);
    let title = match (marked, &subject) {
        (Some(count), _) => format::count_noun(count, "marked row"),
        (None, RowSubject::Nothing) => "the cluster".to_owned(),
        (None, RowSubject::Operation(id)) => format!("operation {id}"),
        (None, RowSubject::Service(name)) => name.stack_name().to_owned(),
        (None, _) => name_subject(app, &subject),
    };
    ActionMenu { title, rows, selected: 0, begun_keys: String::new() }
}

/// Puts the commands that the status lines advise right after the row that opens the selection.
fn put_advised_first(app: &App, rows: &mut Vec<MenuRow>) {
    let mut next = usize::from(rows.first().is_some_and(|row| row.cmd == UiCommand::OpenDetail));
    for (cmd, subject) in app.list_advised() {
        if rows[..next].iter().any(|row| row.cmd == cmd) {
            continue;
        }
        let own = rows.iter().position(|row| row.cmd == cmd);
        let row = match own {
            Some(at) if app.does_selection_mean(cmd, &subject) => rows.remove(at),
            _ if app.find_advised_subject(cmd).as_ref() == Some(&subject) => {
                // A key means the same in the menu as outside it, so the selection's row is left to the arrows.
                if let Some(at) = own {
                    rows[at].keys.clear();
                }
                build_row(app, cmd, Some(subject))
            }
            _ => continue,
        };
        rows.insert(next, row);
        next += 1;
    }
}

/// True if a command would repair a node of the demo that has no fault.
fn is_needless_repair(app: &App, cmd: UiCommand, subject: &RowSubject) -> bool {
    let RowSubject::Node(name) = subject else { return false };
    matches!(cmd, UiCommand::DemoThaw | UiCommand::DemoHeal | UiCommand::DemoRestart)
        && app
            .find_node(name)
            .is_some_and(|node| node.state == NodeState::Alive && node.observed && !node.isolated)
}

fn build_row(app: &App, cmd: UiCommand, subject: Option<RowSubject>) -> MenuRow {
    let (words, arguments) = describe_action(app, cmd, subject.as_ref());
    let shell_line = if arguments.is_empty() { arguments } else { format!("quorate {arguments}") };
    let keys = match cmd {
        UiCommand::Releases if app.does_rollback_key_browse() => app.keymap.keys_for(UiCommand::Rollback),
        UiCommand::Rollback if app.does_rollback_key_browse() => Vec::new(),
        _ => app.keymap.keys_for(cmd),
    };
    MenuRow { cmd, subject, keys, words, shell_line }
}

fn name_subject(app: &App, subject: &RowSubject) -> String {
    describe_subject(app, subject).map(|(name, ..)| name).unwrap_or_default()
}

/// Names a stack instead of the helper that holds its volumes, which only command lines need.
fn name_for_people(name: &str) -> &str {
    ServiceName::find_stack_in(name).unwrap_or(name)
}

fn name_data(app: &App, subject: Option<&RowSubject>) -> String {
    match (&app.view, subject.map(|subject| app.list_backup_targets(subject)).as_deref()) {
        (Some(view), Some([data])) => name_backup_unit(view, data).to_owned(),
        _ => "NAME".to_owned(),
    }
}

/// Returns the instance of a service that has exactly one.
fn find_sole_slot(app: &App, service: &str) -> Option<String> {
    let prefix = format!("{service}/");
    let rows = app.view.as_ref()?.instances.range(prefix.clone()..);
    let mut own = rows.take_while(|(key, _)| key.starts_with(&prefix));
    let (_, first) = own.next()?;
    own.next().is_none().then(|| first.slot.clone())
}

/// Returns the words for an action, and the arguments of its command line. Without a subject, the action applies to
/// the marked rows.
fn describe_action(app: &App, cmd: UiCommand, subject: Option<&RowSubject>) -> (String, String) {
    use UiCommand as C;
    let name = subject.map_or_else(|| "NAME".to_owned(), |subject| name_subject(app, subject));
    // Most commands on an instance or a rollout apply to its service.
    let service = match subject {
        Some(RowSubject::Operation(id)) => app.find_operation(*id).map(|operation| operation.target.clone()),
        Some(subject) => app.service_under(subject).map(|service| service.name.to_string()),
        None => None,
    };
    let service = service.unwrap_or_else(|| name.clone());
    let node = match subject.map(|subject| app.target_nodes(subject)).as_deref() {
        Some([node]) => node.to_string(),
        _ => "NODE".to_owned(),
    };
    let entry = commands::entry_of(cmd);
    let verb = entry.typed_name();
    let row = |words: &str, arguments: String| (words.to_owned(), arguments);
    match cmd {
        C::OpenDetail if app.selected_group().is_some() => row("list or fold its services", String::new()),
        C::ShowLogs if app.selected_group().is_some() => row(
            "follow the log of its services",
            format!("logs --group {}", app.selected_group().unwrap_or_default()),
        ),
        C::ShowFailures => {
            let name = app.selected_group().unwrap_or(&service);
            row("list failing requests", format!("logs {name} --access"))
        }
        C::OpenDetail => row("open", String::new()),
        C::Alerts => row("list what needs attention", "alerts".to_owned()),
        C::Deploy => row("deploy a service", "deploy -f FILE".to_owned()),
        C::CopySummary => row("copy a summary", "status".to_owned()),
        C::Why => row(&format!("explain {}", name_for_people(&name)), format!("why {name}")),
        C::ShowLogs => row(&format!("follow the log of {name}"), format!("logs {name}")),
        C::Graphs => row("show its graphs", String::new()),
        C::Promote => row("continue past the canary", format!("rollout promote {service}")),
        C::Pause => row("pause the rollout", format!("rollout pause {service}")),
        C::Resume => row("continue the rollout", format!("rollout resume {service}")),
        C::UndoRollout => row("return to the last good version", format!("rollout undo {service}")),
        C::RunJob => row("run it now", format!("job run {name}")),
        C::PauseJob => row("pause the schedule", format!("job pause {name}")),
        C::ResumeJob => row("resume the schedule", format!("job resume {name}")),
        C::CancelRun => row("cancel the run", format!("job cancel {name}")),
        C::ChooseData => {
            row(&format!("choose the data of {}", name_for_people(&name)), format!("state {name}"))
        }
        C::BackUp => row("back up its data now", format!("backups {} --now", name_data(app, subject))),
        C::Restore => row("restore a backup", format!("state {} --restore ID", name_data(app, subject))),
        C::Migrate if matches!(subject, Some(RowSubject::Instance(_))) => {
            row("move it to another node", format!("migrate {name}"))
        }
        C::Migrate => {
            let slot = find_sole_slot(app, &service).unwrap_or_else(|| format!("{service}/N"));
            row("move an instance to another node", format!("migrate {slot}"))
        }
        C::Edit => row(&format!("edit {}", name_for_people(&service)), "deploy -f FILE".to_owned()),
        C::Variables => row("change a variable", "deploy -f FILE".to_owned()),
        C::Scale => row("change the number of instances", format!("scale {service} N")),
        C::Silence => {
            let kind = match subject {
                Some(RowSubject::Node(_)) => "node",
                Some(RowSubject::Job(..)) => "job",
                Some(_) => "service",
                None => "KIND",
            };
            row("mute or unmute its alerts", format!("silence {kind}/{service} --for 1h"))
        }
        C::Releases => {
            let whole = subject.and_then(|subject| app.find_releases_for(subject)?.name_whole());
            row(
                "list the project's releases",
                format!("versions {}", whole.map_or(name, |it| it.to_string())),
            )
        }
        C::Rollback => {
            let selected = subject.and_then(|subject| app.service_under(subject));
            let project = selected.and_then(|it| app.view.as_ref()?.find_rollback_project(&it.name));
            let target = project.map_or(service.as_str(), |project| project.as_str());
            row(&format!("roll {} back", name_for_people(target)), format!("rollback {target}"))
        }
        C::Restart | C::Stop | C::Start | C::Delete => {
            row(&format!("{verb} {}", name_for_people(&service)), format!("{verb} {service}"))
        }
        C::Shell => row("open a shell inside it", format!("exec {name}")),
        C::Cordon => row(&format!("place nothing new on {node}"), format!("cordon {node}")),
        C::Uncordon => row(&format!("use {node} again"), format!("uncordon {node}")),
        C::Drain => row(&format!("move everything off {node}"), format!("drain {node}")),
        C::Fence => row(&format!("fence {node}: power it off"), format!("fence {node} --reason=TEXT")),
        C::TestFence => row("test its fence devices", format!("fence {node} --test")),
        C::Attest => {
            row(&format!("attest that {node} is dead"), format!("attest {node} --dead --reason=TEXT"))
        }
        C::Switchover => row("choose another primary", format!("switchover {service} --to NODE")),
        C::DemoKill => row(&format!("kill {node} (demo)"), format!("demo ctl kill {node}")),
        C::DemoFreeze => row(&format!("freeze {node} (demo)"), format!("demo ctl freeze {node}")),
        C::DemoThaw => row(&format!("thaw {node} (demo)"), format!("demo ctl thaw {node}")),
        C::DemoCut => row(&format!("cut {node} off (demo)"), format!("demo ctl cut {node}")),
        C::DemoHeal => row(&format!("reconnect {node} (demo)"), format!("demo ctl heal {node}")),
        C::DemoRestart => row(&format!("revive {node} (demo)"), format!("demo ctl revive {node}")),
        C::WhatIf => row(&format!("show what follows if {node} dies"), format!("what-if {node}")),
        C::Cancel => row("cancel the operation", format!("cancel {name}")),
        _ => row(entry.help, format!("{verb} {service}")),
    }
}
