//! What the planner does for a node whose host shuts down.

use quorate_model::observation::Health;
use quorate_state::command::Command;
use quorate_state::{EXPECTED_RETURN, NodeStanding, ShutdownPhase};

use crate::world::{World, node};

const CACHE: &str = "name: cache\nstate: {dir: data, max_loss: all}";

pub(super) fn announce(world: &mut World, name: &str, phase: Option<ShutdownPhase>) {
    let boot = world.state.nodes.get(&node(name)).unwrap().boot.clone();
    world.facts(name, |facts| facts.shutdown = phase.map(|phase| (phase, boot)));
}

/// Returns a world in which this service runs, and the node of its first instance. The leader takes no work.
fn running(text: &str, first: &str) -> (World, String) {
    let mut world = World::of_this_release(&["n1", "n2", "n3", "n4"]);
    world.ask(Command::RaiseLevel { to: quorate_model::level::FeatureLevel::V0_8 });
    world.ask(Command::Cordon { node: node("n1"), on: true });
    world.deploy(text);
    world.settle();
    let home = world.at(first);
    (world, home)
}

#[test]
fn data_that_had_no_time_to_move_are_awaited_for_as_long_as_a_reboot_takes() {
    let (mut world, home) = running(CACHE, "cache/0");
    announce(&mut world, &home, Some(ShutdownPhase::Stopping));
    world.settle();
    world.kill(&home);
    world.pass(EXPECTED_RETURN.0 - 1_000);
    world.settle();
    assert!(world.state.has_shut_down(&node(&home)));
    assert_eq!(world.at("cache/0"), "");
    world.pass(2_000);
    world.settle();
    assert!(![String::new(), home].contains(&world.at("cache/0")));
}

#[test]
fn a_node_that_returns_in_the_same_boot_keeps_its_data_while_it_catches_up() {
    let (mut world, home) = running(CACHE, "cache/0");
    announce(&mut world, &home, Some(ShutdownPhase::Stopping));
    world.settle();
    announce(&mut world, &home, None);
    assert_eq!(world.step(), [], "the node has not applied its own update yet");
    world.settle();
    assert_eq!(world.at("cache/0"), home);
}

#[test]
fn a_node_that_falls_silent_during_its_shutdown_is_simply_lost() {
    let (mut world, home) = running(CACHE, "cache/0");
    announce(&mut world, &home, Some(ShutdownPhase::HandingOver));
    world.lose(&home);
    world.pass(60_000);
    world.settle();
    assert!(!world.state.has_shut_down(&node(&home)));
    assert_eq!(world.at("cache/0"), home, "an announcement is no proof of a stop");
    world.ask(Command::AttestDead { node: node(&home), reason: "off".to_owned() });
    world.settle();
    assert!(![String::new(), home].contains(&world.at("cache/0")));
}

#[test]
fn an_instance_waits_for_a_sibling_that_is_starting_and_not_for_one_that_is_broken() {
    for (health, waits) in [(Health::Starting, true), (Health::Unhealthy, false)] {
        let (mut world, home) = running("name: web\nreplicas: 2", "web/0");
        let other = world.at("web/1");
        assert_ne!(other, home);
        world.instance_on(&other, "web/1", |instance| instance.health = health);
        announce(&mut world, &home, Some(ShutdownPhase::HandingOver));
        world.step();
        assert_eq!(world.at("web/0") == home, waits, "{health:?}");
    }
}

#[test]
fn wording_only_a_host_that_completed_its_shutdown_has_shut_down() {
    let (mut world, home) = running(CACHE, "cache/0");
    announce(&mut world, &home, Some(ShutdownPhase::Stopping));
    world.settle();
    world.kill(&home);
    world.pass(60_000);
    world.settle();
    world.assert_waits(|cause| cause.to_string().contains("which has shut down"));
    world.state.nodes.update(&node(&home), |record| {
        if let NodeStanding::Lost { because, .. } = &mut record.standing {
            *because = vec!["no heartbeat".to_owned()];
        }
    });
    world.assert_waits(|cause| cause.to_string().contains("which fell silent during its shutdown"));
}
