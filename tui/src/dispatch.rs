//! Runs a command, however it was given: checks that it applies, finds its subject, and calls the code for it.

use quorate_model::units::WallMs;
use quorate_paint::chord::Chord;
use quorate_paint::input::TextInput;
use quorate_view::{NodeState, Severity};

use crate::action_menu::{build_menu, opens_directly};
use crate::actions::backups::{ask_backup, pick_backup};
use crate::actions::cluster::{ask_cancel, ask_quit, ask_silence, leave_cockpit};
use crate::actions::edit::{edit_selection, write_spec};
use crate::actions::logs::{self, save_log, search_logs, show_logs, show_moment_logs};
use crate::actions::{data, jobs, nodes, places, primaries, services, shell, versions};
use crate::alerts::alert_picker;
use crate::app::App;
use crate::command_table::ALL;
use crate::commands::UiCommand;
use crate::graphs::steering;
use crate::location::{Pane, ScreenId};
use crate::log_lines::SearchDirection;
use crate::log_pane::SearchGoal;
use crate::msg::{CockpitRequest, DemoAction, SimAction};
use crate::navigation::{
    change_table, go_back, go_to_screen, half_page, move_cursor, move_focus, move_sideways,
};
use crate::places::Place;
use crate::popup_state::picker::Picker;
use crate::popup_state::{Help, Popup, Prompt, PromptKind, WhyPopup};
use crate::releases::actions::{open_selected_releases, run_on_release};
use crate::rows::{RowSubject, TableRow};
use crate::subjects::{list_subjects, subject_picker};
use crate::typed_command::build_palette;
use crate::{commands, summary};

/// Runs a command if it applies in the current context. A node command asks for the node if that is ambiguous.
pub(crate) fn run_command(app: &mut App, cmd: UiCommand, by: Chord) -> Vec<CockpitRequest> {
    let entry = commands::entry_of(cmd);
    let is_on_screen = app.named_subject.is_none() && app.popups.is_empty();
    if is_on_screen && let Some(subject) = app.find_advised_subject(cmd) {
        return run_by_key(app, cmd, Some(subject), by);
    }
    // A rollback that is typed or clicked comes with enter, and opens its dialog at once.
    if cmd == UiCommand::Rollback && is_on_screen && by != Chord::ENTER && app.does_rollback_key_browse() {
        return run_command(app, UiCommand::Releases, by);
    }
    let is_available = entry.is_available_in(app.command_context());
    let is_on_link = matches!(app.current_row(), Some(TableRow::Link(_))) && app.popups.is_empty();
    if let Some(why) = app.explain_denial(cmd) {
        app.show_notice(Severity::Warning, format!("cannot {}: {why}", entry.typed_name()));
    } else if entry.needs_node() && app.named_subject.is_none() && (!is_available || is_on_link) {
        return ask_for_subject(app, cmd);
    } else if steering::move_in_graphs(app, cmd) {
        return Vec::new();
    } else if is_available {
        return dispatch_command(app, cmd, by);
    } else {
        app.show_notice(Severity::Notice, describe_needed_subject(cmd));
    }
    Vec::new()
}

/// Runs a command on a subject that was typed or picked.
pub(crate) fn run_on_subject(app: &mut App, cmd: UiCommand, subject: RowSubject) -> Vec<CockpitRequest> {
    run_by_key(app, cmd, Some(subject), Chord::ENTER)
}

/// Runs a command whose key was pressed for a subject that need not be under the cursor. Such a command always asks
/// first, even if its key acts at once on a row.
pub(crate) fn run_by_key(
    app: &mut App,
    cmd: UiCommand,
    subject: Option<RowSubject>,
    key: Chord,
) -> Vec<CockpitRequest> {
    let is_immediate = commands::entry_of(cmd).confirmation == commands::Confirmation::Immediate;
    app.named_subject = subject;
    let requests = run_command(app, cmd, if is_immediate { Chord::ENTER } else { key });
    app.named_subject = None;
    requests
}

