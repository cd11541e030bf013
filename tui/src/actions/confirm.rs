//! Opens a confirmation dialog, and turns a confirmed dialog into requests.

use quorate_paint::format;
use quorate_paint::theme::TextRole;
use quorate_state::command::{Command, shell_line};
use quorate_status::decisions::find_for_action;
use quorate_view::{ClusterView, Countdown, Severity};

use crate::app::{App, RequestKind};
use crate::msg::{CockpitRequest, Program};
use crate::popup_state::Popup;
use crate::popup_state::dialog::{ConfirmedAction, Dialog, halts_work};

pub(crate) fn command_action(what: impl Into<String>, command: Command) -> ConfirmedAction {
    ConfirmedAction::Command {
        what: what.into(),
        shell_line: shell_line(&command).unwrap_or_default(),
        command: Box::new(command),
    }
}

/// What will be done, one line for each command.
pub(crate) fn describe_actions(dialog: &Dialog) -> Vec<(String, TextRole)> {
    let line = |action: &ConfirmedAction| match action {
        ConfirmedAction::Command { what, .. }
        | ConfirmedAction::Program { what, .. }
        | ConfirmedAction::Deploy { what, .. } => what.clone(),
        ConfirmedAction::Fence(node) => format!("fence node {node}"),
        ConfirmedAction::Attest(node) => format!("declare node {node} dead, without checking that it is off"),
        ConfirmedAction::Demo(action, node) => format!("{} node {node} of the demo", action.control_name()),
        ConfirmedAction::Shell(instance) => format!("open a shell inside {instance}"),
        ConfirmedAction::Leave => "end the demo and everything it started".to_owned(),
        ConfirmedAction::StopNode => "stop this node's process".to_owned(),
    };
    dialog.actions.iter().map(|action| (line(action), TextRole::Title)).collect()
}

/// Opens a confirmation dialog, adding what will be done, what happens otherwise, and how to undo the action.
/// In `undo`, `{name}` stands for the key of that command.
pub(crate) fn ask_confirmation(app: &mut App, dialog: Dialog, about: &[String], undo: &str) {
    ask_confirmation_with(app, dialog, about, undo, Vec::new());
}

/// Like `ask_confirmation`, with additional sections at the end.
pub(crate) fn ask_confirmation_with(
    app: &mut App,
    mut dialog: Dialog,
    about: &[String],
    undo: &str,
    after: Vec<(&str, Vec<(String, TextRole)>)>,
) {
    let what = describe_actions(&dialog);
    dialog.sections.insert(0, ("WILL BE DONE".into(), what));
    let age = app.view_age_ms();
    if let Some(view) = &app.view {
        dialog.expected_revision = Some(view.revision);
        // A table of choices has its own row for doing nothing.
        if dialog.choice.as_ref().and_then(|choice| find_for_action(view, choice)).is_none() {
            dialog = dialog.with_section("IF YOU DO NOTHING", forecast_lines(view, about, age));
        }
        let is_write = |action: &ConfirmedAction| {
            !matches!(action, ConfirmedAction::Demo(..) | ConfirmedAction::Leave | ConfirmedAction::StopNode)
        };
        if !view.standing.quorum && dialog.actions.iter().any(is_write) {
            let text = format!("no quorum from here: this will be refused ({})", view.standing.sentence);
            dialog.sections.insert(0, ("".into(), vec![(text, TextRole::Critical)]));
        }
    }
    dialog = dialog.with_section("UNDO", vec![(app.keymap.fill_keys(undo), TextRole::Base)]);
    for (heading, items) in after {
        dialog = dialog.with_section(heading, items);
    }
    app.popups.push(Popup::Dialog(Box::new(dialog)));
}

fn forecast_lines(view: &ClusterView, about: &[String], age_ms: u64) -> Vec<(String, TextRole)> {
    let concerns = |subject: &str| {
        about.iter().any(|name| {
            subject == name
                || subject.ends_with(&format!(" {name}"))
                || subject.starts_with(&format!("{name}/"))
        })
    };
    let when = |ms: Option<u64>| match ms.map(|ms| ms.saturating_sub(age_ms)) {
        Some(0) => "now".to_owned(),
        Some(ms) => format!("in {}", format::time_left(ms)),
        None => "meanwhile".to_owned(),
    };
    let mut list: Vec<&Countdown> = view.countdowns.iter().collect();
    list.sort_by_cached_key(|c| crate::rows::countdowns::default_order(c));
    list.into_iter()
        .filter(|c| {
            concerns(&c.subject) || about.iter().any(|name| c.why.split(' ').any(|word| word == name))
        })
        .map(|c| {
            (
                format!("{}: {} {} ({}); {}", when(c.in_ms), c.subject, c.action, c.why, c.then),
                TextRole::Notice,
            )
        })
        .collect()
}

