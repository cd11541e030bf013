//! Changes the cockpit's memory: a message comes in, requests go out. Popups and actions change it too, called from
//! here. Pure: it is told the time, and it sends nothing itself.

use crossterm::event::{KeyCode, KeyEvent, KeyEventKind};
use quorate_core::view::Severity;

use crate::actions;
use crate::app::{App, OpenRequest, RequestKind, ScreenId};
use crate::command_table::ALL;
use crate::commands::{self, UiCommand};
use crate::input::TextInput;
use crate::keymap::{Chord, KeyMatch};
use crate::log_pane::SearchDirection;
use crate::msg::{CockpitRequest, LogRequest, Msg, SimAction};
use crate::navigation::{
    change_table, go_back, go_to_screen, half_page, move_cursor, move_focus, move_sideways, open_selected,
};
use crate::popups::help::Help;
use crate::popups::palette::Palette;
use crate::popups::picker::{self, Picker};
use crate::popups::prompt::{Prompt, PromptKind};
use crate::popups::{self, Popup};
use crate::rows::{RowSubject, TableRow};
use crate::{mouse, summary};

/// Old lines asked for when a log is opened.
const LOG_TAIL_LINES: u32 = 1_000;

/// Takes a message; returns what others have to do.
pub fn update(app: &mut App, msg: Msg) -> Vec<CockpitRequest> {
    match msg {
        Msg::Key(key) if key.kind == KeyEventKind::Release => {}
        Msg::Key(key) => return on_key(app, key),
        Msg::Click(column, row) => return mouse::on_click(app, column, row),
        Msg::Wheel { is_up } => return mouse::on_wheel(app, is_up),
        Msg::Paste(text) => popups::paste_text(app, &text),
        Msg::Resize(columns, rows) => {
            app.size = (columns.min(1_000), rows.min(1_000));
            app.refresh_board();
        }
        Msg::Background { is_light } => {
            app.settings.terminal_env.is_light = Some(is_light);
            // The names were checked when they were read.
            drop(app.apply_theme());
        }
        Msg::Preferences(Ok(preferences)) => app.replace_preferences(preferences),
        Msg::Preferences(Err(why)) | Msg::Warning(why) => app.show_notice(Severity::Warning, why),
        Msg::Role(role) => app.role = Some(role),
        Msg::View(view) => {
            app.last_live_ms = app.now_ms;
            app.first_node.get_or_insert_with(|| view.me.clone());
            if app.frozen {
                app.held_view = Some(view);
            } else {
                app.show_view(view);
            }
            return popups::fence::refresh_forecast(app);
        }
        Msg::Past(outcome) => return app.receive_past(outcome),
        Msg::Outlook(outcome) => app.receive_outlook(outcome),
        Msg::Connection(connection) => app.connection = connection,
        Msg::Banner(line) => app.banner = line,
        Msg::LogLines { stream, lines, ended } if app.logs.stream == Some(stream) => {
            app.logs.append_lines(lines, ended);
        }
        Msg::LogLines { stream, lines, ended } => app.queries.receive_last_lines(stream, lines, ended),
        Msg::PlanPreview { id, outcome } => popups::receive_plan(app, id, &outcome),
        Msg::FenceForecast { id, outcome } => popups::fence::receive_forecast(app, id, outcome),
        Msg::CommandResult { id, outcome } => finish_request(app, id, outcome),
        Msg::Tick => return ask_planner_if_due(app),
    }
    Vec::new()
}

fn finish_request(app: &mut App, id: u64, outcome: Result<String, String>) {
    let Some(OpenRequest { what, kind, shell_line }) = app.open_requests.remove(&id) else { return };
    match outcome {
        Ok(text) if text.is_empty() => {
            app.show_notice(Severity::Ok, format!("accepted: {what}   $ {shell_line}"));
        }
        Ok(text) => app.show_notice(Severity::Ok, format!("{what}: {text}   $ {shell_line}")),
        Err(why) => {
            let again = if app.draft_spec.is_some() && kind == RequestKind::Deploy {
                " (d opens your draft again)"
            } else {
                ""
            };
            app.show_notice(Severity::Critical, format!("not done: {what}: {why}{again}"));
            return;
        }
    }
    if kind == RequestKind::Deploy {
        app.draft_spec = None;
    }
}

