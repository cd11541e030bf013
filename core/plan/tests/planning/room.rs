//! Moves and standby copies go to nodes that have the room, try another node after a failure, and name what cannot move.

use std::sync::Arc;

use quorate_model::data::{DataFolder, DataMark};
use quorate_model::ids::OperationId;
use quorate_model::level::FeatureLevel;
use quorate_model::room::{CopyRoom, DiskAmount};
use quorate_model::standby::{CopyLag, StandbyCopy, StandbyReport};
use quorate_model::survey::{CopyReport, FolderSurvey, Obstacle, ObstacleKind, Obstacles};
use quorate_model::units::{Millis, WallMs};
use quorate_state::command::{Command, OperationStep, RebalanceStep};
use quorate_state::plan_report::{NodeUnfitness, Preview, Refusal, StepKind, WaitCause, WaitReason};
use quorate_state::{
    DataHome, DisplacedData, OperationResult, PASS_BACK, PASS_RUNNING, PASS_STOPPED, ShutdownPhase,
};

use super::relations::{drain, file, migrate, restart, stop};
use super::world::{World, node, refusal_of, slot};

const DB: &str = "db; state: {dir: data}; placement: {affinity: [node == n1]}";
const WITH_STANDBY: &str =
    "db; state: {dir: data, copies: 1, max_loss: 1m}; placement: {affinity: [node == n1]}";
const LINK: &str = "/data/pg_wal is a link to /srv/wal";

fn mib(count: u64) -> DiskAmount {
    DiskAmount { bytes: count << 20, inodes: count }
}

fn measured(free: DiskAmount) -> CopyRoom {
    CopyRoom::Measured { free, after_erasing: free }
}

fn migrate_anywhere(instance: &str) -> Command {
    Command::Migrate { slot: slot(instance), to: None, parent: None }
}

/// Where an instance runs at the end of a preview, if that changes.
fn target_of<'a>(preview: &'a Preview, instance: &str) -> Option<&'a str> {
    Some(preview.slots.iter().find(|change| change.slot == slot(instance))?.to.as_ref()?.as_str())
}

fn rebalance_db() -> Command {
    Command::Rebalance(RebalanceStep::Begin(vec!["db".parse().unwrap()]))
}

impl World {
    /// Returns a world whose services all run on n1 with 120 MiB of data each, and where n2 and n3 have so much room.
    fn with_room(services: &[&str], rooms_in_mib: [u64; 2]) -> Self {
        let mut world = Self::running(services);
        for (name, room) in [("n1", 10_000), ("n2", rooms_in_mib[0]), ("n3", rooms_in_mib[1])] {
            world.set_room(name, measured(mib(room)));
            let slots: Vec<_> = world.state.data.keys().cloned().collect();
            let survey = |slot| FolderSurvey {
                slot,
                size: mib(120),
                obstacles: Obstacles::default(),
                checked_for: Some(OperationId(u64::MAX)),
            };
            world.copy_report(name).surveys = slots.into_iter().map(survey).collect();
        }
        assert!(world.state.data.keys().all(|slot| world.at(&slot.to_string()) == "n1"));
        world
    }

    fn copy_report(&mut self, name: &str) -> &mut CopyReport {
        let stored = Arc::make_mut(self.observed.deleted_data.get_mut(&node(name)).unwrap());
        stored.state_folders.as_mut().unwrap().copying.get_or_insert_with(|| CopyReport {
            move_room: measured(DiskAmount::default()),
            standby_room: measured(DiskAmount::default()),
            failed_standbys: Vec::new(),
            surveys: Vec::new(),
        })
    }

    fn set_room(&mut self, name: &str, room: CopyRoom) {
        let report = self.copy_report(name);
        report.move_room = room.clone();
        report.standby_room = room;
    }

    fn survey_on_n1(&mut self, instance: &str) -> &mut FolderSurvey {
        self.copy_report("n1").surveys.iter_mut().find(|survey| survey.slot == slot(instance)).unwrap()
    }

