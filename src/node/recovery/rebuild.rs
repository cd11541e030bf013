//! What a node does for a rebuild after all hosts were lost: it fetches the cluster's snapshot, and as the leader it
//! ends the wait for the other hosts.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use quorate_backups::cluster_snapshots::ClusterRepository;
use quorate_history::snapshot_file::Snapshot;
use quorate_host::file_modes::{OWNER_ONLY, make_folder};
use quorate_model::env_file::Variables;
use quorate_state::command::ClusterBackupStep;
use tokio::time::sleep;

use super::stored_snapshots::propose_step;
use crate::context::NodeContext;

/// The last host gets at least this time to restart under its unit and find its engines, so that it gets its share.
const SETTLING_TIME: Duration = Duration::from_secs(10);

/// Downloads a snapshot into the data directory `root` and opens it. The file has keys, so it is unlinked at once.
pub fn fetch_snapshot(
    place: &str,
    variables: Variables,
    id: Option<&str>,
    root: &Path,
    report_delay: &dyn Fn(Option<String>),
) -> anyhow::Result<Snapshot> {
    let scratch = std::path::absolute(root)?.join(".rebuild-scratch");
    let _ = std::fs::remove_dir_all(&scratch);
    make_folder(&scratch, OWNER_ONLY).with_context(|| format!("cannot make {}", scratch.display()))?;
    let repository =
        ClusterRepository { place, variables, scratch: &scratch, is_wanted: &|| true, report_delay };
    let snapshot = repository.fetch(id).and_then(|file| Snapshot::open(&file));
    std::fs::remove_dir_all(&scratch).with_context(|| format!("cannot remove {}", scratch.display()))?;
    snapshot.with_context(|| format!("cannot restore from {place}"))
}

/// Returns once the cluster is known not to wait for hosts.
pub(crate) async fn await_hosts(context: Arc<NodeContext>) {
    while !*context.wakeups.stopping.borrow() {
        let state = context.applied_state();
        let awaited = state.count_awaited_hosts();
        if awaited.is_none() && !state.nodes.is_empty() {
            return;
        }
        drop(state);
        sleep(SETTLING_TIME).await;
        if awaited == Some(0) && context.replica.is_leader() {
            propose_step(&context, ClusterBackupStep::EndHostWait).await;
        }
    }
}
