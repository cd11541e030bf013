//! Updates the cockpit's state: a message comes in, and requests go out. Popups and commands are called from here. The
//! code is pure: the caller supplies the time and sends the requests.

use crossterm::event::{KeyCode, KeyEvent, KeyEventKind};
use quorate_paint::chord::Chord;
use quorate_view::Severity;

use crate::actions::configs::ask_to_store;
use crate::actions::deploy::receive_preview;
use crate::actions::edit::receive_files;
use crate::actions::logs::receive_page;
use crate::actions::places::run_own_command;
use crate::app::{App, OpenRequest, RequestKind};
use crate::commands::UiCommand;
use crate::deploy_messages::DeployNews;
use crate::dispatch::{describe_needed_subject, run_command};
use crate::keymap::KeyMatch;
use crate::location::ScreenId;
use crate::msg::{CockpitRequest, Msg};
use crate::popup_state::{Output, Popup};
use crate::typing::{HeldAction, HeldKey, KeyKind, KeyReceiver};
use crate::{commands, mouse, popups};

/// Processes a message, and returns the requests that the caller must carry out.
pub fn update(app: &mut App, msg: Msg) -> Vec<CockpitRequest> {
    if matches!(msg, Msg::TerminalReturned(Err(_))) {
        app.config_edits.open = None;
    }
    match msg {
        Msg::Key(key) if key.kind == KeyEventKind::Release => {}
        Msg::Key(key) => return receive_key(app, key),
        Msg::Click(column, row) => {
            app.typing.note_click();
            return match app.typing.held.take() {
                Some(held) => carry_out(app, held),
                None => mouse::on_click(app, column, row),
            };
        }
        Msg::Paste(_) if app.typing.held.take().is_some() => drop_held_key(app),
        Msg::Wheel { is_up } => return mouse::on_wheel(app, is_up),
        Msg::Paste(text) => popups::paste_text(app, &text),
        Msg::Resize(columns, rows) => {
            app.size = (columns.min(1_000), rows.min(1_000));
            app.refresh_tables();
        }
        Msg::Background { is_light } => {
            app.settings.terminal_env.is_light = Some(is_light);
            // This cannot fail: the theme names were validated when they were read.
            drop(app.apply_theme());
        }
        Msg::Preferences(Ok(preferences)) => app.replace_preferences(preferences),
        Msg::Preferences(Err(why)) | Msg::Warning(why) => app.show_notice(Severity::Warning, why),
        Msg::Role(role) => app.role = Some(role),
        Msg::View(view) => {
            app.last_live_ms = app.now_ms;
            app.first_node.get_or_insert_with(|| view.me.clone());
            app.tour.follow_view(&view);
            if app.frozen {
                app.held_view = Some(view);
            } else {
                app.show_view(view);
            }
            return popups::fence::refresh_forecast(app);
        }
        Msg::Past(outcome) => return app.receive_past(outcome),
        Msg::Outlook(outcome) => app.receive_outlook(outcome),
        Msg::Trends { id, outcome } => app.receive_trends(id, outcome),
        Msg::Connection(connection) => app.connection = connection,
        Msg::Banner(line) => app.banner = line,
        Msg::LogLines { stream, lines, ended } if app.logs.stream == Some(stream) => {
            app.logs.append_lines(lines, ended);
        }
        Msg::LogLines { stream, lines, ended } if app.queries.releases.reads_stream(stream) => {
            app.queries.releases.receive_lines(lines, ended);
        }
        Msg::LogLines { stream, lines, ended } => app.queries.receive_last_lines(stream, lines, ended),
        Msg::LogProgress { id, bytes } => app.logs.count_searched(id, bytes),
        Msg::LogPage { id, page } => receive_page(app, id, page),
        Msg::PlanPreview { id, outcome } => {
            popups::receive_plan(app, id, &outcome);
            return popups::dialog::finish_early_confirmation(app);
        }
        Msg::Deploy(news) => return receive_deploy_news(app, *news),
        Msg::FenceForecast { id, outcome } => popups::fence::receive_forecast(app, id, outcome),
        Msg::CommandResult { id, outcome } => finish_request(app, id, outcome),
        Msg::TerminalReturned(Ok(file)) if app.config_edits.open.is_some() => ask_to_store(app, file),
        Msg::Listed { place, rows, is_cut } => app.receive_place(place, rows, is_cut),
        Msg::Releases { id, outcome } => app.receive_releases(id, outcome),
        Msg::Incidents(outcome) => app.receive_incidents(outcome),
        Msg::TerminalReturned(outcome) => popups::editor::receive_edited(app, outcome),
        Msg::OtherCluster(name) => app.forget_cluster(&name),
        Msg::Tick => {
            let now = app.now_ms;
            return match app.typing.held.take_if(|held| held.due_ms <= now) {
                Some(held) => carry_out(app, held),
                None => ask_planner_if_due(app),
            };
        }
    }
    Vec::new()
}