fn ask_planner_if_due(app: &mut App) -> Vec<CockpitRequest> {
    let now = app.now_ms;
    let due = match app.popups.last_mut() {
        Some(Popup::Editor(editor)) => editor.take_due_text(now),
        _ => None,
    };
    let Some(spec) = due else { return popups::fence::refresh_forecast(app) };
    let id = app.next_request_id();
    if let Some(Popup::Editor(editor)) = app.popups.last_mut() {
        editor.open_request = Some(id);
    }
    vec![CockpitRequest::PreviewPlan { id, spec }]
}

impl App {
    /// In how many milliseconds the cockpit wants a [`Msg::Tick`], while time alone can change the screen.
    pub fn next_tick_in_ms(&self) -> Option<u64> {
        if let Some(Popup::Editor(editor)) = self.popups.last()
            && editor.needs_plan()
        {
            return Some(100);
        }
        if self.queries.is_postponed {
            return Some(100);
        }
        let armed = matches!(self.popups.last(), Some(Popup::Dialog(dialog)) if dialog.armed_left_ms(self.now_ms).is_some());
        let timed = armed || self.notice.is_some() || self.view.is_some();
        timed.then_some(1_000 - self.view_age_ms() % 1_000)
    }
}

pub(crate) fn on_key(app: &mut App, key: KeyEvent) -> Vec<CockpitRequest> {
    let chord = Chord::from(key);
    app.note_input();
    if chord.is_key("ctrl-z") && !matches!(app.popups.last(), Some(Popup::Editor(_))) {
        app.show_notice(
            Severity::Notice,
            format!("ctrl-z is off here; {} leaves", app.keymap.name_key(UiCommand::Leave)),
        );
        return Vec::new();
    }
    if !app.popups.is_empty() {
        return popups::on_key(app, if chord.is_key("ctrl-c") { KeyCode::Esc.into() } else { key });
    }
    if !app.pending_keys.is_empty() && chord.is_key("esc") {
        app.pending_keys.clear();
        return Vec::new();
    }
    app.pending_keys.push(chord);
    // The keys for nodes work everywhere: where none is selected, they ask for one.
    let contexts = [0, commands::NODE].map(|more| app.command_context() | more);
    let mut found = contexts.into_iter().map(|context| app.keymap.match_keys(&app.pending_keys, context));
    match found.find(|found| *found != KeyMatch::NoMatch).unwrap_or(KeyMatch::NoMatch) {
        KeyMatch::Prefix => Vec::new(),
        KeyMatch::Command(cmd) => {
            app.pending_keys.clear();
            run_command(app, cmd, chord)
        }
        KeyMatch::NoMatch => {
            let keys: Vec<String> = app.pending_keys.iter().map(ToString::to_string).collect();
            let elsewhere = app.command_context() | commands::SERVICE | commands::OPERATION;
            let text = match app.keymap.match_keys(&std::mem::take(&mut app.pending_keys), elsewhere) {
                KeyMatch::Command(cmd) => format!("{}: {}", keys.join(" "), describe_needed_subject(cmd)),
                _ => format!("{} does nothing here", keys.join(" ")),
            };
            app.show_notice(
                Severity::Notice,
                format!("{text}; {} lists the keys", app.keymap.name_key(UiCommand::Help)),
            );
            Vec::new()
        }
    }
}

fn describe_needed_subject(cmd: UiCommand) -> String {
    let entry = commands::entry_of(cmd);
    let place = [
        (commands::SERVICE, "on a service"),
        (commands::OPERATION, "on an operation"),
        (commands::LOG, "in a log"),
        (commands::PAST, "in the past"),
        (commands::ANY, "in the present"),
    ];
    let place = place
        .into_iter()
        .find(|(context, _)| (entry.any_of | entry.all_of) & context != 0)
        .map_or("in a list", |(_, place)| place);
    format!("{} works only {place}", entry.typed_name())
}

/// Does a command on something that was named or picked.
pub(crate) fn run_on_subject(app: &mut App, cmd: UiCommand, subject: RowSubject) -> Vec<CockpitRequest> {
    app.named_subject = Some(subject);
    let requests = run_command(app, cmd, Chord::ENTER);
    app.named_subject = None;
    requests
}

