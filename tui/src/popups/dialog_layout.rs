//! The lines of a confirmation dialog and the box that they need. A dialog is as high as its content.

use quorate_paint::placement::{dock_box, place_box, text_box_width};
use quorate_paint::theme::TextRole;
use quorate_state::command::Command;
use ratatui::layout::Rect;
use ratatui::text::Line;

use crate::app::App;
use crate::commands::Confirmation;
use crate::popup_state::Popup;
use crate::popup_state::dialog::{ConfirmedAction, Dialog};
use crate::popups::choices::dialog_choice_lines;
use crate::popups::{editor, fence};
use crate::widgets::explanation::{push_labelled, push_wrapped};

/// The most routine steps of a plan that are listed above the other sections.
const MAX_INLINE_STEPS: usize = 10;
/// The columns that the border of a box and its padding take.
const BORDER_COLUMNS: u16 = 4;
/// The least room for the reason and its label, beside the field for the name.
const MIN_REASON_COLUMNS: u16 = 36;

pub(super) struct DialogLayout {
    pub area: Rect,
    pub lines: Vec<Line<'static>>,
    /// The rows of the fields and the keys, which do not scroll.
    pub foot_height: u16,
}

pub(super) fn lay_out_dialog(app: &App, dialog: &Dialog, screen: Rect) -> DialogLayout {
    let is_docked = dialog.board_move.is_some();
    let width = if is_docked { screen.width } else { text_box_width(screen.width) };
    let inside = width.saturating_sub(BORDER_COLUMNS);
    let lines = dialog_lines(app, dialog, usize::from(inside));
    let foot_height = match dialog.confirmation {
        Confirmation::TypeNameAndReason if name_field_width(dialog) + MIN_REASON_COLUMNS > inside => 3,
        Confirmation::TypeName | Confirmation::TypeNameAndReason => 2,
        Confirmation::ReadOnly | Confirmation::Immediate | Confirmation::PressY => 1,
    };
    let height = lines.len().min(1_000) as u16 + foot_height + 2;
    let area = if is_docked { dock_box(screen, height) } else { place_box(screen, width, height) };
    DialogLayout { area, lines, foot_height }
}

/// Returns the rows at the bottom of the screen that the board must leave to a move dialog; 0 if none is open.
pub(crate) fn docked_height(app: &App) -> u16 {
    let screen = Rect::new(0, 0, app.size.0, app.size.1);
    match app.popups.last() {
        Some(Popup::Dialog(dialog)) if dialog.board_move.is_some() => {
            screen.height.saturating_sub(lay_out_dialog(app, dialog, screen).area.y)
        }
        _ => 0,
    }
}

pub(super) fn name_label(dialog: &Dialog) -> String {
    format!("Type {} to arm: ", dialog.name_to_type)
}

/// Returns the width of the field for the name, with its label and some room for mistakes.
pub(super) fn name_field_width(dialog: &Dialog) -> u16 {
    (name_label(dialog).len() + dialog.name_to_type.len() + 4).min(1_000) as u16
}

fn dialog_lines(app: &App, dialog: &Dialog, width: usize) -> Vec<Line<'static>> {
    let mut lines =
        dialog.choice.as_ref().map(|choice| dialog_choice_lines(app, choice, width)).unwrap_or_default();
    match (&dialog.fence, &dialog.actions[..]) {
        (Some(question), _) => {
            lines.extend(fence::question_lines(app, question, dialog.shows_details, width));
        }
        (None, [ConfirmedAction::Attest(node)]) if !dialog.shows_details => {
            let plan = editor::plan_lines(dialog.plan.as_ref(), &app.theme);
            let has_failed = matches!(dialog.plan, Some(Err(_)));
            lines.extend(fence::attest_lines(app, node, plan, has_failed, width));
        }
        (None, _) => {}
    }
    if dialog.shows_details || !dialog.has_details() {
        lines.extend(section_lines(app, dialog, width));
    }
    if let Some(text) = describe_changed_subject(app, dialog) {
        push_wrapped(&mut lines, &app.theme, width, &text, TextRole::Warning);
    }
    lines
}

/// True for a cordon that moves nothing. "Nothing to do" would call it harmless, although it refuses later deploys.
fn is_plan_misleading(dialog: &Dialog) -> bool {
    let is_cordon = |action: &ConfirmedAction| matches!(action, ConfirmedAction::Command { command, .. } if matches!(**command, Command::Cordon { on: true, .. }));
    matches!(&dialog.plan, Some(Ok(plan)) if plan.lines.is_empty()) && dialog.actions.iter().any(is_cordon)
}

fn section_lines(app: &App, dialog: &Dialog, width: usize) -> Vec<Line<'static>> {
    let mut lines = Vec::new();
    let mut later_steps = Vec::new();
    for (heading, items) in &dialog.sections {
        push_labelled(&mut lines, app, width, heading, items);
        if heading == "WILL BE DONE"
            && !is_plan_misleading(dialog)
            && (dialog.plan.is_some() || dialog.plan_request(0).is_some())
        {
            let plan = editor::plan_lines(dialog.plan.as_ref(), &app.theme);
            // A long plan would push the other sections off the screen, so its routine steps follow at the end.
            let (steps, mut summary): (Vec<_>, Vec<_>) =
                plan.iter().cloned().partition(|(_, role)| *role == TextRole::Ok);
            if steps.len() > MAX_INLINE_STEPS {
                summary.push((format!("{} routine steps, listed at the end", steps.len()), TextRole::Ok));
                later_steps = steps;
            } else {
                summary = plan;
            }
            summary.sort_by_key(|(_, role)| *role != TextRole::Critical);
            push_labelled(&mut lines, app, width, "PLAN", &summary);
        }
    }
    let commands =
        dialog.actions.iter().filter_map(|action| action.to_shell_line(dialog.reason.text().trim()));
    let commands: Vec<_> =
        commands.filter(|line| !line.is_empty()).map(|line| (line, TextRole::Accent)).collect();
    push_labelled(&mut lines, app, width, "IN A SHELL", &commands);
    push_labelled(&mut lines, app, width, "STEPS", &later_steps);
    lines
}

/// Names the newest change to the dialog's subject after the revision to which the dialog is bound.
fn describe_changed_subject(app: &App, dialog: &Dialog) -> Option<String> {
    // A fence dialog follows the cluster until it is armed.
    if dialog.fence.is_some() && dialog.armed_left_ms(app.now_ms).is_none() {
        return None;
    }
    let bound = dialog.expected_revision?;
    let mut newer = app.view.as_ref()?.events.iter().rev().take_while(|event| event.revision > bound);
    let event = newer.find(|event| dialog.is_bound_to(&event.subject))?;
    Some(format!("{} has changed meanwhile, so this may be refused: {}", event.subject.name(), event.text))
}