/// Asks for a command's subject, unless there is only one candidate. On a link, the candidates are its two ends.
pub(crate) fn ask_for_subject(app: &mut App, cmd: UiCommand) -> Vec<CockpitRequest> {
    let mut subjects = list_subjects(app, cmd);
    if let Some(TableRow::Link(link)) = app.current_row() {
        subjects.retain(
            |subject| !matches!(subject, RowSubject::Node(node) if *node != link.from && *node != link.to),
        );
    }
    let entry = commands::entry_of(cmd);
    let verb = entry.typed_name().trim_start_matches("demo-");
    let kind = if entry.needs_node() { "node" } else { "one" };
    let is_repair = matches!(cmd, UiCommand::DemoRestart | UiCommand::DemoThaw | UiCommand::DemoHeal);
    let column = app.board.cursor.node.as_ref().filter(|_| app.is_on_board() && !app.board.is_on_group());
    let column = app.node_to_cut().filter(|_| cmd == UiCommand::DemoCut).or(column);
    let is_likely = |subject: &RowSubject| match subject {
        RowSubject::Node(name) if is_repair => app.find_node(name).is_some_and(|node| {
            node.state != NodeState::Alive || !node.observed || (node.isolated && cmd == UiCommand::DemoHeal)
        }),
        RowSubject::Node(name) => Some(name) == column,
        _ => false,
    };
    if subjects.iter().any(is_likely) {
        subjects.retain(is_likely);
    }
    if let [only] = &subjects[..] {
        return run_on_subject(app, cmd, only.clone());
    }
    let has_quorum = app.view.as_ref().is_some_and(|view| view.standing.quorum);
    let if_none =
        if has_quorum { format!("{verb} fits no {kind} now") } else { format!("cannot {verb}: no quorum") };
    let title = format!("{} which {kind}", verb.to_uppercase());
    app.open_picker(subject_picker(app, title, cmd, &subjects), &if_none);
    Vec::new()
}

pub(crate) fn describe_needed_subject(cmd: UiCommand) -> String {
    let entry = commands::entry_of(cmd);
    let place = [
        (commands::LIST, "in a list"),
        (commands::SERVICE, "on a service"),
        (commands::OPERATION, "on an operation"),
        (commands::LOG, "in a log"),
        (commands::CHARTS, "in the graphs"),
        (commands::PAST, "in the past"),
        (commands::ANY, "in the present"),
    ];
    let place = place
        .into_iter()
        .find(|(context, _)| (entry.any_of | entry.all_of) & context != 0)
        .map_or("in a list", |(_, place)| place);
    format!("{} works only {place}", entry.typed_name())
}

