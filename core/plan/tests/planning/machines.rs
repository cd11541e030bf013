//! Tests live migration. A virtual machine is copied whole, stays paused on the target, and resumes there once the
//! target is granted the slot.

use quorate_model::evidence::Evidence;
use quorate_model::ids::{BootId, OperationId, Version};
use quorate_model::observation::Unavailable;
use quorate_model::spec::{ExecutorKind, MachineNetwork};
use quorate_model::units::Millis;
use quorate_state::command::{Command, OperationStep};
use quorate_state::plan_report::{Subject, WaitCause, WaitReason};
use quorate_state::{MigrationPhase, OperationResult};

use crate::operations::{is_step, until};
use crate::outlook::view_of;
use crate::world::{World, node, slot};

/// Returns a world in which a machine on n1 was asked to move to n2. `hosts` names the libvirt host of each node.
fn moving(hosts: [&str; 2]) -> World {
    moving_from("n1", "n2", hosts)
}

fn moving_from(from: &str, to: &str, hosts: [&str; 2]) -> World {
    let mut world = World::new(&["n1", "n2"]);
    world.machines("n1", hosts[0]);
    world.machines("n2", hosts[1]);
    let deploy = world.deploy_whole(&format!(
        "name: vm\nexecutor: libvirt\nspec: {{vm_image: /srv/vm, vm_memory: 64}}\n\
         placement: {{affinity: [{{constraint: \"node == {from}\", weight: 50}}]}}\n"
    ));
    world.ask(deploy);
    world.settle();
    assert_eq!(world.at("vm/0"), from);
    world.ask(Command::Migrate { slot: slot("vm/0"), to: Some(node(to)), parent: None });
    world
}

fn arrived() -> impl Fn(&Command) -> bool {
    is_step(|step| matches!(step, OperationStep::Copied { pass: 1, .. }))
}

#[test]
fn only_a_node_without_kvm_is_said_to_emulate() {
    let mut world = moving(["a", "b"]);
    for (capability, is_named) in [("domain:kvm", false), ("domain:qemu", true)] {
        world.reports("n1", |report| {
            report.executors.last_mut().unwrap().capabilities = vec![capability.to_owned()];
        });
        let view = view_of(&world);
        let why = &view.nodes.get(&node("n1")).unwrap().why;
        assert_eq!(why.because.iter().any(|line| line.contains("emulates")), is_named);
    }
}

#[test]
fn only_the_standby_of_a_machine_checks_its_network() {
    let mut world = crate::data::world_with("name: other");
    let names = ["n1", "n2", "n3"];
    names.iter().for_each(|name| world.machines(name, name));
    world.ask(world.deploy_whole(
        "name: vm\nexecutor: libvirt\nspec: {vm_image: /srv/vm, vm_memory: 64}\nstate: {copies: 1, max_loss: 5m}",
    ));
    world.settle();
    let list = |name: &str| world.state.list_standby_machine_networks(&node(name));
    assert!(list(&world.at("vm/0")).is_empty());
    assert_eq!(names.map(list).concat(), [(slot("vm/0"), MachineNetwork::Network("default".to_owned()))]);
}

#[test]
fn a_machine_is_copied_once_while_it_runs_and_goes_on_at_the_target() {
    let mut world = moving(["a", "b"]);
    let before = world.claim("vm/0").token;
    until(&mut world, arrived());
    assert_eq!(
        world.claim("vm/0").token,
        before,
        "it is granted elsewhere only after its source is seen to be gone"
    );
    let live = is_step(|step| matches!(step, OperationStep::Prepare { live: true, .. }));
    assert!(world.log.iter().any(live));
    world.settle();
    assert_eq!((world.at("vm/0"), world.result(1)), ("n2".to_owned(), Some(&OperationResult::Done)));
    let moved = world.migration(1);
    assert_eq!((moved.passes, moved.phase), (1, MigrationPhase::Done));
    let told = is_step(|step| matches!(step, OperationStep::Verify { paused: Some(Millis(80)) }));
    assert!(world.log.iter().any(told), "how long it stood still is written down");
}

