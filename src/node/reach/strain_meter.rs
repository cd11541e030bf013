//! Measures the delays that can cause elections and expired leases: round trips, syncs, and waits for a processor.

use std::time::Duration;

use quorate_host::lock::lock;
use quorate_host::system::boot_now;
use quorate_model::observation::{StrainLog, StrainSample};
use quorate_model::units::Millis;

use crate::context::NodeContext;

#[derive(Default)]
pub(super) struct StrainMeter {
    log: StrainLog,
    last_run_delay: Duration,
}

impl StrainMeter {
    /// Takes a sample. The caller runs on Raft's thread, and `late` is how late its timer fired.
    pub(super) fn sample(&mut self, context: &NodeContext, late: Duration, round_trip: Millis) {
        let Ok(raft) = context.replica.raft.member() else { return };
        let now = boot_now();
        // A timer is also late after the process was stopped, which says nothing about the processors.
        let waited = read_run_delay()
            .map_or(late, |total| total.saturating_sub(std::mem::replace(&mut self.last_run_delay, total)));
        let sample = StrainSample {
            term: context.replica.status.borrow().term,
            has_lease: context.leases.current().is_some_and(|lease| lease.is_live(now)),
            round_trip,
            longest_sync: raft.take_longest_sync(),
            processor_wait: Millis(waited.min(late).as_millis() as u64),
        };
        let strain = self.log.record(sample, context.applied_state().cluster.settings.raft, now);
        *lock(&context.leases.strain) = strain;
    }
}

/// How long this thread has been ready to run without a processor, in all. Not every kernel counts that.
fn read_run_delay() -> Option<Duration> {
    let text = std::fs::read_to_string("/proc/thread-self/schedstat").ok()?;
    let nanos = text.split(' ').nth(1)?.parse().ok()?;
    (nanos > 0).then(|| Duration::from_nanos(nanos))
}
