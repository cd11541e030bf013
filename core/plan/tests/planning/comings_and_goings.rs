//! Tests each condition under which a node rejoins, counts as heard, reports its inventory, or leaves.

use quorate_model::ids::{BootId, Epoch, Revision, Segment};
use quorate_model::level::FeatureLevel;
use quorate_model::observation::InstancePhase;
use quorate_model::reach::LinkReport;
use quorate_model::units::Millis;
use quorate_plan::{check_attestation, check_leaving, heard_by};
use quorate_state::command::Command;
use quorate_state::plan_report::{MissingStep, RecoverySummary, Subject, WaitCause, WaitReason};
use quorate_state::{InventoryStatus, RecoveryCause};

use crate::checklist::{change_n2, db_on_n2, order_stop};
use crate::world::{World, node, slot};

type Change = fn(&mut World);

fn is_let_in(world: &World) -> bool {
    world.plan().commands.iter().any(|command| matches!(command, Command::Rejoin { .. }))
}

#[track_caller]
fn expect_n2_to_wait(world: &World, is_expected: fn(&WaitReason) -> bool) {
    let lines = &world.plan().waiting[&Subject::Node(node("n2"))];
    assert!(
        lines.iter().any(|line| matches!(&line.cause, WaitCause::Other(reason) if is_expected(reason))),
        "{lines:?}"
    );
}

#[test]
fn any_one_reason_is_enough_for_a_rejoin() {
    let reasons: [(&str, Change); 4] = [
        ("lost", |world| world.lose("n2")),
        ("asks", |world| world.reports("n2", |report| report.wants_rejoin = true)),
        ("rebooted", |world| world.reboot("n2")),
        ("not settled", |world| change_n2(world, |record| record.inventory = InventoryStatus::Taken)),
    ];
    for (reason, change) in reasons {
        let mut world = db_on_n2();
        assert!(!is_let_in(&world));
        change(&mut world);
        let changed = world.state.nodes.get(&node("n2")).unwrap().changed;
        world.reports("n2", |report| report.revision = Revision(changed.0 - 1));
        expect_n2_to_wait(&world, |reason| matches!(reason, WaitReason::CatchingUp { .. }));
        world.reports("n2", |report| report.revision = changed);
        assert!(is_let_in(&world), "{reason}");
    }
}

#[test]
fn an_instance_is_stale_unless_its_claim_stands_for_this_node_token_and_boot() {
    let changes: [Change; 4] = [
        |world| world.state.slots.update(&slot("db/0"), |record| record.claims[0].node = node("n1")).unwrap(),
        |world| world.instance_on("n2", "db/0", |instance| instance.id.token.revision = Revision(1)),
        |world| world.reports("n2", |report| report.boot = BootId("second".to_owned())),
        order_stop,
    ];
    for change in changes {
        let mut world = db_on_n2();
        world.reports("n2", |report| report.wants_rejoin = true);
        assert!(is_let_in(&world));
        change(&mut world);
        expect_n2_to_wait(
            &world,
            |reason| matches!(reason, WaitReason::StaleInstance(_, stale, _) if *stale == slot("db/0")),
        );
        assert!(!is_let_in(&world));
    }
}

#[test]
fn a_silent_node_that_is_to_be_fenced_is_marked_lost_once_and_kept_out() {
    let mut world = db_on_n2();
    world.fence_method("n2");
    world.ask(Command::Fence { node: node("n2"), reason: "stuck".to_owned() });
    world.kill("n2");
    world.pass(world.state.cluster.settings.terms.lease.0);
    let commands = world.step();
    assert!(matches!(commands[..], [Command::MarkLost { .. }]), "{commands:?}");
    world.thaw("n2");
    expect_n2_to_wait(
        &world,
        |reason| matches!(reason, WaitReason::ForcedFence(_, operation) if operation.0 == 1),
    );
}

fn link(to: &str, last_good: Option<Millis>, heard: Option<Millis>) -> LinkReport {
    LinkReport {
        to: node(to),
        segment: Segment::new("main").unwrap(),
        ok: false,
        fault: None,
        rtt_us: None,
        loss_percent: 0,
        misses: 2,
        last_good,
        heard,
        state_age: Millis(0),
        changes: Vec::new(),
    }
}

#[test]
fn a_node_counts_as_heard_for_less_than_a_lease() {
    let ago = Some(Millis(300));
    for (from, links, age, by) in [
        ("n3", vec![link("n2", ago, None)], 300, Some("n3")),
        ("n3", vec![link("n2", None, ago)], 300, Some("n3")),
        ("n3", vec![link("n1", ago, ago), link("n2", None, None)], 300, None),
        ("n2", Vec::new(), 0, Some("n1")),
    ] {
        let mut world = World::new(&["n1", "n2", "n3"]);
        world.tell(from, links);
        world.pass(world.state.cluster.settings.terms.lease.0 - age - 1);
        for by in [by, None, None] {
            assert_eq!(heard_by(&world.observed, &world.state, &node("n2")).cloned(), by.map(node));
            world.pass(1);
        }
    }
}

#[test]
fn a_lost_node_can_be_attested_from_a_lease_after_its_last_report() {
    let mut world = db_on_n2();
    world.lose("n2");
    world.reports("n2", |_| {});
    world.pass(world.state.cluster.settings.terms.lease.0 - 1);
    for allowed in [false, true, true] {
        assert_eq!(check_attestation(&world.observed, &world.state, &node("n2")).is_ok(), allowed);
        world.pass(1);
    }
}

