//! Tests configurations and artifacts in State, and how the planner handles them.

use quorate_model::asset::{ConfigBody, Digest, Package};
use quorate_model::env_file::EnvSyntax;
use quorate_model::ids::Version;
use quorate_model::spec::{SpecDefaults, parse_service};
use quorate_model::units::MemoryMib;
use quorate_state::codec::{decode_state, encode_state};
use quorate_state::command::{AssetChange, Command};
use quorate_state::plan_report::Refusal;

use crate::world::{World, node, refusal_of};

fn change_app(change: AssetChange) -> Command {
    Command::ChangeAsset("app".parse().unwrap(), change)
}

pub fn put_config(byte: u8, env_error: Option<String>) -> Command {
    change_app(AssetChange::PutConfig {
        body: ConfigBody {
            bytes: vec![byte],
            sealed_by: None,
            env_syntax: env_error.map_or(EnvSyntax::Literal, EnvSyntax::Invalid),
        }
        .into(),
        replaces: None,
        is_held: false,
    })
}

fn publish_package(byte: u8) -> Command {
    let digest = Digest([byte; 32]);
    change_app(AssetChange::Publish(
        Package {
            version: String::new(),
            digest,
            bytes: 100 << 20,
            unpacked_bytes: 200 << 20,
            chunks: vec![digest],
            origin: node("n1"),
        }
        .into(),
    ))
}

fn start_world(names: &[&str]) -> World {
    let mut world = World::of_this_release(names);
    world.ask(put_config(0, None));
    world.ask(publish_package(0));
    world
}

#[test]
fn all_services_take_a_new_version_or_none_does_and_a_stopped_one_stays_so() {
    let mut world = start_world(&["n1"]);
    for (name, form) in [("a", "file"), ("b", "env")] {
        world.deploy(&format!(
            "name: {name}\nconfigs: [{{name: app, version: 1, as: {form}, on_change: rollout}}]"
        ));
    }
    world.settle();
    let before = (world.state.services.clone(), world.state.configs.clone());
    assert!(world.try_ask(put_config(1, Some("line 1 is wrong".to_owned()))).result.is_err());
    assert_eq!((world.state.services.clone(), world.state.configs.clone()), before);

    world.ask(Command::StopService { service: "b".parse().unwrap() });
    world.ask(put_config(1, None));
    world.settle();
    assert!(world.state.services.values().all(|service| service.spec.assets.configs[0].version == 2));
    assert_eq!(
        Vec::from_iter(world.state.claims_on_node(&node("n1")).map(|(_, claim)| claim.version)),
        [Version(2)]
    );
    assert!(world.state.operations.values().all(|operation| operation.ended.is_some()));
}

#[test]
fn versions_stay_for_as_long_as_a_way_back_needs_them() {
    let names = ["n1", "n2", "n3", "n4", "n5"];
    let mut world = start_world(&names);
    world.deploy("name: web\nartifact: app@1\nconfigs: [{name: app, version: 1}]");
    world.deploy("name: web");
    for byte in 1..30 {
        world.ask(put_config(byte, None));
        world.ask(publish_package(byte));
    }
    assert_eq!([world.state.configs.len(), world.state.artifacts.len()], [11, 11]);
    assert_eq!(decode_state(&encode_state(&world.state)).unwrap(), world.state);
    let count_holders = |world: &World, version: &str| {
        names
            .iter()
            .flat_map(|name| world.state.assign_packages(&node(name)))
            .filter(|(it, holds)| *holds && it.version == version)
            .count()
    };
    assert_eq!(["1", "30"].map(|version| count_holders(&world, version)), [3, 5]);
    let back = Command::RollBack { service: "web".parse().unwrap(), to: Some(Version(1)) };
    world.ask(back.clone());
    assert_eq!(count_holders(&world, "1"), 5);
    assert!(world.try_ask(change_app(AssetChange::DeleteConfig)).result.is_err());

    world.deploy("name: web");
    world.ask(change_app(AssetChange::DeleteConfig));
    world.ask(put_config(99, None));
    assert!(world.try_ask(back).result.is_err(), "this version 1 is another");
}

#[test]
fn a_node_without_room_for_the_artifact_is_refused_with_that_reason() {
    let mut world = start_world(&["n1"]);
    world.deploy("name: web\nartifact: app@1");
    world.reports("n1", |report| {
        (report.usage.disk_total, report.usage.disk_used) = (MemoryMib(1_000), MemoryMib(701));
    });
    assert_eq!(refusal_of(&world.waits("web/0")[0], "n1"), Some(&Refusal::Disk(MemoryMib(328))));
    world.reports("n1", |report| report.usage.disk_used = MemoryMib(0));
    world.step();
    assert_eq!(world.at("web/0"), "n1");
}

#[test]
fn what_a_file_says_of_assets_reads_back_alike_or_is_refused() {
    let parse =
        |text: &str| parse_service(text, &SpecDefaults::default()).map_err(|errors| errors.to_string());
    let with = |more: &str| parse(&format!("name: web\nspec: {{command: [run]}}\n{more}"));
    let spec = with("artifact: shop:1.10\nstop: {linger: 2s}\nconfigs: [a, {name: b, as: ENV, version: 2}, {name: c, path: ./x/c, signal: usr2}]").unwrap();
    assert_eq!(parse(&spec.to_yaml()), Ok(spec));
    for (configs, said) in [
        ("{name: a, path: ../a}", "relative path"),
        ("{name: a, path: /etc/a}", "relative path"),
        ("a, a", "same file"),
        ("{name: a, as: env, on_change: signal}", "cannot change"),
    ] {
        assert!(with(&format!("configs: [{configs}]")).unwrap_err().contains(said), "{configs}");
    }
}

#[test]
fn a_file_that_was_rewritten_during_a_rollout_stays_when_that_goes_back() {
    let mut world = start_world(&["n1"]);
    let file = "name: web\nreplicas: 2\nupdate: {approve: by_hand}\nconfigs: [{name: app, version: 1, on_change: signal}]";
    for more in ["", "priority: high"] {
        world.deploy(&format!("{file}\n{more}"));
        world.settle();
    }
    world.ask(put_config(1, None));
    world.ask(Command::RollBack { service: "web".parse().unwrap(), to: Some(Version(1)) });
    assert!(world.state.assets_in_use().all(|(_, assets)| assets.configs[0].version == 2));
}
