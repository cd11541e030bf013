//! Measures by the simulator's clock the fixed waits of a release: uptimes and lingers. The time until the leader hears of a
//! change is left out, because only a real node reports it at once.

use std::sync::Arc;

use quorate_import::{ForeignFormat, ImportOptions, InputFile, import_files};
use quorate_model::ids::GroupName;
use quorate_model::spec::{ServiceSpec, SpecDefaults, parse_services};
use quorate_state::command::{Command, ReleaseOrder};
use quorate_state::{ReleaseFate, State};

use super::tests::{build_world, name};
use crate::PlantedBugs;
use crate::host::process::{ServiceBehaviour, SimProcess};
use crate::operator::newest_state;
use crate::script::{ClusterShape, Script};
use crate::world::SimWorld;

const CHECK: &str = "healthcheck: {test: [CMD, ready]}";
const START_FIRST: &str = "deploy: {update_config: {order: start-first}}";

fn find_state(world: &SimWorld) -> &State {
    newest_state(&world.hosts, &world.ctx).unwrap()
}

fn import(world: &SimWorld, tag: &str, web: &[&str], worker: &[&str]) -> Vec<Arc<ServiceSpec>> {
    let join = |keys: &[&str]| Vec::from_iter(keys.iter().copied().chain(["restart: always"])).join(", ");
    let (web, worker) = (join(web), join(worker));
    let common = format!("image: 'shop:{tag}', volumes: ['files:/files']");
    let text = format!(
        "name: shop\nvolumes: {{files: {{}}}}\nservices:\n  migrate: {{{common}}}\n  worker: {{{common}, {worker}}}\n  \
         web: {{{common}, {web}, {CHECK}, expose: [80], x-quorate: {{host: shop.example}}, \
         depends_on: {{migrate: {{condition: service_completed_successfully}}}}}}"
    );
    let deployed = find_state(world).services.values().map(|it| ServiceSpec::clone(&it.spec)).collect();
    let options = ImportOptions { deployed, ..ImportOptions::default() };
    let file = InputFile { path: String::new(), text };
    let imported = import_files(ForeignFormat::Compose, &[file], &options, None).unwrap();
    imported.services.into_iter().map(Arc::new).collect()
}

/// True while a container of the server or the worker waits for its uptime, or still runs after its stop order.
fn is_waiting(world: &SimWorld) -> bool {
    let is_stopping = |process: &SimProcess| {
        let mut claims = find_state(world).claims_of(&process.slot.service);
        claims.any(|(_, claim)| claim.token == process.token && claim.stop.is_some())
    };
    let processes = world.hosts.iter().flat_map(|host| &host.processes);
    processes
        .filter(|process| ["shop-web", "shop-worker"].contains(&process.slot.service.as_str()))
        .any(|process| process.ready_us > world.ctx.now_us || is_stopping(process))
}

/// Returns the milliseconds of the release's waits. Waits that overlap count once.
fn release(world: &mut SimWorld, number: u64, specs: Vec<Arc<ServiceSpec>>) -> u64 {
    let group: GroupName = "shop".parse().unwrap();
    let deploy = Command::DeployRelease { specs, order: Box::new(ReleaseOrder::new(group.clone())) };
    world.operator.add_request(&mut world.ctx, deploy, None);
    let mut waited_us = 0;
    while find_state(world).find_release(&group, number).is_none_or(|it| it.fate != ReleaseFate::Done) {
        assert!(world.is_running(), "{:?}", world.violation());
        let waits_since = is_waiting(world).then_some(world.ctx.now_us);
        world.run_next_event();
        waited_us += waits_since.map_or(0, |since_us| world.ctx.now_us - since_us);
    }
    waited_us / 1_000
}

fn measure_wait(web: &[&str], worker: &[&str]) -> u64 {
    let shape = ClusterShape { hosts: 1, ..ClusterShape::default() };
    let mut world = build_world(Script::new(shape, &[]), PlantedBugs::default());
    world.ctx.has_releases = true;
    for (service, work_ms) in [("shop-migrate", 400), ("shop-web", 0), ("shop-worker", 0)] {
        world
            .ctx
            .behaviours
            .insert(name(service), ServiceBehaviour { work_ms, ..ServiceBehaviour::default() });
    }
    while world.ctx.now_us < 2_500_000 {
        world.run_next_event();
    }
    let front = parse_services("name: front\nfront: {role: single}", &SpecDefaults::default()).unwrap();
    let specs = front.into_iter().map(Arc::new).collect();
    world.operator.add_request(&mut world.ctx, Command::DeployServices { specs }, None);
    let first = import(&world, "1", web, worker);
    release(&mut world, 1, first);
    assert!(find_state(&world).services.contains_key(&name("front")));
    world.ctx.has_real_waits = true;
    let second = import(&world, "2", web, worker);
    release(&mut world, 2, second)
}

#[test]
fn a_release_with_a_step_a_server_and_a_worker_waits_at_most_two_seconds() {
    let listening = [CHECK, "expose: [9100]"];
    let waits = [
        measure_wait(&[START_FIRST], &[CHECK]),
        measure_wait(&[START_FIRST], &[CHECK, START_FIRST]),
        measure_wait(&[START_FIRST], &listening),
        measure_wait(&[], &[CHECK]),
        measure_wait(&[], &listening),
    ];
    // Less than the worker's second of uptime would let one that crashes at once pass.
    assert!(waits.iter().all(|wait| (1_000..=2_000).contains(wait)), "{waits:?}");
}

/// Nothing overlaps here, because the server must stay untouched if the worker fails.
#[test]
fn a_server_that_stops_first_waits_for_a_worker_that_starts_first() {
    let wait = measure_wait(&[], &[CHECK, START_FIRST]);
    assert!((2_000..=2_400).contains(&wait), "{wait}");
}

#[test]
fn a_worker_without_a_check_adds_only_the_uptime_that_stands_in_for_one() {
    let waits = [measure_wait(&[START_FIRST], &[]), measure_wait(&[], &[])];
    assert!(waits.iter().all(|wait| (5_000..=6_000).contains(wait)), "{waits:?}");
}