fn dispatch_command(app: &mut App, cmd: UiCommand, by: Chord) -> Vec<CockpitRequest> {
    if let Some(requests) = run_on_release(app, cmd, by) {
        return requests;
    }
    match cmd {
        UiCommand::Jobs => go_to_screen(app, ScreenId::Jobs),
        UiCommand::Raft => go_to_screen(app, ScreenId::Raft),
        UiCommand::Alerts => app.open_picker(alert_picker(app), "nothing needs attention"),
        UiCommand::Incidents => {
            // The list exists only in the present, so this key also ends the replay of an incident.
            if app.past.is_some() {
                app.leave_past();
            }
            app.tour.note_incidents_opened();
            go_to_screen(app, ScreenId::Place(Place::Incidents));
        }
        UiCommand::Left => move_sideways(app, -1),
        UiCommand::Right => move_sideways(app, 1),
        UiCommand::Fold => change_table(app, |table| table.is_unfolded = !table.is_unfolded),
        UiCommand::Dismiss => {
            app.dismissed_deploys
                .extend(app.failed_deploys.drain(..).map(|it| (it.name.clone(), it.version)));
        }
        UiCommand::Wide => {
            app.is_wide = !app.is_wide;
            app.refresh_tables();
        }
        UiCommand::Repaint => return vec![CockpitRequest::Repaint],
        UiCommand::Suspend => return suspend_cockpit(app),
        UiCommand::Mouse => {
            app.is_mouse_toggled = !app.is_mouse_toggled;
            app.show_notice(
                Severity::Notice,
                if app.has_mouse() { "mouse on" } else { "mouse off: the terminal selects text" },
            );
        }
        UiCommand::Overview => go_to_screen(app, ScreenId::Overview),
        UiCommand::Nodes => go_to_screen(app, ScreenId::Nodes),
        UiCommand::Services => go_to_screen(app, ScreenId::Services),
        UiCommand::Operations => go_to_screen(app, ScreenId::Operations),
        UiCommand::Events => go_to_screen(app, ScreenId::Events),
        UiCommand::Logs
            if app.logs.target.is_empty()
                && app.explain_detached().is_none()
                && app.can_run(UiCommand::ShowLogs) =>
        {
            return show_logs(app);
        }
        UiCommand::Logs => go_to_screen(app, ScreenId::Logs),
        UiCommand::Links => go_to_screen(app, ScreenId::Links),
        UiCommand::Fencing => go_to_screen(app, ScreenId::Fencing),
        UiCommand::Backups => go_to_screen(app, ScreenId::Place(Place::Backups)),
        UiCommand::NextPane => move_focus(app, 1),
        UiCommand::PreviousPane => move_focus(app, -1),
        UiCommand::Down => move_cursor(app, 1),
        UiCommand::Up => move_cursor(app, -1),
        UiCommand::PageDown => move_cursor(app, half_page(app)),
        UiCommand::PageUp => move_cursor(app, -half_page(app)),
        UiCommand::Top if app.focused_pane() == Pane::Log => app.logs.jump_to(WallMs(0)),
        UiCommand::Bottom if app.focused_pane() == Pane::Log => app.logs.follow(),
        UiCommand::Top => move_cursor(app, isize::MIN / 2),
        UiCommand::Bottom => move_cursor(app, isize::MAX / 2),
        UiCommand::Actions if opens_directly(app) => return open_selected(app),
        UiCommand::Actions => app.popups.push(Popup::Actions(build_menu(app))),
        UiCommand::OpenDetail => return open_selected(app),
        UiCommand::Back => go_back(app),
        UiCommand::Filter => open_filter_prompt(app),
        UiCommand::Sort => {
            app.open_picker(Picker::of_columns(app.focused_table()), "there is nothing to sort here");
        }
        UiCommand::SortReverse => change_table(app, |table| table.reverse_sort()),
        UiCommand::Mark => change_table(app, |table| table.toggle_mark()),
        UiCommand::Unmark => change_table(app, |table| table.marked.clear()),
        UiCommand::Why | UiCommand::WhatIf => open_answer(app, app.current_subject()),
        UiCommand::Palette => app.popups.push(Popup::Palette(build_palette(app, TextInput::default()))),
        UiCommand::Help => {
            let context = app.command_context();
            let asks_for_node = |entry: &commands::CommandEntry| {
                entry.needs_node() && !list_subjects(app, entry.cmd).is_empty()
            };
            let here = ALL.iter().filter(|entry| app.can_run(entry.cmd) || asks_for_node(entry));
            let here = here.map(|entry| entry.cmd).collect();
            app.popups.push(Popup::Help(Help { context, available: here, lists_all: false, scroll: 0 }));
        }
        UiCommand::PastBack
        | UiCommand::PastForward
        | UiCommand::PastJumpBack
        | UiCommand::PastJumpForward
        | UiCommand::PastNextNode => return app.step_through_past(cmd),
        UiCommand::PastIncident | UiCommand::NextIncident => {
            return app.go_to_incident(cmd == UiCommand::PastIncident);
        }
        UiCommand::Present => app.leave_past(),
        UiCommand::FreezeView => toggle_freeze(app),
        UiCommand::Theme => app.choose_theme(app.theme.next_name()),
        UiCommand::CopySummary => {
            if let Some(report) = app.selected_incident() {
                let text = report.to_markdown();
                return copy_text(app, "report", text);
            }
            return copy_text(
                app,
                "summary of the cluster",
                summary::summarize_cluster(app).unwrap_or_default(),
            );
        }
        UiCommand::CopyShellLine => return copy_text(app, "command line", app.last_shell_line.clone()),
        UiCommand::Leave => return leave_cockpit(app, by),
        UiCommand::SimPause => return vec![CockpitRequest::ControlSimulation(SimAction::Pause)],
        UiCommand::SimStep => return vec![CockpitRequest::ControlSimulation(SimAction::Step)],
        UiCommand::SimFaster => return vec![CockpitRequest::ControlSimulation(SimAction::Faster)],
        UiCommand::SimSlower => return vec![CockpitRequest::ControlSimulation(SimAction::Slower)],
        UiCommand::SimBack => return vec![CockpitRequest::ControlSimulation(SimAction::Back)],
        UiCommand::SimForward => return vec![CockpitRequest::ControlSimulation(SimAction::Forward)],
        UiCommand::SimNextNode => return vec![CockpitRequest::ControlSimulation(SimAction::NextNode)],
        UiCommand::ShowLogs => return show_logs(app),
        UiCommand::Graphs => steering::open_graphs(app),
        UiCommand::NextSpan => steering::choose_next_span(app),
        UiCommand::PreviousMark | UiCommand::NextMark => {
            steering::jump_to_mark(app, cmd == UiCommand::PreviousMark);
        }
        UiCommand::MomentLogs => return show_moment_logs(app),
        UiCommand::CompareHosts => steering::toggle_hosts(app),
        UiCommand::Shell => shell::ask_shell(app, by),
        UiCommand::Follow => app.logs.toggle_following(),
        UiCommand::Search => {
            app.logs.cancel_search();
            let before = app.logs.search.as_str().to_owned();
            app.popups.push(Popup::Prompt(Prompt {
                kind: PromptKind::Search { before },
                input: TextInput::default(),
            }));
        }
        UiCommand::FilterLog => {
            let before = app.logs.filter.words().to_owned();
            let input = TextInput::with_text(&before);
            app.popups.push(Popup::Prompt(Prompt { kind: PromptKind::Filter { before }, input }));
        }
        UiCommand::OlderError => search_logs(app, SearchGoal::Error, SearchDirection::Older),
        UiCommand::NewerError => search_logs(app, SearchGoal::Error, SearchDirection::Newer),
        UiCommand::LogTime => {
            app.popups.push(Popup::Prompt(Prompt { kind: PromptKind::LogTime, input: TextInput::default() }));
        }
        UiCommand::LineLevel => app.logs.raise_level(),
        UiCommand::MarkLine => app.logs.toggle_mark(),
        UiCommand::CopyLines => {
            let (what, text) = logs::describe_chosen_lines(app);
            return copy_text(app, &what, text);
        }
        UiCommand::ShowRequests => return logs::toggle_requests(app),
        UiCommand::ShowFailures => return logs::show_failures(app),
        UiCommand::LinesOfMoment => return logs::show_lines_of_moment(app),
        UiCommand::WrapLog => app.logs.toggle_wrapping(),
        UiCommand::SaveLog => return save_log(app),
        UiCommand::SearchNext => search_logs(app, SearchGoal::Pattern, SearchDirection::Older),
        UiCommand::SearchPrevious => search_logs(app, SearchGoal::Pattern, SearchDirection::Newer),
        UiCommand::Deploy => write_spec(app),
        UiCommand::Edit => return edit_selection(app, false),
        UiCommand::Variables => return edit_selection(app, true),
        UiCommand::Scale => services::prompt_scale(app),
        UiCommand::ChooseData => data::pick_data(app),
        UiCommand::BackUp => ask_backup(app, by),
        UiCommand::Restore => pick_backup(app),
        UiCommand::Switchover => primaries::pick_successor(app),
        UiCommand::Migrate => services::pick_migration(app),
        UiCommand::Promote | UiCommand::Pause | UiCommand::Resume | UiCommand::UndoRollout => {
            versions::ask_steering(app, cmd, by);
        }
        UiCommand::RunJob | UiCommand::PauseJob | UiCommand::ResumeJob | UiCommand::CancelRun => {
            jobs::ask_about_jobs(app, cmd, by);
        }
        UiCommand::Releases => {
            if !open_selected_releases(app) {
                app.popups.push(Popup::Palette(build_palette(app, TextInput::with_text("releases "))));
            }
        }
        UiCommand::Rollback if app.current_subject() == RowSubject::Nothing => {
            return ask_for_subject(app, cmd);
        }
        UiCommand::Rollback => versions::pick_version(app, by),
        UiCommand::Restart | UiCommand::Stop | UiCommand::Start | UiCommand::Delete => {
            services::ask_about_services(app, cmd, by);
        }
        UiCommand::Drain => nodes::ask_drain(app, by),
        UiCommand::Cordon => nodes::ask_cordon(app, true, by),
        UiCommand::Uncordon => nodes::ask_cordon(app, false, by),
        UiCommand::TestFence => return nodes::test_fence(app),
        UiCommand::Fence | UiCommand::Attest => return nodes::ask_about_target(app, cmd, by),
        UiCommand::Silence => ask_silence(app, by),
        UiCommand::Cancel => ask_cancel(app, by),
        UiCommand::DemoKill => return nodes::control_demo_nodes(app, DemoAction::Kill, by),
        UiCommand::DemoFreeze => return nodes::control_demo_nodes(app, DemoAction::Freeze, by),
        UiCommand::DemoThaw => return nodes::control_demo_nodes(app, DemoAction::Thaw, by),
        UiCommand::DemoCut => return nodes::control_demo_nodes(app, DemoAction::Cut, by),
        UiCommand::DemoHeal => return nodes::control_demo_nodes(app, DemoAction::Heal, by),
        UiCommand::DemoRestart => return nodes::control_demo_nodes(app, DemoAction::Revive, by),
        UiCommand::Quit => ask_quit(app, by),
    }
    Vec::new()
}

