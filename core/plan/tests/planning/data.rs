//! Instances and their data: where they start, what they wait for, and what drains and recoveries do with data.

use quorate_model::data::{DataMark, MaxLoss, UNMARKED};
use quorate_model::ids::{OperationId, Token};
use quorate_model::level::FeatureLevel;
use quorate_state::command::{Command, DataChange};
use quorate_state::plan_report::WaitCause;
use quorate_state::{OperationResult, SlotData, codec};

use super::world::{World, node, slot};

const DB: &str = "name: db\nstate: {dir: data}\nplacement: {affinity: [node == n2]}\n";

/// Returns a new cluster of three nodes, each with a fence method, where `db/0` runs on n2.
pub fn world_with(service: &str) -> World {
    let mut world = World::of_this_release(&["n1", "n2", "n3"]);
    ["n1", "n2", "n3"].into_iter().for_each(|name| world.fence_method(name));
    world.ask(Command::SetMaxLoss(MaxLoss::Nothing));
    world.deploy(service);
    world.settle();
    world
}

fn data(world: &World) -> &SlotData {
    world.state.data.get(&slot("db/0")).unwrap()
}

fn home(world: &World) -> String {
    data(world).home.as_ref().unwrap().node.to_string()
}

fn generation(world: &World) -> Token {
    data(world).home.as_ref().unwrap().generation
}

fn waits_for_data(world: &World) -> bool {
    world.waits("db/0").iter().any(|cause| matches!(cause, WaitCause::Data { .. }))
}

fn decide(world: &mut World, change: DataChange) {
    world.ask(Command::ChangeData(slot("db/0"), change));
    world.settle();
}

fn migrate(world: &mut World, to: &str) {
    world.ask(Command::Migrate { slot: slot("db/0"), to: Some(node(to)), parent: None });
    world.settle();
}

fn drain(world: &mut World, name: &str) -> u64 {
    world.ask(Command::Drain { node: node(name), max_in_flight: 2 });
    world.state.cluster.next_operation - 1
}

#[test]
fn a_node_that_reboots_gets_its_instance_back_whatever_it_may_lose() {
    for max_loss in [MaxLoss::Nothing, MaxLoss::All] {
        let mut world = world_with(DB);
        world.ask(Command::SetMaxLoss(max_loss));
        world.reboot("n2");
        world.obey();
        // The node's report of its rejoin lags behind the log, as it does on a real node.
        (0..3).for_each(|_| drop(world.step()));
        assert_eq!(world.at("db/0"), "");
        world.settle();
        assert_eq!((world.at("db/0"), data(&world).displaced.len()), ("n2".to_owned(), 0));
    }
}

#[test]
fn an_instance_waits_for_its_lost_node_and_no_grant_elsewhere_is_accepted() {
    let mut world = world_with(DB);
    world.lose("n2");
    world.settle();
    assert!(world.at("db/0").is_empty() && waits_for_data(&world));
    let n1 = world.state.nodes.get(&node("n1")).unwrap().clone();
    let version = world.state.services.get(&slot("db/0").service).unwrap().version;
    let grant = Command::Grant {
        slot: slot("db/0"),
        node: node("n1"),
        boot: n1.boot,
        lease_epoch: n1.lease_epoch,
        version,
        operation: None,
        because: String::new(),
    };
    assert!(world.try_ask(grant).result.unwrap_err().to_string().contains("are on n2"));
    world.reboot("n2");
    world.settle();
    assert_eq!(world.at("db/0"), "n2");
    assert_eq!(codec::decode_state(&codec::encode_state(&world.state)).unwrap(), world.state);
}

#[test]
fn an_older_copy_is_kept_once_the_disk_with_the_newest_data_was_replaced() {
    let mut world = world_with(DB);
    let mark = DataMark { generation: generation(&world), base: None };
    migrate(&mut world, "n3");
    assert!(!world.state.must_keep_data(&node("n2"), &slot("db/0"), mark));
    world.state.nodes.update(&node("n3"), |record| record.disk.0 = "replacement".to_owned());
    assert!(world.state.must_keep_data(&node("n2"), &slot("db/0"), mark));
}