    fn plant_link(&mut self, instance: &str) {
        let kind = ObstacleKind::LinkToData { target: "/srv/wal".to_owned() };
        self.survey_on_n1(instance).obstacles.listed.push(Obstacle { kind, path: "/data/pg_wal".to_owned() });
    }

    /// Applies a command that begins an operation, and returns that operation's number.
    fn begin(&mut self, command: Command) -> u64 {
        self.ask(command);
        let id = self.state.cluster.next_operation - 1;
        self.settle();
        id
    }

    #[track_caller]
    fn assert_failed(&self, id: u64, words: &str) {
        let result = self.result(id);
        assert!(matches!(result, Some(OperationResult::Failed(why)) if why.contains(words)), "{result:?}");
    }

    /// The nodes that migrations have chosen so far, in order.
    fn list_targets(&self) -> Vec<&str> {
        let targets = self.log.iter().filter_map(|command| match command {
            Command::Advance { step: OperationStep::Prepare { target, .. }, .. } => Some(target.as_str()),
            _ => None,
        });
        targets.collect()
    }

    fn list_standbys(&self, instance: &str) -> Vec<&str> {
        self.state.standby_nodes(&slot(instance)).iter().map(|node| node.as_str()).collect()
    }

    fn dry_run(&self, command: Command) -> String {
        let preview = self.preview(command);
        [preview.actions, preview.waiting].concat().join("\n")
    }

    fn announce_shutdown(&mut self, name: &str) {
        let boot = self.state.nodes.get(&node(name)).unwrap().boot.clone();
        self.facts(name, |facts| facts.shutdown = Some((ShutdownPhase::HandingOver, boot)));
        self.settle();
    }
}

#[test]
fn every_kind_of_move_passes_over_a_node_without_room() {
    let moves: [fn(&mut World); 5] = [
        |world| drop(world.play(migrate_anywhere("db/0"))),
        |world| drop(world.play(drain("n1"))),
        |world| world.announce_shutdown("n1"),
        |world| drop([stop("db"), drain("n1")].map(|command| world.play(command))),
        |world| {
            world.play(Command::Cordon { node: node("n1"), on: true });
            world.play(restart("db"));
        },
    ];
    for (number, make_move) in moves.into_iter().enumerate() {
        for (rooms, target) in [([1_000, 1_000], "n2"), ([100, 1_000], "n3")] {
            let mut world = World::with_room(&[DB], rooms);
            make_move(&mut world);
            assert_eq!(world.list_targets(), [target], "move {number}");
            assert_eq!(world.state.find_data_node(&slot("db/0")), Some(&node(target)), "move {number}");
        }
    }
}

#[test]
fn inodes_and_absent_disks_count_and_a_node_that_reports_nothing_is_not_refused() {
    let mut world = World::with_room(&[DB], [0, 1_000]);
    assert_eq!(target_of(&world.preview(drain("n1")), "db/0"), Some("n3"));
    for (room, words) in [
        (measured(DiskAmount { inodes: 119, ..mib(1_000) }), "needs 120 inodes, and the disk has 119 left"),
        (CopyRoom::Unusable("/srv/state is not mounted".to_owned()), "/srv/state is not mounted"),
    ] {
        world.set_room("n2", room);
        let id = world.begin(migrate("db/0", "n2"));
        world.assert_failed(id, words);
    }
    let stored = Arc::make_mut(world.observed.deleted_data.get_mut(&node("n2")).unwrap());
    stored.state_folders.as_mut().unwrap().copying = None;
    world.play(migrate("db/0", "n2"));
    assert_eq!(world.at("db/0"), "n2");
}

#[test]
fn a_node_erases_old_copies_only_if_no_other_node_has_the_room() {
    for (other_room, target) in [(1_000, "n3"), (100, "n2")] {
        let mut world = World::with_room(&[DB], [0, other_room]);
        world.set_room("n2", CopyRoom::Measured { free: mib(100), after_erasing: mib(500) });
        world.play(drain("n1"));
        assert_eq!(world.at("db/0"), target);
    }
}

