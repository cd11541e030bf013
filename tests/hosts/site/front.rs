//! The front's speed, held requests, a browser at a host in trouble, and the open ports of a public host.
//! `files/front/` sets the site up and judges it; only the power is switched here.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use quorate_rig::unit_host::parts;
use quorate_rig::wait::await_within;

use super::releases::BUILD_IMAGES;
use super::{Bystander, CERTIFICATE_LIFETIME, rent_hosts, run};
use crate::partition::authority::OUTSIDE;
use crate::partition::lab::ON_DISK;

#[test]
#[ignore = "long: tests/long.sh site front"]
fn hides_trouble_from_visitors_and_ports_are_private() {
    let chosen = std::env::var("QUORATE_ROWS").unwrap_or_default();
    let images = run(&mut Command::new(BUILD_IMAGES));
    let (mut fleet, _authority, _provider) = rent_hosts(Path::new(ON_DISK), CERTIFICATE_LIFETIME);
    fs::create_dir(fleet.shared("requests")).unwrap();
    fs::copy(parts().join("site/images/busybox.tar"), fleet.shared("busybox.tar")).unwrap();
    fs::copy(Path::new(images.trim()).join("django.tar"), fleet.shared("python.tar")).unwrap();
    println!("all commands and failed requests go to {}", fleet.shared("record.log").display());

    let mut command = Command::new(fleet.shared("front/main.py"));
    command.args(chosen.split_whitespace()).env("PYTHONPATH", fleet.shared("year"));
    let mut script = Bystander(fleet.lab.within(OUTSIDE, || command.spawn()).unwrap());
    // Each wait of the script has its own limit.
    let status = await_within(Duration::MAX, "the script ends", || {
        fleet.work_power_switches();
        script.0.try_wait().unwrap().ok_or_else(|| "it runs".to_owned())
    });
    assert!(status.success(), "see the finds above; QUORATE_KEEP=1 keeps the record and the hosts' disks");
}
