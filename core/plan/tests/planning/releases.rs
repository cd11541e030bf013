//! Releases of a project with a database, a migration, a web server that starts first, and a worker.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_model::asset::{ConfigBody, Digest};
use quorate_model::env_file::EnvSyntax;
use quorate_model::ids::Version;
use quorate_model::image::WantedImage;
use quorate_model::level::FeatureLevel;
use quorate_model::observation::{
    Health, InstanceNote, InstancePhase, SupplyReport, SupplyStage, Unavailable,
};
use quorate_model::spec::{ExecutorKind, OnFailure, ServiceSpec, SpecDefaults, Workload, parse_services};
use quorate_state::command::{AssetChange, Command, OneOffOrder, ReleaseOrder, SeparatedVersion};
use quorate_state::plan_report::ChoiceAction;
use quorate_state::{FormSecret, PartSource, ReferringForm, ReleaseFate, Reply, State, codec};

use crate::ended_runs::ends;
use crate::world::{World, node, slot};

const FIRST: &str = "db:1 migrate:1 web:1 worker:1";
const SECOND: &str = "db:1 migrate:2 web:2 worker:2";

/// Each image is named after its service.
fn release(images: &str) -> Command {
    let describe = |image: &str| {
        let (name, _) = image.split_once(':').unwrap();
        let after = if images.contains("migrate") { "migrate" } else { "db" };
        let keys = match name {
            "db" => "update: {on_failure: hold, canary: 0, healthy_for: 0s}".to_owned(),
            "migrate" => "after: db, restart: never".to_owned(),
            "web" => format!("after: {after}, update: {{order: overlap, canary: 0, healthy_for: 0s}}"),
            _ => format!("after: {after}"),
        };
        let placement = "placement: {affinity: [{constraint: 'node == n2', weight: 100}]}";
        format!(
            "{{name: {name}, group: shop, executor: docker, spec: {{image: '{image}'}}, {placement}, {keys}}}"
        )
    };
    let text = Vec::from_iter(images.split(' ').map(describe)).join("\n---\n");
    let specs = parse_services(&text, &SpecDefaults::default()).unwrap().into_iter().map(Arc::new).collect();
    Command::DeployRelease { specs, order: Box::new(ReleaseOrder::new("shop".parse().unwrap())) }
}

pub fn rollback(to: Option<u64>) -> Command {
    Command::RollBack { service: "shop".parse().unwrap(), to: to.map(Version) }
}

pub fn carry_out(world: &mut World, command: Command) {
    world.ask(command);
    world.settle();
}

pub fn end_migration(world: &mut World, code: i32) {
    world.instance_on(&world.at("migrate/0"), "migrate/0", ends(code, 0, 1));
    world.settle();
}

fn with_release(images: &str) -> World {
    let mut world = World::of_this_release(&["n1", "n2", "n3"]);
    ["n1", "n2", "n3"].iter().for_each(|name| world.executor(name, ExecutorKind::Docker, None));
    world.ask(Command::RaiseLevel { to: FeatureLevel::NEWEST });
    world.ask(Command::SetOnFailure(OnFailure::RollBack));
    carry_out(&mut world, release(images));
    if images.contains("migrate") {
        assert_eq!(running(&world), "db:1 migrate:1");
        end_migration(&mut world, 0);
    }
    assert_eq!(fate(&world), (1, ReleaseFate::Done));
    world.log.clear();
    world
}

pub fn running(world: &World) -> String {
    let images = world.state.services.iter().flat_map(|(name, service)| {
        let specs = world.state.claims_of(name).map(|(_, claim)| service.spec_of(claim.version));
        specs.map(|spec| WantedImage::of_service(spec).unwrap().name)
    });
    Vec::from_iter(images).join(" ")
}

pub fn fate(world: &World) -> (u64, ReleaseFate) {
    let (number, release) = world.state.releases_of(&"shop".parse().unwrap()).next().unwrap();
    (number, release.fate)
}

