//! Backing up now, and restoring from the list of backups. Both run the commands of the command line.

use std::collections::BTreeSet;

use quorate_model::ids::ServiceName;
use quorate_paint::chord::Chord;
use quorate_paint::format;
use quorate_paint::theme::TextRole;
use quorate_state::plan_report::format_bytes;
use quorate_view::{ClusterView, DataBackupView, DataView, Severity};

use crate::actions::confirm::ask_confirmation;
use crate::app::App;
use crate::backup_targets::makes_backups;
use crate::commands::{Confirmation, UiCommand};
use crate::location::ScreenId;
use crate::navigation::go_to_screen;
use crate::places::backup_rows::{is_database, name_backup_unit};
use crate::places::{Place, format_coarse_age};
use crate::popup_state::Popup;
use crate::popup_state::dialog::{ConfirmedAction, Dialog};
use crate::popup_state::picker::{PickedAction, Picker, PickerChoice};

/// The words are names and ids, which need no quotes.
fn build_action(what: String, words: &[&str], has_plan: bool) -> ConfirmedAction {
    ConfirmedAction::Program {
        what,
        shell_line: format!("quorate {}", words.join(" ")),
        words: words.iter().map(|word| (*word).to_owned()).collect(),
        has_plan,
    }
}

/// Lists the data of the marked rows, or else of the selection.
fn list_selected_data<'a>(app: &'a App, view: &'a ClusterView) -> Vec<&'a DataView> {
    let Some(table) = app.focused_table().filter(|_| app.has_marked_selection()) else {
        return app.list_backup_targets(&app.current_subject());
    };
    table.selected_rows().into_iter().flat_map(|row| app.list_backup_targets_of_row(view, row)).collect()
}

pub(crate) fn ask_backup(app: &mut App, by: Chord) {
    let Some(view) = app.view.clone() else { return };
    let mut names = BTreeSet::new();
    let mut skipped = BTreeSet::new();
    for data in list_selected_data(app, &view) {
        let list = if makes_backups(data) { &mut names } else { &mut skipped };
        list.insert(name_backup_unit(&view, data).to_owned());
    }
    let warning = (!skipped.is_empty())
        .then(|| format!("no backups are made of {}", format::name_some(&Vec::from_iter(&skipped))));
    if names.is_empty() {
        let why = warning.unwrap_or_else(|| "select a project or service with data to back up".to_owned());
        let key = app.keymap.name_key(UiCommand::Backups);
        return app.show_notice(Severity::Notice, format!("{why}; {key} lists all data"));
    }
    let actions = names
        .iter()
        .map(|name| build_action(format!("back up {name} now"), &["backups", name, "--now"], false));
    let dialog = Dialog::new("BACK UP", Confirmation::PressY, by, actions.collect())
        .with_section("LEFT OUT", Vec::from_iter(warning.map(|text| (text, TextRole::Warning))));
    ask_confirmation(app, dialog, &[], "none; old backups expire as after a scheduled backup");
}

/// Lists the backups of the selection. If it has none, opens the list of all data.
pub(crate) fn pick_backup(app: &mut App) {
    let Some(view) = app.view.clone() else { return };
    let targets = app.list_backup_targets(&app.current_subject());
    let names = Vec::from_iter(targets.iter().map(|data| name_backup_unit(&view, data)));
    let mut choices = Vec::new();
    for (data, name) in targets.iter().zip(&names) {
        choices.extend(data.list_backups().iter().map(|backup| {
            let age = format_coarse_age(view.at.duration_since(backup.at));
            let origin = if backup.other_cluster.is_some() { ", by another cluster" } else { "" };
            let owner = if names.len() > 1 { format!(" of {name}") } else { String::new() };
            PickerChoice {
                name: app.clock.date_time(backup.moment().round_end()),
                level: Severity::Notice,
                text: format!(
                    "{age:>6} old {:>9}  {}{owner}{origin}",
                    format_bytes(backup.count_bytes()),
                    backup.id
                ),
                action: PickedAction::Restore(data.instance.clone(), backup.clone()),
            }
        }));
    }
    if choices.is_empty() {
        go_to_screen(app, ScreenId::Place(Place::Backups));
        let hint = app.keymap.fill_keys("select a row that has a backup, and press {actions}");
        return app.show_notice(Severity::Notice, hint);
    }
    let title = format!("RESTORE {}", format::name_some(&names));
    app.popups.push(Popup::Picker(Picker { title, choices, selected: 0 }));
}

pub(crate) fn ask_restore(app: &mut App, instance: &str, backup: &DataBackupView) {
    // A viewer may open the list, too.
    if let Some(why) = app.explain_denial(UiCommand::Restore).or_else(|| app.explain_detached()) {
        return app.show_notice(Severity::Warning, format!("cannot restore: {why}"));
    }
    let Some(view) = app.view.clone() else { return };
    let Some(data) = view.data.get(instance) else {
        return app.show_notice(Severity::Warning, format!("cannot restore: {instance} was deleted"));
    };
    let name = name_backup_unit(&view, data);
    let time = app.clock.date_time(backup.moment().round_end());
    let origin = if backup.other_cluster.is_some() { ", made by another cluster" } else { "" };
    let what = format!("restore {name} from the backup of {time}{origin}");
    let id = backup.id.to_string();
    let action = build_action(what, &["state", name, "--restore", &id, "--confirm", name], true);
    let mut undo = format!("{{state}} on {name} offers the data that are put aside");
    let stopped = if is_database(&view, &data.service) {
        undo = format!("`quorate state {name}` lists the steps");
        format!("all members of {name}")
    } else if ServiceName::find_stack_in(instance).is_some() {
        format!("all services of {name}")
    } else {
        name.to_owned()
    };
    // The plan says this too, but it may arrive late, and lies below the edge of a small screen.
    let lost_since = app.clock.date_time(backup.moment().round_start());
    let notes = vec![
        (format!("{name} will lack everything written since {lost_since}"), TextRole::Critical),
        (
            format!("{stopped} will be stopped for the restore; the current data are put aside"),
            TextRole::Base,
        ),
    ];
    let mut dialog =
        Dialog::new(format!("RESTORE {name}"), Confirmation::TypeName, Chord::ENTER, vec![action]);
    dialog.name_to_type = name.to_owned();
    // The list of backups shows the progress.
    go_to_screen(app, ScreenId::Place(Place::Backups));
    ask_confirmation(app, dialog, &[instance.to_owned()], &undo);
    if let Some(Popup::Dialog(dialog)) = app.popups.last_mut() {
        dialog.sections.insert(0, ("DATA".to_owned(), notes));
    }
}
