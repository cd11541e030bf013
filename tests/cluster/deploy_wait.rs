//! Compares the result of `deploy --wait` for random deployments with an observer that looks only at the processes.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, TcpListener};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::cluster::rig::{Cluster, QUORATE, http_get, runs};

/// Processes must stay up this long before the observer counts them as running.
const WATCHED_FOR: Duration = Duration::from_millis(2_500);

/// `min_uptime` is longer than the lifetime of any instance that crashes.
const TIMING: &str = "heartbeat: {interval: 250ms, timeout: 2500ms}\n\
                      timing: {raft_heartbeat: 50ms, election_min: 300ms, election_max: 600ms}\n\
                      service: {min_uptime: 1500ms}\n";

#[derive(Debug, Clone, Copy)]
enum Kind {
    Good,
    SlowToServe,
    Crashing,
    PortTaken,
    MissingProgram,
    WrongImage,
    FailingCheck,
}

const KINDS: [Kind; 9] = [
    Kind::Good,
    Kind::Good,
    Kind::SlowToServe,
    Kind::SlowToServe,
    Kind::Crashing,
    Kind::PortTaken,
    Kind::MissingProgram,
    Kind::WrongImage,
    Kind::FailingCheck,
];

/// Returns the spec of a service of this kind. Its processes have `mark` among their arguments.
fn spec(kind: Kind, name: &str, replicas: u32, mark: &str, taken: u16, random: &mut StdRng) -> String {
    let workload = |arguments: &str| {
        format!("executor: process\nspec: {{command: [{QUORATE}, workload, --record, {mark}{arguments}]}}")
    };
    let check = |start: &str| {
        format!(
            "health: {{exec: {{command: [{QUORATE}, workload, --check]}}, interval: 300ms, timeout: 2s, \
             failures: 2, start_period: {start}}}"
        )
    };
    let what = match kind {
        Kind::Good => workload(""),
        Kind::SlowToServe => {
            let seconds = random.random_range(1..3);
            format!(
                "{}\n{}",
                workload(&format!(", --http, \"127.0.0.1:0\", --slow-start, \"{seconds}\"")),
                check("20s")
            )
        }
        Kind::Crashing => {
            let tenths = random.random_range(0..8);
            workload(&format!(", --crash-after, \"0.{tenths}\""))
        }
        Kind::PortTaken => workload(&format!(", --http, \"127.0.0.1:{taken}\"")),
        Kind::MissingProgram => format!("executor: process\nspec: {{command: [{mark}]}}"),
        Kind::WrongImage => "executor: docker\nspec: {image: \"local/none:1\", pull: never}".to_owned(),
        Kind::FailingCheck => {
            let arguments = ", --http, \"127.0.0.1:0\", --unhealthy-after, \"0\"";
            format!("{}\n{}", workload(arguments), check("1s"))
        }
    };
    format!(
        "name: {name}\nreplicas: {replicas}\n{what}\nstop: {{grace: 2s}}\nrestart: {{backoff: 100ms..1s}}\n"
    )
}

/// Returns the pids of the running processes that have `mark` among their arguments.
fn find_processes(mark: &str) -> BTreeSet<u64> {
    let all = std::fs::read_dir("/proc").unwrap().flatten();
    let ids = all.filter_map(|entry| entry.file_name().to_str()?.parse::<u64>().ok());
    ids.filter(|pid| {
        let arguments = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        arguments.split(|byte| *byte == 0).any(|one| one == mark.as_bytes()) && runs(*pid)
    })
    .collect()
}

/// Returns true if a process answers `/healthz` with status 200, or serves no HTTP at all.
fn says_it_is_well(pid: u64) -> bool {
    let read = |file: &str| std::fs::read(format!("/proc/{pid}/{file}")).unwrap_or_default();
    if !String::from_utf8_lossy(&read("cmdline")).contains("--http") {
        return true;
    }
    let environment = read("environ");
    let variables = environment.split(|byte| *byte == 0).map(String::from_utf8_lossy);
    let folder =
        variables.filter_map(|one| one.strip_prefix("QUORATE_INSTANCE_DIR=").map(PathBuf::from)).next();
    let address = folder.and_then(|folder| std::fs::read_to_string(folder.join("http")).ok());
    let port = address.and_then(|address| address.trim().rsplit_once(':')?.1.parse().ok());
    port.is_some_and(|port| http_get(port, "/healthz").is_ok_and(|answer| answer.contains(" 200 ")))
}