/// The starts and stops since the last call.
pub fn take_changes(world: &mut World) -> String {
    let changes = world.log.drain(..).filter_map(|command| match command {
        Command::Grant { slot, .. } => Some(format!("+{slot}")),
        Command::StopClaim { slot, .. } => Some(format!("-{slot}")),
        _ => None,
    });
    Vec::from_iter(changes).join(" ")
}

/// Finishes the migration, and stops planning at the grant of the new web server.
fn start_spare(world: &mut World, health: Health) {
    world.instance_on(&world.at("migrate/0"), "migrate/0", ends(0, 0, 1));
    while world.at("web/1").is_empty() {
        assert!(!world.step().is_empty());
        world.obey();
    }
    world.instance_on("n2", "web/1", |instance| instance.health = health);
    world.settle();
}

fn kill_host(world: &mut World) {
    world.lose("n2");
    carry_out(world, Command::AttestDead { node: node("n2"), reason: "it is off".to_owned() });
}

#[test]
fn a_release_runs_its_step_then_starts_the_web_server_once_and_replaces_the_worker_last() {
    let mut world = with_release(FIRST);
    carry_out(&mut world, release(SECOND));
    assert_eq!(codec::decode_state(&codec::encode_state(&world.state)).unwrap(), world.state);
    end_migration(&mut world, 0);
    assert_eq!(take_changes(&mut world), "+migrate/0 -migrate/0 +web/1 -web/0 -worker/0 +worker/0");
    assert_eq!(fate(&world), (2, ReleaseFate::Done));
    carry_out(&mut world, Command::Restart { service: "web".parse().unwrap() });
    assert_eq!(take_changes(&mut world), "+web/0 -web/1");
    carry_out(&mut world, release(SECOND));
    assert_eq!(fate(&world).0, 2);
}

#[test]
fn the_release_of_a_project_that_is_being_deleted_is_neither_held_nor_done() {
    let mut world = with_release(FIRST);
    carry_out(&mut world, release(SECOND));
    world.log.clear();
    for name in ["worker", "web", "migrate", "db"] {
        world.ask(Command::DeleteService { service: name.parse().unwrap() });
    }
    world.settle();
    assert!(!world.log.iter().any(|it| matches!(it, Command::AdvanceRelease { .. })), "{:?}", world.log);
    assert!(world.state.services.is_empty() && world.state.candidates.is_empty());
}

#[test]
fn after_a_failed_step_the_last_release_serves_and_fails_over() {
    for first in [FIRST, "db:1 web:1 worker:1"] {
        let mut world = with_release(first);
        carry_out(&mut world, release(SECOND));
        end_migration(&mut world, 1);
        assert_eq!(take_changes(&mut world), "+migrate/0 -migrate/0");
        assert_eq!(fate(&world), (2, ReleaseFate::TakenBack));
        kill_host(&mut world);
        assert_eq!(running(&world), "db:1 web:1 worker:1");
        assert_eq!(world.ask(rollback(None)).result, Ok(Reply::Unchanged));
    }
}

#[test]
fn while_a_step_runs_the_last_release_fails_over_and_no_command_cuts_the_step_short() {
    let mut world = with_release(FIRST);
    carry_out(&mut world, release(SECOND));
    kill_host(&mut world);
    assert_eq!(running(&world), "db:1 migrate:2 web:1 worker:1");
    assert!(world.try_ask(release(FIRST)).result.is_err());
    assert!(world.try_ask(rollback(None)).result.is_err());
    let step = world.claim("migrate/0").clone();
    carry_out(&mut world, Command::Drain { node: step.node.clone(), max_in_flight: 2 });
    assert_eq!(world.claim("migrate/0"), &step);
    carry_out(&mut world, Command::StopService { service: slot("migrate/0").service });
    assert_eq!(fate(&world), (2, ReleaseFate::TakenBack));
    assert_eq!(running(&world), "db:1 web:1 worker:1");
}

#[test]
fn a_step_that_is_restarted_while_it_runs_ends_first_and_then_runs_again() {
    let mut world = with_release(FIRST);
    carry_out(&mut world, release(SECOND));
    carry_out(&mut world, Command::Restart { service: slot("migrate/0").service });
    assert_eq!(take_changes(&mut world), "+migrate/0");
    end_migration(&mut world, 0);
    end_migration(&mut world, 0);
    assert_eq!(fate(&world), (2, ReleaseFate::Done));
}

