//! WordPress takes an upload every second through deaths of its host and restores, and no media row may lack its file.
//! `files/uploads.sh` does the work; only the power is switched here.

use std::process::Command;

use super::{Bystander, Site, Size, run};
use crate::partition::rig::setting;

#[test]
#[ignore = "long: tests/long.sh site uploads"]
fn no_row_lacks_its_file() {
    let mut site = Site::start(Size::Whole);
    let script = site.fleet.shared("uploads.sh");
    let act = |words: &str| run(Command::new(&script).args(words.split_whitespace())).trim().to_owned();
    act("prepare");
    site.await_whole();
    let _uploader = Bystander(Command::new(&script).arg("upload").spawn().unwrap());
    for round in 1..=setting("QUORATE_ROUNDS").unwrap_or(20) {
        act(&format!("settle {round}"));
        let host: usize = act("host").parse().unwrap();
        site.act(&format!("note death of host {host}"));
        site.fleet.cut_power(host - 1);
        // The host stays off until the blog has answered from its standby copy.
        println!("death {round}, of host {host}: {}", act("check"));
        site.fleet.boot(&[host - 1]);
        site.await_whole();
        if round % 4 == 1 {
            act("restore");
            site.await_whole();
            println!("restore: {}", act("check"));
        }
    }
}
