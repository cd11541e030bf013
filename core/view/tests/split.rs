//! Tests what the view says on each side of a split, and what it says about fencing.

use quorate_model::fencing::FenceMethod;
use quorate_model::ids::Segment;
use quorate_model::reach::{
    KnownRow, LinkFault, LinkReport, LinkVerdict, LinkVerdictKind, PartitionSide, ReachRow,
};

use super::*;
use crate::VerdictWord;
use crate::fence_terms;

pub(super) fn side(nodes: &[&str], majority: bool, mine: bool) -> PartitionSide {
    let nodes: Vec<NodeId> = nodes.iter().map(|name| id(name)).collect();
    PartitionSide { voters: nodes.len() as u32, nodes, majority, mine, observed: mine }
}

/// Returns the last reachability report of n2.
fn row() -> ReachRow {
    ReachRow {
        from: id("n2"),
        boot: BootId("boot-n2".to_owned()),
        made_at: BootMs(1),
        links: Vec::new(),
        arbiters: Vec::new(),
        leader: Some(id("n1")),
        term: 3,
        lease_left: Millis(0),
    }
}

/// Returns five nodes as `me` sees them, with n4 and n5 cut off from the rest.
fn split(me: &str) -> Scene {
    let mut s = Scene::new(&["n1", "n2", "n3", "n4", "n5"]);
    let small = ["n4", "n5"].contains(&me);
    s.observed.me = id(me);
    let sides = [vec![id("n1"), id("n2"), id("n3")], vec![id("n4"), id("n5")]];
    for other in &sides[usize::from(!small)] {
        s.silent(other.as_str(), 7_200);
    }
    s.verdicts.links = vec![LinkVerdict {
        kind: LinkVerdictKind::CleanPartition,
        segment: None,
        sides: sides.to_vec(),
        evidence: vec!["nothing passes between n4 and n5 and n1 n2 n3 for 7.2 s".to_owned()],
        accusers: sides[usize::from(small)].clone(),
        lasted: Millis(7_200),
    }];
    s.verdicts.sides = vec![side(&["n1", "n2", "n3"], true, !small), side(&["n4", "n5"], false, small)];
    if small {
        s.observed.raft.leading = false;
        s.observed.raft.leader = None;
        s.observed.raft.quorum_ack_age = None;
        s.waiting_age = Millis(7_200);
        s.lease.valid_until = BootMs(NOW.0 - 2_000);
    }
    let known = KnownRow { at: BootMs(NOW.0 - 7_300), calm: true, row: row().into() };
    s.observed.reach.rows.insert(id("n2"), known);
    s
}

#[test]
fn a_split_is_the_first_thing_said_on_either_side() {
    let large = split("n1").view(None);
    assert_eq!(large.verdict.level, Severity::Critical);
    assert!(
        large.verdict.sentence.starts_with(
            "SPLIT-BRAIN for 7 s: you are on the majority side, which has quorum: n1, n2, n3 (3 of 5 voters). Cut \
             off without quorum: n4, n5 (2 of 5 voters). "
        ),
        "{}",
        large.verdict.sentence
    );
    let small = split("n4").view(None);
    assert_eq!(
        (small.verdict.level, small.verdict.word.clone()),
        (Severity::Critical, VerdictWord::NoQuorum)
    );
    let told = "SPLIT-BRAIN for 7 s: you are on the minority side: n4, n5 (2 of 5 voters). The other side probably \
                has quorum: n1, n2, n3 (3 of 5 voters). Writes are refused here: n4 hears ";
    assert!(small.verdict.sentence.starts_with(told), "{}", small.verdict.sentence);
    let theirs = &small.links.sides[0];
    assert_eq!(
        (theirs.observed, theirs.leader.as_ref(), theirs.heard_ms),
        (false, Some(&id("n1")), Some(7_300))
    );
}

