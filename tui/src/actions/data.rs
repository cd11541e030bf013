//! The operator's options for an instance that waits for its data or has continued without them: another copy, a
//! backup, an empty folder, or keeping the current data.

use quorate_model::data_backup::WantedBackup;
use quorate_model::ids::ServiceName;
use quorate_model::units::WallMs;
use quorate_paint::chord::Chord;
use quorate_paint::theme::TextRole;
use quorate_state::command::{Command, DataChange};
use quorate_state::plan_report::format_bytes;
use quorate_view::{DataCopyKind, DataCopyView, DataView, Severity};

use crate::actions::confirm::{ask_confirmation, command_action};
use crate::app::App;
use crate::commands::{Confirmation, UiCommand};
use crate::popup_state::dialog::Dialog;
use crate::popup_state::picker::{DataDecision, Picker};
use crate::target::list_data;

/// Such as `older copy on n2 (42 MiB, written 14:02:07)`. Two copies are told apart by the time of day, because both
/// are often less than a minute old.
fn describe_copy(app: &App, copy: &DataCopyView) -> String {
    let kind = copy.noun();
    let written = copy.written_at.map(|at| describe_last_write(app, at));
    let unreachable = (!copy.reachable).then(|| "now unreachable".to_owned());
    let facts: Vec<String> =
        [copy.bytes.map(format_bytes), written, unreachable].into_iter().flatten().collect();
    let facts = if facts.is_empty() { String::new() } else { format!(" ({})", facts.join(", ")) };
    format!("{kind} on {}{facts}", copy.node)
}

fn describe_last_write(app: &App, at: WallMs) -> String {
    let now = app.view.as_ref().map(|view| view.at).unwrap_or_default();
    format!("written {}", app.clock.past_time(at, now))
}

fn list_decisions(app: &App, data: &DataView) -> Vec<DataDecision> {
    let instance = &data.instance;
    let decision = |change, level, label: &str, what: String| DataDecision {
        instance: instance.clone(),
        change,
        is_best_of_node: true,
        backup: None,
        label: label.to_owned(),
        level,
        what,
    };
    let keep =
        |label: &str| decision(DataChange::KeepCurrent, Severity::Ok, label, format!("{instance}: {label}"));
    let mut decisions = Vec::new();
    if data.choice.is_some() {
        decisions.push(keep("withdraw the choice of other data"));
    } else if (!data.displaced.is_empty() && !data.is_reverted()) || data.would_erase_databases() {
        let current = data.newest_copy().and_then(|copy| copy.written_at);
        let written = current.map(|at| format!(" ({})", describe_last_write(app, at))).unwrap_or_default();
        decisions.push(keep(&format!("keep the current data{written}")));
    }
    decisions.extend(data.other_copies().enumerate().filter_map(|(at, copy)| {
        let change =
            DataChange::UseCopy { node: copy.node.clone(), generation: copy.generation.parse().ok()? };
        let level = if copy.kind == DataCopyKind::LeftBehind { Severity::Notice } else { Severity::Warning };
        let label = describe_copy(app, copy);
        Some(DataDecision {
            is_best_of_node: data.other_copies().take(at).all(|better| better.node != copy.node),
            ..decision(change, level, &label, format!("start {instance} on the {label}"))
        })
    }));
    if data.choice.is_none() && data.is_reverted() {
        let label = "keep the reverted data, and lose every write since the snapshot";
        decisions.push(DataDecision { level: Severity::Critical, ..keep(label) });
    }
    decisions.extend(data.list_backups().iter().enumerate().map(|(index, backup)| {
        let origin = if backup.other_cluster.is_some() { ", of another cluster" } else { "" };
        let (wanted, newer) = if index == 0 && data.suggests_latest_backup() {
            (WantedBackup::Latest, " or a newer one")
        } else {
            (WantedBackup::Id(backup.id), "")
        };
        let (time, size) =
            (app.clock.date_time(backup.moment().round_end()), format_bytes(backup.count_bytes()));
        let label = format!("backup of {time} ({size}{origin}){newer}");
        let what = format!("start {instance} on the {label}");
        DataDecision {
            backup: Some((backup.id, backup.at)),
            ..decision(DataChange::Restore(wanted), Severity::Warning, &label, what)
        }
    }));
    let what = format!("start {instance} with an empty folder");
    decisions.push(decision(DataChange::StartEmpty, Severity::Critical, "empty folder", what));
    decisions
}

pub(crate) fn pick_data(app: &mut App) {
    let rows = list_data(app, &app.current_subject());
    let decisions = rows.into_iter().flat_map(|data| list_decisions(app, data)).collect();
    app.open_picker(
        Picker::of_data(decisions).on_advised(app.view.as_deref()),
        "it has no state folder, or has never started",
    );
}

pub(crate) fn ask_about_data(app: &mut App, decision: DataDecision) {
    let choice = decision.to_choice();
    let DataDecision { instance, change, what, .. } = decision;
    let (Some(view), Ok(slot)) = (app.view.clone(), instance.parse()) else { return };
    let Some(data) = view.data.get(&instance) else { return };
    let key = app.keymap.name_key(UiCommand::ChooseData);
    let (confirmation, notes, undo) = if change == DataChange::KeepCurrent && data.would_erase_databases() {
        let loss = ("the replaced databases are erased".to_owned(), TextRole::Critical);
        (
            Confirmation::TypeName,
            vec![loss],
            "none: no copy that needs one of them can be chosen afterwards".to_owned(),
        )
    } else if change == DataChange::KeepCurrent {
        let undo = format!("{key} offers the other copies for as long as their nodes keep them");
        let cleared = data
            .choice
            .is_none()
            .then(|| ("the alert is cleared; nothing is erased".to_owned(), TextRole::Base));
        (Confirmation::PressY, cleared.into_iter().collect::<Vec<_>>(), undo)
    } else {
        let left = data.newest_copy().map(|copy| {
            (format!("it continues without the {}", describe_copy(app, copy)), TextRole::Critical)
        });
        let how = ("a running instance is stopped first; nothing is erased".to_owned(), TextRole::Base);
        (
            Confirmation::TypeName,
            left.into_iter().chain([how]).collect(),
            format!("{key} offers the data that it leaves behind"),
        )
    };
    let action = command_action(what, Command::ChangeData(slot, change));
    let mut dialog = Dialog::new(format!("DATA of {instance}"), confirmation, Chord::ENTER, vec![action]);
    dialog.name_to_type = ServiceName::find_stack_in(&instance).unwrap_or(&instance).into();
    dialog.choice = choice;
    ask_confirmation(app, dialog.with_section("DATA", notes), &[instance], &undo);
}