/// Does a command, if it applies where the operator is; one for nodes asks which, where that is not clear.
pub(crate) fn run_command(app: &mut App, cmd: UiCommand, by: Chord) -> Vec<CockpitRequest> {
    let entry = commands::entry_of(cmd);
    let is_available = entry.is_available_in(app.command_context());
    let is_on_link = matches!(app.current_row(), Some(TableRow::Link(_))) && app.popups.is_empty();
    if let Some(why) = app.explain_denial(cmd) {
        app.show_notice(Severity::Warning, format!("cannot {}: {why}", entry.typed_name()));
    } else if entry.needs_node() && app.named_subject.is_none() && (!is_available || is_on_link) {
        return picker::ask_for_subject(app, cmd);
    } else if is_available {
        return dispatch_command(app, cmd, by);
    } else {
        app.show_notice(Severity::Notice, describe_needed_subject(cmd));
    }
    Vec::new()
}

fn copy_text(app: &mut App, what: &str, text: String) -> Vec<CockpitRequest> {
    if text.is_empty() {
        app.show_notice(Severity::Notice, format!("there is no {what} to copy yet"));
        return Vec::new();
    }
    app.show_notice(Severity::Notice, format!("{what} copied"));
    vec![CockpitRequest::Copy(text)]
}

fn dispatch_command(app: &mut App, cmd: UiCommand, by: Chord) -> Vec<CockpitRequest> {
    match cmd {
        UiCommand::Jobs => go_to_screen(app, ScreenId::Jobs),
        UiCommand::Raft => go_to_screen(app, ScreenId::Raft),
        UiCommand::Alerts => Picker::of_alerts(app).open_or_say(app, "nothing needs a look"),
        UiCommand::Left => move_sideways(app, -1),
        UiCommand::Right => move_sideways(app, 1),
        UiCommand::Wide => app.is_wide = !app.is_wide,
        UiCommand::Repaint => return vec![CockpitRequest::Repaint],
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
        UiCommand::Logs => go_to_screen(app, ScreenId::Logs),
        UiCommand::Links => go_to_screen(app, ScreenId::Links),
        UiCommand::Fencing => go_to_screen(app, ScreenId::Fencing),
        UiCommand::NextPane => move_focus(app, 1),
        UiCommand::PreviousPane => move_focus(app, -1),
        UiCommand::Down => move_cursor(app, 1),
        UiCommand::Up => move_cursor(app, -1),
        UiCommand::PageDown => move_cursor(app, half_page(app)),
        UiCommand::PageUp => move_cursor(app, -half_page(app)),
        UiCommand::Top => move_cursor(app, isize::MIN / 2),
        UiCommand::Bottom => move_cursor(app, isize::MAX / 2),
        UiCommand::OpenDetail => return open_selected(app),
        UiCommand::Back => go_back(app),
        UiCommand::Filter => open_filter_prompt(app),
        UiCommand::Sort => Picker::of_columns(app).open_or_say(app, "there is nothing to sort here"),
        UiCommand::SortReverse => change_table(app, |table| table.reverse_sort()),
        UiCommand::Mark => change_table(app, |table| table.toggle_mark()),
        UiCommand::Unmark => change_table(app, |table| table.marked.clear()),
        UiCommand::Why | UiCommand::WhatIf => popups::why::open_answer(app, app.current_subject()),
        UiCommand::Palette => {
            let palette = Palette::new(app, TextInput::default());
            app.popups.push(Popup::Palette(palette));
        }
        UiCommand::Help => {
            let context = app.command_context();
            let asks_for_node = |entry: &commands::CommandEntry| {
                entry.needs_node() && !picker::list_subjects(app, entry.cmd).is_empty()
            };
            let here = ALL.iter().filter(|entry| app.can_run(entry.cmd) || asks_for_node(entry));
            let here = here.map(|entry| entry.cmd).collect();
            app.popups.push(Popup::Help(Help { context, available: here, scroll: 0 }));
        }
        UiCommand::PastBack
        | UiCommand::PastForward
        | UiCommand::PastJumpBack
        | UiCommand::PastJumpForward
        | UiCommand::PastNextNode => return app.step_through_past(cmd),
        UiCommand::Present => app.leave_past(),
        UiCommand::FreezeView => toggle_freeze(app),
        UiCommand::Theme => app.choose_theme(app.theme.next_name()),
        UiCommand::CopySummary => {
            return copy_text(
                app,
                "summary of the cluster",
                app.view.as_deref().map(summary::summarize_cluster).unwrap_or_default(),
            );
        }
        UiCommand::CopyShellLine => return copy_text(app, "command line", app.last_shell_line.clone()),
        UiCommand::Leave => return actions::leave_cockpit(app, by),
        UiCommand::SimPause => return vec![CockpitRequest::ControlSimulation(SimAction::Pause)],
        UiCommand::SimStep => return vec![CockpitRequest::ControlSimulation(SimAction::Step)],
        UiCommand::SimFaster => return vec![CockpitRequest::ControlSimulation(SimAction::Faster)],
        UiCommand::SimSlower => return vec![CockpitRequest::ControlSimulation(SimAction::Slower)],
        UiCommand::SimBack => return vec![CockpitRequest::ControlSimulation(SimAction::Back)],
        UiCommand::SimForward => return vec![CockpitRequest::ControlSimulation(SimAction::Forward)],
        UiCommand::SimNextNode => return vec![CockpitRequest::ControlSimulation(SimAction::NextNode)],
        UiCommand::ShowLogs => return actions::show_logs(app),
        UiCommand::Follow => {
            app.logs.lines_below = if app.logs.is_following() { 1.min(app.logs.lines.len()) } else { 0 };
        }
        UiCommand::Search => {
            let before = app.logs.search.clone();
            app.popups.push(Popup::Prompt(Prompt {
                kind: PromptKind::Search { before },
                input: TextInput::default(),
            }));
        }
        UiCommand::SearchNext => search_logs(app, SearchDirection::Older),
        UiCommand::SearchPrevious => search_logs(app, SearchDirection::Newer),
        UiCommand::Deploy
        | UiCommand::Edit
        | UiCommand::Rollback
        | UiCommand::Promote
        | UiCommand::Pause
        | UiCommand::Resume
        | UiCommand::UndoRollout
        | UiCommand::Scale
        | UiCommand::Silence
        | UiCommand::RunJob
        | UiCommand::PauseJob
        | UiCommand::ResumeJob
        | UiCommand::CancelRun
        | UiCommand::Restart
        | UiCommand::Stop
        | UiCommand::Start
        | UiCommand::Delete
        | UiCommand::Migrate
        | UiCommand::ChooseData
        | UiCommand::Drain
        | UiCommand::Cordon
        | UiCommand::Uncordon
        | UiCommand::Fence
        | UiCommand::TestFence
        | UiCommand::Attest
        | UiCommand::Cancel
        | UiCommand::DemoKill
        | UiCommand::DemoFreeze
        | UiCommand::DemoThaw
        | UiCommand::DemoCut
        | UiCommand::DemoHeal
        | UiCommand::DemoRestart
        | UiCommand::Quit => return actions::begin_command(app, cmd, by),
    }
    Vec::new()
}

