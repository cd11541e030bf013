//! Opens the editor: on a template, on the spec of a service, or on the files of a project's release.

use quorate_model::access::Role;
use quorate_model::ids::{GroupName, ServiceName};
use quorate_model::spec::Workload;
use quorate_view::Severity;

use crate::app::App;
use crate::deploy_messages::{DeployRequest, ReleasedFile};
use crate::deploy_state::{EditBase, EditedSubject, OpeningEdit};
use crate::location::ScreenId;
use crate::msg::CockpitRequest;
use crate::popup_state::editor::Editor;
use crate::popup_state::{Output, Popup};
use crate::subjects::selected_services;

/// The initial text for a new service.
const TEMPLATE: &str = "\
name: hello
priority: normal          # critical | high | normal | low
replicas: 1
exclusive: true           # an instance never runs twice
spec:
  command: [sleep, \"1000000\"]
resources: {cpu: 0.1, memory_mib: 32}
restart: {policy: always}
";

const JOB_TEMPLATE: &str = "\
job: greet
schedule: \"30 2 * * *\"    # minute hour day month weekday
time_zone: UTC
timeout: 10m
spec:
  command: [echo, good morning]
";

/// Opens the editor on the draft, or else on a template that suits the screen.
pub(crate) fn write_spec(app: &mut App) {
    if app.show_running_deploy() {
        return;
    }
    let editor = match app.draft_spec.take() {
        Some(mut draft) => {
            draft.check_text(app.now_ms, &app.spec_defaults());
            draft
        }
        None => {
            let is_job = matches!(app.location.screen, ScreenId::Jobs | ScreenId::Job(_));
            let (title, template) =
                if is_job { ("NEW JOB", JOB_TEMPLATE) } else { ("NEW SERVICE", TEMPLATE) };
            let mut editor = new_editor(app, title, template);
            editor.is_template = true;
            editor
        }
    };
    app.popups.push(Popup::Editor(editor));
}

fn new_editor(app: &App, title: &str, text: &str) -> Box<Editor> {
    Box::new(Editor::new(title, text, app.now_ms, &app.spec_defaults(), &app.theme))
}

/// Edits the selection's project, or the service itself if no Compose file describes it.
pub(crate) fn edit_selection(app: &mut App, is_for_variables: bool) -> Vec<CockpitRequest> {
    let Some(view) = app.view.clone() else { return Vec::new() };
    if app.show_running_deploy() {
        return Vec::new();
    }
    let spec =
        selected_services(app).first().and_then(|name| view.find_deployments(name)).map(|(spec, _)| spec);
    let project: Option<GroupName> = match spec {
        Some(spec) if spec.stack.is_some() => spec.name.stack_name().parse().ok(),
        Some(spec) => spec.group.clone().filter(|_| matches!(spec.workload, Workload::Container(_))),
        None => app.selected_group().and_then(|group| group.parse().ok()),
    };
    let member = spec.filter(|spec| spec.stack.is_none()).map(|spec| spec.name.clone());
    let Some(project) = project else {
        if let Some(name) = &member {
            edit_service(app, name, is_for_variables);
        }
        return Vec::new();
    };
    let id = app.next_request_id();
    let base = EditBase::new(EditedSubject::Project(project.clone()), &view);
    app.deploys.opening = Some(OpeningEdit { id, base, member, is_for_variables });
    // The box takes the keys that are already meant for the editor.
    let answer = Some(Err("fetching the files of the release".to_owned()));
    app.popups.push(Popup::Output(Output {
        title: format!("EDIT {project}"),
        request: id,
        answer,
        scroll: 0,
    }));
    let is_denied = app.role.is_some_and(|role| !role.includes(Role::Admin));
    let denial = is_denied.then(|| "only an admin may read a project's files".to_owned());
    if let Some(why) = app.explain_detached().or(denial) {
        receive_files(app, id, Err(why));
        return Vec::new();
    }
    vec![CockpitRequest::Deploy(DeployRequest::Open { id, project })]
}

fn edit_service(app: &mut App, name: &ServiceName, is_for_variables: bool) {
    let Some(view) = app.view.clone() else { return };
    let Some((spec, _)) = view.find_deployments(name) else { return };
    let mut editor = new_editor(app, &format!("EDIT {name}"), &spec.to_yaml());
    editor.base = Some(EditBase::new(EditedSubject::Service(name.clone()), &view));
    if is_for_variables && !editor.jump_to_key("environment:") {
        editor.jump_to_key("spec:");
        app.show_notice(Severity::Notice, "to set a variable, add environment: {NAME: value} under spec");
    }
    app.draft_spec = None;
    app.popups.push(Popup::Editor(editor));
}

pub(crate) fn receive_files(app: &mut App, id: u64, outcome: Result<Vec<ReleasedFile>, String>) {
    let Some(opening) = app.deploys.opening.take_if(|opening| opening.id == id) else { return };
    if !app.close_box_of(id) {
        return;
    }
    match (outcome, opening.member) {
        (Ok(mut files), _) => {
            files.sort_by_key(|file| file.has_variables != opening.is_for_variables);
            app.draft_spec = None;
            edit_first_file(app, files, Some(opening.base));
            if let Some(Popup::Editor(editor)) = app.popups.last_mut().filter(|_| opening.is_for_variables) {
                editor.jump_to_key("environment:");
            }
        }
        (Err(why), Some(member)) => {
            app.show_notice(Severity::Notice, format!("editing one service: {why}"));
            edit_service(app, &member, opening.is_for_variables);
        }
        (Err(why), None) => {
            let text = format!("{why}\nEdit one of its services, or deploy its folder with :deploy PATH.");
            app.show_failure(&format!("CANNOT EDIT {}", opening.base.subject.name()), &text);
        }
    }
}

pub(crate) fn edit_first_file(app: &mut App, files: Vec<ReleasedFile>, base: Option<EditBase>) {
    let Some(file) = files.first() else { return };
    let name = quorate_paint::format::clean(file.name().unwrap_or("the file"));
    let mut editor =
        new_editor(app, &format!("EDIT {}: {name} of release {}", file.project, file.release), &file.text);
    editor.files = files;
    editor.base = base;
    editor.check_text(app.now_ms, &app.spec_defaults());
    app.popups.push(Popup::Editor(editor));
}