#[test]
fn a_release_waits_for_an_engine_that_does_not_answer() {
    let mut world = with_release("db:1 web:1");
    silence_engine(&mut world);
    carry_out(&mut world, release("db:1 web:2"));
    assert_eq!(fate(&world), (2, ReleaseFate::Running));
    world.executor("n2", ExecutorKind::Docker, None);
    world.settle();
    assert_eq!(running(&world), "db:1 web:2");
}

fn silence_engine(world: &mut World) {
    let silent = Unavailable { why: "no answer".to_owned(), remedy: "start it".to_owned() };
    world.executor("n2", ExecutorKind::Docker, Some(silent));
}

#[test]
fn a_release_stops_nothing_while_the_engine_could_not_start_its_successor() {
    let mut world = with_release(FIRST);
    carry_out(&mut world, release("db:1 migrate:2 web:1 worker:2"));
    take_changes(&mut world);
    silence_engine(&mut world);
    end_migration(&mut world, 0);
    assert_eq!(take_changes(&mut world), "-migrate/0");
    assert!(format!("{:?}", world.plan().waiting).contains("AwaitsEngine"));
    world.executor("n2", ExecutorKind::Docker, None);
    world.settle();
    assert_eq!((fate(&world), running(&world).as_str()), ((2, ReleaseFate::Done), "db:1 web:1 worker:2"));
}

#[test]
fn a_step_stays_with_its_silent_engine_while_a_server_that_cannot_start_moves() {
    for phase in [InstancePhase::Starting, InstancePhase::Unknown("no exit code".to_owned())] {
        let mut world = with_release(FIRST);
        carry_out(&mut world, release(SECOND));
        silence_engine(&mut world);
        for name in ["migrate/0", "worker/0"] {
            world.instance_on("n2", name, |instance| (instance.phase, instance.pid) = (phase.clone(), None));
        }
        world.pass(20_000);
        world.settle();
        assert_eq!((fate(&world), world.at("migrate/0").as_str()), ((2, ReleaseFate::Running), "n2"));
        assert_ne!(world.at("worker/0"), "n2");
    }
}

#[test]
fn a_web_server_that_fails_its_check_touches_nothing_that_serves() {
    let mut world = with_release(FIRST);
    carry_out(&mut world, release(SECOND));
    start_spare(&mut world, Health::Unhealthy);
    assert_eq!(take_changes(&mut world), "+migrate/0 -migrate/0 +web/1 -web/1");
    assert_eq!(fate(&world), (2, ReleaseFate::TakenBack));
}

#[test]
fn an_image_that_cannot_be_had_fails_the_release_before_its_step() {
    let mut world = with_release(FIRST);
    world.ask(release(SECOND));
    let wanted = world.state.list_awaited_supplies(&node("n2"));
    let key = wanted.iter().find(|it| it.supply.describe().contains("worker")).unwrap().supply.key();
    let failed =
        SupplyReport { key, tried_at: world.state.revision, stage: SupplyStage::Failed("no tag".to_owned()) };
    world.reports("n2", |report| report.supplies = Some(vec![failed]));
    world.settle();
    assert_eq!(take_changes(&mut world), "");
    assert_eq!(fate(&world), (2, ReleaseFate::TakenBack));
}

#[test]
fn an_upgraded_database_holds_a_failed_release_until_an_operator_acts() {
    for takes_back in [true, false] {
        let mut world = with_release(FIRST);
        carry_out(&mut world, release("db:2 migrate:2 web:2 worker:2"));
        end_migration(&mut world, 1);
        carry_out(&mut world, release("db:2 migrate:3 web:3 worker:3"));
        end_migration(&mut world, 1);
        assert_eq!(fate(&world), (3, ReleaseFate::Held));
        kill_host(&mut world);
        assert_eq!(running(&world), "db:2 web:1 worker:1");
        if takes_back {
            carry_out(&mut world, rollback(None));
            assert_eq!(running(&world), "db:1 web:1 worker:1");
        } else {
            carry_out(&mut world, release("db:2 migrate:3 web:3 worker:3"));
            end_migration(&mut world, 0);
            assert_eq!(running(&world), "db:2 web:3 worker:3");
        }
        assert!(world.state.candidates.is_empty());
    }
}

