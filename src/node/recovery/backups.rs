//! Saves the snapshots that this node's file asks for, tries to restore each, and tells the cluster how that went.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use quorate_core::backup::{BackupStatus, SavedBackup};
use quorate_core::command::{Actor, Command, Proposal};
use quorate_core::config::BackupConfig;
use quorate_core::ids::NodeId;
use quorate_core::state::State;
use quorate_core::units::{Millis, WallMs};
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::trial_restore::try_restore;
use crate::file_modes::{OWNER_ONLY, make_folder};
use crate::host::wall_now;
use crate::node::context::NodeContext;
use crate::node::leader::proposals;
use crate::snapshot_file::{SnapshotHeader, SnapshotWriter};
use crate::subprocess::{ProgramCall, run_program};

const CLUSTER_TIMEOUT: Duration = Duration::from_secs(10);
const COMMAND_TIMEOUT: Duration = Duration::from_secs(600);
/// The longest sleep: the wall clock may jump, and the cluster may not have taken the last report.
const LOOK_INTERVAL: Millis = Millis(30_000);
const ENDING: &str = ".snapshot";

/// Runs until the node ends; without backups only until the cluster knows that.
pub(in crate::node) async fn save_backups(context: Arc<NodeContext>) {
    // With a lease, this node's State is current.
    while context.current_lease().is_none() {
        sleep(Duration::from_secs(1)).await;
    }
    let (node, config) = (context.node_id(), context.options.config.backup.as_ref());
    let read_recorded = || context.applied_state().backups.get(node).cloned();
    let mut status =
        config.zip(read_recorded()).map(|(config, last)| BackupStatus { every: config.every, ..last });
    // Whoever restarts a node after a failure has probably mended its file.
    let mut is_retry_due = status.as_ref().is_some_and(|last| last.error.is_some());
    let mut unshipped = None;
    while !*context.stopping.borrow() && (config.is_some() || read_recorded().is_some()) {
        let tried_at = wall_now();
        let is_due = status.as_ref().is_none_or(|last| last.time_until_due(tried_at) == Millis(0));
        if let Some(config) = config.filter(|_| std::mem::take(&mut is_retry_due) || is_due) {
            let saved = save_backup(&context, config, tried_at, &mut unshipped).await;
            let error =
                saved.as_ref().err().map(|error| format!("{error:#}").chars().take(250).collect::<String>());
            match &saved {
                Ok(saved) => tracing::info!(file = saved.file, "backup saved"),
                Err(error) => tracing::error!("backup failed: {error:#}"),
            }
            let newest = saved.ok().or(status.and_then(|last| last.newest));
            status = Some(BackupStatus { every: config.every, tried_at, error, newest });
        }
        if status != read_recorded() {
            let command = Command::RecordBackup { node: node.clone(), status: status.clone() };
            let proposal = Proposal {
                request_id: None,
                actor: Actor::Node(node.clone()),
                proposed_at: wall_now(),
                expected_revision: None,
                command,
            };
            drop(proposals::submit(&context, &proposal, CLUSTER_TIMEOUT).await);
        }
        let wait = status.as_ref().map_or(LOOK_INTERVAL, |last| last.time_until_due(wall_now()));
        sleep(Duration::from_millis(wait.clamp(Millis(500), LOOK_INTERVAL).0)).await;
    }
}

/// Older backups make room only for one that has passed its trial and its command. One whose command failed is
/// `unshipped`, and gives way to the next attempt.
async fn save_backup(
    context: &Arc<NodeContext>,
    config: &BackupConfig,
    at: WallMs,
    unshipped: &mut Option<PathBuf>,
) -> anyhow::Result<SavedBackup> {
    let state =
        proposals::read_linearizable(context, CLUSTER_TIMEOUT).await.map_err(|error| anyhow!("{error}"))?;
    let (revision, node, scratch) =
        (state.revision, context.node_id().clone(), context.options.data_dir.join(".backup-scratch"));
    let (folder, keep) =
        (config.dir.as_ref().map_or_else(|| scratch.clone(), PathBuf::from), config.keep as usize);
    let path = spawn_blocking(move || write_backup(&state, &node, at, &folder, &scratch)).await??;
    if let Some(earlier) = unshipped.replace(path.clone()).filter(|earlier| *earlier != path) {
        drop(tokio::fs::remove_file(earlier).await);
    }
    if let [program, arguments @ ..] = &config.command[..] {
        let call = ProgramCall {
            program: program.into(),
            arguments: arguments.to_vec(),
            variables: vec![("QUORATE_BACKUP", path.display().to_string())],
            input: String::new(),
            max_output_bytes: ProgramCall::MAX_MESSAGE_BYTES,
        };
        let ran = run_program(&call, COMMAND_TIMEOUT).await?;
        if !ran.status.success() {
            // What it says may hold credentials, and the error is shown to viewers.
            tracing::error!("{program} says: {}", ran.describe_output());
            bail!("{program} failed ({}); the node's log has its output", ran.status);
        }
    }
    if let Some(newest) = unshipped.take() {
        spawn_blocking(move || remove_surplus(&newest, keep)).await??;
    }
    let shown = if config.dir.is_some() { path.as_os_str() } else { path.file_name().unwrap_or_default() };
    Ok(SavedBackup { at, revision, file: shown.display().to_string() })
}

fn write_backup(
    state: &State,
    node: &NodeId,
    at: WallMs,
    folder: &Path,
    scratch: &Path,
) -> anyhow::Result<PathBuf> {
    let _ = fs::remove_dir_all(scratch);
    make_folder(scratch, OWNER_ONLY).with_context(|| format!("cannot make {}", scratch.display()))?;
    // It is not made here: where a mount is missing, backups would end up on this host.
    ensure!(folder.is_dir(), "the folder {} is not there", folder.display());
    let time = time::OffsetDateTime::from_unix_timestamp((at.0 / 1_000).try_into()?)?;
    let prefix = format!("{}@{node}@", state.cluster.id);
    let path = folder.join(format!(
        "{prefix}{}T{:02}{:02}{:02}Z{ENDING}",
        time.date(),
        time.hour(),
        time.minute(),
        time.second()
    ));
    let (header, body) = SnapshotHeader::of_state(state, node, at);
    let mut writer = SnapshotWriter::create(&path, header)?;
    if let Err(error) =
        writer.write(&body).and_then(|()| writer.finish()).and_then(|_| try_restore(&path, scratch))
    {
        let _ = (fs::remove_file(&path), fs::remove_file(path.with_added_extension("part")));
        return Err(error);
    }
    Ok(path)
}

/// Only files of the same cluster and node count.
fn remove_surplus(newest: &Path, keep: usize) -> anyhow::Result<()> {
    let (folder, name) =
        newest.parent().zip(newest.file_name().and_then(|name| name.to_str())).context("no file name")?;
    let prefix = name.trim_end_matches(|c| c != '@');
    let is_own = |entry: &fs::DirEntry| {
        entry.file_name().to_str().is_some_and(|name| name.starts_with(prefix) && name.ends_with(ENDING))
    };
    let mut older: Vec<PathBuf> = fs::read_dir(folder)?
        .flatten()
        .filter(is_own)
        .map(|entry| entry.path())
        .filter(|other| other != newest)
        .collect();
    older.sort();
    for surplus in older.iter().rev().skip(keep - 1) {
        fs::remove_file(surplus).with_context(|| format!("cannot remove {}", surplus.display()))?;
    }
    Ok(())
}
