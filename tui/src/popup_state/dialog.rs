//! The state of a confirmation dialog: its actions, its text, and what the operator has typed.

use quorate_model::event_kinds::EventSubject;
use quorate_model::ids::{NodeId, Revision, SlotId};
use quorate_paint::chord::Chord;
use quorate_paint::input::TextInput;
use quorate_paint::theme::TextRole;
use quorate_state::command::{Command, RolloutAction, shell_line};
use quorate_state::plan_report::ChoiceAction;

use crate::commands::Confirmation;
use crate::deploy_messages::{DeployOrder, DeployRequest};
use crate::hidden_input::HiddenInput;
use crate::msg::{CockpitRequest, DemoAction, FenceForecast, PlanPreview};

/// For how long ctrl-x confirms once the input is complete.
const CONFIRM_WINDOW_MS: u64 = 15_000;

/// An action that is carried out on confirmation. A dialog does nothing beyond its actions.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum ConfirmedAction {
    Command {
        what: String,
        shell_line: String,
        command: Box<Command>,
    },
    /// Becomes a command only on confirmation, because the command needs the typed reason.
    Fence(NodeId),
    Attest(NodeId),
    Demo(DemoAction, NodeId),
    /// A command of the command line.
    Program {
        what: String,
        shell_line: String,
        words: Vec<String>,
        has_plan: bool,
    },
    Deploy {
        what: String,
        shell_line: String,
        order: Box<DeployOrder>,
    },
    /// A shell inside this instance.
    Shell(String),
    Leave,
    StopNode,
}

