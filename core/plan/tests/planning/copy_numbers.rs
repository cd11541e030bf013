//! Standby copies that are ahead of their source, which only their numbers show once the log has lost its count.

use std::sync::Arc;

use quorate_model::data::DataMark;
use quorate_model::ids::{Revision, Token};
use quorate_model::level::FeatureLevel;
use quorate_model::standby::{CopyLag, CopyNumber, NumberReport};
use quorate_model::units::WallMs;
use quorate_state::State;
use quorate_state::command::{Actor, Command, DataChange, Proposal};
use quorate_state::plan_report::{DataWait, WaitCause};

use super::data::world_with;
use super::standbys::report_copy;
use super::world::{World, node, slot};

const DB: &str =
    "name: db\nstate: {dir: data, copies: 1, max_loss: 1m}\nplacement: {affinity: [node == n2]}\n";

/// `db/0` runs on n2, and n1 is its standby. The State is from before any copy was counted.
fn begin() -> (World, State, Token) {
    let mut world = world_with(DB);
    world.ask(Command::RaiseLevel { to: FeatureLevel::V0_14 });
    report_copy(&mut world, "n1", CopyLag::Unknown);
    let saved = world.state.clone();
    let generation = find_generation(&world);
    (world, saved, generation)
}

fn find_generation(world: &World) -> Token {
    world.state.data_home(&slot("db/0")).unwrap().generation
}

fn numbers_of<'a>(world: &'a mut World, on: &str) -> &'a mut NumberReport {
    let stored = Arc::make_mut(world.observed.deleted_data.get_mut(&node(on)).unwrap());
    &mut stored.state_folders.as_mut().unwrap().numbers
}

fn set_source(world: &mut World, generation: Token, number: u64) {
    numbers_of(world, "n2").sources.insert(slot("db/0"), CopyNumber { generation, number });
}

fn set_copy(world: &mut World, on: &str, generation: Token, number: u64) {
    numbers_of(world, on).copies.insert(slot("db/0"), CopyNumber { generation, number });
}

fn change(world: &mut World, change: DataChange) {
    world.ask(Command::ChangeData(slot("db/0"), change));
    world.settle();
}

fn count_copies(world: &mut World, mut found: u64, copies: u64) {
    let generation = find_generation(world);
    for _ in 0..copies {
        let number = world.state.number_next_copy(&slot("db/0"), found).unwrap();
        set_source(world, generation, number);
        change(world, DataChange::CountCopy { generation, found, number });
        found = number;
    }
}

/// The source's host boots with this number on its disk, and the cluster is recovered from the saved State.
fn recover_with_source(world: &mut World, saved: &State, generation: Token, number: u64) {
    world.reboot("n2");
    set_source(world, generation, number);
    world.recover(saved);
    world.settle();
}

fn is_reverted(world: &World) -> bool {
    world.state.find_reverted_home(&slot("db/0")).is_some()
}

fn list_displaced(world: &World) -> Vec<(&str, Token)> {
    let displaced = world.state.data.get(&slot("db/0")).unwrap().displaced.iter();
    displaced.map(|left| (left.home.node.as_str(), left.home.generation)).collect()
}

#[test]
fn a_copy_that_is_ahead_after_a_recovery_holds_the_start_until_an_operator_chooses() {
    let (mut world, saved, generation) = begin();
    set_copy(&mut world, "n1", generation, 9);
    recover_with_source(&mut world, &saved, generation, 3);
    assert_eq!(find_generation(&world), generation, "nothing has started");
    world.assert_waits(|cause| match cause {
        WaitCause::Data { detail, .. } => {
            matches!(&**detail, DataWait::Reverted { standby, .. } if *standby == node("n1"))
        }
        _ => false,
    });
    change(&mut world, DataChange::KeepCurrent);
    assert!(find_generation(&world) > generation);
    assert_eq!(list_displaced(&world), [], "the operator is not asked twice");
    assert!(world.state.find_copy_doubt(&slot("db/0"), &node("n1")).unwrap().is_ahead);
}

#[test]
fn a_recovery_without_a_revert_asks_nothing_even_of_a_standby_that_returns_late() {
    let (mut world, saved, generation) = begin();
    set_copy(&mut world, "n1", generation, 9);
    recover_with_source(&mut world, &saved, generation, 9);
    assert!(find_generation(&world) > generation);
    set_copy(&mut world, "n3", generation, 8);
    world.settle();
    assert_eq!(list_displaced(&world), []);
}

#[test]
fn a_node_that_the_log_does_not_know_as_a_standby_becomes_one_with_its_newer_copy() {
    let later = |generation: Token| Token { revision: Revision(generation.revision.0 + 500), ..generation };
    for is_of_later_generation in [false, true] {
        let (mut world, saved, generation) = begin();
        set_copy(&mut world, "n3", if is_of_later_generation { later(generation) } else { generation }, 9);
        recover_with_source(&mut world, &saved, generation, if is_of_later_generation { 20 } else { 3 });
        assert!(is_reverted(&world));
        assert_eq!(world.state.standby_nodes(&slot("db/0")), [node("n1"), node("n3")]);
        change(&mut world, DataChange::KeepCurrent);
        assert!(find_generation(&world) > generation && list_displaced(&world).is_empty());
    }
}

