//! A Django application is cloned: the seal, rehearsals, proofs, the speed of a large clone, and deaths. `files/clones/`
//! sets the site up and judges.

use std::path::Path;
use std::process::Command;

use quorate_rig::parts::require;
use quorate_rig::unit_host::parts;

use super::laptop::GUIDES;
use super::releases::BUILD_IMAGES;
use super::run;
use super::scripted::run_script;

fn judge_clones(chosen: &str) {
    let folder = parts();
    require("laptop", folder.join("site-laptop/python.tar").exists());
    let images = run(&mut Command::new(BUILD_IMAGES));
    let files = ["django.tar", "postgres.tar"].map(|name| (Path::new(images.trim()).join(name), name));
    run_script("clones/main.py", &[GUIDES, folder.to_str().unwrap(), chosen], &files);
}

#[test]
fn a_clone_is_sealed_stops_a_bad_migration_and_proves_a_backup() {
    judge_clones("brief");
}

#[test]
#[ignore = "long: tests/long.sh site clones"]
fn a_clone_reaches_nothing_catches_bad_releases_and_leaves_nothing() {
    judge_clones(&std::env::var("QUORATE_ROWS").unwrap_or_default());
}
