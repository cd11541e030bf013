//! Views become records, and the records of several nodes become incidents.

use quorate_formats::events::WRITES_LOST;
use quorate_formats::sentences::describe_uptime_wait;
use quorate_model::event_kinds::EventSubject;
use quorate_model::primary::{MemberProblem, MemberProblemKind};
use quorate_model::reach::LinkFault;

use super::problems::fill_disk;
use super::recording::{RecordingNode, fold_records};
use super::*;
use crate::incidents::{IncidentList, TimeSpan};
use crate::model::cluster::{EventView, InstanceState, ServiceView};
use crate::model::primaries::{PrimaryPhase, PrimaryView, ServiceMemberView};
use crate::{Problem, ProblemKind};

pub(super) fn serve_web() -> (Scene, Token) {
    let mut scene = Scene::new(&["n1", "n2", "n3"]);
    scene.deploy("web", "");
    let token = scene.runs("web/0", "n2", InstancePhase::Running, Health::Healthy);
    (scene, token)
}

fn begin_record(scene: &Scene) -> RecordingNode {
    let mut record = RecordingNode::default();
    record.add_view(&scene.view(None));
    record
}

/// Records 20 calm seconds, 20 with the changed view, and 20 calm ones.
fn record_change(scene: &Scene, change: impl FnOnce(&mut ClusterView)) -> RecordingNode {
    let mut views = [scene.view(None), scene.view(None)];
    change(&mut views[1]);
    let mut record = RecordingNode::default();
    for second in 0..60_usize {
        let view = &mut views[second / 20 % 2];
        view.at = AT + Millis(second as u64 * 1_000);
        record.add_view(view);
    }
    record
}

fn add_problem<'a>(view: &'a mut ClusterView, service: &str, kind: ProblemKind) -> &'a mut ServiceView {
    let name: ServiceName = service.parse().unwrap();
    let row = Arc::make_mut(view.services.get_mut(&name).unwrap());
    row.problems.push(Problem::of_service(&name, kind, format!("{name}/0 fails")));
    row
}

/// Records a view each second, and returns true if any of them had to be stored.
pub(super) fn watch(scene: &mut Scene, record: &mut RecordingNode, seconds: u64) -> bool {
    let mut has_changed = false;
    for _ in 0..seconds {
        has_changed |= record.add_view(&scene.view(None));
        scene.at = scene.at + Millis(1_000);
    }
    has_changed
}

pub(super) fn fail_for(scene: &mut Scene, token: Token, record: &mut RecordingNode, seconds: u64) {
    scene.report("web/0", "n2", token, InstancePhase::Running, Health::Unhealthy);
    watch(scene, record, seconds);
    scene.report("web/0", "n2", token, InstancePhase::Running, Health::Healthy);
}

fn list_downtimes(list: &IncidentList) -> Vec<(ProblemKind, u64)> {
    let items = list.items.iter();
    items.map(|item| (item.kind.clone(), item.list_outages().map(|row| row.down_ms.0).sum())).collect()
}

#[test]
fn a_calm_cluster_has_nothing_to_store() {
    let (mut scene, _) = serve_web();
    let mut record = RecordingNode::default();
    assert!(watch(&mut scene, &mut record, 1));
    assert!(!watch(&mut scene, &mut record, 100));
    assert!(fold_records(&[record]).items.is_empty());
}

#[test]
fn a_first_start_is_no_downtime_and_a_blip_counts_but_is_not_listed() {
    let mut scene = Scene::new(&["n1", "n2", "n3"]);
    let mut record = RecordingNode::default();
    watch(&mut scene, &mut record, 1);
    scene.deploy("web", "");
    let token = scene.runs("web/0", "n2", InstancePhase::Running, Health::Unhealthy);
    for seconds in [50, 1] {
        fail_for(&mut scene, token, &mut record, seconds);
        watch(&mut scene, &mut record, 60);
    }
    let list = fold_records(&[record]);
    assert_eq!(list_downtimes(&list), []);
    assert_eq!(list.availability[&slot("web/0").service].down_ms, Millis(1_000));
}

#[test]
fn a_warning_is_watched_closely_only_at_first() {
    let (mut scene, _) = serve_web();
    let mut record = RecordingNode::default();
    fill_disk(&mut scene);
    let awaited = [60, 600].map(|seconds| {
        watch(&mut scene, &mut record, seconds);
        record.awaits_end()
    });
    assert_eq!(awaited, [true, false]);
}

