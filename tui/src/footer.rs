//! The two rows at the bottom of every screen: the message line and the keys. Which keys are shown depends only on the
//! screen and on the kind of the selection, so that they stay in their places. A key that would be refused is dim.

use quorate_paint::chord::Chord;
use quorate_paint::format;
use quorate_paint::surface::split_left;
use quorate_paint::theme::TextRole;
use ratatui::layout::Rect;
use ratatui::text::Line;

use crate::app::{App, Notice};
use crate::canvas::{Canvas, ClickTarget};
use crate::command_table::ALL;
use crate::commands;
use crate::commands::{LOG, PAST, SIM, UiCommand};
use crate::keymap::KeyMatch;
use crate::location::ScreenId;
use crate::places::Place;
use crate::rows::{RowSubject, level_glyph, level_role};
use crate::status_lines::has_free_line;

/// Below this width, the key of the palette leaves its room to the keys for the selection.
const PALETTE_MIN_WIDTH: u16 = 100;

type Button = (Line<'static>, Option<ClickTarget>);

/// Returns the commands for a screen and its selection, the most important first.
fn list_usual_commands(screen: &ScreenId, subject: &RowSubject) -> &'static [UiCommand] {
    use UiCommand as C;
    match (screen, subject) {
        (ScreenId::Place(Place::Backups), _) => &[C::BackUp],
        (ScreenId::Place(Place::Incidents), _) => &[C::ShowLogs, C::CopySummary],
        (ScreenId::Logs | ScreenId::Place(_) | ScreenId::Raft, _) => &[],
        (ScreenId::Releases(_), _) => &[C::Mark, C::Rollback, C::ShowLogs, C::Deploy],
        (ScreenId::Links | ScreenId::Events, _) => &[C::Why],
        (ScreenId::Graphs, _) => &[C::MomentLogs, C::NextSpan, C::CompareHosts, C::PreviousMark, C::NextMark],
        (ScreenId::Fencing, _) => &[C::Why, C::TestFence, C::Fence, C::Attest],
        (ScreenId::Overview, RowSubject::Service(_) | RowSubject::Instance(_)) => &[
            C::Why,
            C::ShowLogs,
            C::Graphs,
            C::Deploy,
            C::Migrate,
            C::Drain,
            C::Fence,
            C::Edit,
            C::Scale,
            C::Restart,
        ],
        (_, RowSubject::Service(_) | RowSubject::Instance(_)) => {
            &[C::Why, C::ShowLogs, C::Deploy, C::Edit, C::Migrate, C::Scale, C::Restart, C::Rollback, C::Stop]
        }
        (_, RowSubject::Node(_)) => {
            &[C::Why, C::Drain, C::Uncordon, C::Fence, C::Graphs, C::Cordon, C::WhatIf, C::Attest]
        }
        (_, RowSubject::Job(..)) => {
            &[C::Why, C::ShowLogs, C::RunJob, C::Deploy, C::PauseJob, C::ResumeJob, C::CancelRun, C::Edit]
        }
        (_, RowSubject::Operation(_)) => &[C::Why, C::Cancel],
        (ScreenId::Overview, RowSubject::Nothing) => &[C::ShowLogs, C::Graphs, C::Deploy],
        (_, RowSubject::Nothing) => &[C::ShowLogs, C::Deploy],
    }
}

/// Returns the commands for a service or the node of a single host, where nothing can be moved, drained or fenced.
fn list_lone_commands(app: &App, subject: &RowSubject) -> Option<&'static [UiCommand]> {
    use UiCommand as C;
    let has_selection = matches!(
        app.location.screen,
        ScreenId::Overview
            | ScreenId::Nodes
            | ScreenId::Node(_)
            | ScreenId::Services
            | ScreenId::Service(_)
            | ScreenId::Instances
    );
    if !has_selection || !app.has_one_host() {
        return None;
    }
    Some(match (subject, app.service_under(subject)) {
        (RowSubject::Node(name), _) if app.find_node(name).is_some_and(|node| !node.schedulable) => {
            &[C::Uncordon, C::Why, C::Graphs]
        }
        (RowSubject::Node(_), _) => &[C::Why, C::Graphs, C::Deploy],
        (_, Some(service)) if service.stopped => &[C::ShowLogs, C::Start, C::Why, C::Deploy],
        // A project has no instance to open a shell in.
        (_, Some(service)) if service.spec.stack.is_some() => {
            &[C::ShowLogs, C::Restart, C::Stop, C::Rollback, C::Why, C::Graphs, C::Deploy]
        }
        (_, Some(_)) => {
            &[C::ShowLogs, C::Restart, C::Stop, C::Shell, C::Rollback, C::Why, C::Graphs, C::Deploy]
        }
        (_, None) => return None,
    })
}

