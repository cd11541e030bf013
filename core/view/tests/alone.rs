//! Tests what a side without quorum says about the other nodes. It shows what it last heard and how to regain quorum,
//! and claims nothing that it cannot know.

use quorate_model::reach::PartitionSide;

use super::*;

/// Returns a scene in which n1 is alone, because the processes of n2 and n3 ended ten seconds ago.
fn alone() -> Scene {
    let mut s = three_with_services();
    s.deploy("worker", "replicas: 1\nexclusive: true");
    s.deploy("batch", "priority: low\nexclusive: false");
    s.runs("worker/0", "n3", InstancePhase::Running, Health::Healthy);
    s.runs("batch/0", "n1", InstancePhase::Running, Health::Healthy);
    s.observed.raft.leading = false;
    s.observed.raft.leader = None;
    s.observed.raft.quorum_ack_age = None;
    s.waiting_age = Millis(10_000);
    s.lease.valid_until = BootMs(NOW.0 - 5_000);
    split::unreached(&mut s, &["n2", "n3"], 10_000);
    let side = |name: &str| PartitionSide {
        nodes: vec![id(name)],
        voters: 1,
        majority: false,
        mine: name == "n1",
        observed: name == "n1",
    };
    s.verdicts.sides = ["n1", "n2", "n3"].map(side).into();
    s
}

#[test]
fn the_way_back_to_a_quorum_is_named() {
    let view = alone().view(None);
    let told = &view.verdict.sentence;
    assert!(told.contains("To get quorum back: start n2 or n3 (1 more voter needed)"), "{told}");
    assert!(told.contains("quorate raft recover --survivors n1"), "a majority may be lost for good: {told}");
    for subject in ["worker/0", "worker", "n3"] {
        let why = why_text(&view, subject);
        assert!(why.contains("start n2 or n3 (1 more voter needed)"), "{why}");
    }
}

#[test]
fn what_was_last_heard_reads_as_that() {
    let mut s = alone();
    s.verdicts.sides = vec![split::side(&["n2", "n3"], true, false), split::side(&["n1"], false, true)];
    let view = s.view(None);
    let why = why_text(&view, "worker/0");
    assert!(why.contains("last heard 10 s ago: worker/0 ran on n3 and was healthy"), "{why}");
    assert!(!why.contains("worker/0 runs on n3"), "{why}");
    let own = why_text(&view, "web/0");
    assert!(own.contains("web/0 runs on n1; it is healthy"), "its own are seen: {own}");
    assert!(!view.nodes[&id("n1")].schedulable, "a node without a lease takes nothing");
}

#[test]
fn nobody_is_said_to_replace_anything_while_no_side_has_a_quorum() {
    let mut s = alone();
    let told = |s: &Scene| {
        let view = s.view(None);
        let rows = view.countdowns.iter().map(|c| format!("{} {}: {}", c.subject, c.action, c.then));
        rows.collect::<Vec<_>>().join("\n")
    };
    let rows = told(&s);
    assert!(rows.contains("batch/0") && !rows.contains("others") && !rows.contains("elsewhere"), "{rows}");
    assert!(rows.contains("no failover until quorum returns"), "{rows}");
    // n2 and n3 on the same side would have a quorum.
    s.verdicts.sides = vec![
        PartitionSide { majority: true, ..split::side(&["n2", "n3"], true, false) },
        split::side(&["n1"], false, true),
    ];
    assert!(told(&s).contains("others replace it"), "{}", told(&s));
    let verdict = s.view(None).verdict.sentence;
    assert!(!verdict.contains("raft recover") && verdict.contains("n2 and n3 may have quorum"), "{verdict}");
}

#[test]
fn a_lost_copy_is_not_called_replaced_without_a_quorum() {
    let mut s = alone();
    s.deploy("cache", "exclusive: false");
    s.runs("cache/0", "n3", InstancePhase::Running, Health::Healthy);
    s.lose("n3");
    let why = why_text(&s.view(None), "cache/0");
    assert!(!why.contains("replaced elsewhere"), "{why}");
}

#[test]
fn a_node_that_has_left_says_so_and_not_that_all_is_well() {
    let mut s = three_with_services();
    s.observed.raft.leading = false;
    s.removed = true;
    let view = s.view(None);
    assert!(has_left_cluster(&view) && !view.standing.quorum);
    let told = &view.verdict.sentence;
    assert!(told.contains("n1 has left this cluster") && told.contains("quorate join"), "{told}");
    assert_eq!(view.standing.sentence, "n1 has left this cluster");
}

#[test]
fn instances_whose_leases_have_ended_everywhere_are_not_counted_as_healthy() {
    let mut s = alone();
    s.deploy("vault", "priority: critical");
    s.runs("vault/0", "n3", InstancePhase::Running, Health::Healthy);
    let killed = ExitReason { kind: ExitKind::LeaseExpired, code: None, signal: Some(9) };
    for at in ["web/0", "batch/0"] {
        let token = s.state.slots.get(&slot(at)).unwrap().claims[0].token;
        s.report(at, "n1", token, InstancePhase::Exited(killed.clone()), Health::Unchecked);
    }
    split::unreached(&mut s, &["n2", "n3"], 60_000);
    let view = s.view(None);
    assert!(view.services.values().all(|service| service.replicas.healthy == 0));
    let verdict = |name: &str| {
        let verdict = &view.services[&name.parse::<ServiceName>().unwrap()].verdict;
        format!("{}: {}", verdict.word, verdict.sentence)
    };
    assert!(verdict("web").starts_with("down: 0 of 2 instances running: all leases have probably ended"));
    assert!(verdict("batch").starts_with("down: 0 of 1 instance running: all leases have ended"));
    assert!(verdict("vault").ends_with("probably still running: vault/0 on n3"), "{}", verdict("vault"));
    let kept = view.countdowns.iter().find(|countdown| countdown.subject == "vault/0").unwrap();
    assert_eq!((kept.action.as_str(), kept.here.as_str(), kept.observed), ("KEEPS RUNNING", "1 (n3)", false));
    assert!(
        view.verdict.sentence.contains("Everything but vault has probably stopped"),
        "{:?}",
        view.verdict
    );
}

#[test]
fn wording_without_a_quorum_an_instance_on_a_node_that_was_off_has_only_probably_stopped() {
    let mut scene = Scene::new(&["n1", "n2", "n3"]);
    scene.deploy("web", "");
    scene.runs("web/0", "n2", InstancePhase::Running, Health::Healthy);
    scene.lose("n2");
    scene.ok(Command::AttestDead { node: id("n2"), reason: "seen off".to_owned() });
    let is_certain = |scene: &Scene| {
        let view = scene.view(None);
        let row = view.instances.values().find(|row| row.id.is_some()).unwrap();
        row.observed || !row.why.verdict.contains("probably")
    };
    assert!(is_certain(&scene));
    scene.observed.raft.quorum_ack_age = None;
    assert!(!is_certain(&scene));
}
