//! The thresholds at which a pass changes its method. Tests lower them, so that small trees take every path.

use std::time::Duration;

/// Some file systems store times in whole seconds, so a second change soon after the first can leave them as they are.
/// The times of a file that changed less than this before a pass began prove nothing.
pub const CALM_SECONDS: i64 = 2;

#[derive(Debug, Clone, Copy)]
pub(crate) struct Tuning {
    /// The times of an entry that changed less than this before a walk began prove nothing.
    pub(crate) calm_seconds: i64,
    /// Treats tmpfs like a disk. That is right only if nothing writes through `mmap`.
    pub(crate) trusts_tmpfs: bool,
    /// A tree with fewer entries is checked in a few milliseconds, so its folders are not watched.
    pub(crate) watch_from_entries: u64,
    /// A tree with fewer entries is compared in full by each standby copy. A larger one stays watched between them.
    pub(crate) keep_watch_from_entries: u64,
    /// A tree that stays watched is compared in full this often.
    pub(crate) walk_all_within: Duration,
    /// After a first pass that took longer, what has changed meanwhile is read once more before the freeze.
    pub(crate) catch_up_after: Duration,
    pub(crate) steps_per_piece: usize,
    /// A smaller file is read from the page cache faster than it is written back and mapped, so it is not traced.
    pub(crate) large_from_bytes: u64,
    /// Within this time, the copies of a traced file compare all of it with the source.
    pub(crate) compare_within: Duration,
}

impl Default for Tuning {
    fn default() -> Self {
        Self {
            calm_seconds: CALM_SECONDS,
            trusts_tmpfs: false,
            watch_from_entries: 1_000,
            keep_watch_from_entries: 10_000,
            walk_all_within: Duration::from_secs(15 * 60),
            catch_up_after: Duration::from_millis(500),
            steps_per_piece: 1_024,
            large_from_bytes: 4 << 20,
            compare_within: Duration::from_secs(6 * 3_600),
        }
    }
}
