//! Commands that change the cluster. Each opens a dialog with its evidence and how to undo it; a confirmed dialog
//! requests exactly the commands it listed. Nothing is sent from here.

mod data;
mod jobs;
mod nodes;
mod services;
mod versions;

use quorate_core::command::{Command, RolloutAction};
use quorate_core::ids::{NodeId, ServiceName};
use quorate_core::units::Millis;
use quorate_core::view::{ClusterView, Countdown, OperationKindView, Severity};

pub(crate) use crate::actions::data::{DataDecision, ask_about_data, list_data};
pub(crate) use crate::actions::jobs::{find_job_action, name_run_output};
pub(crate) use crate::actions::nodes::ask_about_node;
pub(crate) use crate::actions::services::{ask_migrate, ask_scale, build_deploy_dialog, choose_target};
pub(crate) use crate::actions::versions::{ask_rollback, describe_rollback, earlier_versions, find_steering};

use crate::actions::nodes::instances_on;
use crate::app::{App, RequestKind, ScreenId};
use crate::commands::{Confirmation, UiCommand};
use crate::format;
use crate::keymap::Chord;
use crate::msg::{CockpitRequest, DemoAction};
use crate::popups::Popup;
use crate::popups::dialog::{ConfirmedAction, Dialog};
use crate::rows::RowSubject;
use crate::shell_line::shell_line;
use crate::theme::TextRole;

/// Starts a command that changes something.
pub(crate) fn begin_command(app: &mut App, cmd: UiCommand, by: Chord) -> Vec<CockpitRequest> {
    match cmd {
        UiCommand::Deploy
            if app.draft_spec.is_none()
                && matches!(app.location.screen, ScreenId::Jobs | ScreenId::Job(_)) =>
        {
            services::open_editor(app, "NEW JOB", Some(crate::popups::editor::JOB_TEMPLATE.to_owned()));
        }
        UiCommand::Deploy => services::open_editor(app, "NEW SERVICE", None),
        UiCommand::Edit => services::edit_service(app),
        UiCommand::Scale => services::prompt_scale(app),
        UiCommand::ChooseData => data::pick_data(app),
        UiCommand::Migrate => services::pick_migration(app),
        UiCommand::Promote | UiCommand::Pause | UiCommand::Resume | UiCommand::UndoRollout => {
            versions::ask_steering(app, cmd, by);
        }
        UiCommand::RunJob | UiCommand::PauseJob | UiCommand::ResumeJob | UiCommand::CancelRun => {
            jobs::ask_about_jobs(app, cmd, by);
        }
        UiCommand::Rollback => versions::pick_version(app, by),
        UiCommand::Restart => services::ask_about_services(app, cmd, by),
        UiCommand::Stop => services::ask_about_services(app, cmd, by),
        UiCommand::Start => services::ask_about_services(app, cmd, by),
        UiCommand::Delete => services::ask_about_services(app, cmd, by),
        UiCommand::Drain => nodes::ask_drain(app, by),
        UiCommand::Cordon => return nodes::set_cordon(app, true, by),
        UiCommand::Uncordon => return nodes::set_cordon(app, false, by),
        UiCommand::TestFence => return nodes::test_fence(app),
        UiCommand::Fence | UiCommand::Attest => return nodes::ask_about_target(app, cmd, by),
        UiCommand::Silence => ask_silence(app, by),
        UiCommand::Cancel => ask_cancel(app, by),
        UiCommand::DemoKill => return nodes::control_demo_nodes(app, DemoAction::Kill, by),
        UiCommand::DemoFreeze => return nodes::control_demo_nodes(app, DemoAction::Freeze, by),
        UiCommand::DemoThaw => return nodes::control_demo_nodes(app, DemoAction::Thaw, by),
        UiCommand::DemoCut => return nodes::control_demo_nodes(app, DemoAction::Cut, by),
        UiCommand::DemoHeal => return nodes::control_demo_nodes(app, DemoAction::Heal, by),
        UiCommand::DemoRestart => return nodes::control_demo_nodes(app, DemoAction::Restart, by),
        UiCommand::Quit => ask_quit(app, by),
        _ => {}
    }
    Vec::new()
}

fn selected_nodes(app: &App) -> Vec<NodeId> {
    let node = |subject| match subject {
        RowSubject::Node(node) => Some(node),
        RowSubject::Service(_)
        | RowSubject::Job(..)
        | RowSubject::Instance(_)
        | RowSubject::Operation(_)
        | RowSubject::Nothing => None,
    };
    app.selected_subjects().into_iter().filter_map(node).collect()
}

