//! Tests that the release of a project is shown as one thing.

use quorate_model::level::FeatureLevel;
use quorate_state::command::{ReleaseOrder, ReleaseStep};

use super::*;
use crate::{ViewBuilder, find_alerts, recall_members};

/// Release 2 changes `web` and `worker`, and adds `mail`, which waits for `web`.
fn begin_release() -> Scene {
    let mut s = Scene::new(&["n1", "n2", "n3"]);
    s.state.level = FeatureLevel::NEWEST;
    for name in ["web", "worker"] {
        s.deploy(name, "group: shop");
        s.runs(&format!("{name}/0"), "n1", InstancePhase::Running, Health::Healthy);
    }
    let specs = ["web, update: {on_failure: hold}", "worker, after: web", "mail, after: web"].map(|keys| {
        let text = format!("{{name: {keys}, group: shop, spec: {{command: [new]}}}}");
        Arc::new(parse_service(&text, &SpecDefaults::default()).unwrap())
    });
    let order = Box::new(ReleaseOrder::new("shop".parse().unwrap()));
    s.ok(Command::DeployRelease { specs: specs.to_vec(), order });
    s
}

/// Returns the view after `web` has failed. An incremental builder has to arrive at the same rows.
fn fail_release(s: &mut Scene) -> ClusterView {
    let mut builder = ViewBuilder::default();
    builder.next_view(&s.input(None));
    let failure = ReleaseStep::Fail { service: slot("web/0").service, because: "no tag".to_owned() };
    for step in [failure, ReleaseStep::Conclude] {
        let command = Command::AdvanceRelease { project: "shop".parse().unwrap(), number: 2, step };
        let proposal = Proposal {
            request_id: None,
            actor: Actor::Planner,
            proposed_at: AT,
            expected_revision: None,
            command,
        };
        s.state.apply(Revision(s.state.revision.0 + 1), &[proposal]).answers.remove(0).result.unwrap();
        assert_eq!(builder.next_view(&s.input(None)).services, s.view(None).services);
    }
    s.view(None)
}

#[test]
fn a_new_service_may_wait_for_its_turn_for_any_time() {
    let mut s = begin_release();
    s.at = AT + Millis(3_600_000);
    let verdict = s.view(None).verdict;
    assert_eq!(verdict.level, Severity::Notice, "{verdict:?}");
    assert_eq!(verdict.sentence.matches("is being rolled out").count(), 1, "{verdict:?}");
}

#[test]
fn a_release_that_was_taken_back_is_named_once_and_raises_no_alert() {
    let view = fail_release(&mut begin_release());
    assert_eq!(find_alerts(&view), []);
    let rollbacks = crate::list_rollbacks(&view, &mut view.services.values().map(AsRef::as_ref));
    let texts = Vec::from_iter(rollbacks.into_iter().map(|rollback| rollback.cause));
    assert_eq!(texts, ["Release 2 of shop failed and was rolled back: no tag"]);
    assert_eq!(view.verdict.sentence.matches("no tag").count(), 1, "{:?}", view.verdict);
}

#[test]
fn the_morning_names_the_release_that_runs_and_counts_no_member_on_its_own() {
    let mut s = begin_release();
    assert_eq!(s.morning().releases_in_day, 2);
    fail_release(&mut s);
    let web = s.morning_of("web");
    assert_eq!((web.project, web.release), (Some("shop".parse().unwrap()), 1));
}

#[test]
fn a_held_release_is_one_alert_and_every_member_advises_the_rollback_of_the_project() {
    let mut s = begin_release();
    s.state.candidates.update(&"shop".parse().unwrap(), |candidate| {
        candidate.changes.get_mut(&slot("web/0").service).unwrap().has_started = true;
    });
    let view = fail_release(&mut s);
    let alerts = find_alerts(&view);
    assert_eq!(alerts.len(), 1, "{alerts:?}");
    let answers = ["shop", "web", "worker"].map(|subject| why_text(&view, subject));
    for text in answers.iter().chain([&alerts[0].text, &view.verdict.sentence]) {
        assert_eq!(text.matches("has failed and is held").count(), 1, "{text}");
        assert!(text.contains("quorate rollback shop"), "{text}");
    }
}

#[test]
fn a_release_is_recalled_without_the_scaling_that_followed_it() {
    let mut s = Scene::new(&["n1", "n2", "n3"]);
    s.state.level = FeatureLevel::NEWEST;
    s.deploy("web", "group: shop");
    let web = slot("web/0").service;
    let order = Box::new(ReleaseOrder::new("shop".parse().unwrap()));
    let project = order.project.clone();
    let text = "{name: web, group: shop, spec: {command: [new]}}";
    let specs = vec![Arc::new(parse_service(text, &SpecDefaults::default()).unwrap())];
    s.ok(Command::Scale { service: web.clone(), replicas: 2 });
    s.state.services.update(&web, |service| service.versions[1].at = WallMs(1));
    s.state.services.update(&web, |service| service.versions[0].at = WallMs(2));
    s.ok(Command::DeployRelease { specs, order });
    let recall = |state: &State, moment| {
        let first = state.find_release(&project, 1).unwrap();
        let recalled = recall_members(state, &project, first, moment);
        (recalled.members[&web].spec.replicas, recalled.may_include_later_changes)
    };
    assert_eq!(recall(&s.state, WallMs(1)), (1, false));
    assert_eq!(recall(&s.state, AT), (2, false));
    s.state.services.update(&web, |service| service.versions.truncate(2));
    assert_eq!(recall(&s.state, WallMs(1)), (2, true));
}