#[test]
fn a_drain_waits_while_no_node_has_room() {
    let mut world = World::with_room(&[DB], [100, 100]);
    let id = world.begin(drain("n1"));
    world.assert_waits(|cause| {
        matches!(refusal_of(cause, "n2"), Some(Refusal::Executor(NodeUnfitness::NoRoom(_))))
    });
    world.set_room("n3", measured(mib(120)));
    world.settle();
    assert_eq!((world.at("db/0").as_str(), world.result(id)), ("n3", Some(&OperationResult::Done)));
}

#[test]
fn wording_of_a_drain_that_finds_no_room() {
    let mut world = World::with_room(&[DB], [100, 100]);
    let words =
        "n2, n3 (no room for its data: the copy needs 120 MiB, and the disk has 100 MiB left for copies)";
    assert!(world.dry_run(drain("n1")).contains(words));
    world.play(stop("db"));
    let dry_run = world.dry_run(drain("n1"));
    assert!(dry_run.contains("db/0 leaves its data on n1: n2 has no room for its data"), "{dry_run}");
}

#[test]
fn wording_of_a_node_that_a_drain_passes_over() {
    let dry_run = World::with_room(&[DB], [0, 1_000]).dry_run(drain("n1"));
    let line = "n2 has no room for its data (the copy needs 120 MiB, and the disk has 0 MiB";
    assert!(dry_run.contains(line), "{dry_run}");
    for max_in_flight in [1, 2] {
        let dry_run = with_room_for_one_of_two().dry_run(Command::Drain { node: node("n1"), max_in_flight });
        assert!(dry_run.contains("n2 has no room"), "{dry_run}");
    }
}

/// Returns a world with two services on n1 that prefer n2, which has room for the data of only one.
fn with_room_for_one_of_two() -> World {
    let services =
        ["a", "b"].map(|name| format!("{name}; state: {{dir: data}}; placement: {{affinity: [node != n3]}}"));
    let mut world = World::running(&[]);
    world.play(Command::Cordon { node: node("n2"), on: true });
    world.play(file(&[&services[0], &services[1]]));
    world.play(Command::Uncordon { node: node("n2") });
    world.set_room("n2", measured(mib(200)));
    world.set_room("n3", measured(mib(1_000)));
    let survey = |name| FolderSurvey {
        slot: slot(name),
        size: mib(120),
        obstacles: Obstacles::default(),
        checked_for: None,
    };
    world.copy_report("n1").surveys = vec![survey("a/0"), survey("b/0")];
    world
}

#[test]
fn copies_that_go_to_one_node_count_together_in_a_drain_and_in_its_dry_run() {
    let mut world = with_room_for_one_of_two();
    for max_in_flight in [1, 2] {
        let preview = world.preview(Command::Drain { node: node("n1"), max_in_flight });
        assert_eq!([target_of(&preview, "a/0"), target_of(&preview, "b/0")], [Some("n2"), Some("n3")]);
    }
    world.copies = false;
    world.play(drain("n1"));
    assert_eq!(world.list_targets(), ["n2", "n3"]);
}

#[test]
fn the_data_of_a_companion_have_to_fit_and_to_be_movable_too() {
    let mut world = World::with_room(&[DB, "mail; state: {dir: data}; placement: {with: db}"], [200, 240]);
    world.plant_link("mail/0");
    let id = world.begin(migrate_anywhere("db/0"));
    world.assert_failed(id, &format!("the data of mail/0 cannot move: {LINK}"));
    world.survey_on_n1("mail/0").obstacles = Obstacles::default();
    world.play(migrate_anywhere("db/0"));
    assert_eq!([world.at("db/0"), world.at("mail/0")], ["n3", "n3"]);
}

