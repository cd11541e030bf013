//! Starts a test that is written in Python. The script sets the site up and judges it; only the power is switched here.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use quorate_rig::wait::await_within;

use super::{Bystander, CERTIFICATE_LIFETIME, rent_hosts};
use crate::partition::authority::OUTSIDE;
use crate::partition::lab::ON_DISK;

/// Runs a script of `files/` on the client's network. Each of `files` is first copied to its name in the shared folder.
pub(super) fn run_script(script: &str, arguments: &[&str], files: &[(PathBuf, &str)]) {
    let (mut fleet, _authority, _provider) = rent_hosts(Path::new(ON_DISK), CERTIFICATE_LIFETIME);
    fs::create_dir(fleet.shared("requests")).unwrap();
    for (source, name) in files {
        fs::copy(source, fleet.shared(name)).unwrap();
    }
    println!("all commands and failed requests go to {}", fleet.shared("record.log").display());

    let mut command = Command::new(fleet.shared(script));
    let modules = std::env::join_paths(["year", "laptop", ""].map(|folder| fleet.shared(folder))).unwrap();
    command.args(arguments).env("PYTHONPATH", modules);
    let mut running = Bystander(fleet.lab.within(OUTSIDE, || command.spawn()).unwrap());
    // Each wait of the script has its own limit.
    let status = await_within(Duration::MAX, "the script ends", || {
        fleet.work_power_switches();
        running.0.try_wait().unwrap().ok_or_else(|| "it runs".to_owned())
    });
    assert!(status.success(), "see the output above; QUORATE_KEEP=1 keeps the record and the hosts' disks");
}