#[test]
fn a_degraded_path_is_a_warning_and_no_more() {
    let mut s = Scene::new(&["n1", "n2", "n3"]);
    s.verdicts.sides = vec![side(&["n1", "n2", "n3"], true, true)];
    s.verdicts.links = vec![LinkVerdict {
        kind: LinkVerdictKind::SegmentDown,
        segment: Segment::new("mgmt").ok(),
        sides: vec![vec![id("n1")], vec![id("n2")], vec![id("n3")]],
        evidence: vec!["mgmt joins nobody for 4.0 s".to_owned(), "a degraded path, nothing moves".to_owned()],
        accusers: vec![id("n1")],
        lasted: Millis(4_000),
    }];
    let view = s.view(None);
    assert_eq!((view.verdict.level, view.verdict.word.clone()), (Severity::Warning, VerdictWord::Degraded));
    let told = "mgmt joins nobody for 4.0 s; a degraded path, nothing moves. All 3";
    assert!(view.verdict.sentence.starts_with(told), "{}", view.verdict.sentence);
    assert!(view.standing.quorum);
}

/// Returns a scene in which n4 and n5 are cut off. n4 runs a service of each priority, and n5 runs one instance.
fn cut_off() -> Scene {
    let mut s = Scene::new(&["n1", "n2", "n3", "n4", "n5"]);
    for name in ["n1", "n2", "n3", "n4", "n5"] {
        let mut facts = s.state.nodes.get(&id(name)).unwrap().facts.clone();
        facts.armed = true;
        facts.fencing = vec![vec![FenceMethod::for_program("ipmi")]];
        s.ok(Command::UpdateNode(facts));
    }
    s.deploy("db", "priority: critical");
    s.deploy("billing", "stop: {grace: 10s}");
    s.deploy("web", "priority: high\nreplicas: 2\nstop: {grace: 30s}");
    s.deploy("batch", "priority: low\nreplicas: 2");
    for (at, on) in [("db/0", "n4"), ("billing/0", "n4"), ("web/0", "n4"), ("web/1", "n4"), ("batch/1", "n5")]
    {
        s.runs(at, on, InstancePhase::Running, Health::Healthy);
    }
    let killed = ExitReason { kind: ExitKind::LeaseExpired, code: None, signal: Some(9) };
    s.runs("batch/0", "n4", InstancePhase::Exited(killed), Health::Unchecked);
    let base = split("n4");
    s.verdicts = Verdicts { nodes: s.verdicts.nodes.clone(), ..base.verdicts };
    s.observed.me = id("n4");
    s.observed.raft = base.observed.raft;
    s.waiting_age = base.waiting_age;
    s.lease = base.lease;
    for name in ["n1", "n2", "n3", "n5"] {
        s.silent(name, 7_200);
    }
    s
}

#[test]
fn a_cut_off_side_reads_what_stops_when_and_why_and_what_the_other_side_may_do_then() {
    let view = cut_off().view(None);
    let rows: Vec<String> = view
        .countdowns
        .iter()
        .map(|c| {
            let mark = if c.observed { "" } else { "?" };
            let time =
                if c.done { "done".to_owned() } else { c.in_ms.map_or("--".into(), |ms| ms.to_string()) };
            let then = c.then_ms.map(|ms| format!(" in {ms}")).unwrap_or_default();
            format!("{time} {}{mark} {} {} | {} | {}{then}", c.subject, c.here, c.action, c.why, c.then)
        })
        .collect();
    insta::assert_snapshot!(rows.join("\n"));
}

#[test]
fn a_cut_off_side_has_a_timeline_of_its_own_that_does_not_flicker() {
    let mut s = cut_off();
    let first = s.view(None);
    let told: Vec<String> =
        first.sightings.iter().map(|e| format!("{} {}: {}", e.at.0, e.describe_subject(), e.text)).collect();
    insta::assert_snapshot!(told.join("\n"));
    s.observed.now = BootMs(NOW.0 + 30);
    let second = s.view(Some(&first));
    assert!(first.sightings.iter().zip(&second.sightings).all(|(old, new)| Arc::ptr_eq(old, new)));
    assert!(
        split("n1")
            .view(None)
            .sightings
            .iter()
            .all(|e| e.subject == quorate_model::event_kinds::EventSubject::Links),
        "with quorum there is a log"
    );
}

#[test]
fn a_cut_off_node_knows_that_the_other_side_may_fence_it_and_when() {
    let view = cut_off().view(None);
    let fencing = &view.nodes[&id("n4")].fencing;
    assert_eq!((fencing.expected_ms, fencing.automatic), (Some(0), true), "its lease ended two seconds ago");
    assert!(fencing.exclusive.contains(&"db/0".to_owned()), "{fencing:?}");
    assert_eq!(view.nodes[&id("n1")].fencing.expected_ms, None, "nobody fences the side with quorum");
    let terms = fence_terms(&view, &view.nodes[&id("n1")]);
    assert!(!terms.allowed && terms.allowance.starts_with("NO QUORUM from here: "), "{}", terms.allowance);
}

