//! Releases of a project with a step that nothing waits for, and with data that pass between its services.

use std::sync::Arc;

use quorate_model::level::FeatureLevel;
use quorate_model::spec::{ExecutorKind, OnFailure, ServiceRole, ServiceSpec, SpecDefaults, parse_services};
use quorate_state::ReleaseFate;
use quorate_state::command::{Command, DataChange, ReleaseOrder};

use crate::ended_runs::ends;
use crate::releases::{carry_out, end_migration, fate, rollback, running, take_changes};
use crate::world::World;

const STEP: &str = "restart: never, role: step";

/// Each service is given by its image, which is named after it, its mounts and its further keys.
fn release(services: &[(&str, &str, &str)]) -> Command {
    let describe = |(image, folder, keys): &(&str, &str, &str)| {
        let (name, _) = image.split_once(':').unwrap();
        let mounts = if folder.is_empty() { String::new() } else { format!("mounts: ['{folder}:/data']") };
        format!(
            "{{name: {name}, group: shop, executor: docker, spec: {{image: '{image}', {mounts}}}, {keys}}}"
        )
    };
    let text = Vec::from_iter(services.iter().map(describe)).join("\n---\n");
    let specs = parse_services(&text, &SpecDefaults::default()).unwrap().into_iter().map(Arc::new).collect();
    Command::DeployRelease { specs, order: Box::new(ReleaseOrder::new("shop".parse().unwrap())) }
}

fn with_release(level: FeatureLevel, services: &[(&str, &str, &str)]) -> World {
    let mut world = World::of_this_release(&["n1"]);
    world.executor("n1", ExecutorKind::Docker, None);
    world.ask(Command::RaiseLevel { to: level });
    world.ask(Command::SetOnFailure(OnFailure::RollBack));
    carry_out(&mut world, release(services));
    if !world.at("migrate/0").is_empty() {
        end_migration(&mut world, 0);
    }
    assert_eq!(fate(&world), (1, ReleaseFate::Done));
    world.log.clear();
    world
}

#[test]
fn a_step_without_dependants_is_awaited_and_no_deploy_or_rollback_cuts_or_repeats_it() {
    let first = [("migrate:1", "", STEP), ("web:1", "", "")];
    let mut world = with_release(FeatureLevel::NEWEST, &first);
    carry_out(&mut world, release(&[("migrate:2", "", STEP), ("web:2", "", "")]));
    assert_eq!((running(&world).as_str(), fate(&world)), ("migrate:2 web:1", (2, ReleaseFate::Running)));
    assert!(world.try_ask(release(&first)).result.is_err());
    end_migration(&mut world, 0);
    world.log.clear();
    carry_out(&mut world, rollback(None));
    assert_eq!(take_changes(&mut world), "-web/0 +web/0");
}

#[test]
fn an_unchanged_step_that_has_failed_is_tried_again_before_anything_is_replaced() {
    let mut world = with_release(FeatureLevel::NEWEST, &[("migrate:1", "", STEP), ("web:1", "", "")]);
    carry_out(&mut world, Command::Restart { service: "migrate".parse().unwrap() });
    let second = [("migrate:1", "", STEP), ("web:2", "", "after: migrate")];
    assert!(world.try_ask(release(&second)).result.is_err());
    end_migration(&mut world, 1);
    carry_out(&mut world, release(&second));
    assert_eq!(running(&world), "migrate:1 web:1");
    end_migration(&mut world, 1);
    assert_eq!((running(&world).as_str(), fate(&world)), ("web:1", (2, ReleaseFate::TakenBack)));
    carry_out(&mut world, release(&second));
    end_migration(&mut world, 0);
    assert_eq!((running(&world).as_str(), fate(&world)), ("web:2", (3, ReleaseFate::Done)));
}

