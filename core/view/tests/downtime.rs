//! The recorded downtime is what a visitor had, also where no view showed a problem.

use quorate_model::front::{FrontCounts, FrontSpec, TrafficLedger};

use super::past_incidents::{fail_for, serve_web, watch};
use super::recording::{RecordingNode, fold_records};
use super::*;
use crate::incidents::IncidentList;
use crate::model::cluster::{FinishedView, InstanceState, ServiceView};
use crate::{Problem, ProblemKind};

fn at(second: u64) -> WallMs {
    AT + Millis(second * 1_000)
}

/// Records 90 seconds, of which `change` may alter each view.
fn record_views(scene: &Scene, change: impl Fn(u64, &mut ClusterView)) -> RecordingNode {
    let mut record = RecordingNode::default();
    for second in 0..90 {
        let mut view = scene.view(None);
        view.at = at(second);
        view.standing.quorum_ack_age_ms = Some(0);
        view.standing.data_age_ms = 0;
        change(second, &mut view);
        record.add_view(&view);
    }
    record
}

fn edit_service<'a>(view: &'a mut ClusterView, name: &str) -> &'a mut ServiceView {
    Arc::make_mut(view.services.get_mut(&name.parse::<ServiceName>().unwrap()).unwrap())
}

fn stop_web(view: &mut ClusterView, token: Token) {
    edit_service(view, "web").replicas.healthy = 0;
    Arc::make_mut(view.instances.get_mut(&format!("web/0@{token}")).unwrap()).state = InstanceState::Stopped;
}

fn list_seconds(list: &IncidentList) -> Vec<(u64, u64)> {
    let second = |time: WallMs| time.duration_since(AT).0 / 1_000;
    list.downtime[&slot("web/0").service].iter().map(|span| (second(span.from), second(span.until))).collect()
}

/// A visitor asks three fronts in turn, once a second. Its requests fail in one range, and the health check in the other.
fn visit(failing: std::ops::Range<u64>, unhealthy: std::ops::Range<u64>) -> IncidentList {
    let (mut scene, token) = serve_web();
    let web = slot("web/0").service;
    let mut fronts =
        ["n1", "n2", "n3"].map(|host| (id(host), FrontCounts::default(), TrafficLedger::default()));
    let mut record = RecordingNode::default();
    for second in 0..150_u64 {
        let health = if unhealthy.contains(&second) { Health::Unhealthy } else { Health::Healthy };
        scene.report("web/0", "n2", token, InstancePhase::Running, health);
        let (host, counts, ledger) = &mut fronts[second as usize % 3];
        counts.services.entry(web.clone()).or_default().requests += 1;
        let streaks = counts.streaks.entry(web.clone()).or_default();
        if failing.contains(&second) {
            streaks.add_failure(Millis(0), scene.at);
        } else {
            streaks.add_answer(scene.at);
        }
        ledger.advance([counts.clone()], |_| true, scene.at);
        scene.observed.nodes.get_mut(&*host).unwrap().report.traffic =
            Some(Arc::new(ledger.services.clone()));
        let is_stored = watch(&mut scene, &mut record, 1);
        assert!(!is_stored || second < 130, "calm traffic is stored at {second}");
    }
    fold_records(&[record.clone(), record.clone(), record])
}

#[test]
fn a_healthy_service_is_down_while_its_requests_fail_but_not_for_one_error() {
    let list = visit(30..56, 0..0);
    assert_eq!(list_seconds(&list), [(29, 56)]);
    assert!(list.items.len() == 1 && !list.items[0].ongoing, "{list:?}");
    assert!(list_seconds(&visit(30..31, 0..0)).is_empty());
}

#[test]
fn visitors_date_an_outage_that_the_nodes_saw_late() {
    let list = visit(30..50, 36..60);
    assert_eq!(list_seconds(&list), [(29, 50)]);
    assert_eq!(Vec::from_iter(list.items.iter().map(|item| item.kind.clone())), [ProblemKind::Down]);
}

