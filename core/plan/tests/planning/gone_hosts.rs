//! Services that are pinned to a host which is gone for good: how they leave it, and that they do not return to it.

use quorate_model::data::MaxLoss;
use quorate_model::ids::Version;
use quorate_state::command::{Command, DataChange};
use quorate_state::{Act, Advises};

use super::world::{World, node, slot};

const PIN: &str = "placement: {constraints: [node == n2]}";

/// No node has a fence method, so only an operator can prove one dead.
fn world_with(service: &str) -> World {
    let mut world = World::of_this_release(&["n1", "n2", "n3"]);
    world.ask(Command::SetMaxLoss(MaxLoss::Nothing));
    world.deploy(service);
    world.settle();
    world
}

fn pinned_db(more: &str) -> String {
    format!("name: db\nstate: {{dir: data}}\n{PIN}\n{more}\n")
}

fn lose_for_good(world: &mut World, is_removed: bool) {
    world.lose("n2");
    world.ask(Command::AttestDead { node: node("n2"), reason: "burnt".to_owned() });
    world.settle();
    if is_removed {
        world.ask(Command::RemoveNode { node: node("n2") });
    }
}

fn choose(world: &mut World, change: DataChange) {
    world.ask(Command::ChangeData(slot("db/0"), change));
}

fn read_pin(world: &World, name: &str) -> String {
    let spec = &world.state.services.get(&name.parse().unwrap()).unwrap().spec;
    spec.placement.constraints[0].value.clone()
}

fn list_advice(world: &World, instance: &str) -> Vec<Act> {
    world.waits(instance).iter().flat_map(Advises::list_acts).collect()
}

#[test]
fn other_data_move_the_pin_to_a_node_that_fits_and_no_deploy_or_rollback_moves_it_back() {
    for is_removed in [false, true] {
        let mut world = world_with(&pinned_db(""));
        world.deploy(&pinned_db("priority: high"));
        world.deploy(&format!("name: other\n{PIN}\n"));
        world.deploy("name: side\nplacement: {with: db, constraints: [node == n2, node != n1]}\n");
        world.settle();
        lose_for_good(&mut world, is_removed);
        world.settle();
        assert_eq!(read_pin(&world, "db"), "n2");

        choose(&mut world, DataChange::StartEmpty);
        world.settle();
        assert_eq!(["db/0", "side/0", "other/0"].map(|instance| world.at(instance)), ["n3", "n3", ""]);
        world.deploy(&pinned_db("priority: low"));
        assert_eq!(read_pin(&world, "db"), "n3");
        world.settle();
        world.ask(Command::RollBack { service: "db".parse().unwrap(), to: Some(Version(1)) });
        world.settle();
        assert_eq!((read_pin(&world, "db"), world.at("db/0")), ("n3".to_owned(), "n3".to_owned()));
    }
}

#[test]
fn a_choice_moves_the_pin_only_once_the_lost_node_is_attested_or_fenced() {
    let reason = || "burnt".to_owned();
    for proof in [
        Command::AttestDead { node: node("n2"), reason: reason() },
        Command::Fence { node: node("n2"), reason: reason() },
    ] {
        let mut world = world_with(&pinned_db(""));
        world.set("fencing.auto", "off");
        world.fence_method("n2");
        world.lose("n2");
        choose(&mut world, DataChange::StartEmpty);
        world.settle();
        assert_eq!(read_pin(&world, "db"), "n2");
        world.ask(proof);
        world.settle();
        assert_eq!(world.at("db/0"), read_pin(&world, "db"));
        assert_ne!(world.at("db/0"), "n2");
    }
}

#[test]
fn the_pin_returns_with_the_host_unless_the_chosen_data_are_in_place() {
    for is_in_place in [false, true] {
        let mut world = world_with(&pinned_db(""));
        lose_for_good(&mut world, false);
        choose(&mut world, DataChange::StartEmpty);
        world.step();
        let heir = read_pin(&world, "db");
        assert_ne!(heir, "n2");
        if is_in_place {
            world.settle();
        }
        let lease_epoch = world.state.nodes.get(&node("n2")).unwrap().lease_epoch;
        world.reboot("n2");
        let boot = world.observed.nodes.get(&node("n2")).unwrap().report.boot.clone();
        world.ask(Command::Rejoin { node: node("n2"), boot, lease_epoch, holds: Vec::new() });
        world.obey();
        world.settle();
        let expected = if is_in_place { heir } else { "n2".to_owned() };
        assert_eq!([read_pin(&world, "db"), world.at("db/0")], [expected.as_str(); 2]);

        // The data that stayed behind can still be chosen, and take the pin along.
        if let Some(left) = world.state.data.get(&slot("db/0")).unwrap().displaced.first() {
            let generation = left.home.generation;
            choose(&mut world, DataChange::UseCopy { node: node("n2"), generation });
            world.settle();
        }
        assert_eq!([read_pin(&world, "db"), world.at("db/0")], ["n2"; 2]);
    }
}

#[test]
fn the_advised_command_starts_a_service_without_data_and_one_that_carries_data() {
    let mut world = world_with(&format!("name: web\n{PIN}\n"));
    world.deploy(&format!("name: host\n{PIN}\n"));
    world.deploy("name: db\nstate: {dir: data}\nplacement: {with: host}\n");
    world.settle();
    lose_for_good(&mut world, true);
    assert_eq!(list_advice(&world, "web/0"), [Act::Migrate(slot("web/0"), None)]);
    assert_eq!(list_advice(&world, "host/0"), [Act::StartEmpty(slot("db/0"))]);
    assert!(world.state.build_migration(slot("host/0"), None).is_err());

    world.ask(world.state.build_migration(slot("web/0"), Some(node("n3"))).unwrap());
    choose(&mut world, DataChange::StartEmpty);
    world.settle();
    assert_eq!(world.at("web/0"), "n3");
    assert_eq!([world.at("host/0"), world.at("db/0")], [read_pin(&world, "host").as_str(); 2]);
}

#[test]
fn a_move_is_not_advised_while_no_other_node_can_take_the_service() {
    let mut world = world_with("name: web\nplacement: {constraints: [node == n2, node != n1, node != n3]}\n");
    lose_for_good(&mut world, true);
    assert!(!world.waits("web/0").is_empty());
    assert_eq!(list_advice(&world, "web/0"), []);
}