/// Decides about a key that is held back, and then handles the new one.
fn receive_key(app: &mut App, key: KeyEvent) -> Vec<CockpitRequest> {
    let mut requests = Vec::new();
    let held = app.typing.held.take();
    let is_cancelled = held.as_ref().is_some_and(|held| held.is_cancelled_by(key));
    let is_used = is_cancelled || (held.is_some() && KeyKind::of(key) == KeyKind::LineEnd);
    match held {
        Some(_) if is_cancelled => drop_held_key(app),
        Some(held) => requests = carry_out(app, held),
        None => {}
    }
    let receiver = match app.popups.last() {
        Some(Popup::Dialog(dialog)) if !dialog.needs_typing() => KeyReceiver::Question,
        Some(Popup::Dialog(_) | Popup::Palette(_) | Popup::Prompt(_) | Popup::Editor(_)) => {
            KeyReceiver::TextField
        }
        _ => KeyReceiver::Commands,
    };
    app.typing.note_key(key, receiver, app.now_ms);
    if !is_used {
        requests.extend(on_key(app, key));
    }
    requests
}

fn carry_out(app: &mut App, held: HeldKey) -> Vec<CockpitRequest> {
    match held.action {
        HeldAction::Confirmation => popups::dialog::accept_answer(app),
        HeldAction::OwnCommand(command) => run_own_command(app, &command),
    }
}

fn drop_held_key(app: &mut App) {
    drop(popups::dialog::take_answered(app));
    app.typing.note_text();
    app.show_notice(Severity::Warning, "nothing was done, because another key followed at once");
}

fn finish_request(app: &mut App, id: u64, outcome: Result<String, String>) {
    if let Some(answer) = app.awaited_content(id) {
        *answer = Some(outcome);
        return;
    }
    if let Some(Popup::Output(output)) = app.popups.last_mut()
        && output.request == id
    {
        output.answer = Some(outcome);
        return;
    }
    let Some(OpenRequest { what, kind, shell_line }) = app.open_requests.remove(&id) else { return };
    app.queries.asked_place = None;
    app.config_edits.unsaved.take_if(|edit| outcome.is_ok() && edit.to_shell_line() == shell_line);
    match outcome {
        Ok(text)
            if kind == RequestKind::Program && text.trim().lines().count() > 1 && app.popups.is_empty() =>
        {
            app.popups.push(Popup::Output(Output {
                title: shell_line,
                request: id,
                answer: Some(Ok(text)),
                scroll: 0,
            }));
        }
        Ok(text) if kind == RequestKind::Program => {
            app.show_notice(Severity::Ok, format!("{}   $ {shell_line}", text.trim()));
        }
        Ok(text) if text.is_empty() => {
            app.show_notice(Severity::Ok, format!("accepted: {what}   $ {shell_line}"));
        }
        Ok(text) => app.show_notice(Severity::Ok, format!("{what}: {text}   $ {shell_line}")),
        Err(why) => {
            let why = why.trim_start_matches("error: ");
            let text = format!("not done: {what}: {why}");
            let is_cut = text.contains('\n') || text.chars().count() + 4 > usize::from(app.size.0);
            if is_cut && app.popups.is_empty() {
                app.show_failure("NOT DONE", &format!("{what}\n{why}"));
            }
            app.show_notice(Severity::Critical, text);
        }
    }
}

