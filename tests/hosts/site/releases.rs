//! A Django application takes good and bad releases while visitors use it. `files/releases/` sets the site up, deploys
//! and judges.

use std::path::Path;
use std::process::Command;

use super::run;
use super::scripted::run_script;
use crate::partition::rig::setting;

pub(super) const BUILD_IMAGES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/parts/site-django.sh");

#[test]
#[ignore = "long: tests/long.sh site releases"]
fn no_request_fails_and_a_bad_release_leaves_the_last_one_whole() {
    let count = setting("QUORATE_ROUNDS").unwrap_or(30);
    let images = run(&mut Command::new(BUILD_IMAGES));
    let files = ["django.tar", "postgres.tar"].map(|name| (Path::new(images.trim()).join(name), name));
    run_script("releases/main.py", &[&count.to_string()], &files);
}
