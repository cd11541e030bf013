//! Waits for a condition, with a timeout.

use std::time::{Duration, Instant};

use crate::servers::check_servers;

/// The default timeout, long enough for a busy machine.
pub const SOON: Duration = Duration::from_secs(60);

/// Polls until `look` returns `Ok`. On timeout, fails with `what` and the last error in the message.
#[track_caller]
pub fn await_some<T>(what: &str, look: impl FnMut() -> Result<T, String>) -> T {
    await_within(SOON, what, look)
}

/// Like [`await_some`], for what takes longer.
#[track_caller]
pub fn await_within<T>(limit: Duration, what: &str, mut look: impl FnMut() -> Result<T, String>) -> T {
    let began = Instant::now();
    loop {
        match look() {
            Ok(found) => return found,
            Err(seen) => assert!(began.elapsed() < limit, "not within {limit:?}: {what}; last seen: {seen}"),
        }
        check_servers(what);
        // Most polls start a process. Polling less often during a long wait leaves CPU time for other tests.
        std::thread::sleep(
            (began.elapsed() / 10).clamp(Duration::from_millis(50), Duration::from_millis(400)),
        );
    }
}
