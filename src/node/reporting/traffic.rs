//! Keeps the ledger of this host's requests. It wakes nobody: the counts go out with the next heartbeat.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_host::atomic_file::{Durability, replace_file};
use quorate_host::cluster_time::cluster_now;
use quorate_host::lock::lock;
use quorate_host::ticks::aligned_interval;
use quorate_model::front::{TRAFFIC_STEP, TrafficLedger};
use quorate_model::ids::ServiceName;

use crate::context::NodeContext;

const LEDGER_FILE: &str = "traffic.json";
/// A node that has just started may not have all services in its State yet.
const CATCH_UP_TIME: Duration = Duration::from_secs(60);

/// Runs until the node ends.
pub(crate) async fn keep_ledger(context: Arc<NodeContext>) {
    let path = context.options.data_dir.join(LEDGER_FILE);
    let stored = tokio::fs::read(&path).await.unwrap_or_default();
    let mut ledger: TrafficLedger = serde_json::from_slice(&stored).unwrap_or_default();
    let board = &context.local_work.traffic;
    let started = Instant::now();
    let mut has_failed = false;
    // The ledger's first step catches up with the fronts, so they must have been read by then.
    tokio::time::sleep(Duration::from_millis(TRAFFIC_STEP.0)).await;
    let mut ticker = aligned_interval(Duration::from_millis(TRAFFIC_STEP.0));
    loop {
        ticker.tick().await;
        if *context.wakeups.stopping.borrow() {
            return;
        }
        let readings = std::mem::take(&mut *lock(&board.readings));
        let state = context.applied_state();
        let is_behind = started.elapsed() < CATCH_UP_TIME || state.nodes.is_empty();
        let exists = |name: &ServiceName| is_behind || state.services.contains_key(name);
        // Totals are stored before they are reported. Prometheus would take one that falls after a power cut for a reset,
        // and count all of it again.
        if ledger.advance(readings.into_values(), exists, cluster_now()) || has_failed {
            let outcome = store_ledger(&path, &ledger).await;
            if let (Err(error), false) = (&outcome, has_failed) {
                tracing::warn!(%error, "the counts of requests cannot be stored");
            }
            has_failed = outcome.is_err();
        }
        let mut reported = lock(&board.reported);
        if reported.as_deref() != Some(&ledger.services) {
            *reported = (!ledger.services.is_empty()).then(|| Arc::new(ledger.services.clone()));
        }
    }
}

async fn store_ledger(path: &Path, ledger: &TrafficLedger) -> std::io::Result<()> {
    let bytes = serde_json::to_vec(ledger)?;
    let path = path.to_owned();
    tokio::task::spawn_blocking(move || replace_file(&path, &bytes, Durability::Synced)).await?
}