#[test]
fn a_held_release_is_one_decision_about_the_whole_project() {
    let mut world = with_release(FIRST);
    carry_out(&mut world, release("db:2 migrate:2 web:2 worker:2"));
    end_migration(&mut world, 1);
    world.instance_on("n2", "db/0", |instance| instance.health = Health::Unhealthy);
    let verdicts = quorate_detect::detect(&world.observed, &world.state);
    let decisions = quorate_plan::Planner::default().list_decisions(&world.state, &world.observed, &verdicts);
    let actions = Vec::from_iter(decisions.iter().flat_map(|it| &it.choices).map(|it| it.action.clone()));
    assert_eq!(actions, [ChoiceAction::RollBack { service: "shop".parse().unwrap() }, ChoiceAction::Wait]);
}

#[test]
fn a_rollback_undoes_the_last_deploy_and_runs_no_step() {
    let mut world = with_release("db:1 migrate:1 web:1");
    carry_out(&mut world, release("db:2 migrate:2 web:2"));
    end_migration(&mut world, 0);
    carry_out(&mut world, release("db:2 migrate:2 web:2 worker:2"));
    world.log.clear();
    carry_out(&mut world, rollback(None));
    assert_eq!(take_changes(&mut world), "-worker/0");
    assert!(world.try_ask(rollback(None)).result.is_err());
    carry_out(&mut world, rollback(Some(1)));
    assert_eq!(take_changes(&mut world), "-db/0 +db/0 +web/0 -web/1");
    assert_eq!(running(&world), "db:1 web:1");
    assert_eq!(fate(&world), (5, ReleaseFate::Done));
}

#[test]
fn the_two_instances_of_an_exclusive_service_share_their_node_through_a_drain_and_a_failover() {
    for is_drained in [true, false] {
        let mut world = with_release(FIRST);
        carry_out(&mut world, release(SECOND));
        start_spare(&mut world, Health::Starting);
        assert!(world.state.find_rival_claim(&slot("web/1"), &node("n1")).is_some());
        if is_drained {
            carry_out(&mut world, Command::Drain { node: node("n2"), max_in_flight: 2 });
            assert_eq!(world.at("web/0"), world.at("web/1"));
            world.recover_instances();
            world.settle();
        } else {
            kill_host(&mut world);
        }
        assert_eq!(running(&world), "db:1 web:2 worker:2");
        assert_eq!(world.state.claims_on_node(&node("n2")).count(), 0);
    }
}

#[test]
fn a_plan_during_a_step_says_that_the_deploy_would_wait() {
    let mut world = with_release(FIRST);
    carry_out(&mut world, release(SECOND));
    let mut third = release("db:1 migrate:3 web:3 worker:3");
    if let Command::DeployRelease { order, .. } = &mut third {
        order.replaces = Some(2);
    }
    let preview = world.preview(third.clone());
    assert_eq!(preview.rejected, None);
    assert_eq!(preview.waiting, ["the whole deploy, because release 2 of shop is running its step migrate"]);
    assert!(preview.actions.is_empty() && preview.digest.is_empty());
    assert!(world.try_ask(third).result.is_err());
}

#[test]
fn the_other_slot_of_a_pair_succeeds_only_an_instance_that_has_stopped() {
    let mut world = with_release(FIRST);
    carry_out(&mut world, release(SECOND));
    start_spare(&mut world, Health::Starting);
    assert_eq!(world.state.find_successor_slot(&slot("web/0")), None);
    world.recover_instances();
    world.settle();
    assert_eq!(world.state.find_successor_slot(&slot("web/0")), Some(slot("web/1")));
    assert_eq!(world.state.find_successor_slot(&slot("web/1")), None);
}

