//! Ten incidents must give one entry each, with the true cause and the downtime that the client measured.
//! `files/incidents.py` causes and judges them; only the power is switched here.

use std::process::Command;
use std::thread::sleep;
use std::time::Duration;

use super::{Bystander, Site};

#[test]
#[ignore = "long: tests/long.sh site incidents"]
fn each_has_one_true_entry() {
    let mut site = Site::start_for_scripts();
    let names = std::env::var("QUORATE_ROWS").unwrap_or_default();
    let script = Command::new(site.fleet.shared("incidents.py")).args(names.split_terminator(',')).spawn();
    let mut script = Bystander(script.unwrap());
    while script.0.try_wait().unwrap().is_none() {
        site.work_power_switches();
        sleep(Duration::from_millis(100));
    }
    assert!(script.0.wait().unwrap().success(), "see the lines with WRONG");
}