pub(crate) fn open_selected(app: &mut App) -> Vec<CockpitRequest> {
    if let Some(start) = app.selected_incident().map(|report| report.span.from) {
        go_to_screen(app, ScreenId::Overview);
        return app.go_to_time(start);
    }
    if let Some(TableRow::Fold(fold)) =
        app.current_row().filter(|_| !(app.is_on_board() && app.board.cursor.is_on_node)).cloned()
    {
        change_table(app, |table| table.toggle_fold(&fold));
        return Vec::new();
    }
    if app.is_on_board() && app.board.is_on_group() {
        app.board.open_group();
        app.refresh_board();
        return Vec::new();
    }
    if let (ScreenId::Place(place), Some(TableRow::Place(row))) =
        (app.location.screen.clone(), app.current_row().cloned())
    {
        places::open_row(app, place, &row);
        return Vec::new();
    }
    if app.focused_pane() == Pane::Versions {
        return run_command(app, UiCommand::Rollback, Chord::ENTER);
    }
    let subject = app.current_subject();
    let is_instance_row = matches!(app.current_row(), Some(TableRow::Instance(_)));
    let service = app.service_under(&subject).map(|service| ScreenId::Service(service.name.clone()));
    match (subject, service.filter(|service| *service != app.location.screen && !is_instance_row)) {
        (RowSubject::Node(node), _) => go_to_screen(app, ScreenId::Node(node)),
        (RowSubject::Job(name, _), _) if app.location.screen != ScreenId::Job(name.clone()) => {
            go_to_screen(app, ScreenId::Job(name));
        }
        (RowSubject::Job(..), _) => return show_logs(app),
        (RowSubject::Instance(key), _)
            if is_instance_row && app.find_instance(&key).is_some_and(|it| it.pid.is_some()) =>
        {
            return show_logs(app);
        }
        (_, Some(service)) => go_to_screen(app, service),
        (subject @ (RowSubject::Instance(_) | RowSubject::Operation(_)), None) => {
            open_answer(app, subject);
        }
        (RowSubject::Service(_) | RowSubject::Nothing, None) => {}
    }
    Vec::new()
}