#[test]
fn a_lost_node_is_one_incident_that_begins_at_its_last_heartbeat() {
    let (mut scene, _) = serve_web();
    let mut record = RecordingNode::default();
    watch(&mut scene, &mut record, 20);
    scene.silent("n2", 6_000);
    scene.lose("n2");
    watch(&mut scene, &mut record, 11);
    let list = fold_records(&[record.clone(), record]);
    assert_eq!(list_downtimes(&list), [(ProblemKind::NodeLost, 16_000)]);
    assert!(list.items[0].ongoing);
    assert!(list.items[0].changes.iter().any(|change| change.by.as_deref() == Some("alice")));
}

#[test]
fn a_failover_between_two_views_is_downtime_and_a_move_from_a_live_node_is_not() {
    for (is_lost, expected) in [(true, vec![(ProblemKind::NodeLost, 7_000)]), (false, Vec::new())] {
        let (mut before, _) = serve_web();
        let mut record = RecordingNode::default();
        watch(&mut before, &mut record, 20);
        let mut after = Scene::new(&["n1", "n2", "n3"]);
        after.at = before.at;
        after.deploy("web", "");
        let token = after.runs("web/0", "n3", InstancePhase::Running, Health::Healthy);
        if is_lost {
            after.silent("n2", 6_000);
            after.lose("n2");
        }
        let mut view = after.view(None);
        Arc::make_mut(view.instances.get_mut(&format!("web/0@{token}")).unwrap()).started_at = Some(after.at);
        record.add_view(&view);
        after.at = after.at + Millis(1_000);
        watch(&mut after, &mut record, 10);
        assert_eq!(list_downtimes(&fold_records(&[record])), expected);
    }
}

#[test]
fn an_old_warning_is_not_blamed_and_an_outage_that_returns_soon_is_one_incident() {
    let (mut scene, token) = serve_web();
    let mut record = RecordingNode::default();
    fill_disk(&mut scene);
    watch(&mut scene, &mut record, 60);
    for calm_seconds in [10, 60, 1] {
        fail_for(&mut scene, token, &mut record, 5);
        watch(&mut scene, &mut record, calm_seconds);
    }
    let list = fold_records(&[record]);
    assert_eq!(
        list_downtimes(&list),
        [(ProblemKind::Down, 5_000), (ProblemKind::Down, 10_000), (ProblemKind::Disk, 0)]
    );
    let web = list.availability[&slot("web/0").service];
    assert_eq!((web.down_ms.0, web.known_ms.0, web.unknown_ms.0), (15_000, 145_000, 0));
}

#[test]
fn the_time_of_a_restart_is_unknown_unless_another_node_observed_it() {
    let (mut scene, token) = serve_web();
    let mut restarted = begin_record(&scene);
    fail_for(&mut scene, token, &mut restarted, 1);
    restarted.restart();
    restarted.interrupt(AT + Millis(5_000));
    scene.at = AT + Millis(45_000);
    fail_for(&mut scene, token, &mut restarted, 5);
    watch(&mut scene, &mut restarted, 1);
    let alone = fold_records(std::slice::from_ref(&restarted));
    assert_eq!(list_downtimes(&alone), [(ProblemKind::Down, 10_000)]);
    assert_eq!(alone.items[0].unknown, [TimeSpan { from: AT + Millis(5_000), until: AT + Millis(45_000) }]);

    scene.at = AT;
    let mut other = begin_record(&scene);
    fail_for(&mut scene, token, &mut other, 50);
    let both = fold_records(&[restarted, other]);
    assert_eq!(list_downtimes(&both), [(ProblemKind::Down, 50_000)]);
    assert!(both.items[0].unknown.is_empty() && !both.items[0].ongoing);
}

#[test]
fn forgotten_outages_become_unknown_time() {
    let (mut scene, token) = serve_web();
    let mut record = begin_record(&scene);
    let healthy = scene.view(None);
    scene.report("web/0", "n2", token, InstancePhase::Running, Health::Unhealthy);
    let mut views = [scene.view(None), healthy];
    for second in 0..4_200_usize {
        let view = &mut views[second % 2];
        view.at = AT + Millis(second as u64 * 1_000);
        record.add_view(view);
    }
    let web = fold_records(&[record]).availability[&slot("web/0").service];
    assert_eq!((web.down_ms.0, web.unknown_ms.0), (2_000_000, 199_000));
}

