//! Tests the SDK against a scripted node, to cover the answers that a real node returns only briefly.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::{Client, Error, Membership, Resolver, Session, lock};

const PATIENCE: Duration = Duration::from_secs(60);

type Answer = (u16, Value);

/// A node that returns the same answer to every request, and records the requests.
struct FakeNode {
    url: String,
    answer: Mutex<Answer>,
    calls: Mutex<Vec<(String, Value)>>,
}

impl FakeNode {
    fn start(answer: Answer) -> Arc<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}/under/", listener.local_addr().unwrap());
        let node = Arc::new(Self { url, answer: Mutex::new(answer), calls: Mutex::default() });
        let server = node.clone();
        thread::spawn(move || listener.incoming().flatten().for_each(|stream| drop(server.serve(&stream))));
        node
    }

    fn serve(&self, mut stream: &TcpStream) -> std::io::Result<()> {
        let mut reader = BufReader::new(stream);
        let head =
            Vec::from_iter((&mut reader).lines().map_while(Result::ok).take_while(|it| !it.is_empty()));
        let length = head.iter().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        let mut body = vec![0; length.unwrap_or(0)];
        reader.read_exact(&mut body)?;
        lock(&self.calls).push((head.join("\n"), serde_json::from_slice(&body).unwrap_or_default()));
        thread::sleep(Duration::from_millis(20));
        let (status, json) = lock(&self.answer).clone();
        stream.write_all(format!("HTTP/1.1 {status} X\r\nconnection: close\r\n\r\n{json}").as_bytes())
    }

    fn answer_with(&self, answer: Answer) {
        *lock(&self.answer) = answer;
    }

    fn bodies(&self, path: &str) -> Vec<Value> {
        let path = format!(" /under/api/v1/{path} ");
        lock(&self.calls).iter().filter(|(head, _)| head.contains(&path)).map(|it| it.1.clone()).collect()
    }
}

fn connect(nodes: &[&FakeNode]) -> Client {
    Client::new(&Vec::from_iter(nodes.iter().map(|node| node.url.as_str())).join(","), "token", None).unwrap()
}

fn lead(nodes: &[&FakeNode], ttl: Duration) -> Session {
    let session = connect(nodes).join_group(Membership { ttl, ..Membership::candidate("g", "a") }).unwrap();
    assert!(session.wait_until_leader(PATIENCE), "{:?}", session.last_error());
    session
}

fn listing(ids: &[&str], stale: bool) -> Answer {
    let endpoints =
        ids.iter().map(|id| json!({"id": id, "host": "h", "port": 1, "tags": [], "metadata": ""}));
    (200, json!({"index": "i", "stale": stale, "endpoints": Vec::from_iter(endpoints)}))
}

fn leading(attempts: &[&str]) -> Answer {
    let attempt = |id| json!({"id": id, "job": id, "command": [], "environment": {}, "should_stop": false});
    let attempts = Vec::from_iter(attempts.iter().map(attempt));
    let leader = json!({"identifier": "a", "host": "", "port": 0, "metadata": "", "token": "1.2"});
    (200, json!({"session": "s", "index": "i", "is_leader": true, "leader": leader, "attempts": attempts}))
}

fn refusal(status: u16) -> Answer {
    (status, json!({"error": {"message": "no"}}))
}

fn pick(resolver: &Resolver) -> String {
    resolver.pick_endpoint().map(|it| it.id).unwrap_or_default()
}

#[track_caller]
fn await_true(condition: impl Fn() -> bool) {
    let began = Instant::now();
    while !condition() {
        assert!(began.elapsed() < PATIENCE, "the condition did not come true");
        thread::sleep(Duration::from_millis(10));
    }
}

#[test]
fn a_node_that_does_not_know_is_not_believed() {
    let [starting, cut_off, current] =
        [listing(&[], true), listing(&["old"], true), listing(&["new"], false)].map(FakeNode::start);
    assert_eq!(pick(&connect(&[&starting, &cut_off, &current]).resolve_service("web").unwrap()), "new");
    assert_eq!(pick(&connect(&[&cut_off, &starting]).resolve_service("web").unwrap()), "old");
    assert!(matches!(connect(&[&starting]).resolve_service("web"), Err(Error::Unavailable(_))));
}

#[test]
fn endpoints_outlast_every_answer_that_is_not_current() {
    let node = FakeNode::start(listing(&[], false));
    let resolver = connect(&[&node]).resolve_service("web").unwrap();
    node.answer_with(listing(&["better than none"], true));
    await_true(|| pick(&resolver) == "better than none");
    for answer in [listing(&[], true), listing(&["old"], true), refusal(503), (200, json!({}))] {
        node.answer_with(listing(&["a"], false));
        await_true(|| !resolver.is_stale());
        node.answer_with(answer);
        await_true(|| resolver.is_stale());
        assert_eq!(pick(&resolver), "a");
    }
}

