//! Input beyond each stated limit is refused quickly, even when the programs may use only little memory.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use quorate_host::local_discovery::NodeLockFile;
use quorate_proto::kv_client::KvClient;
use quorate_proto::put_client::PutClient;
use quorate_proto::{PutRequest, ViewChange, WatchViewRequest};
use quorate_rig::wait::await_some;
use quorate_transport::{ClusterSecret, SecretInterceptor};
use rustix::process::{Pid, Resource, Rlimit, prlimit};
use tonic::transport::Endpoint;

use crate::cluster::rig::{Cluster, QUORATE, http_get};
use crate::cluster::wire::{Caller, connect};

const REFUSAL_TIME: Duration = Duration::from_secs(1);

fn start_node(lines: &str) -> Cluster {
    Cluster::prepared(1).also(0, lines).form()
}

fn read_secret(cluster: &Cluster) -> String {
    fs::read_to_string(cluster.data(0).join("secret")).unwrap().trim().to_owned()
}

/// Runs a command line with 2 GiB of address space and endless input, and expects a refusal with these words.
#[track_caller]
fn assert_refused(cluster: &Cluster, line: &str, words: &str) {
    let mut command = Command::new("/bin/sh");
    command.args(["-c", &format!("ulimit -v 2097152; exec timeout 20 {QUORATE} {line}")]);
    command.env_clear().env("PATH", "/usr/bin:/bin").env("HOME", cluster.dir.path());
    command.current_dir(cluster.dir.path()).stdin(Stdio::from(fs::File::open("/dev/zero").unwrap()));
    let began = Instant::now();
    let output = command.output().unwrap();
    let took = began.elapsed();
    let said = String::from_utf8_lossy(&[output.stderr, output.stdout].concat()).into_owned();
    assert!(
        matches!(output.status.code(), Some(1..=9)) && said.contains(words),
        "{line:.80}: {:?}: {said:.500}",
        output.status
    );
    println!("{took:>12?} {line:.80}");
    assert!(took < REFUSAL_TIME, "{line:.80} took {took:?}");
}

/// Sends a raw HTTP request, and returns the whole response.
fn send_http(port: u16, head: &str) -> String {
    let mut stream: TcpStream = connect(port);
    stream.set_read_timeout(Some(REFUSAL_TIME)).unwrap();
    stream.write_all(head.as_bytes()).unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    answer
}

fn read_quota_use(cluster: &Cluster, quota: &str) -> u64 {
    let head =
        format!("GET /metrics HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer {}\r\n\r\n", read_secret(cluster));
    let metrics = send_http(cluster.members[0].http, &head);
    let prefix = format!("quorate_quota_used_bytes{{node=\"n1\",quota=\"{quota}\"}} ");
    metrics
        .lines()
        .find_map(|line| line.strip_prefix(&prefix)?.parse().ok())
        .unwrap_or_else(|| panic!("{metrics}"))
}

/// Puts all these keys through one stream. Returns how many were accepted.
fn put_keys(cluster: &Cluster, keys: impl Iterator<Item = String>, value: &[u8]) -> usize {
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let address = format!("http://127.0.0.1:{}", cluster.members[0].grpc);
        let channel = Endpoint::from_shared(address).unwrap().connect().await.unwrap();
        let secret = SecretInterceptor::new(ClusterSecret::new(&read_secret(cluster)).unwrap());
        let puts = PutClient::open(&mut KvClient::with_interceptor(channel, secret)).await.unwrap();
        let requests = keys.map(|key| PutRequest {
            key: key.into(),
            value: value.to_vec().into(),
            ..PutRequest::default()
        });
        let mut accepted = 0;
        for batch in requests.collect::<Vec<_>>().chunks(50) {
            let outcomes =
                futures::future::join_all(batch.iter().map(|request| puts.put(request.clone()))).await;
            accepted += outcomes.iter().filter(|outcome| outcome.is_ok()).count();
        }
        accepted
    })
}

fn write_large_service(cluster: &Cluster, name: &str, bytes: usize) -> String {
    let file = cluster.dir.path().join("large.yaml");
    let value = "x".repeat(bytes);
    fs::write(
        &file,
        format!("name: {name}\nreplicas: 0\nspec: {{command: [a], environment: {{A: {value}}}}}\n"),
    )
    .unwrap();
    file.display().to_string()
}

