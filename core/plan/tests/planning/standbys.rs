//! Standby copies: which nodes keep them, and when a failover or a move uses one.

use std::sync::Arc;

use quorate_model::level::FeatureLevel;
use quorate_model::standby::{CopyLag, StandbyCopy, StandbyReport};
use quorate_model::units::{Millis, WallMs};
use quorate_state::command::{Command, DataChange, ExistingData};
use quorate_state::plan_report::{DataWait, UnusedStandby, WaitCause, WaitReason};
use quorate_state::{BackupNeed, StandbyTakeover};

use super::assets::put_config;
use super::data::world_with;
use super::world::{World, node, slot};

const DB: &str =
    "name: db\nstate: {dir: data, copies: 1, max_loss: 1m}\nplacement: {affinity: [node == n2]}\n";
const FRESH: CopyLag = CopyLag::Growing(Millis(15_000));

pub fn report_copy(world: &mut World, on: &str, lag: CopyLag) {
    set_reported_copy(world, on, lag);
    world.settle();
}

pub fn set_reported_copy(world: &mut World, on: &str, lag: CopyLag) {
    let generation = world.state.data_home(&slot("db/0")).unwrap().generation;
    let copy = Some(StandbyCopy { generation, taken_at: WallMs(0), bytes: 1, path: String::new(), lag });
    let stored = Arc::make_mut(world.observed.deleted_data.get_mut(&node(on)).unwrap());
    stored.state_folders.as_mut().unwrap().standbys =
        vec![StandbyReport { slot: slot("db/0"), copy, failure: None }];
}

fn standbys(world: &World) -> Vec<&str> {
    world.state.standby_nodes(&slot("db/0")).iter().map(|node| node.as_str()).collect()
}

#[test]
fn a_standby_in_another_zone_replaces_the_old_one_once_it_has_a_copy_and_is_the_target_of_a_drain() {
    let mut world = world_with(DB);
    assert_eq!(standbys(&world), ["n1"]);
    report_copy(&mut world, "n1", FRESH);
    for (name, zone) in [("n1", "a"), ("n2", "a"), ("n3", "b")] {
        world.facts(name, |facts| drop(facts.labels.insert("zone".to_owned(), zone.to_owned())));
    }
    world.settle();
    assert_eq!(standbys(&world), ["n1", "n3"]);
    report_copy(&mut world, "n3", FRESH);
    assert_eq!(standbys(&world), ["n3"]);
    world.ask(Command::Drain { node: node("n2"), max_in_flight: 1 });
    world.settle();
    assert_eq!((world.at("db/0").as_str(), standbys(&world)), ("n3", vec!["n1"]));
}

#[test]
fn a_failover_waits_until_the_final_loss_is_known_to_be_within_the_limit() {
    let mut world = world_with(DB);
    world.lose("n2");
    report_copy(&mut world, "n1", FRESH);
    assert!(world.at("db/0").is_empty());
    assert!(world.waits("db/0").contains(&WaitCause::Other(WaitReason::StandbyLossOpen(node("n1")))));
    let too_old = UnusedStandby::TooOld { node: node("n1"), lag: Millis(60_001), limit: Millis(60_000) };
    for (lag, why) in
        [(CopyLag::Unknown, UnusedStandby::UnknownAge(node("n1"))), (CopyLag::Final(Millis(60_001)), too_old)]
    {
        report_copy(&mut world, "n1", lag);
        let names_standby = |cause: &WaitCause| {
            let WaitCause::Data { detail, .. } = cause else { return false };
            matches!(&**detail, DataWait::Unreachable { standbys, .. } if standbys.contains(&why))
        };
        let waits = world.waits("db/0");
        assert!(world.at("db/0").is_empty() && waits.iter().any(names_standby), "{waits:?}");
    }
    report_copy(&mut world, "n1", CopyLag::Final(Millis(60_000)));
    assert_eq!(world.at("db/0"), "n1");
}

#[test]
fn only_the_failover_of_certificates_leaves_nothing_to_decide() {
    for is_front in [false, true] {
        let file = DB.replace("1m", "all");
        let mut world = world_with(&file);
        world.ask(Command::RaiseLevel { to: FeatureLevel::V0_13 });
        let Command::Deploy { mut spec } = world.deploy_command(&file) else {
            panic!("a file is one deploy")
        };
        Arc::make_mut(&mut spec).front = is_front.then(Box::default);
        world.ask(Command::Deploy { spec });
        world.settle();
        report_copy(&mut world, "n1", FRESH);
        // The standby's disk gets the folder, so that the takeover can be completed.
        let on_home = world.observed.deleted_data.get(&node("n2")).unwrap().state_folders.as_ref().unwrap();
        let mut folders = on_home.folders.clone();
        folders.iter_mut().for_each(|folder| folder.is_aside = true);
        let stored = Arc::make_mut(world.observed.deleted_data.get_mut(&node("n1")).unwrap());
        stored.state_folders.as_mut().unwrap().folders = folders;
        world.lose("n2");
        report_copy(&mut world, "n1", CopyLag::Final(Millis(15_000)));
        let data = world.state.data.get(&slot("db/0")).unwrap();
        assert_eq!(data.home.as_ref().unwrap().node, node("n1"));
        assert_eq!(data.displaced.is_empty(), is_front);
    }
}

