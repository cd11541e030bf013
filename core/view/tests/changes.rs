//! Tests how CHANGES, the events and the headline report many deploys at once, and a deploy that fails.

use quorate_model::event_kinds::EventKind;
use quorate_model::observation::RunEnd;
use quorate_state::event::{Event, EventRecord};

use super::*;
use crate::find_alerts;

#[test]
fn many_deploys_are_one_change_and_leave_room_for_the_incident_before() {
    let mut s = three_with_services();
    s.lose("n2");
    (0..150).for_each(|number| s.deploy(&format!("app{number}"), ""));
    let view = s.view(None);
    let whats: Vec<&str> = view.changes.iter().take(2).map(|change| change.what.as_str()).collect();
    assert_eq!(whats, ["deployed 150 services", "n2 was lost"]);
}

#[test]
fn a_job_is_not_counted_as_a_service() {
    let mut s = Scene::new(&["n1", "n2", "n3"]);
    s.state.level = quorate_model::level::FeatureLevel::NEWEST;
    (0..9).for_each(|number| s.deploy(&format!("app{number}"), ""));
    let text = "job: report\nschedule: '* * * * *'\nspec: {command: [run]}\n";
    s.ok(Command::Deploy { spec: Arc::new(parse_service(text, &SpecDefaults::default()).unwrap()) });
    assert_eq!(s.view(None).changes[0].what, "deployed 9 services and 1 job");
}

#[test]
fn a_failed_deploy_stays_in_the_headline_until_the_next_one() {
    let mut s = Scene::new(&["n1", "n2", "n3"]);
    for name in ["n1", "n2", "n3"] {
        let facts = s.state.nodes.get(&id(name)).unwrap().facts.clone();
        s.ok(Command::UpdateNode(NodeFacts { release: "0.6.0".to_owned(), ..facts }));
    }
    s.state.level = quorate_model::level::FeatureLevel::V0_4;
    let name: ServiceName = "api".parse().unwrap();
    s.deploy("api", "");
    s.runs("api/0", "n1", InstancePhase::Running, Health::Healthy);
    s.deploy("api", "resources: {cpu: 2}");
    let step = OperationStep::RollBack { because: "FATAL: no DATABASE_URL".to_owned() };
    let command = Command::Advance { operation: s.state.running_rollout(&name).unwrap(), from_step: 0, step };
    let proposal = Proposal {
        request_id: None,
        actor: Actor::Planner,
        proposed_at: AT,
        expected_revision: None,
        command,
    };
    s.state.apply(Revision(s.state.revision.0 + 1), &[proposal]).answers.remove(0).result.unwrap();

    let view = s.view(None);
    let failure = "The last deploy of api failed and was rolled back: FATAL: no DATABASE_URL";
    assert!(view.verdict.sentence.contains(failure), "{:?}", view.verdict);
    assert_eq!(find_alerts(&view), []);
    let change = &view.changes[0];
    assert_eq!((change.what.as_str(), change.level), ("rolled api back to version 1", Severity::Warning));
    assert!(change.outcome.ends_with("FATAL: no DATABASE_URL"), "{change:?}");
    assert!(view.events.iter().all(|event| event.kind() != EventKind::NodeUpdated));

    s.deploy("api", "resources: {cpu: 3}");
    let next = s.view(Some(&view));
    assert!(!next.verdict.sentence.contains("failed"), "{:?}", next.verdict);
    assert_eq!(next.events, s.view(None).events);
}

#[test]
fn instances_that_one_lease_ended_are_one_change() {
    let mut s = three_with_services();
    let expired = RunEnd::Exited(ExitReason { kind: ExitKind::LeaseExpired, code: None, signal: Some(9) });
    let crashed = RunEnd::Exited(ExitReason { kind: ExitKind::Failed, code: Some(1), signal: None });
    let mut ends = vec![("web/0".to_owned(), "n2", crashed), ("web/1".to_owned(), "n3", expired.clone())];
    ends.extend((0..50).map(|number| (format!("app{number}/0"), "n2", expired.clone())));
    for (name, node, end) in ends {
        let event = Event::RunEnded { slot: slot(&name), node: id(node), end, times: 1, since: AT };
        let record = EventRecord { revision: s.state.revision, at: AT, by: None, event };
        s.state.events.push_back(Arc::new(record));
    }
    let view = s.view(None);
    let subjects: Vec<&str> = view.changes.iter().take(3).map(|change| change.subject.as_str()).collect();
    assert_eq!(subjects, ["node n2", "web/1", "web/0"]);
}

#[test]
fn the_way_back_from_a_failed_rollback_names_its_version() {
    let mut s = Scene::new(&["n1"]);
    s.state.level = quorate_model::level::FeatureLevel::NEWEST;
    let service = slot("web/0").service;
    s.deploy("web", "");
    s.deploy("web", "resources: {cpu: 3}");
    s.ok(Command::RollBack { service: service.clone(), to: None });
    let [back, _] = crate::services::ended_runs::steps_after_failed_rollout(
        &s.state,
        s.state.services.get(&service).unwrap(),
    );
    assert!(back.condition.unwrap().contains("quorate rollback web --to 2;"));
}

#[test]
fn wording_a_version_that_still_runs_after_a_failed_rollback_is_not_called_rolled_back() {
    let mut s = Scene::new(&["n1"]);
    s.state.level = quorate_model::level::FeatureLevel::NEWEST;
    let service = slot("web/0").service;
    s.deploy("web", "");
    s.deploy("web", "resources: {cpu: 3}");
    s.runs("web/0", "n1", InstancePhase::Running, Health::Healthy);
    s.ok(Command::RollBack { service: service.clone(), to: None });
    let operation = s.state.running_rollout(&service).unwrap();
    let step = OperationStep::Fail { because: "the image is gone".to_owned() };
    s.ok(Command::Advance { operation, from_step: 0, step });
    let why = why_text(&s.view(None), "web");
    assert!(why.contains("the rollback of version 2 did not finish"), "{why}");
    assert!(!why.contains("was rolled back"), "{why}");
}

#[test]
fn a_failed_restart_is_no_warning_once_all_instances_are_healthy() {
    let mut s = Scene::new(&["n1"]);
    let service = slot("web/0").service;
    s.deploy("web", "");
    s.runs("web/0", "n1", InstancePhase::Running, Health::Healthy);
    s.ok(Command::Restart { service: service.clone() });
    let operation = s.state.running_rollout(&service).unwrap();
    let step = OperationStep::Fail { because: "the database was away".to_owned() };
    s.ok(Command::Advance { operation, from_step: 0, step });
    assert_eq!(s.view(None).services.get(&service).unwrap().verdict.level, Severity::Notice);
}
