//! Tests placement and rollouts on hosts whose containers cannot reach out.

use quorate_model::level::FeatureLevel;
use quorate_model::observation::{Health, InstancePhase, NetworkHealth, Unavailable};
use quorate_model::spec::ExecutorKind;
use quorate_state::command::{Command, OperationStep};

use crate::world::World;

fn world_with_docker(names: &[&str]) -> World {
    let mut world = World::of_this_release(names);
    world.ask(Command::RaiseLevel { to: FeatureLevel::NEWEST });
    for name in names {
        world.executor(name, ExecutorKind::Docker, None);
    }
    world
}

fn deploy_web(world: &mut World, release: u32) {
    let file = format!(
        "name: web\nexecutor: docker\nspec: {{image: 'web:{release}'}}\nupdate: {{healthy_for: 30s}}\n"
    );
    let command = world.deploy_whole(&file);
    world.ask(command);
    world.settle();
}

fn flush_rules(world: &mut World, name: &str) {
    let fault = Unavailable { why: "the rules are gone".to_owned(), remedy: "restart Docker".to_owned() };
    let health =
        NetworkHealth { broken_egress: Some(fault), excuses_failed_starts: true, ..NetworkHealth::default() };
    world.reports(name, |report| report.network_health = Some(health.into()));
}

#[test]
fn only_containers_avoid_a_host_without_dockers_rules() {
    let mut world = world_with_docker(&["n1", "n2", "n3"]);
    flush_rules(&mut world, "n1");
    deploy_web(&mut world, 1);
    world.deploy("name: plain\n");
    world.settle();
    assert_eq!([world.at("web/0"), world.at("plain/0")], ["n2", "n1"]);
}

#[test]
fn a_start_without_dockers_rules_does_not_fail_the_version() {
    let mut world = world_with_docker(&["n1"]);
    deploy_web(&mut world, 1);
    deploy_web(&mut world, 2);
    world.instance_on("n1", "web/0", |instance| {
        instance.phase = InstancePhase::StartFailed("iptables failed".into());
        instance.health = Health::Starting;
    });
    let gives_up = |world: &World| {
        world.plan().commands.iter().any(|command| {
            matches!(
                command,
                Command::Advance { step: OperationStep::Fail { .. } | OperationStep::RollBack { .. }, .. }
            )
        })
    };
    assert!(gives_up(&world));
    flush_rules(&mut world, "n1");
    assert!(!gives_up(&world));
}
