//! Holds the site for a person, and works the power switches when `site.sh` asks for that.

use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::Command;
use std::time::Duration;

use tokio::signal::unix::{SignalKind, signal};

use super::{Site, Size, run};
use crate::hosts::fleet::HOSTS;

impl Site {
    /// Starts a site on which scripts can switch the power, and fill the node's disk of host 3.
    pub(super) fn start_for_scripts() -> Self {
        Self::start_after(Size::Whole, |site| {
            fs::create_dir(site.fleet.shared("requests")).unwrap();
            run(Command::new(site.fleet.shared("breakages.sh")).arg("add-disk"));
        })
    }

    pub(super) fn work_power_switches(&mut self) {
        let requests = self.fleet.shared("requests");
        for at in 0..HOSTS {
            let [off, on] = ["off", "on"].map(|switch| requests.join(format!("{switch}-{}", at + 1)));
            if off.exists() {
                self.fleet.cut_power(at);
                fs::remove_file(off).unwrap();
            }
            if on.exists() || self.fleet.hosts[at].awaits_reboot() {
                self.fleet.cut_power(at);
                self.fleet.boot(&[at]);
                let _ = fs::remove_file(on);
            }
        }
    }
}

#[tokio::test]
#[ignore = "long: tests/long.sh site up"]
async fn up() {
    let mut site = Site::start_for_scripts();
    let mut interrupt = signal(SignalKind::interrupt()).unwrap();
    println!("\n{}\nIn another terminal, as root: alias site={}", site.act("help"), site.script().display());
    let requests = site.fleet.shared("requests");
    while !requests.join("down").exists() {
        site.work_power_switches();
        for request in fs::read_dir(&requests).unwrap().map(Result::unwrap) {
            let Some(task) =
                request.file_name().to_str().and_then(|name| name.strip_prefix("judge-")).map(str::to_owned)
            else {
                continue;
            };
            // A failure is printed, and leaves the site as it is for a closer look.
            drop(catch_unwind(AssertUnwindSafe(|| site.judge_breakage(&task))));
            fs::remove_file(request.path()).unwrap();
        }
        if tokio::time::timeout(Duration::from_millis(100), interrupt.recv()).await.is_ok() {
            break;
        }
    }
}