fn receive_deploy_news(app: &mut App, news: DeployNews) -> Vec<CockpitRequest> {
    match news {
        DeployNews::Listed { folder, names } => {
            if let Some((_, known)) = app.deploys.listing.as_mut().filter(|(listed, _)| *listed == folder) {
                *known = names;
                popups::palette::refresh_lines(app);
            }
        }
        DeployNews::Opened { id, outcome } => receive_files(app, id, outcome),
        DeployNews::Planned { id, outcome } => {
            receive_preview(app, id, outcome);
            return popups::dialog::finish_early_confirmation(app);
        }
        DeployNews::Progress { id, lines } => app.receive_deploy_progress(id, lines),
        DeployNews::Ended { id, outcome } => app.finish_deploy(id, outcome),
    }
    Vec::new()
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
    /// Returns the milliseconds for which a key that would change something is still held back.
    pub fn held_key_left_ms(&self) -> Option<u64> {
        self.typing.held.as_ref().map(|held| held.due_ms.saturating_sub(self.now_ms))
    }

    /// Returns the milliseconds until the next [`Msg::Tick`] is needed, or `None` if time alone changes nothing.
    pub fn next_tick_in_ms(&self) -> Option<u64> {
        if let Some(ms) = self.held_key_left_ms() {
            return Some(ms);
        }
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
    // Ctrl-z also suspends while a popup is open, except in the editor, where it undoes.
    let is_suspend_key = chord.is_key("ctrl-z") && app.keymap.find_owner(chord) == Some("suspend");
    if is_suspend_key && !matches!(app.popups.last(), Some(Popup::Editor(_))) {
        return run_command(app, UiCommand::Suspend, chord);
    }
    if !app.popups.is_empty() {
        return popups::on_key(app, if chord.is_key("ctrl-c") { KeyCode::Esc.into() } else { key });
    }
    if !app.pending_keys.is_empty() && chord.is_key("esc") {
        app.pending_keys.clear();
        return Vec::new();
    }
    let is_free = app.pending_keys.is_empty() && app.keymap.find_owner(chord).is_none();
    if let Some(command) =
        app.settings.preferences.commands.iter().find(|it| is_free && chord.is_key(&it.key)).cloned()
    {
        let refusal = format!("{} was not run: that looked like typing; press {chord} again", command.name);
        if KeyKind::of(key) == KeyKind::Steering {
            return run_own_command(app, &command);
        } else if !app.typing.hold(HeldAction::OwnCommand(command)) {
            app.show_notice(Severity::Warning, refusal);
        }
        return Vec::new();
    }
    app.pending_keys.push(chord);
    // The keys of node commands work everywhere but in a log. If no node is selected, they ask for one.
    let is_demo_key =
        app.keymap.find_owner(app.pending_keys[0]).is_some_and(|name| name.starts_with("demo-"));
    let is_in_log = app.location.screen == ScreenId::Logs && !is_demo_key;
    let contexts = [0, if is_in_log { 0 } else { commands::NODE }].map(|more| app.command_context() | more);
    let mut found = contexts.into_iter().map(|context| app.keymap.match_keys(&app.pending_keys, context));
    match found.find(|found| *found != KeyMatch::NoMatch).unwrap_or_else(|| match_advised_keys(app)) {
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

/// Matches the pending keys against the commands that the status lines advise, whose keys work on every screen.
fn match_advised_keys(app: &App) -> KeyMatch {
    let found = app.list_advised().find_map(|(cmd, subject)| {
        let found = app.keymap.match_keys(&app.pending_keys, app.command_context_of(&subject));
        (found == KeyMatch::Command(cmd) || found == KeyMatch::Prefix).then_some(found)
    });
    found.unwrap_or(KeyMatch::NoMatch)
}
