//! A shop of web server, worker and PostgreSQL goes from `docker compose up` on one host to a cluster of three, each host
//! with its own Docker engine. It is judged by the orders that it confirmed to a client. `tests/long.sh stack` runs this
//! test, and the lanes leave it out.

mod customer;
mod registry;

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use quorate_rig::parts::require;
use quorate_rig::wait::await_within;
use serde_json::Value;

use self::customer::Customer;
use self::registry::{FAST, SLOW, SLOW_PULL, ShopRegistry};
use super::fleet::{Fleet, HOSTS};
use super::host::SHARED;
use super::stack::SITE;
use crate::partition::lab::address;

const COMPOSE_FILE: &str = include_str!("compose.yaml");
const PROJECT: &str = "/srv/shop";
const FAILOVER: &str = "x-quorate:\n  copies: 1\n  max_loss: 5m\n  address: 10.61.1.50\n";
const MAX_LOSS: Duration = Duration::from_secs(300);
/// Long enough for a slow pull and for two health checks of an image, on a busy machine.
const PATIENCE: Duration = Duration::from_secs(300);
const STACK: &str = "shop.stack/0";

/// Puts Docker's Compose plugin where the client finds it, and the project where an administrator would.
const PREPARE_PROJECT: &str = r#"
mkdir -p ~root/.docker/cli-plugins "$1"
ln -s "$0/docker-compose" ~root/.docker/cli-plugins/
cp "$0/compose.yaml" "$1/"
"#;
const DIGEST_VOLUMES: &str =
    r#"cd "$(docker info -f '{{.DockerRootDir}}')/volumes" && tar -c --sort=name -- */_data | sha256sum"#;

fn install_engines(fleet: &Fleet) {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/parts/foreign.sh");
    let built = Command::new(script).args(["imports", "--built"]).output().unwrap();
    require("imports", built.status.success());
    require("docker", Path::new("/usr/sbin/dockerd").exists());
    let programs = String::from_utf8(built.stdout).unwrap();
    fs::copy(Path::new(programs.trim()).join("docker-compose"), fleet.shared("docker-compose")).unwrap();
    let engine = fleet.share("engine.sh", include_str!("engine.sh"));
    for host in &fleet.hosts {
        host.done(&[&engine, FAST, SLOW]);
    }
}

fn run_in_project(fleet: &Fleet, line: &str) -> Result<String, String> {
    fleet.hosts[0].run(&["sh", "-c", &format!("cd {PROJECT} && {line} 2>&1")])
}

/// Waits until all three containers are healthy on one host other than `not_on`, and returns that host.
#[track_caller]
fn await_shop(fleet: &Fleet, viewer: usize, not_on: Option<usize>) -> usize {
    await_within(PATIENCE, "the shop is healthy on one host", || {
        let mut rows = fleet.list(viewer, "instances")?;
        rows.retain(|row| ["shop-db", "shop-web", "shop-worker"].iter().any(|name| row["service"] == *name));
        let node = rows.first().map_or(Value::Null, |row| row["node"].clone());
        let is_whole =
            rows.len() == 3 && rows.iter().all(|row| row["health"] == "healthy" && row["node"] == node);
        let host = node.as_str().and_then(|name| fleet.find_host(name));
        let states = rows.iter().map(|row| format!("{} {} {}", row["slot"], row["node"], row["state"]));
        host.filter(|at| is_whole && Some(*at) != not_on).ok_or_else(|| Vec::from_iter(states).join(", "))
    })
}

fn read_data_row(fleet: &Fleet, viewer: usize, instance: &str) -> Result<Value, String> {
    let rows = fleet.list(viewer, "state")?;
    rows.iter().find(|row| row["instance"] == instance).cloned().ok_or_else(|| format!("{rows:?}"))
}

#[track_caller]
fn await_standbys(fleet: &Fleet, viewer: usize) {
    await_within(PATIENCE, "a standby has a copy", || {
        let row = read_data_row(fleet, viewer, STACK)?;
        let is_ready = row["standbys"][0]["within_max_loss"] == true && row["standby_trouble"].is_null();
        if is_ready { Ok(()) } else { Err(row.to_string()) }
    });
}

