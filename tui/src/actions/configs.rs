//! Changing a configuration, a secret or the receivers in the operator's editor.

use quorate_model::access::Act;
use quorate_model::config::RECEIVERS_SECRET;
use quorate_paint::chord::Chord;
use quorate_paint::theme::TextRole;
use quorate_view::Severity;

use crate::actions::confirm::ask_confirmation;
use crate::app::App;
use crate::commands::Confirmation;
use crate::config_edit::ConfigEdit;
use crate::msg::{CockpitRequest, Program};
use crate::places::{Place, PlaceRow};
use crate::popup_state::dialog::{ConfirmedAction, Dialog};
use crate::popup_state::picker::{PickedAction, PickerChoice};

/// Returns the words for the edit of a row, and the edit. All these places have the version in their second column.
pub(crate) fn find_edit(place: Place, row: &PlaceRow) -> Option<(&'static str, ConfigEdit)> {
    let (label, name) = match place {
        Place::Configs if row.has_content() => ("change it in your editor", row.text_at(0)),
        Place::Configs | Place::Secrets => ("replace it in your editor", row.text_at(0)),
        Place::Receivers => ("replace all in your editor", RECEIVERS_SECRET.to_owned()),
        _ => return None,
    };
    let version = row.text_at(1).parse().unwrap_or(0);
    Some((label, ConfigEdit { name, version, is_secret: !row.has_content(), resumed_from: None }))
}

pub(crate) fn list_edit_choices(app: &App, place: Place, row: &PlaceRow) -> Vec<PickerChoice> {
    let Some((label, edit)) = find_edit(place, row) else { return Vec::new() };
    // Continuing the edit of a secret would show that secret.
    let unsaved = app.config_edits.unsaved.as_ref().filter(|last| last.name == edit.name && !last.is_secret);
    let resumed = unsaved.map(|last| {
        ("continue your unsaved edit", ConfigEdit { resumed_from: Some(last.base_version()), ..edit.clone() })
    });
    let choices = [(label, edit)].into_iter().chain(resumed).map(|(label, edit)| PickerChoice {
        name: label.to_owned(),
        level: Severity::Notice,
        text: edit.to_shell_line(),
        action: PickedAction::EditConfig(edit),
    });
    choices.collect()
}

pub(crate) fn open_config_editor(app: &mut App, edit: ConfigEdit) -> Vec<CockpitRequest> {
    let past = app.past.as_ref().map(|_| "this is the past".to_owned());
    if let Some(why) =
        app.explain_missing_right(Act::ChangeServices).or(past).or_else(|| app.explain_detached())
    {
        app.show_notice(Severity::Warning, format!("cannot change {}: {why}", edit.name));
        return Vec::new();
    }
    app.config_edits.open = Some(edit.clone());
    vec![CockpitRequest::LendTerminal(Program::ConfigEditor(edit))]
}

/// Asks whether to store what the editor has left in this file.
pub(crate) fn ask_to_store(app: &mut App, file: Option<String>) {
    let Some(edit) = app.config_edits.open.take() else { return };
    let name = &edit.name;
    let Some(file) = file else { return app.show_notice(Severity::Notice, format!("{name} is unchanged")) };
    let action = ConfirmedAction::Program {
        what: format!("store a new version of {name}"),
        shell_line: edit.to_shell_line(),
        words: edit.list_put_words(&file),
        has_plan: true,
    };
    let overwritten = (edit.base_version() != edit.version).then(|| {
        let text = format!(
            "your edit began on version {}, and will overwrite the changes up to version {}",
            edit.base_version(),
            edit.version
        );
        (text, TextRole::Critical)
    });
    let confirmation = if overwritten.is_some() { Confirmation::TypeName } else { Confirmation::PressY };
    let title = format!("{} {name}", if overwritten.is_some() { "OVERWRITE" } else { "CHANGE" });
    let mut dialog = Dialog::new(title, confirmation, Chord::ENTER, vec![action]);
    dialog.name_to_type.clone_from(name);
    let undo = format!(":config {} {name}", if edit.version == 0 { "delete" } else { "rollback" });
    ask_confirmation(app, dialog.with_section("CONFLICT", Vec::from_iter(overwritten)), &[], &undo);
    app.config_edits.unsaved = Some(edit);
}
