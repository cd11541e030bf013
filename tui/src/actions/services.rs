//! Dialogs about services and their instances: scaling, moving, restarting, stopping.

use quorate_model::ids::{NodeId, ServiceName, SlotId};
use quorate_model::spec::ExecutorKind;
use quorate_paint::chord::Chord;
use quorate_paint::format;
use quorate_paint::input::TextInput;
use quorate_paint::theme::TextRole;
use quorate_state::command::Command;
use quorate_state::plan_report::ChoiceAction;
use quorate_view::{ClusterView, InstanceView, PrimaryPhase, Severity, describe_deletion};

use crate::actions::confirm::{ask_confirmation, command_action};
use crate::app::App;
use crate::commands;
use crate::commands::{Confirmation, UiCommand};
use crate::popup_state::dialog::{BoardMove, ConfirmedAction, Dialog};
use crate::popup_state::picker::Picker;
use crate::popup_state::{Popup, Prompt, PromptKind};
use crate::rows::RowSubject;
use crate::rows::instances::{is_placed, service_instances};
use crate::subjects::selected_services;

pub(crate) fn prompt_scale(app: &mut App) {
    let services = selected_services(app);
    let found: Vec<_> = services.iter().filter_map(|name| app.find_service(name)).collect();
    let label = match found[..] {
        [] => return,
        [one] => {
            let name = app
                .names
                .labels(app.theme.glyphs)
                .fit_service(one.name.as_str(), usize::from(app.size.0 / 2));
            format!("instances of {name} (now {}): ", one.replicas.wanted)
        }
        _ => format!("instances of each of {} services: ", found.len()),
    };
    let kind = PromptKind::Scale { services, label };
    app.popups.push(Popup::Prompt(Prompt { kind, input: TextInput::default() }));
}

pub(crate) fn ask_scale(app: &mut App, services: &[ServiceName], replicas: u32, by: Chord) {
    let counts: Vec<(&ServiceName, u32)> =
        services.iter().filter_map(|name| Some((name, app.find_service(name)?.replicas.wanted))).collect();
    let (title, undo) = match counts[..] {
        [] => return,
        [(service, now)] => (format!("SCALE {service}"), format!("scale it back to {now}")),
        _ => (format!("SCALE {} services", counts.len()), "scale each of them back".to_owned()),
    };
    let stopped: usize = counts.iter().map(|(_, now)| now.saturating_sub(replicas) as usize).sum();
    let mut notes = Vec::new();
    if matches!(counts[..], [(_, now)] if now == replicas) {
        notes.push(("it has that many already".to_owned(), TextRole::Dim));
    } else if stopped > 0 {
        notes.push((
            format!("{} will be stopped", format::count_noun(stopped, "instance")),
            TextRole::Warning,
        ));
    }
    let wanted = format::count_noun(replicas as usize, "instance");
    let actions = counts.iter().map(|&(service, now)| {
        let command = Command::Scale { service: service.clone(), replicas };
        command_action(format!("scale {service} from {now} to {wanted}"), command)
    });
    let dialog = Dialog::new(title, Confirmation::PressY, by, actions.collect()).with_section("", notes);
    let about: Vec<String> = services.iter().map(ToString::to_string).collect();
    ask_confirmation(app, dialog, &about, &undo);
}

/// Asks for the target of a migration. For a service with several instances, first asks which one to move.
pub(crate) fn pick_migration(app: &mut App) {
    let Some(view) = app.view.clone() else { return };
    let found: Vec<&InstanceView> = match app.current_subject() {
        RowSubject::Instance(key) => view.instances.get(&key).map(|i| &**i).into_iter().collect(),
        RowSubject::Service(name) => {
            service_instances(&view, name.as_str()).filter(|i| is_placed(i)).collect()
        }
        RowSubject::Node(_) | RowSubject::Job(..) | RowSubject::Operation(_) | RowSubject::Nothing => {
            Vec::new()
        }
    };
    if let Some(picker) = offer_switchover(&view, &found) {
        return app.popups.push(Popup::Picker(picker));
    }
    match found.as_slice() {
        [] => app.show_notice(Severity::Notice, "nothing of it runs, so there is nothing to move"),
        [one] => one.slot.parse().into_iter().for_each(|slot| choose_target(app, slot, one.node.clone())),
        [one, ..] => app.popups.extend(
            view.services
                .get(&one.service)
                .map(|service| Popup::Picker(Picker::of_instances(service, &view))),
        ),
    }
}

/// Returns the picker that offers a switchover before the moves, if one of these instances is a serving primary.
fn offer_switchover(view: &ClusterView, instances: &[&InstanceView]) -> Option<Picker> {
    let service = view.services.get(&instances.first()?.service)?;
    let primary = service.primary.as_ref().filter(|primary| primary.phase == PrimaryPhase::Serving)?;
    let is_selected = |slot: &str| instances.iter().any(|instance| instance.slot == slot);
    if !is_selected(primary.instance.as_ref()?) {
        return None;
    }
    let mut moves = Picker::of_instances(service, view).choices;
    moves.retain(|choice| is_selected(&choice.name));
    Picker::of_primary_moves(service, moves)
}

/// Lets the operator choose the target node: with the arrow keys on the board, and from a list elsewhere.
pub(crate) fn choose_target(app: &mut App, slot: SlotId, from: Option<NodeId>) {
    if is_moved_on_board(app, &slot) {
        ask_migrate(app, slot, from, None, Chord::ENTER);
    } else if let Some(view) = &app.view {
        app.popups.push(Popup::Picker(Picker::of_targets(slot, from, view)));
    }
}

