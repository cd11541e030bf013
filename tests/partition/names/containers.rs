//! Names between containers and processes behind a firewall, and a Compose service that writes to the PostgreSQL recipe.

use std::collections::BTreeSet;

use quorate_rig::wait::await_some;
use serde_json::json;

use super::named_hosts::{NamedHosts, SCRIPTS};
use crate::partition::lab::address;

pub const IMAGE: &str = "localhost/tools:1";

fn find_container(engine: &str, service: &str) -> String {
    format!("$({engine} ps -q --filter label=quorate.service={service})")
}

/// Ten clients fetch 2 MB from a process and from a container. Most of them start before those names exist.
pub fn check_twenty_paths(hosts: &NamedHosts, firewall: &str) {
    let engine = hosts.engine.unwrap();
    let client = |name: &str, network: &str| {
        json!({
            "name": name, "group": "shop", "executor": engine, "replicas": "every_node", "stop": {"grace": "1s"},
            "spec": {"image": IMAGE, "pull": "never", "command": ["sleep", "9999"], "network": network},
        })
    };
    hosts.deploy(&[client("plain", "bridge"), client("grouped", "group")]);
    let placement = json!({"constraints": ["node == n1"]});
    hosts.deploy(&[
        json!({
            "name": "process", "placement": placement,
            "spec": {"command": ["sh", "-c", "exec busybox httpd -f -h /run/image/www -p $HOST:$PORT"], "port": "auto"},
        }),
        json!({
            "name": "container", "executor": engine, "placement": placement, "stop": {"grace": "1s"},
            "spec": {"image": IMAGE, "pull": "never", "command": ["httpd", "-f", "-h", "/www"], "ports": ["auto:80"]},
        }),
    ]);
    let inside = |service: &str| format!("{engine} exec {}", find_container(engine, service));
    let mut clients = vec![(0, inside("container"))];
    clients
        .extend((0..3).flat_map(|at| [(at, String::new()), (at, inside("plain")), (at, inside("grouped"))]));
    for change in ["check", "reload"] {
        let change = format!("{SCRIPTS}/firewall.sh {change} {firewall}");
        (0..3).for_each(|at| drop(hosts.shell(at, &change).unwrap()));
        for (at, client) in &clients {
            for server in ["process", "container"] {
                let line = format!(
                    "{client} timeout 5 busybox wget -qO- http://{server}.quorate.internal/ >/run/page; wc -c </run/page"
                );
                hosts.await_output(*at, &line, "2000000");
            }
        }
    }
}

fn check_engine_behind(firewall: &str, engine: &'static str) {
    let hosts = NamedHosts::prepared(3).form_behind(firewall, engine);
    check_twenty_paths(&hosts, firewall);
    hosts.cluster.done(0, &["settings", "set", "service.address_range=off"]);
    hosts.await_output(0, "iptables -S | grep quorate-names | wc -l", "0");
}

#[test]
#[ignore = "tests/long.sh names"]
fn twenty_paths_work_with_docker() {
    check_engine_behind("ufw", "docker");
}

#[test]
#[ignore = "tests/long.sh names"]
fn twenty_paths_work_without_the_proxy_of_docker() {
    check_engine_behind("ufw", "docker --userland-proxy=false");
}

#[test]
#[ignore = "tests/long.sh names"]
fn twenty_paths_work_with_the_newest_docker() {
    check_engine_behind("ufw", "docker newest");
}

#[test]
#[ignore = "tests/long.sh names"]
fn twenty_paths_work_with_podman() {
    check_engine_behind("ufw", "podman");
}

#[test]
#[ignore = "tests/long.sh names"]
fn twenty_paths_work_under_firewalld_with_docker() {
    check_engine_behind("firewalld", "docker");
}

#[test]
#[ignore = "tests/long.sh names"]
fn twenty_paths_work_under_firewalld_with_the_newest_docker() {
    check_engine_behind("firewalld", "docker newest");
}

#[test]
#[ignore = "tests/long.sh names"]
fn twenty_paths_work_under_firewalld_with_podman() {
    check_engine_behind("firewalld", "podman");
}