#[test]
fn the_upgrade_gives_each_member_the_role_that_it_has_shown_and_restarts_nothing() {
    let keys = "restart: on_failure";
    let mut world = with_release(FeatureLevel::V0_13, &[("migrate:1", "", keys), ("cache:1", "", keys)]);
    carry_out(&mut world, Command::RaiseLevel { to: FeatureLevel::NEWEST });
    assert_eq!(take_changes(&mut world), "");
    let roles = Vec::from_iter(world.state.services.values().map(|service| service.spec.recorded_role));
    assert_eq!(roles, [Some(ServiceRole::Server), Some(ServiceRole::Step)]);
    let (server, step) = ("restart: on_failure, role: server", "restart: on_failure, role: step");
    carry_out(&mut world, release(&[("migrate:1", "", step), ("cache:1", "", server)]));
    assert_eq!(fate(&world), (1, ReleaseFate::Done));
}

#[test]
fn a_service_stops_before_another_one_writes_to_its_folder_or_to_one_inside_it() {
    for folder in ["/srv/rows", "/srv/rows/16"] {
        let mut world = with_release(FeatureLevel::NEWEST, &[("db:1", "/srv/rows", ""), ("web:1", "", "")]);
        carry_out(&mut world, release(&[("postgres:1", folder, ""), ("web:1", "", "")]));
        assert_eq!(take_changes(&mut world), "-db/0 +postgres/0");
        let former = world.state.services.get(&"db".parse().unwrap()).unwrap().spec.clone();
        assert!(world.try_ask(Command::Restart { service: former.name.clone() }).result.is_err());
        assert!(world.try_ask(Command::Deploy { spec: former }).result.is_err());
        carry_out(&mut world, rollback(None));
        assert_eq!(take_changes(&mut world), "-postgres/0 +db/0");
        let (_, current) = world.state.current_release(&"shop".parse().unwrap()).unwrap();
        assert_eq!(Vec::from_iter(current.members.keys().map(|name| name.as_str())), ["db", "web"]);
    }
}

#[test]
fn two_services_that_swap_their_folders_both_stop_first() {
    let mut world = with_release(FeatureLevel::NEWEST, &[("a:1", "/srv/one", ""), ("b:1", "/srv/two", "")]);
    carry_out(&mut world, release(&[("a:1", "/srv/two", ""), ("b:1", "/srv/one", "")]));
    assert_eq!(take_changes(&mut world), "-a/0 -b/0 +a/0 +b/0");
    assert_eq!(fate(&world), (2, ReleaseFate::Done));
}

#[test]
fn a_file_that_lets_two_services_write_one_folder_stops_neither() {
    let mut world = with_release(FeatureLevel::NEWEST, &[("db:1", "/srv/rows", ""), ("web:1", "", "")]);
    carry_out(
        &mut world,
        release(&[("db:1", "/srv/rows", ""), ("dump:1", "/srv/rows", ""), ("web:1", "", "")]),
    );
    assert_eq!(take_changes(&mut world), "+dump/0");
}

#[test]
fn the_wording_of_a_plan_names_another_project_that_writes_the_same_folder() {
    let world = with_release(FeatureLevel::NEWEST, &[("db:1", "/srv/rows", ""), ("web:1", "", "")]);
    let count_notes = |folder: &str| {
        let text = format!(
            "{{name: pg, group: store, executor: docker, spec: {{image: pg, mounts: ['{folder}:/data']}}}}"
        );
        let notes = world.state.notes_on_services(&parse_services(&text, &SpecDefaults::default()).unwrap());
        notes.iter().filter(|note| note.contains("quorate stop db")).count()
    };
    assert_eq!(["/srv/rows", "/srv/other"].map(count_notes), [1, 0]);
}

#[test]
fn a_rollback_returns_a_folder_to_its_earlier_writer_alone() {
    let mut world = with_release(FeatureLevel::NEWEST, &[("db:1", "/srv/rows", ""), ("web:1", "", "")]);
    carry_out(&mut world, release(&[("db:2", "", ""), ("web:2", "/srv/rows", "")]));
    assert!(world.try_ask(Command::RollBack { service: "db".parse().unwrap(), to: None }).result.is_err());
    carry_out(&mut world, rollback(None));
    let writers = world.state.services.values().filter(|service| service.spec.writes_shareable_data());
    assert_eq!(Vec::from_iter(writers.map(|service| service.spec.name.as_str())), ["db"]);
    assert_eq!((running(&world).as_str(), fate(&world)), ("db:1 web:1", (3, ReleaseFate::Done)));
}

