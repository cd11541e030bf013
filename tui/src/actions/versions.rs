//! Going back to an earlier version of a service: its spec is deployed again, with today's number of instances
//! unless that number is all that differs. And steering its rollout.

use std::sync::Arc;

use quorate_core::command::{Command, RolloutAction};
use quorate_core::spec::{ServiceSpec, diff_services};
use quorate_core::view::{RolloutStage, ServiceView, Severity, VersionView};

use crate::actions::{ask_confirmation, command_action};
use crate::app::{App, Pane};
use crate::commands::{Confirmation, UiCommand};
use crate::keymap::Chord;
use crate::popups::dialog::Dialog;
use crate::popups::picker::Picker;
use crate::rows::RowSubject;
use crate::theme::TextRole;

/// What going back to a version would deploy, unless that is what runs.
fn restored_spec(service: &ServiceView, version: &VersionView) -> Option<ServiceSpec> {
    let then = version.spec.as_deref()?;
    [service.spec.rolled_back_to(then), then.clone()].into_iter().find(|spec| *spec != *service.spec)
}

/// The versions that differ from today's, newest first.
pub(crate) fn earlier_versions(service: &ServiceView) -> impl Iterator<Item = &VersionView> {
    service.versions.iter().filter(|version| restored_spec(service, version).is_some())
}

fn describe_difference(now: &ServiceSpec, then: &ServiceSpec) -> Vec<(String, TextRole)> {
    let show = |value: Option<String>| value.unwrap_or_else(|| "nothing".to_owned());
    let changes = diff_services(now, then).into_iter();
    changes
        .map(|change| {
            (format!("{}: {} -> {}", change.path, show(change.old), show(change.new)), TextRole::Warning)
        })
        .collect()
}

/// What going back to it would change.
pub(crate) fn describe_rollback(service: &ServiceView, version: &VersionView) -> Vec<(String, TextRole)> {
    restored_spec(service, version).map(|spec| describe_difference(&service.spec, &spec)).unwrap_or_default()
}

/// A cancelled rollout goes back to the last good version; where that is not known, to the one before as it was.
pub(super) fn describe_cancelled_rollout(service: &ServiceView) -> Vec<(String, TextRole)> {
    let last_good = service.rollout.as_ref().and_then(|rollout| rollout.previous);
    let is_meant = |known: &&VersionView| {
        last_good.map_or(known.version < service.version, |good| known.version == good)
    };
    let Some(before) = service.versions.iter().find(is_meant) else {
        return Vec::new();
    };
    let restored = before
        .spec
        .as_deref()
        .map(|spec| if last_good.is_some() { service.spec.rolled_back_to(spec) } else { spec.clone() });
    let changes = restored.iter().flat_map(|spec| describe_difference(&service.spec, spec));
    [(format!("the spec of version {}, under a new number", before.version), TextRole::Base)]
        .into_iter()
        .chain(changes)
        .collect()
}

pub(super) fn pick_version(app: &mut App, by: Chord) {
    let Some(service) = app.service_under(&app.current_subject()).cloned() else { return };
    let earlier: Vec<&VersionView> = earlier_versions(&service).collect();
    let is_in_list = app.focused_pane() == Pane::Versions && app.named_subject.is_none();
    match (
        service.versions.get(app.location.scroll).filter(|version| is_in_list && earlier.contains(version)),
        &earlier[..],
    ) {
        (Some(version), _) | (None, &[version]) => ask_rollback(app, &service, version, by),
        _ => Picker::of_versions(&service)
            .open_or_say(app, &format!("this node tells of no earlier spec of {}", service.name)),
    }
}

pub(crate) fn ask_rollback(app: &mut App, service: &ServiceView, version: &VersionView, by: Chord) {
    let Some(spec) = restored_spec(service, version) else { return };
    let starts = if service.stopped { ", and start it" } else { "" };
    let what = format!(
        "deploy {} as it was in version {} of {}{starts}",
        service.name,
        version.version,
        crate::format::date_time(version.at)
    );
    // A number stands for its newest deployment, and only a cluster that tells of rollouts knows the command.
    let is_named = service.versions.iter().find(|known| known.version == version.version) == Some(version);
    let command = match is_named && service.rollout.is_some() && service.spec.rolled_back_to(&spec) == spec {
        true => Command::RollBack { service: service.name.clone(), to: Some(version.version) },
        false => Command::Deploy { spec: Arc::new(spec) },
    };
    let action = command_action(what, command);
    let dialog = Dialog::new(format!("ROLL BACK {}", service.name), Confirmation::PressY, by, vec![action]);
    let undo = format!("{} again: today's spec is kept", app.keymap.name_key(UiCommand::Rollback));
    ask_confirmation(
        app,
        dialog.with_section("CHANGES", describe_rollback(service, version)),
        &[service.name.to_string()],
        &undo,
    );
}

/// The service whose rollout a command would steer, if it would change anything.
pub(crate) fn find_steering<'a>(
    app: &'a App,
    cmd: UiCommand,
    subject: &RowSubject,
) -> Option<(&'a ServiceView, RolloutAction)> {
    let service = match subject {
        RowSubject::Operation(id) => app
            .find_service(&app.find_operation(*id)?.target.parse().ok()?)
            .filter(|service| service.rollout.as_ref().is_some_and(|it| it.operation == Some(*id))),
        other => app.service_under(other),
    }?;
    let rollout = service.rollout.as_ref()?;
    let action = match cmd {
        UiCommand::UndoRollout if rollout.previous.is_some() && rollout.stage != RolloutStage::Done => {
            RolloutAction::Undo
        }
        _ if rollout.operation.is_none() => return None,
        UiCommand::Promote if rollout.stage < RolloutStage::Replacing => RolloutAction::Promote,
        UiCommand::Pause if !rollout.paused => RolloutAction::Pause,
        UiCommand::Resume if rollout.paused => RolloutAction::Resume,
        _ => return None,
    };
    Some((service, action))
}

pub(super) fn ask_steering(app: &mut App, cmd: UiCommand, by: Chord) {
    let Some((service, action)) = find_steering(app, cmd, &app.current_subject()) else {
        return app.show_notice(Severity::Notice, "there is no rollout here that this would change");
    };
    let (name, key) = (service.name.clone(), |cmd| app.keymap.name_key(cmd));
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
    let dialog = Dialog::new(
        format!("{} {name}", action.name().to_uppercase()),
        Confirmation::PressY,
        by,
        vec![confirmed],
    );
    ask_confirmation(app, dialog.with_section("WHAT COMES BACK", back), &[name.to_string()], &undo);
}
