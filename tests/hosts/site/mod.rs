//! The site: a test bed that looks like a user's. Three rented hosts run Debian 13 with default settings, and a client
//! outside records each answer beside what `quorate status` said then.
//!
//! `files/site.sh` describes the networks and the services, and causes every fault but the loss of power. Tests call it
//! through [`Site::act`], and people after `tests/long.sh site up`. A test takes a [`Snapshot`], causes its trouble, and
//! judges the [`Outcome`].

mod alerts;
mod availability;
mod by_hand;
mod clones;
mod database;
mod front;
mod honesty;
mod incidents;
mod judge;
mod laptop;
mod outcome;
mod registry;
mod releases;
mod rented;
mod scripted;
mod uploads;
mod ways_back;
mod year;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use quorate_host::system::wall_now;
use quorate_rig::parts::require;
use quorate_rig::unit_host::parts;
use quorate_rig::wait::await_within;
use serde_json::Value;

use self::outcome::{Answer, Outcome, Process, Service, Snapshot};
use super::fleet::{Fleet, HOSTS, PLACES};
use super::host::{HostKind, SHARED};
use crate::partition::authority::{Authority, OUTSIDE, start_authority};
use crate::partition::lab::{Lab, ON_DISK, folder};

const FILES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/hosts/site/files");
/// Long enough for a failover of the blog and its next standby copy, on a busy machine.
const PATIENCE: Duration = Duration::from_secs(240);
const CERTIFICATE_LIFETIME: Duration = Duration::from_secs(90 * 86_400);

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Size {
    /// Without the blog, and with the disks in memory.
    Small,
    Whole,
}

/// A program that runs beside the hosts until it is dropped.
struct Bystander(Child);

impl Drop for Bystander {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

pub struct Site {
    bystanders: Vec<Bystander>,
    _authority: Authority,
    pub fleet: Fleet,
    size: Size,
}

#[track_caller]
fn run(command: &mut Command) -> String {
    let output = command.output().unwrap();
    let said = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{command:?}: {said}{}", String::from_utf8_lossy(&output.stderr));
    said
}

fn build_network() -> Lab {
    let lab = Lab::new(PLACES);
    let script = Path::new(FILES).join("network.sh");
    lab.within_switch(|| run(Command::new(&script).arg("router")));
    for at in 0..HOSTS {
        lab.within(at, || run(Command::new(&script).arg("host")));
    }
    lab.within(OUTSIDE, || run(Command::new(&script).arg("client")));
    lab
}

/// Boots hosts that have the package and the site's files, and starts the certificate authority and the provider.
fn rent_hosts(disks: &Path, certificate_lifetime: Duration) -> (Fleet, Authority, Bystander) {
    require("site", parts().join("site/.done").exists());
    let fleet = Fleet::with_package_on(disks, HostKind::Rented, build_network());
    let shared = fleet.shared("");
    run(Command::new("cp").arg("-rT").arg(FILES).arg(&shared));
    let authority = start_authority(&fleet.lab, &shared, certificate_lifetime);
    fleet.share("root.pem", &authority.root);
    let provider = fleet.lab.within_switch(|| Command::new(shared.join("provider.py")).spawn());
    (fleet, authority, Bystander(provider.unwrap()))
}

impl Site {
    /// Sets the site up, and returns once it is whole.
    pub fn start(size: Size) -> Self {
        Self::start_after(size, |_| {})
    }

