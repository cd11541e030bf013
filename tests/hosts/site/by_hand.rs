//! Holds the site for a person, and works the power switches when `site.sh` asks for that.

use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::Command;
use std::time::Duration;

use tokio::signal::unix::{SignalKind, signal};

use super::{Site, Size, run};

impl Site {
    /// Starts a site on which scripts can switch the power, and fill the node's disk of host 3.
    pub(super) fn start_for_scripts() -> Self {
        Self::start_after(Size::Whole, |site| {
            fs::create_dir(site.fleet.shared("requests")).unwrap();
            run(Command::new(site.fleet.shared("breakages.sh")).arg("add-disk"));
        })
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
        site.fleet.work_power_switches();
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
