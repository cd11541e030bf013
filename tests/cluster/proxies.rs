//! A real HAProxy that follows the catalogue, and the REST API behind a real nginx.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::os::unix::net::UnixStream;
use std::process::{Command, Stdio};

use quorate_rig::parts::{require_haproxy, require_nginx};
use quorate_rig::servers::{spawn_server, watch_server};
use quorate_rig::wait::{SOON, await_some};
use serde_json::json;

use crate::cluster::dns::run_dig;
use crate::cluster::foreign::{Curl, KilledAtEnd};
use crate::cluster::rig::{Cluster, free_ports, quorate};

/// Sends the whole request before it reads, as simple clients do.
fn send_request(port: u16, token: &str, route: &str, body: &str) -> BufReader<TcpStream> {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
    stream.set_read_timeout(Some(SOON * 2)).unwrap();
    let (method, path) = route.split_once(' ').unwrap();
    let head = format!("{method} /api/v1{path} HTTP/1.0\r\nauthorization: bearer {token}");
    stream.write_all(format!("{head}\r\ncontent-length: {}\r\n\r\n{body}", body.len()).as_bytes()).unwrap();
    BufReader::new(stream)
}

#[track_caller]
fn expect_line(response: &mut BufReader<TcpStream>, words: &str) {
    assert!(response.lines().any(|line| line.unwrap().contains(words)), "no line has {words}");
}

/// Registers a program's endpoint for ten minutes.
pub fn register(curl: &Curl, group: &str, host: &str) {
    let body = json!({"identifier": host, "host": host, "port": 80, "ttl_ms": 600_000}).to_string();
    await_some("the program is registered", || {
        let response = send_request(curl.port, &curl.token, &format!("POST /sessions/{group}"), &body);
        let text = std::io::read_to_string(response).unwrap();
        text.contains("200 OK").then_some(()).ok_or(text)
    });
}

fn ask_balancer(cluster: &Cluster, command: &str) -> Result<String, String> {
    let mut socket =
        UnixStream::connect(cluster.dir.path().join("stats")).map_err(|error| error.to_string())?;
    socket.write_all(format!("{command}\n").as_bytes()).unwrap();
    let mut text = String::new();
    socket.read_to_string(&mut text).unwrap();
    Ok(text)
}

/// Waits until HAProxy has received twenty more valid answers from a node.
fn await_resolutions(cluster: &Cluster, at: usize) {
    let count = || -> u64 {
        let text = ask_balancer(cluster, &format!("show resolvers r{at}")).unwrap();
        text.lines().find_map(|line| line.trim().strip_prefix("valid:")).unwrap().trim().parse().unwrap()
    };
    let wanted = count() + 20;
    await_some("HAProxy resolves", || (count() >= wanted).then_some(()).ok_or_else(|| count().to_string()));
}

#[test]
fn haproxy_keeps_100_endpoints_through_restarts_and_a_lost_quorum() {
    let program = require_haproxy();
    let ports = free_ports(3);
    let with_dns = |cluster: Cluster, at: usize| cluster.also(at, &format!("dns: {{port: {}}}\n", ports[at]));
    let mut cluster = (0..3).fold(Cluster::prepared(3), with_dns).form();
    let curl = Curl::of_node(&cluster, 0);
    (1..=100).for_each(|number| register(&curl, "web", &format!("127.0.1.{number}")));
    // Each node feeds a backend of its own, so that no other node's answer can hide a wrong one. One missing record
    // or one NXDOMAIN removes a server.
    let mut config =
        format!("global\n stats socket {}/stats\n nbthread 1\n maxconn 100\n", cluster.dir.path().display());
    for (at, port) in ports.iter().enumerate() {
        config += &format!(
            "resolvers r{at}\n nameserver n 127.0.0.1:{port}\n accepted_payload_size 8192\n timeout resolve 100ms\n \
             hold valid 100ms\n hold nx 1ms\n hold other 5m\n hold timeout 5m\n\
             backend b{at}\n server-template web 100 _web._tcp.service.quorate resolvers r{at} init-addr none\n"
        );
    }
    let log = cluster.dir.path().join("haproxy.log");
    let mut command = Command::new(program);
    command.args(["-db", "-f"]).arg(cluster.write_text("haproxy.cfg", &config));
    let haproxy = command.stderr(std::fs::File::create(&log).unwrap()).spawn().unwrap();
    let _haproxy = KilledAtEnd(watch_server("HAProxy", haproxy, &log));
    let list_running = |cluster: &Cluster| {
        let text = ask_balancer(cluster, "show servers state")?;
        let rows = text.lines().map(|line| Vec::from_iter(line.split(' ').take(6)).join(" "));
        let running = Vec::from_iter(rows.filter(|row| row.contains(" 127.0.1.") && row.ends_with(" 2")));
        if running.len() == 300 { Ok(running) } else { Err(text) }
    };
    let before = await_some("each backend has 100 servers", || list_running(&cluster));

    for (at, port) in ports.iter().enumerate() {
        cluster.kill(at);
        let late = format!("late{at}");
        register(&Curl::of_node(&cluster, (at + 1) % 3), &late, "127.0.2.1");
        cluster.start(at, &[]);
        await_some("the node knows what was registered in its absence", || {
            TcpStream::connect(("127.0.0.1", *port)).map_err(|error| error.to_string())?;
            let answer = run_dig(*port, &format!("{late}.service.quorate +timeout=30"));
            assert!(!answer.contains("NXDOMAIN"), "{answer}");
            answer.contains("A 127.0.2.1").then_some(()).ok_or(answer)
        });
        await_resolutions(&cluster, at);
    }
    (1..3).for_each(|at| cluster.kill(at));
    curl.await_json("GET /catalogue", |all| all["stale"] == true);
    await_resolutions(&cluster, 0);
    assert!(run_dig(ports[0], "unknown.service.quorate").contains("SERVFAIL"));
    cluster.expect_text("catalogue unknown", "cannot tell whether");
    cluster.kill(0);
    cluster.start(0, &[]);
    await_resolutions(&cluster, 0);
    (1..3).for_each(|at| cluster.start(at, &[]));
    curl.await_json("GET /catalogue", |all| all["stale"] == false);
    await_resolutions(&cluster, 2);

    let log = std::fs::read_to_string(log).unwrap();
    assert_eq!(Vec::from_iter(log.lines().filter(|line| line.contains("DOWN"))), [""; 0]);
    assert_eq!(list_running(&cluster), Ok(before));
}

