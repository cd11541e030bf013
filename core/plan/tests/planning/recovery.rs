//! Tests planning after a restore or a forced quorum. Running instances are adopted, and exclusive slots wait until
//! every node has reported.

use quorate_model::fencing::FenceAction;
use quorate_model::ids::DiskId;
use quorate_model::observation::{ExitKind, ExitReason, InstancePhase, SlotReport};
use quorate_state::command::{Command, OperationStep};
use quorate_state::plan_report::{MembershipStep, MissingStep, Subject, WaitCause, WaitReason};

use crate::operations::{is_step, until};
use crate::world::{World, node};

const SPEC: &str = "name: db\nplacement: {affinity: [{constraint: \"node == n2\", weight: 50}]}\n";

fn waits_for(world: &World, at: &str) -> Vec<String> {
    missing_steps(world, at).into_iter().map(|(node, _)| node).collect()
}

/// Returns the nodes that a slot has been waiting for since the recovery, each with the step that it still has to take.
fn missing_steps(world: &World, at: &str) -> Vec<(String, MissingStep)> {
    let waits = world.waits(at);
    let unheard = waits.iter().find_map(|cause| match cause {
        WaitCause::Recovery { unheard, .. } => Some(unheard.clone()),
        _ => None,
    });
    unheard.unwrap_or_default().into_iter().map(|(node, step)| (node.to_string(), step)).collect()
}

#[test]
fn what_moved_since_the_snapshot_is_adopted_where_it_runs() {
    let mut world = World::new(&["n1", "n2", "n3"]);
    world.deploy(SPEC);
    world.deploy("name: web\nreplicas: 3\nplacement: {spread: require}\n");
    world.settle();
    assert_eq!(world.at("db/0"), "n2");
    let snapshot = world.state.clone();
    world.ask(Command::Migrate { slot: "db/0".parse().unwrap(), to: Some(node("n3")), parent: None });
    world.settle();
    assert_eq!(world.at("db/0"), "n3");
    let moved = world.claim("db/0").token;
    let web = world.claim("web/1").token;
    world.recover(&snapshot);
    world.log.clear();
    world.settle();
    assert_eq!((world.at("db/0").as_str(), world.claim("db/0").token), ("n3", moved));
    assert_eq!(world.claim("web/1").token, web);
    let granted = world.log.iter().filter(|command| matches!(command, Command::Grant { .. })).count();
    assert_eq!(granted, 0, "nothing was restarted: {:?}", world.log);
    assert!(world.state.open_recovery().is_none());
}

#[test]
fn state_is_moved_after_the_end_of_an_instance_that_the_recovered_cluster_did_not_know() {
    let mut world = World::new(&["n1", "n2", "n3"]);
    world.deploy(&format!("{SPEC}state: {{dir: data}}\n"));
    world.settle();
    let snapshot = world.state.clone();
    let other = world.deploy_whole(&format!("spec: {{command: [other]}}\n{SPEC}state: {{dir: data}}\n"));
    world.ask(other);
    world.settle();
    assert_eq!((world.at("db/0").as_str(), world.claim("db/0").version.0), ("n2", 2));
    world.recover_with(&snapshot, vec![node("n1"), node("n3")]);
    world.admit("n2", |admission| admission.disk = DiskId("another".to_owned()));
    // The move is requested before the guard of n2 has reported its instances.
    world.reports("n2", |report| report.guard.answering = false);
    world.settle();
    world.ask(Command::Migrate { slot: "db/0".parse().unwrap(), to: Some(node("n3")), parent: None });
    until(&mut world, is_step(|step| matches!(step, OperationStep::Switchover)));
    world.reports("n2", |report| report.guard.answering = true);
    let is_last_copy = is_step(|step| matches!(step, OperationStep::Copied { pass: 2, .. }));
    loop {
        world.obey();
        let claims = world.state.slots.get(&"db/0".parse().unwrap()).unwrap().claims.len();
        let commands = world.step();
        assert!(!commands.is_empty(), "{:?}", world.log);
        if commands.iter().any(&is_last_copy) {
            assert_eq!(claims, 0, "{commands:?}");
            break;
        }
    }
    world.settle();
    assert_eq!(world.at("db/0"), "n3");
}

#[test]
fn a_claim_that_its_node_has_later_orders_for_is_made_anew_once_nothing_runs() {
    let mut world = World::new(&["n1", "n2"]);
    world.deploy(SPEC);
    world.settle();
    let found = world.claim("db/0").token;
    let lost = ExitReason { kind: ExitKind::Lost, code: None, signal: None };
    world.reports("n2", |report| {
        let known = report.slots.get_mut(&"db/0".parse().unwrap()).unwrap();
        known.highest_token.revision.0 += 1;
        known.instance.as_mut().unwrap().phase = InstancePhase::Exited(lost);
    });
    world.settle();
    assert_eq!(world.at("db/0"), "n2");
    assert!(world.claim("db/0").token > found);
}

