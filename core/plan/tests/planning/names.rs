//! Which address a service gets, and where it leads.

use std::collections::{BTreeMap, BTreeSet};

use quorate_model::names::{NameMap, Translations};
use quorate_model::observation::Health;
use quorate_model::units::Millis;
use quorate_reconcile::names::{TranslatingHost, find_proxy_target, map_names};
use quorate_state::catalogue::Catalogue;
use quorate_state::command::Command;

use super::world::{World, node};

fn named_world() -> World {
    let mut world = World::of_this_release(&["n1", "n2", "n3"]);
    for number in 1..=3 {
        let segment = "default".parse().unwrap();
        let endpoint = quorate_model::ids::Endpoint { segment, host: format!("10.0.0.{number}"), port: 7000 };
        world.facts(&format!("n{number}"), |facts| facts.endpoints = vec![endpoint]);
    }
    assert!(world.try_ask(Command::SetAddressRange("10.0.0.0/24".parse().ok())).result.is_err());
    world.ask(Command::SetAddressRange("10.9.0.0/24".parse().ok()));
    world
}

fn deploy(world: &mut World, name: &str, replicas: u32) {
    world
        .ask(world.deploy_whole(&format!(
            "name: {name}\nreplicas: {replicas}\nspec: {{command: [a], port: auto}}"
        )));
}

fn translate(world: &World, map: &mut NameMap) -> Translations {
    if let Some(new) = map_names(&world.state, &Catalogue::new(&world.state, &world.observed), map) {
        map.apply_update(new.changes_since(map));
        assert_eq!(*map, new);
    }
    let host = TranslatingHost {
        node: node("n1"),
        own_addresses: None,
        containers: BTreeMap::new(),
        silent: BTreeSet::new(),
        is_cut_off: false,
    };
    host.translate(map)
}

#[test]
fn an_address_stays_with_its_service_and_is_used_again_only_after_all_others() {
    let mut world = named_world();
    let find = |world: &World, name: &str| {
        world.state.names.get(&format!("{name}.quorate.internal")).map(|name| name.address.octets()[3])
    };
    for name in ["kept", "KEPT", "gone"] {
        deploy(&mut world, name, 0);
    }
    for name in ["KEPT", "gone"] {
        world.ask(Command::DeleteService { service: name.parse().unwrap() });
    }
    deploy(&mut world, "kept", 1);
    (3..=256).for_each(|number| deploy(&mut world, &format!("s{number}"), 0));
    let found = ["kept", "gone", "s3", "s254", "s255", "s256"].map(|name| find(&world, name));
    assert_eq!(found, [Some(1), None, Some(3), Some(254), Some(2), None]);
}

#[test]
fn a_proxy_uses_the_address_only_while_it_leads_to_every_instance() {
    let mut world = named_world();
    deploy(&mut world, "web", 2);
    let name = "web".parse().unwrap();
    assert_eq!(find_proxy_target(&world.state, &BTreeMap::new(), &name, &[]), None);
    let working = translate(&world, &mut NameMap::default()).names;
    let find = |world: &World| {
        let listing = Catalogue::new(&world.state, &world.observed).list_service(&name);
        find_proxy_target(&world.state, &working, &name, &listing.endpoints).map(|target| target.port())
    };
    assert_eq!(find(&world), Some(80));
    world.settle();
    assert_eq!(find(&world), Some(80));
    world.ask(world.deploy_whole("name: web\nreplicas: 2\nspec: {command: [a], port: 8080}"));
    assert_eq!(find(&world), None);
}

#[test]
fn an_unhealthy_instance_keeps_its_connections_and_gets_no_new_ones() {
    let mut world = named_world();
    let mut map = NameMap::default();
    let mut count = |world: &World| {
        let translations = translate(world, &mut map);
        (translations.targets.values().flatten().count(), translations.open_paths.len())
    };
    deploy(&mut world, "web", 2);
    assert_eq!(count(&world), (0, 0));
    world.settle();
    assert_eq!(count(&world), (2, 2));
    for (slot, left) in [("web/0", 1), ("web/1", 0)] {
        world.instance_on(&world.at(slot), slot, |instance| instance.health = Health::Unhealthy);
        assert_eq!(count(&world), (left, 2));
    }
    world.ask(Command::DeleteService { service: "web".parse().unwrap() });
    assert_eq!(count(&world), (0, 2));
    world.settle();
    assert_eq!(count(&world), (0, 0));
}

#[test]
fn a_leader_that_has_handed_over_the_only_vote_is_stale_without_the_new_voter() {
    let mut world = named_world();
    world.observed.raft.quorum_ack_age = Some(Millis(60_000));
    for (voter, is_stale) in [("n1", false), ("n2", true)] {
        world.observed.raft.voters = [world.raft_id(voter)].into();
        assert_eq!(Catalogue::new(&world.state, &world.observed).is_stale(), is_stale);
    }
}