fn is_moved_on_board(app: &App, slot: &SlotId) -> bool {
    let is_selected =
        app.service_under(&app.subject_under_cursor()).is_some_and(|service| service.name == slot.service);
    app.is_on_board() && app.board.has_all_nodes() && app.popups.is_empty() && is_selected
}

pub(crate) fn ask_migrate(app: &mut App, slot: SlotId, from: Option<NodeId>, to: Option<NodeId>, by: Chord) {
    let target =
        to.as_ref().map_or_else(|| "where the planner finds best".to_owned(), |to| format!("to {to}"));
    let source = from.as_ref().map_or_else(String::new, |from| format!(" from {from}"));
    let mut notes = Vec::new();
    if let Some(s) = app.find_service(&slot.service) {
        let how = match &s.spec.state.dir {
            _ if s.executor == ExecutorKind::Libvirt => {
                "it moves live where it can, else it stops here first".to_owned()
            }
            Some(dir) => format!(
                "its state ({dir}) is copied, and again once it has stopped: it is down for that second copy"
            ),
            None => "it stops here before it starts there".to_owned(),
        };
        notes.push((how, TextRole::Base));
        notes.push(("if it does not become healthy there, it is moved back".to_owned(), TextRole::Base));
    }
    let about = vec![slot.to_string(), slot.service.to_string()];
    let undo = "{cancel} on the operation cancels it; later, move it back";
    let title = format!("MOVE {slot}");
    let board_move =
        is_moved_on_board(app, &slot).then(|| BoardMove { slot: slot.clone(), from, to: to.clone() });
    let action =
        command_action(format!("move {slot}{source} {target}"), Command::Migrate { slot, to, parent: None });
    let mut dialog = Dialog::new(title, Confirmation::PressY, by, vec![action]).with_section("HOW", notes);
    dialog.board_move = board_move;
    ask_confirmation(app, dialog, &about, undo);
}

fn name_to_type(names: &[String]) -> String {
    match names {
        [one] => one.clone(),
        many => many.len().to_string(),
    }
}

pub(crate) fn ask_about_services(app: &mut App, cmd: UiCommand, by: Chord) {
    let mut names = selected_services(app);
    let is_stack = |name: &ServiceName| app.find_service(name).is_some_and(|it| it.spec.stack.is_some());
    let stack = names.iter().find(|name| is_stack(name)).cloned();
    if stack.is_some() && names.len() > 1 {
        return app.show_notice(Severity::Notice, "a stack is changed on its own; unmark the other rows");
    }
    if let (UiCommand::Restart, Some(owner), Some(view)) = (cmd, &stack, &app.view) {
        let running = view.list_stack_members(owner).into_iter().filter(|it| it.replicas.running > 0);
        names = running.map(|it| it.name.clone()).collect();
    }
    if names.is_empty() {
        return;
    }
    let (verb, undo): (&str, &str) = match cmd {
        UiCommand::Restart => ("restart", "none: the old instances are gone; the spec stays as it is"),
        UiCommand::Delete => {
            ("delete", "none: its definition is deleted; to keep the definition, stop the service instead")
        }
        UiCommand::Start => ("start", "stop it again"),
        _ => ("stop", "start it again ({start})"),
    };
    let data: Vec<(String, TextRole)> = match (&app.view, cmd) {
        (Some(view), UiCommand::Delete) => {
            let descriptions = names.iter().filter_map(|name| describe_deletion(view, name));
            descriptions.map(|data| (data, TextRole::Base)).collect()
        }
        _ => Vec::new(),
    };
    let one = |service: &ServiceName| {
        // The command line knows the order in which the services of a stack stop and start.
        if stack.as_ref() == Some(service) {
            return Some(ConfirmedAction::Program {
                what: format!("{verb} all services of the stack {}", service.stack_name()),
                shell_line: format!("quorate {verb} {service}"),
                words: vec![verb.to_owned(), service.to_string()],
                has_plan: true,
            });
        }
        let command = match cmd {
            UiCommand::Restart => Command::Restart { service: service.clone() },
            UiCommand::Delete => Command::DeleteService { service: service.clone() },
            // Deploying the unchanged spec starts a stopped service.
            UiCommand::Start => Command::Deploy { spec: app.find_service(service)?.spec.clone() },
            _ => Command::StopService { service: service.clone() },
        };
        let count = |count: u32| format::count_noun(count as usize, "instance");
        let found = app.find_service(service);
        let what = match cmd {
            UiCommand::Start => quorate_status::relation_text::describe_size(&found?.spec),
            _ => format!("{} running", count(found.map_or(0, |service| service.replicas.running))),
        };
        Some(ConfirmedAction::Command {
            what: format!("{verb} {service} ({what})"),
            shell_line: format!("quorate {verb} {service}"),
            command: Box::new(command),
        })
    };
    let actions: Vec<ConfirmedAction> = names.iter().filter_map(one).collect();
    let about: Vec<String> = names.iter().map(ToString::to_string).collect();
    let shown = stack.map_or_else(|| about.clone(), |owner| vec![owner.stack_name().to_owned()]);
    let title = format!(
        "{} {}",
        verb.to_uppercase(),
        if shown.len() == 1 { shown[0].clone() } else { format::count_noun(shown.len(), "service") }
    );
    let mut dialog = Dialog::new(title, commands::entry_of(cmd).confirmation, by, actions);
    dialog.name_to_type = name_to_type(&shown);
    if let (UiCommand::Stop, [service]) = (cmd, &names[..]) {
        dialog.choice = Some(ChoiceAction::StopService { service: service.clone() });
    }
    if !data.is_empty() {
        dialog = dialog.with_section("DATA", data);
    }
    ask_confirmation(app, dialog, &about, undo);
}
