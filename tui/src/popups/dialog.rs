//! The dialog before anything is changed: exactly what will be done, the evidence, what happens otherwise, and how to
//! undo it. Cancel is the default; neither enter nor the key that opened it confirms.

use crossterm::event::KeyEvent;
use quorate_core::command::Command;
use quorate_core::ids::{NodeId, Revision, SlotId};
use quorate_core::view::Severity;
use ratatui::layout::Rect;
use ratatui::text::{Line, Span};

use super::{Popup, editor, fence};
use crate::actions;
use crate::app::App;
use crate::canvas::{Canvas, centered_area, split_bottom, split_top};
use crate::commands::Confirmation;
use crate::format;
use crate::input::TextInput;
use crate::keymap::Chord;
use crate::msg::{CockpitRequest, DemoAction, PlanPreview};
use crate::popups::why::push_section;
use crate::shell_line::shell_line;
use crate::theme::TextRole;

/// For how long ctrl-x confirms once the input is complete.
const CONFIRM_WINDOW_MS: u64 = 15_000;

/// One thing that is done on confirmation, and nothing else is.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum ConfirmedAction {
    Command {
        what: String,
        shell_line: String,
        command: Box<Command>,
    },
    /// Needs the reason that is typed.
    Fence(NodeId),
    Attest(NodeId),
    Demo(DemoAction, NodeId),
    Leave,
    StopNode,
}

impl ConfirmedAction {
    pub fn to_shell_line(&self, reason: &str) -> Option<String> {
        match self {
            Self::Command { shell_line, .. } => Some(shell_line.clone()),
            Self::Fence(node) => {
                shell_line(&Command::Fence { node: node.clone(), reason: reason.to_owned() })
            }
            Self::Attest(node) => {
                shell_line(&Command::AttestDead { node: node.clone(), reason: reason.to_owned() })
            }
            Self::Demo(action, node) => Some(format!("quorate demo ctl {} {node}", action.control_name())),
            Self::Leave | Self::StopNode => None,
        }
    }
}

/// A move whose target the arrows choose among the board's columns.
#[derive(Debug, Clone)]
pub(crate) struct BoardMove {
    pub slot: SlotId,
    pub from: Option<NodeId>,
    /// `None` leaves it to the planner.
    pub to: Option<NodeId>,
}

/// A dialog.
#[derive(Debug, Clone)]
pub(crate) struct Dialog {
    pub title: String,
    pub confirmation: Confirmation,
    /// The key that opened it never confirms it.
    pub opened_by: Chord,
    pub actions: Vec<ConfirmedAction>,
    /// The revision all of it was read from; what is submitted is bound to it.
    pub expected_revision: Option<Revision>,
    /// What has to be typed, for `TypeName` and `TypeNameAndReason`.
    pub name_to_type: String,
    /// Headed lists: what will be done, evidence, what happens otherwise, the way back.
    pub sections: Vec<(String, Vec<(String, TextRole)>)>,
    pub typed_name: TextInput,
    pub reason: TextInput,
    pub editing_reason: bool,
    pub scroll: usize,
    /// When the name, and a reason if one is needed, were complete.
    pub armed_at_ms: Option<u64>,
    /// Comes from the editor, which then closes with it.
    pub from_editor: bool,
    /// For a fencing: what the planner makes of it.
    pub fence: Option<fence::FenceQuestion>,
    /// The number under which the planner was asked what it leads to, and the answer.
    pub plan_id: Option<u64>,
    pub plan: Option<Result<PlanPreview, String>>,
    pub board_move: Option<BoardMove>,
    /// Why it cannot be confirmed, whatever is typed.
    refusal: Option<String>,
}

impl Dialog {
    pub fn new(
        title: impl Into<String>,
        confirmation: Confirmation,
        opened_by: Chord,
        actions: Vec<ConfirmedAction>,
    ) -> Dialog {
        Dialog {
            title: title.into(),
            confirmation,
            opened_by,
            actions,
            expected_revision: None,
            name_to_type: String::new(),
            sections: Vec::new(),
            typed_name: TextInput::default(),
            reason: TextInput::default(),
            editing_reason: false,
            scroll: 0,
            armed_at_ms: None,
            from_editor: false,
            fence: None,
            refusal: None,
            plan_id: None,
            plan: None,
            board_move: None,
        }
    }

    pub fn with_section(mut self, heading: &str, items: Vec<(String, TextRole)>) -> Dialog {
        if !items.is_empty() {
            self.sections.push((heading.to_owned(), items));
        }
        self
    }