#[test]
fn a_rollback_announces_that_a_required_service_stays() {
    let mut world = with_release("db:1 web:1");
    carry_out(&mut world, release("db:1 web:1 cache:1 worker:1"));
    world.deploy("name: report\nafter: cache\n");
    let [cache, report, worker] = ["cache/0", "report/0", "worker/0"].map(|text| slot(text).service);
    let plan = world.state.plan_project_rollback(&"shop".parse().unwrap(), None).unwrap();
    assert_eq!(plan.still_required.get(&cache), Some(&report));
    assert_eq!(Vec::from_iter(&plan.removed), [&worker]);
    carry_out(&mut world, rollback(None));
    assert!(!world.at("cache/0").is_empty() && world.state.claims_of(&worker).next().is_none());
}

#[test]
fn only_a_release_that_goes_back_by_itself_runs_its_step_before_the_standby_is_ready() {
    for (images, expected) in
        [("db:1 migrate:2 web:2 worker:1", true), ("db:2 migrate:2 web:2 worker:1", false), (SECOND, false)]
    {
        let mut world = with_release(FIRST);
        world.ask(release(images));
        let candidate = world.state.candidates.values().next().unwrap();
        assert_eq!(world.state.is_led_by_steps(candidate), expected, "{images}");
    }
}

#[test]
fn a_release_stops_nothing_that_a_cordon_keeps_from_starting_again() {
    let mut world = with_release("db:1 worker:1");
    for name in ["n1", "n2", "n3"] {
        world.ask(Command::Cordon { node: node(name), on: true });
    }
    carry_out(&mut world, release("db:2 worker:2"));
    assert_eq!(take_changes(&mut world), "");
    assert_eq!(fate(&world), (2, ReleaseFate::TakenBack));
}

#[test]
fn the_same_file_gives_the_failing_instance_of_a_held_release_a_new_attempt() {
    for (health, notes) in
        [(Health::Unhealthy, vec![]), (Health::Healthy, vec![InstanceNote::ClosedPort(80)])]
    {
        let mut world = with_release("db:1 worker:1");
        world.ask(release("db:2 worker:1"));
        while !running(&world).contains("db:2") {
            assert!(!world.step().is_empty());
            world.obey();
        }
        world.instance_on(&world.at("db/0"), "db/0", |it| (it.health, it.notes) = (health, notes.clone()));
        world.settle();
        assert_eq!(fate(&world), (2, ReleaseFate::Held));
        world.log.clear();
        carry_out(&mut world, release("db:2 worker:1"));
        assert_eq!(take_changes(&mut world), "-db/0 +db/0");
        assert_eq!(fate(&world), (3, ReleaseFate::Done));
    }
}

fn put_secret(world: &mut World, name: &str, content: u8) {
    let body =
        ConfigBody { bytes: vec![content], sealed_by: Some(Digest([1; 32])), env_syntax: EnvSyntax::Literal };
    let change = AssetChange::PutConfig { body: Arc::new(body), replaces: None, is_held: true };
    world.ask(Command::ChangeAsset(name.parse().unwrap(), change));
}

/// Releases one container with this image, variable and configurations.
fn release_with(world: &mut World, image: u32, key: &str, configs: &str) {
    let text = format!(
        "{{name: web, group: shop, executor: docker, configs: [{configs}], \
         spec: {{image: 'web:{image}', environment: {{KEY: '{key}'}}}}}}"
    );
    let mut spec = parse_services(&text, &SpecDefaults::default()).unwrap().remove(0);
    spec.assets = world.state.pin_assets(&spec.name, &spec.assets).unwrap();
    let order = Box::new(ReleaseOrder::new("shop".parse().unwrap()));
    carry_out(world, Command::DeployRelease { specs: vec![Arc::new(spec)], order });
}

fn list_configs(world: &World) -> Vec<String> {
    let configs = &world.state.services.get(&slot("web/0").service).unwrap().spec.assets.configs;
    configs.iter().map(|config| format!("{}@{}", config.name, config.version)).collect()
}

