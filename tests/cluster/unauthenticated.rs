//! How much memory unauthenticated callers can make a node use, however much they send.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};

use crate::cluster::rig::{Cluster, Member};
use crate::cluster::wire::{Caller, HELLO, connect, frame, header_block};

const CONNECTIONS: usize = 200;
/// The most memory that one connection may cost the node, including the overhead of any connection.
const MOST_KIB_EACH: u64 = 128;
/// After this long without progress, the node is assumed to read no more.
const STUCK: Duration = Duration::from_secs(1);

const CHECK: &str = "/grpc.health.v1.Health/Check";
const WATCH: &str = "/grpc.health.v1.Health/Watch";

/// Returns the frames of calls whose large messages never end.
fn endless_bodies(path: &str) -> Vec<u8> {
    let mut bytes = Vec::new();
    for stream in [1, 3] {
        bytes.extend(frame(1, 4, stream, &header_block(path, None)));
        // The message announces 4 MiB, and almost all of it is sent.
        bytes.extend(frame(0, 0, stream, &[0, 0, 0x40, 0, 0]));
        (0..250).for_each(|_| bytes.extend(frame(0, 0, stream, &[7; 16_000])));
    }
    bytes
}

/// Returns the frames of as many concurrent calls as the node admits, each as small as possible.
fn many_calls(path: &str) -> Vec<u8> {
    // The first call adds its headers to the HPACK table, so the other calls can refer to each header with one byte.
    let mut first = vec![0x83, 0x86];
    for (name, value) in
        [(":path", path), (":authority", "x"), ("content-type", "application/grpc"), ("te", "trailers")]
    {
        first.push(0x40);
        for text in [name, value] {
            first.push(text.len() as u8);
            first.extend_from_slice(text.as_bytes());
        }
    }
    let others = [0x83, 0x86, 0xc1, 0xc0, 0xbf, 0xbe];
    let mut bytes = Vec::new();
    for call in 0..1_000 {
        bytes.extend(frame(1, 4, call * 2 + 1, if call == 0 { &first } else { &others }));
        bytes.extend(frame(0, 1, call * 2 + 1, &[0; 5]));
    }
    bytes
}

/// Returns the frames of a header block that never ends.
fn endless_headers() -> Vec<u8> {
    let mut bytes = frame(1, 0, 1, &header_block(CHECK, None));
    let more: Vec<u8> = (0..100).flat_map(|_| [&[0, 1, b'x', 100][..], &[b'y'; 100]].concat()).collect();
    (0..400).for_each(|_| bytes.extend(frame(9, 0, 1, &more)));
    bytes
}

fn endless_http() -> Vec<u8> {
    let mut bytes = b"GET /healthz HTTP/1.1\r\n".to_vec();
    (0..20_000).for_each(|n| bytes.extend(format!("x-{n}: {}\r\n", "y".repeat(100)).bytes()));
    bytes
}

/// Returns the peak resident memory of a process since `forget_peak`.
fn peak_kib(pid: u64) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
    line.trim().trim_end_matches(" kB").parse().unwrap()
}

/// Returns the peak memory once the process has worked through what it was sent.
fn settled_peak_kib(pid: u64) -> u64 {
    let mut peak = peak_kib(pid);
    let mut grown = Instant::now();
    let begun = Instant::now();
    while grown.elapsed() < STUCK && begun.elapsed() < STUCK * 4 {
        std::thread::sleep(Duration::from_millis(50));
        if peak_kib(pid) > peak {
            (peak, grown) = (peak_kib(pid), Instant::now());
        }
    }
    peak
}

fn forget_peak(pid: u64) {
    std::fs::write(format!("/proc/{pid}/clear_refs"), "5").unwrap();
}

/// Connects and completes the HTTP/2 handshake, so that the client may send as much as the node's settings allow.
fn greeted(port: u16) -> TcpStream {
    let mut stream = connect(port);
    stream.write_all(HELLO).unwrap();
    assert!(stream.read(&mut [0; 4_096]).unwrap() > 0);
    stream.write_all(&frame(4, 1, 0, &[])).unwrap();
    stream
}

/// Sends the same bytes over many connections at once, without reading, until the node accepts no more.
fn flood(connect: impl Fn() -> TcpStream, bytes: &[u8]) -> (Vec<TcpStream>, usize) {
    let mut open: Vec<(TcpStream, usize)> = (0..CONNECTIONS).map(|_| (connect(), 0)).collect();
    open.iter().for_each(|(stream, _)| stream.set_nonblocking(true).unwrap());
    let mut moved = Instant::now();
    while moved.elapsed() < STUCK {
        for (stream, sent) in &mut open {
            match stream.write(&bytes[*sent..bytes.len().min(*sent + 64 * 1024)]) {
                Ok(0) => {}
                Ok(count) => {
                    *sent += count;
                    moved = Instant::now();
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                // A connection that the node has closed counts as finished.
                Err(_) => *sent = bytes.len(),
            }
        }
        std::thread::sleep(Duration::from_millis(1));
    }
    let sent = open.iter().map(|(_, sent)| sent).sum();
    (open.into_iter().map(|(stream, _)| stream).collect(), sent)
}

/// Returns the memory in KiB that a new node uses for each of many connections that send these bytes.
fn cost_of(what: &str, port: impl Fn(&Member) -> u16, bytes: &[u8]) -> u64 {
    let mut cluster = Cluster::prepared(1);
    cluster.start(0, &[]);
    cluster.ready(0);
    let pid = cluster.node(0, 0).unwrap()["pid"].as_u64().unwrap();
    let member = &cluster.members[0];
    let port = port(&cluster.members[0]);
    forget_peak(pid);
    let before = peak_kib(pid);
    let (open, sent) = flood(|| if port == member.http { connect(port) } else { greeted(port) }, bytes);
    let cost = settled_peak_kib(pid).saturating_sub(before) / CONNECTIONS as u64;
    println!("{what}: {cost} KiB for each connection, {} KiB sent over each", sent / CONNECTIONS / 1024);
    drop(open);
    cluster.ready(0);
    cluster.put(0, "after", "all");
    cost
}

#[test]
fn callers_without_the_secret_fill_no_memory() {
    let costs = [
        ("bodies", cost_of("bodies", |node| node.grpc, &endless_bodies(CHECK))),
        ("calls", cost_of("calls", |node| node.grpc, &many_calls(WATCH))),
        ("headers", cost_of("headers", |node| node.bind, &endless_headers())),
        ("headers of HTTP", cost_of("headers of HTTP", |node| node.http, &endless_http())),
    ];
    assert!(costs.iter().all(|(_, cost)| *cost <= MOST_KIB_EACH), "{costs:?}");
}

#[test]
fn who_asks_for_health_again_and_again_is_answered_without_the_secret() {
    let mut cluster = Cluster::prepared(1);
    cluster.start(0, &[]);
    cluster.ready(0);
    let port = cluster.members[0].grpc;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let mut caller = Caller::to(port, None).await;
        for _ in 0..100 {
            let ask = HealthCheckRequest { service: String::new() };
            let answer: HealthCheckResponse = caller.ask(CHECK, ask).await.unwrap();
            // 1 is SERVING.
            assert_eq!(answer.status, 1);
        }
    });
}
