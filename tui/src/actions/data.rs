//! The ways out for an instance that waits for its data or has continued without them: another copy, an empty folder, or
//! keeping what it has.

use quorate_core::command::{Command, DataChange};
use quorate_core::view::{DataCopyKind, DataView, Severity};

use crate::actions::{ask_confirmation, command_action};
use crate::app::App;
use crate::commands::{Confirmation, UiCommand};
use crate::keymap::Chord;
use crate::popups::dialog::Dialog;
use crate::popups::picker::Picker;
use crate::rows::RowSubject;
use crate::theme::TextRole;

/// One decision about the data of an instance.
#[derive(Debug, Clone)]
pub(crate) struct DataDecision {
    pub instance: String,
    pub change: DataChange,
    /// Short enough for a row of a list in 80 columns.
    pub label: String,
    pub level: Severity,
    /// The whole of it, for the dialog.
    what: String,
}

/// The data of the instances under a subject. If some need a decision, only those.
pub(crate) fn list_data<'a>(app: &'a App, subject: &RowSubject) -> Vec<&'a DataView> {
    let Some(view) = &app.view else { return Vec::new() };
    let mut rows: Vec<&DataView> = match subject {
        RowSubject::Service(name) | RowSubject::Job(name, _) => view.data_of(name).collect(),
        RowSubject::Instance(key) => app
            .find_instance(key)
            .and_then(|it| view.data.get(&it.slot))
            .map(AsRef::as_ref)
            .into_iter()
            .collect(),
        RowSubject::Node(_) | RowSubject::Operation(_) | RowSubject::Nothing => Vec::new(),
    };
    if rows.iter().any(|row| row.is_unsettled()) {
        rows.retain(|row| row.is_unsettled());
    }
    rows
}

fn list_decisions(app: &App, data: &DataView) -> Vec<DataDecision> {
    let (instance, now) = (&data.instance, app.view.as_ref().map(|view| view.at).unwrap_or_default());
    let decision = |change, level, label: &str, what: String| DataDecision {
        instance: instance.clone(),
        change,
        label: label.to_owned(),
        level,
        what,
    };
    let keep =
        |label: &str| decision(DataChange::KeepCurrent, Severity::Ok, label, format!("{instance}: {label}"));
    let mut decisions = Vec::new();
    if data.choice.is_some() {
        decisions.push(keep("withdraw the choice of other data"));
    } else if !data.displaced.is_empty() {
        decisions.push(keep("keep the current data, and clear the mark"));
    }
    decisions.extend(data.other_copies().filter_map(|copy| {
        let change =
            DataChange::UseCopy { node: copy.node.clone(), generation: copy.generation.parse().ok()? };
        let level = if copy.kind == DataCopyKind::LeftBehind { Severity::Notice } else { Severity::Warning };
        let described = copy.describe(now);
        let label = described.trim_start_matches("the ").replace("last written ", "");
        Some(decision(change, level, &label, format!("start {instance} on {described}")))
    }));
    let what = format!("start {instance} with an empty folder");
    decisions.push(decision(DataChange::StartEmpty, Severity::Critical, "empty folder", what));
    decisions
}

pub(super) fn pick_data(app: &mut App) {
    let rows = list_data(app, &app.current_subject());
    let decisions = rows.into_iter().flat_map(|data| list_decisions(app, data)).collect();
    Picker::of_data(decisions).open_or_say(app, "it has no state folder, or has never started");
}

pub(crate) fn ask_about_data(app: &mut App, decision: DataDecision) {
    let DataDecision { instance, change, what, .. } = decision;
    let (Some(view), Ok(slot)) = (app.view.clone(), instance.parse()) else { return };
    let Some(data) = view.data.get(&instance) else { return };
    let key = app.keymap.name_key(UiCommand::ChooseData);
    let (confirmation, notes, undo) = if change == DataChange::KeepCurrent {
        let undo = format!("{key} offers the other copies for as long as their nodes keep them");
        (Confirmation::PressY, Vec::new(), undo)
    } else {
        let left = data
            .newest_copy()
            .map(|copy| (format!("it continues without {}", copy.describe(view.at)), TextRole::Critical));
        let how = ("a running instance is stopped first; nothing is erased".to_owned(), TextRole::Base);
        (
            Confirmation::TypeName,
            left.into_iter().chain([how]).collect(),
            format!("{key} offers the data that it leaves behind"),
        )
    };
    let action = command_action(what, Command::ChangeData(slot, change));
    let mut dialog = Dialog::new(format!("DATA of {instance}"), confirmation, Chord::ENTER, vec![action]);
    dialog.name_to_type.clone_from(&instance);
    ask_confirmation(app, dialog.with_section("DATA", notes), &[instance], &undo);
}
