//! The confirmation dialog: exactly what will be done, the evidence, what happens otherwise, and how to undo it.
//!
//! A wrong attestation can make an exclusive service run twice, and a wrong choice of data abandons writes, so no stray
//! input may confirm a dialog. Cancel is the default, and neither enter nor the key that opened the dialog confirms it.
//! The dangerous actions require a name that is typed, not pasted, followed by ctrl-x within `CONFIRM_WINDOW_MS`.

use crossterm::event::KeyEvent;
use quorate_model::ids::NodeId;
use quorate_view::Severity;
use ratatui::layout::Rect;
use ratatui::text::Line;

use crate::actions::confirm::run_confirmed;
use crate::actions::services::ask_migrate;
use crate::app::App;
use crate::canvas::{Canvas, centered_area, split_bottom, split_top};
use crate::commands::Confirmation;
use crate::format;
use crate::input::TextInput;
use crate::keymap::Chord;
use crate::msg::CockpitRequest;
use crate::popup_state::Popup;
use crate::popup_state::dialog::{BoardMove, Dialog, docked_height};
use crate::popups::{editor, fence};
use crate::theme::TextRole;
use crate::widgets::explanation::push_labelled;

/// The most routine steps of a plan that are listed above the other sections.
const MAX_INLINE_STEPS: usize = 10;

pub(crate) fn on_key(app: &mut App, mut dialog: Box<Dialog>, key: KeyEvent) -> Vec<CockpitRequest> {
    let chord = Chord::from(key);
    if chord.is_key("esc") || (!dialog.needs_typing() && (chord.is_key("n") || chord.is_key("q"))) {
        app.show_notice(Severity::Notice, "nothing was done");
        return Vec::new();
    }
    let step = isize::from(chord.is_any_of(&["right", "l", "L"]))
        - isize::from(chord.is_any_of(&["left", "h", "H"]));
    if let Some(BoardMove { slot, from, to }) = dialog.board_move.take_if(|_| step != 0) {
        let nodes: Vec<&NodeId> = app.board.columns.iter().map(|column| &column.nodes[0]).collect();
        let at = nodes.iter().position(|node| Some(*node) == to.as_ref().or(from.as_ref())).unwrap_or(0);
        let next = nodes.get((at as isize + step).rem_euclid(nodes.len().max(1) as isize) as usize);
        let to = next.copied().filter(|next| Some(*next) != from.as_ref()).cloned();
        ask_migrate(app, slot, from, to, dialog.opened_by);
        return Vec::new();
    }
    dialog.refusal = fence::explain_refusal(app, &dialog);
    if dialog.refusal.is_some() {
        dialog.armed_at_ms = None;
    }
    let confirms = if dialog.needs_typing() { chord.is_key("ctrl-x") } else { chord.is_key("y") };
    if confirms && chord == dialog.opened_by {
        app.show_notice(Severity::Notice, "the key that opened a question never confirms it");
    } else if confirms && (!dialog.needs_typing() || dialog.armed_left_ms(app.now_ms).is_some()) {
        if !dialog.awaits_plan() {
            return run_confirmed(app, *dialog);
        }
        dialog.is_confirmed_early = true;
        app.popups.push(Popup::Dialog(dialog));
        return app.ask_for_plan().into_iter().collect();
    } else if confirms {
        let expired = dialog.armed_at_ms.is_some();
        let name = dialog.name_to_type.clone();
        if expired {
            dialog.typed_name = TextInput::default();
            dialog.armed_at_ms = None;
            dialog.editing_reason = false;
        }
        let why =
            if expired { "too late: type it again".to_owned() } else { explain_missing(&dialog, &name) };
        app.show_notice(Severity::Warning, why);
    } else if chord.is_key("enter") {
        app.show_notice(Severity::Notice, "enter never confirms");
    } else if chord.is_key("pagedown") || chord.is_key("pageup") || chord.is_key("down") || chord.is_key("up")
    {
        let step = if chord.is_key("down") || chord.is_key("up") { 1 } else { 8 };
        let most = dialog_lines(app, &dialog).len().saturating_sub(1);
        let forth = chord.is_key("pagedown") || chord.is_key("down");
        let to = if forth { dialog.scroll + step } else { dialog.scroll.saturating_sub(step) };
        dialog.scroll = to.min(most);
    } else if dialog.needs_typing() {
        type_into(&mut dialog, key, chord);
        dialog.update_armed(app.now_ms);
    }
    app.popups.push(Popup::Dialog(dialog));
    Vec::new()
}

