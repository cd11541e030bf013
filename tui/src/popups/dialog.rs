//! The confirmation dialog: exactly what will be done, the evidence, what happens otherwise, and how to undo it.
//!
//! A wrong attestation can make an exclusive service run twice, and a wrong choice of data abandons writes, so no stray
//! input may confirm a dialog. Cancel is the default, and neither enter nor the key that opened the dialog confirms it.
//! A `y` within a word does not count (see `typing`), and any other letter closes a dialog that `y` would confirm.
//! The dangerous actions require a name that is typed, not pasted, followed by ctrl-x within `CONFIRM_WINDOW_MS`.

use crossterm::event::KeyEvent;
use quorate_model::ids::NodeId;
use quorate_paint::chord::Chord;
use quorate_paint::format;
use quorate_paint::input::TextInput;
use quorate_paint::surface::{split_bottom, split_left, split_top};
use quorate_paint::theme::TextRole;
use quorate_view::Severity;
use ratatui::layout::Rect;
use ratatui::text::{Line, Span};
use unicode_width::UnicodeWidthStr;

use crate::actions::cluster::change_silence_span;
use crate::actions::confirm::run_confirmed;
use crate::actions::services::ask_migrate;
use crate::app::App;
use crate::canvas::Canvas;
use crate::commands::Confirmation;
use crate::msg::CockpitRequest;
use crate::popup_state::Popup;
use crate::popup_state::dialog::{BoardMove, ConfirmedAction, Dialog};
use crate::popup_state::picker::find_broken_constraint;
use crate::popups::dialog_layout::{DialogLayout, lay_out_dialog, name_field_width, name_label};
use crate::popups::fence;
use crate::typing::{HeldAction, KeyKind};

/// The space between two keys, or two fields, in the foot of a dialog.
const GAP: &str = "   ";

pub(crate) fn on_key(app: &mut App, mut dialog: Box<Dialog>, key: KeyEvent) -> Vec<CockpitRequest> {
    let chord = Chord::from(key);
    if chord.is_key("esc") || (!dialog.needs_typing() && (chord.is_key("n") || chord.is_key("q"))) {
        app.show_notice(Severity::Notice, "nothing was done");
        return Vec::new();
    }
    let step = isize::from(chord.is_any_of(&["right", "l", "L"]))
        - isize::from(chord.is_any_of(&["left", "h", "H"]));
    if let Some(BoardMove { slot, from, to }) = dialog.board_move.take_if(|_| step != 0) {
        let mut nodes: Vec<&NodeId> = app.board.columns.iter().map(|column| &column.nodes[0]).collect();
        nodes.retain(|name| {
            let pair = app.find_service(&slot.service).zip(app.find_node(name));
            Some(*name) == from.as_ref()
                || pair.is_none_or(|(service, node)| find_broken_constraint(service, node).is_none())
        });
        let at = nodes.iter().position(|node| Some(*node) == to.as_ref().or(from.as_ref())).unwrap_or(0);
        let next = nodes.get((at as isize + step).rem_euclid(nodes.len().max(1) as isize) as usize);
        let to = next.copied().filter(|next| Some(*next) != from.as_ref()).cloned();
        ask_migrate(app, slot, from, to, dialog.opened_by);
        return Vec::new();
    }
    if step != 0 && change_silence_span(app, &dialog, step) {
        return Vec::new();
    }
    dialog.refusal = fence::explain_refusal(app, &dialog);
    if dialog.refusal.is_some() {
        dialog.armed_at_ms = None;
    }
    let confirms = if dialog.needs_typing() { chord.is_key("ctrl-x") } else { chord.is_key("y") };
    if confirms && chord == dialog.opened_by {
        app.show_notice(Severity::Notice, "the key that opened a question never confirms it");
    } else if confirms && !dialog.needs_typing() {
        return hold_answer(app, dialog);
    } else if confirms && dialog.armed_left_ms(app.now_ms).is_some() {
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
        let layout = lay_out_dialog(app, &dialog, Rect::new(0, 0, app.size.0, app.size.1));
        let page = layout.area.height.saturating_sub(layout.foot_height + 2);
        let most = layout.lines.len().saturating_sub(usize::from(page));
        let forth = chord.is_key("pagedown") || chord.is_key("down");
        let to = if forth { dialog.scroll + step } else { dialog.scroll.saturating_sub(step) };
        dialog.scroll = to.min(most);
    } else if dialog.needs_typing() {
        if dialog.has_details() && chord.is_key("ctrl-e") {
            dialog.shows_details = !dialog.shows_details;
            dialog.scroll = 0;
        }
        type_into(&mut dialog, key, chord);
        dialog.update_armed(app.now_ms);
    } else if let KeyKind::Character(character) = KeyKind::of(key)
        && !dialog.is_confirmed_early
        && chord != dialog.opened_by
    {
        app.show_notice(
            Severity::Notice,
            format!("nothing was done: only y confirms, and {character:?} was pressed"),
        );
        return Vec::new();
    }
    app.popups.push(Popup::Dialog(dialog));
    Vec::new()
}

