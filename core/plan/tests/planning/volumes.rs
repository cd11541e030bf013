//! The volumes and checks of containers: those of an image, shared volumes with standby copies, and steps that prepare one.

use std::sync::Arc;

use quorate_formats::spec::RunDigest;
use quorate_model::asset::ConfigBody;
use quorate_model::data::MaxLoss;
use quorate_model::data_backup::WantedBackup;
use quorate_model::env_file::EnvSyntax;
use quorate_model::level::FeatureLevel;
use quorate_model::observation::{Health, InstanceNote};
use quorate_model::spec::{ExecutorKind, SpecDefaults, parse_service};
use quorate_model::standby::{CopyLag, StandbyCopy, StandbyReport};
use quorate_model::units::{Millis, WallMs};
use quorate_state::command::{AssetChange, Command, DataChange, JobAction, RunStep};
use quorate_state::plan_report::WaitCause;
use quorate_state::{MigrationPhase, Reply};

use super::world::{World, node, slot};

const NODES: [&str; 4] = ["n1", "n2", "n3", "n4"];
const ON_N2: &str = "placement: {affinity: [node == n2]}";
const COPIES: &str = "state: {copies: 1, max_loss: 1m}";
const SHARER: &str = "volumes: [{name: files, target: /files, from: app}]";
const TIES: &str = "needs: [app]\nplacement: {with: app}";

fn docker_world() -> World {
    let mut world = World::of_this_release(&NODES);
    world.ask(Command::RaiseLevel { to: FeatureLevel::V0_11 });
    world.ask(Command::SetMaxLoss(MaxLoss::Nothing));
    for name in NODES {
        world.executor(name, ExecutorKind::Docker, None);
        // Silence ends a claim only if the guard of its node is armed.
        world.facts(name, |facts| facts.armed = true);
    }
    world
}

fn describe(name: &str, keys: &str, more: &str) -> String {
    format!("name: {name}\nexecutor: docker\nspec: {{image: a, {keys}}}\n{more}")
}

fn deploy(world: &mut World, name: &str, keys: &str, more: &str) {
    world.ask(world.deploy_whole(&describe(name, keys, more)));
    world.settle();
}

/// Kills n2, and lets enough time pass for its silence to end all of its claims.
fn lose_n2(world: &mut World) {
    world.lose("n2");
    world.settle();
    world.pass(60_000);
    world.settle();
}

#[test]
fn a_volume_of_an_image_ties_its_instance_to_the_data_and_an_image_without_one_fails_over() {
    let mut world = docker_world();
    for name in ["redis", "nginx"] {
        deploy(&mut world, name, "keep_image_volumes: true", ON_N2);
    }
    let service = slot("redis/0").service;
    let digest = |world: &World| world.state.services.get(&service).unwrap().spec.run_digest();
    let before = (world.claim("redis/0").clone(), digest(&world));
    world.instance_on("n2", "redis/0", |it| it.notes.push(InstanceNote::ImageVolume("/data".to_owned())));
    world.settle();
    assert_eq!(world.state.data_home(&slot("redis/0")).unwrap().node, node("n2"));
    assert_eq!((world.claim("redis/0").clone(), digest(&world)), before);
    let again = world.deploy_whole(&describe("redis", "keep_image_volumes: true", ON_N2));
    assert_eq!(world.ask(again).result, Ok(Reply::Unchanged));

    lose_n2(&mut world);
    assert!(!["", "n2"].contains(&world.at("nginx/0").as_str()));
    assert_eq!(world.at("redis/0"), "");
    assert!(world.waits("redis/0").iter().any(|cause| matches!(cause, WaitCause::Data { .. })));
}

#[test]
fn a_move_waits_for_the_check_of_an_image_until_the_node_gives_its_verdict() {
    let mut world = docker_world();
    deploy(&mut world, "web", "init: true", ON_N2);
    world.ask(Command::Migrate { slot: slot("web/0"), to: Some(node("n3")), parent: None });
    for _ in 0..20 {
        world.obey();
        if world.at("web/0") == "n3" {
            break;
        }
        world.step();
    }
    world.instance_on("n3", "web/0", |it| (it.health, it.phase_age) = (Health::Starting, Millis(600_000)));
    world.settle();
    assert_eq!(world.migration(1).phase, MigrationPhase::Verifying);
    world.instance_on("n3", "web/0", |it| it.health = Health::Unhealthy);
    world.settle();
    assert_eq!(world.at("web/0"), "n2");
}

/// Has the common standby of these instances report a recent copy of each.
fn report_copies(world: &mut World, names: &[&str]) {
    let report = |name: &&str| {
        let generation = world.state.data_home(&slot(name)).unwrap().generation;
        let lag = CopyLag::Final(Millis(20_000));
        let copy = Some(StandbyCopy { generation, taken_at: WallMs(0), bytes: 1, path: String::new(), lag });
        StandbyReport { slot: slot(name), copy, failure: None }
    };
    let reports = names.iter().map(report).collect();
    let standby = &world.state.standby_nodes(&slot(names[0]))[0];
    let stored = Arc::make_mut(world.observed.deleted_data.get_mut(standby).unwrap());
    stored.state_folders.as_mut().unwrap().standbys = reports;
}

