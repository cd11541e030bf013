//! Keeps the ledger of this host's requests. It wakes nobody: the counts go out with the next heartbeat.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_host::atomic_file::{Durability, replace_file};
use quorate_host::cluster_time::cluster_now;
use quorate_host::lock::lock;
use quorate_host::ticks::aligned_interval;
use quorate_model::front::{RequestCounts, TRAFFIC_STEP, TrafficLedger};
use quorate_model::ids::ServiceName;
use tokio::sync::mpsc;

use crate::context::NodeContext;
use crate::reporting::trends::sampler::{StoredRequests, record_trends};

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
    let (graphs, steps) = mpsc::channel(1);
    tokio::spawn(record_trends(context.clone(), steps));
    let mut graphed = list_totals(&ledger);
    let mut late_steps = 0;
    // The ledger's first step catches up with the fronts, so they must have been read by then.
    tokio::time::sleep(Duration::from_millis(TRAFFIC_STEP.0)).await;
    let mut ticker = aligned_interval(Duration::from_millis(TRAFFIC_STEP.0));
    loop {
        ticker.tick().await;
        if *context.wakeups.stopping.borrow() {
            return;
        }
        crate::assets::read_demo_visitors(&context).await;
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
        // The graphs get only stored requests, because the ledger counts the others again after a restart.
        match graphs.try_reserve() {
            Ok(permit) if has_failed => {
                late_steps += 1;
                permit.send(StoredRequests::default());
            }
            Ok(permit) => {
                let counts = take_added(&ledger, &mut graphed);
                permit.send(StoredRequests { counts, late_steps: std::mem::take(&mut late_steps) });
            }
            Err(_) => late_steps += 1,
        }
        let mut reported = lock(&board.reported);
        if reported.as_deref() != Some(&ledger.services) {
            *reported = (!ledger.services.is_empty()).then(|| Arc::new(ledger.services.clone()));
        }
    }
}

type RequestsByService = BTreeMap<ServiceName, RequestCounts>;

fn list_totals(ledger: &TrafficLedger) -> RequestsByService {
    ledger.services.iter().map(|(name, traffic)| (name.clone(), traffic.total)).collect()
}

/// Returns the requests that are not yet in the `known` totals, and updates those.
fn take_added(ledger: &TrafficLedger, known: &mut RequestsByService) -> RequestsByService {
    let earlier = std::mem::replace(known, list_totals(ledger));
    let added = known
        .iter()
        .map(|(name, total)| (name.clone(), total.since(earlier.get(name).copied().unwrap_or_default())));
    added.filter(|(_, counts)| counts.requests > 0).collect()
}

async fn store_ledger(path: &Path, ledger: &TrafficLedger) -> std::io::Result<()> {
    let bytes = serde_json::to_vec(ledger)?;
    let path = path.to_owned();
    tokio::task::spawn_blocking(move || replace_file(&path, &bytes, Durability::Synced)).await?
}
