//! Webhooks and trace collectors that ask for a pause, or accept only part of a request.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use quorate_rig::wait::{SOON, await_some};

use crate::cluster::rig::Cluster;

struct ReceivedPost {
    at: Instant,
    request_line: String,
    body: String,
}

/// Starts a server that answers the first request with 429 and a pause of four seconds, and accepts
/// part of each later one.
fn start_busy_server() -> (String, Receiver<ReceivedPost>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let (sender, posts) = channel();
    std::thread::spawn(move || {
        for (number, mut stream) in listener.incoming().flatten().map(BufReader::new).enumerate() {
            let head =
                Vec::from_iter(stream.by_ref().lines().map_while(Result::ok).take_while(|it| !it.is_empty()));
            let length = head.iter().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
            let Some(length) = length else { continue };
            let body = std::io::read_to_string(stream.by_ref().take(length)).unwrap();
            let _ = sender.send(ReceivedPost { at: Instant::now(), request_line: head[0].clone(), body });
            let (status, text) = match number {
                0 => ("429 Too Many Requests\r\nretry-after: 4", "rate_limited"),
                _ => ("200 OK", r#"{"partialSuccess": {"rejectedSpans": "1", "errorMessage": "too old"}}"#),
            };
            let _ =
                write!(stream.get_mut(), "HTTP/1.1 {status}\r\ncontent-length: {}\r\n\r\n{text}", text.len());
        }
    });
    (url, posts)
}

/// Waits until a post is repeated after the pause, and returns its request line.
#[track_caller]
fn await_repeated_post(posts: &Receiver<ReceivedPost>) -> String {
    let [first, second] = [(); 2].map(|()| posts.recv_timeout(SOON).unwrap());
    assert!(second.at - first.at >= Duration::from_secs(4), "{:?}", second.at - first.at);
    assert!(
        first.body == second.body || second.body.contains(r#""worse""#),
        "{} {}",
        first.body,
        second.body
    );
    second.request_line
}

fn await_log(cluster: &Cluster, words: &str) {
    await_some(words, || {
        let mut logs = (0..cluster.members.len())
            .map(|at| std::fs::read_to_string(cluster.data(at).join("quorate.log")));
        logs.any(|log| log.unwrap().contains(words)).then_some(()).ok_or_else(String::new)
    });
}

#[test]
fn no_node_calls_a_webhook_during_the_pause_that_it_asked_for() {
    let (url, posts) = start_busy_server();
    let lines = format!("notify: {{after: 3s, receivers: [{{webhook: '{url}'}}]}}\n");
    let cluster = (0..3).fold(Cluster::prepared(3), |all, at| all.also(at, &lines)).form();
    cluster.deploy(0, "name: web\nspec: {command: [sh, -c, 'exit 3']}");
    await_repeated_post(&posts);
    await_log(&cluster, "webhook says: rate_limited");
}

#[test]
fn spans_are_sent_again_after_the_pause_and_rejected_ones_are_logged() {
    let (url, posts) = start_busy_server();
    let cluster =
        Cluster::prepared(1).also(0, &format!("traces: {{endpoint: '{url}/otlp/?key=1'}}\n")).form();
    cluster.deploy(0, "name: web\nspec: {command: [sleep, '600']}");
    cluster.running(0, "web", 1);
    cluster.done(0, &["restart", "web"]);
    assert_eq!(await_repeated_post(&posts), "POST /otlp/v1/traces?key=1 HTTP/1.1");
    await_log(&cluster, "rejected 1 of the spans: too old");
}