/// Makes these nodes silent and unreachable for the probes of n1, both for the last `ms` milliseconds.
pub(super) fn unreached(s: &mut Scene, nodes: &[&str], ms: u64) {
    let links = nodes.iter().map(|to| LinkReport {
        to: id(to),
        segment: Segment::new("mgmt").unwrap(),
        ok: false,
        fault: Some(LinkFault::Silent),
        rtt_us: None,
        loss_percent: 9,
        misses: 4,
        last_good: Some(Millis(ms)),
        state_age: Millis(ms),
        heard: None,
        changes: Vec::new(),
    });
    let row = ReachRow { from: id("n1"), links: links.collect(), ..row() };
    s.observed.reach.rows.insert(id("n1"), KnownRow { at: NOW, calm: true, row: row.into() });
    nodes.iter().for_each(|name| s.silent(name, ms));
}

#[test]
fn a_leader_cut_off_from_all_others_says_so_within_its_lease() {
    let mut s = Scene::new(&["n1", "n2", "n3"]);
    s.observed.raft.quorum_ack_age = Some(Millis(900));
    unreached(&mut s, &["n2", "n3"], 900);
    let view = s.view(None);
    assert_eq!((view.verdict.word.clone(), view.standing.voters_heard), (VerdictWord::NoQuorum, 1));
    let told = "n1 hears 1 of 3 voters and needs 2";
    assert!(view.verdict.sentence.contains(told), "{}", view.verdict.sentence);
}

#[test]
fn the_evidence_about_a_node_holds_only_where_it_holds_for_all_that_waits() {
    let mut s = three_with_services();
    s.silent("n2", 6_000);
    s.lose("n2");
    for (at, left) in [("db/0", Some(9_500)), ("web/0", None)] {
        let mut items = checklist(left);
        items[0].holds = at == "db/0";
        let cause = WaitCause::Evidence { node: id("n2"), token: Token::default(), then: None, items };
        s.waits(Subject::Slot(slot(at)), cause, left);
    }
    let view = s.view(None);
    let evidence = &view.nodes[&id("n2")].why.evidence;
    assert!(evidence.iter().all(|item| !item.holds), "{evidence:?}");
    assert_eq!(evidence[3].left_ms, Some(9_500));
    let terms = fence_terms(&view, &view.nodes[&id("n2")]);
    assert!(!terms.allowed && terms.allowance.starts_with("n2 has no fence method"), "{}", terms.allowance);
}

#[test]
fn a_fencing_shows_who_does_what_for_how_long_at_most() {
    let mut s = cut_off();
    s.observed.me = id("n1");
    s.observed.raft = split("n1").observed.raft;
    s.verdicts.sides = vec![side(&["n1", "n2", "n3"], true, true), side(&["n4", "n5"], false, false)];
    s.lose("n4");
    let ask = Command::Fence { node: id("n4"), reason: "it is stuck".to_owned() };
    let Reply::Began(operation) = s.ok(ask) else { panic!("nothing began") };
    let step = OperationStep::FenceAttempt { by: id("n2"), attempt: 1, level: 0, method: 0 };
    s.ok(Command::Advance { operation, from_step: 0, step });
    let view = s.view(None);
    let row = &view.operations[&operation];
    let run = row.fence.clone().unwrap();
    assert_eq!(
        (run.method.as_str(), run.by, run.level, run.levels, run.attempt),
        ("ipmi", Some(id("n2")), 1, 1, 1)
    );
    assert!(run.left_ms.is_some_and(|left| left <= 6_000), "{:?}", run.left_ms);
    assert_eq!(view.nodes[&id("n4")].fencing.operation, Some(operation));
    let terms = fence_terms(&view, &view.nodes[&id("n4")]);
    assert!(!terms.allowed && terms.allowance.contains("fences n4 already"), "{}", terms.allowance);
    let free = fence_terms(&view, &view.nodes[&id("n5")]);
    assert!(free.allowed, "{}", free.allowance);
    assert!(free.allowance.starts_with("Side A {n1 n2 n3} has quorum ("), "{}", free.allowance);
}

