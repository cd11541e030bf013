//! Programs that use either SDK campaign for leadership while they are killed, frozen and cut off. The tests check the
//! records that the programs write.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use quorate_model::settings::ClusterSettings;
use quorate_model::units::Millis;
use quorate_rig::parts::require;
use quorate_rig::wait::await_some;
use quorate_sdk::Membership;
use rustix::process::Signal;

use crate::cluster::foreign::{KilledAtEnd, project_file, size_from};
use crate::cluster::net::ProgramLinks;
use crate::cluster::programs::{ProgramAccess, fetch_page};
use crate::cluster::rig::{Cluster, free_ports, runs, send};

const TTL: Millis = Millis(1_000);
const RELATIVE_SLEEP: &str =
    "import select, time\ntime.sleep = lambda seconds: select.select([], [], [], seconds)\n";

/// The period in which one candidate certainly believed that it led under one token, in nanoseconds of the boot clock.
#[derive(Debug, Clone, Copy)]
struct Term {
    candidate: usize,
    first: u64,
    last: u64,
}

struct Election<'a> {
    access: &'a ProgramAccess,
    group: String,
    record: PathBuf,
    reader: BufReader<File>,
    terms: BTreeMap<quorate_model::ids::Token, Term>,
    links: Vec<ProgramLinks>,
    candidates: Vec<KilledAtEnd>,
}

fn read_clock() -> u64 {
    quorate_host::system::boot_now().0 * 1_000_000
}

impl<'a> Election<'a> {
    fn begin(cluster: &Cluster, access: &'a ProgramAccess, group: String) -> Self {
        let record = cluster.write_text(&group, "");
        let links = (0..4).map(|_| ProgramLinks::to_ports(&access.ports)).collect();
        let mut election = Self {
            access,
            group,
            reader: BufReader::new(File::open(&record).unwrap()),
            record,
            terms: BTreeMap::new(),
            links,
            candidates: Vec::new(),
        };
        election.candidates = (0..4).map(|at| election.start_candidate(at)).collect();
        election
    }

    fn set_wall_clock(&self, at: usize, offset: &str) -> PathBuf {
        let new = self.record.with_extension("new");
        let file = self.record.with_extension(at.to_string());
        std::fs::write(&new, offset).and_then(|()| std::fs::rename(new, &file)).unwrap();
        file
    }

    fn start_candidate(&self, at: usize) -> KilledAtEnd {
        let mut ports = self.links[at].ports.clone();
        ports.rotate_left(at % 3);
        let mut command = self.access.by_ports(&ports).example(["candidate", "candidate.py"][at % 2]);
        let library = format!("/usr/lib/{}-linux-gnu/faketime/libfaketimeMT.so.1", std::env::consts::ARCH);
        require("faketime", Path::new(&library).exists());
        command.env("LD_PRELOAD", library).env("FAKETIME_TIMESTAMP_FILE", self.set_wall_clock(at, "+0"));
        // The library shifts the deadline of Python's own sleep, which then fails or lasts an hour.
        let folder = self.record.with_extension("python");
        std::fs::create_dir_all(&folder).unwrap();
        std::fs::write(folder.join(format!("{at}.new")), RELATIVE_SLEEP).unwrap();
        std::fs::rename(folder.join(format!("{at}.new")), folder.join("sitecustomize.py")).unwrap();
        command.env("PYTHONPATH", std::env::join_paths([folder, project_file("sdk/python")]).unwrap());
        command.envs([
            ("FAKETIME_NO_CACHE", "1"),
            ("FAKETIME_DONT_FAKE_MONOTONIC", "1"),
            ("FAKETIME_FORCE_MONOTONIC_FIX", "0"),
        ]);
        command.args([self.group.clone(), at.to_string(), TTL.0.to_string()]);
        KilledAtEnd(command.stdout(File::options().append(true).open(&self.record).unwrap()).spawn().unwrap())
    }

    fn kill_candidate(&self, at: usize) {
        let pid = self.candidates[at].0.id();
        send(pid, Signal::KILL);
        ["faketime_shm_", "sem.faketime_sem_"]
            .iter()
            .for_each(|name| drop(std::fs::remove_file(format!("/dev/shm/{name}{pid}"))));
    }