fn hold_answer(app: &mut App, mut dialog: Box<Dialog>) -> Vec<CockpitRequest> {
    dialog.is_answer_held = app.typing.hold(HeldAction::Confirmation);
    dialog.follows_text = !dialog.is_answer_held;
    // A plan that arrives while the answer is held has not been read either.
    let needs_plan = dialog.is_answer_held && dialog.awaits_plan();
    dialog.is_confirmed_early = needs_plan;
    app.popups.push(Popup::Dialog(dialog));
    needs_plan.then(|| app.ask_for_plan()).flatten().into_iter().collect()
}

/// Removes the dialog whose answer is held back.
pub(crate) fn take_answered(app: &mut App) -> Option<Box<Dialog>> {
    match app.popups.pop_if(|popup| matches!(popup, Popup::Dialog(it) if it.is_answer_held)) {
        Some(Popup::Dialog(dialog)) => Some(dialog),
        _ => None,
    }
}

/// Carries out the dialog whose answer was held back, or lets it wait for its plan.
pub(crate) fn accept_answer(app: &mut App) -> Vec<CockpitRequest> {
    let Some(mut dialog) = take_answered(app) else { return Vec::new() };
    if !dialog.is_confirmed_early {
        return run_confirmed(app, *dialog);
    }
    dialog.is_answer_held = false;
    app.popups.push(Popup::Dialog(dialog));
    finish_early_confirmation(app)
}

