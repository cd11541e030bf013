//! The commands of `docs/guides`, typed on a client that has only Git, SSH and curl. `files/laptop/` does the work.

use quorate_rig::parts::require;
use quorate_rig::unit_host::parts;

use super::scripted::run_script;

pub(super) const GUIDES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/guides");

fn follow_guides(chosen: &str) {
    let folder = parts();
    require("laptop", folder.join("site-laptop/python.tar").exists());
    run_script("laptop/main.py", &[GUIDES, folder.to_str().unwrap(), chosen], &[]);
}

#[test]
fn ten_lines_serve_a_repository_and_a_restricted_key_releases_it() {
    follow_guides("start,key");
}

#[test]
#[ignore = "long: tests/long.sh site laptop"]
fn one_server_grows_to_three_and_releases_stay_cheap() {
    follow_guides(&std::env::var("QUORATE_ROWS").unwrap_or_default());
}