#[test]
fn streams_and_waits_pass_through_nginx_with_its_defaults() {
    let program = require_nginx();
    let cluster = Cluster::formed(1);
    let curl = Curl::of_node(&cluster, 0);
    let port = free_ports(1)[0];
    let folders = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
        .map(|it| format!("{it}_temp_path tmp;"))
        .concat();
    let config = format!(
        "daemon off; master_process off; pid nginx.pid; events {{}} http {{ access_log off; {folders} \
         server {{ listen 127.0.0.1:{port}; location / {{ proxy_pass http://127.0.0.1:{}; }} }} }}",
        curl.port
    );
    let mut command = Command::new(program);
    command
        .args(["-e", "stderr", "-p"])
        .arg(cluster.dir.path())
        .arg("-c")
        .arg(cluster.write_text("nginx.conf", &config));
    let _nginx = KilledAtEnd(spawn_server("nginx", command.stdin(Stdio::null())));
    await_some("nginx listens", || {
        TcpStream::connect(("127.0.0.1", port)).map_err(|error| error.to_string())
    });
    let get = |path: &str| send_request(port, &curl.token, &format!("GET {path}"), "");
    let mut quiet_read = get(&format!("/jobs?index={}", curl.send("GET /jobs").index));
    let mut events = get("/catalogue/web/watch");
    expect_line(&mut events, "data:");

    cluster.deploy(0, "name: talk\nspec: {command: [sh, -c, 'echo first words; exec sleep 600']}");
    cluster.running(0, "talk", 1);
    expect_line(&mut get("/instances/talk/0/logs?follow=true"), "first words");

    expect_line(&mut quiet_read, "200 OK");
    register(&curl, "web", "127.0.1.1");
    expect_line(&mut events, "127.0.1.1");
}

#[test]
fn a_client_that_is_still_sending_reads_its_refusal() {
    let cluster = Cluster::formed(1);
    let curl = Curl::of_node(&cluster, 0);
    let body = "x".repeat(24 << 20);
    expect_line(&mut send_request(curl.port, &curl.token, "POST /sessions/a", &body), " 413 ");
    expect_line(&mut send_request(curl.port, "a-token-that-is-wrong", "POST /sessions/a", &body), " 401 ");
}

#[test]
fn the_command_line_uses_the_token_of_programs_only_if_it_has_no_other() {
    let cluster = Cluster::formed(1);
    let token = Curl::of_node(&cluster, 0).with_role("viewer").token;
    let mut remote = quorate();
    remote.env_clear().env("HOME", cluster.dir.path());
    remote.args(["nodes", "--endpoint", &format!("127.0.0.1:{}", cluster.members[0].grpc)]);
    for mut command in [remote, cluster.typed_command("kv put a b")] {
        let output = command.env("QUORATE_API_TOKEN", &token).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }
}