/// Carries out a dialog that was confirmed before its plan arrived, unless the plan has something to be read first.
pub(crate) fn finish_early_confirmation(app: &mut App) -> Vec<CockpitRequest> {
    let is_due =
        |popup: &mut Popup| matches!(popup, Popup::Dialog(it) if it.is_confirmed_early && it.plan.is_some());
    let Some(Popup::Dialog(mut dialog)) = app.popups.pop_if(is_due) else { return Vec::new() };
    if matches!(&dialog.plan, Some(Ok(plan)) if plan.lines.iter().all(|line| line.level < Severity::Warning))
    {
        return run_confirmed(app, *dialog);
    }
    dialog.is_confirmed_early = false;
    app.popups.push(Popup::Dialog(dialog));
    app.show_notice(Severity::Warning, "the plan has a warning: read it, then confirm again");
    Vec::new()
}

fn explain_missing(dialog: &Dialog, name: &str) -> String {
    if let Some(refusal) = &dialog.refusal {
        refusal.clone()
    } else if dialog.typed_name.text() == name {
        "a reason of three letters or more is needed".to_owned()
    } else {
        format!("type {name} first")
    }
}

fn type_into(dialog: &mut Dialog, key: KeyEvent, chord: Chord) {
    if chord.is_key("tab") || chord.is_key("backtab") {
        dialog.editing_reason =
            dialog.confirmation == Confirmation::TypeNameAndReason && !dialog.editing_reason;
    } else if dialog.editing_reason {
        dialog.reason.type_key(key);
    } else {
        dialog.typed_name.type_key(key);
    }
}

fn dialog_width(columns: u16, dialog: &Dialog) -> u16 {
    if dialog.board_move.is_some() {
        return columns;
    }
    let most = if dialog.confirmation == Confirmation::TypeNameAndReason { 140 } else { 100 };
    // A margin of a few columns would show only fragments of the screen below.
    if columns < most + 8 { columns } else { most }
}

fn dialog_lines(app: &App, dialog: &Dialog) -> Vec<Line<'static>> {
    let inside = usize::from(dialog_width(app.size.0, dialog).saturating_sub(4));
    let mut lines: Vec<Line<'static>> = Vec::new();
    if let Some(question) = &dialog.fence {
        lines.extend(fence::question_lines(app, question, inside));
    }
    let mut later_steps = Vec::new();
    for (heading, items) in &dialog.sections {
        push_labelled(&mut lines, app, inside, heading, items);
        if heading == "WILL BE DONE" && (dialog.plan.is_some() || dialog.plan_request(0).is_some()) {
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
            push_labelled(&mut lines, app, inside, "PLAN", &summary);
        }
    }
    let commands =
        dialog.actions.iter().filter_map(|action| action.to_shell_line(dialog.reason.text().trim()));
    let commands: Vec<_> = commands.map(|line| (line, TextRole::Accent)).collect();
    push_labelled(&mut lines, app, inside, "IN A SHELL", &commands);
    let newest = app.view.as_ref().and_then(|view| view.events.last()).map(|event| event.revision);
    if dialog.expected_revision.is_some() && dialog.expected_revision < newest {
        let text = "The cluster has changed since this dialog opened. If that affects the action, it will be refused.";
        push_labelled(&mut lines, app, inside, "", &[(text.to_owned(), TextRole::Dim)]);
    }
    push_labelled(&mut lines, app, inside, "STEPS", &later_steps);
    lines
}