/// Prints the time of each row once it is committed. The pause keeps the client waiting for an answer most of the time.
const INSERT: &str =
    "insert into rows select extract(epoch from clock_timestamp()) from pg_sleep(0.02) returning at;";
pub const PSQL: &str = "env PGPASSWORD=secret psql -qAt -U postgres";

fn find_primary(hosts: &NamedHosts) -> usize {
    await_some("the name leads to a primary", || {
        let found =
            hosts.shell(0, &format!("{PSQL} -h db.quorate.internal -c 'select inet_server_addr()'"))?;
        (0..3).find(|at| address(*at, 0).to_string() == found).ok_or(found)
    })
}

#[test]
#[ignore = "tests/long.sh names"]
fn a_compose_service_waits_for_postgres_and_follows_its_failover_without_a_timeout() {
    let hosts = NamedHosts::prepared(3).form_behind("ufw", "docker");
    let cluster = &hosts.cluster;
    hosts.deploy_postgres();
    // The table is created only once, so no row appears if the container starts too early.
    let psql = format!("{PSQL} -h db.quorate.internal");
    let line = format!(
        "{psql} -c 'create table rows (at numeric)'; while sleep 0.05; do yes '{INSERT}' | {psql}; done"
    );
    let writer = json!({
        "image": IMAGE, "pull_policy": "never", "restart": "always", "command": ["sh", "-c", line], "x-quorate": {"after": "db"},
    });
    let compose = json!({"name": "shop", "services": {"writer": writer}}).to_string();
    cluster.done(0, &["deploy", "--wait", "-f", &hosts.write_file("compose.yaml", &compose)]);
    let read_rows = |at: usize| hosts.shell(at, "docker logs $(docker ps -q)");
    let client = await_some("the container writes", || {
        let logs = Vec::from_iter((0..3).map(read_rows));
        logs.iter()
            .position(|log| log.as_ref().is_ok_and(|rows| rows.lines().count() > 50))
            .ok_or(format!("{logs:?}"))
    });
    hosts.await_output(
        client,
        &format!("{PSQL} -h replica.db.quorate.internal -c 'select pg_is_in_recovery()'"),
        "t",
    );
    if find_primary(&hosts) == client {
        cluster.done(0, &["switchover", "db", "--wait"]);
    }
    hosts.await_output(
        client,
        &format!("{psql} -c \"select count(*) from pg_stat_replication where state = 'streaming'\""),
        "2",
    );

    let primary = find_primary(&hosts);
    cluster.lab.cut(|way| way.from == primary || way.to == primary);
    let cut: f64 = hosts.shell(client, "date +%s.%N").unwrap().parse().unwrap();
    // For comparison, this client asks the two other members directly.
    let others =
        Vec::from_iter((0..3).filter(|at| *at != primary).map(|at| address(at, 0).to_string())).join(",");
    let attempt = format!("{PSQL} 'host={others} target_session_attrs=read-write' -c '{INSERT}'");
    let direct = hosts
        .shell(client, &format!("timeout 60 sh -c \"until {attempt}; do sleep 0.05; done; date +%s.%N\""));
    let direct: f64 = direct.unwrap().lines().last().unwrap().parse().unwrap();
    let (by_name, acknowledged) = await_some("the container writes again", || {
        let rows = read_rows(client)?;
        let first = rows.lines().map(|row| row.parse::<f64>().unwrap()).find(|at| *at > direct);
        Ok((first.ok_or("no new row")?, rows))
    });
    let stored = hosts.shell(client, &format!("{psql} -c 'select at from rows'")).unwrap();
    let stored = BTreeSet::from_iter(stored.lines());
    println!(
        "{} commits; after the cut, directly {:.2} s, by name {:.2} s",
        acknowledged.lines().count(),
        direct - cut,
        by_name - cut
    );
    assert_eq!(acknowledged.lines().find(|row| !stored.contains(row)), None);
    assert!(by_name - direct < 1.0);
}