fn open_filter_prompt(app: &mut App) {
    if let Some(table) = app.focused_table() {
        let before = table.filter.clone();
        let input = TextInput::with_text(&before);
        app.popups.push(Popup::Prompt(Prompt { kind: PromptKind::Filter { before }, input }));
    }
}

fn toggle_freeze(app: &mut App) {
    app.frozen = !app.frozen;
    if let (false, Some(view)) = (app.frozen, app.held_view.take()) {
        app.show_view(view);
    }
}

fn search_logs(app: &mut App, direction: SearchDirection) {
    if app.logs.search.is_empty() {
        app.show_notice(Severity::Notice, "no search yet; / starts one");
    } else if !app.logs.move_to_match(direction) {
        let wanted = match direction {
            SearchDirection::Older => "older",
            SearchDirection::Newer => "newer",
        };
        app.show_notice(Severity::Notice, format!("no {wanted} line with {:?}", app.logs.search));
    }
}

/// Asks for a log; the one before is closed.
pub(crate) fn open_logs(app: &mut App, slot: String) -> Vec<CockpitRequest> {
    let mut outs: Vec<CockpitRequest> = app
        .logs
        .stream
        .map(|stream| CockpitRequest::Logs(LogRequest::Close { stream }))
        .into_iter()
        .collect();
    let stream = app.next_request_id();
    app.logs.open_stream(stream, &slot);
    outs.push(CockpitRequest::Logs(LogRequest::Open {
        stream,
        target: slot,
        tail: LOG_TAIL_LINES,
        follow: true,
    }));
    outs
}