#[test]
fn an_operator_takes_an_older_copy_and_later_returns_to_the_displaced_data() {
    let mut world = world_with(DB);
    let older = generation(&world);
    migrate(&mut world, "n3");
    let newest = generation(&world);
    world.lose("n3");
    world.settle();
    decide(&mut world, DataChange::UseCopy { node: node("n2"), generation: older });
    assert_eq!(world.at("db/0"), "n2");
    assert_eq!(data(&world).displaced[0].home.generation, newest);
    let mark = DataMark { generation: newest, base: Some(older) };
    assert!(world.state.must_keep_data(&node("n3"), &slot("db/0"), mark));
    let mut standby = DataMark { generation: newest, base: None };
    standby.generation.revision.0 -= 1;
    assert!(world.state.must_keep_data(&node("n1"), &slot("db/0"), standby), "n3 may never return");
    world.reboot("n3");
    world.settle();
    assert_eq!(world.at("db/0"), "n2", "the return of the node decides nothing");
    world.state.level = FeatureLevel::V0_14;
    let meanwhile = generation(&world);
    decide(&mut world, DataChange::UseCopy { node: node("n3"), generation: newest });
    let left = Vec::from_iter(data(&world).displaced.iter().map(|left| left.home.generation));
    assert_eq!((world.at("db/0"), left), ("n3".to_owned(), vec![meanwhile]));
    assert!(!world.state.must_keep_data(&node("n1"), &slot("db/0"), standby));
}

#[test]
fn the_copy_of_a_failed_move_is_kept_with_the_data_that_were_left_behind() {
    let mut world = world_with(DB);
    let (db, newest) = (slot("db/0"), generation(&world));
    world.ask(Command::Migrate { slot: db.clone(), to: Some(node("n3")), parent: None });
    let prepared = (0..50).find_map(|_| {
        world.obey();
        world.step();
        data(&world).pending.as_ref().map(|pending| pending.generation)
    });
    let copy = DataMark { generation: prepared.unwrap(), base: Some(newest) };
    world.kill("n3");
    world.lose("n2");
    world.settle();
    assert_eq!(generation(&world), newest, "the move has not confirmed its copy");
    decide(&mut world, DataChange::StartEmpty);
    assert_eq!(data(&world).displaced[0].home.generation, newest);
    assert!(world.state.must_keep_data(&node("n3"), &db, copy));
    let continued = DataMark { generation: generation(&world), ..copy };
    assert!(
        !world.state.must_keep_data(&node("n3"), &db, continued),
        "a folder that was in use is no such copy"
    );
    decide(&mut world, DataChange::KeepCurrent);
    assert!(!world.state.must_keep_data(&node("n3"), &db, copy));
}

#[test]
fn a_service_that_may_lose_all_fails_over_and_is_marked_until_that_is_settled() {
    let mut world = world_with(&DB.replace("dir: data", "dir: data, max_loss: all"));
    world.lose("n2");
    world.settle();
    assert_eq!(world.at("db/0"), "n1");
    assert!(data(&world).displaced[0].started_empty);
    decide(&mut world, DataChange::KeepCurrent);
    assert!(data(&world).displaced.is_empty());
}

#[test]
fn an_instance_whose_folder_is_gone_does_not_start_until_an_operator_decides() {
    let mut world = world_with(DB);
    world.observed.deleted_data.remove(&node("n2"));
    world.reboot("n2");
    world.settle();
    assert!(waits_for_data(&world) && data(&world).pending.is_some());
    decide(&mut world, DataChange::StartEmpty);
    assert!(world.waits("db/0").is_empty() && data(&world).displaced[0].chosen_by.is_some());
}