pub(crate) fn draw(canvas: &mut Canvas<'_>, area: Rect, app: &App, dialog: &Dialog) {
    let lines = dialog_lines(app, dialog);
    let foot = foot_height(dialog);
    let height = (lines.len() as u16 + foot + 2).min(area.height);
    let role =
        if dialog.confirmation >= Confirmation::TypeName { TextRole::Critical } else { TextRole::Warning };
    let place = match dialog.board_move {
        Some(_) => split_bottom(area, docked_height(area.height)).1,
        None => centered_area(area, dialog_width(area.width, dialog), height),
    };
    let inner = canvas.draw_box(place, &dialog.title, role);
    let (top, bottom) = split_top(inner, inner.height.saturating_sub(foot));
    let over = lines.len().saturating_sub(usize::from(top.height));
    let scroll = dialog.scroll.min(over);
    canvas.draw_lines(top, &lines, scroll);
    if over > scroll && top.height > 0 {
        let more = format::count_noun(over + 1 - scroll, "more line");
        let text = format!("{} {more}: down, pagedown", canvas.glyphs().cut);
        let last = Rect { y: top.y + top.height - 1, height: 1, ..top };
        canvas.fill_area(last, TextRole::Base);
        canvas.draw_text(last, 0, &text, TextRole::Warning);
    }
    draw_foot(canvas, bottom, app, dialog);
}

fn foot_height(dialog: &Dialog) -> u16 {
    match dialog.confirmation {
        Confirmation::TypeNameAndReason => 3,
        Confirmation::TypeName => 2,
        Confirmation::ReadOnly | Confirmation::Immediate | Confirmation::PressY => 1,
    }
}

fn draw_foot(canvas: &mut Canvas<'_>, area: Rect, app: &App, dialog: &Dialog) {
    if dialog.is_confirmed_early {
        return canvas.draw_text(
            area,
            0,
            "confirmed; waiting for the plan     esc cancels",
            TextRole::Notice,
        );
    }
    if !dialog.needs_typing() {
        let (arrows, choose) =
            if dialog.board_move.is_some() { ("left right", ": choose the node     ") } else { ("", "") };
        let line = Line::from(vec![
            canvas.styled_span(arrows, TextRole::Key),
            canvas.styled_span(choose, TextRole::Base),
            canvas.styled_span("y", TextRole::Key),
            canvas.styled_span(": yes, do it     ", TextRole::Base),
            canvas.styled_span("esc", TextRole::Key),
            canvas.styled_span(" cancels (default)", TextRole::Base),
        ]);
        canvas.draw_line(area, 0, &line);
        return;
    }
    let label = format!("type {} to arm: ", dialog.name_to_type);
    draw_input(canvas, area, 0, &label, &dialog.typed_name, !dialog.editing_reason);
    if dialog.confirmation == Confirmation::TypeNameAndReason {
        draw_input(canvas, area, 1, "reason (tab): ", &dialog.reason, dialog.editing_reason);
    }
    let left = dialog.armed_left_ms(app.now_ms);
    if fence::explain_refusal(app, dialog).is_some() {
        let line = Line::from(vec![
            canvas.styled_span("cannot be confirmed now     ", TextRole::Critical),
            canvas.styled_span("esc", TextRole::Key),
            canvas.styled_span(" cancels", TextRole::Base),
        ]);
        canvas.draw_line(area, foot_height(dialog) - 1, &line);
        return;
    }
    let mut spans =
        vec![canvas.styled_span("ctrl-x", if left.is_some() { TextRole::Key } else { TextRole::Dim })];
    spans.push(match left {
        Some(ms) => {
            let left = format::time_left(ms);
            canvas.styled_span(format!(": yes, do it (armed for {left})     "), TextRole::Critical)
        }
        None if dialog.confirmation == Confirmation::TypeNameAndReason => {
            canvas.styled_span(" works once name and reason are typed     ", TextRole::Dim)
        }
        None => canvas.styled_span(" works once armed     ", TextRole::Dim),
    });
    spans.push(canvas.styled_span("esc", TextRole::Key));
    spans.push(canvas.styled_span(" cancels (default)", TextRole::Base));
    canvas.draw_line(area, foot_height(dialog) - 1, &Line::from(spans));
}

fn draw_input(canvas: &mut Canvas<'_>, area: Rect, row: u16, label: &str, input: &TextInput, focused: bool) {
    let text = format!("{:<28}", input.text());
    let line = Line::from(vec![
        canvas.styled_span(label.to_owned(), if focused { TextRole::Title } else { TextRole::Dim }),
        canvas.styled_span(text, TextRole::Input),
    ]);
    canvas.draw_line(area, row, &line);
    if focused {
        canvas.place_cursor(area, row, label.len() + input.cursor_column());
    }
}