/// Checks that exactly `replicas` processes run for `WATCHED_FOR`, that none is replaced, and that all are healthy.
fn observe(mark: &str, replicas: u32) -> Result<(), String> {
    let first = find_processes(mark);
    let until = Instant::now() + WATCHED_FOR;
    while Instant::now() < until {
        let now = find_processes(mark);
        if now.len() != replicas as usize || now != first {
            return Err(format!("{replicas} wanted; {first:?} ran, then {now:?}"));
        }
        if let Some(ill) = now.iter().find(|pid| !says_it_is_well(**pid)) {
            return Err(format!("process {ill} is not well"));
        }
        std::thread::sleep(Duration::from_millis(100));
    }
    Ok(())
}

#[test]
fn what_deploy_wait_says_is_what_an_observer_of_the_processes_sees() {
    let count = 12_u64;
    let mut random = StdRng::seed_from_u64(1);
    let mut cluster = Cluster::prepared(3);
    for at in 0..3 {
        cluster.members[at].timing = TIMING;
        cluster.append(at, "");
    }
    let cluster = cluster.form();
    let held = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let taken = held.local_addr().unwrap().port();
    let file = cluster.dir.path().join("service.yaml");
    let mut wrong = Vec::new();
    for round in 0..count {
        let kind = KINDS[random.random_range(0..KINDS.len())];
        let name = format!("s{}", random.random_range(0..3));
        let replicas = random.random_range(1..3);
        let mark = cluster.dir.path().join(format!("mark-{round}"));
        let mark = mark.to_str().unwrap();
        std::fs::write(&file, spec(kind, &name, replicas, mark, taken, &mut random)).unwrap();
        let at = random.random_range(0..3);
        let began = Instant::now();
        let output = cluster.run(at, &["deploy", "-f", file.to_str().unwrap(), "--wait", "--timeout", "40s"]);
        let code = output.status.code();
        let took = began.elapsed();
        let seen = observe(mark, replicas);
        println!("{round}: {kind:?} {name} x{replicas}: exit {code:?} after {took:.1?}; seen: {seen:?}");
        // If no node has Docker, the start cannot fail: the service waits for a suitable node until the timeout.
        let failed =
            if matches!(kind, Kind::WrongImage) { matches!(code, Some(1 | 8)) } else { code == Some(1) };
        if !(if seen.is_ok() { code == Some(0) } else { failed }) {
            let said = String::from_utf8_lossy(&output.stderr).into_owned();
            wrong.push(format!("{round}: {kind:?} {name} x{replicas}: exit {code:?}, seen {seen:?}\n{said}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));

    // A drain that is merely in progress must not be reported as blocked. The earlier services are deleted first,
    // because an old instance beside a failed version stays until an operator decides, and would block the drain.
    for name in ["s0", "s1", "s2"] {
        cluster.run(0, &["delete", name, "--wait"]);
    }
    let mark = cluster.dir.path().join("moved");
    std::fs::write(&file, spec(Kind::Good, "moved", 3, mark.to_str().unwrap(), taken, &mut random)).unwrap();
    cluster.done(0, &["deploy", "-f", file.to_str().unwrap(), "--wait"]);
    let drained = cluster.run(0, &["drain", "n2", "--wait"]);
    let said = String::from_utf8_lossy(&drained.stderr);
    assert!(drained.status.success() && !said.contains("blocked"), "{said}");
}

#[test]
fn a_wait_for_an_instance_that_fits_nowhere_names_its_length_and_the_remedy() {
    let cluster = Cluster::formed(1);
    let port = super::rig::free_ports(1)[0];
    // With a spare instance, the service does not begin with fewer replicas.
    let file = format!(
        "name: web\nreplicas: 2\nupdate: {{order: start_first}}\nspec: {{command: [sleep, '600'], port: {port}}}"
    );
    cluster.write_text("web.yaml", &file);
    cluster.expect_text("deploy -f web.yaml", "web");
    cluster.await_text("why web", "port: auto");
    let advice = "Waiting up to 1s for a node that fits web/1. Ask for fewer replicas";
    cluster.expect_failure("deploy -f web.yaml --wait --timeout 1s", advice);
}

#[test]
fn a_deploy_on_a_single_host_forecasts_no_failover() {
    let cluster = Cluster::formed(1);
    let file = cluster.dir.path().join("idle.yaml");
    std::fs::write(&file, "name: idle\nexecutor: process\nspec: {command: [sleep, '600']}\n").unwrap();
    let output = cluster.run(0, &["deploy", "-f", file.to_str().unwrap(), "--wait"]);
    let notes = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && !notes.contains("dies") && !notes.contains("death"), "{notes}");
}