#[test]
fn a_delay_before_a_fencing_is_counted_down_and_blocks_nothing() {
    let mut s = cut_off();
    s.observed.me = id("n1");
    s.observed.raft = split("n1").observed.raft;
    s.waiting_age = Millis(0);
    s.lose("n4");
    let detail = quorate_state::plan_report::FenceStatus::Delayed(id("n4"), Millis(12_000));
    let cause = WaitCause::Fencing { operation: None, under_way: false, detail };
    s.waits(Subject::Node(id("n4")), cause, Some(9_000));
    let view = s.view(None);
    let fencing = &view.nodes[&id("n4")].fencing;
    assert_eq!((fencing.expected_ms, &fencing.waiting), (Some(9_000), &None));
    let line = view.countdowns.iter().find(|c| c.subject == "node n4").unwrap();
    assert_eq!((line.in_ms, line.action.as_str()), (Some(9_000), "will be fenced"));
}

#[test]
fn a_leader_without_quorum_counts_its_followers_leases_from_its_last_answers() {
    let mut s = cut_off();
    s.observed.raft.leading = true;
    let mut n5 = s.observed.nodes.get(&id("n5")).unwrap().clone();
    // n5 still sends heartbeats to the old leader, which is no longer allowed to answer them.
    (n5.received_at, n5.answered_at) = (NOW, Some(BootMs(NOW.0 - 4_000)));
    s.observed.nodes.insert(id("n5"), n5);
    let view = s.view(None);
    let batch = view.countdowns.iter().find(|c| c.subject == "batch/1").unwrap();
    assert_eq!((batch.in_ms, batch.action.as_str(), batch.observed), (Some(1_000), "IS KILLED", false));
}

/// Returns a scene in which n1 leads five voters and lost n2, n3 and n4 half a second ago. Its probes still reach n5.
fn leader_in_a_fresh_minority(ack_age: u64) -> Scene {
    let mut s = Scene::new(&["n1", "n2", "n3", "n4", "n5"]);
    s.state.cluster.settings.raft.election_max = Millis(2_000);
    s.observed.raft.quorum_ack_age = Some(Millis(ack_age));
    unreached(&mut s, &["n2", "n3", "n4", "n5"], 500);
    let own = s.observed.reach.rows.get_mut(&id("n1")).unwrap();
    Arc::make_mut(&mut own.row).links[3].ok = true;
    s.verdicts.sides = vec![side(&["n2", "n3", "n4"], true, false), side(&["n1", "n5"], false, true)];
    s
}

#[test]
fn fewer_than_a_majority_are_no_quorum_from_the_first_second() {
    let mut s = leader_in_a_fresh_minority(2_500);
    s.waits(Subject::Node(id("n3")), WaitCause::Suspect { node: id("n3"), because: Vec::new() }, Some(2_000));
    let view = s.view(None);
    assert_eq!((view.standing.quorum, view.standing.voters_heard), (false, 2));
    assert!(view.links.sides.iter().all(|side| side.quorum != side.mine));
    assert_eq!(view.countdowns, [], "a minority declares nobody lost");
    assert!(!fence_terms(&view, &view.nodes[&id("n3")]).allowed);
}

#[test]
fn an_acknowledgement_from_after_the_failed_probes_is_still_a_quorum() {
    let standing = leader_in_a_fresh_minority(100).view(None).standing;
    assert_eq!((standing.quorum, standing.voters_heard), (true, 3));
}

#[test]
fn a_peer_that_answers_on_the_minority_side_is_not_suspect() {
    let mut s = leader_in_a_fresh_minority(7_000);
    s.silent("n5", 7_000);
    s.verdicts.nodes.insert(id("n5"), NodeVerdict::Suspect { because: Vec::new(), lost_in: Millis(1_000) });
    let view = s.view(None);
    let peer = &view.nodes[&id("n5")];
    assert_eq!((peer.state, peer.isolated), (crate::NodeState::Alive, true));
    assert_eq!(peer.why.verdict, "n5 is reachable, but has no lease");
}

