//! The rows below every screen: the available keys, the safe and dangerous remedies during an incident, and notices.

use quorate_view::ClusterView;
use ratatui::layout::Rect;
use ratatui::text::Line;

use crate::app::App;
use crate::canvas::{Canvas, ClickTarget, split_bottom};
use crate::command_table::ALL;
use crate::commands::UiCommand;
use crate::keymap::Chord;
use crate::location::ScreenId;
use crate::popup_state::Popup;
use crate::rows::{RowSubject, level_glyph, level_role};
use crate::target::list_data;
use crate::theme::TextRole;
use crate::{commands, format};

/// The remedies that require a typed name.
const DANGEROUS_COMMANDS: [UiCommand; 2] = [UiCommand::Fence, UiCommand::Attest];
/// The screen height from which the remedies have their own row.
const REMEDIES_MIN_HEIGHT: u16 = 15;
/// Below this screen height, a notice replaces the row of keys.
const NOTICE_MIN_HEIGHT: u16 = 6;

type Button = (Line<'static>, Option<ClickTarget>);

/// True if the remedies have their own row above the keys, during and shortly after an incident.
fn has_remedies_row(app: &App, height: u16) -> bool {
    (app.is_incident || app.now_ms < app.unsettled_until_ms) && height >= REMEDIES_MIN_HEIGHT
}

fn plain_label(canvas: &Canvas<'_>, text: &str, role: TextRole) -> Button {
    (Line::from(canvas.styled_span(text, role)), None)
}

fn key_line(canvas: &Canvas<'_>, key: &str, role: TextRole, word: &str) -> Line<'static> {
    Line::from(vec![canvas.styled_span(key, role), canvas.styled_span(format!(" {word}  "), TextRole::Dim)])
}

/// Returns a key with its label, or `None` if the command would do nothing.
fn key_hint(canvas: &Canvas<'_>, app: &App, cmd: UiCommand, word: &str) -> Option<Button> {
    // On a service's row of the board, drain and uncordon ask which node is meant.
    let mut nodes = app
        .view
        .iter()
        .flat_map(|view| view.nodes.values())
        .filter(|node| cmd == UiCommand::Drain || !node.schedulable);
    let asks_for_node = matches!(cmd, UiCommand::Drain | UiCommand::Uncordon)
        && app.is_on_board()
        && !app.board.cursor.is_on_node
        && nodes.any(|node| app.can_run_on(cmd, &RowSubject::Node(node.name.clone())));
    let key = app.keymap.keys_for(cmd).into_iter().next().filter(|_| asks_for_node || app.can_run(cmd))?;
    Some((key_line(canvas, &key, commands::key_role(cmd), word), Some(ClickTarget::Command(cmd))))
}

/// Draws all buttons of `last`, preceded by as many of `wanted` as fit.
fn draw_bar(canvas: &mut Canvas<'_>, bar: Rect, mut wanted: Vec<Button>, last: Vec<Button>) {
    let mut room = usize::from(bar.width + 2).saturating_sub(last.iter().map(|(line, _)| line.width()).sum());
    wanted.retain(|(line, _)| room.checked_sub(line.width()).inspect(|left| room = *left).is_some());
    canvas.draw_buttons(bar, wanted.into_iter().chain(last));
}

/// Draws the safe and the dangerous commands that apply to the selection. Returns the area above.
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
        dangerous = vec![plain_label(canvas, " Read-only until quorum returns  ", TextRole::Warning)];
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

/// Returns the button for the menu that controls the nodes of a demo.
fn demo_hint(canvas: &Canvas<'_>, app: &App) -> Option<Button> {
    let is_possible =
        app.command_context() & commands::DEMO != 0 && app.explain_denial(UiCommand::DemoKill).is_none();

    let keys = app.keymap.name_key(UiCommand::DemoKill);
    let (first, _) = keys.split_once(' ').filter(|_| is_possible)?;
    Some((key_line(canvas, first, TextRole::Key, "faults"), Chord::parse(first).map(ClickTarget::Menu)))
}

/// Draws the keys that work in the current context. Popups show their own keys.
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
    // Show the data key only if a decision is needed, because room is scarce.
    let needs_decision = list_data(app, &subject).iter().any(|data| data.is_unsettled());
    usual.retain(|cmd| *cmd != UiCommand::ChooseData || needs_decision);
    // Operators try tab and enter anyway, so these hints come last on a narrow screen.
    usual.sort_by_key(|cmd| area.width < 140 && matches!(cmd, UiCommand::NextPane | UiCommand::OpenDetail));
    usual.sort_by_key(|cmd| *cmd == UiCommand::PastBack && app.past.is_none());
    // The screen's main action must not be crowded out, and lists that are only read offer no node actions.
    match app.location.screen {
        ScreenId::Overview if area.width < 100 && !app.is_incident => {
            usual.sort_by_key(|cmd| !matches!(cmd, UiCommand::Why | UiCommand::Deploy));
        }
        ScreenId::Nodes if area.width < 100 => usual.sort_by_key(|cmd| {
            !matches!(cmd, UiCommand::Why | UiCommand::Uncordon | UiCommand::Drain | UiCommand::Fence)
        }),
        ScreenId::Links | ScreenId::Events => usual.retain(|cmd| !commands::entry_of(*cmd).needs_node()),
        ScreenId::Place(_) => {
            usual.retain(|cmd| *cmd != UiCommand::Deploy);
            usual.sort_by_key(|cmd| *cmd != UiCommand::OpenDetail);
        }
        _ => {}
    }
    let wanted = [plain_label(canvas, " ", TextRole::Base)]
        .into_iter()
        .chain(usual.into_iter().filter_map(hint))
        .collect();
    let last = demo_hint(canvas, app).into_iter().chain(fixed.into_iter().filter_map(hint)).collect();
    draw_bar(canvas, split_bottom(area, 1).1, wanted, last);
}

/// Draws the current notice in its own row.
pub(crate) fn draw_notice(canvas: &mut Canvas<'_>, area: Rect, app: &App) {
    let Some(notice) = &app.notice else { return };
    let prompts = matches!(app.popups.last(), Some(Popup::Prompt(_)));
    let keys = match &app.view {
        // A box shows its own keys, so the bottom row is free.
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