fn key_line(canvas: &Canvas<'_>, key: &str, role: TextRole, word: &str) -> Line<'static> {
    Line::from(vec![canvas.styled_span(key, role), canvas.styled_span(format!(" {word}  "), TextRole::Dim)])
}

/// Returns a key with its label, unless the command has no key here or this cockpit may never run it.
fn key_hint(canvas: &Canvas<'_>, app: &App, cmd: UiCommand, context: u16) -> Option<Button> {
    match cmd {
        UiCommand::Releases => return releases_hint(canvas, app, context),
        UiCommand::Rollback if app.does_rollback_key_browse() => return None,
        UiCommand::Filter | UiCommand::Sort if app.shown_project().is_some() => return None,
        _ => {}
    }
    let entry = commands::entry_of(cmd);
    // An event may be about nothing, and a node command asks for its node.
    let context = context | if entry.needs_node() || cmd == UiCommand::Why { commands::NODE } else { 0 };
    if app.keymap.match_first_binding(cmd, context) != KeyMatch::Command(cmd)
        || app.explain_denial(cmd).is_some()
    {
        return None;
    }
    let label = match cmd {
        UiCommand::Follow if app.logs.is_following() => "hold",
        UiCommand::Leave if app.settings.leaving_ends_all => "end demo",
        UiCommand::Actions if context & commands::INCIDENT != 0 => "replay",
        UiCommand::Actions if app.location.screen == ScreenId::Place(Place::Backups) => "list and restore",
        UiCommand::CopySummary if context & commands::INCIDENT != 0 => "copy report",
        UiCommand::CopySummary => return None,
        UiCommand::Shell => "shell",
        _ => app.label_on_release(cmd).unwrap_or(entry.footer_text),
    };
    let asks_for_node = entry.needs_node() && !entry.is_available_in(app.command_context());
    let works = app.can_run(cmd)
        || (asks_for_node && app.view.as_ref().is_some_and(|view| view.standing.quorum))
        || app.find_advised_subject(cmd).is_some();
    let role = if works { commands::key_role(cmd) } else { TextRole::Dim };
    Some((key_line(canvas, &app.keymap.name_key(cmd), role, label), Some(ClickTarget::Command(cmd))))
}

/// Returns the key of the rollback where it opens the releases, which every role may do.
fn releases_hint(canvas: &Canvas<'_>, app: &App, context: u16) -> Option<Button> {
    let has_key = app.keymap.match_first_binding(UiCommand::Rollback, context)
        == KeyMatch::Command(UiCommand::Rollback);
    (has_key && app.does_rollback_key_browse()).then(|| {
        let line = key_line(canvas, &app.keymap.name_key(UiCommand::Rollback), TextRole::Key, "releases");
        (line, Some(ClickTarget::Command(UiCommand::Releases)))
    })
}

/// Returns the button for the menu that controls the nodes of a demo.
fn demo_hint(canvas: &Canvas<'_>, app: &App, context: u16) -> Option<Button> {
    let is_possible = context & commands::DEMO != 0 && app.explain_denial(UiCommand::DemoKill).is_none();
    let keys = app.keymap.name_key(UiCommand::DemoKill);
    let (first, _) = keys.split_once(' ').filter(|_| is_possible)?;
    Some((key_line(canvas, first, TextRole::Key, "faults"), Chord::parse(first).map(ClickTarget::Menu)))
}

/// Draws the keys of the screen. Popups show their own keys.
pub(crate) fn draw_keys(canvas: &mut Canvas<'_>, bar: Rect, app: &App) {
    if !app.is_screen_active() {
        return;
    }
    let context = app.command_context();
    let hint = |cmd| key_hint(canvas, app, cmd, context);
    let is_past = app.past.is_some();
    let of_mode = ALL.iter().filter(|entry| {
        let is_of_mode = entry.all_of & (SIM | PAST) != 0 || entry.any_of == LOG;
        (is_of_mode && !entry.footer_text.is_empty()) || (is_past && entry.cmd == UiCommand::PastBack)
    });
    let subject = app.current_subject();
    let lone = list_lone_commands(app, &subject);
    let usual = lone.unwrap_or_else(|| list_usual_commands(&app.location.screen, &subject));
    let has_list_keys = lone.is_none() || !app.is_home();
    // In a log, the key of the past would be taken for a way to older lines.
    let offers_past = has_list_keys && !is_past && app.location.screen != ScreenId::Logs;
    let wanted = [UiCommand::Actions, UiCommand::Releases]
        .into_iter()
        .chain(of_mode.map(|entry| entry.cmd))
        .chain(usual.iter().copied())
        .chain(
            [UiCommand::NextPane, UiCommand::Filter, UiCommand::Sort].into_iter().filter(|_| has_list_keys),
        )
        .chain(offers_past.then_some(UiCommand::PastBack));
    let general = [UiCommand::Palette, UiCommand::Leave, UiCommand::Help];
    let general = general.into_iter().skip(usize::from(bar.width < PALETTE_MIN_WIDTH)).filter_map(hint);
    let mut last: Vec<Button> = demo_hint(canvas, app, context).into_iter().chain(general).collect();
    // The bar begins with a space, and the two spaces after the last label need not fit.
    let width_of = |buttons: &[Button]| buttons.iter().map(|(line, _)| line.width()).sum::<usize>();
    while last.len() > 1 && 2 * width_of(&last) > usize::from(bar.width) {
        last.remove(0);
    }
    let mut room = (usize::from(bar.width) + 1).saturating_sub(width_of(&last));
    let mut buttons: Vec<Button> = vec![(Line::raw(" "), None)];
    for button in wanted.filter_map(hint) {
        let Some(left) = room.checked_sub(button.0.width()) else { break };
        room = left;
        buttons.push(button);
    }
    buttons.extend(last);
    canvas.draw_buttons(bar, buttons);
}

pub(crate) fn draw_notice(canvas: &mut Canvas<'_>, row: Rect, notice: &Notice) {
    canvas.fill_area(row, TextRole::Base);
    let text = format!(" {} {}", level_glyph(notice.level, canvas.glyphs()), format::clean(&notice.text));
    canvas.draw_text(row, 0, &text, level_role(notice.level));
}

/// Draws what the message line shows between notices: the banner, or the step of a demo.
/// Home adds the incidents of the last day. A banner can have more than one row.
pub(crate) fn draw_message(canvas: &mut Canvas<'_>, area: Rect, app: &App) {
    if app.banner.is_empty() {
        if let Some(step) = app.demo_step() {
            canvas.draw_text(area, 0, &format!(" {}", format::clean(&step)), TextRole::Accent);
            return;
        }
        let is_told_above = || app.view.as_ref().is_some_and(|view| has_free_line(&app.word_status(view).0));
        if app.summarize_last_day().is_some() && !is_told_above() {
            let texts = app.word_since_yesterday();
            let rest = split_left(area, 0, 1).1;
            canvas.draw_text(rest, 0, format::first_fitting(&texts, rest.width), TextRole::Notice);
        }
        return;
    }
    let style = canvas.style_for(TextRole::Accent);
    let texts = format::wrap_text(&format::clean(&app.banner), usize::from(area.width.saturating_sub(3)));
    let lines: Vec<Line<'static>> =
        texts.iter().map(|text| Line::styled(format!(" {text}"), style)).collect();
    canvas.draw_cut_lines(area, &lines, 0);
}