#[test]
fn a_single_host_that_was_off_is_down_and_a_stopped_node_is_unknown() {
    for (boot, expected) in [("second", (30_000, 0, 1)), ("first", (0, 30_000, 0))] {
        let mut scene = Scene::new(&["n1"]);
        scene.deploy("web", "");
        scene.runs("web/0", "n1", InstancePhase::Running, Health::Healthy);
        let mut record = RecordingNode::default();
        record.resume(&BootId("first".to_owned()), WallMs(0), WallMs(0));
        watch(&mut scene, &mut record, 1);
        record.restart();
        record.resume(&BootId(boot.to_owned()), at(0), at(20));
        scene.at = at(50);
        watch(&mut scene, &mut record, 5);
        let list = fold_records(&[record]);
        let web = list.availability[&slot("web/0").service];
        assert_eq!((web.down_ms.0, web.unknown_ms.0, list.items.len()), expected);
    }
}

#[test]
fn a_short_loss_of_the_quorum_is_one_incident_and_what_stopped_in_it_is_down() {
    let (scene, token) = serve_web();
    let records = ["n1", "n2", "n3"].map(|me| {
        record_views(&scene, |second, view| {
            view.me = id(me);
            if (23..32).contains(&second) {
                view.standing.quorum = false;
                view.standing.quorum_ack_age_ms = Some((second - 20) * 1_000);
            }
            if (27..35).contains(&second) {
                stop_web(view, token);
            }
        })
    });
    let list = fold_records(&records);
    let items = Vec::from_iter(list.items.iter().map(|item| (item.kind.clone(), item.span.from)));
    assert_eq!(items, [(ProblemKind::NoQuorum, at(20))]);
    assert_eq!(list_seconds(&list), [(26, 35)]);
    // One node cannot know that the other two had no quorum.
    assert_eq!(list_seconds(&fold_records(&records[..1])), [(32, 35)]);
}

#[test]
fn a_planned_pause_is_downtime_unless_the_service_is_a_step() {
    for (is_step, length, expected) in [(false, 9, (9_000, 1)), (false, 3, (3_000, 0)), (true, 9, (0, 0))] {
        let (scene, token) = serve_web();
        let record = record_views(&scene, |second, view| {
            Arc::make_mut(&mut edit_service(view, "web").spec).restart.when =
                quorate_model::spec::RestartWhen::Never;
            if (20..20 + length).contains(&second) {
                stop_web(view, token);
            } else if is_step {
                let row = Arc::make_mut(view.instances.get_mut(&format!("web/0@{token}")).unwrap());
                row.started_at = None;
                row.finished = Some(FinishedView { well: true, at: AT, node: id("n2"), how: String::new() });
            }
        });
        let list = fold_records(&[record]);
        assert_eq!((list.availability[&slot("web/0").service].down_ms.0, list.items.len()), expected);
    }
}

#[test]
fn a_service_behind_a_front_is_down_while_the_front_is_away_or_cannot_reach_it() {
    let (mut scene, token) = serve_web();
    scene.deploy("front", "");
    scene.runs("front/0", "n1", InstancePhase::Running, Health::Healthy);
    let records = ["n1", "n2"].map(|me| {
        record_views(&scene, |second, view| {
            view.me = id(me);
            let web = Arc::make_mut(&mut edit_service(view, "web").spec);
            web.labels.insert("host".to_owned(), "www.example".to_owned());
            let front = edit_service(view, "front");
            Arc::make_mut(&mut front.spec).front = Some(Box::<FrontSpec>::default());
            front.stopped = (10..20).contains(&second);
            match (second, me) {
                (50..70, "n1") => stop_web(view, token),
                (50..70, _) => view.standing.quorum = false,
                _ => {}
            }
        })
    });
    assert_eq!(list_seconds(&fold_records(&records)), [(10, 20), (50, 70)]);
}

#[test]
fn a_node_that_returns_does_not_overrule_one_that_stayed() {
    let (mut scene, token) = serve_web();
    let stayed = record_views(&scene, |_, _| {});
    let mut returned = RecordingNode::default();
    watch(&mut scene, &mut returned, 5);
    returned.restart();
    returned.interrupt(at(5));
    scene.at = at(40);
    fail_for(&mut scene, token, &mut returned, 4);
    watch(&mut scene, &mut returned, 5);
    assert!(list_seconds(&fold_records(&[returned, stayed])).is_empty());
}