pub(crate) fn copy_text(app: &mut App, what: &str, text: String) -> Vec<CockpitRequest> {
    if text.is_empty() {
        app.show_notice(Severity::Notice, format!("there is no {what} to copy yet"));
        return Vec::new();
    }
    // A terminal does not answer whether it has taken the text.
    app.show_notice(
        Severity::Notice,
        format!("{what} sent to the terminal, which copies it if it allows OSC 52"),
    );
    vec![CockpitRequest::Copy(text)]
}

fn open_filter_prompt(app: &mut App) {
    if let Some(table) = app.focused_table() {
        let before = table.filter.clone();
        let input = TextInput::with_text(&before);
        app.popups.push(Popup::Prompt(Prompt { kind: PromptKind::Filter { before }, input }));
    }
}

fn suspend_cockpit(app: &mut App) -> Vec<CockpitRequest> {
    let obstacle = if app.settings.leaving_ends_all {
        "the links of the demo run in this process"
    } else if app.settings.suspend_process.is_none() {
        "no shell could continue the cockpit"
    } else {
        return vec![CockpitRequest::Suspend];
    };
    let leave = app.keymap.name_key(UiCommand::Leave);
    app.show_notice(Severity::Notice, format!("cannot suspend: {obstacle}; {leave} leaves"));
    Vec::new()
}

fn toggle_freeze(app: &mut App) {
    app.frozen = !app.frozen;
    if let (false, Some(view)) = (app.frozen, app.held_view.take()) {
        app.show_view(view);
    }
}

fn open_answer(app: &mut App, subject: RowSubject) {
    app.popups.push(Popup::Why(WhyPopup { subject, scroll: 0 }));
}