#[test]
fn timed_input_past_each_limit_is_refused_within_a_second() {
    let cluster = start_node("limits: {specs_mib: 1}\nkv: {quota_mib: 1}\n");
    let node = NodeLockFile::read(&cluster.data(0)).unwrap().unwrap().pid;
    let limit = Rlimit { current: Some(4 << 30), maximum: Some(4 << 30) };
    prlimit(Pid::from_raw(node.cast_signed()), Resource::As, limit).unwrap();
    let at_node = |line: &str, words: &str| assert_refused(&cluster, &format!("--data-dir n1 {line}"), words);

    // These files never end.
    let endpoint = format!("127.0.0.1:{}", cluster.members[0].grpc);
    assert_refused(&cluster, "node --config /dev/zero", "more than 1048576 bytes");
    assert_refused(
        &cluster,
        &format!("--endpoint {endpoint} --secret-file /dev/zero nodes"),
        "more than 1048576 bytes",
    );
    assert_refused(&cluster, "check /dev/zero", "larger than");
    fs::create_dir(cluster.dir.path().join("odd")).unwrap();
    std::os::unix::fs::symlink("/dev/zero", cluster.dir.path().join("odd/node.lock")).unwrap();
    assert_refused(&cluster, "--data-dir odd nodes", "more than 1048576 bytes");
    at_node("deploy -f -", "larger than");
    at_node("kv put big -f -", "larger than");
    at_node("config put big -f -", "KiB");

    // Each of these requests exceeds a limit on its own.
    at_node(&format!("kv put {} a", "k".repeat(4_097)), "bytes of a key");
    at_node("settings set kv.max_value_kib=2048", "has no effect");
    let long = "a".repeat(100_000);
    for (head, status) in [
        (format!("GET /{long} HTTP/1.1\r\n\r\n"), "414"),
        (format!("GET / HTTP/1.1\r\nA: {long}\r\n\r\n"), "431"),
    ] {
        let answer = send_http(cluster.members[0].http, &head);
        assert!(answer.starts_with(&format!("HTTP/1.1 {status}")), "{answer}");
    }

    // A small key counts with its real cost of 330 bytes, not 10. Concurrent puts may together exceed the quota, so the
    // store is filled before any put that must be refused.
    let fitting = (1 << 20) / 330;
    let name_key = |at| format!("key{at:06}");
    assert_eq!(put_keys(&cluster, (0..fitting).map(name_key), b"1"), fitting);
    assert_eq!(put_keys(&cluster, (fitting..fitting + 100).map(name_key), b"1"), 0);
    assert_eq!(read_quota_use(&cluster, "kv"), (1 << 20) / 330 * 330);
    at_node("kv put one-more 1", "kv.quota_mib");
    cluster.done(0, &["kv", "put", "key000000", "2"]);

    // This quota covers all specs together. A cluster that has reached it can still shrink.
    for at in 0..8 {
        cluster.done(0, &["deploy", "-f", &write_large_service(&cluster, &format!("s{at}"), 60_000)]);
    }
    let full = read_quota_use(&cluster, "specs");
    assert!((960_000..1 << 20).contains(&full), "{full}");
    let one_more = write_large_service(&cluster, "s8", 60_000);
    at_node(&format!("deploy -f {one_more}"), "limits.specs_mib");
    at_node(&format!("plan -f {one_more}"), "limits.specs_mib");
    cluster.done(0, &["restart", "s0"]);
    cluster.done(0, &["restart", "s0"]);
    assert!(read_quota_use(&cluster, "specs") > 1 << 20);
    cluster.done(0, &["deploy", "-f", &write_large_service(&cluster, "s1", 100)]);
    cluster.done(0, &["delete", "s0"]);
    cluster.done(0, &["deploy", "-f", &write_large_service(&cluster, "s8", 60_000)]);
    (1..=8).for_each(|at| cluster.done(0, &["delete", &format!("s{at}")]));
    assert_eq!(read_quota_use(&cluster, "specs"), 0);

    // The refusal names the viewer that leaks watches, and an admin can still open a watch.
    let token = cluster.json(0, &["token", "create", "board", "--role", "viewer"]).unwrap()["token"].clone();
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let port = cluster.members[0].grpc;
        let watch = async |caller: &mut Caller| {
            let request = futures::stream::iter([WatchViewRequest::default()]);
            caller.call::<_, ViewChange>("/quorate.v1.ViewService/Watch", request).await
        };
        let mut viewer = Caller::to(port, token.as_str()).await;
        let mut leaked = Vec::new();
        for _ in 0..128 {
            leaked.push(watch(&mut viewer).await.unwrap());
        }
        let refused = tokio::time::timeout(REFUSAL_TIME, watch(&mut viewer)).await.unwrap().unwrap_err();
        assert!(refused.message().contains("for token board"), "{refused}");
        watch(&mut Caller::to(port, Some(&read_secret(&cluster))).await).await.unwrap();
    });
    assert!(http_get(cluster.members[0].http, "/readyz").unwrap().starts_with("HTTP/1.1 200"));

    // A timing that is given together with a profile is not lost.
    cluster.done(0, &["settings", "set", "timing.profile=wan", "heartbeat.timeout=7s"]);
    let settings = cluster.json(0, &["settings", "get"]).unwrap().to_string();
    assert!(settings.contains("\"7s\""), "{settings}");
}

fn measure_folder(folder: &Path) -> u64 {
    let measure = |entry: fs::DirEntry| match entry.metadata() {
        Ok(found) if found.is_dir() => measure_folder(&entry.path()),
        found => found.map_or(0, |found| found.len()),
    };
    fs::read_dir(folder).unwrap().flatten().map(measure).sum()
}

#[test]
fn overwriting_a_large_value_does_not_fill_the_disk() {
    let cluster = start_node("raft: {snapshot_mib: 1}\n");
    let value: Vec<u8> = (0..900_000).map(|_| rand::random()).collect();
    for _ in 0..10 {
        let snapshot = || cluster.json(0, &["raft", "status"]).map(|status| status["snapshot"].clone());
        let before = await_some("the node answers", snapshot);
        for _ in 0..4 {
            await_some("the put is accepted", || {
                match put_keys(&cluster, ["key".to_owned()].into_iter(), &value) {
                    1 => Ok(()),
                    _ => Err("refused".to_owned()),
                }
            });
        }
        await_some("a snapshot is taken", || {
            if snapshot()? == before { Err(before.to_string()) } else { Ok(()) }
        });
    }
    let bytes = measure_folder(&cluster.data(0).join("raft"));
    // The store levels off at about 30 MiB. With all 40 entries it would take more than 60.
    assert!(bytes < 48 << 20, "{bytes}");
}