/// Returns the requests for exactly the actions that a confirmed dialog listed.
///
/// The cluster may change between reading a dialog and confirming it. Each command therefore carries the revision at
/// which the dialog was read and, if a single action was previewed, the digest of that plan, so that the cluster can
/// refuse an outdated command. Nothing is submitted while a recorded view is shown.
pub(crate) fn run_confirmed(app: &mut App, dialog: Dialog) -> Vec<CockpitRequest> {
    if app.past.is_some() && dialog.actions != [ConfirmedAction::Leave] {
        app.show_notice(Severity::Warning, "nothing was done: this is the past");
        return Vec::new();
    }
    let expected = dialog.expected_revision;
    let reason = dialog.reason.text().trim().to_owned();
    // The plan covers all actions together, but they are sent separately, so its digest fits only a single action.
    let plan = dialog.plan.and_then(Result::ok).filter(|_| dialog.actions.len() == 1);
    let digest = plan.map(|plan| plan.digest).unwrap_or_default();
    let mut requests = Vec::new();
    if dialog.from_editor
        && let Some(Popup::Editor(editor)) = app.popups.pop_if(|popup| matches!(popup, Popup::Editor(_)))
    {
        // Keep the draft until the deploy is accepted, so that a refusal loses no typing.
        app.awaited_service = editor.parsed.iter().flatten().next().map(|spec| spec.name.clone());
        app.draft_spec = Some(editor);
    }
    // Close the `why` popup from which the action was started, because it would hide the result.
    app.popups.pop_if(|popup| matches!(popup, Popup::Why(_)));
    for action in dialog.actions {
        let line = action.to_shell_line(&reason).unwrap_or_default();
        let (what, command) = match action {
            ConfirmedAction::Command { what, command, .. } => (what, command),
            ConfirmedAction::Fence(node) => {
                (format!("fence node {node}"), Box::new(Command::Fence { node, reason: reason.clone() }))
            }
            ConfirmedAction::Attest(node) => (
                format!("attest node {node}"),
                Box::new(Command::AttestDead { node, reason: reason.clone() }),
            ),
            ConfirmedAction::Demo(action, node) => {
                let id = app.register_request(
                    RequestKind::Other,
                    format!("{} node {node}", action.control_name()),
                    line,
                );
                requests.push(CockpitRequest::ControlDemoNode { id, action, node });
                continue;
            }
            ConfirmedAction::Program { what, mut words, .. } => {
                if !digest.is_empty() {
                    words.insert(0, format!("--expect={digest}"));
                }
                app.show_notice(Severity::Notice, format!("asked: {what}"));
                let id = app.register_request(RequestKind::Program, what, line);
                let program = match dialog.input.clone() {
                    Some(input) => Program::QuorateWithInput(words, input),
                    None => Program::Quorate(words),
                };
                requests.push(CockpitRequest::Run { id, program });
                continue;
            }
            ConfirmedAction::Deploy { what, order, .. } => {
                app.last_shell_line = line;
                requests.push(app.begin_deploy(what, order, digest.clone()));
                continue;
            }
            ConfirmedAction::Shell(instance) => {
                requests
                    .push(CockpitRequest::LendTerminal(Program::Quorate(vec!["exec".to_owned(), instance])));
                continue;
            }
            ConfirmedAction::Leave => {
                requests.push(CockpitRequest::Leave);
                continue;
            }
            ConfirmedAction::StopNode => {
                requests.push(CockpitRequest::StopNode);
                continue;
            }
        };
        let id = app.register_request(RequestKind::Other, what.clone(), line);
        app.show_notice(Severity::Notice, format!("asked: {what}"));
        let expected_plan = if halts_work(&command) { String::new() } else { digest.clone() };
        requests.push(CockpitRequest::Submit { id, command, expected_revision: expected, expected_plan });
    }
    if let Some(table) = app.focused_table_mut() {
        table.marked.clear();
    }
    requests
}
