//! Campaigns, and writes a line for each moment in which it leads: `candidate GROUP NAME TTL_MS`. A line has the boot
//! clock before and after the question, so the lines of several candidates on one host show that never two led.

use std::error::Error;
use std::io::Write;
use std::time::Duration;

use quorate_sdk::{Client, Membership};
use rustix::time::{ClockId, clock_gettime};

fn main() -> Result<(), Box<dyn Error>> {
    let [_, group, name, ttl_ms] = &std::env::args().collect::<Vec<_>>()[..] else {
        return Err("give GROUP NAME TTL_MS".into());
    };
    let ttl = Duration::from_millis(ttl_ms.parse()?);
    let session = Client::from_env()?.join_group(Membership { ttl, ..Membership::candidate(group, name) })?;
    let read_clock = || Duration::try_from(clock_gettime(ClockId::Boottime)).unwrap_or_default().as_nanos();
    loop {
        session.wait_until_leader(ttl);
        let before = read_clock();
        if let Some(token) = session.fencing_token() {
            std::io::stdout().write_all(format!("{name} {token} {before} {}\n", read_clock()).as_bytes())?;
        }
        std::thread::sleep(Duration::from_millis(10));
    }
}
