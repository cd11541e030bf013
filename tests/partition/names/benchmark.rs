//! Compares a service's name with its direct address. One thread plays both ends, and its processor time is measured, so
//! neither a server's work nor other load hides the cost of the translation.

use std::io::{ErrorKind, Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::time::{Duration, Instant};

use quorate_rig::wait::{await_some, await_within};
use rustix::net::sockopt::set_socket_linger;
use rustix::process::{Pid, Signal, kill_process};
use rustix::time::{ClockId, clock_gettime};
use serde_json::{Value, json};

use super::named_hosts::NamedHosts;
use crate::partition::lab::address;
use crate::partition::rig::setting;

const PORT: u16 = 9000;
const DOOMED_PORT: u16 = 9001;
const SETUP_LIMIT: Duration = Duration::from_secs(240);
const ROUNDS: usize = 31;
const CHUNK_BYTES: usize = 32 * 1024;

fn describe_idler(name: &str, node: u64, port: &Value) -> String {
    let service = json!({
        "name": name, "spec": {"command": ["sleep", "9999"], "port": port}, "priority": "critical",
        "resources": {"cpu": 0.001, "memory_mib": 1}, "placement": {"constraints": [format!("node == n{node}")]},
        "restart": {"backoff": "50s..60s"},
    });
    service.to_string()
}

/// Deploys `count` services and a doomed one, and waits until the first host translates them all.
fn deploy_idlers(hosts: &NamedHosts, count: u64) {
    let began = Instant::now();
    let deploy = |services: &[String]| {
        let file = hosts.write_file("services.yaml", &services.join("\n---\n"));
        // The summary for a person would forecast failures, and wait for ports on which nothing listens.
        hosts.cluster.done(0, &["-o", "json", "deploy", "-f", &file]);
    };
    let others =
        (1..count).map(|number| describe_idler(&format!("other-{number}"), number % 3 + 1, &json!("auto")));
    for batch in Vec::from_iter(others).chunks(100) {
        deploy(batch);
    }
    // The newest services have the last rules of their chains.
    deploy(&[describe_idler("doomed", 2, &json!(DOOMED_PORT)), describe_idler("measured", 2, &json!(PORT))]);
    println!("{count} services are accepted after {:.1?}", began.elapsed());
    await_within(SETUP_LIMIT, "every service has a rule", || {
        let rules = hosts.shell(0, "nft list table ip quorate | grep -c 'dnat to'")?;
        if rules.parse::<u64>() == Ok(count + 1) { Ok(()) } else { Err(rules) }
    });
    println!("{count} services are translated after {:.1?}", began.elapsed());
}

/// Returns the time from the death of an instance until the kernel of another host refuses its name.
fn time_withdrawal(hosts: &NamedHosts) -> Duration {
    let lab = &hosts.cluster.lab;
    let pid = await_some("the doomed instance has a process", || {
        let rows = hosts.cluster.instances(1)?;
        let row = rows.iter().find(|row| row["service"] == "doomed").ok_or("it is not listed")?;
        row["pid"].as_i64().ok_or_else(|| row.to_string())
    });
    // The port stays open, so only a change of the rules can refuse a connection.
    let _listener = lab.within(1, || TcpListener::bind((address(1, 0), DOOMED_PORT))).unwrap();
    let doomed = hosts.resolve(0, "doomed");
    let connect = || {
        lab.within(0, || TcpStream::connect_timeout(&(doomed, DOOMED_PORT).into(), Duration::from_secs(5)))
    };
    connect().unwrap();
    let began = Instant::now();
    kill_process(Pid::from_raw(i32::try_from(pid).unwrap()).unwrap(), Signal::KILL).unwrap();
    await_some("the name is refused", || match connect() {
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => Ok(began.elapsed()),
        other => Err(format!("{other:?}")),
    })
}

/// Returns the seconds of processor time.
fn exchange(listener: &TcpListener, to: Ipv4Addr, connections: usize, chunks: usize) -> f64 {
    let now = || Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap();
    let began = now();
    let mut chunk = [0; CHUNK_BYTES];
    for _ in 0..connections {
        let mut client = TcpStream::connect((to, PORT)).unwrap();
        client.set_nodelay(true).unwrap();
        // Closed connections would use up the ports.
        set_socket_linger(&client, Some(Duration::ZERO)).unwrap();
        let (mut server, _) = listener.accept().unwrap();
        for _ in 0..chunks {
            client.write_all(&chunk).unwrap();
            server.read_exact(&mut chunk).unwrap();
        }
        drop(client);
    }
    (now() - began).as_secs_f64()
}

#[test]
#[ignore = "tests/long.sh name-cost"]
fn timed_a_name_costs_less_than_a_tenth_among_many_services() {
    let mut hosts = NamedHosts::prepared(3);
    hosts.cluster.form();
    let count = setting("QUORATE_SERVICES").unwrap_or(1_000);
    deploy_idlers(&hosts, count);
    let withdrawal = time_withdrawal(&hosts);
    println!("a dead instance among {count} services is withdrawn after {withdrawal:.2?}");
    let targets = [address(1, 0), hosts.resolve(0, "measured")];
    (0..3).for_each(|at| hosts.kill_node(at));
    let lab = &hosts.cluster.lab;
    let listener = lab.within(1, || TcpListener::bind((targets[0], PORT))).unwrap();
    let ratios =
        [("1,000 connections", 1_000, 0), ("128 MiB", 1, 4_096)].map(|(what, connections, chunks)| {
            let round = || targets.map(|to| exchange(&listener, to, connections, chunks));
            let mut times = Vec::from_iter((0..ROUNDS).map(|_| lab.within(0, round)));
            times.sort_by(|one, other| (one[0] / one[1]).total_cmp(&(other[0] / other[1])));
            let [direct, by_name] = times[ROUNDS / 2];
            println!("{what} among {count} services: directly {direct:.4} s, by name {by_name:.4} s");
            direct / by_name
        });
    assert!(ratios.iter().all(|ratio| *ratio > 0.9), "{ratios:?}");
    assert!(withdrawal < Duration::from_secs(1), "{withdrawal:?}");
}
