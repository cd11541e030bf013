//! Keeps a removal that is broken off from leaving its exclusive lock behind.
//!
//! That lock blocks every backup. Only its own host can tell that its holder is gone, so all other hosts would wait until
//! it is 30 minutes old. A signal is not enough, because restic 0.14 forgets a lock that it has only just made.

use std::sync::{Condvar, Mutex};
use std::time::Duration;

use quorate_host::lock::lock;
use quorate_host::subprocess::ProgramOutput;

use crate::restic::Restic;
use crate::restic_run::{ResticCaller, TimeLimits};

/// How long a storage that does not answer may delay the end of the node.
const UNLOCK_TIME: Duration = Duration::from_secs(10);

struct Removals {
    running: usize,
    are_ending: bool,
}

static REMOVALS: Mutex<Removals> = Mutex::new(Removals { running: 0, are_ending: false });
static CHANGED: Condvar = Condvar::new();

/// Breaks off this process's removals, waits until their locks are gone, and then calls `begin_stop`. The node has to
/// renew its lease until then.
pub fn end_removals(begin_stop: impl FnOnce()) {
    let mut removals = lock(&REMOVALS);
    removals.are_ending = true;
    drop(CHANGED.wait_timeout_while(removals, UNLOCK_TIME, |removals| removals.running > 0));
    begin_stop();
    lock(&REMOVALS).are_ending = false;
    CHANGED.notify_all();
}

struct RunningRemoval;

impl RunningRemoval {
    fn begin() -> Self {
        lock(&REMOVALS).running += 1;
        Self
    }
}

impl Drop for RunningRemoval {
    fn drop(&mut self) {
        let mut removals = lock(&REMOVALS);
        removals.running -= 1;
        CHANGED.notify_all();
        // The caller would report a failure unless it sees that the node is stopping.
        drop(CHANGED.wait_while(removals, |removals| removals.are_ending));
    }
}

impl Restic<'_> {
    /// Runs a command that locks the repository exclusively.
    pub(crate) fn run_exclusively(
        &self,
        arguments: &[&str],
        limit: TimeLimits,
    ) -> anyhow::Result<ProgramOutput> {
        let _removal = RunningRemoval::begin();
        let is_wanted = || (self.caller.is_wanted)() && !lock(&REMOVALS).are_ending;
        let caller = ResticCaller { is_wanted: &is_wanted, report_delay: self.caller.report_delay };
        let result = self.for_caller(caller).run_locking(arguments, &self.cache, limit);
        if result.is_err() && !is_wanted() {
            let restic = self.for_caller(ResticCaller { is_wanted: &|| true, report_delay: &|_| {} });
            let unlocked =
                restic.run(&["unlock"], &self.cache, TimeLimits { usual: UNLOCK_TIME, longest: UNLOCK_TIME });
            if !unlocked.is_ok_and(|output| output.status.success()) {
                tracing::warn!("a removal was broken off, and its lock may be left in {}", self.repository);
            }
        }
        result
    }
}