#[test]
fn a_rollback_keeps_todays_secrets_unless_it_is_asked_for_the_earlier_ones() {
    let mut world = with_release("db:1 web:1");
    for (image, content) in [(2, 1), (3, 2), (3, 3)] {
        ["shop-env", "shop-key"].iter().for_each(|name| put_secret(&mut world, name, content));
        release_with(&mut world, image, "", "{name: shop-env, as: env}, shop-key");
    }
    // As a failed release leaves it.
    put_secret(&mut world, "shop-key", 4);
    assert!(world.state.plan_project_rollback(&"shop".parse().unwrap(), None).unwrap().members.is_empty());
    carry_out(&mut world, rollback(Some(2)));
    assert_eq!(list_configs(&world), ["shop-env@1", "shop-env@3", "shop-key@3"]);
    carry_out(
        &mut world,
        Command::RollBackWithValues { service: "shop".parse().unwrap(), to: Some(Version(3)) },
    );
    assert_eq!(list_configs(&world), ["shop-env@2", "shop-key@2"]);
    let reverts = |number: u64| world.state.reverts_secrets(&"shop".parse().unwrap(), number);
    assert_eq!([reverts(4), reverts(5), reverts(6)], [false, false, true]);

    // Today's values are those that run, although others were stored later.
    for number in [2, 4, 2] {
        carry_out(&mut world, rollback(Some(number)));
        assert!(
            list_configs(&world).ends_with(&["shop-env@2".to_owned(), "shop-key@2".to_owned()]),
            "{:?}",
            list_configs(&world)
        );
    }
}

#[test]
fn a_rollback_brings_a_mounted_folder_back_although_it_is_encrypted() {
    let mut world = with_release("db:1 web:1");
    for content in [1, 2] {
        put_secret(&mut world, "shop-site", content);
        release_with(&mut world, 2, "", "{name: shop-site, as: folder, path: /site}");
    }
    carry_out(&mut world, rollback(None));
    assert_eq!(list_configs(&world), ["shop-site@1"]);
}

/// Proposes what a node would, for the versions whose `KEY` begins with `db:`. Each password has a secret of its own.
fn separate_values(world: &mut World) {
    let name = slot("web/0").service;
    let remembered = world.state.list_remembered_specs(&name);
    let versions = remembered.into_iter().filter_map(|(at, spec)| {
        let mut referring = ServiceSpec::clone(spec);
        let Workload::Container(container) = &mut referring.workload else { return None };
        let plain = container.environment.insert("KEY".to_owned(), "db:${KEY}".to_owned())?;
        let bytes = plain.strip_prefix("db:")?.to_uppercase().into_bytes();
        let content =
            Arc::new(ConfigBody { bytes, sealed_by: Some(Digest([1; 32])), env_syntax: EnvSyntax::Literal });
        let secrets = vec![FormSecret { name: "earlier".parse().unwrap(), path: None, content }];
        let form = ReferringForm {
            texts: referring.read_texts(),
            sources: Vec::new(),
            emptied: Vec::new(),
            secrets,
        };
        Some(SeparatedVersion { digest: State::key_plain_texts(spec).1, at, form })
    });
    world.ask(Command::SeparateValues(name.clone(), versions.collect()));
}

fn list_plain_keys(world: &World) -> BTreeSet<String> {
    let remembered = world.state.list_remembered_specs(&slot("web/0").service);
    let keys = remembered.iter().filter_map(|(_, spec)| spec.workload.environment()?.get("KEY"));
    keys.filter(|text| !text.contains('$')).cloned().collect()
}

