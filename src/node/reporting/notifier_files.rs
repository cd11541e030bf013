//! Keeps what the incident tracker needs after a restart in the data directory.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use quorate_host::atomic_file::{Durability, replace_file};
use quorate_model::config::NotifyConfig;
use quorate_state::incident_ledger::{IncidentLedger, TrackedIncident};
use quorate_view::{IncidentTracker, LastClusterSight};
use tokio::task::JoinHandle;

const UNRECORDED_FILE: &str = "incident.json";
const SIGHT_FILE: &str = "last-sight.json";

pub(super) struct NotifierFiles {
    dir: PathBuf,
    unrecorded: Option<TrackedIncident>,
    sight: Option<LastClusterSight>,
    /// A blackout is reported as longer than it was by at most this time.
    sight_interval: Duration,
    sight_write: Option<(Instant, JoinHandle<()>)>,
}

impl NotifierFiles {
    pub async fn restore_tracker(dir: &Path, config: &NotifyConfig) -> (Self, IncidentTracker) {
        let bytes = tokio::fs::read(dir.join(UNRECORDED_FILE)).await.unwrap_or_default();
        // Releases before 0.13 have saved only the incident.
        let unrecorded = serde_json::from_slice::<TrackedIncident>(&bytes).ok().or_else(|| {
            Some(TrackedIncident {
                incident: serde_json::from_slice(&bytes).ok()?,
                ledger: IncidentLedger::default(),
            })
        });
        let bytes = tokio::fs::read(dir.join(SIGHT_FILE)).await.unwrap_or_default();
        let sight = serde_json::from_slice::<LastClusterSight>(&bytes).ok();
        let tracker = IncidentTracker::new(config, unrecorded.clone(), sight.clone());
        let sight_interval = Duration::from_millis((config.after.0 / 6).min(10_000));
        (Self { dir: dir.to_owned(), unrecorded, sight, sight_interval, sight_write: None }, tracker)
    }

    pub async fn forget_sight(&mut self) {
        if let Some((_, write)) = self.sight_write.take() {
            drop(write.await);
        }
        self.sight = None;
        drop(tokio::fs::remove_file(self.dir.join(SIGHT_FILE)).await);
    }

    pub async fn save_tracker(&mut self, tracker: &IncidentTracker) {
        if self.unrecorded.as_ref() != tracker.unrecorded_change() {
            self.unrecorded = tracker.unrecorded_change().cloned();
            let text = serde_json::json!(self.unrecorded).to_string();
            if let Err(error) = tokio::fs::write(self.dir.join(UNRECORDED_FILE), text).await {
                tracing::warn!(%error, "a restart may repeat the last notification");
            }
        }
        let is_due = self
            .sight_write
            .as_ref()
            .is_none_or(|(began, write)| write.is_finished() && began.elapsed() >= self.sight_interval);
        if !is_due || self.sight.as_ref() == tracker.last_sight() {
            return;
        }
        self.sight = tracker.last_sight().cloned();
        let path = self.dir.join(SIGHT_FILE);
        let text = serde_json::json!(self.sight).to_string();
        // Nothing waits for this write, because a disk that hangs must not hold up the message about it.
        let write = tokio::task::spawn_blocking(move || {
            if let Err(error) = replace_file(&path, text.as_bytes(), Durability::Synced) {
                tracing::debug!(%error, "a blackout may go unreported");
                // An old time would turn the next reboot into a long outage.
                drop(std::fs::remove_file(&path));
            }
        });
        self.sight_write = Some((Instant::now(), write));
    }
}
