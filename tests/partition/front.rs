//! Deploys a whole stack from one file behind Debian's HAProxy, with clients on a fourth host that never retry.
//! `stop.linger` in front.yaml has to cover two reloads of HAProxy on a busy machine.

use std::collections::BTreeSet;
use std::fs::{self, Permissions};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use quorate_rig::parts::require;
use quorate_rig::wait::await_some;

use crate::partition::rig::{Cluster, quorate, setting};

const ADDRESS: &str = "10.61.1.50";
const CLIENT_HOST: usize = 3;
const SITES: [&str; 2] = ["shop.example", "admin.example"];

#[derive(Default)]
struct Tally {
    answered: u64,
    failures: Vec<String>,
}

/// Sends one request, reusing the kept-alive connection if there is one.
fn fetch(kept: &mut Option<BufReader<TcpStream>>, site: &str, limit: Duration) -> io::Result<()> {
    let mut stream = match kept.take() {
        Some(stream) => stream,
        None => BufReader::new(TcpStream::connect_timeout(&format!("{ADDRESS}:80").parse().unwrap(), limit)?),
    };
    stream.get_ref().set_read_timeout(Some(limit))?;
    stream.get_mut().write_all(format!("GET / HTTP/1.1\r\nHost: {site}\r\n\r\n").as_bytes())?;
    let mut head = String::new();
    while stream.read_line(&mut head)? > 2 {}
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    let mut body = vec![0; length.unwrap_or(0)];
    stream.read_exact(&mut body)?;
    let body = String::from_utf8_lossy(&body);
    if !head.starts_with("HTTP/1.1 200") || !body.contains(if site == SITES[0] { "web/" } else { "admin/" }) {
        return Err(io::Error::other(format!("{site} answered {head:?} {body:?}")));
    }
    *kept = (!head.contains("connection: close")).then_some(stream);
    Ok(())
}

/// Sends requests until the tally is dropped.
fn send_requests(tally: &Weak<Mutex<Tally>>, site: &str, keeps_connection: bool) {
    let mut kept = None;
    loop {
        let outcome = fetch(&mut kept, site, Duration::from_secs(20));
        kept = kept.filter(|_| keeps_connection);
        match (tally.upgrade(), outcome) {
            (None, _) => return,
            (Some(tally), Ok(())) => tally.lock().unwrap().answered += 1,
            (Some(tally), Err(error)) => tally.lock().unwrap().failures.push(error.to_string()),
        }
        // The pause leaves CPU time for the cluster.
        std::thread::sleep(Duration::from_millis(4));
    }
}

#[track_caller]
fn carry_out(cluster: &Cluster, arguments: &[&str]) {
    let output = cluster.run(0, &[arguments, &["--wait", "--timeout", "120s"]].concat());
    assert!(output.status.success(), "{arguments:?}: {output:?}");
}

fn deploy_stack(cluster: &Cluster, release: u32) {
    let recipe = quorate().args(["recipe", "haproxy", "--address", ADDRESS]).output().unwrap();
    let stack = include_str!("front.yaml")
        .replace("@QUORATE@", env!("CARGO_BIN_EXE_quorate"))
        .replace("@RELEASE@", &release.to_string());
    let file = cluster.dir.path().join("stack.yaml");
    fs::write(&file, format!("{stack}---\n{}", String::from_utf8(recipe.stdout).unwrap())).unwrap();
    carry_out(cluster, &["deploy", "-f", file.to_str().unwrap()]);
}

fn find_holder(cluster: &Cluster) -> usize {
    let holds = |at: &usize| cluster.lab.within(*at, || std::net::UdpSocket::bind((ADDRESS, 0)).is_ok());
    await_some("a host has the address", || (0..CLIENT_HOST).find(holds).ok_or_else(String::new))
}

fn list_nodes(cluster: &Cluster, service: &str) -> BTreeSet<String> {
    let rows = cluster.instances(0).unwrap().into_iter().filter(|row| row["service"] == service);
    rows.filter_map(|row| Some(row["node"].as_str()?.to_owned())).collect()
}

