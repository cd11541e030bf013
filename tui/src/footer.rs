//! What stands below every screen: the keys that work here, in trouble what is safe and what is not, and a message.

use quorate_core::view::ClusterView;
use ratatui::layout::Rect;
use ratatui::text::Line;

use crate::app::App;
use crate::canvas::{Canvas, split_bottom};
use crate::command_table::ALL;
use crate::commands::{self, UiCommand};
use crate::format;
use crate::keymap::Chord;
use crate::mouse::ClickTarget;
use crate::popups::Popup;
use crate::rows::{RowSubject, level_glyph, level_role};
use crate::theme::TextRole;

/// What needs a name to be typed, and may be the way out.
const DANGEROUS_COMMANDS: [UiCommand; 2] = [UiCommand::Fence, UiCommand::Attest];
/// From this height on the ways out have a row of their own.
const REMEDIES_MIN_HEIGHT: u16 = 15;
/// Below this height a message takes the row of the keys.
const NOTICE_MIN_HEIGHT: u16 = 6;

type Button = (Line<'static>, Option<ClickTarget>);

/// Is or was something so wrong that the ways out have a row of their own above the keys?
fn has_remedies_row(app: &App, height: u16) -> bool {
    (app.is_incident || app.now_ms < app.unsettled_until_ms) && height >= REMEDIES_MIN_HEIGHT
}

fn plain_label(canvas: &Canvas<'_>, text: &str, role: TextRole) -> Button {
    (Line::from(canvas.styled_span(text, role)), None)
}

fn key_line(canvas: &Canvas<'_>, key: &str, role: TextRole, word: &str) -> Line<'static> {
    Line::from(vec![canvas.styled_span(key, role), canvas.styled_span(format!(" {word}  "), TextRole::Dim)])
}

/// A key with what it does; nothing where it would do nothing.
fn key_hint(canvas: &Canvas<'_>, app: &App, cmd: UiCommand, word: &str) -> Option<Button> {
    // On a service's row of the board, these ask for the node.
    let mut nodes = app
        .view
        .iter()
        .flat_map(|view| view.nodes.values())
        .filter(|node| cmd == UiCommand::Drain || !node.schedulable);
    let asks = matches!(cmd, UiCommand::Drain | UiCommand::Uncordon)
        && app.is_on_board()
        && !app.board.cursor.is_on_node
        && nodes.any(|node| app.can_run_on(cmd, &RowSubject::Node(node.name.clone())));
    let key = app.keymap.keys_for(cmd).into_iter().next().filter(|_| asks || app.can_run(cmd))?;
    Some((key_line(canvas, &key, commands::key_role(cmd), word), Some(ClickTarget::Command(cmd))))
}

/// Of `wanted` those that leave room for all of `last`.
fn draw_bar(canvas: &mut Canvas<'_>, bar: Rect, mut wanted: Vec<Button>, last: Vec<Button>) {
    let mut room = usize::from(bar.width + 2).saturating_sub(last.iter().map(|(line, _)| line.width()).sum());
    wanted.retain(|(line, _)| room.checked_sub(line.width()).inspect(|left| room = *left).is_some());
    canvas.draw_buttons(bar, wanted.into_iter().chain(last));
}

/// What is safe to do next, and what is not; only what works on what is selected. Returns what is left above.
pub(crate) fn draw_remedies(canvas: &mut Canvas<'_>, area: Rect, app: &App, view: &ClusterView) -> Rect {
    let (above, bar) = split_bottom(area, u16::from(has_remedies_row(app, canvas.buf.area.height)));
    if bar.is_empty() || !app.is_screen_active() {
        return above;
    }
    let subject = app.current_subject();
    let mut dangerous: Vec<Button> = DANGEROUS_COMMANDS
        .iter()
        .filter_map(|cmd| key_hint(canvas, app, *cmd, &app.command_label(*cmd, &subject)))
        .collect();
    if !view.standing.quorum {
        dangerous = vec![plain_label(canvas, " No quorum: changes are refused  ", TextRole::Warning)];
    } else if !dangerous.is_empty() {
        dangerous.insert(0, plain_label(canvas, " Dangerous: ", TextRole::Warning));
    }
    let mut safe = vec![plain_label(canvas, " Safe: ", TextRole::Ok)];
    for cmd in [UiCommand::Why, UiCommand::Fencing, UiCommand::Links, UiCommand::CopySummary] {
        safe.extend(key_hint(canvas, app, cmd, commands::entry_of(cmd).name));
    }
    draw_bar(canvas, bar, safe, dangerous);
    above
}

/// The menu of what can be done to the nodes of a demo.
fn demo_hint(canvas: &Canvas<'_>, app: &App) -> Option<Button> {
    let is_possible =
        app.command_context() & commands::DEMO != 0 && app.explain_denial(UiCommand::DemoKill).is_none();
    let has_victim = matches!(app.alerts.first(), Some(RowSubject::Node(_)));
    let keys = app.keymap.name_key(UiCommand::DemoKill);
    let (first, _) = keys.split_once(' ').filter(|_| is_possible)?;
    Some((
        key_line(canvas, first, TextRole::Key, if has_victim { "revive" } else { "kill" }),
        Chord::parse(first).map(ClickTarget::Menu),
    ))
}

/// The keys that do something where the operator is. Whatever lies over the screen shows its own.
pub(crate) fn draw_footer(canvas: &mut Canvas<'_>, area: Rect, app: &App) {
    if area.height < 2 || !app.is_screen_active() {
        return;
    }
    let subject = app.current_subject();
    let hint = |cmd| key_hint(canvas, app, cmd, &app.command_label(cmd, &subject));
    let fixed = [UiCommand::Palette, UiCommand::Help, UiCommand::Leave];
    let is_above = |cmd: &UiCommand| {
        has_remedies_row(app, area.height) && (DANGEROUS_COMMANDS.contains(cmd) || *cmd == UiCommand::Why)
    };
    let mut usual: Vec<UiCommand> =
        ALL.iter().filter(|entry| !entry.footer_text.is_empty()).map(|entry| entry.cmd).collect();
    usual.retain(|cmd| !fixed.contains(cmd) && !is_above(cmd));
    // Data that need no decision are no reason to take the room of another key.
    let needs_decision = crate::actions::list_data(app, &subject).iter().any(|data| data.is_unsettled());
    usual.retain(|cmd| *cmd != UiCommand::ChooseData || needs_decision);
    // Everybody tries tab and enter.
    usual.sort_by_key(|cmd| area.width < 140 && matches!(cmd, UiCommand::NextPane | UiCommand::OpenDetail));
    usual.sort_by_key(|cmd| *cmd == UiCommand::PastBack && app.past.is_none());
    let wanted = [plain_label(canvas, " ", TextRole::Base)]
        .into_iter()
        .chain(usual.into_iter().filter_map(hint))
        .collect();
    let last = demo_hint(canvas, app).into_iter().chain(fixed.into_iter().filter_map(hint)).collect();
    draw_bar(canvas, split_bottom(area, 1).1, wanted, last);
}

/// The message for the operator, in a row of its own.
pub(crate) fn draw_notice(canvas: &mut Canvas<'_>, area: Rect, app: &App) {
    let Some(notice) = &app.notice else { return };
    let prompts = matches!(app.popups.last(), Some(Popup::Prompt(_)));
    let keys = match &app.view {
        // A box shows its keys itself.
        _ if !app.popups.is_empty() && !prompts => 0,
        _ if area.height < NOTICE_MIN_HEIGHT => 0,
        Some(_) if has_remedies_row(app, area.height) => 2,
        Some(_) | None => 1,
    };
    let bar = Rect { y: area.y + area.height.saturating_sub(1 + keys), height: 1.min(area.height), ..area };
    canvas.fill_area(bar, TextRole::Base);
    let text = format!(" {} {}", level_glyph(notice.level, canvas.glyphs()), format::clean(&notice.text));
    canvas.draw_text(bar, 0, &text, level_role(notice.level));
}