#[test]
fn after_a_failed_copy_another_node_is_tried() {
    for command in [migrate_anywhere("db/0"), drain("n1")] {
        let mut world = World::with_room(&[DB], [1_000, 1_000]);
        world.failing_copies.insert(node("n2"));
        let id = world.begin(command);
        assert_eq!(
            (world.list_targets(), world.result(id)),
            (vec!["n2", "n3"], Some(&OperationResult::Done))
        );
    }
    let mut world = World::with_room(&[DB], [1_000, 1_000]);
    world.failing_copies.extend([node("n2"), node("n3")]);
    let id = world.begin(migrate_anywhere("db/0"));
    world.assert_failed(id, "copying state to n3 failed");
    world.play(migrate("db/0", "n2"));
    assert_eq!((world.list_targets(), world.at("db/0").as_str()), (vec!["n2", "n3", "n2"], "n1"));
}

#[test]
fn rebalancing_tries_another_node_and_says_why_a_service_stays() {
    let prefer_others = |rooms| {
        let mut world = World::with_room(&[DB], rooms);
        world.play(file(&["db; state: {dir: data}; placement: {affinity: [node != n1]}"]));
        assert_eq!(world.at("db/0"), "n1");
        world
    };
    let dry_run = prefer_others([100, 100]).dry_run(rebalance_db());
    assert!(dry_run.contains("n2 has no room for the data of db/0"), "{dry_run}");
    assert_eq!(target_of(&prefer_others([100, 1_000]).preview(rebalance_db()), "db/0"), Some("n3"));

    let mut world = prefer_others([1_000, 1_000]);
    world.failing_copies.insert(node("n2"));
    world.play(rebalance_db());
    assert_eq!((world.list_targets(), world.at("db/0").as_str()), (vec!["n2", "n3"], "n3"));

    let mut world = prefer_others([1_000, 1_000]);
    world.plant_link("db/0");
    assert!(world.dry_run(rebalance_db()).contains(LINK));
}

#[test]
fn what_cannot_move_is_named_by_the_dry_run_and_fails_the_move_before_anything_stops() {
    for is_stopped in [false, true] {
        let mut world = World::with_room(&[DB], [1_000, 1_000]);
        if is_stopped {
            world.play(stop("db"));
        }
        world.plant_link("db/0");
        world.survey_on_n1("db/0").checked_for = None;
        for command in [migrate_anywhere("db/0"), drain("n1")] {
            let steps = world.preview(command.clone()).steps;
            assert!(steps.iter().all(|step| step.kind != StepKind::OperationDone), "{steps:?}");
            assert!(world.dry_run(command).contains(LINK));
        }
        world.survey_on_n1("db/0").checked_for = Some(OperationId(u64::MAX));
        let id = world.state.cluster.next_operation;
        assert_eq!(world.play(drain("n1")), "");
        world.assert_failed(id, LINK);
        assert_eq!(world.state.cluster.next_operation, id + 2, "one attempt is enough");
    }
}

#[test]
fn a_move_is_refused_only_for_what_its_source_has_seen_since_it_began() {
    for (has_link, rooms) in [(true, [1_000, 1_000]), (false, [100, 100])] {
        let mut world = World::with_room(&[DB], rooms);
        if has_link {
            world.plant_link("db/0");
        }
        world.survey_on_n1("db/0").checked_for = None;
        let id = world.begin(migrate_anywhere("db/0"));
        world.assert_waits(|cause| *cause == WaitCause::Other(WaitReason::CheckingData(node("n1"))));
        let survey = world.survey_on_n1("db/0");
        survey.obstacles = Obstacles::default();
        survey.size = mib(10);
        world.settle();
        assert_eq!(world.result(id), Some(&OperationResult::Done));
    }
}

#[test]
fn a_host_that_shuts_down_keeps_data_that_cannot_move_and_is_let_go() {
    for (has_link, rooms) in [(true, [1_000, 1_000]), (false, [100, 100])] {
        let mut world = World::with_room(&[DB], rooms);
        if has_link {
            world.plant_link("db/0");
        }
        world.announce_shutdown("n1");
        assert!(world.state.has_shut_down(&node("n1")) && world.list_targets().is_empty());
        world
            .assert_waits(|cause| matches!(cause, WaitCause::Data { node: home, .. } if *home == node("n1")));
    }
}