#[test]
fn data_move_first_if_their_node_no_longer_takes_the_instance() {
    let mut world = world_with(DB);
    world.deploy(&DB.replace("affinity: [node == n2]", "constraints: [node == n3]"));
    world.ask(Command::Cordon { node: node("n2"), on: true });
    world.ask(Command::Restart { service: slot("db/0").service });
    world.settle();
    assert_eq!((world.at("db/0"), home(&world), data(&world).displaced.len()), ("n3".into(), "n3".into(), 0));
}

#[test]
fn a_drain_ends_only_when_the_data_of_a_stopped_service_have_moved() {
    let mut world = world_with(DB);
    world.ask(Command::StopService { service: slot("db/0").service });
    world.settle();
    world.copies = false;
    let id = drain(&mut world, "n2");
    world.settle();
    assert_eq!((world.result(id), home(&world)), (None, "n2".to_owned()));
    world.copies = true;
    world.settle();
    assert_eq!(world.result(id), Some(&OperationResult::Done));
    assert!(home(&world) != "n2" && world.at("db/0").is_empty() && data(&world).displaced.is_empty());
}

#[test]
fn a_drain_fails_if_its_node_is_lost_with_the_newest_data() {
    let mut world = world_with(DB);
    world.copies = false;
    let id = drain(&mut world, "n2");
    world.settle();
    world.lose("n2");
    world.settle();
    assert!(
        matches!(world.result(id), Some(OperationResult::Failed(why)) if why.contains("newest data of db/0"))
    );
}

#[test]
fn a_node_leaves_only_after_its_data() {
    let mut world = world_with(DB);
    world.ask(Command::StopService { service: slot("db/0").service });
    world.settle();
    world.copies = false;
    world.ask(Command::Leave { node: node("n2") });
    world.settle();
    assert_eq!(world.plan().membership, None, "it has to follow the log until its data are copied");
    world.copies = true;
    world.settle();
    assert!(home(&world) != "n2" && world.plan().membership.is_some());
}

#[test]
fn a_replica_that_fits_nowhere_else_stops_for_a_drain_and_returns_to_its_data() {
    let mut world = world_with("name: db\nreplicas: 3\nstate: data\nplacement: {spread: require}\n");
    let first = world.at("db/0");
    let second = world.at("db/1");
    let id = drain(&mut world, &first);
    world.settle();
    assert_eq!((world.result(id), world.at("db/0")), (Some(&OperationResult::Done), String::new()));
    let next = drain(&mut world, &second);
    world.settle();
    assert_eq!((world.result(next), world.at("db/1")), (None, second), "two of three have to stay");
    world.ask(Command::CancelOperation { operation: OperationId(next) });
    world.ask(Command::Uncordon { node: node(&first) });
    world.settle();
    assert_eq!((world.at("db/0"), data(&world).displaced.len()), (first, 0));
}

#[test]
fn a_recovery_finds_data_that_moved_in_the_lost_part_of_the_log() {
    let mut world = world_with(DB);
    let backup = world.state.clone();
    migrate(&mut world, "n3");
    world.reboot("n3");
    world.recover(&backup);
    world.settle();
    assert_eq!((world.at("db/0"), home(&world), data(&world).displaced.len()), ("n3".into(), "n3".into(), 0));
}

#[test]
fn data_that_were_left_behind_in_the_lost_part_of_the_log_are_kept_until_that_is_settled() {
    for is_running in [false, true] {
        for restarts in 0..3 {
            let mut world = world_with(DB);
            let backup = world.state.clone();
            for _ in 0..restarts {
                world.reboot("n2");
                world.settle();
            }
            let left = generation(&world);
            let mark = DataMark { generation: left, base: None };
            let is_kept = |world: &World| world.state.must_keep_data(&node("n2"), &slot("db/0"), mark);
            decide(&mut world, DataChange::StartEmpty);
            if !is_running {
                world.reboot("n2");
            }
            world.recover(&backup);
            assert!(is_kept(&world), "no node has reported yet");
            world.settle();
            let displaced: Vec<Token> = data(&world).displaced.iter().map(|it| it.home.generation).collect();
            assert_eq!((world.at("db/0"), displaced), ("n2".to_owned(), vec![left]));
            assert!(is_kept(&world));
            decide(&mut world, DataChange::KeepCurrent);
            assert!(data(&world).displaced.is_empty() && !is_kept(&world));
        }
    }
}