    /// Reads the record until the newest term satisfies `is_wanted`. Fails if two candidates ever led at the same time.
    fn await_term(&mut self, is_wanted: impl Fn(&Term) -> bool) -> Term {
        await_some("a leader", || {
            let mut line = String::new();
            while self.reader.read_line(&mut line).unwrap() > 0 || !line.is_empty() {
                let Some(whole) = line.strip_suffix('\n') else { continue };
                let [name, token, before, after] = Vec::from_iter(whole.split(' ')).try_into().unwrap();
                let seen = Term {
                    candidate: name.parse().unwrap(),
                    first: after.parse().unwrap(),
                    last: before.parse().unwrap(),
                };
                let term = self.terms.entry(token.parse().unwrap()).or_insert(seen);
                assert_eq!(term.candidate, seen.candidate, "two had the token {token}");
                term.last = seen.last;
                line.clear();
            }
            for (earlier, later) in self.terms.values().zip(self.terms.values().skip(1)) {
                assert!(earlier.last < later.first, "two led at once: {earlier:?} {later:?}");
            }
            self.terms
                .values()
                .last()
                .copied()
                .filter(&is_wanted)
                .ok_or(format!("{:?}", self.terms.last_key_value()))
        })
    }

    fn await_leader(&mut self) -> usize {
        // The random delay lets the next fault strike at any point between two renewals.
        let after = read_clock() + rand::random_range(100..350) * 1_000_000;
        self.await_term(|term| term.last > after).candidate
    }

    /// Injects a fault into the leader, and returns the milliseconds until another candidate leads.
    fn unseat_leader(&mut self, round: usize) -> u64 {
        // Candidates lead in turn, so each one meets every fault.
        let leader = self.await_leader();
        let fault = (round + round / 4) % 4;
        let pid = self.candidates[leader].0.id();
        match fault {
            0 => self.kill_candidate(leader),
            1 => send(pid, Signal::STOP),
            _ => self.links[leader].set_cut(true),
        }
        let struck = read_clock();
        if fault == 3 {
            (0..4).for_each(|at| drop(self.set_wall_clock(at, if at == leader { "-1h" } else { "+1h" })));
        }
        let next = self.await_term(|term| term.candidate != leader);
        match fault {
            0 => self.candidates[leader] = self.start_candidate(leader),
            1 => send(pid, Signal::CONT),
            _ => self.links[leader].set_cut(false),
        }
        (0..4).for_each(|at| drop(self.set_wall_clock(at, "+0")));
        next.first.saturating_sub(struck) / 1_000_000
    }
}

impl Drop for Election<'_> {
    fn drop(&mut self) {
        (0..self.candidates.len()).for_each(|at| self.kill_candidate(at));
    }
}

/// Returns the time from killing the leader of `etcdctl elect` until the next candidate leads.
fn time_etcd_election(folder: &Path) -> Duration {
    let [client, peer] = free_ports(2)
        .iter()
        .map(|port| format!("http://127.0.0.1:{port}"))
        .collect::<Vec<_>>()
        .try_into()
        .unwrap();
    let mut server = Command::new("etcd");
    server.current_dir(folder).args([
        "--listen-client-urls",
        &client,
        "--advertise-client-urls",
        &client,
        "--listen-peer-urls",
        &peer,
    ]);
    let _server = KilledAtEnd(server.stderr(Stdio::null()).spawn().unwrap());
    let campaign = |name| {
        KilledAtEnd(
            Command::new("etcdctl")
                .args(["--endpoints", &client, "--dial-timeout=30s", "elect", "group", name])
                .stdout(Stdio::piped())
                .spawn()
                .unwrap(),
        )
    };
    let await_lead = |it: &mut KilledAtEnd| {
        assert!(BufReader::new(it.0.stdout.as_mut().unwrap()).read_line(&mut String::new()).unwrap() > 0);
    };
    let mut first = campaign("a");
    await_lead(&mut first);
    let mut second = campaign("b");
    let killed = Instant::now();
    drop(first);
    await_lead(&mut second);
    killed.elapsed()
}

