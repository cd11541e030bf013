//! A Django application owns its database, and goes back to its backups under load while a second project uses the same
//! server. `files/database/` sets the site up and judges.

use std::path::Path;
use std::process::Command;

use quorate_rig::parts::require;
use quorate_rig::unit_host::parts;

use super::laptop::GUIDES;
use super::releases::BUILD_IMAGES;
use super::run;
use super::scripted::run_script;

#[test]
#[ignore = "long: tests/long.sh site database"]
fn a_project_goes_back_whole_and_its_neighbour_notices_nothing() {
    let folder = parts();
    require("laptop", folder.join("site-laptop/python.tar").exists());
    let chosen = std::env::var("QUORATE_ROWS").unwrap_or_default();
    let images = run(&mut Command::new(BUILD_IMAGES));
    let django = (Path::new(images.trim()).join("django.tar"), "django.tar");
    run_script("database/main.py", &[GUIDES, folder.to_str().unwrap(), &chosen], &[django]);
}
