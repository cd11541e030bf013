//! Holds the site for a person, and works the power switches when `site.sh` asks for that.

use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use tokio::signal::unix::{SignalKind, signal};

use super::{Site, Size};
use crate::hosts::fleet::HOSTS;

#[tokio::test]
#[ignore = "long: tests/long.sh site up"]
async fn up() {
    let mut site = Site::start(Size::Whole);
    let mut interrupt = signal(SignalKind::interrupt()).unwrap();
    println!("\n{}\nIn another terminal, as root: alias site={}", site.act("help"), site.script().display());
    let requests = site.fleet.shared("requests");
    fs::create_dir(&requests).unwrap();
    while !requests.join("down").exists() {
        for at in 0..HOSTS {
            let [off, on] = ["off", "on"].map(|switch| requests.join(format!("{switch}-{}", at + 1)));
            if off.exists() {
                site.fleet.cut_power(at);
                fs::remove_file(off).unwrap();
            }
            if on.exists() || site.fleet.hosts[at].awaits_reboot() {
                site.fleet.cut_power(at);
                site.fleet.boot(&[at]);
                let _ = fs::remove_file(on);
            }
        }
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
