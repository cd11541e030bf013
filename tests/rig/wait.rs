//! Waiting for what should become so, with a deadline.

use std::time::{Duration, Instant};

/// Plenty, on a busy machine.
pub const SOON: Duration = Duration::from_secs(60);

/// Waits until `look` gives something, or fails naming what it waited for and what it last saw.
#[track_caller]
pub fn await_some<T>(what: &str, mut look: impl FnMut() -> Result<T, String>) -> T {
    let began = Instant::now();
    loop {
        match look() {
            Ok(found) => return found,
            Err(seen) => assert!(began.elapsed() < SOON, "not within {SOON:?}: {what}; last seen: {seen}"),
        }
        // Most looks start a process. Looking less often during a long wait leaves the processors to other tests.
        std::thread::sleep(
            (began.elapsed() / 10).clamp(Duration::from_millis(50), Duration::from_millis(400)),
        );
    }
}
