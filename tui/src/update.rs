//! Changes the cockpit's memory: a message comes in, requests go out. Popups and actions change it too, called from
//! here. Pure: it is told the time, and it sends nothing itself.

use crossterm::event::{KeyEvent, KeyEventKind};
use quorate_core::view::Severity;

use crate::actions;
use crate::app::{App, Location, OpenRequest, Pane, RequestKind, ScreenId};
use crate::command_table::ALL;
use crate::commands::{self, UiCommand};
use crate::input::TextInput;
use crate::keymap::{Chord, KeyMatch};
use crate::log_pane::SearchDirection;
use crate::msg::{ClusterConnection, CockpitRequest, LogRequest, Msg, SimAction};
use crate::popups::help::Help;
use crate::popups::palette::Palette;
use crate::popups::prompt::{Prompt, PromptKind};
use crate::popups::why::WhyPopup;
use crate::popups::{self, Popup};
use crate::rows::{RowSubject, TableRow};
use crate::{draw, summary};

/// Screens that are remembered for the way back.
const MAX_HISTORY: usize = 32;
/// Old lines asked for when a log is opened.
const LOG_TAIL_LINES: u32 = 1_000;

/// Takes a message; returns what others have to do.
pub fn update(app: &mut App, msg: Msg) -> Vec<CockpitRequest> {
    match msg {
        Msg::Key(key) if key.kind == KeyEventKind::Release => Vec::new(),
        Msg::Key(key) => on_key(app, key),
        Msg::Paste(text) => {
            popups::paste_text(app, &text);
            Vec::new()
        }
        Msg::Resize(columns, rows) => {
            app.size = (columns, rows);
            Vec::new()
        }
        Msg::View(view) => {
            if app.frozen {
                app.held_view = Some(view);
            } else {
                app.view = Some(view);
                app.received_ms = app.now_ms;
                app.refresh_tables();
            }
            popups::fence::refresh_forecast(app)
        }
        Msg::Connection(connection) => {
            if matches!(connection, ClusterConnection::Attached { .. }) && connection != app.connection {
                reopen_logs(app, connection)
            } else {
                app.connection = connection;
                Vec::new()
            }
        }
        Msg::Banner(line) => {
            app.banner = line;
            Vec::new()
        }
        Msg::LogLines { stream, lines, ended } => {
            if app.logs.stream == Some(stream) {
                app.logs.append_lines(lines, ended);
            }
            Vec::new()
        }
        Msg::PlanPreview { id, outcome } => {
            if let Some(Popup::Editor(editor)) =
                app.popups.iter_mut().rev().find(|p| matches!(p, Popup::Editor(_)))
                && editor.open_request == Some(id)
            {
                editor.open_request = None;
                editor.plan = Some(outcome);
            }
            app.open_requests.remove(&id);
            Vec::new()
        }
        Msg::FenceForecast { id, outcome } => {
            popups::fence::receive_forecast(app, id, outcome);
            app.open_requests.remove(&id);
            Vec::new()
        }
        Msg::CommandResult { id, outcome } => {
            finish_request(app, id, outcome);
            Vec::new()
        }
        Msg::Tick => ask_planner_if_due(app),
    }
}

/// A new connection knows nothing of the log that was followed over the old one.
fn reopen_logs(app: &mut App, connection: ClusterConnection) -> Vec<CockpitRequest> {
    let first = matches!(app.connection, ClusterConnection::Connecting { .. });
    app.connection = connection;
    if first || app.logs.target.is_empty() || app.logs.end_reason.is_some() {
        return Vec::new();
    }
    open_logs(app, app.logs.target.clone())
}

fn finish_request(app: &mut App, id: u64, outcome: Result<String, String>) {
    let Some(OpenRequest { what, kind }) = app.open_requests.remove(&id) else { return };
    match outcome {
        Ok(text) if text.is_empty() => app.show_notice(Severity::Ok, format!("accepted: {what}")),
        Ok(text) => app.show_notice(Severity::Ok, format!("accepted: {what}: {text}")),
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
    let id = app.register_request(RequestKind::Other, "the plan".into());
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
        let armed = matches!(self.popups.last(), Some(Popup::Dialog(dialog)) if dialog.armed_left_ms(self.now_ms).is_some());
        let timed = armed || self.notice.is_some() || self.view.is_some();
        timed.then_some(1_000 - self.view_age_ms() % 1_000)
    }
}

fn on_key(app: &mut App, key: KeyEvent) -> Vec<CockpitRequest> {
    let chord = Chord::from(key);
    app.expire_read_notice();
    if chord.is_key("ctrl-z") {
        app.show_notice(Severity::Notice, "ctrl-z is off here; q leaves");
        return Vec::new();
    }
    if !app.popups.is_empty() {
        return popups::on_key(app, key);
    }
    if !app.pending_keys.is_empty() && chord.is_key("esc") {
        app.pending_keys.clear();
        return Vec::new();
    }
    app.pending_keys.push(chord);
    let context = app.command_context();
    match app.keymap.match_keys(&app.pending_keys, context) {
        KeyMatch::Prefix => Vec::new(),
        KeyMatch::Command(cmd) => {
            app.pending_keys.clear();
            run_command(app, cmd, chord)
        }
        KeyMatch::NoMatch => {
            let keys: Vec<String> = app.pending_keys.iter().map(ToString::to_string).collect();
            app.pending_keys.clear();
            app.show_notice(
                Severity::Notice,
                format!("{} does nothing here; ? lists the keys", keys.join(" ")),
            );
            Vec::new()
        }
    }
}