#[test]
fn the_upgrade_separates_the_values_of_all_versions_and_no_rollback_revives_them() {
    let mut world = World::of_this_release(&["n1"]);
    world.executor("n1", ExecutorKind::Docker, None);
    for (image, key) in [(1, "db:first"), (2, "db:second"), (3, "db:third")] {
        release_with(&mut world, image, key, "");
    }
    world.ask(Command::RaiseLevel { to: FeatureLevel::V0_14 });
    world.log.clear();
    separate_values(&mut world);
    world.settle();
    assert_eq!(take_changes(&mut world), "");
    assert_eq!(list_plain_keys(&world), ["db:third".to_owned()].into());

    carry_out(&mut world, rollback(Some(1)));
    assert_eq!(list_configs(&world), ["earlier@1", "earlier@3"]);
    assert!(list_plain_keys(&world).is_empty() && world.state.plain_texts.is_empty());

    // The later of two rollbacks has to keep the order of the secrets that the first one has combined.
    put_secret(&mut world, "variables", 1);
    release_with(&mut world, 4, "db:${KEY}", "{name: variables, as: values}");
    for number in [1, 2, 3] {
        carry_out(&mut world, rollback(Some(number)));
        assert_eq!(list_configs(&world).last().unwrap(), "variables@1", "{:?}", list_configs(&world));
    }
    carry_out(
        &mut world,
        Command::RollBackWithValues { service: "shop".parse().unwrap(), to: Some(Version(2)) },
    );
    assert_eq!(list_configs(&world), ["earlier@2"]);

    // Since that level, a plain text is no secret, so a rollback has to restore it.
    release_with(&mut world, 5, "db:plain", "");
    release_with(&mut world, 6, "db:${KEY}", "{name: variables, as: values}");
    separate_values(&mut world);
    carry_out(&mut world, rollback(None));
    assert!(list_configs(&world).is_empty());
}

#[test]
fn a_rollback_keeps_todays_secret_file_under_another_name() {
    let mut world = with_release("db:1 web:1");
    for (image, name) in [(2, "shop-old"), (3, "shop-new")] {
        put_secret(&mut world, name, 1);
        release_with(&mut world, image, "", &format!("{{name: {name}, path: /key}}"));
    }
    carry_out(&mut world, rollback(None));
    assert_eq!(list_configs(&world), ["shop-new@1"]);
}

/// The values of the release variables for each claim, which an agent has to find in its part too.
fn list_release_values(world: &World) -> String {
    let state = &world.state;
    let source = PartSource::new(Arc::new(state.clone()));
    let claims = state.services.keys().flat_map(|name| state.claims_of(name));
    let values = claims.map(|(slot, claim)| {
        let variables = state.list_release_variables(&slot.service, claim.version);
        let part = source.cut_part(&claim.node, &Arc::default());
        assert_eq!(part.list_release_variables(&slot.service, claim.version), variables);
        format!(
            "{}={}",
            slot.service,
            Vec::from_iter(variables.into_iter().map(|(_, value)| value)).join("@")
        )
    });
    Vec::from_iter(values).join(" ")
}

#[test]
fn each_start_gets_the_release_and_the_commit_of_its_own_version() {
    let with_commit = |images, commit: &str| {
        let Command::DeployRelease { specs, mut order } = release(images) else { unreachable!() };
        order.commit = Some(commit.to_owned());
        Command::DeployRelease { specs, order }
    };
    let mut world = with_release(FIRST);
    carry_out(&mut world, with_commit(SECOND, "b"));
    assert_eq!(list_release_values(&world), "db=1 migrate=2@b web=1 worker=1");
    end_migration(&mut world, 0);
    assert_eq!(list_release_values(&world), "db=2@b web=2@b worker=2@b");
    let third = "db:1 migrate:3 web:3 worker:3";
    carry_out(&mut world, with_commit(third, "c"));
    end_migration(&mut world, 1);
    assert_eq!(list_release_values(&world), "db=2@b web=2@b worker=2@b");
    carry_out(&mut world, with_commit(third, "d"));
    end_migration(&mut world, 0);
    carry_out(&mut world, rollback(None));
    assert_eq!(list_release_values(&world), "db=5@b web=5@b worker=5@b");
    for (session_key, release, expected) in [(1, None, ["5", "b"]), (2, Some(4), ["4", "d"])] {
        let order = OneOffOrder { service: slot("web/0").service, release, command: Vec::new(), session_key };
        world.ask(Command::StartOneOff(order.into()));
        let name = format!("web.exec-{session_key}").parse().unwrap();
        let variables =
            world.state.list_release_variables(&name, world.state.services.get(&name).unwrap().version);
        assert_eq!(Vec::from_iter(variables.iter().map(|(_, value)| value)), expected);
    }
}