/// The selected services; an instance stands for its service.
fn selected_services(app: &App) -> Vec<ServiceName> {
    let mut found: Vec<ServiceName> = Vec::new();
    for subject in app.selected_subjects() {
        let name = match subject {
            RowSubject::Service(name) | RowSubject::Job(name, _) => Some(name),
            RowSubject::Instance(key) => app.find_instance(&key).map(|i| i.service.clone()),
            RowSubject::Node(_) | RowSubject::Operation(_) | RowSubject::Nothing => None,
        };
        found.extend(name.filter(|name| !found.contains(name)));
    }
    found
}

fn command_action(what: impl Into<String>, command: Command) -> ConfirmedAction {
    ConfirmedAction::Command {
        what: what.into(),
        shell_line: shell_line(&command).unwrap_or_default(),
        command: Box::new(command),
    }
}

/// What will be done, one line for each command.
fn describe_actions(dialog: &Dialog) -> Vec<(String, TextRole)> {
    let line = |action: &ConfirmedAction| match action {
        ConfirmedAction::Command { what, .. } => what.clone(),
        ConfirmedAction::Fence(node) => format!("fence node {node}"),
        ConfirmedAction::Attest(node) => format!("record your word that node {node} is dead"),
        ConfirmedAction::Demo(action, node) => format!("{} node {node} of the demo", action.control_name()),
        ConfirmedAction::Leave => "end the demo and everything it started".to_owned(),
        ConfirmedAction::StopNode => "stop this node's process".to_owned(),
    };
    dialog.actions.iter().map(|action| (line(action), TextRole::Title)).collect()
}

/// Opens the dialog, with what happens by itself otherwise.
fn ask_confirmation(app: &mut App, dialog: Dialog, about: &[String], undo: &str) {
    ask_confirmation_with(app, dialog, about, undo, Vec::new());
}

/// The same, with further parts below.
fn ask_confirmation_with(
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
        dialog = dialog.with_section("IF YOU DO NOTHING", forecast_lines(view, about, age));
        let is_write = |action: &ConfirmedAction| {
            !matches!(action, ConfirmedAction::Demo(..) | ConfirmedAction::Leave | ConfirmedAction::StopNode)
        };
        if !view.standing.quorum && dialog.actions.iter().any(is_write) {
            let text = format!("no quorum from here: this will be refused ({})", view.standing.sentence);
            dialog.sections.insert(0, ("".into(), vec![(text, TextRole::Critical)]));
        }
    }
    dialog = dialog.with_section("UNDO", vec![(undo.to_owned(), TextRole::Base)]);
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
        None => "no time set".to_owned(),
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

fn ask_cancel(app: &mut App, by: Chord) {
    let RowSubject::Operation(id) = app.current_subject() else { return };
    let Some(o) = app.find_operation(id) else { return };
    if !o.cancellable {
        let why = o.result.clone().unwrap_or_else(|| format!("it is past that in phase {}", o.phase));
        app.show_notice(Severity::Notice, format!("operation {id} cannot be cancelled: {why}"));
        return;
    }
    let what = format!("cancel {} of {}", crate::rows::operations::kind_name(o.kind), o.target);
    let about = vec![o.target.clone()];
    let service = o
        .target
        .parse()
        .ok()
        .and_then(|name| app.find_service(&name))
        .filter(|_| o.kind == OperationKindView::Rollout);
    let back = service.map(versions::describe_cancelled_rollout).unwrap_or_default();
    let dialog = Dialog::new(
        format!("CANCEL operation {id}"),
        Confirmation::PressY,
        by,
        vec![command_action(what, Command::CancelOperation { operation: id })],
    );
    ask_confirmation(app, dialog.with_section("WHAT COMES BACK", back), &about, "begin it again");
}

fn ask_silence(app: &mut App, by: Chord) {
    let Some(view) = &app.view else { return };
    let nodes = selected_nodes(app).into_iter().map(|node| format!("node/{node}"));
    let keys: Vec<String> =
        nodes
            .chain(selected_services(app).iter().map(|name| {
                format!("{}/{name}", if view.jobs.contains_key(name) { "job" } else { "service" })
            }))
            .collect();
    let is_ending = keys.iter().all(|key| view.cluster.silences.contains_key(key));
    let toggle = |key: String| {
        let (what, span) = match is_ending {
            true => (format!("end the silence of {key}"), Millis(0)),
            false => (format!("silence {key} for an hour"), Millis(3_600_000)),
        };
        command_action(what, Command::Silence { key, span, reason: String::new() })
    };
    let dialog = Dialog::new("SILENCE", Confirmation::PressY, by, keys.into_iter().map(toggle).collect());
    ask_confirmation(app, dialog, &[], "the same key again");
}

