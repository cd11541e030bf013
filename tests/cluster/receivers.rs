//! The receivers and the heartbeat address that are set once for the cluster.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::sync::{Arc, Mutex};

use quorate_rig::wait::await_some;

use crate::cluster::rig::Cluster;

/// Records whole requests. It refuses the paths below `/gone`, and then repeats the path, as many web servers do.
fn start_server() -> (String, Arc<Mutex<Vec<String>>>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let requests = Arc::new(Mutex::new(Vec::new()));
    let recorded = requests.clone();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten().map(BufReader::new) {
            let head =
                Vec::from_iter(stream.by_ref().lines().map_while(Result::ok).take_while(|it| !it.is_empty()));
            let Some(first) = head.first() else { continue };
            let length = head.iter().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
            let body = std::io::read_to_string(stream.by_ref().take(length.unwrap_or(0))).unwrap_or_default();
            recorded.lock().unwrap().push(format!("{}\n\n{body}", head.join("\n")));
            let status = if first.contains("/gone") { "404 Not Found" } else { "200 OK" };
            let _ = write!(
                stream.get_mut(),
                "HTTP/1.1 {status}\r\ncontent-length: {}\r\n\r\n{first}",
                first.len()
            );
        }
    });
    (address, requests)
}

#[track_caller]
fn await_request(requests: &Mutex<Vec<String>>, parts: &[&str]) {
    await_some("the request arrives", || {
        let all = requests.lock().unwrap();
        let has_arrived = all.iter().any(|request| parts.iter().all(|part| request.contains(part)));
        has_arrived.then_some(()).ok_or_else(|| format!("{all:?}"))
    });
}

#[test]
fn one_secret_serves_every_node_even_after_a_restart_without_a_quorum() {
    let (address, requests) = start_server();
    let mut cluster = Cluster::prepared(3).form();
    cluster.await_text("alerts", "nobody is notified");
    let file = cluster.dir.path().join("receivers");
    let put = ["config", "put", "notify", "-f", file.to_str().unwrap(), "--secret"];
    // The name is not reserved, and a file that no service uses makes way for receivers.
    std::fs::write(&file, format!("WEBHOOK=http://{address}/hushed\n")).unwrap();
    cluster.expect_text("config put notify -f receivers", "sets no receivers");
    std::fs::write(&file, format!("http://{address}/hushed\n{address}/hushed\n")).unwrap();
    assert!(cluster.json(0, &put[..5]).unwrap_err().contains("--secret"));
    let refusal = cluster.json(0, &put).unwrap_err();
    assert!(refusal.contains("line 2") && !refusal.contains("hushed"), "{refusal}");

    let gone = format!("http://{address}/gone/hushed");
    std::fs::write(&file, format!("slack: {gone}\nheartbeat: {gone}\n")).unwrap();
    cluster.done(0, &put);
    let alerts = cluster.await_text("alerts", "did not reach the heartbeat address: it answered 404");
    let refused = requests.lock().unwrap().iter().filter(|request| request.starts_with("GET /gone")).count();
    assert!(refused >= 3, "the alert came after only {refused} requests");
    let failure = cluster.json(0, &["alerts", "--test"]).unwrap_err();
    assert!(
        failure.contains("did not reach slack") && failure.contains("did not reach heartbeat"),
        "{failure}"
    );
    let log = await_some("the answer is logged", || {
        let log = std::fs::read_to_string(cluster.data(0).join("quorate.log")).unwrap();
        if log.contains("slack says: POST") { Ok(log) } else { Err(log) }
    });
    for text in [alerts, failure, log] {
        assert!(!text.contains("hushed"), "{text}");
    }

    let lines = format!("ntfy: http://ops:hush@{address}/topic\nheartbeat: http://{address}/alive\n");
    std::fs::write(&file, lines).unwrap();
    cluster.done(0, &put);
    await_request(&requests, &["GET /alive "]);
    cluster.done(1, &["alerts", "--test"]);
    await_request(&requests, &["POST /topic ", "Basic b3BzOmh1c2g=", "title: ", "n2 reaches"]);

    // The entry that makes the receivers survive a restart cannot be awaited from outside, but this one can.
    cluster.put(1, "next", "entry");
    assert_eq!(cluster.get(1, "next").trim(), "entry");
    for at in 0..3 {
        cluster.kill(at);
    }
    cluster.append(1, "notify: {after: 1s, cut_off_after: 1s}\n");
    requests.lock().unwrap().clear();
    cluster.start(1, &[]);
    await_request(&requests, &["POST /topic ", "priority: high", "quorum"]);
    assert!(requests.lock().unwrap().iter().all(|request| !request.starts_with("GET")));
}