#[test]
fn a_start_that_was_under_way_is_not_adopted() {
    let mut world = World::new(&["n1", "n2"]);
    world.deploy(SPEC);
    world.settle();
    let snapshot = world.state.clone();
    let found = world.claim("db/0").token;
    world.recover(&snapshot);
    world.reports("n2", |report| {
        let known = report.slots.get_mut(&"db/0".parse().unwrap()).unwrap();
        known.instance.as_mut().unwrap().phase = InstancePhase::Starting;
    });
    world.obey();
    let commands = world.step();
    let adopted = commands.iter().find_map(|command| match command {
        Command::TakeInventory { node, slots, .. } if node.as_str() == "n2" => Some(slots[0].running),
        _ => None,
    });
    assert_eq!(adopted, Some(None), "{commands:?}");
    world.settle();
    assert!(world.claim("db/0").token > found);
}

#[test]
fn an_exclusive_slot_waits_for_the_silent_node_and_says_so() {
    let mut world = World::new(&["n1", "n2", "n3"]);
    let snapshot = world.state.clone();
    world.deploy(SPEC);
    world.settle();
    // n2 runs a service that is not in the snapshot.
    world.kill("n2");
    world.pass(10_000);
    world.recover(&snapshot);
    world.deploy(SPEC);
    world.deploy("name: web\nreplicas: 2\n");
    world.settle();
    assert_eq!(missing_steps(&world, "db/0"), [("n2".to_owned(), MissingStep::Report)]);
    assert_eq!(world.at("db/0"), "");
    assert_ne!(world.at("web/0"), "", "what is not exclusive waits for nobody");
    world.pass(600_000);
    world.settle();
    assert_eq!(world.at("db/0"), "", "silence proves nothing here");
    world.thaw("n2");
    world.settle();
    assert_eq!(world.at("db/0"), "n2");
    assert!(waits_for(&world, "db/0").is_empty());
}

#[test]
fn nobody_is_fenced_by_itself_after_a_recovery_and_an_attestation_frees_what_waits() {
    let mut world = World::new(&["n1", "n2"]);
    world.fence_method("n2");
    world.deploy(SPEC);
    world.settle();
    let snapshot = world.state.clone();
    world.kill("n2");
    world.pass(10_000);
    world.recover(&snapshot);
    world.log.clear();
    world.settle();
    world.pass(60_000);
    world.settle();
    assert!(!world.log.iter().any(|command| matches!(command, Command::Fence { .. })), "{:?}", world.log);
    assert_eq!(world.at("db/0"), "n2");
    world.ask(Command::AttestDead { node: node("n2"), reason: "burnt".to_owned() });
    world.settle();
    assert_eq!(world.at("db/0"), "n1");
}

#[test]
fn a_guard_that_does_not_tell_what_runs_is_waited_for() {
    let mut world = World::new(&["n1", "n2"]);
    let snapshot = world.state.clone();
    world.recover(&snapshot);
    world.reports("n2", |report| report.guard.answering = false);
    world.settle();
    assert_eq!(world.state.unsettled_nodes().map(|(node, _)| node.to_string()).collect::<Vec<_>>(), ["n2"]);
    world.reports("n2", |report| report.guard.answering = true);
    world.settle();
    assert!(world.state.open_recovery().is_none());
}

#[test]
fn a_node_whose_deadlines_were_lifted_since_the_snapshot_says_so_before_it_is_let_back_in() {
    let mut world = World::new(&["n1", "n2"]);
    world.facts("n2", |facts| facts.armed = true);
    let snapshot = world.state.clone();
    world.recover(&snapshot);
    world.reports("n2", |report| report.guard.armed = false);
    world.settle();
    assert!(world.state.open_recovery().is_some());
    world.facts("n2", |facts| facts.armed = false);
    world.settle();
    assert!(world.state.open_recovery().is_none());
}

#[test]
fn a_node_of_before_a_forced_quorum_gets_no_log_and_is_not_let_back_in_before_it_joins_anew() {
    let mut world = World::new(&["n1", "n2", "n3", "n4", "n5"]);
    let old = world.raft_id("n3");
    let snapshot = world.state.clone();
    ["n3", "n4", "n5"].iter().for_each(|name| world.kill(name));
    world.recover_with(&snapshot, vec![node("n1"), node("n2")]);
    let voters = vec![world.raft_id("n1"), world.raft_id("n2")];
    world.observed.raft.voters = voters.clone();
    world.settle();
    assert_eq!(world.plan().membership, None, "nobody of before is a member");
    // n3 is heard anyway. It gets no answer, and its waiting reason says what to do.
    world.thaw("n3");
    world.log.clear();
    world.settle();
    assert_eq!((world.plan().membership, world.log.as_slice()), (None, &[][..]));
    let waiting = world.plan().waiting;
    let lines = waiting.get(&Subject::Node(node("n3"))).expect("it says why");
    assert!(
        lines.iter().any(|line| matches!(line.cause, WaitCause::Operator(WaitReason::LeftBehind { .. })))
    );
    // Even if n3 is a Raft member by mistake, it is removed and never votes.
    world.observed.raft.learners = vec![old];
    assert_eq!(world.plan().membership, Some(MembershipStep::Remove(old)));
    world.observed.raft.learners.clear();
    world.admit("n3", |admission| admission.disk = DiskId("another".to_owned()));
    world.observed.raft.voters = voters;
    world.settle();
    assert_eq!(world.plan().membership, Some(MembershipStep::AddLearner(world.raft_id("n3"))));
    assert_eq!(
        world.state.unsettled_nodes().map(|(node, _)| node.to_string()).collect::<Vec<_>>(),
        ["n4", "n5"]
    );
}