#[test]
fn a_programs_words_stay_text_in_markdown() {
    let (mut scene, token) = serve_web();
    let mut record = begin_record(&scene);
    fail_for(&mut scene, token, &mut record, 1);
    let mut report = fold_records(&[record]).items.remove(0);
    report.cause = "`<b>\n# [a](b)".to_owned();
    assert!(report.to_markdown().contains(" `` `<b> # [a](b) ``\n"));
}

#[test]
fn services_that_fail_at_once_are_one_incident_only_if_one_depends_on_the_other() {
    for (keys, count) in [("", 2), ("after: [web]", 1)] {
        let (mut scene, _) = serve_web();
        scene.state.level = quorate_model::level::FeatureLevel::V0_12;
        scene.deploy("api", keys);
        scene.runs("api/0", "n3", InstancePhase::Running, Health::Healthy);
        let record = record_change(&scene, |view| {
            add_problem(view, "web", ProblemKind::Degraded);
            add_problem(view, "api", ProblemKind::Degraded);
        });
        assert_eq!(fold_records(&[record]).items.len(), count, "{keys}");
    }
}

#[test]
fn a_lost_node_explains_no_failure_elsewhere_and_a_namesake_is_not_its_change() {
    let (mut scene, token) = serve_web();
    scene.deploy("n3", "replicas: 0");
    let mut record = begin_record(&scene);
    scene.lose("n3");
    watch(&mut scene, &mut record, 3);
    fail_for(&mut scene, token, &mut record, 6);
    let list = fold_records(&[record]);
    assert_eq!(list_downtimes(&list), [(ProblemKind::Down, 5_000), (ProblemKind::NodeLost, 0)]);
    let subjects = Vec::from_iter(list.items[1].changes.iter().map(|change| &change.subject));
    assert_eq!(subjects, [&EventSubject::Node(id("n3"))]);
}

#[test]
fn a_service_that_kept_running_on_a_cut_off_node_was_not_down() {
    let (mut scene, _) = serve_web();
    let own = record_change(&scene, |view| {
        view.me = id("n2");
        view.standing.quorum = false;
    });
    let mut other = RecordingNode::default();
    watch(&mut scene, &mut other, 24);
    let mut heard_again = scene.view(None);
    scene.silent("n2", 6_000);
    scene.lose("n2");
    watch(&mut scene, &mut other, 16);
    let measure = |records: &[RecordingNode]| {
        let web = fold_records(records).availability[&slot("web/0").service];
        (web.down_ms.0, web.unknown_ms.0)
    };
    assert_eq!(measure(std::slice::from_ref(&other)), (21_000, 0));
    // The other record ends a second before n2 has a quorum again, so that second is unknown too.
    assert_eq!(measure(&[other.clone(), own]), (0, 22_000));
    heard_again.at = scene.at;
    other.add_view(&heard_again);
    assert_eq!(measure(&[other]), (0, 22_000));
}

#[test]
fn an_outage_ends_before_the_minimum_uptime() {
    let (mut scene, token) = serve_web();
    let mut record = begin_record(&scene);
    fail_for(&mut scene, token, &mut record, 3);
    scene.report("web/0", "n2", token, InstancePhase::Running, Health::Starting);
    watch(&mut scene, &mut record, 2);
    let mut view = scene.view(None);
    let row = Arc::make_mut(view.instances.get_mut(&format!("web/0@{token}")).unwrap());
    row.health_detail = describe_uptime_wait(Millis(5_000));
    for second in 0..5 {
        view.at = scene.at + Millis(second * 1_000);
        record.add_view(&view);
    }
    assert_eq!(fold_records(&[record]).availability[&slot("web/0").service].down_ms, Millis(5_000));
}

fn serve_as_primary() -> PrimaryView {
    PrimaryView {
        phase: PrimaryPhase::Serving,
        term: 1,
        sync: 0,
        server_version: None,
        instance: Some("web/0".to_owned()),
        node: Some(id("n2")),
        waiting: None,
        switching: false,
        resizing: false,
        reloading: false,
        members: Vec::new(),
    }
}

#[test]
fn the_crash_of_a_primary_is_listed_however_short_it_was_and_a_switchover_is_not() {
    for (state, entries) in [(InstanceState::Failed, 1), (InstanceState::Stopping, 0)] {
        let (mut scene, token) = serve_web();
        let mut record = begin_record(&scene);
        let mut view = scene.view(None);
        let row = add_problem(&mut view, "web", ProblemKind::NoWrites);
        row.primary = Some(serve_as_primary());
        row.replicas.healthy = 0;
        Arc::make_mut(view.instances.get_mut(&format!("web/0@{token}")).unwrap()).state = state;
        record.add_view(&view);
        scene.at = scene.at + Millis(1_000);
        watch(&mut scene, &mut record, 5);
        assert_eq!(fold_records(&[record]).items.len(), entries);
    }
}

