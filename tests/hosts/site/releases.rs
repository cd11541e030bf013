//! A Django application takes good and bad releases while visitors use it. `files/releases/` sets the site up, deploys
//! and judges; only the power is switched here.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use quorate_rig::wait::await_within;

use super::{Bystander, CERTIFICATE_LIFETIME, rent_hosts, run};
use crate::partition::authority::OUTSIDE;
use crate::partition::lab::ON_DISK;
use crate::partition::rig::setting;

pub(super) const BUILD_IMAGES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/parts/site-django.sh");

#[test]
#[ignore = "long: tests/long.sh site releases"]
fn no_request_fails_and_a_bad_release_leaves_the_last_one_whole() {
    let count = setting("QUORATE_ROUNDS").unwrap_or(30);
    let images = run(&mut Command::new(BUILD_IMAGES));
    let (mut fleet, _authority, _provider) = rent_hosts(Path::new(ON_DISK), CERTIFICATE_LIFETIME);
    fs::create_dir(fleet.shared("requests")).unwrap();
    for image in ["django.tar", "postgres.tar"] {
        fs::copy(Path::new(images.trim()).join(image), fleet.shared(image)).unwrap();
    }
    println!("all commands and failed requests go to {}", fleet.shared("record.log").display());

    let mut command = Command::new(fleet.shared("releases/main.py"));
    command.arg(count.to_string()).env("PYTHONPATH", fleet.shared("year"));
    let mut script = Bystander(fleet.lab.within(OUTSIDE, || command.spawn()).unwrap());
    // Each wait of the script has its own limit.
    let status = await_within(Duration::MAX, "the releases end", || {
        fleet.work_power_switches();
        script.0.try_wait().unwrap().ok_or_else(|| "they go on".to_owned())
    });
    assert!(status.success(), "see the releases above; QUORATE_KEEP=1 keeps the record and the hosts' disks");
}