#[test]
fn a_move_cancelled_in_time_leaves_the_machine_where_it_runs() {
    let mut world = moving(["a", "b"]);
    let before = world.claim("vm/0").clone();
    world.copies = false;
    until(&mut world, is_step(|step| matches!(step, OperationStep::Prepare { .. })));
    world.ask(Command::CancelOperation { operation: OperationId(1) });
    world.settle();
    assert_eq!((world.result(1), world.claim("vm/0")), (Some(&OperationResult::Cancelled), &before));
}

#[test]
fn a_machine_that_has_left_goes_on_at_the_target_though_the_move_is_cancelled() {
    let mut world = moving(["a", "b"]);
    until(&mut world, is_step(|step| matches!(step, OperationStep::Prepare { .. })));
    world.obey();
    // The machine is paused on the target, but the leader has not seen that yet.
    world.ask(Command::CancelOperation { operation: OperationId(1) });
    world.ask(Command::Cordon { node: node("n2"), on: true });
    world.settle();
    assert_eq!((world.at("vm/0"), world.result(1)), ("n2".to_owned(), Some(&OperationResult::Done)));
}

#[test]
fn a_target_lost_with_the_machine_in_it_gives_the_slot_back_to_the_source() {
    let mut world = moving(["a", "b"]);
    world.fence_method("n2");
    until(&mut world, arrived());
    world.kill("n2");
    world.pass(5_000);
    world.settle();
    assert_eq!(world.at("vm/0"), "n1");
    assert!(matches!(world.result(1), Some(OperationResult::RolledBack(why)) if why.contains("n2 was lost")));
}

#[test]
fn a_machine_whose_source_is_lost_once_it_has_left_goes_on_at_the_target_after_evidence() {
    let mut world = moving_from("n2", "n1", ["b", "a"]);
    world.fence_method("n2");
    until(&mut world, arrived());
    world.kill("n2");
    world.settle();
    let granted = |world: &World| {
        world.state.slots.get(&slot("vm/0")).unwrap().claims.iter().any(|c| c.node == node("n1"))
    };
    assert!(!granted(&world), "granted while the source may still run it");
    world.pass(5_000);
    world.settle();
    assert_eq!((world.at("vm/0"), world.result(1)), ("n1".to_owned(), Some(&OperationResult::Done)));
}

#[test]
fn a_machine_that_was_on_its_way_when_all_hosts_went_down_starts_anew() {
    let mut world = moving(["a", "b"]);
    until(&mut world, arrived());
    // The claim on the source ends before the slot can be handed over to the target.
    let token = world.claim("vm/0").token;
    let boot = BootId("n1:2".to_owned());
    let lease_epoch = world.state.nodes.get(&node("n1")).unwrap().lease_epoch;
    world.ask(Command::Rejoin { node: node("n1"), boot: boot.clone(), lease_epoch, holds: Vec::new() });
    world.ask(Command::EndClaim {
        slot: slot("vm/0"),
        token,
        evidence: Evidence::Rebooted { boot: boot.clone() },
    });
    world.reports("n1", |report| report.boot = boot);
    world.settle();
    let result = world.result(1);
    assert!(
        matches!(result, Some(OperationResult::Failed(why)) if why.contains("starts anew")),
        "{result:?}"
    );
    assert_eq!(world.at("vm/0"), "n1");
}

#[test]
fn a_machine_is_not_stopped_because_its_engine_is_silent_for_a_moment() {
    let mut world = moving(["a", "b"]);
    let why = Unavailable { why: "it does not answer".to_owned(), remedy: "look after it".to_owned() };
    world.executor("n1", ExecutorKind::Libvirt, Some(why));
    world.settle();
    assert_eq!((world.at("vm/0"), world.result(1)), ("n1".to_owned(), None));
    let waiting = &world.plan().waiting[&Subject::Operation(OperationId(1))];
    assert!(matches!(waiting[0].cause, WaitCause::Other(WaitReason::CannotLetGo(..))));
    world.machines("n1", "a");
    world.settle();
    assert_eq!(world.at("vm/0"), "n2");
    assert_eq!(world.migration(1).live, Some(Version(1)));
}

#[test]
fn engines_of_one_host_copy_nothing_to_one_another() {
    let mut world = moving(["a", "a"]);
    world.settle();
    assert_eq!((world.at("vm/0"), world.result(1)), ("n2".to_owned(), Some(&OperationResult::Done)));
    assert_eq!(world.migration(1).live, None, "stopped here and started there");
}