fn list_specs(release: Command) -> Vec<Arc<ServiceSpec>> {
    let Command::DeployRelease { specs, .. } = release else { panic!("{release:?}") };
    specs
}

#[test]
fn a_deploy_that_makes_no_release_cuts_no_step_either() {
    let mut world = with_release(FeatureLevel::NEWEST, &[("migrate:1", "", STEP), ("web:1", "", "")]);
    carry_out(&mut world, release(&[("migrate:2", "", STEP), ("web:1", "", "")]));
    let specs = list_specs(release(&[("migrate:3", "", STEP), ("web:3", "", "")]));
    let whole = Command::DeployServices { specs: specs.clone() };
    assert!(world.try_ask(whole.clone()).result.is_err());
    assert!(world.try_ask(Command::Deploy { spec: specs[0].clone() }).result.is_err());
    carry_out(&mut world, Command::Deploy { spec: specs[1].clone() });
    assert_eq!(running(&world), "migrate:2 web:3");
    end_migration(&mut world, 0);
    world.ask(whole);
}

#[test]
fn a_service_that_is_deployed_alone_may_share_a_folder_but_not_return_to_one_that_it_has_passed_on() {
    let first = [("db:1", "/srv/rows", ""), ("dump:1", "", ""), ("web:1", "", "")];
    let mut world = with_release(FeatureLevel::NEWEST, &first);
    carry_out(&mut world, release(&[("db:2", "", ""), ("dump:1", "", ""), ("web:2", "/srv/rows", "")]));
    for (image, is_accepted) in [("db:1", false), ("db:3", false), ("dump:2", true)] {
        let spec = list_specs(release(&[(image, "/srv/rows", "")])).remove(0);
        assert_eq!(world.try_ask(Command::Deploy { spec }).result.is_ok(), is_accepted, "{image}");
    }
}

#[test]
fn a_server_that_crashes_after_its_turn_fails_the_release_that_waits_for_it() {
    let file = |db, migrate, web| {
        [
            (db, "", ""),
            (migrate, "", "restart: never, role: step, after: db"),
            (web, "", "after: [db, migrate]"),
        ]
    };
    let mut world = with_release(FeatureLevel::NEWEST, &file("db:1", "migrate:1", "web:1"));
    carry_out(&mut world, release(&file("db:2", "migrate:2", "web:2")));
    for run in 0..3 {
        world.instance_on("n1", "db/0", ends(3, run, u64::from(run) * 5));
        world.settle();
    }
    assert_eq!(fate(&world), (2, ReleaseFate::Running));
    end_migration(&mut world, 0);
    assert_eq!((running(&world).as_str(), fate(&world)), ("db:1 web:1", (2, ReleaseFate::TakenBack)));
}

#[test]
fn an_upgraded_cluster_raises_its_level_only_to_record_that_data_lack_a_step() {
    let mut world = World::of_this_release(&["n1"]);
    world.executor("n1", ExecutorKind::Docker, None);
    world.ask(Command::RaiseLevel { to: FeatureLevel::V0_13 });
    for name in ["db", "notes"] {
        world.deploy(&format!("name: {name}\nstate: data"));
    }
    world.settle();
    let services = [("migrate:1", "", "restart: never, after: db"), ("web:1", "", "after: migrate")];
    carry_out(&mut world, release(&services));
    end_migration(&mut world, 0);
    let outcomes = ["notes/0", "db/0"].map(|data| {
        carry_out(&mut world, Command::ChangeData(data.parse().unwrap(), DataChange::StartEmpty));
        (world.state.level, world.state.list_step_mismatches().len())
    });
    assert_eq!(outcomes, [(FeatureLevel::V0_13, 0), (FeatureLevel::V0_14, 1)]);
}