#[test]
fn the_last_hour_shows_a_slow_first_deploy_as_planned_work() {
    let mut scene = Scene::new(&["n1", "n2", "n3"]);
    let mut history = crate::ClusterHistory::default();
    let query = crate::OutlookQuery { services: vec![slot("web/0").service], ..Default::default() };
    let mut sample = |scene: &Scene| {
        for _ in 0..4 {
            history.record_sample(NOW, &scene.state, &scene.observed, &scene.verdicts);
        }
        history.look_back(&query).health[&query.services[0]][19]
    };
    sample(&scene);
    scene.deploy("web", "");
    assert_eq!(sample(&scene), Some(Severity::Notice));
    let token = scene.runs("web/0", "n2", InstancePhase::Running, Health::Healthy);
    sample(&scene);
    scene.report("web/0", "n2", token, InstancePhase::Running, Health::Unhealthy);
    assert_eq!(sample(&scene), Some(Severity::Critical));
}

#[test]
fn the_cause_of_a_crash_gets_the_output_that_arrives_later() {
    let (mut scene, token) = serve_web();
    let mut record = RecordingNode::default();
    watch(&mut scene, &mut record, 5);
    scene.report("web/0", "n2", token, InstancePhase::Running, Health::Unhealthy);
    watch(&mut scene, &mut record, 3);
    let mut view = scene.view(None);
    let row = Arc::make_mut(view.instances.get_mut(&format!("web/0@{token}")).unwrap());
    row.output = vec!["no such table".to_owned()];
    record.add_view(&view);
    assert!(fold_records(&[record]).items[0].cause.ends_with("no such table"));
}

fn add_web_problem(view: &mut ClusterView, kind: ProblemKind, is_quiet: bool) {
    let web = edit_service(view, "web");
    web.problems.push(Problem::of_service(&web.name, kind, "web/0 is silent".to_owned()).quiet_if(is_quiet));
}

#[test]
fn a_pause_that_the_front_bridged_is_no_downtime_unless_a_visitor_left_or_it_was_a_crash() {
    for (state, has_visitor_left, expected) in [
        (InstanceState::Stopping, false, vec![]),
        (InstanceState::Stopping, true, vec![(19, 29)]),
        (InstanceState::Failed, false, vec![(19, 29)]),
    ] {
        let (mut scene, token) = serve_web();
        let web = slot("web/0").service;
        let (mut counts, mut ledger) = (FrontCounts::default(), TrafficLedger::default());
        let mut record = RecordingNode::default();
        for second in 0..60 {
            scene.at = at(second);
            let is_paused = (20..29).contains(&second);
            counts.services.entry(web.clone()).or_default().requests += 1;
            let streaks = counts.streaks.entry(web.clone()).or_default();
            if !is_paused {
                streaks.add_answer(scene.at);
            } else if has_visitor_left && second == 24 {
                streaks.add_failure(Millis(4_000), scene.at);
            }
            ledger.advance([counts.clone()], |_| true, scene.at);
            scene.observed.nodes.get_mut(&id("n1")).unwrap().report.traffic =
                Some(Arc::new(ledger.services.clone()));
            let mut view = scene.view(None);
            if is_paused {
                stop_web(&mut view, token);
                Arc::make_mut(view.instances.get_mut(&format!("web/0@{token}")).unwrap()).state = state;
                add_web_problem(&mut view, ProblemKind::Down, false);
            }
            record.add_view(&view);
        }
        let list = fold_records(&[record]);
        assert_eq!(list_seconds(&list), expected);
        assert_eq!(list.items.len(), expected.len());
    }
}

#[test]
fn a_hang_counts_from_its_beginning_despite_a_recent_start_and_a_restart_of_the_node() {
    for (is_restarted, from) in [(true, 22), (false, 67)] {
        let (scene, token) = serve_web();
        let mut record = RecordingNode::default();
        for second in 0..180 {
            if is_restarted && second == 60 {
                record.restart();
                record.interrupt(at(59));
            }
            let mut view = scene.view(None);
            view.at = at(second);
            Arc::make_mut(view.instances.get_mut(&format!("web/0@{token}")).unwrap()).started_at = Some(AT);
            if matches!(second, 30..60 | 75..170) {
                add_web_problem(&mut view, ProblemKind::NoAnswer, second < 120);
            }
            record.add_view(&view);
        }
        let list = fold_records(&[record]);
        assert_eq!(list_seconds(&list), [(from, 170)]);
        assert!(list.items[0].describe_impact().starts_with("web did not answer for"));
    }
}
