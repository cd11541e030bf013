//! Saves the snapshots that this node's config file asks for, test-restores each one, and reports the outcome to the
//! cluster.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{anyhow, bail};
use quorate_backups::backup_folder::remove_surplus;
use quorate_host::subprocess::{ProgramCall, run_program};
use quorate_host::system::wall_now;
use quorate_model::backup::{BackupError, BackupStatus, SavedBackup};
use quorate_model::config::BackupConfig;
use quorate_model::level::FeatureLevel;
use quorate_model::units::{Millis, WallMs};
use quorate_state::command::{Actor, Command, Proposal};
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::backup_files::{BackupFiles, write_backup};
use crate::context::NodeContext;
use crate::leader::proposals;

const CLUSTER_TIMEOUT: Duration = Duration::from_secs(10);
const COMMAND_TIMEOUT: Duration = Duration::from_secs(600);
/// The longest sleep. The wall clock may jump, and the cluster may not have recorded the last report.
const LOOK_INTERVAL: Millis = Millis(30_000);

/// Runs until the node ends. If no backups are configured, returns once State no longer records any for this node.
pub(crate) async fn save_backups(context: Arc<NodeContext>) {
    // Backups of earlier releases lack keys and artifacts, and their names do not say so. Read the recorded release
    // before this node reports its new one.
    let is_upgraded = context
        .applied_state()
        .nodes
        .get(context.node_id())
        .is_some_and(|record| FeatureLevel::of_release(&record.facts.release) < FeatureLevel::V0_6);
    // Wait for a lease, so that this node's State is current.
    while context.leases.current().is_none() {
        sleep(Duration::from_secs(1)).await;
    }
    let node = context.node_id();
    let config = context.options.config.backup.as_ref();
    let read_recorded = || context.applied_state().backups.get(node).cloned();
    let mut status =
        config.zip(read_recorded()).map(|(config, last)| BackupStatus { every: config.every, ..last });
    // An operator who restarts a node after a failed backup has probably fixed its config file.
    let mut is_retry_due = is_upgraded || status.as_ref().is_some_and(|last| last.error.is_some());
    let mut unshipped = None;
    while !*context.wakeups.stopping.borrow() && (config.is_some() || read_recorded().is_some()) {
        let tried_at = wall_now();
        let is_due = status.as_ref().is_none_or(|last| last.time_until_due(tried_at) == Millis(0));
        if let Some(config) = config.filter(|_| std::mem::take(&mut is_retry_due) || is_due) {
            let saved = save_backup(&context, config, tried_at, &mut unshipped).await;
            let (saved, error) = match saved {
                Ok((saved, shortfall)) => {
                    tracing::info!(file = saved.file, "backup saved");
                    (Some(saved), shortfall.map(BackupError::Incomplete))
                }
                Err(error) => {
                    if unshipped.is_none() {
                        prune_after_failure(config, status.as_ref()).await;
                    }
                    (None, Some(BackupError::Failed(format!("{error:#}"))))
                }
            };
            let error = error.map(String::from);
            if let Some(error) = &error {
                tracing::error!("backup failed: {error}");
            }
            let error = error.map(|error| error.chars().take(250).collect::<String>().into());
            let newest = saved.or(status.and_then(|last| last.newest));
            status = Some(BackupStatus { every: config.every, tried_at, error, newest });
        }
        if status != read_recorded() {
            let command = Command::RecordBackup { node: node.clone(), status: status.clone() };
            let proposal = Proposal::new(Actor::Node(node.clone()), wall_now(), command);
            drop(proposals::submit(&context, &proposal, CLUSTER_TIMEOUT).await);
        }
        let wait = status.as_ref().map_or(LOOK_INTERVAL, |last| last.time_until_due(wall_now()));
        sleep(Duration::from_millis(wait.clamp(Millis(500), LOOK_INTERVAL).0)).await;
    }
}

/// Applies `keep` to the backups that exist, so that a lower number makes room in a folder that is full.
async fn prune_after_failure(config: &BackupConfig, status: Option<&BackupStatus>) {
    let Some(newest) = status.and_then(|status| status.newest.as_ref()) else { return };
    let (newest, keep) = (PathBuf::from(&newest.file), config.keep as usize);
    if config.dir.as_deref().is_some_and(|dir| newest.parent() == Some(Path::new(dir))) {
        let prune = move || if newest.is_file() { remove_surplus(&newest, keep) } else { Ok(()) };
        if let Ok(Err(error)) = spawn_blocking(prune).await {
            tracing::warn!("cannot remove old backups: {error:#}");
        }
    }
}

/// Saves one backup, and returns it with a description of what it should contain and does not. Older backups are
/// removed only after the new one has passed its trial restore and its command. A backup whose command failed stays in
/// `unshipped`, and the next attempt replaces it.
async fn save_backup(
    context: &Arc<NodeContext>,
    config: &BackupConfig,
    at: WallMs,
    unshipped: &mut Option<PathBuf>,
) -> anyhow::Result<(SavedBackup, Option<String>)> {
    let state =
        proposals::read_linearizable(context, CLUSTER_TIMEOUT).await.map_err(|error| anyhow!("{error}"))?;
    let revision = state.revision;
    let scratch = context.options.data_dir.join(".backup-scratch");
    let BackupFiles { path, shipped_copy, shortfall } =
        write_backup(context, config, state, at, scratch).await?;
    if let Some(earlier) = unshipped.replace(path.clone()).filter(|earlier| *earlier != path) {
        drop(tokio::fs::remove_file(earlier).await);
    }
    if let [program, arguments @ ..] = &config.command[..] {
        let call = ProgramCall::new(program)
            .args(arguments)
            .env("QUORATE_BACKUP", shipped_copy.as_ref().unwrap_or(&path));
        let output = run_program(call, COMMAND_TIMEOUT).await;
        // This copy is as large as all artifacts, and shares its disk with the log.
        if let Some(copy) = shipped_copy {
            drop(tokio::fs::remove_file(copy).await);
        }
        let output = output?;
        if !output.status.success() {
            // The program's output may hold credentials, and the error is shown to viewers.
            tracing::error!("{program} says: {}", output.describe_output());
            bail!("{program} failed ({}); the node's log has its output", output.status);
        }
    }
    if let Some(newest) = unshipped.take() {
        let keep = config.keep as usize;
        spawn_blocking(move || remove_surplus(&newest, keep)).await??;
    }
    let shown = if config.dir.is_some() { path.as_os_str() } else { path.file_name().unwrap_or_default() };
    Ok((SavedBackup { at, revision, file: shown.display().to_string() }, shortfall))
}