#[test]
fn a_copy_that_returns_after_many_copies_and_generations_is_protected_and_raises_an_alert() {
    let (mut world, saved, generation) = begin();
    recover_with_source(&mut world, &saved, generation, 3);
    for _ in 0..20 {
        world.reboot("n2");
        world.settle();
    }
    count_copies(&mut world, 0, 12);
    let running = world.claim("db/0").token;
    set_copy(&mut world, "n3", generation, 4);
    world.settle();
    assert_eq!(
        (world.claim("db/0").token, list_displaced(&world)),
        (running, vec![("n3", generation.preceding())])
    );

    let db = slot("db/0");
    let aside = DataMark { generation: generation.preceding(), base: None };
    assert!(world.state.is_copy_displaced(&db, &node("n3"), CopyNumber { generation, number: 4 }));
    assert!(world.state.must_keep_data(&node("n3"), &db, aside));
    assert!(!world.state.is_loss_accepted(&db, &world.state.data.get(&db).unwrap().displaced[0]));
    change(&mut world, DataChange::KeepCurrent);
    assert!(list_displaced(&world).is_empty() && !world.state.must_keep_data(&node("n3"), &db, aside));
}

#[test]
fn an_instance_that_runs_through_a_recovery_never_catches_up_with_a_copy_that_was_ahead() {
    let (mut world, saved, generation) = begin();
    set_source(&mut world, generation, 3);
    world.recover(&saved);
    assert_eq!(world.state.number_next_copy(&slot("db/0"), 3), None, "the log lacks the disk's number");
    world.settle();
    count_copies(&mut world, 3, 10);
    set_copy(&mut world, "n1", generation, 3);
    set_copy(&mut world, "n3", generation, 5);
    world.settle();
    assert_eq!(world.claim("db/0").token, generation);
    assert_eq!(list_displaced(&world), [("n3", generation.preceding())]);
}

#[test]
fn a_log_that_went_back_with_the_data_needs_no_recovery_to_be_found_out() {
    let (mut world, _, generation) = begin();
    count_copies(&mut world, 0, 3);
    world.reboot("n2");
    world.settle();
    set_copy(&mut world, "n1", generation, 9);
    world.settle();
    assert_eq!(list_displaced(&world), [("n1", generation.preceding())]);
}

#[test]
fn the_copy_of_a_deleted_service_is_not_ahead_of_its_successor() {
    let (mut world, _, generation) = begin();
    count_copies(&mut world, 0, 3);
    world.ask(Command::DeleteService { service: slot("db/0").service });
    world.settle();
    let saved = world.state.clone();
    world.recover(&saved);
    world.settle();
    world.deploy(DB);
    world.settle();
    assert!(!world.state.is_copy_ahead(&slot("db/0"), CopyNumber { generation, number: 3 }));
}

#[test]
fn data_that_were_left_behind_are_known_as_reverted_once_their_node_finds_a_lower_number() {
    let (mut world, _, generation) = begin();
    count_copies(&mut world, 0, 3);
    change(&mut world, DataChange::StartEmpty);
    let judge = |world: &World, number| {
        world.state.judge_left_number(&slot("db/0"), &node("n2"), CopyNumber { generation, number })
    };
    assert_eq!(judge(&world, 3), None);
    let finding = judge(&world, 2).unwrap();
    change(&mut world, finding);
    assert!(world.state.is_left_data_reverted(&slot("db/0"), generation) && judge(&world, 2).is_none());
}

#[test]
fn a_return_to_reverted_data_protects_their_standby_copies_until_the_operator_keeps_them() {
    let (mut world, _, generation) = begin();
    let db = slot("db/0");
    count_copies(&mut world, 0, 3);
    change(&mut world, DataChange::StartEmpty);
    let finding = world.state.judge_left_number(&db, &node("n2"), CopyNumber { generation, number: 2 });
    change(&mut world, finding.unwrap());
    change(&mut world, DataChange::UseCopy { node: node("n2"), generation });
    let aside = DataMark { generation: generation.preceding(), base: None };
    assert!(world.state.must_keep_data(&node("n1"), &db, aside));
    change(&mut world, DataChange::KeepCurrent);
    assert!(!world.state.must_keep_data(&node("n1"), &db, aside));
}

#[test]
fn keeping_the_current_data_accepts_no_revert_that_the_same_entry_records() {
    let (mut world, _, generation) = begin();
    count_copies(&mut world, 0, 3);
    let changes =
        [DataChange::RecordCopyNumber { generation, expected: 3, found: 1 }, DataChange::KeepCurrent];
    let entry = changes.map(|change| {
        Proposal::new(Actor::Node(node("n2")), WallMs(0), Command::ChangeData(slot("db/0"), change))
    });
    let revision = Revision(world.state.revision.0 + 1);
    let answers = world.state.apply(revision, &entry).answers;
    assert!(answers[0].result.is_ok() && answers[1].result.is_err() && is_reverted(&world));
    change(&mut world, DataChange::KeepCurrent);
    assert!(!is_reverted(&world));
}
