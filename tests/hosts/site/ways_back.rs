//! Rollbacks, restores, standby copies, recoveries and rebuilds on one, two and three hosts, each held against its plan.
//! `files/ways_back/` sets the site up, writes the records and judges.

use quorate_rig::unit_host::parts;

use super::scripted::run_script;
use crate::partition::rig::setting;

#[test]
#[ignore = "long: tests/long.sh site ways-back"]
fn each_way_back_gives_the_records_that_its_plan_promised() {
    let seed = setting("QUORATE_SEED").unwrap_or(1);
    let ways = std::env::var("QUORATE_WAYS").unwrap_or_else(|_| "20".to_owned());
    let busybox = (parts().join("site/images/busybox.tar"), "busybox.tar");
    run_script("ways_back/main.py", &[&seed.to_string(), &ways], &[busybox]);
}
