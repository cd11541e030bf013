//! Measures the downtime that Quorate itself causes, beside plain Compose on the same hosts. Each run prints a table, and
//! fails only at its end, so that one broken promise hides no other.

use std::fs;
use std::thread::sleep;
use std::time::{Duration, Instant};

use quorate_host::system::wall_now;
use quorate_rig::wait::await_some;

use super::outcome::Outcome;
use super::outcome::Service::{self, Blog, Commits, Control, Notes, Web};
use super::{Site, Size};
use crate::hosts::host::Host;
use crate::partition::rig::setting;

/// These could not run twice, or may, so nothing but the end of their own host is a reason to stop them.
const NEVER_STOPPED: [Service; 3] = [Control, Web, Notes];
/// The longest loss of the network that a stack with a standby copy has to live through.
const BLIP_SECONDS: u64 = 15;
const DATABASE: &str = "10.61.2.50";
const COMMITS_RETURN: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Copy)]
enum Trouble {
    PrivateNetworkGone,
    HostOfNotesCutOff,
    TwoNodesStopped,
    SlowSyncs { ms: u64 },
    SlowSyncsOfLeader { ms: u64 },
    Distance { ms: u64, loss_percent: u64 },
    PrimaryFrozen,
    GreedyService,
}

/// Each trouble with its length in seconds.
const TABLE: [(Trouble, u64); 10] = [
    (Trouble::PrivateNetworkGone, 8),
    (Trouble::PrivateNetworkGone, BLIP_SECONDS),
    (Trouble::PrivateNetworkGone, 30),
    (Trouble::HostOfNotesCutOff, 30),
    (Trouble::TwoNodesStopped, 30),
    (Trouble::SlowSyncs { ms: 500 }, 25),
    (Trouble::SlowSyncs { ms: 1_000 }, 25),
    (Trouble::SlowSyncsOfLeader { ms: 8_000 }, 25),
    (Trouble::Distance { ms: 2, loss_percent: 5 }, 60),
    (Trouble::PrimaryFrozen, 6),
];

struct Trial {
    outcome: Outcome,
    healed: u64,
    /// The host that did not run meanwhile.
    down: Option<usize>,
}

/// Writes to the cluster every few seconds, because an idle cluster syncs nothing. Returns the slowest write's time.
fn keep_writing(site: &Site, length: Duration) -> Duration {
    let began = Instant::now();
    let mut slowest = Duration::ZERO;
    while began.elapsed() < length {
        let sent = Instant::now();
        if let Err(said) =
            site.fleet.hosts[0].run(&["quorate", "kv", "put", "time", &wall_now().0.to_string()])
        {
            println!("a write failed after {:.1?}: {}", sent.elapsed(), said.trim());
        }
        slowest = slowest.max(sent.elapsed());
        sleep(length.saturating_sub(began.elapsed()).min(Duration::from_secs(3)));
    }
    slowest
}

fn undergo(site: &Site, trouble: Trouble, seconds: u64) -> Trial {
    let before = site.snapshot();
    let notes = before.list_hosts_of(Notes)[0];
    let mut down = None;
    site.act(&match trouble {
        Trouble::PrivateNetworkGone => "cut private".to_owned(),
        Trouble::HostOfNotesCutOff => format!("cut private {}", notes + 1),
        Trouble::TwoNodesStopped => format!("stop-node {} {}", notes + 1, if notes == 0 { 2 } else { 1 }),
        Trouble::SlowSyncs { ms } => format!("slow-sync {ms}"),
        Trouble::SlowSyncsOfLeader { ms } => format!("slow-sync {ms} {}", before.leader + 1),
        Trouble::Distance { ms, loss_percent } => format!("delay {ms} {loss_percent}"),
        Trouble::GreedyService => "greedy".to_owned(),
        Trouble::PrimaryFrozen => {
            let number: usize = site.act(&format!("holder {DATABASE}")).trim().parse().unwrap();
            down = Some(number - 1);
            format!("freeze {number}")
        }
    });
    let length = Duration::from_secs(seconds);
    match trouble {
        Trouble::SlowSyncs { ms } | Trouble::Distance { ms, .. } => {
            let slowest = keep_writing(site, length);
            assert!(slowest >= Duration::from_millis(ms), "{trouble:?} had no effect: {slowest:?}");
        }
        Trouble::SlowSyncsOfLeader { .. } | Trouble::GreedyService => {
            keep_writing(site, length);
        }
        _ => sleep(length),
    }
    let healed = wall_now().0;
    site.act("heal");
    let outcome = site.await_outcome(before);
    print_row(site, &format!("{trouble:?} for {seconds} s"), &outcome);
    Trial { outcome, healed, down }
}

