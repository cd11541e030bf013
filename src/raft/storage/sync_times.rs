//! Records how long the log's syncs take.

use std::sync::Mutex;

use quorate_host::lock::lock;

#[derive(Debug, Default)]
pub struct SyncTimes(Mutex<Measured>);

#[derive(Debug, Default)]
struct Measured {
    last_two: [u64; 2],
    longest: u64,
}

impl SyncTimes {
    pub fn record(&self, ms: u64) {
        let mut measured = lock(&self.0);
        measured.last_two = [measured.last_two[1], ms];
        measured.longest = measured.longest.max(ms);
    }

    /// What the next sync will probably take. A single slow one does not count.
    pub fn usual_ms(&self) -> u64 {
        let [earlier, later] = lock(&self.0).last_two;
        earlier.min(later)
    }

    /// The longest sync that ended since the last call.
    pub fn take_longest_ms(&self) -> u64 {
        std::mem::take(&mut lock(&self.0).longest)
    }
}