#[test]
fn the_log_refuses_a_takeover_beyond_the_limit_or_beside_live_data() {
    let mut world = world_with(DB);
    let newest = world.state.data_home(&slot("db/0")).unwrap().generation;
    let is_accepted = |world: &mut World, copied, loss: Option<u64>| {
        let takeover = StandbyTakeover { node: node("n1"), copied, replaces: newest, loss: loss.map(Millis) };
        world.try_ask(Command::ChangeData(slot("db/0"), DataChange::TakeStandby(takeover))).result.is_ok()
    };
    assert!(!is_accepted(&mut world, newest, Some(1)));
    world.lose("n2");
    world.settle();
    assert!(!is_accepted(&mut world, newest, Some(60_001)));
    assert!(!is_accepted(&mut world, newest, None));
    assert!(!is_accepted(&mut world, Default::default(), Some(1)));
    assert!(is_accepted(&mut world, newest, Some(60_000)));
}

#[test]
fn a_volume_that_is_added_before_the_first_start_rules_out_the_copies_but_not_the_check_of_the_backups() {
    let mut world = World::of_this_release(&["n1", "n2", "n3"]);
    world.ask(Command::RaiseLevel { to: FeatureLevel::V0_11 });
    world.ask(put_config(1, None));
    let file = "name: db\nspec: {command: [run]}\n\
                state: {dir: data, copies: 1, max_loss: 1m, backup: {repository: /b, secret: app}}";
    let Command::Deploy { spec } = world.deploy_whole(file) else { panic!("a file is one deploy") };
    let data = ExistingData { node: node("n2"), slots: vec![slot("db/0")] };
    let deploy = Command::DeployWithData { specs: vec![spec], data };
    world.ask(deploy.clone());
    world.ask(Command::ChangeData(slot("db/0"), DataChange::AssignStandbys(vec![node("n1")])));
    world.ask(deploy);

    let choice = world.state.data.get(&slot("db/0")).unwrap().choice.clone().unwrap();
    assert_eq!(choice.copy.unwrap().0, node("n2"));
    world.step();
    let need = world.state.find_backup_need(&slot("db/0"), world.claim("db/0").token);
    assert_eq!(need, Some(BackupNeed::ExistingData));
}

fn change_db(world: &mut World, change: DataChange) -> bool {
    world.try_ask(Command::ChangeData(slot("db/0"), change)).result.is_ok()
}

fn world_that_counts() -> World {
    let mut world = world_with(DB);
    world.ask(Command::RaiseLevel { to: FeatureLevel::V0_13 });
    report_copy(&mut world, "n1", FRESH);
    world
}

#[test]
fn reverted_data_are_neither_counted_nor_confirmed_until_the_right_disk_returns() {
    let mut world = world_that_counts();
    let generation = world.claim("db/0").token;
    let count = |found, number| DataChange::CountCopy { generation, found, number };
    assert!(change_db(&mut world, count(0, 1)) && change_db(&mut world, count(1, 2)));
    // A host that has resumed with its memory knows only of the first copy.
    assert!(!change_db(&mut world, count(1, 2)) && !change_db(&mut world, count(1, 3)));
    assert_eq!(world.state.judge_copy_number(&slot("db/0"), 3), None, "it crashed before the entry");

    let report_number = |world: &mut World, found| {
        let change = world.state.judge_copy_number(&slot("db/0"), found).unwrap();
        assert!(change_db(world, change));
        world.settle();
    };
    report_number(&mut world, 1);
    let next = world.claim("db/0").token;
    assert!(next > generation, "the running instance is stopped");
    assert!(!change_db(&mut world, DataChange::Confirm { generation: next, base: Some(generation) }));
    report_number(&mut world, 2);
    assert_eq!(world.state.data_home(&slot("db/0")).unwrap().generation, next);
}

#[test]
fn the_log_refuses_a_failover_to_a_suspect_copy_until_a_later_copy_has_replaced_it() {
    let mut world = world_that_counts();
    let newest = world.claim("db/0").token;
    let [first, second] = ["one", "two"].map(|file| {
        world.ask(Command::RecordMissedWrite(node("n2"), Some(file.to_owned())));
        DataChange::RenewCopy { node: node("n1"), since: world.state.revision }
    });
    assert!(change_db(&mut world, first));
    world.lose("n2");
    report_copy(&mut world, "n1", CopyLag::Final(Millis(1)));
    let takeover =
        StandbyTakeover { node: node("n1"), copied: newest, replaces: newest, loss: Some(Millis(1)) };
    assert!(world.at("db/0").is_empty() && !change_db(&mut world, DataChange::TakeStandby(takeover)));
    assert!(change_db(&mut world, second));
    world.settle();
    assert_eq!(world.at("db/0"), "n1");
}