#[test]
fn a_database_is_down_until_its_address_has_followed_the_primary() {
    let (scene, _) = serve_web();
    for (holder, down_ms) in [("n2", 0), ("n3", 20_000)] {
        let record = record_change(&scene, |view| {
            let row = add_problem(view, "web", ProblemKind::Degraded);
            row.primary = Some(serve_as_primary());
            row.addresses = vec![crate::AddressView {
                ip: "10.0.0.50".to_owned(),
                node: Some(id(holder)),
                observed: true,
                held_by: row.name.address_holder().unwrap(),
                trouble: None,
            }];
        });
        let list = fold_records(&[record]);
        assert_eq!(list.availability[&slot("web/0").service].down_ms, Millis(down_ms), "{holder}");
    }
}

#[test]
fn failed_probes_and_a_lock_count_from_before_they_were_reported() {
    let (scene, _) = serve_web();
    let unanswered = record_change(&scene, |view| {
        add_problem(view, "web", ProblemKind::NoAnswer);
    });
    let lock = MemberProblem {
        kind: MemberProblemKind::Login,
        text: "is locked".to_owned(),
        stopped_clients_ms: Some(Millis(15_000)),
    };
    let member = ServiceMemberView {
        instance: "web/0".to_owned(),
        node: None,
        role: "primary".to_owned(),
        ready: true,
        lag: None,
        detail: String::new(),
        problems: vec![lock],
    };
    let primary = PrimaryView { members: vec![member], ..serve_as_primary() };
    let locked =
        record_change(&scene, |view| add_problem(view, "web", ProblemKind::Degraded).primary = Some(primary));
    for (record, time) in [(unanswered, Millis(28_000)), (locked, Millis(35_000))] {
        let list = fold_records(&[record]);
        assert_eq!(list.items[0].affected[0].unanswered_ms, time);
        assert_eq!(list.availability[&slot("web/0").service].down_ms, time);
    }
}

#[test]
fn a_promotion_that_gives_up_writes_is_listed_once() {
    let (scene, _) = serve_web();
    let record = record_change(&scene, |view| {
        let subject = EventSubject::Service(add_problem(view, "web", ProblemKind::NoWrites).name.clone());
        let text = format!("web/1 on n3 will be promoted{WRITES_LOST}");
        let event = EventView { at: AT + Millis(20_000), subject, text, ..(*view.events[0]).clone() };
        view.events.push(Arc::new(event));
    });
    let list = fold_records(&[record.clone(), record]);
    assert_eq!(Vec::from_iter(list.items.iter().map(|item| item.lost_writes.len())), [1]);
}

#[test]
fn the_trouble_of_an_address_holder_belongs_to_its_service() {
    let (mut scene, _) = serve_web();
    scene.deploy("holder", "replicas: 0");
    let record = record_change(&scene, |view| {
        let row = add_problem(view, "holder", ProblemKind::Degraded);
        Arc::make_mut(&mut row.spec).origin.address_of = Some(slot("web/0").service);
    });
    let list = fold_records(&[record]);
    assert_eq!(list.items[0].affected[0].name(), "web");
    assert!(list.items.iter().flat_map(|item| &item.affected).all(|it| it.name() == "web"), "{list:?}");
}

#[test]
fn a_new_service_that_still_lacks_a_replica_has_only_its_outage_listed() {
    let mut scene = Scene::new(&["n1", "n2", "n3"]);
    scene.deploy("web", "replicas: 2");
    let token = scene.runs("web/0", "n2", InstancePhase::Running, Health::Healthy);
    scene.runs("web/1", "n3", InstancePhase::Running, Health::Unhealthy);
    let mut record = RecordingNode::default();
    watch(&mut scene, &mut record, 60);
    fail_for(&mut scene, token, &mut record, 5);
    watch(&mut scene, &mut record, 1);
    assert_eq!(list_downtimes(&fold_records(&[record])), [(ProblemKind::Down, 5_000)]);
}