#[test]
fn a_node_that_an_operator_declared_dead_is_not_called_proven() {
    let mut s = three_with_services();
    s.silent("n2", 60_000);
    s.lose("n2");
    s.ok(Command::AttestDead { node: id("n2"), reason: "unplugged".to_owned() });
    let view = s.view(None);
    assert!(view.verdict.sentence.starts_with("n2 was declared dead by alice"), "{:?}", view.verdict);
    assert!(why_text(&view, "n2").contains("because when n2 was declared lost: no heartbeat for 5 s"));
}

#[test]
fn a_new_leader_does_not_present_its_state_as_current_even_as_the_only_voter() {
    for nodes in [&["n1"][..], &["n1", "n2", "n3"]] {
        let mut s = Scene::new(nodes);
        s.observed.raft.quorum_ack_age = None;
        s.observed.raft.is_catching_up = true;
        let view = s.view(None);
        assert_eq!((view.verdict.word.clone(), view.standing.quorum), (VerdictWord::Electing, false));
        assert!(view.verdict.sentence.contains("still catching up"), "{}", view.verdict.sentence);
    }
}

#[test]
fn an_unarmed_node_is_unsure_of_its_stops_if_the_settings_changed_after_its_last_renewal() {
    let mut s = Scene::new(&["n1", "n2", "n3"]);
    s.deploy("web", "exclusive: false");
    s.runs("web/0", "n1", InstancePhase::Running, Health::Healthy);
    s.state.nodes.update(&id("n1"), |node| node.facts.armed = false);
    s.observed.raft.quorum_ack_age = Some(Millis(900));
    unreached(&mut s, &["n2", "n3"], 900);
    let is_sure =
        |s: &Scene| s.view(None).countdowns.iter().find(|it| it.subject == "web/0").unwrap().observed;
    assert!(is_sure(&s));
    s.state.cluster.settings_changed.0 = s.lease.revision.0 + 1;
    assert!(!is_sure(&s));
}

/// Returns the minority's scene with a fencing delay of ten minutes, and a normal exclusive instance on n5.
fn cut_off_with_delay() -> Scene {
    let mut s = cut_off();
    s.state.cluster.settings.fencing_delay = Millis(600_000);
    s.deploy("worker", "exclusive: true");
    s.runs("worker/0", "n5", InstancePhase::Running, Health::Healthy);
    s
}

#[test]
fn a_minority_expects_a_fence_only_for_a_node_that_silence_does_not_free() {
    let view = cut_off_with_delay().view(None);
    assert_eq!(view.nodes[&id("n4")].fencing.expected_ms, Some(598_000));
    assert_eq!(view.nodes[&id("n5")].fencing.expected_ms, None);
}

#[test]
fn a_minority_shows_no_decision_from_the_time_of_its_quorum() {
    let mut s = cut_off_with_delay();
    let inferred = crate::Decision { is_inferred: true, ..decisions::lost_node_decision("n4", 0) };
    s.decisions = vec![decisions::lost_node_decision("n2", 0), inferred.clone()];
    assert_eq!(s.view(None).decisions, [Arc::new(inferred)]);
}

#[test]
fn a_majority_counts_down_to_no_fence_that_silence_makes_needless() {
    let mut s = cut_off_with_delay();
    s.observed.me = id("n1");
    s.observed.raft = split("n1").observed.raft;
    s.waiting_age = Millis(0);
    for name in ["n4", "n5"] {
        s.lose(name);
        let detail = quorate_state::plan_report::FenceStatus::Delayed(id(name), Millis(600_000));
        let cause = WaitCause::Fencing { operation: None, under_way: false, detail };
        s.waits(Subject::Node(id(name)), cause, Some(597_000));
    }
    let view = s.view(None);
    let timed: Vec<_> = view.countdowns.iter().map(|it| (it.subject.as_str(), it.in_ms)).collect();
    assert_eq!(timed, [("node n4", Some(597_000))]);
    assert_eq!(view.nodes[&id("n5")].fencing.expected_ms, None);
    assert!(view.nodes[&id("n5")].why.next.iter().all(|step| step.when_ms.is_none()));
}