#[test]
fn services_that_run_together_give_up_writes_only_once_all_can_start() {
    let mut world = docker_world();
    deploy(&mut world, "db", "volumes: ['files:/files']", &format!("{COPIES}\n{ON_N2}"));
    deploy(&mut world, "app", "volumes: ['files:/files']", &format!("{COPIES}\nplacement: {{with: db}}"));
    let standby = world.state.standby_nodes(&slot("db/0"))[0].clone();
    report_copies(&mut world, &["db/0"]);
    lose_n2(&mut world);
    assert_eq!(world.at("db/0"), "");
    assert!(world.waits("db/0").iter().any(|cause| matches!(cause, WaitCause::Data { .. })));

    world.ask(Command::ChangeData(slot("app/0"), DataChange::StartEmpty));
    world.settle();
    assert_eq!(world.at("db/0"), standby.as_str());
}

#[test]
fn the_keepers_behind_a_service_without_data_share_a_standby_and_fail_over_to_it() {
    let mut world = docker_world();
    deploy(&mut world, "front", "init: true", ON_N2);
    for name in ["app", "db"] {
        deploy(
            &mut world,
            name,
            "volumes: ['files:/files']",
            &format!("{COPIES}\nplacement: {{with: front}}"),
        );
    }
    deploy(&mut world, "worker", SHARER, TIES);
    let standbys = world.state.standby_nodes(&slot("app/0")).to_vec();
    assert_eq!((standbys.len(), world.state.standby_nodes(&slot("db/0"))), (1, &standbys[..]));
    assert_eq!(world.state.list_volume_writers(&slot("app/0").service), [&slot("worker/0")]);

    report_copies(&mut world, &["app/0", "db/0"]);
    lose_n2(&mut world);
    for name in ["front/0", "app/0", "db/0"] {
        assert_eq!(world.at(name), standbys[0].as_str(), "{name}");
    }
}

#[test]
fn the_claim_of_a_keeper_with_copies_lasts_as_long_as_a_writer_may_run() {
    let mut world = docker_world();
    deploy(
        &mut world,
        "app",
        "volumes: ['files:/files']",
        &format!("{COPIES}\n{ON_N2}\nstop: {{grace: 1s}}"),
    );
    deploy(&mut world, "worker", SHARER, &format!("{TIES}\nstop: {{grace: 30s}}"));
    let generation = world.claim("app/0").token;
    world.lose("n2");
    world.pass(15_000);
    world.settle();
    assert!(!world.state.has_generation_ended(&slot("app/0"), generation));
    world.pass(30_000);
    world.settle();
    assert!(world.state.has_generation_ended(&slot("app/0"), generation));
}

#[test]
fn only_a_step_that_says_so_starts_beside_a_keeper_that_is_not_healthy() {
    let mut world = docker_world();
    world.sick.extend(NODES.map(node));
    let stays = "restart: {move_after: never}";
    deploy(&mut world, "app", "volumes: ['files:/files']", &format!("{ON_N2}\n{stays}"));
    deploy(&mut world, "late", SHARER, &format!("{TIES}\nrestart: never"));
    deploy(&mut world, "chown", SHARER, &format!("{TIES}\nrestart: never\nstarts: before_keeper"));
    assert_eq!((world.at("late/0").as_str(), world.at("chown/0").as_str()), ("", "n2"));
    assert_eq!(world.state.find_awaited_step(&slot("app/0"), world.claim("app/0")), Some(slot("chown/0")));
}

/// A keeper's claim waits for its writers, and only their relations make the planner stop them.
#[test]
fn a_running_writer_keeps_its_ties_so_that_an_update_of_its_keeper_stops_it() {
    let mut world = docker_world();
    deploy(&mut world, "app", "volumes: ['files:/files']", ON_N2);
    deploy(&mut world, "worker", SHARER, TIES);
    for loose in ["after: [app]", ""] {
        let untie = world.deploy_whole(&describe("worker", "init: true", loose));
        assert!(world.try_ask(untie).result.unwrap_err().to_string().contains("still mounts the volume"));
    }
    let before = ["app/0", "worker/0"].map(|name| world.claim(name).version);
    world.ask(world.deploy_whole(&describe("app", "init: true, volumes: ['files:/files']", ON_N2)));
    deploy(&mut world, "worker", "init: true", TIES);
    assert!(world.claim("app/0").version > before[0] && world.claim("worker/0").version > before[1]);
}

#[test]
fn a_requested_restore_stops_nothing_and_ends_with_the_loss_of_its_node() {
    let mut world = docker_world();
    deploy(&mut world, "db", "volumes: ['files:/files']", ON_N2);
    let token = world.claim("db/0").token;
    let request = DataChange::RequestRestore { wanted: WantedBackup::Latest, if_latest: false };
    world.ask(Command::ChangeData(slot("db/0"), request));
    world.settle();
    assert_eq!(world.claim("db/0").token, token);
    assert!(world.state.find_open_restore(&slot("db/0")).is_some());
    lose_n2(&mut world);
    assert!(world.state.find_open_restore(&slot("db/0")).is_none());
}

