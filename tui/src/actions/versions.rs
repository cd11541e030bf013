//! Going back to an earlier version of a service: its spec is deployed again, with today's number of instances
//! unless that number is all that differs.

use std::sync::Arc;

use quorate_core::command::Command;
use quorate_core::spec::{ServiceSpec, diff_services};
use quorate_core::view::{ServiceView, VersionView};

use crate::actions::{ask_confirmation, command_action};
use crate::app::{App, Pane};
use crate::commands::{Confirmation, UiCommand};
use crate::keymap::Chord;
use crate::popups::dialog::Dialog;
use crate::popups::picker::Picker;
use crate::theme::TextRole;

/// What going back to a version would deploy, unless that is what runs.
fn restored_spec(service: &ServiceView, version: &VersionView) -> Option<ServiceSpec> {
    let then = version.spec.as_deref()?;
    [ServiceSpec { replicas: service.spec.replicas, ..then.clone() }, then.clone()]
        .into_iter()
        .find(|spec| *spec != *service.spec)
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

/// A cancelled rollout deploys the version before it as it was.
pub(super) fn describe_cancelled_rollout(service: &ServiceView) -> Vec<(String, TextRole)> {
    let Some(before) = service.versions.iter().find(|known| known.version < service.version) else {
        return Vec::new();
    };
    let changes = before.spec.iter().flat_map(|spec| describe_difference(&service.spec, spec));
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
    let action = command_action(what, Command::Deploy { spec: Arc::new(spec) });
    let dialog = Dialog::new(format!("ROLL BACK {}", service.name), Confirmation::PressY, by, vec![action]);
    let undo = format!("{} again: today's spec is kept", app.keymap.name_key(UiCommand::Rollback));
    ask_confirmation(
        app,
        dialog.with_section("CHANGES", describe_rollback(service, version)),
        &[service.name.to_string()],
        &undo,
    );
}
