//! Dialogs that steer a rollout or roll a service back. A rollback deploys the earlier spec again, keeping the current
//! number of instances unless that number is the only difference.

use std::sync::Arc;

use quorate_model::ids::ServiceName;
use quorate_paint::chord::Chord;
use quorate_paint::theme::TextRole;
use quorate_state::command::{Command, RolloutAction};
use quorate_state::plan_report::ChoiceAction;
use quorate_status::rollouts::explain_failure;
use quorate_view::{ServiceView, Severity, VersionView};

use crate::actions::confirm::{ask_confirmation, command_action};
use crate::app::App;
use crate::commands::{Confirmation, UiCommand};
use crate::location::Pane;
use crate::popup_state::dialog::Dialog;
use crate::popup_state::picker::Picker;
use crate::spec_changes::{describe_cancelled_rollout, describe_rollback, earlier_versions, restored_spec};
use crate::target::find_steering;

pub(crate) fn pick_version(app: &mut App, by: Chord) {
    let Some(service) = app.service_under(&app.current_subject()).cloned() else { return };
    let Some(view) = app.view.clone() else { return };
    if let Some(project) = view.find_rollback_project(&service.name) {
        return ask_project_rollback(app, project, by);
    }
    let earlier: Vec<&VersionView> = earlier_versions(&service).collect();
    let is_in_list = app.focused_pane() == Pane::Versions && app.named_subject.is_none();
    match (
        service.versions.get(app.location.scroll).filter(|version| is_in_list && earlier.contains(version)),
        &earlier[..],
    ) {
        (Some(version), _) => ask_rollback(app, &service, version, by),
        (None, &[version]) if explain_failure(&view, &service, version).is_none() => {
            ask_rollback(app, &service, version, by);
        }
        _ => app.open_picker(
            Picker::of_versions(&service, &view, &app.clock),
            &format!("{} has no earlier version", service.name),
        ),
    }
}

pub(crate) fn ask_project_rollback(app: &mut App, project: &ServiceName, by: Chord) {
    let name = project.stack_name();
    let what = format!("roll back the last deploy of the whole project {name}");
    let action = command_action(what, Command::RollBack { service: project.clone(), to: None });
    let mut dialog = Dialog::new(format!("ROLL BACK {name}"), Confirmation::PressY, by, vec![action]);
    dialog.name_to_type = name.to_owned();
    dialog.choice = Some(ChoiceAction::RollBack { service: project.clone() });
    ask_confirmation(app, dialog, &[project.to_string()], "deploy the file again");
}

pub(crate) fn ask_rollback(app: &mut App, service: &ServiceView, version: &VersionView, by: Chord) {
    let Some(spec) = restored_spec(service, version) else { return };
    let starts = if service.stopped { ", and start it" } else { "" };
    let what = format!(
        "deploy {} as it was in version {} of {}{starts}",
        service.name,
        version.version,
        app.clock.date_time(version.at)
    );
    // `RollBack` selects the newest deployment of a version, and only clusters that report rollouts support it. In all
    // other cases, deploy the spec.
    let is_named = service.versions.iter().find(|known| known.version == version.version) == Some(version);
    let command = match is_named && service.rollout.is_some() && service.spec.rolled_back_to(&spec) == spec {
        true => Command::RollBack { service: service.name.clone(), to: Some(version.version) },
        false => Command::Deploy { spec: Arc::new(spec) },
    };
    let action = command_action(what, command);
    let failure = app.view.as_ref().and_then(|view| explain_failure(view, service, version));
    let confirmation = if failure.is_some() { Confirmation::TypeName } else { Confirmation::PressY };
    let warning = failure.map(|why| {
        (format!("Version {} FAILED and was rolled back: {why}", version.version), TextRole::Critical)
    });
    let mut dialog = Dialog::new(format!("ROLL BACK {}", service.name), confirmation, by, vec![action])
        .with_section("WARNING", warning.into_iter().collect());
    dialog.name_to_type = service.name.to_string();
    // A decision's rollback returns to the last good version, and says nothing about any other.
    let is_last_good =
        service.rollout.as_ref().is_some_and(|rollout| rollout.previous == Some(version.version));
    dialog.choice = is_last_good.then(|| ChoiceAction::RollBack { service: service.name.clone() });
    let undo = format!("{}, back to the current version", app.keymap.name_key(UiCommand::Rollback));
    ask_confirmation(
        app,
        dialog.with_section("CHANGES", describe_rollback(service, version)),
        &[service.name.to_string()],
        &undo,
    );
}

pub(crate) fn ask_steering(app: &mut App, cmd: UiCommand, by: Chord) {
    let Some((service, action)) = find_steering(app, cmd, &app.current_subject()) else {
        return app.show_notice(Severity::Notice, "there is no rollout here that this would change");
    };
    let name = service.name.clone();
    let key = |cmd| app.keymap.name_key(cmd);
    let (undo, back) = match action {
        RolloutAction::Pause => (format!("{} resumes it", key(UiCommand::Resume)), Vec::new()),
        RolloutAction::Undo => ("deploy the file again".to_owned(), describe_cancelled_rollout(service)),
        RolloutAction::Resume | RolloutAction::Promote => (
            format!("{} pauses it, {} goes back", key(UiCommand::Pause), key(UiCommand::Rollback)),
            Vec::new(),
        ),
    };
    let what = format!("{} the rollout of {name} to version {}", action.name(), service.version);
    let confirmed = command_action(what, Command::SteerRollout { service: name.clone(), action });
    let mut dialog = Dialog::new(
        format!("{} {name}", action.name().to_uppercase()),
        Confirmation::PressY,
        by,
        vec![confirmed],
    );
    dialog.choice =
        matches!(action, RolloutAction::Undo).then(|| ChoiceAction::RollBack { service: name.clone() });
    ask_confirmation(app, dialog.with_section("WHAT COMES BACK", back), &[name.to_string()], &undo);
}