fn ask_quit(app: &mut App, by: Chord) {
    let here = match &app.view {
        Some(view) => instances_on(view, app.first_node.as_ref().unwrap_or(&view.me)).len(),
        None => 0,
    };
    let all = app.settings.leaving_ends_all;
    let action = if all { ConfirmedAction::Leave } else { ConfirmedAction::StopNode };
    let note = if all {
        "all nodes and services of the demo end, nothing is left".to_owned()
    } else {
        format!(
            "on {}: {} run on until their deadlines; to move them, drain it before",
            app.first_node.as_ref().map_or("this node", NodeId::as_str),
            format::count_noun(here, "instance")
        )
    };
    let dialog = Dialog::new(
        if all { "END THE DEMO" } else { "STOP THIS NODE" },
        Confirmation::PressY,
        by,
        vec![action],
    );
    let undo = if all { "none" } else { "start the node again" };
    ask_confirmation(app, dialog.with_section("", vec![(note, TextRole::Warning)]), &[], undo);
}

/// Leaving ends everything in a demo, so it asks there.
pub(crate) fn leave_cockpit(app: &mut App, by: Chord) -> Vec<CockpitRequest> {
    if app.settings.leaving_ends_all {
        ask_quit(app, by);
        return Vec::new();
    }
    vec![CockpitRequest::Leave]
}

/// Does what a confirmed question listed, all of it and nothing else.
pub(crate) fn run_confirmed(app: &mut App, dialog: Dialog) -> Vec<CockpitRequest> {
    if app.past.is_some() && dialog.actions != [ConfirmedAction::Leave] {
        app.show_notice(Severity::Warning, "nothing was done: this is the past");
        return Vec::new();
    }
    let (expected, from_editor) = (dialog.expected_revision, dialog.from_editor);
    let reason = dialog.reason.text().trim().to_owned();
    // A plan is of all actions together, and they are sent one by one.
    let plan = dialog.plan.and_then(Result::ok).filter(|_| dialog.actions.len() == 1);
    let digest = plan.map(|plan| plan.digest).unwrap_or_default();
    let mut outs = Vec::new();
    if dialog.from_editor
        && let Some(Popup::Editor(editor)) = app.popups.pop_if(|popup| matches!(popup, Popup::Editor(_)))
    {
        // Kept until it is accepted, so that a refusal costs no typing.
        app.draft_spec = Some(editor.text());
        app.awaited_service = editor.parsed.iter().flatten().next().map(|spec| spec.name.clone());
    }
    // The answer that it was begun from would hide what follows.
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
                outs.push(CockpitRequest::ControlDemoNode { id, action, node });
                continue;
            }
            ConfirmedAction::Leave => {
                outs.push(CockpitRequest::Leave);
                continue;
            }
            ConfirmedAction::StopNode => {
                outs.push(CockpitRequest::StopNode);
                continue;
            }
        };
        let kind = if from_editor { RequestKind::Deploy } else { RequestKind::Other };
        let id = app.register_request(kind, what.clone(), line);
        app.show_notice(Severity::Notice, format!("asked: {what}"));
        // What a brake prevents changes with every step of what it stops, and it must work all the same.
        let is_brake = matches!(
            *command,
            Command::CancelOperation { .. }
                | Command::Uncordon { .. }
                | Command::RollBack { .. }
                | Command::SteerRollout { action: RolloutAction::Pause | RolloutAction::Undo, .. }
        );
        outs.push(CockpitRequest::Submit {
            id,
            command,
            expected_revision: expected,
            expected_plan: if is_brake { String::new() } else { digest.clone() },
        });
    }
    if let Some(table) = app.focused_table_mut() {
        table.marked.clear();
    }
    outs
}

/// Opens the log of what is in focus.
pub(crate) fn show_logs(app: &mut App) -> Vec<CockpitRequest> {
    let slot = match app.current_subject() {
        RowSubject::Instance(key) => app.find_instance(&key).map(|i| i.slot.clone()),
        RowSubject::Service(name) => Some(name.to_string()),
        RowSubject::Job(name, run) => name_run_output(app, &name, run),
        RowSubject::Node(_) | RowSubject::Operation(_) | RowSubject::Nothing => None,
    };
    slot.map_or_else(Vec::new, |slot| {
        let outs = crate::update::open_logs(app, slot);
        app.popups.clear();
        crate::navigation::go_to_screen(app, ScreenId::Logs);
        outs
    })
}
