//! What the view says about disks that are full or cannot be written.

use quorate_model::host_room::{DiskContent, DiskFill, DiskUser, HostRoom, MemoryShortage};

use super::*;
use crate::{DiskCondition, DiskTrouble, VerdictWord, find_alerts};

fn scene_with(condition: DiskCondition, nodes: &[&str]) -> Scene {
    let mut scene = Scene::new(&["n1", "n2", "n3"]);
    let trouble =
        DiskTrouble { condition, cause: "its disk is full".to_owned(), remedy: "free space".to_owned() };
    scene.observed.disks = nodes.iter().map(|name| (id(name), trouble.clone())).collect();
    scene
}

fn lose_leader(scene: &mut Scene) {
    scene.observed.raft =
        RaftObserved { voters: scene.observed.raft.voters.clone(), ..RaftObserved::default() };
}

#[test]
fn a_voter_that_cannot_write_is_named_and_does_not_count_as_spare() {
    let view = scene_with(DiskCondition::Unwritable, &["n2"]).view(None);
    assert!(view.verdict.sentence.starts_with("n2 cannot write: its disk is full; free space. "));
    assert_eq!((view.verdict.word.clone(), view.standing.voters_spare), (VerdictWord::Degraded, 0));
    assert!(view.standing.sentence.starts_with("3 of 3 voters heard (1 cannot write), quorum, 0 to spare"));
    let alerts: Vec<_> = find_alerts(&view).into_iter().map(|alert| (alert.key, alert.level)).collect();
    assert_eq!(alerts, [("node/n2/disk".to_owned(), Severity::Critical)]);
}

#[test]
fn a_majority_that_cannot_write_is_not_called_an_election() {
    let mut scene = scene_with(DiskCondition::Unwritable, &["n2", "n3"]);
    lose_leader(&mut scene);
    let view = scene.view(None);
    assert_eq!(view.verdict.word, VerdictWord::CannotWrite);
    assert!(!view.verdict.sentence.contains("election") && !view.standing.others_may_decide);
    let keys: Vec<String> = find_alerts(&view).into_iter().map(|alert| alert.key).collect();
    assert_eq!(keys, ["node/n2/disk", "node/n3/disk", "quorum"]);
}

#[test]
fn a_node_that_alone_cannot_write_points_to_the_other_voters() {
    let mut scene = scene_with(DiskCondition::Unwritable, &["n1"]);
    lose_leader(&mut scene);
    let sentence = scene.view(None).verdict.sentence;
    assert!(sentence.contains("The other voters may have a quorum"), "{sentence}");
}

#[test]
fn wording_early_warnings_name_the_time_left_the_users_and_a_command() {
    let disk =
        |path: &str, used_percent| DiskFill { path: path.to_owned(), used_percent, ..DiskFill::default() };
    let growing = DiskFill { low_space: true, full_in_ms: Some(50 * 3_600_000), ..disk("/engine", 60) };
    let cache = DiskUser {
        disk: "/engine".to_owned(),
        content: DiskContent::BuildCache,
        counts_files: false,
        amount: 3 << 30,
    };
    let memory = Some(MemoryShortage { killed: Some("java".to_owned()), ..MemoryShortage::default() });
    let mut scene = Scene::new(&["n1", "n2", "n3"]);
    scene.observed.nodes.get_mut(&id("n2")).unwrap().report.room =
        HostRoom { disks: vec![disk("/data", 80), growing], users: vec![cache], memory, untraced: None }
            .into();
    let view = scene.view(None);
    assert_eq!(view.verdict.level, Severity::Warning);
    let keys: Vec<String> = find_alerts(&view).into_iter().map(|alert| alert.key).collect();
    assert_eq!(keys, ["node/n2/low_disk", "node/n2/low_memory"]);
    let row = view.nodes.get(&id("n2")).unwrap();
    let tightest = crate::find_tightest_disk(&row.file_systems).unwrap();
    assert_eq!(crate::summarize_fill(tightest), "60%, full in 2 days");
    let said = row.why.because.join("\n");
    for part in ["/engine on n2", "the build cache (3 GiB)", "docker builder prune", "killed java"] {
        assert!(said.contains(part), "{said}");
    }
}