impl ConfirmedAction {
    pub fn to_shell_line(&self, reason: &str) -> Option<String> {
        match self {
            Self::Command { shell_line, .. }
            | Self::Program { shell_line, .. }
            | Self::Deploy { shell_line, .. } => Some(shell_line.clone()),
            Self::Shell(instance) => Some(format!("quorate exec {instance}")),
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

/// A migration whose target is chosen among the board's columns with the arrow keys.
#[derive(Debug, Clone)]
pub(crate) struct BoardMove {
    pub slot: SlotId,
    pub from: Option<NodeId>,
    /// The target node; `None` lets the planner choose.
    pub to: Option<NodeId>,
}

#[derive(Debug, Clone)]
pub(crate) struct Dialog {
    pub title: String,
    pub confirmation: Confirmation,
    /// The key that opened the dialog, which never confirms it.
    pub opened_by: Chord,
    pub actions: Vec<ConfirmedAction>,
    /// The revision on which the dialog's content is based. Submitted commands are bound to this revision.
    pub expected_revision: Option<Revision>,
    /// What has to be typed, for `TypeName` and `TypeNameAndReason`.
    pub name_to_type: String,
    /// Lists with headings: what will be done, the evidence, what happens otherwise, and how to undo it.
    pub sections: Vec<(String, Vec<(String, TextRole)>)>,
    /// The choice that the dialog carries out. If the view has a decision about it, the dialog shows its table.
    pub choice: Option<ChoiceAction>,
    pub typed_name: TextInput,
    pub reason: TextInput,
    pub editing_reason: bool,
    pub scroll: usize,
    /// When the typed name, and the reason if required, became complete.
    pub armed_at_ms: Option<u64>,
    /// True if the editor opened this dialog. Confirming then closes the editor too.
    pub from_editor: bool,
    /// The planner's forecast, for a fence dialog.
    pub fence: Option<FenceQuestion>,
    /// The id of the preview request. Its answer is stored in `plan`.
    pub plan_id: Option<u64>,
    pub plan: Option<Result<PlanPreview, String>>,
    /// True while `y` is held back, in case it turns out to be a part of a word.
    pub is_answer_held: bool,
    /// True if a `y` did not count, because the keys before it looked like text.
    pub follows_text: bool,
    /// True if the dialog was confirmed before its plan arrived.
    pub is_confirmed_early: bool,
    /// True if that confirmation did not count, because the plan has something to be read first.
    pub needs_second_confirmation: bool,
    /// True if a dialog that opens in short shows its evidence and steps.
    pub shows_details: bool,
    pub board_move: Option<BoardMove>,
    /// Why the dialog cannot be confirmed, whatever is typed.
    pub refusal: Option<String>,
    /// The standard input of the dialog's program.
    pub input: Option<HiddenInput>,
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
            choice: None,
            typed_name: TextInput::default(),
            reason: TextInput::default(),
            editing_reason: false,
            scroll: 0,
            armed_at_ms: None,
            from_editor: false,
            fence: None,
            refusal: None,
            input: None,
            plan_id: None,
            plan: None,
            board_move: None,
            is_answer_held: false,
            follows_text: false,
            is_confirmed_early: false,
            needs_second_confirmation: false,
            shows_details: false,
        }
    }

    pub fn with_section(mut self, heading: &str, items: Vec<(String, TextRole)>) -> Dialog {
        if !items.is_empty() {
            self.sections.push((heading.to_owned(), items));
        }
        self
    }

    /// Returns the preview request, if the dialog has no plan yet and has actions that can be previewed.
    pub fn plan_request(&self, id: u64) -> Option<CockpitRequest> {
        let mut commands = Vec::new();
        let mut specs = Vec::new();
        for action in self.actions.iter().filter(|_| self.plan.is_none()) {
            if let ConfirmedAction::Program { words, has_plan: true, .. } = action {
                return Some(CockpitRequest::PreviewProgram {
                    id,
                    words: words.clone(),
                    input: self.input.clone(),
                });
            }
            if let ConfirmedAction::Deploy { order, .. } = action {
                return Some(CockpitRequest::Deploy(DeployRequest::Plan { id, order: order.clone() }));
            }
            if let ConfirmedAction::Attest(node) = action {
                commands.push(Command::AttestDead { node: node.clone(), reason: "what if".to_owned() });
            }
            let ConfirmedAction::Command { command, .. } = action else { continue };
            match &**command {
                Command::Deploy { spec } => specs.push(spec.to_yaml()),
                Command::Silence { .. } | Command::SteerJob(..) => {}
                other => commands.push(other.clone()),
            }
        }
        let deployment =
            (!specs.is_empty()).then(|| CockpitRequest::PreviewPlan { id, spec: specs.join("---\n") });
        deployment.or((!commands.is_empty()).then_some(CockpitRequest::PreviewCommands { id, commands }))
    }

    /// True if the dialog's command is bound to a plan that has not arrived yet.
    pub fn awaits_plan(&self) -> bool {
        let is_bound = match &self.actions[..] {
            [ConfirmedAction::Command { command, .. }] => !halts_work(command),
            [_] => true,
            _ => false,
        };
        is_bound && self.plan_request(0).is_some()
    }

    pub fn needs_typing(&self) -> bool {
        matches!(self.confirmation, Confirmation::TypeName | Confirmation::TypeNameAndReason)
    }

    /// True for the fence and attest dialogs, which open in short because they are read during an incident.
    pub fn has_details(&self) -> bool {
        self.confirmation == Confirmation::TypeNameAndReason
    }

    /// True if one of the dialog's commands is bound to this subject, so that a change of it refuses the command.
    pub fn is_bound_to(&self, subject: &EventSubject) -> bool {
        self.actions.iter().any(|action| match (action, subject) {
            (ConfirmedAction::Fence(node) | ConfirmedAction::Attest(node), EventSubject::Node(changed)) => {
                node == changed
            }
            (ConfirmedAction::Command { command, .. }, _) => is_about(command, subject),
            _ => false,
        })
    }

    fn is_complete(&self) -> bool {
        let reason = self.confirmation != Confirmation::TypeNameAndReason
            || self.reason.text().trim().chars().count() >= 3;
        self.typed_name.text() == self.name_to_type && reason && self.refusal.is_none()
    }

    pub fn update_armed(&mut self, now_ms: u64) {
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

/// The planner's part of a fence dialog.
#[derive(Debug, Clone)]
pub(crate) struct FenceQuestion {
    pub node: NodeId,
    /// The id of the unanswered request to the planner.
    pub open_request: Option<u64>,
    pub asked_ms: u64,
    pub answer: Option<Result<FenceForecast, String>>,
    pub answered_ms: u64,
}

fn is_about(command: &Command, subject: &EventSubject) -> bool {
    match (command, subject) {
        (
            Command::Cordon { node, .. } | Command::Uncordon { node } | Command::Drain { node, .. },
            EventSubject::Node(changed),
        ) => node == changed,
        (Command::Migrate { slot, .. } | Command::ChangeData(slot, _), EventSubject::Slot(changed)) => {
            slot == changed
        }
        (Command::CancelOperation { operation }, EventSubject::Operation(changed)) => operation == changed,
        (Command::Deploy { spec }, EventSubject::Service(changed)) => spec.name == *changed,
        (
            Command::Scale { service, .. }
            | Command::Restart { service }
            | Command::StopService { service }
            | Command::DeleteService { service }
            | Command::RollBack { service, .. }
            | Command::SteerRollout { service, .. }
            | Command::ChangePrimary(service, _),
            EventSubject::Service(changed),
        ) => service == changed,
        _ => false,
    }
}

/// True for a command that halts or reverts work. It is not bound to its plan: the plan changes with every step of that
/// work, and the command must succeed regardless.
pub(crate) fn halts_work(command: &Command) -> bool {
    matches!(
        command,
        Command::CancelOperation { .. }
            | Command::Uncordon { .. }
            | Command::RollBack { .. }
            | Command::SteerRollout { action: RolloutAction::Pause | RolloutAction::Undo, .. }
    )
}