#[test]
fn a_running_instance_is_adopted_only_once_its_node_has_reported_its_folders() {
    let mut world = world_with(DB);
    let backup = world.state.clone();
    world.recover(&backup);
    world.obey();
    let takes_inventory = |world: &World| {
        let is_of_n2 =
            |it: &Command| matches!(it, Command::TakeInventory { node: of, .. } if *of == node("n2"));
        world.plan().commands.iter().any(is_of_n2)
    };
    assert!(takes_inventory(&world));
    world.observed.deleted_data.remove(&node("n2"));
    assert!(!takes_inventory(&world));
}

#[test]
fn restarts_in_the_lost_part_of_the_log_leave_no_data_behind() {
    let mut world = world_with(DB);
    let backup = world.state.clone();
    for _ in 0..2 {
        world.reboot("n2");
        world.settle();
    }
    world.recover(&backup);
    world.settle();
    assert_eq!((world.at("db/0"), data(&world).displaced.len()), ("n2".to_owned(), 0));
}

#[test]
fn finishing_an_upgrade_records_where_data_are_and_changes_nothing_else() {
    let mut world = World::of_this_release(&["n1", "n2"]);
    world.deploy(DB);
    world.settle();
    let claim = world.claim("db/0").clone();
    assert!(world.state.data.is_empty());
    world.ask(Command::RaiseLevel { to: FeatureLevel::V0_6 });
    world.settle();
    assert_eq!((world.claim("db/0"), world.state.max_loss), (&claim, MaxLoss::All));
    assert_eq!(
        (home(&world), data(&world).home.as_ref().unwrap().marked_generation()),
        ("n2".into(), UNMARKED)
    );
}

#[test]
fn a_service_that_is_deployed_again_elsewhere_takes_the_data_along_that_it_left() {
    let mut world = world_with(DB);
    let left = generation(&world);
    world.ask(Command::DeleteService { service: slot("db/0").service });
    world.settle();
    let stored = std::sync::Arc::make_mut(world.observed.deleted_data.get_mut(&node("n2")).unwrap());
    stored.state_folders.as_mut().unwrap().folders[0].is_aside = true;
    world.deploy(&DB.replace("affinity: [node == n2]", "constraints: [node == n3]"));
    world.settle();
    assert_eq!(world.at("db/0"), "n3");
    let copied = DataChange::Discover { node: node("n2"), generation: left };
    assert!(
        world.log.contains(&Command::ChangeData(slot("db/0"), copied)) && data(&world).displaced.is_empty()
    );
}

#[test]
fn newer_data_that_return_after_a_recovery_are_displaced_once() {
    let mut world = world_with(DB);
    world.ask(Command::RaiseLevel { to: FeatureLevel::NEWEST });
    let backup = world.state.clone();
    migrate(&mut world, "n3");
    let missed = generation(&world);
    world.kill("n3");
    let folders = world.observed.deleted_data.remove(&node("n3")).unwrap();
    world.reboot("n2");
    world.recover(&backup);
    world.pass(11_000);
    world.ask(Command::AttestDead { node: node("n3"), reason: "off".to_owned() });
    world.settle();
    assert_eq!((world.at("db/0"), data(&world).displaced.len()), ("n2".to_owned(), 0));
    world.observed.deleted_data.insert(node("n3"), folders);
    world.reboot("n3");
    world.settle();
    let displaced: Vec<Token> = data(&world).displaced.iter().map(|it| it.home.generation).collect();
    assert_eq!((world.at("db/0"), displaced), ("n2".to_owned(), vec![missed]));
    decide(&mut world, DataChange::KeepCurrent);
    assert!(data(&world).displaced.is_empty());
}