/// A stack on n2 whose job is running.
fn start_stack_job() -> World {
    let mut world = docker_world();
    world.ask(Command::RaiseLevel { to: FeatureLevel::V0_13 });
    let owner = "name: shop.stack\ngroup: shop\nstack: {services: [shop-sum], volumes: [{name: files}]}";
    world.ask(world.deploy_whole(&format!("{owner}\n{COPIES}\n{ON_N2}")));
    let deploy = world.deploy_whole(
        "job: shop-sum\ngroup: shop\nexecutor: docker\nneeds: shop.stack\nplacement: {with: shop.stack}\n\
         stop: {grace: 30s}\nspec: {image: a, volumes: ['files:/files'], volumes_in: shop.stack}",
    );
    assert_eq!(deploy.required_level(), FeatureLevel::V0_13);
    world.ask(deploy);
    world.settle();
    assert_eq!(
        Vec::from_iter(world.state.list_slots_to_freeze(&slot("shop.stack/0"))),
        ["shop-sum/0", "shop.stack/0"].map(slot)
    );
    world.ask(Command::SteerJob(slot("shop-sum/0").service, JobAction::Run));
    let run = world.state.open_runs.keys().next().unwrap().clone();
    world.ask(Command::AdvanceRun(RunStep::Begin(run)));
    world.settle();
    assert_eq!(world.at("shop-sum/0"), "n2");
    world
}

#[test]
fn the_run_of_a_job_stops_before_its_stack_and_waits_for_it() {
    let mut world = start_stack_job();
    world.ask(Command::StopService { service: slot("shop.stack/0").service });
    world.step();
    assert_eq!([world.at("shop-sum/0"), world.at("shop.stack/0")], ["", "n2"]);
    world.settle();
    assert_eq!([world.at("shop-sum/0"), world.at("shop.stack/0")], ["", ""]);
}

#[test]
fn the_run_of_a_job_is_stopped_if_its_stack_stops_out_of_order() {
    let mut world = start_stack_job();
    let token = world.claim("shop.stack/0").token;
    world.ask(Command::StopClaim {
        slot: slot("shop.stack/0"),
        token,
        because: String::new(),
        operation: None,
    });
    world.step();
    assert_eq!(world.at("shop-sum/0"), "");
}

#[test]
fn a_stack_does_not_fail_over_while_the_run_of_a_job_may_write() {
    let mut world = start_stack_job();
    let generation = world.claim("shop.stack/0").token;
    world.lose("n2");
    for (wait, has_ended) in [(15_000, false), (60_000, true)] {
        world.pass(wait);
        world.settle();
        assert_eq!(world.state.has_generation_ended(&slot("shop.stack/0"), generation), has_ended);
    }
}

/// A stack on n2 that has a database and no volume.
fn start_database_stack() -> World {
    let mut world = docker_world();
    world.ask(Command::RaiseLevel { to: FeatureLevel::V0_14 });
    let body = ConfigBody { bytes: b"a".to_vec(), sealed_by: None, env_syntax: EnvSyntax::Literal };
    let put = AssetChange::PutConfig { body: Arc::new(body), replaces: None, is_held: false };
    world.ask(Command::ChangeAsset("password".parse().unwrap(), put));
    let server = "name: db\nreplicas: 0\ndatabase: {kind: postgres, password: password}";
    let mut server = parse_service(server, &SpecDefaults::default()).unwrap();
    server.assets.configs.iter_mut().for_each(|config| config.version = 1);
    world.ask(Command::Deploy { spec: Arc::new(server) });
    let owner = "name: shop.stack\nstack: {services: [shop-web]}\nproject_database: db";
    world.ask(world.deploy_whole(&format!("{owner}\n{ON_N2}")));
    world.settle();
    assert_eq!(world.at("shop.stack/0"), "n2");
    world
}

#[test]
fn a_stack_with_only_a_database_fails_over_and_leaves_nothing_to_decide() {
    let mut world = start_database_stack();
    lose_n2(&mut world);
    let now = world.at("shop.stack/0");
    assert!(!["", "n2"].contains(&now.as_str()));
    let data = world.state.data.get(&slot("shop.stack/0")).unwrap();
    assert_eq!(data.home.as_ref().unwrap().node, node(&now));
    assert_eq!(data.displaced, []);
}

#[test]
fn a_stack_with_a_database_waits_for_the_volume_of_an_image_even_if_that_was_empty() {
    for has_entries in [false, true] {
        let mut world = start_database_stack();
        let stack = slot("shop.stack/0");
        let generation = world.state.data_home(&stack).unwrap().generation;
        let found = [("web.image-data".to_owned(), has_entries)].into();
        assert!(world.state.is_first_image_volume(&stack.service, &found));
        world.ask(Command::ChangeData(stack, DataChange::RecordVolumes { generation, found }));
        lose_n2(&mut world);
        assert_eq!(world.at("shop.stack/0"), "");
        assert!(world.waits("shop.stack/0").iter().any(|cause| matches!(cause, WaitCause::Data { .. })));
    }
}
