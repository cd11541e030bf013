//! What the board and the dialogs say about canaries, failed versions, plans and many services.

use std::sync::Arc;

use quorate_model::event_kinds::DeployCause;
use quorate_model::ids::{OperationId, Revision, Version};
use quorate_model::spec::Priority;
use quorate_tui::{CockpitRequest, Msg, PlanPreview, Preferences, PreviewLine};
use quorate_view::{ClusterView, RollbackView, RolloutView, Severity, VersionView};

use crate::fixtures;
use crate::keys::Keys;

/// Returns a view in which version 2 of `web` was rolled back for this reason.
pub fn rolled_back(why: &str) -> ClusterView {
    let mut view = fixtures::healthy();
    let other = fixtures::service("web", Priority::Low, 3, false, &[]).spec;
    fixtures::edit_service(&mut view, "web", |web| {
        let first = web.versions[0].clone();
        let second = VersionView { version: Version(2), spec: Some(other), ..first.clone() };
        web.versions = vec![
            VersionView { version: Version(3), cause: DeployCause::Rollback, ..first.clone() },
            second,
            first,
        ];
        let rollback = Some(RollbackView {
            revision: Revision(800),
            sentence: format!("version 2 was rolled back: {why}"),
            release: None,
        });
        (web.version, web.rollout) = (Version(3), Some(RolloutView { rollback, ..RolloutView::default() }));
    });
    view
}

#[test]
fn a_failed_deploy_is_announced_until_it_is_dismissed() {
    let view = Arc::new(rolled_back("FATAL: no DATABASE_URL"));
    let mut cockpit = Keys::over((*view).clone(), 80, 24);
    cockpit.wait(60_000);
    cockpit.take(Msg::View(view.clone()));
    let screen = cockpit.press("esc").screen();
    assert!(
        screen.contains("Deploy of web failed")
            && screen.contains("DATABASE_URL")
            && !screen.contains("1 alert"),
        "{screen}"
    );
    cockpit.press("backspace").take(Msg::View(view));
    assert!(!cockpit.screen().contains("Deploy of web"));
    assert!(!Keys::over(rolled_back("alice asked for it"), 80, 24).screen().contains("Deploy of web"));
}

#[test]
fn a_failed_version_is_not_preselected_and_needs_the_name() {
    let mut cockpit = Keys::over(rolled_back("ended with code 1"), 120, 40);
    let screen = cockpit.all(&["j", "R", "enter", "1"]).screen();
    assert!(screen.contains("version 2  FAILED") && screen.contains("ROLL BACK web to"), "{screen}");
    let screen = cockpit.all(&["2", "y", "ctrl-x"]).screen();
    assert!(screen.contains("Version 2 FAILED and was rolled back: ended with code 1"), "{screen}");
    assert_eq!(cockpit.outs, []);
}

#[test]
fn a_canary_has_its_version_in_the_board_and_is_listed_first() {
    let mut view = fixtures::healthy();
    let rollout = RolloutView { operation: Some(OperationId(9)), ..RolloutView::default() };
    fixtures::edit_service(&mut view, "web", |web| (web.version, web.rollout) = (Version(2), Some(rollout)));
    let canary = Arc::make_mut(view.instances.get_mut("web/2@1.102").expect("an instance"));
    (canary.version, canary.restarts) = (Version(2), 1);
    let screen = Keys::over(view, 120, 40).press("j").screen();
    assert!(screen.contains("! running v2") && screen.matches("running v").count() == 1, "{screen}");
    assert!(
        screen
            .find("web/2 is running on n3 in version 2, after 1 restart")
            .is_some_and(|at| Some(at) < screen.find("2 other instances run on n1 and n2")),
        "{screen}"
    );
}

#[test]
fn a_confirmation_before_the_plan_waits_for_it_and_stops_at_a_warning() {
    for (level, is_sent) in [(Severity::Ok, true), (Severity::Warning, false)] {
        let mut cockpit = Keys::over(fixtures::healthy(), 120, 40);
        let asked = cockpit.all(&["2", "D"]).app.take_queries();
        let Some(&CockpitRequest::PreviewCommands { id, .. }) = asked.first() else { panic!("{asked:?}") };
        assert_eq!(cockpit.press("y").outs, []);
        let plan = PlanPreview {
            revision: Revision(812),
            lines: vec![PreviewLine { level, text: "web/0 moves".into() }],
            digest: "d1".into(),
        };
        cockpit.take(Msg::PlanPreview { id, outcome: Ok(plan) });
        assert_eq!(!cockpit.outs.is_empty(), is_sent);
        if !is_sent {
            cockpit.press("y");
        }
        assert!(
            matches!(&cockpit.outs[..], [CockpitRequest::Submit { expected_plan, .. }] if expected_plan == "d1")
        );
    }
}

#[test]
fn an_undo_hint_names_the_key_that_is_bound() {
    let mut cockpit = Keys::over(fixtures::healthy(), 120, 40);
    let key_overrides = vec![("uncordon".into(), vec!["ctrl-g".into()])];
    cockpit.take(Msg::Preferences(Ok(Preferences { key_overrides, ..Preferences::default() })));
    assert!(cockpit.all(&["2", "D"]).screen().contains("ctrl-g ends the drain"));
}

#[test]
fn many_services_fold_by_group_except_those_in_trouble() {
    let mut view = fixtures::big(5, 750);
    for number in 0..150 {
        fixtures::edit_service(&mut view, &format!("svc-{number:05}"), |service| {
            service.group = ["shop", "mail"][number % 2].parse().ok();
            service.nodes = vec![fixtures::node_id("n0002")];
            service.verdict.level = if number == 77 { Severity::Critical } else { Severity::Ok };
        });
    }
    let mut cockpit = Keys::over(view, 80, 24);
    insta::assert_snapshot!("folded_80x24", cockpit.screen());
    assert!(cockpit.all(&["G", "enter"]).screen().contains("svc-00002"));
    let unfolded = cockpit.all(&["=", "g"]).screen();
    assert!(unfolded.contains("svc-00000"), "{unfolded}");
}

#[test]
fn the_editor_undoes_a_word_at_a_time() {
    let mut cockpit = Keys::over(fixtures::healthy(), 120, 40);
    assert!(cockpit.all(&["d", "type:# one two", "ctrl-z"]).screen().contains("# one name: hello"));
}

#[test]
fn a_long_list_shows_only_what_changed() {
    use quorate_paint::format::shorten_changed_lists;
    let old = "[/usr/bin/server, serve, --port, 80, --quiet]";
    assert_eq!(
        shorten_changed_lists(old, &old.replace("80", "81")),
        ["[..., --port, 80, ...]", "[..., --port, 81, ...]"]
    );
    assert_eq!(
        shorten_changed_lists(old, &old.replace(']', ", -v]")),
        ["[..., --quiet]", "[..., --quiet, -v]"]
    );
    assert_eq!(shorten_changed_lists("[a, b, c]", "[a, b, d]"), ["[a, b, c]", "[a, b, d]"]);
}
