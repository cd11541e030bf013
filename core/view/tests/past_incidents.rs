//! Views become records, and the records of several nodes become incidents.

use super::problems::fill_disk;
use super::*;
use crate::ProblemKind;
use crate::incidents::{IncidentList, TimeSpan, TroubleRecord, fold_incidents};

fn serve_web() -> (Scene, Token) {
    let mut scene = Scene::new(&["n1", "n2", "n3"]);
    scene.deploy("web", "");
    let token = scene.runs("web/0", "n2", InstancePhase::Running, Health::Healthy);
    (scene, token)
}

/// Records a view each second, and returns true if any of them had to be stored.
fn watch(scene: &mut Scene, record: &mut TroubleRecord, seconds: u64) -> bool {
    let mut has_changed = false;
    for _ in 0..seconds {
        has_changed |= record.add_view(&scene.view(None));
        scene.at = scene.at + Millis(1_000);
    }
    has_changed
}

fn fail_for(scene: &mut Scene, token: Token, record: &mut TroubleRecord, seconds: u64) {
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
    let mut record = TroubleRecord::default();
    assert!(watch(&mut scene, &mut record, 1));
    assert!(!watch(&mut scene, &mut record, 100));
    assert!(fold_incidents(&[record], Vec::new()).items.is_empty());
}

#[test]
fn a_first_start_is_no_downtime_and_a_blip_counts_but_is_not_listed() {
    let mut scene = Scene::new(&["n1", "n2", "n3"]);
    let mut record = TroubleRecord::default();
    watch(&mut scene, &mut record, 1);
    scene.deploy("web", "");
    let token = scene.runs("web/0", "n2", InstancePhase::Running, Health::Unhealthy);
    for seconds in [5, 1] {
        fail_for(&mut scene, token, &mut record, seconds);
        watch(&mut scene, &mut record, 60);
    }
    let list = fold_incidents(&[record], Vec::new());
    assert_eq!(list_downtimes(&list), []);
    assert_eq!(list.availability[&slot("web/0").service].down_ms, Millis(1_000));
}

#[test]
fn a_warning_is_watched_closely_only_at_first() {
    let (mut scene, _) = serve_web();
    let mut record = TroubleRecord::default();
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
    let mut record = TroubleRecord::default();
    watch(&mut scene, &mut record, 20);
    scene.silent("n2", 6_000);
    scene.lose("n2");
    watch(&mut scene, &mut record, 11);
    let list = fold_incidents(&[record.clone(), record], Vec::new());
    assert_eq!(list_downtimes(&list), [(ProblemKind::NodeLost, 16_000)]);
    assert!(list.items[0].ongoing);
    assert!(list.items[0].changes.iter().any(|change| change.by.as_deref() == Some("alice")));
}

#[test]
fn an_old_warning_is_not_blamed_and_an_outage_that_returns_soon_is_one_incident() {
    let (mut scene, token) = serve_web();
    let mut record = TroubleRecord::default();
    fill_disk(&mut scene);
    watch(&mut scene, &mut record, 60);
    for calm_seconds in [10, 60, 1] {
        fail_for(&mut scene, token, &mut record, 5);
        watch(&mut scene, &mut record, calm_seconds);
    }
    let list = fold_incidents(&[record], Vec::new());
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
    let mut restarted = TroubleRecord::default();
    fail_for(&mut scene, token, &mut restarted, 1);
    restarted.interrupt(AT + Millis(5_000));
    scene.at = AT + Millis(45_000);
    fail_for(&mut scene, token, &mut restarted, 5);
    watch(&mut scene, &mut restarted, 1);
    let alone = fold_incidents(std::slice::from_ref(&restarted), Vec::new());
    assert_eq!(list_downtimes(&alone), [(ProblemKind::Down, 10_000)]);
    assert_eq!(alone.items[0].unknown, [TimeSpan { from: AT + Millis(5_000), until: AT + Millis(45_000) }]);

    let mut other = TroubleRecord::default();
    scene.at = AT;
    fail_for(&mut scene, token, &mut other, 50);
    let both = fold_incidents(&[restarted, other], Vec::new());
    assert_eq!(list_downtimes(&both), [(ProblemKind::Down, 50_000)]);
    assert!(both.items[0].unknown.is_empty() && !both.items[0].ongoing);
}

#[test]
fn forgotten_outages_become_unknown_time() {
    let (mut scene, token) = serve_web();
    let healthy = scene.view(None);
    scene.report("web/0", "n2", token, InstancePhase::Running, Health::Unhealthy);
    let mut views = [scene.view(None), healthy];
    let mut record = TroubleRecord::default();
    for second in 0..4_200_usize {
        let view = &mut views[second % 2];
        view.at = AT + Millis(second as u64 * 1_000);
        record.add_view(view);
    }
    let web = fold_incidents(&[record], Vec::new()).availability[&slot("web/0").service];
    assert_eq!((web.down_ms.0, web.unknown_ms.0), (2_000_000, 199_000));
}

#[test]
fn a_programs_words_stay_text_in_markdown() {
    let (mut scene, token) = serve_web();
    let mut record = TroubleRecord::default();
    fail_for(&mut scene, token, &mut record, 1);
    let mut report = fold_incidents(&[record], Vec::new()).items.remove(0);
    report.cause = "`<b>\n# [a](b)".to_owned();
    assert!(report.to_markdown().contains(" `` `<b> # [a](b) ``\n"));
}
