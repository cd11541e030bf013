//! What a node does for a rebuild after all hosts were lost: it fetches the cluster's snapshot, and as the leader it
//! ends the wait for the other hosts.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use quorate_backups::cluster_snapshots::ClusterRepository;
use quorate_backups::rehearse_first_start;
use quorate_history::snapshot_file::Snapshot;
use quorate_host::file_modes::{OWNER_ONLY, make_folder};
use quorate_model::env_file::Variables;
use quorate_model::ids::SlotId;
use quorate_model::spec::BACKUP_SECRET;
use quorate_state::command::ClusterBackupStep;
use quorate_state::{FoundBackup, State};
use tokio::time::sleep;

use super::stored_snapshots::propose_step;
use crate::context::NodeContext;

/// The last host gets at least this time to restart under its unit and find its engines, so that it gets its share.
const SETTLING_TIME: Duration = Duration::from_secs(10);

/// restic spends most of a short call on deriving its key, and needs much memory for that.
const PARALLEL_READS: usize = 3;

/// Downloads a snapshot into the data directory `root` and opens it. The file has keys, so it is unlinked at once.
pub fn fetch_snapshot(
    place: &str,
    variables: Variables,
    id: Option<&str>,
    root: &Path,
    report_delay: &dyn Fn(Option<String>),
) -> anyhow::Result<Snapshot> {
    let snapshot = with_scratch(root, |scratch| {
        let repository = ClusterRepository { place, variables, scratch, is_wanted: &|| true, report_delay };
        repository.fetch(id).and_then(|file| Snapshot::open(&file))
    })?;
    snapshot.with_context(|| format!("cannot restore from {place}"))
}

fn with_scratch<T>(root: &Path, work: impl FnOnce(&Path) -> T) -> anyhow::Result<T> {
    let scratch = std::path::absolute(root)?.join(".rebuild-scratch");
    let _ = std::fs::remove_dir_all(&scratch);
    make_folder(&scratch, OWNER_ONLY).with_context(|| format!("cannot make {}", scratch.display()))?;
    let result = work(&scratch);
    std::fs::remove_dir_all(&scratch).with_context(|| format!("cannot remove {}", scratch.display()))?;
    Ok(result)
}

/// Finds the backup that each slot of a rebuilt cluster will start on. `variables` open only the repositories that use
/// the cluster's own secret, so the others are left out.
pub fn find_first_backups(
    state: &State,
    variables: &Variables,
    root: &Path,
) -> anyhow::Result<BTreeMap<SlotId, Result<FoundBackup, String>>> {
    let mut slots = BTreeSet::from_iter(state.lost_data.keys().map(|slot| state.find_backup_slot(slot)));
    slots.retain(|slot| {
        state.backup_policy(slot).is_some_and(|policy| policy.secret.as_str() == BACKUP_SECRET)
    });
    let slots = Vec::from_iter(slots);
    with_scratch(root, |scratch| {
        let find =
            |slot: &SlotId| (slot.clone(), rehearse_first_start(state, slot, variables.clone(), scratch));
        let shares = slots.chunks(slots.len().div_ceil(PARALLEL_READS).max(1));
        std::thread::scope(|scope| {
            let find = &find;
            let threads = Vec::from_iter(
                shares.map(|share| scope.spawn(move || Vec::from_iter(share.iter().map(find)))),
            );
            threads.into_iter().flat_map(|thread| thread.join().unwrap_or_default()).collect()
        })
    })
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
