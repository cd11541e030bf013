//! Tests the status of an upgrade in progress.

use super::super::{UpgradeStatus, upgrade_status};
use super::*;

/// Returns the view and the upgrade status of three nodes that run these releases. n1 leads.
fn of(nodes: [&str; 3]) -> (ClusterView, UpgradeStatus) {
    let mut scene = Scene::new(&["n1", "n2", "n3"]);
    for (name, release) in ["n1", "n2", "n3"].iter().zip(nodes) {
        let facts = scene.state.nodes.get(&id(name)).unwrap().facts.clone();
        scene.ok(Command::UpdateNode(NodeFacts { release: release.to_owned(), ..facts }));
    }
    let view = scene.view(None);
    let releases = upgrade_status(&view);
    (view, releases)
}

#[test]
fn an_upgrade_goes_node_by_node_and_ends_with_the_leader() {
    let (view, mixed) = of(["0.1.0", "0.1.0", "0.2.0"]);
    let sentence = &view.verdict.sentence;
    assert!(sentence.contains("Mixed releases: n1 and n2 run 0.1.0 and n3 runs 0.2.0"), "{sentence}");
    assert_eq!(mixed.behind, [id("n2"), id("n1")]);
    assert!(mixed.next.starts_with("upgrade n2:"), "{}", mixed.next);
    let (_, last) = of(["0.1.0", "0.2.0", "0.2.0"]);
    assert!(last.next.starts_with("upgrade n1: it leads"), "{}", last.next);
    let (view, done) = of(["0.2.0", "0.2.0", "0.2.0"]);
    assert!(!view.verdict.sentence.contains("Mixed"), "{}", view.verdict.sentence);
    assert!(done.can_finish && done.next.contains("can still go back to 0.1"), "{}", done.next);
}

#[test]
fn equal_releases_are_not_said_to_be_the_latest() {
    let (_, status) = of(["0.1.0"; 3]);
    assert_eq!(status.next, "every node runs 0.1.0, and no upgrade is in progress");
}
