//! Leads the judge through the kinds of breakage in `files/breakages.sh`, and through ordinary work that must notify nobody.

use std::fs;
use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

use quorate_host::system::wall_now;
use quorate_rig::wait::await_within;
use serde::Deserialize;

use super::judge::{TIME_TO_NOTICE_MS, find_promise, list_false_health};
use super::outcome::Service;
use super::{PATIENCE, Site, Size, run};
use crate::hosts::fleet::HOSTS;
use crate::partition::rig::setting;

/// Long enough for the client to read each host's status twice after the judge's limit.
const BREAKAGE_LENGTH: Duration = Duration::from_millis(TIME_TO_NOTICE_MS + 7_000);

/// What the script says about a breakage that it has caused.
#[derive(Deserialize)]
struct Breakage {
    /// Words that the status has to contain, if any.
    named: String,
    /// A service whose failover is at stake, and the number of the host that it would have to outlive.
    stake: Option<(Service, usize)>,
}

impl Site {
    fn run_breakages(&self, words: &[&str]) -> String {
        run(Command::new(self.fleet.shared("breakages.sh")).args(words))
    }

    /// An earlier problem would satisfy the judge for the wrong reason.
    fn await_healthy(&self) {
        self.await_whole();
        await_within(PATIENCE * 3, "the status is healthy", || {
            let verdict = self.await_status()["verdict"].clone();
            if verdict["word"] == "healthy" { Ok(()) } else { Err(verdict.to_string()) }
        });
    }

    /// Causes and mends one breakage, prints its row, and returns the judge's objections.
    pub(super) fn judge_breakage(&mut self, name: &str) -> Vec<String> {
        self.await_healthy();
        let began = wall_now().0;
        let caused = Command::new(self.fleet.shared("breakages.sh")).args(["cause", name]).output().unwrap();
        // A run is long, so the remaining breakages are still judged.
        let Ok(Breakage { named, stake }) = serde_json::from_slice(&caused.stdout) else {
            println!("| {name} | | the script failed |");
            self.run_breakages(&["mend"]);
            return vec![format!("{name}: the script failed; see the record")];
        };
        sleep(BREAKAGE_LENGTH);
        let recent = self.read_answers(wall_now().0 - TIME_TO_NOTICE_MS);
        let is_down =
            |service: &Service| recent.iter().all(|it| it.service != *service || it.error.is_some());
        let down = Vec::from_iter(self.list_services().filter(is_down));
        let said = self.run_breakages(&["status"]);
        println!("| {name} | {down:?} | {} |", said.trim());
        let mut faults = list_false_health(&self.read_answers(began));
        faults.extend((!said.contains(&named)).then(|| format!("the status does not say {named:?}")));
        if let Some((service, number)) = stake {
            let loss = self.forecast_death(number - 1);
            if find_promise(&loss, service).is_some() {
                faults.extend(self.kill_as_foretold(number - 1, &loss));
                self.fleet.boot(&[number - 1]);
            } else {
                println!("  what-if admits that {service:?} would not outlive host {number}");
            }
        }
        self.run_breakages(&["mend"]);
        faults
            .iter()
            .map(|fault| format!("{name}: {fault}"))
            .inspect(|fault| println!("  WRONG {fault}"))
            .collect()
    }

    /// Does one round of planned work, which ends with a clean reboot of this host. Returns false if a command failed.
    fn do_chores(&mut self, host: usize) -> bool {
        let status = Command::new(self.fleet.shared("breakages.sh")).arg("chores").status().unwrap();
        self.await_whole();
        self.act(&format!("note host {} reboots", host + 1));
        self.fleet.reboot(host);
        self.await_healthy();
        status.success()
    }

    fn read_notifications(&self) -> String {
        fs::read_to_string(self.fleet.shared("notifications")).unwrap()
    }

    /// Proves that a notification of any host would arrive, and that there has been no other since the last call.
    fn check_only_tests_arrive(&self) {
        for host in &self.fleet.hosts {
            host.done(&["quorate", "alerts", "--test"]);
        }
        let received = self.read_notifications();
        assert!(received.lines().all(|line| line.starts_with("test")), "{received}");
        assert_eq!(received.lines().count(), HOSTS, "{received}");
        fs::write(self.fleet.shared("notifications"), "").unwrap();
    }
}

#[test]
#[ignore = "long: tests/long.sh site breakages"]
fn breakages() {
    let mut site = Site::start(Size::Whole);
    let names = std::env::var("QUORATE_ROWS").unwrap_or_else(|_| site.run_breakages(&["list"]));
    println!("| breakage | down for the client | status |");
    let faults = Vec::from_iter(names.trim().split([',', '\n']).flat_map(|name| site.judge_breakage(name)));
    assert!(faults.is_empty(), "\n{}", faults.join("\n"));
}

#[test]
#[ignore = "long: tests/long.sh site chores"]
fn chores() {
    let mut site = Site::start(Size::Whole);
    site.run_breakages(&["add-receiver"]);
    site.await_healthy();
    site.check_only_tests_arrive();
    let mut failed_rounds = Vec::new();
    let end = Instant::now() + Duration::from_secs(setting("QUORATE_SECONDS").unwrap_or(3_600));
    for round in (0..).take_while(|_| Instant::now() < end) {
        // A run is long, so it continues after a failed command.
        if !site.do_chores(round % HOSTS) {
            failed_rounds.push(round + 1);
        }
        println!(
            "round {} is done; failed: {failed_rounds:?}; notified: {:?}",
            round + 1,
            site.read_notifications()
        );
    }
    site.check_only_tests_arrive();
    assert!(failed_rounds.is_empty(), "a command failed in the rounds {failed_rounds:?}; see the record");
}
