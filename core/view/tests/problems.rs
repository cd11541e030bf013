//! What counts as a problem, and the record of when problems begin and end.

use quorate_model::observation::{NetworkHealth, Unavailable};

use super::*;
use crate::{ProblemKind, VerdictWord, find_alerts, find_problems};

pub(super) fn list_kinds(view: &ClusterView) -> Vec<ProblemKind> {
    find_problems(view).into_iter().map(|problem| problem.kind).collect()
}

pub(super) fn fill_disk(scene: &mut Scene) {
    let condition = crate::DiskCondition::NearlyFull;
    let trouble =
        crate::DiskTrouble { condition, cause: "little is free".to_owned(), remedy: "free space".to_owned() };
    scene.observed.disks.insert(id("n2"), trouble);
}

pub(super) fn look_later(scene: &mut Scene, view: &mut ClusterView, seconds: u64) {
    scene.at = scene.at + Millis(seconds * 1_000);
    *view = scene.view(Some(view));
}

#[test]
fn a_problem_keeps_its_start_and_ends_only_in_a_view_that_could_show_it() {
    let mut scene = Scene::new(&["n1", "n2", "n3"]);
    fill_disk(&mut scene);
    let mut view = scene.view(None);
    look_later(&mut scene, &mut view, 60);
    assert_eq!(find_alerts(&view)[0].since, Some(AT));

    scene.observed.disks.clear();
    let acknowledged = scene.observed.raft.quorum_ack_age.take();
    look_later(&mut scene, &mut view, 10);
    assert_eq!((list_kinds(&view), view.problem_log.ended.len()), (vec![ProblemKind::NoQuorum], 0));

    scene.observed.raft.quorum_ack_age = acknowledged;
    look_later(&mut scene, &mut view, 10);
    let spans = view
        .problem_log
        .ended
        .iter()
        .map(|it| (&*it.problem.key, it.ended_at.0 - it.problem.since.unwrap().0));
    assert_eq!(Vec::from_iter(spans), [("node/n2/disk", 80_000), ("quorum", 10_000)]);
    assert_eq!((list_kinds(&view), view.verdict.level), (vec![], Severity::Ok));
}

#[test]
fn a_drained_node_that_is_off_is_no_problem_but_the_cluster_is_not_called_healthy() {
    let mut scene = Scene::new(&["n1", "n2", "n3"]);
    scene.lose("n3");
    assert_eq!(list_kinds(&scene.view(None)), [ProblemKind::NodeLost]);
    scene.state.nodes.update(&id("n3"), |record| record.cordoned = true);
    let view = scene.view(None);
    assert_eq!(
        (list_kinds(&view), view.verdict.level, view.verdict.word),
        (vec![], Severity::Notice, VerdictWord::Reduced)
    );
}

#[test]
fn two_nodes_are_a_problem_that_notifies_nobody() {
    let view = Scene::new(&["n1", "n2"]).view(None);
    assert_eq!(list_kinds(&view), [ProblemKind::NoSpareVoter]);
    assert!(find_alerts(&view)[0].quiet && view.verdict.level == Severity::Warning);
}

#[test]
fn a_host_without_names_is_a_problem_only_beside_one_that_has_them() {
    let mut scene = Scene::new(&["n1", "n2", "n3"]);
    let fault = Unavailable { why: "nft is missing".to_owned(), remedy: "install it".to_owned() };
    let mut report = |node: &str, health: NetworkHealth| {
        scene.observed.nodes.get_mut(&id(node)).unwrap().report.network_health = Some(health.into());
        list_kinds(&scene.view(None))
    };
    assert!(
        report("n2", NetworkHealth { missing_names: Some(fault), ..NetworkHealth::default() }).is_empty()
    );
    assert_eq!(
        report("n3", NetworkHealth { has_names: true, ..NetworkHealth::default() }),
        [ProblemKind::BrokenNames]
    );
}

#[test]
fn a_node_that_makes_something_else_of_the_log_is_an_alarm() {
    let mut s = three_with_services();
    let reason = WaitReason::Diverged(id("n2"), Revision(40));
    let detail = reason.to_string();
    s.waits(Subject::Node(id("n2")), WaitCause::Operator(reason), None);
    let verdict = s.view(None).verdict;
    assert!(verdict.level == Severity::Critical && verdict.sentence.contains(&detail), "{verdict:?}");
}

#[test]
fn two_nodes_are_told_that_they_survive_no_loss() {
    let mut s = Scene::new(&["n1", "n2"]);
    s.observed.raft.voters = vec![RaftId(1)];
    let view = s.view(None);
    assert_eq!(view.verdict.level, Severity::Warning);
    assert!(view.verdict.sentence.contains("n1 and n2 cannot survive a loss"), "{}", view.verdict.sentence);
}