/// Carries out a dialog that was confirmed before its plan arrived, unless the plan has something to be read first.
pub(crate) fn finish_early_confirmation(app: &mut App) -> Vec<CockpitRequest> {
    let is_due = |popup: &mut Popup| matches!(popup, Popup::Dialog(it) if it.is_confirmed_early && !it.is_answer_held && it.plan.is_some());
    let Some(Popup::Dialog(mut dialog)) = app.popups.pop_if(is_due) else { return Vec::new() };
    if matches!(&dialog.plan, Some(Ok(plan)) if plan.lines.iter().all(|line| line.level < Severity::Warning))
    {
        return run_confirmed(app, *dialog);
    }
    dialog.is_confirmed_early = false;
    dialog.needs_second_confirmation = true;
    dialog.shows_details = true;
    app.popups.push(Popup::Dialog(dialog));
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

pub(crate) fn draw(canvas: &mut Canvas<'_>, screen: Rect, app: &App, dialog: &Dialog) {
    let DialogLayout { area, lines, foot_height } = lay_out_dialog(app, dialog, screen);
    let role =
        if dialog.confirmation >= Confirmation::TypeName { TextRole::Critical } else { TextRole::Warning };
    let inner = canvas.draw_box(area, &dialog.title, role);
    let (top, foot) = split_bottom(inner, foot_height);
    let over = lines.len().saturating_sub(usize::from(top.height));
    let scroll = dialog.scroll.min(over);
    canvas.draw_lines(top, &lines, scroll);
    if over > scroll && top.height > 0 {
        let more = format::count_noun(over + 1 - scroll, "more line");
        let text = format!("{} {more}: down, pagedown", canvas.glyphs().cut);
        let last = split_bottom(top, 1).1;
        canvas.fill_area(last, TextRole::Base);
        canvas.draw_text(last, 0, &text, TextRole::Warning);
    }
    let (fields, keys) = split_bottom(foot, 1);
    draw_fields(canvas, fields, dialog);
    let spans: Vec<Span<'_>> =
        list_keys(app, dialog).into_iter().map(|(text, role)| canvas.styled_span(text, role)).collect();
    canvas.draw_line(keys, 0, &Line::from(spans));
}

/// Returns the parts of the last row: what confirms the dialog now, and the other keys.
fn list_keys(app: &App, dialog: &Dialog) -> Vec<(String, TextRole)> {
    let mut parts = Vec::new();
    let mut add = |key: &str, text: &str, role: TextRole| {
        parts.push((key.to_owned(), TextRole::Key));
        parts.push((format!("{text}{GAP}"), role));
    };
    if dialog.board_move.is_some() {
        add("left right", ": node", TextRole::Base);
    }
    let awaits_preview = dialog.fence.as_ref().is_some_and(|question| question.answer.is_none());
    match dialog.armed_left_ms(app.now_ms) {
        _ if dialog.is_answer_held => add("", "confirmed", TextRole::Notice),
        _ if dialog.follows_text => {
            add("", "NOT DONE: that looked like typing; press y again", TextRole::Alert);
        }
        _ if dialog.is_confirmed_early => add("", "confirmed; waiting for the plan", TextRole::Notice),
        _ if !dialog.needs_typing() && dialog.needs_second_confirmation => {
            add("", "NOT DONE: read the plan, then press y again", TextRole::Alert);
        }
        _ if !dialog.needs_typing() => add("y", ": yes, do it", TextRole::Base),
        _ if awaits_preview && app.view.as_ref().is_some_and(|view| view.standing.quorum) => {
            add("", "waiting for the preview", TextRole::Dim);
        }
        _ if fence::explain_refusal(app, dialog).is_some() => {
            add("", "cannot be confirmed now", TextRole::Critical);
        }
        Some(_) if dialog.needs_second_confirmation => {
            add("", "NOT DONE: read the plan, then ctrl-x again", TextRole::Alert);
        }
        Some(ms) => {
            let armed = format!(" {} (armed for {})", name_action(dialog), format::time_left(ms));
            add("ctrl-x", &armed, TextRole::Critical);
        }
        None => add("", &format!("ctrl-x {} once armed", name_action(dialog)), TextRole::Dim),
    }
    if dialog.has_details() {
        add("ctrl-e", if dialog.shows_details { " less" } else { " evidence and steps" }, TextRole::Base);
    }
    let is_crowded = dialog.has_details() || dialog.needs_second_confirmation || dialog.follows_text;
    add("esc", if is_crowded { " cancels" } else { " cancels (default)" }, TextRole::Base);
    parts
}

fn name_action(dialog: &Dialog) -> &'static str {
    match dialog.actions[..] {
        [ConfirmedAction::Fence(_)] => "fences",
        [ConfirmedAction::Attest(_)] => "attests",
        _ => "confirms",
    }
}

/// Draws the field for the name, and that for the reason beside it or, if the area has two rows, below it.
fn draw_fields(canvas: &mut Canvas<'_>, area: Rect, dialog: &Dialog) {
    let (first, second) = split_top(area, 1);
    let (name, beside) = split_left(first, name_field_width(dialog), GAP.len() as u16);
    draw_input(canvas, name, &name_label(dialog), &dialog.typed_name, !dialog.editing_reason);
    if dialog.confirmation == Confirmation::TypeNameAndReason {
        let reason = if second.is_empty() { beside } else { second };
        draw_input(canvas, reason, "Reason (tab): ", &dialog.reason, dialog.editing_reason);
    }
}

fn draw_input(canvas: &mut Canvas<'_>, area: Rect, label: &str, input: &TextInput, focused: bool) {
    let (label_area, field) = split_left(area, label.len().min(1_000) as u16, 0);
    canvas.draw_text(label_area, 0, label, if focused { TextRole::Title } else { TextRole::Dim });
    canvas.fill_area(field, TextRole::Input);
    // A long text scrolls, so that the cursor stays in the field.
    let hidden = (input.cursor_column() + 1).saturating_sub(usize::from(field.width));
    let text = input.text();
    let start =
        text.char_indices().map(|(at, _)| at).find(|at| text[..*at].width() >= hidden).unwrap_or(text.len());
    canvas.draw_text(field, 0, &text[start..], TextRole::Input);
    if focused {
        canvas.place_cursor(field, 0, input.cursor_column().saturating_sub(text[..start].width()));
    }
}