fn lose_host_with_faults(faults: [LinkFault; 2]) -> Vec<(ProblemKind, u64)> {
    let (mut scene, _) = serve_web();
    let mut record = RecordingNode::default();
    watch(&mut scene, &mut record, 20);
    scene.silent("n2", 6_000);
    scene.lose("n2");
    let mut view = scene.view(None);
    for (from, fault) in ["n1", "n3"].into_iter().zip(faults) {
        let link = serde_json::json!({
            "from": from, "to": "n2", "segment": "lan", "ok": false, "fault": fault,
            "loss": 0, "misses": 9, "changes_ms": [], "age_ms": 0, "observed": true,
        });
        view.links.rows.push(serde_json::from_value(link).unwrap());
    }
    record.add_view(&view);
    watch(&mut scene, &mut record, 11);
    list_downtimes(&fold_records(&[record]))
}

#[test]
fn instances_serve_for_a_lease_after_the_death_of_their_nodes_process() {
    assert_eq!(
        lose_host_with_faults([LinkFault::Refused, LinkFault::Refused]),
        [(ProblemKind::NodeLost, 10_000)]
    );
}

#[test]
fn a_firewall_that_rejects_one_link_does_not_shorten_an_outage() {
    assert_eq!(
        lose_host_with_faults([LinkFault::Refused, LinkFault::Silent]),
        [(ProblemKind::NodeLost, 16_000)]
    );
}

#[test]
fn an_outage_without_a_health_check_lasts_until_the_port_opens_if_it_ever_does() {
    for (opens_after, down_ms) in [(0, 5_000), (7, 12_000), (125, 5_000)] {
        let (mut scene, token) = serve_web();
        let mut record = begin_record(&scene);
        fail_for(&mut scene, token, &mut record, 5);
        let mut view = scene.view(None);
        view.me = id("n2");
        for second in 0..130 {
            view.at = scene.at + Millis(second * 1_000);
            record.add_view(&view);
            record.add_listeners(&view, |_| second >= opens_after);
        }
        assert_eq!(list_downtimes(&fold_records(&[record])), [(ProblemKind::Down, down_ms)]);
    }
}

#[test]
fn requests_through_a_front_fail_until_the_minimum_uptime() {
    let (mut scene, token) = serve_web();
    let mut record = begin_record(&scene);
    fail_for(&mut scene, token, &mut record, 3);
    let mut view = scene.view(None);
    let row = Arc::make_mut(view.services.get_mut(&slot("web/0").service).unwrap());
    row.replicas.healthy = 0;
    Arc::make_mut(&mut row.spec).labels.insert("host".to_owned(), "www.example".to_owned());
    for _ in 0..5 {
        view.at = scene.at;
        record.add_view(&view);
        scene.at = scene.at + Millis(1_000);
    }
    watch(&mut scene, &mut record, 9);
    let list = fold_records(&[record]);
    assert_eq!(list_downtimes(&list), [(ProblemKind::Down, 3_000)]);
    assert_eq!(list.items[0].affected[0].unanswered_ms, Millis(5_000));
}

#[test]
fn a_short_silence_that_stops_no_service_is_not_listed() {
    for (seconds, count) in [(3, 0), (15, 1)] {
        let (mut scene, _) = serve_web();
        let mut record = begin_record(&scene);
        let mut calm = scene.view(None);
        scene.verdicts.nodes.insert(
            id("n3"),
            NodeVerdict::Suspect { because: vec!["silent".to_owned()], lost_in: Millis(1_000) },
        );
        watch(&mut scene, &mut record, seconds);
        calm.at = scene.at;
        record.add_view(&calm);
        assert_eq!(fold_records(&[record]).items.len(), count);
    }
}

#[test]
fn an_outage_that_only_a_node_saw_as_it_was_being_cut_off_does_not_count() {
    let (mut scene, token) = serve_web();
    let other = record_change(&scene, |_| {});
    let mut own = RecordingNode::default();
    watch(&mut scene, &mut own, 20);
    fail_for(&mut scene, token, &mut own, 4);
    let mut cut_off = scene.view(None);
    cut_off.standing.quorum = false;
    for second in 0..10 {
        cut_off.at = scene.at + Millis(second * 1_000);
        own.add_view(&cut_off);
    }
    let measure =
        |records: &[RecordingNode]| fold_records(records).availability[&slot("web/0").service].down_ms;
    assert_eq!(measure(std::slice::from_ref(&own)), Millis(4_000));
    assert_eq!(measure(&[own, other]), Millis(0));
}
