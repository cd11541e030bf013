//! Ten incidents must give one entry each, with the true cause and the downtime that the client measured.
//! `files/incidents.py` causes and judges them; only the power is switched here.

use std::process::Command;
use std::time::Duration;

use quorate_rig::wait::await_within;

use super::{Bystander, Site};

#[test]
#[ignore = "long: tests/long.sh site incidents"]
fn each_has_one_true_entry() {
    let mut site = Site::start_for_scripts();
    let names = std::env::var("QUORATE_ROWS").unwrap_or_default();
    let script = Command::new(site.fleet.shared("incidents.py")).args(names.split_terminator(',')).spawn();
    let mut script = Bystander(script.unwrap());
    let status = await_within(Duration::from_secs(1_800), "the script ends", || {
        site.fleet.work_power_switches();
        script.0.try_wait().unwrap().ok_or_else(|| "it runs".to_owned())
    });
    assert!(status.success(), "see the lines with WRONG");
}