#[test]
#[ignore = "long: tests/long.sh stack"]
fn a_compose_stack_brings_its_data_and_survives_a_drain_a_reboot_and_a_dead_host() {
    // In memory, every standby copy would have to read the whole database while it is frozen.
    let mut fleet = Fleet::with_package_in(Path::new("/var/tmp"));
    install_engines(&fleet);
    let _registry = ShopRegistry::start(&fleet);
    fleet.hosts[0].done(&[&fleet.share("images.sh", include_str!("images.sh")), FAST]);
    fleet.share("compose.yaml", COMPOSE_FILE);
    fleet.hosts[0].done(&["sh", "-ec", PREPARE_PROJECT, SHARED, PROJECT]);
    let began = Instant::now();
    run_in_project(&fleet, "docker compose up --detach").unwrap();
    assert!(began.elapsed() >= SLOW_PULL, "the worker's image has to be slow to pull");
    let customer = Customer::start(&fleet.lab, address(0, 0));
    customer.await_orders(20);
    let worker = customer.ask("worker");

    fleet.form("");
    run_in_project(&fleet, &format!("printf '{FAILOVER}' >>compose.yaml")).unwrap();
    let refusal = run_in_project(&fleet, "quorate deploy -f compose.yaml").unwrap_err();
    assert!(refusal.contains("docker compose -p shop stop"), "{refusal}");
    run_in_project(&fleet, "docker compose stop").unwrap();
    let originals = run_in_project(&fleet, DIGEST_VOLUMES).unwrap();
    println!("{}", run_in_project(&fleet, "quorate deploy -f compose.yaml --wait --timeout 5m").unwrap());
    customer.turn_to(SITE);
    let check_whole = |what: &str, began: Instant| {
        customer.await_orders(5);
        println!("{what}: the shop takes orders after {:.0?}", began.elapsed());
        assert!(customer.list_lost().is_empty(), "{what}: {:?}", customer.list_lost());
        assert_eq!(customer.ask("worker"), worker, "{what}: the worker's anonymous volume came along");
    };
    check_whole("deploy", began);
    assert_eq!(run_in_project(&fleet, DIGEST_VOLUMES).unwrap(), originals);
    run_in_project(&fleet, "docker compose down").unwrap();

    let first = await_shop(&fleet, 0, None);
    let name = fleet.hosts[first].name.clone();
    let began = Instant::now();
    println!("{}", fleet.hosts[first].done(&["quorate", "drain", &name, "--wait", "--timeout", "10m"]));
    let second = await_shop(&fleet, first, Some(first));
    check_whole("drain", began);
    fleet.hosts[first].done(&["quorate", "uncordon", &name]);
    let again = run_in_project(&fleet, "quorate deploy -f compose.yaml --wait").unwrap();
    assert!(again.contains("(no change)") && !again.contains("copying"), "{again}");

    await_standbys(&fleet, first);
    let began = Instant::now();
    fleet.reboot(second);
    fleet.await_nodes();
    let third = await_shop(&fleet, first, None);
    check_whole("reboot", began);

    let viewer = (third + 1) % HOSTS;
    await_standbys(&fleet, viewer);
    customer.await_orders(20);
    fleet.cut_power(third);
    let died = Instant::now();
    await_shop(&fleet, viewer, Some(third));
    customer.await_orders(5);
    let read_loss = |instance: &str| {
        let row = read_data_row(&fleet, viewer, instance).unwrap();
        Duration::from_millis(row["displaced"][0]["lost_ms"].as_u64().unwrap_or_else(|| panic!("{row}")))
    };
    let stated = read_loss(STACK);
    let lost = customer.list_lost();
    let oldest = lost.iter().map(|(_, confirmed)| died.saturating_duration_since(*confirmed)).max();
    println!(
        "death: the shop takes orders after {:.0?}; {} orders of the last {:.0?} are lost, and the stated loss is {stated:.0?}",
        died.elapsed(),
        lost.len(),
        oldest.unwrap_or_default()
    );
    assert!(oldest.unwrap_or_default() <= stated && stated <= MAX_LOSS);
    assert!(lost.iter().all(|(_, confirmed)| *confirmed <= died + Duration::from_secs(1)), "{lost:?}");
    assert_eq!(customer.ask("worker"), worker);
}