#[test]
fn calls_take_turns_and_a_key_keeps_its_endpoint() {
    let node = FakeNode::start(listing(&["a", "b", "c"], false));
    let resolver = connect(&[&node]).resolve_service("web").unwrap();
    let mut turns = [(); 3].map(|()| pick(&resolver));
    turns.sort();
    assert_eq!(turns, ["a", "b", "c"]);
    let choose =
        || Vec::from_iter((0..30).map(|key| resolver.pick_endpoint_near(&key.to_string()).unwrap().id));
    let before = choose();
    node.answer_with(listing(&["b", "a"], false));
    await_true(|| resolver.list_endpoints().len() == 2);
    assert!(before.iter().zip(choose()).all(|(old, new)| old == "c" || *old == new));
}

#[test]
fn leadership_expires_without_renewals_and_only_a_node_can_end_the_session() {
    let node = FakeNode::start(leading(&[]));
    let session = lead(&[&node], Duration::from_secs(2));
    node.answer_with((404, json!({"message": "a proxy has no route"})));
    await_true(|| session.is_stale());
    assert_eq!((session.fencing_token(), node.bodies("sessions/g").len()), (None, 1));
    await_true(|| session.last_error().is_some_and(|error| error.to_string().contains("status 404")));
    node.answer_with(refusal(404));
    await_true(|| node.bodies("sessions/g").len() > 1);
}

#[test]
fn a_session_turns_to_the_next_node_and_is_closed_when_dropped() {
    let [refusing, good] = [refusal(401), leading(&[])].map(FakeNode::start);
    assert!(matches!(connect(&[&refusing]).join_group(Membership::new("g", "a")), Err(Error::Refused(_))));
    drop(lead(&[&refusing, &good], PATIENCE));
    assert_eq!(good.bodies("session/close"), [json!({"session": "s"})]);
}

#[test]
fn a_worker_makes_each_attempt_once_and_reports_how_it_ended() {
    let node = FakeNode::start(leading(&["good", "long", "panics"]));
    let session = Arc::new(lead(&[&node], PATIENCE));
    let worker = session.clone();
    let serving = thread::spawn(move || {
        worker.serve_runs(|attempt| match attempt.job.as_str() {
            "good" => Ok("done".to_owned()),
            "long" => Err("€".repeat(400)),
            _ => panic!("planted"),
        });
    });
    await_true(|| node.bodies("session/finish").len() >= 3 && node.bodies("session/keep").len() > 5);
    session.close();
    serving.join().unwrap();
    let mut reports = node.bodies("session/finish");
    reports.sort_by_key(|it| it["attempt"].to_string());
    let ends = Vec::from_iter(reports.iter().map(|it| json!([it["output"], it["error"]])));
    assert_eq!(json!(ends), json!([["done", null], [null, "€".repeat(333)], [null, "the worker panicked"]]));
}

#[test]
#[expect(unsafe_code, reason = "the standard library cannot fork without exec")]
fn a_forked_child_neither_leads_nor_closes_the_session_and_resolves_by_itself() {
    unsafe extern "C" {
        fn fork() -> i32;
        fn waitpid(pid: i32, status: *mut i32, options: i32) -> i32;
        fn _exit(code: i32) -> !;
    }
    let [sessions, catalogue] = [leading(&[]), listing(&["old"], false)].map(FakeNode::start);
    let session = lead(&[&sessions], PATIENCE);
    let resolver = connect(&[&catalogue]).resolve_service("web").unwrap();
    // While the answer is locked, the parent cannot learn of the change.
    let mut answer = lock(&catalogue.answer);
    *answer = listing(&["new"], false);
    // SAFETY: the child uses only the SDK and the C library's allocator, and leaves by `_exit`.
    let child = unsafe { fork() };
    if child == 0 {
        let is_right = !session.is_leader() && session.is_stale() && pick(&resolver) == "new";
        drop(session);
        // SAFETY: `_exit` only ends the process.
        unsafe { _exit(i32::from(!is_right)) }
    }
    drop(answer);
    let mut status = -1;
    // SAFETY: `status` outlives the call.
    unsafe { waitpid(child, &raw mut status, 0) };
    assert_eq!((status, session.is_leader(), sessions.bodies("session/close").len()), (0, true, 0));
}