#[test]
fn a_node_that_was_leaving_is_not_forgotten_before_it_is_known_what_it_runs() {
    let mut world = World::new(&["n1", "n2", "n3"]);
    world.kill("n3");
    world.pass(10_000);
    world.settle();
    world.ask(Command::Leave { node: node("n3") });
    let snapshot = world.state.clone();
    world.recover_with(&snapshot, vec![node("n1"), node("n2")]);
    world.observed.raft.voters = vec![world.raft_id("n1"), world.raft_id("n2")];
    world.settle();
    assert!(world.state.nodes.contains_key(&node("n3")), "who knows what runs there?");
    world.ask(Command::AttestDead { node: node("n3"), reason: "burnt".to_owned() });
    world.settle();
    assert!(!world.state.nodes.contains_key(&node("n3")));
}

#[test]
fn a_node_that_leaves_while_it_joins_anew_gets_the_log_until_it_told_what_it_runs() {
    let mut world = World::new(&["n1", "n2"]);
    let snapshot = world.state.clone();
    world.kill("n2");
    world.recover_with(&snapshot, vec![node("n1")]);
    world.observed.raft.voters = vec![world.raft_id("n1")];
    world.settle();
    world.admit("n2", |admission| admission.disk = DiskId("another".to_owned()));
    world.kill("n2");
    world.ask(Command::Leave { node: node("n2") });
    let id = world.raft_id("n2");
    world.observed.raft.voters = vec![world.raft_id("n1")];
    assert_eq!(world.plan().membership, Some(MembershipStep::AddLearner(id)));
    world.observed.raft.learners = vec![id];
    assert_eq!(world.plan().membership, None, "who else could tell what runs there?");
    world.thaw("n2");
    world.settle();
    assert_eq!(world.state.unsettled_nodes().count(), 0);
    assert_eq!(world.plan().membership, Some(MembershipStep::Remove(id)));
}

#[test]
fn a_node_that_joins_anew_on_a_new_disk_keeps_what_it_runs() {
    let mut world = World::new(&["n1", "n2"]);
    world.deploy(SPEC);
    world.settle();
    let snapshot = world.state.clone();
    let token = world.claim("db/0").token;
    world.recover_with(&snapshot, vec![node("n1")]);
    world.log.clear();
    world.admit("n2", |admission| admission.disk = DiskId("another".to_owned()));
    world.settle();
    assert_eq!((world.at("db/0").as_str(), world.claim("db/0").token), ("n2", token));
    let stopped = world.log.iter().any(|command| matches!(command, Command::StopClaim { .. }));
    assert!(!stopped, "{:?}", world.log);
}

#[test]
fn new_tokens_are_above_the_highest_that_any_slot_of_a_node_has_seen() {
    let mut world = World::new(&["n1", "n2"]);
    let snapshot = world.state.clone();
    // These tokens come from a history that a second restore of the same snapshot has undone.
    world.reports("n2", |report| {
        for (at, token) in [("a/0", "7.30"), ("b/0", "9.4"), ("c/0", "8.90")] {
            let known = SlotReport { highest_token: token.parse().unwrap(), instance: None };
            report.slots.insert(at.parse().unwrap(), known);
        }
    });
    world.recover(&snapshot);
    world.settle();
    assert!(world.state.current_token() > "9.4".parse().unwrap(), "{}", world.state.current_token());
}

#[test]
fn a_fence_does_not_power_on_a_node_that_was_left_behind() {
    let mut world = World::new(&["n1", "n2", "n3"]);
    world.fence_method("n2");
    world.facts("n2", |facts| facts.fencing[0][0].action = FenceAction::Reboot);
    let snapshot = world.state.clone();
    world.lose("n2");
    world.recover_with(&snapshot, vec![node("n1"), node("n3")]);
    world.settle();
    world.ask(Command::Fence { node: node("n2"), reason: "test".to_owned() });
    world.settle();
    assert!(world.state.nodes.get(&node("n2")).unwrap().proof().is_some());
    assert!(
        !world
            .log
            .iter()
            .any(|command| matches!(command, Command::Advance { step: OperationStep::PowerOn { .. }, .. }))
    );
}
