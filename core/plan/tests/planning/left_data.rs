//! Tests the data that a deleted service leaves behind. The next service of the same name starts on the node that has
//! the data, or says where the data are.

use std::sync::Arc;

use quorate_model::ids::Token;
use quorate_model::observation::{DeletedData, KeptFolder};
use quorate_model::units::{Millis, WallMs};

use super::world::{World, node, slot};

fn keep(world: &mut World, name: &str, token: &str) {
    let path = format!("/data/{name}/deleted/db.0@{token}");
    let token: Token = token.parse().unwrap();
    let folders = vec![KeptFolder { slot: slot("db/0"), token, path, erased_at: WallMs(0) }];
    world
        .observed
        .deleted_data
        .insert(node(name), Arc::new(DeletedData { keep_for: Millis(1), folders, state_folders: None }));
}

fn reason(world: &World) -> String {
    world.state.slots.get(&slot("db/0")).unwrap().claims[0].because.clone()
}

#[test]
fn a_service_starts_where_the_newest_data_of_its_name_lie() {
    let mut world = World::new(&["n1", "n2", "n3"]);
    keep(&mut world, "n2", "1.2");
    keep(&mut world, "n3", "1.3");
    world.deploy("name: db\n");
    world.settle();
    assert_eq!(world.at("db/0"), "n3");
    assert_eq!(reason(&world), "n3 holds its state");
}

#[test]
fn a_service_that_cannot_start_there_says_where_its_data_are() {
    let mut world = World::new(&["n1", "n2"]);
    keep(&mut world, "n2", "1.2");
    world.deploy("name: db\nplacement: {constraints: [node == n1]}\n");
    world.settle();
    assert_eq!(world.at("db/0"), "n1");
    assert!(reason(&world).ends_with("stay there, in /data/n2/deleted/db.0@1.2"), "{}", reason(&world));
}

#[test]
fn a_service_with_state_that_loses_its_node_says_what_it_starts_without() {
    let mut world = World::new(&["n1", "n2"]);
    world.deploy("name: db\nstate: {dir: data}\nplacement: {affinity: [node == n2]}\n");
    world.settle();
    let at = world.at("db/0");
    world.fence_method(&at);
    world.lose(&at);
    world.settle();
    assert_ne!(world.at("db/0"), at);
    assert!(reason(&world).ends_with(&format!("the data it had on {at} stay there")), "{}", reason(&world));
}
