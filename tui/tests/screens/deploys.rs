//! Tests deploys of paths, pasted files and edits.

use std::sync::Arc;

use quorate_model::access::Role;
use quorate_model::event_kinds::DeployCause;
use quorate_model::ids::{Revision, Version};
use quorate_model::units::WallMs;
use quorate_tui::{
    CockpitRequest, DeployInput, DeployNews, DeployOrder, DeployPreview, DeployRequest, Msg, PlanPreview,
    ReleasedFile,
};
use quorate_view::VersionView;

use crate::fixtures::real_names::with_real_names;
use crate::fixtures::{edit_service, healthy};
use crate::keys::Keys;

#[track_caller]
fn assert_shown(cockpit: &Keys, texts: &[&str]) {
    let screen = cockpit.screen();
    assert!(texts.iter().all(|text| screen.contains(text)), "{texts:?}\n{screen}");
}

fn take_request(cockpit: &mut Keys) -> Option<DeployRequest> {
    let mut requests = std::mem::take(&mut cockpit.outs).into_iter().chain(cockpit.app.take_queries());
    requests.find_map(|request| match request {
        CockpitRequest::Deploy(request) => Some(request),
        _ => None,
    })
}

fn send(cockpit: &mut Keys, news: DeployNews) {
    cockpit.take(Msg::Deploy(Box::new(news)));
}

/// Answers the open dialog, and returns what it would deploy.
fn answer_plan(cockpit: &mut Keys) -> DeployOrder {
    answer_with_conflicts(cockpit, Vec::new())
}

fn answer_with_conflicts(cockpit: &mut Keys, conflicts: Vec<String>) -> DeployOrder {
    let Some(DeployRequest::Plan { id, order }) = take_request(cockpit) else {
        panic!("{}", cockpit.screen())
    };
    let preview = DeployPreview {
        plan: PlanPreview { revision: Revision(9), lines: Vec::new(), digest: "5eed".to_owned() },
        project: "blog".parse().ok(),
        folder: Some("/srv/blog".to_owned()),
        changes: vec!["db: image 15 -> 16".to_owned()],
        conflicts,
        notes: vec!["note: tty is dropped".to_owned()],
    };
    send(cockpit, DeployNews::Planned { id, outcome: Ok(preview) });
    *order
}

#[test]
fn a_path_is_completed_and_takes_options() {
    let mut cockpit = Keys::over(healthy(), 120, 40);
    cockpit.all(&["d", "ctrl-t", "type:~/b"]);
    assert_eq!(take_request(&mut cockpit), Some(DeployRequest::ListFolder("~/".to_owned())));
    let names = vec!["api/".to_owned(), "blog two/".to_owned()];
    send(&mut cockpit, DeployNews::Listed { folder: "~/".to_owned(), names });
    let order = answer_plan(cockpit.all(&["tab", "type: --prune", "enter"]));
    assert_eq!(
        order.input,
        DeployInput::Path { path: "~/blog two/".to_owned(), options: vec!["--prune".to_owned()] }
    );
}

#[test]
fn a_pasted_file_shows_its_folder_and_its_progress_and_outlasts_a_failure() {
    let mut cockpit = Keys::over(healthy(), 120, 40);
    cockpit.press("d").take(Msg::Paste("\u{feff}services:\r\n  db: {image: db:$V}".into()));
    let order = answer_plan(cockpit.all(&["ctrl-t", "type:/srv/blog", "enter", "ctrl-s"]));
    let text = "services:\n  db: {image: db:$V}\n".to_owned();
    assert_eq!(order.input, DeployInput::Text { text, folder: "/srv/blog".to_owned() });
    assert_shown(&cockpit, &["DEPLOY blog", "as if it lay in /srv/blog", "15 -> 16", "tty is dropped"]);
    let Some(DeployRequest::Run { id, digest, .. }) = take_request(cockpit.press("y")) else {
        panic!("{}", cockpit.screen())
    };
    assert_eq!(digest, "5eed");
    send(
        &mut cockpit,
        DeployNews::Progress { id, lines: (1..=50).map(|step| format!("step {step}")).collect() },
    );
    assert_shown(&cockpit, &["step 50"]);
    assert!(cockpit.all(&["esc", "q"]).outs.is_empty());
    send(&mut cockpit, DeployNews::Ended { id, outcome: Err("the build failed".to_owned()) });
    assert_shown(&cockpit, &["the build failed", "d opens your draft again"]);
    assert_shown(cockpit.all(&["esc", "d"]), &["db:$V"]);
}

#[test]
fn an_edit_names_a_later_deploy_and_is_not_confirmed_by_y() {
    let mut view = healthy();
    let mut cockpit = Keys::over(view.clone(), 160, 40);
    assert!(!cockpit.all(&[":", "type:edit web", "enter"]).screen().contains("OUTDATED"));
    let at = WallMs(view.at.0 + 1);
    edit_service(&mut view, "web", |web| {
        let by = "maria".to_owned();
        web.versions
            .insert(0, VersionView { version: Version(99), at, by, cause: DeployCause::Deploy, spec: None });
    });
    cockpit.take(Msg::View(Arc::new(view.clone())));
    assert_shown(&cockpit, &["OUTDATED", "maria changed web at"]);
    assert_eq!(answer_plan(cockpit.press("ctrl-s")).expected_revision, Some(view.revision));
    assert_eq!(take_request(cockpit.press("y")), None);
    let request = take_request(cockpit.all(&["backspace", "type:web", "ctrl-x"]));
    assert!(matches!(request, Some(DeployRequest::Run { .. })), "{}", cockpit.screen());
}

#[test]
fn the_files_of_a_project_open_only_for_an_admin_and_a_conflict_needs_the_typed_name() {
    let mut cockpit = Keys::over(with_real_names(&healthy()), 120, 36);
    let keys = [":", "type:variables wiki", "enter"];
    let Some(DeployRequest::Open { id, project }) = take_request(cockpit.all(&keys)) else {
        panic!("{}", cockpit.screen())
    };
    let files = [("compose.yaml", "services: {}"), (".env", "SPEED=slow")].map(|(name, text)| ReleasedFile {
        project: project.clone(),
        release: 7,
        source_version: 3,
        path: format!("/srv/wiki/{name}"),
        text: text.to_owned(),
        host: Some("n1".to_owned()),
        has_variables: name == ".env",
        stored_version: None,
    });
    send(&mut cockpit, DeployNews::Opened { id, outcome: Ok(files.into()) });
    assert_shown(&cockpit, &["EDIT wiki: .env of release 7", "SPEED=slow"]);
    assert_shown(cockpit.press("ctrl-t"), &["compose.yaml of release 7", "services: {}"]);
    assert_shown(cockpit.press("ctrl-e"), &["SPEED=slow"]);
    answer_with_conflicts(cockpit.press("ctrl-s"), vec!["maria stored version 4".to_owned()]);
    assert_shown(&cockpit, &["CONFLICT", "maria stored version 4", "to arm"]);
    let screen = cockpit.screen();
    assert!(screen.find("tty is dropped").unwrap() < screen.find("WILL BE DONE").unwrap(), "{screen}");
    assert!(!screen.contains("IN A SHELL"), "{screen}");
    assert_eq!(take_request(cockpit.press("y")), None);
    cockpit.all(&["esc", "esc"]).take(Msg::Role(Role::Operator));
    assert_eq!(take_request(cockpit.all(&keys)), None);
    assert_shown(&cockpit, &["only an admin"]);
}
