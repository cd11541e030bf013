//! The front's speed, held requests, a browser at a host in trouble, and the open ports of a public host.
//! `files/front/` sets the site up and judges it.

use std::path::Path;
use std::process::Command;

use quorate_rig::unit_host::parts;

use super::releases::BUILD_IMAGES;
use super::run;
use super::scripted::run_script;

#[test]
#[ignore = "long: tests/long.sh site front"]
fn hides_trouble_from_visitors_and_ports_are_private() {
    let chosen = std::env::var("QUORATE_ROWS").unwrap_or_default();
    let images = run(&mut Command::new(BUILD_IMAGES));
    let busybox = (parts().join("site/images/busybox.tar"), "busybox.tar");
    let python = (Path::new(images.trim()).join("django.tar"), "python.tar");
    run_script("front/main.py", &Vec::from_iter(chosen.split_whitespace()), &[busybox, python]);
}
