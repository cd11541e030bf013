//! One site lives through drawn releases, edits, faults and repairs, and is judged from outside after each of them.
//! `files/year/` sets it up, takes the steps and judges them; only the power is switched here.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use quorate_rig::unit_host::parts;
use quorate_rig::wait::await_within;

use super::{Bystander, CERTIFICATE_LIFETIME, rent_hosts};
use crate::partition::authority::OUTSIDE;
use crate::partition::lab::ON_DISK;
use crate::partition::rig::setting;

#[test]
#[ignore = "long: tests/long.sh site year"]
fn no_write_is_lost_nothing_runs_twice_and_the_verdict_is_true() {
    let seed = setting("QUORATE_SEED").unwrap_or(1);
    let steps = std::env::var("QUORATE_STEPS").unwrap_or_else(|_| "40".to_owned());
    let (mut fleet, _authority, _provider) = rent_hosts(Path::new(ON_DISK), CERTIFICATE_LIFETIME);
    fs::create_dir(fleet.shared("requests")).unwrap();
    fs::copy(parts().join("site/images/busybox.tar"), fleet.shared("busybox.tar")).unwrap();
    println!("all commands, failed requests and verdicts go to {}", fleet.shared("record.log").display());

    let mut command = Command::new(fleet.shared("year/main.py"));
    command.args([seed.to_string(), steps]);
    let mut script = Bystander(fleet.lab.within(OUTSIDE, || command.spawn()).unwrap());
    // Each wait of the script has its own limit.
    let status = await_within(Duration::MAX, "the year ends", || {
        fleet.work_power_switches();
        script.0.try_wait().unwrap().ok_or_else(|| "it runs".to_owned())
    });
    assert!(status.success(), "see the steps above; QUORATE_KEEP=1 keeps the record and the hosts' disks");
}