    /// The question for the planner, while it has no answer and there is anything to plan.
    pub fn plan_request(&self, id: u64) -> Option<CockpitRequest> {
        let (mut commands, mut specs) = (Vec::new(), Vec::new());
        for action in self.actions.iter().filter(|_| self.plan.is_none()) {
            if let ConfirmedAction::Attest(node) = action {
                commands.push(Command::AttestDead { node: node.clone(), reason: "what if".to_owned() });
            }
            let ConfirmedAction::Command { command, .. } = action else { continue };
            match &**command {
                Command::Deploy { spec } => specs.push(spec.to_yaml()),
                Command::DeployServices { specs: all } => specs.extend(all.iter().map(|spec| spec.to_yaml())),
                Command::Silence { .. } | Command::SteerJob(..) => {}
                other => commands.push(other.clone()),
            }
        }
        let deployment =
            (!specs.is_empty()).then(|| CockpitRequest::PreviewPlan { id, spec: specs.join("---\n") });
        deployment.or((!commands.is_empty()).then_some(CockpitRequest::PreviewCommands { id, commands }))
    }

    fn needs_typing(&self) -> bool {
        matches!(self.confirmation, Confirmation::TypeName | Confirmation::TypeNameAndReason)
    }

    fn is_complete(&self) -> bool {
        let reason = self.confirmation != Confirmation::TypeNameAndReason
            || self.reason.text().trim().chars().count() >= 3;
        self.typed_name.text() == self.name_to_type && reason && self.refusal.is_none()
    }

    pub fn paste(&mut self, text: &str) {
        // A pasted name would defeat the typing; a pasted reason is welcome.
        if self.editing_reason {
            self.reason.paste(text);
        }
    }

    fn update_armed(&mut self, now_ms: u64) {
        match (self.is_complete(), self.armed_at_ms) {
            (true, None) => self.armed_at_ms = Some(now_ms),
            (false, _) => self.armed_at_ms = None,
            (true, Some(_)) => {}
        }
    }

    /// Milliseconds for which ctrl-x still confirms.
    pub fn armed_left_ms(&self, now_ms: u64) -> Option<u64> {
        let left = (self.armed_at_ms? + CONFIRM_WINDOW_MS).saturating_sub(now_ms);
        (left > 0).then_some(left)
    }
}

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
        actions::ask_migrate(app, slot, from, to, dialog.opened_by);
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
        return actions::run_confirmed(app, *dialog);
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
    let most = if dialog.fence.is_some() { 140 } else { 100 };
    most.min(columns.saturating_sub(2))
}

fn dialog_lines(app: &App, dialog: &Dialog) -> Vec<Line<'static>> {
    let inside = usize::from(dialog_width(app.size.0, dialog).saturating_sub(4));
    let mut lines: Vec<Line<'static>> = Vec::new();
    if let Some(question) = &dialog.fence {
        lines.extend(fence::question_lines(app, question, inside));
    }
    for (heading, items) in &dialog.sections {
        push_labelled(&mut lines, app, inside, heading, items);
        if heading == "WILL BE DONE" && (dialog.plan.is_some() || dialog.plan_request(0).is_some()) {
            push_labelled(
                &mut lines,
                app,
                inside,
                "PLAN",
                &editor::plan_lines(dialog.plan.as_ref(), &app.theme),
            );
        }
    }
    let commands =
        dialog.actions.iter().filter_map(|action| action.to_shell_line(dialog.reason.text().trim()));
    push_labelled(
        &mut lines,
        app,
        inside,
        "IN A SHELL",
        &commands.map(|line| (line, TextRole::Accent)).collect::<Vec<_>>(),
    );
    let newest = app.view.as_ref().and_then(|view| view.events.last()).map(|event| event.revision);
    if dialog.expected_revision.is_some() && dialog.expected_revision < newest {
        let text = "the cluster changed since this was read: it is refused if that concerns it";
        push_labelled(&mut lines, app, inside, "", &[(text.to_owned(), TextRole::Dim)]);
    }
    lines
}

/// Adds items with their heading at the left of the first; a long heading has a line of its own.
fn push_labelled(
    out: &mut Vec<Line<'static>>,
    app: &App,
    width: usize,
    mut heading: &str,
    items: &[(String, TextRole)],
) {
    const LABEL_WIDTH: usize = 12;
    let mut lines = Vec::new();
    push_section(&mut lines, &app.theme, width.saturating_sub(LABEL_WIDTH), "", items);
    let label = |text: &str| Span::styled(format!("{text:LABEL_WIDTH$}"), app.theme.style_for(TextRole::Dim));
    if heading.len() > LABEL_WIDTH {
        out.push(label(std::mem::take(&mut heading)).into());
    }
    out.extend(lines.into_iter().map(|line| {
        Line::from(vec![label(std::mem::take(&mut heading)), Span::styled(line.to_string(), line.style)])
    }));
}

/// The rows at the bottom that the dialog of a move on the board takes.
pub(crate) fn docked_height(screen_height: u16) -> u16 {
    (screen_height / 2).min(12)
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
            canvas.styled_span("cannot be confirmed as it stands     ", TextRole::Critical),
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
