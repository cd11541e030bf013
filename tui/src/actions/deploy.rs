//! The dialog of a deploy, for a path or for the editor's text.

use quorate_paint::chord::Chord;
use quorate_paint::format;
use quorate_paint::theme::TextRole;

use crate::app::App;
use crate::commands::Confirmation;
use crate::deploy_messages::{DeployInput, DeployOrder, DeployPreview, ReleasedFile};
use crate::popup_state::Popup;
use crate::popup_state::dialog::{ConfirmedAction, Dialog};
use crate::popup_state::editor::Editor;

fn quote_word(word: &str) -> String {
    let is_plain = word.chars().all(|c| c.is_ascii_alphanumeric() || "-_./=@:,~".contains(c));
    match word.strip_prefix("~/") {
        _ if is_plain => word.to_owned(),
        Some(below) => format!("~/{}", quote_word(below)),
        None => format!("'{}'", word.replace('\'', "'\\''")),
    }
}

fn build_dialog(app: &App, what: String, order: DeployOrder, by: Chord) -> Dialog {
    let shell_line = match &order.input {
        DeployInput::Path { path, options } => {
            let words = [path].into_iter().chain(options).map(|word| quote_word(word));
            format!("quorate deploy {}", Vec::from_iter(words).join(" "))
        }
        // No command edits the files of a release.
        DeployInput::Edit(_) => String::new(),
        DeployInput::Text { .. } => "quorate deploy -f FILE".to_owned(),
    };
    let undo = app.keymap.fill_keys("{rollback} goes back to what ran before; {delete} deletes what is new");
    let action = ConfirmedAction::Deploy { what: what.clone(), shell_line, order: Box::new(order) };
    Dialog::new("DEPLOY", Confirmation::PressY, by, vec![action])
        .with_section("WILL BE DONE", vec![(what, TextRole::Title)])
        .with_section("UNDO", vec![(undo, TextRole::Base)])
}

pub(crate) fn ask_to_deploy_path(app: &mut App, input: DeployInput) {
    let DeployInput::Path { path, .. } = &input else { return };
    let what = format!("deploy {}", format::clean(path));
    if !app.show_running_deploy() {
        let dialog = build_dialog(app, what, DeployOrder { input, expected_revision: None }, Chord::ENTER);
        app.popups.push(Popup::Dialog(Box::new(dialog)));
    }
}

/// Says what becomes of an edit at the project's next deploy.
pub(crate) fn describe_original(file: &ReleasedFile) -> Option<String> {
    let original = match (&file.host, file.name()?) {
        _ if file.stored_version.is_some() => {
            return Some(format!("The edit also updates {}.env, so later deploys keep it.", file.project));
        }
        (Some(host), _) => format!("{} on {host}", file.path),
        (None, name) => format!("{name} in the repository"),
    };
    Some(format!("Change {} too, or its next deploy will undo this edit.", format::clean(&original)))
}

pub(crate) fn build_editor_dialog(app: &App, editor: &Editor, by: Chord) -> Dialog {
    let text = editor.text();
    let (what, input) = match editor.files.first() {
        Some(file) => {
            (format!("deploy {}", file.project), DeployInput::Edit(ReleasedFile { text, ..file.clone() }))
        }
        None => {
            let names = Vec::from_iter(editor.parsed.iter().flatten().map(|spec| &spec.name));
            let named =
                if names.is_empty() { "the pasted file".to_owned() } else { format::name_some(&names) };
            (format!("deploy {named}"), DeployInput::Text { text, folder: app.deploys.folder.clone() })
        }
    };
    // The dialog names the changes of others up to this revision, and the cluster refuses the deploy after a later one.
    let expected_revision = app.view.as_ref().map(|view| view.revision).filter(|_| editor.base.is_some());
    let original = editor.files.first().and_then(describe_original).map(|text| (text, TextRole::Notice));
    let mut dialog = build_dialog(app, what, DeployOrder { input, expected_revision }, by)
        .with_section("THE ORIGINAL", original.into_iter().collect());
    if let Some((base, view)) = editor.base.as_ref().zip(app.view.as_ref())
        && let Some(text) = base.describe_newer_change(view, &app.clock)
    {
        dialog.sections.insert(0, ("OUTDATED".to_owned(), vec![(text, TextRole::Critical)]));
        dialog.confirmation = Confirmation::TypeName;
        base.subject.name().clone_into(&mut dialog.name_to_type);
    }
    dialog.from_editor = true;
    dialog
}

/// Completes the dialog, or replaces it with the reasons for the refusal.
pub(crate) fn receive_preview(app: &mut App, id: u64, outcome: Result<DeployPreview, String>) {
    let is_asking = |popup: &mut Popup| matches!(popup, Popup::Dialog(dialog) if dialog.plan_id == Some(id));
    let Some(Popup::Dialog(mut dialog)) = app.popups.pop_if(is_asking) else { return };
    let DeployPreview { plan, project, folder, changes, conflicts, notes } = match outcome {
        Ok(preview) => preview,
        Err(why) => return app.show_failure("CANNOT BE DEPLOYED", &why),
    };
    if dialog.is_confirmed_early && (project.is_some() || !notes.is_empty()) {
        dialog.is_confirmed_early = false;
        dialog.needs_second_confirmation = true;
    }
    if let Some(project) = &project {
        dialog.title = format!("DEPLOY {project}");
    }
    let at = dialog.sections.iter().position(|(heading, _)| heading == "WILL BE DONE").unwrap_or(0);
    if let Some((folder, (_, items))) = folder.zip(dialog.sections.get_mut(at)) {
        items.push((format!("as if it lay in {}", format::clean(&folder)), TextRole::Base));
    }
    // The notes on an edit are about what was just typed, so no plan may push them off the screen.
    let is_edit = match &dialog.actions[..] {
        [ConfirmedAction::Deploy { order, .. }] => matches!(order.input, DeployInput::Edit(_)),
        _ => false,
    };
    let (notes_at, notes_role) = if is_edit {
        (at, TextRole::Warning)
    } else {
        (at + 1 + usize::from(!changes.is_empty()), TextRole::Notice)
    };
    if let Some(project) = project.filter(|_| !conflicts.is_empty()) {
        dialog.confirmation = Confirmation::TypeName;
        dialog.name_to_type = project.to_string();
    }
    for (place, heading, lines, role) in [
        (at + 1, "CHANGES", changes, TextRole::Warning),
        (notes_at, "NOTES", notes, notes_role),
        (0, "CONFLICT", conflicts, TextRole::Critical),
    ] {
        if !lines.is_empty() {
            let items = lines.iter().map(|line| (format::clean(line.trim_start_matches("note: ")), role));
            dialog.sections.insert(place, (heading.to_owned(), items.collect()));
        }
    }
    dialog.plan = Some(Ok(plan));
    app.popups.push(Popup::Dialog(dialog));
}
