//! `tests/hosts/tutorial.md` on rented hosts, with ufw and without a free address. `files/tutorial.py` does the work.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use quorate_rig::unit_host::parts;

use super::{rent_hosts, run};
use crate::partition::authority::OUTSIDE;
use crate::partition::lab::ON_DISK;

/// Short enough to see a renewal, and long enough to outlast the loss of the private network.
const LIFETIME: Duration = Duration::from_secs(240);

#[test]
#[ignore = "long: tests/long.sh site tutorial"]
fn the_tutorial_needs_no_free_address_and_opens_only_the_front() {
    let (fleet, _authority, _provider) = rent_hosts(Path::new(ON_DISK), LIFETIME);
    let shared = fleet.shared("");
    run(Command::new(shared.join("prepare.sh")).arg(parts().join("site/images")));
    let mut reader = Command::new(shared.join("tutorial.py"));
    reader.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/hosts/tutorial.md"));
    assert!(fleet.lab.within(OUTSIDE, || reader.status()).unwrap().success());
}
