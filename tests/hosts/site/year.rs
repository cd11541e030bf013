//! One site lives through drawn releases, edits, faults and repairs, and is judged from outside after each of them.
//! `files/year/` sets it up, takes the steps and judges them.

use quorate_rig::unit_host::parts;

use super::scripted::run_script;
use crate::partition::rig::setting;

#[test]
#[ignore = "long: tests/long.sh site year"]
fn no_write_is_lost_nothing_runs_twice_and_the_verdict_is_true() {
    let seed = setting("QUORATE_SEED").unwrap_or(1);
    let steps = std::env::var("QUORATE_STEPS").unwrap_or_else(|_| "40".to_owned());
    let busybox = (parts().join("site/images/busybox.tar"), "busybox.tar");
    run_script("year/main.py", &[&seed.to_string(), &steps], &[busybox]);
}