#[test]
fn timed_never_two_programs_believe_that_they_lead() {
    let cluster = Cluster::prepared(3).apart(&["main"]).form();
    let changes = size_from("QUORATE_ROUNDS", 8);
    let access = ProgramAccess::to_cluster(&cluster);
    let groups = changes.div_ceil(125);
    let mut elections =
        Vec::from_iter((0..groups).map(|at| Election::begin(&cluster, &access, format!("group{at}"))));
    let mut waits: Vec<u64> = std::thread::scope(|scope| {
        if groups > 1 {
            require("etcd", Command::new("etcdctl").output().is_ok());
            scope.spawn(|| {
                println!(
                    "etcdctl elect: the next leader after {:.1?}",
                    time_etcd_election(cluster.dir.path())
                );
            });
        }
        let threads = Vec::from_iter(elections.iter_mut().map(|it| {
            scope.spawn(|| Vec::from_iter((0..changes / groups).map(|round| it.unseat_leader(round))))
        }));
        threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect()
    });
    waits.sort_unstable();
    let limit = quorate_model::session::SessionSpec { ttl: TTL, ..Default::default() }
        .silence_wait(ClusterSettings::default().terms)
        .0
        + 50;
    let late = waits.iter().filter(|wait| **wait > limit).count();
    println!(
        "{} changes: the next leader after {} ms, at most {:?}; {late} after more than {limit}",
        waits.len(),
        waits[waits.len() / 2],
        waits.last()
    );
    // A busy host may delay some handovers, but not all of them.
    assert!(waits[0] <= limit, "{waits:?}");

    // Now the cluster's own leader fails too, and the time that it has counted for each session is lost with it.
    for round in 0..changes.div_ceil(50) * 2 {
        let node = await_some("a leader of the cluster", || cluster.leader(0));
        elections[0].await_leader();
        if round % 2 == 0 {
            cluster.net().cut_off(&[node]);
        } else {
            cluster.signal(node, Signal::STOP);
        }
        elections[0].unseat_leader(round + 1);
        if round % 2 == 0 {
            cluster.net().heal();
        } else {
            cluster.signal(node, Signal::CONT);
        }
        cluster.ready(node);
    }
    for election in &mut elections {
        election.await_leader();
    }
}

#[test]
fn a_follower_redirects_to_its_leader_until_that_is_evicted() {
    let cluster = Cluster::formed(1);
    let access = ProgramAccess::to_cluster(&cluster);
    let ports = free_ports(2);
    let await_page = |at: usize, words: &str| {
        await_some(words, || {
            fetch_page("127.0.0.1", ports[at]).and_then(|page| page.contains(words).then_some(()).ok_or(page))
        });
    };
    let _servers = [0, 1].map(|at| {
        let peer = serde_json::json!({"identifier": format!("s{}", 1 - at), "host": "127.0.0.1", "port": ports[1 - at]});
        let config = serde_json::json!({"identifier": format!("s{at}"), "listen_host": "127.0.0.1", "listen_port": ports[at], "peers": [peer]});
        let server = KilledAtEnd(access.example("redirect.py").arg(cluster.write_text(&format!("s{at}.json"), &config.to_string())).spawn().unwrap());
        await_page(0, "200 OK");
        server
    });
    await_page(1, &format!("Location: http://127.0.0.1:{}/", ports[0]));
    cluster.expect_text("sessions", "qcluster s0 leader");
    cluster.expect_text("evict qcluster s0", "evicted s0");
    await_page(0, &format!("Location: http://127.0.0.1:{}/", ports[1]));
    cluster.await_text("catalogue qcluster --tag leader", &format!("s1 127.0.0.1:{}", ports[1]));
}

#[test]
fn a_leader_keeps_its_token_while_the_leader_of_the_cluster_is_replaced() {
    let mut cluster = Cluster::formed(3);
    let mut access = ProgramAccess::to_cluster(&cluster);
    let node = cluster.leader(0).unwrap();
    access.ports.rotate_left(node);
    let session = access
        .client()
        .join_group(Membership { ttl: Duration::from_secs(5), ..Membership::candidate("db", "a") })
        .unwrap();
    let read_token = || session.fencing_token().ok_or(format!("{:?}", session.last_error()));
    let token = await_some("it leads", read_token);
    let killed = Instant::now();
    cluster.kill(node);
    assert_eq!(
        await_some("it is renewed", || if killed.elapsed().as_secs() > 5 {
            read_token()
        } else {
            Err(String::new())
        }),
        token
    );
}

#[test]
fn a_command_runs_only_while_its_lock_is_held() {
    let cluster = Cluster::formed(1);
    let hold = || {
        let mut holder = KilledAtEnd(
            cluster
                .typed_command("lock schema --ttl 3s -- sh -c")
                .arg("sleep 600 & echo $!; wait")
                .stdout(Stdio::piped())
                .spawn()
                .unwrap(),
        );
        let pid: u64 =
            BufReader::new(holder.0.stdout.take().unwrap()).lines().next().unwrap().unwrap().parse().unwrap();
        (holder, pid)
    };
    cluster.expect_text("lock schema --timeout 0s -- echo free", "free");
    let (first, pid) = hold();
    cluster.expect_failure("lock schema --timeout 0s -- true", "not free in time");
    drop(first);
    assert_eq!(
        cluster
            .typed_command("lock schema -- sh -c")
            .arg("test $QUORATE_FENCING_TOKEN && exit 7")
            .status()
            .unwrap()
            .code(),
        Some(7)
    );
    assert!(!runs(pid));

    let (mut second, pid) = hold();
    cluster.signal(0, Signal::STOP);
    assert_eq!((second.0.wait().unwrap().code(), runs(pid)), (Some(1), false));
    cluster.signal(0, Signal::CONT);
}