/// Does a command, if it applies where the operator is.
pub(crate) fn run_command(app: &mut App, cmd: UiCommand, by: Chord) -> Vec<CockpitRequest> {
    let entry = commands::entry_of(cmd);
    if !entry.is_available_in(app.command_context()) {
        app.show_notice(Severity::Notice, format!("{} does not apply here", entry.name));
        return Vec::new();
    }
    match cmd {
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
        UiCommand::OpenDetail => open_selected(app),
        UiCommand::Back => go_back(app),
        UiCommand::Filter => open_filter_prompt(app),
        UiCommand::Sort => change_table(app, |table| table.sort_by_next_column()),
        UiCommand::SortReverse => change_table(app, |table| table.reverse_sort()),
        UiCommand::Mark => change_table(app, |table| table.toggle_mark()),
        UiCommand::Unmark => change_table(app, |table| table.marked.clear()),
        UiCommand::Why => {
            let subject = app.current_subject();
            app.popups.push(Popup::Why(WhyPopup { subject, scroll: 0 }));
        }
        UiCommand::Palette => {
            let palette = Palette::new(app);
            app.popups.push(Popup::Palette(palette));
        }
        UiCommand::Help => {
            let context = app.command_context();
            let here = ALL.iter().filter(|entry| entry.is_available_in(context) && app.can_run(entry.cmd));
            let here = here.map(|entry| entry.cmd).collect();
            app.popups.push(Popup::Help(Help { context, available: here, scroll: 0 }));
        }
        UiCommand::FreezeView => toggle_freeze(app),
        UiCommand::Theme => {
            app.theme = app.theme.next_built_in();
            app.show_notice(Severity::Notice, format!("theme {}", app.theme.name()));
        }
        UiCommand::CopySummary => {
            let Some(view) = &app.view else { return Vec::new() };
            let summary = summary::summarize_cluster(view);
            app.show_notice(Severity::Notice, "summary copied");
            return vec![CockpitRequest::Copy(summary)];
        }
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
        | UiCommand::Scale
        | UiCommand::Restart
        | UiCommand::Stop
        | UiCommand::Start
        | UiCommand::Delete
        | UiCommand::Migrate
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

/// Goes to a screen; the way back stays known.
pub(crate) fn go_to_screen(app: &mut App, screen: ScreenId) {
    if app.location.screen == screen {
        return;
    }
    let before = std::mem::replace(&mut app.location, Location::new(screen));
    app.history.push(before);
    if app.history.len() > MAX_HISTORY {
        app.history.remove(0);
    }
    app.refresh_tables();
}

fn move_focus(app: &mut App, by: isize) {
    let panes = app.screen_panes();
    // An empty pane cannot have the focus, so start from the pane that has it.
    let from = panes.iter().position(|pane| *pane == app.focused_pane()).unwrap_or_default();
    let steps =
        (1..=panes.len() as isize).map(|step| (from as isize + by * step).rem_euclid(panes.len() as isize));
    if let Some(next) = steps.map(|at| at as usize).find(|at| draw::can_focus(app, panes[*at])) {
        app.location.focus = next;
    }
    app.location.scroll = 0;
}

fn half_page(app: &App) -> isize {
    isize::try_from(app.size.1 / 2).unwrap_or(1).max(1)
}

fn move_cursor(app: &mut App, by: isize) {
    match app.focused_pane() {
        Pane::Table(_) => {
            if let Some(table) = app.focused_table_mut() {
                table.move_cursor(by);
            }
        }
        Pane::Log => app.logs.scroll_by(by.saturating_neg()),
        Pane::Facts | Pane::Fences | Pane::Spec | Pane::Versions => {
            let most = draw::count_text_lines(app).saturating_sub(1);
            app.location.scroll = app.location.scroll.saturating_add_signed(by).min(most);
        }
    }
}

fn change_table(app: &mut App, change: impl FnOnce(&mut crate::table_model::TableModel)) {
    if let Some(table) = app.focused_table_mut() {
        change(table);
    }
    app.refresh_tables();
}

fn open_selected(app: &mut App) {
    let subject = app.current_subject();
    let is_event =
        matches!(app.focused_table().and_then(|table| table.current_row()), Some(TableRow::Event(_)));
    match subject {
        RowSubject::Node(node) => go_to_screen(app, ScreenId::Node(node)),
        RowSubject::Service(service) => go_to_screen(app, ScreenId::Service(service)),
        RowSubject::Instance(key) if is_event => {
            let service = app.find_instance(&key).map(|i| ScreenId::Service(i.service.clone()));
            match service.filter(|service| *service != app.location.screen) {
                Some(service) => go_to_screen(app, service),
                None => {
                    app.popups.push(Popup::Why(WhyPopup { subject: RowSubject::Instance(key), scroll: 0 }));
                }
            }
        }
        subject @ (RowSubject::Instance(_) | RowSubject::Operation(_)) => {
            app.popups.push(Popup::Why(WhyPopup { subject, scroll: 0 }));
        }
        RowSubject::Nothing => {}
    }
}

fn go_back(app: &mut App) {
    if let Some(table) = app.focused_table_mut()
        && (!table.filter.is_empty() || !table.marked.is_empty())
    {
        table.set_filter("");
        table.marked.clear();
        app.refresh_tables();
        return;
    }
    if let Some(place) = app.history.pop() {
        app.location = place;
        app.refresh_tables();
    } else if app.location.screen != ScreenId::Overview {
        app.location = Location::new(ScreenId::Overview);
        app.refresh_tables();
    }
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
        app.view = Some(view);
        app.received_ms = app.now_ms;
        app.refresh_tables();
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
