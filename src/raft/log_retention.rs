//! Limits the bytes of log entries that are kept after a snapshot. openraft keeps a number of entries for members that
//! lag, however large they are.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use openraft::async_runtime::WatchReceiver;
use quorate_host::ports::{SnapshotJob, StateMachine};
use quorate_host::ticks::next_tick;

use crate::node::RaftLimits;
use crate::types::Raft;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A state machine that notes the sizes of the entries that pass through it.
pub(crate) struct MeteredMachine {
    inner: Box<dyn StateMachine>,
    limits: RaftLimits,
    /// The index and size of the newest entries, as many as fit both limits.
    newest: VecDeque<(u64, u64)>,
    newest_bytes: u64,
    /// The newest entry that no longer fits the limit on bytes.
    surplus_index: Arc<AtomicU64>,
}

impl MeteredMachine {
    /// Returns the machine, and the index for [`purge_surplus`].
    pub(crate) fn wrap(
        inner: Box<dyn StateMachine>,
        limits: RaftLimits,
    ) -> (Box<dyn StateMachine>, Arc<AtomicU64>) {
        let surplus_index = Arc::new(AtomicU64::new(0));
        let machine = Self {
            inner,
            limits,
            newest: VecDeque::new(),
            newest_bytes: 0,
            surplus_index: surplus_index.clone(),
        };
        (Box::new(machine), surplus_index)
    }
}

impl StateMachine for MeteredMachine {
    fn apply(&mut self, revision: u64, proposals: &[Bytes]) -> Vec<Bytes> {
        let bytes = proposals.iter().map(|it| it.len() as u64).sum();
        self.newest.push_back((revision, bytes));
        self.newest_bytes += bytes;
        while (self.newest_bytes > self.limits.keep_bytes()
            || self.newest.len() as u64 > self.limits.keep_entries)
            && let Some((index, bytes)) = self.newest.pop_front()
        {
            if self.newest_bytes > self.limits.keep_bytes() {
                self.surplus_index.store(index, Ordering::Relaxed);
            }
            self.newest_bytes -= bytes;
        }
        self.inner.apply(revision, proposals)
    }

    fn take_snapshot(&self) -> SnapshotJob {
        self.inner.take_snapshot()
    }

    fn restore_snapshot(&mut self, revision: u64, bytes: &[u8]) -> anyhow::Result<()> {
        self.inner.restore_snapshot(revision, bytes)
    }
}

/// Purges the entries that a snapshot covers and that no longer fit the limit on bytes.
pub(crate) async fn purge_surplus(raft: Raft, surplus_index: Arc<AtomicU64>) {
    let metrics = raft.metrics();
    loop {
        tokio::time::sleep_until(next_tick(CHECK_INTERVAL)).await;
        let [covered, purged] = {
            let now = metrics.borrow_watched();
            [now.snapshot, now.purged].map(|id| id.map_or(0, |id| id.index))
        };
        let due = surplus_index.load(Ordering::Relaxed).min(covered);
        if due > purged && raft.trigger().purge_log(due).await.is_err() {
            return;
        }
    }
}
