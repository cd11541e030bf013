//! Holds three hosts with two networks and no cluster, on which a person can try every engine. `bed.sh` works them.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use tokio::signal::unix::{SignalKind, signal};

use super::fleet::Fleet;

#[tokio::test]
#[ignore = "long: tests/long.sh bed"]
async fn up() {
    let mut interrupt = signal(SignalKind::interrupt()).unwrap();
    let mut fleet = Fleet::with_package_in(Path::new("/var/tmp"));
    let tests = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests");
    let script = fleet.shared("bed.sh");
    fs::copy(tests.join("hosts/bed.sh"), &script).unwrap();
    std::os::unix::fs::symlink(tests, fleet.shared("tests")).unwrap();
    fs::create_dir(fleet.shared("requests")).unwrap();
    assert!(Command::new(&script).args(["equip", "network"]).status().unwrap().success());
    assert!(Command::new(&script).arg("help").status().unwrap().success());
    println!("\nIn another terminal, as root: alias bed={}", script.display());
    while !fleet.shared("requests/down").exists() {
        fleet.work_power_switches();
        if tokio::time::timeout(Duration::from_millis(100), interrupt.recv()).await.is_ok() {
            break;
        }
    }
}
