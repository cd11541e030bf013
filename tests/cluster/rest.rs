//! The REST API of a follower, tested with curl and schemathesis.

use std::collections::BTreeSet;
use std::process::Command;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use serde_json::Value;

use crate::cluster::foreign::{Curl, find_part, project_file, run_to_success, size_from};
use crate::cluster::rig::Cluster;

const DEPLOY: &str = "POST /services {name: web, group: shop, spec: {command: [sh, -c, 'echo hello; exec sleep 600'], environment: {KEY: hush}}}";

fn deploy_by_follower(cluster: &Cluster) -> Curl {
    let curl = Curl::of_node(cluster, (cluster.leader(0).unwrap() + 1) % 3);
    curl.expect_json(DEPLOY, 200);
    curl.await_json("GET /services/web", |web| web["verdict"]["word"] == "healthy");
    curl
}

/// Each request, with its expected status and a text that its response must contain.
#[rustfmt::skip]
const TOUR: &[(&str, u16, &str)] = &[
    (DEPLOY, 200, r#""changed":false"#),
    ("GET /metrics", 200, "quorate_has_quorum"),
    ("GET /openapi.json", 200, "Moves everything away"),
    ("GET /status", 200, "All 3 nodes are alive"),
    ("GET /events", 200, r#""kind":"service_deployed""#),
    ("GET /links", 200, r#""to":"n3""#),
    ("GET /alerts", 200, r#""items":[]"#),
    ("POST /alerts/test", 200, r#""errors":{}"#),
    (r#"POST /silences {"key": "web", "for_ms": 1000}"#, 200, r#""changed":true"#),
    ("GET /watch?for_ms=1000", 200, r#""kind":"service""#),
    ("GET /why?subject=web/0", 200, "because"),
    ("GET /outlook?nodes=n1&nodes=n2", 200, "node_loads"),
    ("GET /outlook?services=web", 200, r#""backup":"no_data""#),
    ("GET /trends?span=1h&services=web&nodes=n1", 200, r#""step_ms":60000"#),
    ("GET /trends?span=2h", 400, "7d"),
    ("GET /what-if?subjects=n1&subjects=n2", 200, r#""costs_quorum":true"#),
    ("GET /past?at_ms=0", 200, "oldest"),
    ("GET /nodes", 200, r#""source":"linearizable""#),
    ("GET /nodes/n3", 200, r#""name":"n3""#),
    ("GET /services?local=true", 200, r#""source":"local""#),
    ("GET /services/web", 200, r#""healthy":1"#),
    ("GET /instances", 200, "web/0@"),
    ("GET /instances/web/0/logs?follow=true&for_ms=1000", 200, "hello"),
    ("POST /services/web/migrate", 202, r#""operation":1"#),
    ("GET /state", 200, r#""items":[]"#),
    (r#"POST /instances/web/0/state {"action": "empty"}"#, 409, "has no state folder"),
    ("POST /instances/web/0/migrate", 202, r#""operation":2"#),
    ("GET /operations", 200, "migration"),
    ("GET /operations/1", 200, r#""result":"done""#),
    ("POST /operations/99/cancel", 404, "99"),
    ("POST /nodes/n3/cordon?operator=ada", 200, r#""changed":true"#),
    (r#"POST /nodes/n3/drain {"max_in_flight": 1}"#, 202, "operation"),
    ("POST /nodes/n3/uncordon", 200, r#""changed":true"#),
    (r#"POST /nodes/n3/fence {"reason": "test"}"#, 409, "fence"),
    ("POST /nodes/n3/test-fence", 409, "n3"),
    (r#"POST /nodes/n3/fence-without-quorum {"reason": "test", "confirm": "n3"}"#, 409, "rejected"),
    (r#"POST /nodes/n3/attest {"reason": "test"}"#, 409, "n3"),
    ("POST /services/web/restart", 202, "operation"),
    ("POST /services {name: web, spec: {command: [sleep, '600']}}", 202, "spec.command"),
    (r#"POST /services/web/rollback {"to": 1}"#, 202, "spec.command"),
    (r#"POST /services/web/rollout {"action": "pause"}"#, 409, "rollout"),
    (r#"POST /services/web/scale?dry_run=true {"replicas": 2}"#, 200, "web/1"),
    (r#"POST /services/web/scale {"replicas": 2}"#, 200, r#""changed":true"#),
    ("POST /services/web/migrate", 409, "instances/SERVICE/0"),
    (r#"POST /services/web/hold {"for_ms": 600000, "reason": "test"}"#, 200, r#""changed":true"#),
    (r#"POST /rebalance {"services": ["web"]}"#, 409, "web is held"),
    ("POST /services/web/unhold", 200, r#""changed":true"#),
    ("GET /services/web/releases", 404, "no project"),
    (r#"POST /services/web/database {"action": "new_password"}"#, 409, "no project web has a database"),
    ("POST /services/web/prove", 409, "no project web with data"),
    ("POST /services/web/switchover", 409, "not a service with a primary"),
("POST /services/web/stop", 200, r#""changed":true"#),
    ("POST /services/web/start", 200, "stopped"),
    ("DELETE /services/web", 202, r#""changed":true"#),
    ("POST /services/web/purge", 202, "revision"),
    ("POST /jobs {job: once, spec: {command: [echo, done]}}", 200, r#""changed":true"#),
    ("POST /jobs/once/run", 200, r#""run":1"#),
    ("GET /jobs/once/logs?run=1&follow=true", 200, "done"),
    ("GET /runs?job=once", 200, "succeeded"),
    ("POST /jobs/once/pause", 200, r#""changed":true"#),
    ("GET /jobs", 200, "paused"),
    ("POST /jobs/once/resume", 200, r#""changed":true"#),
    ("GET /jobs/once", 200, "succeeded"),
    (r#"POST /jobs/once/cancel {"run": 9}"#, 404, "9"),
    ("DELETE /jobs/once", 202, r#""changed":true"#),
    (r#"POST /sessions/db {"identifier": "a", "host": "192.0.2.1", "campaign": true, "ttl_ms": 600000}"#, 200, "db:"),
    ("GET /sessions", 200, r#""group":"db""#),
    ("GET /sessions/db", 200, r#""role":"leader""#),
    ("GET /catalogue", 200, "192.0.2.1"),
    ("GET /catalogue/db?tag=leader", 200, "192.0.2.1"),
    ("GET /catalogue/db/watch?for_ms=500", 200, "192.0.2.1"),
    (r#"POST /sessions/db/evict {"identifier": "a"}"#, 200, r#""changed":true"#),
    (r#"POST /session/keep {"session": "db:1"}"#, 404, "ended"),
    (r#"POST /session/watch {"session": "db:1"}"#, 404, "ended"),
    (r#"POST /session/finish {"session": "db:1", "attempt": "a"}"#, 404, "attempt"),
    (r#"POST /session/close {"session": "db:1"}"#, 404, "ended"),
    ("PUT /configs/app hush", 200, r#""changed":true"#),
    ("PUT /configs/app?dry_run=true blue", 200, "+blue"),
    ("PUT /configs/app blue", 200, r#""new":"2""#),
    ("GET /configs", 200, r#""version":2"#),
    ("GET /configs/app", 200, "Ymx1ZQ=="),
    ("POST /configs/app/rollback", 200, r#""new":"3""#),
    ("GET /configs/app/diff", 200, "+hush"),
    ("DELETE /configs/app", 200, r#""changed":true"#),
    ("POST /chunks abc", 200, "ba7816bf"),
    (r#"POST /chunks/missing {"chunks": ["abc"]}"#, 409, "SHA-256"),
    (r#"POST /artifacts/shop {"chunks": ["ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad"]}"#, 409, "tar archive"),
    ("GET /artifacts", 200, r#""items":[]"#),
    ("GET /artifacts/shop", 404, "shop"),
    ("DELETE /artifacts/shop", 404, "shop"),
    (r#"PATCH /settings {"values": {"fencing.auto": "off"}}"#, 200, r#""changed":true"#),
    (r#"PATCH /groups/shop {"values": {"instances": "5"}}"#, 200, r#""changed":true"#),
    ("GET /settings", 200, r#""fencing.auto":"off""#),
    ("GET /raft", 200, r#""role":"follower""#),
    ("POST /upgrade/finish", 200, "revision"),
    ("PUT /kv?key=a/b blue", 200, "revision"),
    ("GET /kv?key=a/b", 200, "Ymx1ZQ=="),
    ("GET /kv/watch?key=a/b&after_revision=1&for_ms=1000", 200, r#""kind":"put""#),
    ("DELETE /kv?key=a/b", 200, r#""deleted":1"#),
    ("GET /members?status=alive", 200, r#""accusers":[]"#),
    ("POST /members/n9/force-leave", 404, "no member"),
    ("GET /gossip", 200, "refused_foreign"),
    ("GET /gossip/watch?for_ms=100", 200, ""),
    ("GET /gossip/keys", 200, "used_by"),
    (r#"POST /gossip/events {"name": "deploy", "payload": "v2"}"#, 200, r#""time":1"#),
    (r#"POST /gossip/queries {"name": "ping"}"#, 200, r#""kind":"ack""#),
    (r#"PATCH /gossip/tags {"set": {"role": "web"}}"#, 200, r#""role":"web""#),
    ("GET /caller", 200, "admin"),
    ("GET /audit", 200, r#""by":"ada""#),
    (r#"POST /tokens {"name": "ci", "role": "viewer"}"#, 200, "token"),
    ("GET /tokens", 200, r#""name":"ci""#),
    ("DELETE /tokens/ci", 200, r#""changed":true"#),
    (r#"POST /join-tokens {"joins": 1}"#, 200, "q2/"),
    ("GET /secret", 200, "settled"),
    ("POST /secret/end-old", 200, r#""changed":false"#),
    ("DELETE /nodes/n3?dry_run=true", 200, "digest"),
    ("POST /nodes/n3/lead", 200, r#""leader":"n3""#),
    ("POST /secret/change", 200, "phase"),
];

#[test]
fn curl_does_on_every_route_what_the_role_of_its_token_allows() {
    let mut cluster = Cluster::prepared(3);
    for at in 0..3 {
        // Each request is sent once, so a busy machine must cause neither an election nor a doubt about a node.
        cluster.members[at].timing = "heartbeat: {interval: 500ms, timeout: 10s}\n\
            timing: {raft_heartbeat: 100ms, election_min: 1s, election_max: 2s}\nservice: {min_uptime: 0s}\n";
        cluster.append(at, "gossip: {port: 0}\n");
    }
    let cluster = cluster.form();
    let curl = deploy_by_follower(&cluster);
    let viewer = curl.with_role("viewer");
    let paths = curl.expect_json("GET /openapi.json", 200)["paths"].take();
    let methods_of = |(path, methods): (&String, &Value)| {
        Vec::from_iter(methods.as_object().unwrap().keys().map(|method| (path.clone(), method.clone())))
    };
    let all: BTreeSet<_> = paths.as_object().unwrap().iter().flat_map(methods_of).collect();
    let mut tried = BTreeSet::new();
    let mut wrong = Vec::new();
    for (request, status, words) in TOUR {
        let [method, path] = [0, 1].map(|at| request.split([' ', '?']).nth(at).unwrap());
        let matches_path = |form: &str| {
            let form = form.trim_start_matches("/api/v1").split('/');
            let path = path.split('/');
            form.clone().count() == path.clone().count()
                && form.zip(path).all(|(a, b)| a == b || a.starts_with('{'))
        };
        let route = all.iter().find(|it| matches_path(&it.0) && it.1.eq_ignore_ascii_case(method)).unwrap();
        tried.insert(route.clone());
        curl.with_token("wrong").expect_json(request, 401);
        let seen = viewer.send(request);
        let may_look = paths[&route.0][&route.1]["x-role"] == "viewer";
        assert!((seen.status == 403) != may_look && !seen.text.contains("hush"), "{request}: {seen:?}");
        let answer = curl.send(request);
        if answer.status != *status || !answer.text.contains(words) {
            wrong.push(format!("{request}: {} {:.300}", answer.status, answer.text));
        }
        if answer.status == 202 {
            curl.await_json("GET /operations", |all| {
                all["items"].as_array().unwrap().iter().all(|it| it["result"] == "done")
            });
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
    assert_eq!(tried, all);
}

#[test]
fn mistakes_change_nothing_and_a_write_is_repeated_safely() {
    let cluster = Cluster::formed(3);
    let curl = deploy_by_follower(&cluster);
    let large = cluster.dir.path().join("large");
    std::fs::write(&large, vec![b' '; (2 << 20) + 1]).unwrap();
    for (request, status, words) in [
        ("POST /services/web/scale", 400, "replicas is missing"),
        (r#"POST /services/web/scale {"replicas": -1}"#, 400, "whole number"),
        (r#"POST /services/web/scale {"replicas": 1.5}"#, 400, "whole number"),
        (r#"POST /services/web/rollback {"to": 4503599627370497.0}"#, 409, "not remembered"),
        ("POST /services/web/stop?dryrun=true", 400, "dryrun"),
        (r#"POST /services/web/stop {"dry_run": true}"#, 400, "dry_run"),
        ("POST /services name: web\nspce: {}", 400, "spec"),
        (&format!("POST /services @{}", large.display()), 413, "2 MiB"),
        ("POST /services/wbe/stop", 404, "wbe"),
        ("GET /services/web/stop", 405, "method"),
        ("GET /service", 404, "openapi.json"),
        ("POST /services/web/stop?expected_revision=1", 409, "stale_revision"),
        ("POST /services/web/stop?expected_plan=0", 409, "stale_revision"),
    ] {
        let answer = curl.expect_json(request, status).to_string();
        assert!(answer.contains(words), "{request}: {answer}");
    }
    assert_eq!(curl.expect_json("GET /services/web", 200)["verdict"]["word"], "healthy");

    let [first, other, again] =
        ["a", "b", "a"].map(|key| curl.expect_json(&format!("PUT /kv?key={key}&request_id=script x"), 200));
    assert!(first == again && first != other, "{first} {other} {again}");

    // The leader has already appended the write when it finds that no follower answers, so the outcome is unknown.
    let leader = cluster.leader(0).unwrap();
    let curl = Curl::of_node(&cluster, leader);
    let others = [1, 2].map(|step| (leader + step) % 3);
    let id = quorate_rig::wait::await_some("an outcome is unknown", || {
        cluster.put(leader, "quorum", "is there");
        others.into_iter().for_each(|at| cluster.signal(at, Signal::STOP));
        let answer = curl.send("PUT /kv?key=once x");
        assert_eq!(curl.expect_json("GET /nodes", 503)["error"]["code"], "no_quorum");
        curl.expect_json("GET /nodes?local=true", 200);
        others.into_iter().for_each(|at| cluster.signal(at, Signal::CONT));
        let id =
            serde_json::from_str::<Value>(&answer.text).unwrap()["request_id"].as_str().map(str::to_owned);
        id.filter(|_| answer.status == 504).ok_or(answer.text)
    });
    let repeat =
        || curl.await_json(&format!("PUT /kv?key=once&request_id={id} x"), |it| it["revision"].is_u64());
    assert_eq!(repeat(), repeat());
    assert_eq!(curl.await_json("GET /kv?key=once", |it| it["kvs"].is_array())["kvs"][0]["version"], 1);
}

#[test]
fn a_blocking_read_waits_for_its_own_rows_and_a_stream_ends_with_its_token() {
    let cluster = Cluster::formed(3);
    let curl = deploy_by_follower(&cluster);
    let viewer = curl.with_role("viewer");
    let first = curl.send("GET /services/web");
    let began = Instant::now();
    std::thread::scope(|threads| {
        let read = |wait: u32| curl.send(&format!("GET /services/web?index={}&wait_ms={wait}", first.index));
        let short = threads.spawn(move || read(3_000));
        let long = threads.spawn(move || read(600_000));
        let stream = threads.spawn(|| viewer.send("GET /watch"));
        curl.expect_json(&DEPLOY.replace("web", "other"), 200);
        assert!(short.join().unwrap().index == first.index && began.elapsed() >= Duration::from_secs(3));
        curl.expect_json("POST /services/web/stop", 200);
        assert!(long.join().unwrap().text.contains(r#""stopped":true"#));
        curl.expect_json("DELETE /tokens/viewer", 200);
        assert!(stream.join().unwrap().text.contains(r#""key":"other""#));
    });
    assert!(began.elapsed() < Duration::from_secs(45), "curl gave up");
}

#[test]
fn drawn_requests_find_nothing() {
    let testers = find_part("testers");
    let cluster = Cluster::formed(3);
    let curl = deploy_by_follower(&cluster);
    // The quota keeps a randomly generated number of replicas from filling the host.
    curl.expect_json(r#"PATCH /groups/shop {"values": {"instances": "3"}}"#, 200);
    let [examples, seed] = [("QUORATE_EXAMPLES", 5), ("QUORATE_SEED", 1)]
        .map(|(name, short)| size_from(name, short).to_string());
    let tester = |program: &str| {
        let mut command = Command::new(testers.join(program));
        command.current_dir(cluster.dir.path()).envs([("TOKEN", &*curl.token), ("no_proxy", "127.0.0.1")]);
        command
    };
    let grpc = format!("127.0.0.1:{}", cluster.members[1].grpc);
    println!(
        "{}",
        run_to_success(
            tester("python")
                .arg(project_file("tests/cluster/drawn_calls.py"))
                .args([&grpc, &examples, &seed])
        )
    );
    let phases = if examples == "5" { "examples,fuzzing" } else { "examples,coverage,fuzzing,stateful" };
    let url = format!("http://127.0.0.1:{}/api/v1/openapi.json", curl.port);
    let arguments =
        ["run", &url, "--checks", "all", "--max-examples", &examples, "--seed", &seed, "--phases", phases];
    println!(
        "{}",
        run_to_success(
            tester("st")
                .arg("--config-file")
                .arg(project_file("tests/cluster/schemathesis.toml"))
                .args(arguments)
        )
    );
    (0..3).for_each(|at| cluster.ready(at));
}