    /// Like [`Self::start`], with a step of its own before the hosts form a cluster.
    fn start_after(size: Size, prepare: fn(&Self)) -> Self {
        let (disks, extras) = match size {
            Size::Small => (folder(), &[][..]),
            Size::Whole => (PathBuf::from(ON_DISK), &["blog"][..]),
        };
        run(Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/parts/site-root.sh")).args(extras));
        let began = Instant::now();
        let (fleet, authority, provider) = rent_hosts(&disks, CERTIFICATE_LIFETIME);
        let shared = fleet.shared("");
        let mut site = Self { bystanders: vec![provider], _authority: authority, fleet, size };
        run(Command::new(shared.join("prepare.sh")).arg(parts().join("site/images")).args(extras));
        println!("the hosts are prepared after {:.0?}", began.elapsed());

        prepare(&site);
        site.fleet.form("");
        site.fleet.hosts[0].done(&[&[format!("{SHARED}/deploy.sh").as_str()], extras].concat());
        let client =
            site.fleet.lab.within(OUTSIDE, || Command::new(shared.join("client.py")).args(extras).spawn());
        site.bystanders.push(Bystander(client.unwrap()));
        site.act("heal");
        site.await_whole();
        println!("the site is whole after {:.0?}: {}", began.elapsed(), site.script().display());
        site
    }

    fn script(&self) -> PathBuf {
        self.fleet.shared("site.sh")
    }

    /// Runs `site.sh` with these words, such as `cut private 2`. The script counts hosts from 1.
    #[track_caller]
    pub fn act(&self, words: &str) -> String {
        run(Command::new(self.script()).args(words.split_whitespace()))
    }

    /// Returns the answers that the client has got or given up on since this time, in milliseconds of the wall clock.
    fn read_answers(&self, since: u64) -> Vec<Answer> {
        let record = fs::read_to_string(self.fleet.shared("answers.jsonl")).unwrap_or_default();
        let lines = record.split_inclusive('\n').rev().filter(|line| line.ends_with('\n'));
        let parsed = lines.map(|line| serde_json::from_str::<Answer>(line).unwrap());
        let mut answers = Vec::from_iter(parsed.take_while(|answer| answer.ended >= since));
        answers.reverse();
        answers
    }

    fn list_processes(&self) -> Vec<Process> {
        self.act("processes").lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }

    fn list_services(&self) -> impl Iterator<Item = Service> {
        Service::ALL.into_iter().filter(|service| self.size == Size::Whole || *service != Service::Blog)
    }

    /// Returns the status, as the first host with a quorum gives it.
    pub fn await_status(&self) -> Value {
        await_within(PATIENCE, "a host has a quorum and a leader", || {
            let mut all = (0..HOSTS).filter_map(|at| self.fleet.json(at, &["status"]).ok());
            let is_led = |status: &Value| {
                status["standing"]["quorum"] == true && status["standing"]["leader"].is_string()
            };
            all.find(is_led).ok_or_else(|| "none has".to_owned())
        })
    }

    /// Waits until every instance is healthy, every standby has a copy, and every service has answered the client anew.
    #[track_caller]
    pub fn await_whole(&self) {
        self.fleet.await_nodes();
        await_within(PATIENCE, "all instances are healthy and have their copies", || {
            self.fleet.hosts[0].run(&[&format!("{SHARED}/check-whole.sh")])
        });
        self.await_answers(self.list_services());
    }

    /// Waits until each of these services has answered a request that was sent after this call.
    #[track_caller]
    pub fn await_answers(&self, services: impl IntoIterator<Item = Service>) {
        let now = wall_now().0;
        for service in services {
            await_within(PATIENCE, &format!("{service:?} answers"), || {
                let mut answers = self.read_answers(now);
                answers.retain(|answer| answer.service == service && answer.sent >= now);
                let is_served = answers.iter().any(|answer| answer.error.is_none());
                if is_served { Ok(()) } else { Err(format!("{:?}", answers.last())) }
            });
        }
    }

    pub fn snapshot(&self) -> Snapshot {
        let status = self.await_status();
        let nodes = status["nodes"].as_array().unwrap();
        Snapshot {
            leader: self.fleet.find_host(status["standing"]["leader"].as_str().unwrap()).unwrap(),
            term: status["standing"]["term"].as_u64().unwrap(),
            lease_epochs: nodes.iter().map(|node| node["lease_epoch"].as_u64().unwrap()).collect(),
            processes: self.list_processes(),
            at: wall_now().0,
        }
    }

    /// Waits until the site is whole, and returns what has happened since the snapshot.
    #[track_caller]
    pub fn await_outcome(&self, before: Snapshot) -> Outcome {
        self.await_whole();
        Outcome { after: self.snapshot(), answers: self.read_answers(before.at), before }
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", fs::read_to_string(self.fleet.shared("record.log")).unwrap_or_default());
        } else {
            let faults = judge::list_false_health(&self.read_answers(0));
            assert!(faults.is_empty(), "\n{}", faults.join("\n"));
        }
    }
}