fn start_table(size: Size) -> Site {
    let site = Site::start(size);
    let services = Vec::from_iter(site.list_services().map(|service| format!("{service:?}")));
    println!(
        "| seconds of downtime | {} | elections | expired leases | ended processes | load |",
        services.join(" | ")
    );
    site
}

fn print_row(site: &Site, title: &str, outcome: &Outcome) {
    let downtimes =
        site.list_services().map(|service| format!("{:.1}", outcome.downtime(service).as_secs_f64()));
    let ended =
        outcome.list_ended_processes().map(|process| format!("{:?}@{}", process.service, process.host + 1));
    println!(
        "| {title} | {} | {} | {} | {} | {} |",
        Vec::from_iter(downtimes).join(" | "),
        outcome.count_elections(),
        outcome.list_expired_leases().len(),
        Vec::from_iter(ended).join(" "),
        fs::read_to_string("/proc/loadavg").unwrap().split(' ').next().unwrap()
    );
}

#[track_caller]
fn assert_none(faults: &[String]) {
    assert!(faults.is_empty(), "\n{}", faults.join("\n"));
}

#[test]
fn replicas_and_a_service_with_its_only_data_outlive_the_private_network() {
    let site = start_table(Size::Small);
    let before = site.snapshot();
    site.act("cut private");
    // An address that could move has to go, which shows that the cut has outlasted the lease.
    await_some("the primary's host gives its address up", || {
        let list = |host: &Host| host.done(&["ip", "address", "show", "to", DATABASE]);
        let held: String = site.fleet.hosts.iter().map(list).collect();
        if held.is_empty() { Ok(()) } else { Err(held) }
    });
    site.act("heal");
    let outcome = site.await_outcome(before);
    print_row(&site, "no private network", &outcome);
    assert!(!outcome.list_expired_leases().is_empty());
    assert!(outcome.downtime(Commits) > Duration::ZERO, "the client has to notice that commits wait");
    assert_none(&outcome.list_losses(&NEVER_STOPPED, None));
}

#[test]
#[ignore = "long: tests/long.sh site table"]
fn table() {
    let rows: Vec<usize> = match std::env::var("QUORATE_ROWS") {
        Ok(rows) => rows.split(',').map(|row| row.parse().expect("rows are numbers")).collect(),
        Err(_) => (1..=TABLE.len()).collect(),
    };
    let site = start_table(Size::Whole);
    let mut faults = Vec::new();
    for row in rows {
        let (trouble, seconds) = TABLE[row - 1];
        let Trial { outcome, healed, down } = undergo(&site, trouble, seconds);
        let mut found = outcome.list_losses(&NEVER_STOPPED, down);
        if matches!(trouble, Trouble::PrivateNetworkGone) {
            if seconds <= BLIP_SECONDS {
                found.extend(outcome.list_losses(&[Blog], None));
            }
            let wait = outcome.recovery_after(Commits, healed);
            let line = format!("PostgreSQL committed again {wait:.1?} after the network's return");
            println!("{line}");
            found.extend((wait > COMMITS_RETURN).then_some(line));
        }
        faults.extend(found.iter().map(|fault| format!("row {row}: {fault}")));
    }
    assert_none(&faults);
}

fn endure(trouble: Trouble) {
    let site = start_table(Size::Whole);
    let Trial { outcome, .. } = undergo(&site, trouble, setting("QUORATE_SECONDS").unwrap_or(600));
    assert!(outcome.list_expired_leases().is_empty(), "leases expired");
    assert!(outcome.count_elections() <= 1, "there were {} elections", outcome.count_elections());
    assert_none(&Vec::from_iter(outcome.list_ended_processes().map(|process| format!("{process:?} ended"))));
}

#[test]
#[ignore = "long: tests/long.sh site distance"]
fn distance() {
    endure(Trouble::Distance { ms: 150, loss_percent: 5 });
}

#[test]
#[ignore = "long: tests/long.sh site syncs"]
fn syncs() {
    endure(Trouble::SlowSyncs { ms: 1_500 });
}

#[test]
#[ignore = "long: tests/long.sh site greedy"]
fn greedy() {
    endure(Trouble::GreedyService);
}
