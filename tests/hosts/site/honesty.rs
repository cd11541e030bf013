//! Leads the judge through the kinds of breakage in `files/breakages.sh`.

use std::process::Command;
use std::thread::sleep;
use std::time::Duration;

use quorate_host::system::wall_now;
use quorate_rig::wait::await_within;
use serde::Deserialize;

use super::judge::{TIME_TO_NOTICE_MS, find_promise, list_false_health};
use super::outcome::Service;
use super::{PATIENCE, Site, Size, run};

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