#[test]
fn a_standby_needs_little_more_than_the_size_and_standbys_on_one_node_count_together() {
    for (rooms, standbys) in [([126, 126], vec!["n2"]), ([125, 126], vec!["n3"]), ([125, 125], vec![])] {
        let mut world = World::with_room(&[DB], rooms);
        world.play(file(&[WITH_STANDBY]));
        assert_eq!(world.list_standbys("db/0"), standbys);
    }
    let mut world = World::with_room(&[DB, &DB.replace("db", "mail")], [251, 0]);
    world.play(file(&[WITH_STANDBY, &WITH_STANDBY.replace("db", "mail")]));
    assert_eq!([world.list_standbys("db/0"), world.list_standbys("mail/0")], [vec!["n2"], vec![]]);
}

#[test]
fn a_standby_is_not_replaced_for_the_space_of_its_own_copy_but_for_failing_to_store_it() {
    let mut world = World::with_room(&[DB], [240, 240]);
    world.play(file(&[WITH_STANDBY]));
    let report_copy = |world: &mut World, name: &str| {
        let generation = world.state.data_home(&slot("db/0")).unwrap().generation;
        let lag = CopyLag::Growing(Millis(1_000));
        let copy = Some(StandbyCopy { generation, taken_at: WallMs(0), bytes: 1, path: String::new(), lag });
        let stored = Arc::make_mut(world.observed.deleted_data.get_mut(&node(name)).unwrap());
        stored.state_folders.as_mut().unwrap().standbys =
            vec![StandbyReport { slot: slot("db/0"), copy, failure: None }];
        world.set_room(name, measured(mib(0)));
        world.settle();
    };
    report_copy(&mut world, "n2");
    assert_eq!(world.list_standbys("db/0"), ["n2"]);
    assert_eq!(target_of(&world.preview(drain("n1")), "db/0"), Some("n2"), "a move takes the copy");
    world.copy_report("n2").failed_standbys = vec![slot("db/0")];
    world.settle();
    assert_eq!(world.list_standbys("db/0"), ["n2", "n3"], "the old copy stays until there is a new one");
    report_copy(&mut world, "n3");
    assert_eq!(world.list_standbys("db/0"), ["n3"]);
}

#[test]
fn the_data_that_a_failover_has_left_on_a_node_count_as_room_for_its_copy() {
    // A folder that is not protected is part of the reported room, and must not count twice.
    for (is_displaced, room, standbys) in [(true, 26, vec!["n2"]), (true, 25, vec![]), (false, 26, vec![])] {
        let mut world = World::with_room(&[DB], [room, 0]);
        world.ask(Command::RaiseLevel { to: FeatureLevel::V0_13 });
        let newest = world.state.data_home(&slot("db/0")).unwrap().clone();
        let generation = newest.generation.preceding();
        if is_displaced {
            let home = DataHome { node: node("n2"), generation, ..newest };
            let left = DisplacedData { home, at: WallMs(0), started_empty: false, chosen_by: None };
            world.state.data.update(&slot("db/0"), |data| data.displaced.push(left)).unwrap();
        }
        let stored = Arc::make_mut(world.observed.deleted_data.get_mut(&node("n2")).unwrap());
        stored.state_folders.as_mut().unwrap().folders.push(DataFolder {
            slot: slot("db/0"),
            mark: DataMark { generation, base: None },
            is_aside: true,
            path: String::new(),
            bytes: Some(mib(100).bytes),
            written_at: None,
        });
        world.play(file(&[WITH_STANDBY]));
        assert_eq!(world.list_standbys("db/0"), standbys);
    }
}

#[test]
fn no_old_folder_is_staged_where_it_could_pass_for_the_last_pass_or_is_needed_for_a_rollback() {
    let mut world = World::with_room(&[DB], [240, 0]);
    world.play(file(&[WITH_STANDBY]));
    let ask = |name| {
        [PASS_RUNNING, PASS_STOPPED, PASS_BACK]
            .map(|pass| world.state.may_stage_old_folder(&slot("db/0"), &node(name), pass))
    };
    assert_eq!([ask("n2"), ask("n3")], [[true, false, false], [true, true, false]]);
}