#[test]
fn countdowns_and_next_steps_have_the_times_of_the_decision() {
    let mut s = cut_off_with_delay();
    s.observed.me = id("n1");
    s.observed.raft = split("n1").observed.raft;
    s.waiting_age = Millis(0);
    s.lose("n4");
    let items = checklist(None);
    let cause = WaitCause::Evidence { node: id("n4"), token: Token::default(), then: None, items };
    s.waits(Subject::Slot(slot("db/0")), cause, None);
    s.decisions = vec![decisions::lost_node_decision("n4", 0)];
    let view = s.view(None);
    assert_eq!(view.nodes[&id("n4")].fencing.expected_ms, Some(595_000));
    assert_eq!((view.countdowns[0].subject.as_str(), view.countdowns[0].in_ms), ("db/0", Some(600_000)));
    for subject in ["n4", "db/0"] {
        assert_eq!(explain_subject(&view, subject).unwrap().next[0].when_ms, Some(600_000), "{subject}");
    }
}

/// Returns a scene in which n1 follows n2, and last heard it three seconds ago. Its probes still reach n3 and n4.
fn follower_without_news() -> Scene {
    let mut s = Scene::new(&["n1", "n2", "n3", "n4", "n5"]);
    s.state.cluster.settings.raft.election_max = Millis(2_000);
    s.state.cluster.settings.terms.heartbeat = Millis(1_000);
    s.observed.raft.leading = false;
    s.observed.raft.leader = Some(id("n2"));
    s.observed.raft.quorum_ack_age = Some(Millis(3_100));
    s.waiting_age = Millis(3_000);
    unreached(&mut s, &["n2", "n3", "n4", "n5"], 3_300);
    let own = s.observed.reach.rows.get_mut(&id("n1")).unwrap();
    Arc::make_mut(&mut own.row).links[1..3].iter_mut().for_each(|link| link.ok = true);
    for name in ["n2", "n3", "n4", "n5"] {
        let verdict = NodeVerdict::Suspect { because: Vec::new(), lost_in: Millis(1_700) };
        s.verdicts.nodes.insert(id(name), verdict);
    }
    s.decisions = vec![decisions::lost_node_decision("n3", 0)];
    s
}

#[test]
fn a_follower_that_has_lost_its_leader_suspects_no_node_that_it_reaches() {
    let view = follower_without_news().view(None);
    let suspects = view.nodes.values().filter(|node| node.state == crate::NodeState::Suspect);
    assert_eq!(suspects.map(|node| node.name.as_str()).collect::<Vec<_>>(), ["n2", "n5"]);
    assert_eq!((view.verdict.word.clone(), view.verdict.level), (VerdictWord::Checking, Severity::Warning));
    assert!(view.decisions.is_empty());
}

#[test]
fn a_follower_keeps_its_quorum_for_a_whole_lease_and_calls_nothing_down_meanwhile() {
    let mut s = follower_without_news();
    s.deploy("web", "");
    s.runs("web/0", "n3", InstancePhase::Running, Health::Healthy);
    s.waiting_age = s.state.cluster.settings.terms.lease;
    s.silent("n3", s.waiting_age.0 + 500);
    let view = s.view(None);
    assert!(view.standing.quorum);
    let words: Vec<_> = view.services.values().map(|service| service.verdict.word.clone()).collect();
    assert_eq!(words, [VerdictWord::Unknown]);
}

#[test]
fn enough_voters_without_a_leader_are_an_election_and_no_loss_of_quorum() {
    let mut s = follower_without_news();
    s.observed.raft.leader = None;
    let view = s.view(None);
    assert_eq!((view.verdict.word.clone(), view.standing.voters_heard), (VerdictWord::Electing, 3));
    assert!(!quorate_formats::verdicts::says_no_quorum(&view.standing.sentence));
    assert!(view.decisions.is_empty());
}

#[test]
fn why_quotes_no_error_that_an_instance_had_overcome_before_its_node_was_lost() {
    for (health, is_quoted) in [(Health::Healthy, false), (Health::Starting, true)] {
        let mut s = three_with_services();
        let slots = &mut s.observed.nodes.get_mut(&id("n2")).unwrap().report.slots;
        let report = slots.get_mut(&slot("db/0")).unwrap().instance.as_mut().unwrap();
        report.health = health;
        report.detail = InstanceDetail::LastOutput("the port is taken".to_owned());
        s.silent("n2", 6_000);
        s.lose("n2");
        for subject in ["db", "db/0"] {
            let why = why_text(&s.view(None), subject);
            assert_eq!(why.contains("it wrote: the port is taken"), is_quoted, "{why}");
        }
    }
}