fn await_sites(cluster: &Cluster) {
    let ask_all = || SITES.iter().try_for_each(|site| fetch(&mut None, site, Duration::from_secs(5)));
    await_some("both sites answer", || {
        cluster.lab.within(CLIENT_HOST, ask_all).map_err(|error| error.to_string())
    });
}

/// Drains the host with the address. Returns the longest time between two answers from the three instances of `web`.
fn measure_move(cluster: &Cluster, holder: usize) -> Duration {
    std::thread::scope(|threads| {
        let drain = threads.spawn(|| carry_out(cluster, &["drain", cluster.name(holder)]));
        cluster.lab.within(CLIENT_HOST, || {
            let mut last = Instant::now();
            let mut longest = Duration::ZERO;
            loop {
                let is_over = drain.is_finished();
                if fetch(&mut None, SITES[0], Duration::from_millis(100)).is_ok() {
                    (longest, last) = (longest.max(last.elapsed()), Instant::now());
                    if is_over {
                        return longest;
                    }
                }
                assert!(last.elapsed() < quorate_rig::wait::SOON, "the address does not answer any more");
                std::thread::sleep(Duration::from_millis(5));
            }
        })
    })
}

#[test]
fn no_request_fails_behind_haproxy_through_rollouts_and_drains() {
    require("haproxy", fs::exists("/usr/sbin/haproxy").unwrap());
    require("postgres", fs::exists("/usr/lib/postgresql/15/bin/postgres").unwrap());
    let mut cluster = Cluster::prepared(CLIENT_HOST + 1);
    fs::set_permissions(cluster.dir.path(), Permissions::from_mode(0o711)).unwrap();
    for at in 0..CLIENT_HOST {
        // No node fails here, so none may be suspected on a busy machine.
        cluster.edit_file(at, |text| {
            text.replace("interval: 250ms, timeout: 2500ms", "interval: 2s, timeout: 20s")
                .replace("election_min: 200ms, election_max: 300ms", "election_min: 1s, election_max: 2s")
        });
    }
    cluster.form_of(&[0, 1, 2]);
    deploy_stack(&cluster, 0);
    await_sites(&cluster);
    assert_eq!(list_nodes(&cluster, "agent").len(), 3);
    let holder = find_holder(&cluster);
    // A migration interrupts a service with a single instance, so `admin` goes to the host that is not drained under
    // load.
    if !list_nodes(&cluster, "admin").contains(cluster.name(holder)) {
        carry_out(&cluster, &["migrate", "admin/0", "--to", cluster.name(holder)]);
        await_sites(&cluster);
    }

    let tally = Arc::new(Mutex::new(Tally::default()));
    let clients = [(0, true), (0, false), (1, true), (1, false)].map(|(site, keeps_connection)| {
        let enter_host = cluster.lab.mover(CLIENT_HOST);
        let tally = Arc::downgrade(&tally);
        std::thread::spawn(move || {
            enter_host();
            send_requests(&tally, SITES[site], keeps_connection);
        })
    });
    let mut rounds = 0;
    while rounds == 0 || tally.lock().unwrap().answered < setting("QUORATE_REQUESTS").unwrap_or(500) {
        rounds += 1;
        deploy_stack(&cluster, rounds);
        assert_eq!(tally.lock().unwrap().failures.first(), None, "in the rollouts of round {rounds}");
        let node = list_nodes(&cluster, "web").into_iter().find(|node| node != cluster.name(holder)).unwrap();
        carry_out(&cluster, &["drain", &node]);
        assert!(!list_nodes(&cluster, "web").contains(&node));
        cluster.done(0, &["uncordon", &node]);
        assert_eq!(tally.lock().unwrap().failures.first(), None, "in the drain of round {rounds}");
    }
    let Tally { answered, failures } = std::mem::take(&mut *tally.lock().unwrap());
    drop(tally);
    clients.into_iter().for_each(|client| client.join().unwrap());
    println!(
        "{} of {answered} requests failed, in {rounds} rounds of two rollouts and a drain",
        failures.len()
    );
    assert_eq!(failures, Vec::<String>::new());

    let gap = measure_move(&cluster, holder);
    assert_ne!(find_holder(&cluster), holder);
    println!("while the host with the address was drained, the longest time between two answers was {gap:?}");
}
