//! Compares a service's name with its direct address. One thread plays both ends, and its processor time is measured, so
//! neither a server's work nor other load hides the cost of the translation.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::time::Duration;

use rustix::net::sockopt::set_socket_linger;
use rustix::time::{ClockId, clock_gettime};
use serde_json::{Value, json};

use super::named_hosts::NamedHosts;
use crate::partition::lab::address;
use crate::partition::rig::setting;

const PORT: u16 = 9000;
const ROUNDS: usize = 31;
const CHUNK_BYTES: usize = 32 * 1024;

fn describe_idler(name: &str, port: &Value) -> Value {
    json!({
        "name": name, "spec": {"command": ["sleep", "9999"], "port": port}, "priority": "critical",
        "resources": {"cpu": 0.001, "memory_mib": 1}, "placement": {"constraints": ["node == n2"]},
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
#[ignore = "tests/long.sh names"]
fn timed_a_name_costs_less_than_a_tenth_among_many_services() {
    let mut hosts = NamedHosts::prepared(3);
    hosts.cluster.form();
    let count = setting("QUORATE_SERVICES").unwrap_or(1_000);
    let others =
        Vec::from_iter((1..count).map(|number| describe_idler(&format!("other-{number}"), &json!("auto"))));
    others.chunks(100).for_each(|services| hosts.deploy(services));
    // The newest service has the last rule of its chain.
    hosts.deploy(&[describe_idler("measured", &json!(PORT))]);
    hosts.await_output(0, "nft list table ip quorate | grep -c 'dnat to'", &count.to_string());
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
}