#[test]
fn services_are_not_left_to_a_lost_node() {
    let mut world = db_on_n2();
    assert!(check_leaving(&world.state, &node("n1")).is_ok());
    world.lose("n2");
    assert!(check_leaving(&world.state, &node("n1")).is_err());
}

#[test]
fn a_leaving_node_is_drained_once_and_only_while_it_lives() {
    let cases: [(Change, bool); 4] = [
        (|_| {}, true),
        (|world| drop(world.ask(Command::Drain { node: node("n1"), max_in_flight: 1 })), true),
        (|world| drop(world.ask(Command::Drain { node: node("n2"), max_in_flight: 1 })), false),
        (|world| world.lose("n2"), false),
    ];
    for (change, is_drained) in cases {
        let mut world = db_on_n2();
        change(&mut world);
        world.ask(Command::Leave { node: node("n2") });
        let drain = Command::Drain { node: node("n2"), max_in_flight: 2 };
        assert_eq!(world.plan().commands.contains(&drain), is_drained);
        expect_n2_to_wait(&world, |reason| matches!(reason, WaitReason::LeavesAfterInstances(_, 1)));
    }
}

#[test]
fn the_only_host_can_hand_a_spread_service_to_its_successor() {
    let mut world = World::of_this_release(&["n1", "n2"]);
    world.ask(Command::RaiseLevel { to: FeatureLevel::V0_13 });
    world.deploy("name: web\nreplicas: 2\nplacement: {spread: require, affinity: [node == n2]}\n");
    world.settle();
    assert_eq!(world.at("web/0"), "n2");
    world.ask(Command::Leave { node: node("n2") });
    world.settle();
    assert_eq!(world.at("web/0"), "n1");
}

#[test]
fn a_failed_leave_waits_until_it_is_repeated_or_called_off() {
    let mut world = World::of_this_release(&["n1", "n2"]);
    world.ask(Command::RaiseLevel { to: FeatureLevel::V0_13 });
    world.deploy("name: db\nplacement: {affinity: [node == n2]}\n");
    world.settle();
    world.sick.insert(node("n1"));
    // Each drain makes three moves.
    for operations in [4, 8] {
        world.ask(Command::Leave { node: node("n2") });
        world.settle();
        assert_eq!(world.state.operations.len(), operations);
        assert!(world.state.find_failed_leave(&node("n2")).is_some());
    }
    world.ask(Command::Uncordon { node: node("n2") });
    assert!(world.state.nodes.values().all(|record| !record.leaving && !record.cordoned));
}

#[test]
fn an_empty_node_leaves_after_its_moves_its_vote_and_its_share_of_the_log() {
    let mut world = db_on_n2();
    world.ask(Command::Leave { node: node("n2") });
    crate::operations::until(&mut world, |command| matches!(command, Command::EndClaim { .. }));
    expect_n2_to_wait(&world, |reason| matches!(reason, WaitReason::LeavesAfterMoves(_)));
    world.settle();
    expect_n2_to_wait(&world, |reason| matches!(reason, WaitReason::LeavesQuorumNext(_)));
    world.observed.raft.learners = world.observed.raft.voters.split_off(1);
    expect_n2_to_wait(&world, |reason| matches!(reason, WaitReason::LeavesQuorumNext(_)));
    world.observed.raft.learners.clear();
    assert_eq!(world.step(), [Command::RemoveNode { node: node("n2") }]);
}

#[test]
fn after_a_recovery_each_node_is_named_with_the_step_that_it_lacks() {
    let mut world = World::new(&["n1", "n2", "n3", "n4"]);
    world.lose("n3");
    world.deploy("name: db\n");
    let before = world.state.clone();
    world.recover_with(&before, ["n1", "n2", "n3"].map(node).to_vec());
    change_n2(&mut world, |record| record.inventory = InventoryStatus::Taken);
    let steps = [
        ("n1", MissingStep::Inventory),
        ("n2", MissingStep::Rejoin),
        ("n3", MissingStep::Report),
        ("n4", MissingStep::JoinAnew),
    ];
    let cause = world.state.open_recovery().unwrap().cause.clone();
    assert!(matches!(cause, RecoveryCause::ForcedQuorum { .. }));
    let detail = RecoverySummary::Recovered { cause, kept: before.revision, epoch: Epoch(2) };
    let unheard = steps.map(|(name, step)| (node(name), step)).to_vec();
    assert_eq!(world.waits("db/0"), [WaitCause::Recovery { detail, unheard }]);
}

#[test]
fn an_inventory_lists_what_runs_and_what_is_claimed_there() {
    for (holder, phase, listed) in [
        ("n2", InstancePhase::Starting, 1),
        ("n1", InstancePhase::Starting, 0),
        ("n1", InstancePhase::Running, 1),
    ] {
        let mut world = db_on_n2();
        world.recover(&world.state.clone());
        world.obey();
        world.state.slots.update(&slot("db/0"), |record| record.claims[0].node = node(holder));
        world.instance_on("n2", "db/0", |instance| instance.phase = phase);
        let found = world.plan().commands.into_iter().find_map(|command| match command {
            Command::TakeInventory { node, slots, .. } if node.as_str() == "n2" => Some(slots.len()),
            _ => None,
        });
        assert_eq!(found, Some(listed), "claimed by {holder}");
    }
}
