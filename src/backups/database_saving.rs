//! Streams the backup of a database from its primary into restic, so that it needs no room on the node's disk.
//!
//! # Safety
//!
//! restic takes the end of its input for the end of the backup. So the pipe is closed only once the member has finished and
//! checked the backup, and is still the primary. After any failure, restic is killed while the pipe is still open.

use std::io::{PipeReader, PipeWriter, Write};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, ensure};
use quorate_host::cluster_time::cluster_now;
use quorate_model::database::DatabaseKind;
use quorate_model::ids::InstanceId;
use quorate_model::job::format_utc;
use quorate_model::units::WallMs;
use quorate_state::State;

use crate::BackupNode;
use crate::catalog::{BackupCatalog, FolderSize};
use crate::restic::{Restic, SHORT_CALL, require_success, transfer_time};
use crate::restic_run::{ResticCaller, run_watched};
use crate::work_folder::STATE;

/// The state folder, and the one file in it.
const ENTRIES: u64 = 2;
/// How long a member may take until it begins to send. restic's own limit applies from then on.
const START_PATIENCE: Duration = Duration::from_secs(3_600);

/// The primary of this round, if it runs on this node.
pub(crate) fn find_own_primary(
    node: &dyn BackupNode,
    state: &State,
    round: &InstanceId,
) -> Option<InstanceId> {
    let service = &round.slot.service;
    let primary = state.find_backup_primary(service).filter(|primary| primary.node == *node.name())?;
    (state.name_database_round(service)? == *round)
        .then(|| InstanceId { slot: primary.slot.clone(), token: primary.token })
}

/// Returns the catalog with the new backup.
pub(crate) fn save_database(
    node: &dyn BackupNode,
    round: &InstanceId,
    restic: &Restic<'_>,
    before: &BackupCatalog,
) -> anyhow::Result<BackupCatalog> {
    let state = node.state();
    let kind = state.find_database_kind(&round.slot.service).context("it is no longer a database")?;
    let at = cluster_now();
    let (reader, writer) = std::io::pipe()?;
    let mut writer = Some(writer);
    let (announce, size) = mpsc::channel();
    let has_failed = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let sender = scope.spawn(|| {
            let sent = send_backup(node, (round, kind), &mut writer, announce, &has_failed);
            has_failed.fetch_or(sent.is_err(), Ordering::SeqCst);
            sent
        });
        let is_wanted = || !has_failed.load(Ordering::SeqCst) && (restic.caller.is_wanted)();
        let stored = size.recv().context("the member has sent no backup").and_then(|bytes| {
            let origin = before.find_origin(&state, &round.slot);
            let tags = before.build_tags(round.token, FolderSize { bytes, entries: ENTRIES }, origin);
            store_stream(restic, (reader, kind, bytes), (&tags, at), &is_wanted)
        });
        has_failed.store(true, Ordering::SeqCst);
        sender.join().unwrap_or_else(|_| Err(anyhow!("the sender has crashed"))).and(stored)
    })?;
    ensure!(writer.is_none(), "restic has ended before the backup did");
    let catalog = restic.list()?.context("the repository is gone")?;
    catalog.require_whole()?;
    let made = catalog
        .find_made(round.token, before.next_number())
        .context("restic does not list the new snapshot")?;
    ensure!(restic.is_complete(made)?, "restic has left the database out of its snapshot");
    Ok(catalog)
}

/// Closes the pipe after a whole backup. If restic has ended first, this reports no error, because restic knows the reason.
fn send_backup(
    node: &dyn BackupNode,
    (round, kind): (&InstanceId, DatabaseKind),
    pipe: &mut Option<PipeWriter>,
    announce: mpsc::Sender<u64>,
    has_failed: &AtomicBool,
) -> anyhow::Result<()> {
    let require_primary =
        |state: &State| find_own_primary(node, state, round).context("its primary has changed");
    let member = require_primary(&node.state())?;
    let tools = node.database_tools().context("this node runs no databases")?;
    let writer = pipe.as_mut().context("the pipe is closed")?;
    let began = Instant::now();
    let mut header = Vec::new();
    let mut has_restic_ended = false;
    let streamed = tools.stream_backup(&member, kind, &mut |piece| {
        ensure!(!node.is_stopping(), "the node is stopping");
        require_primary(&node.state())?;
        let (first, rest) = piece.split_at(piece.len().min(size_of::<u64>() - header.len()));
        header.extend_from_slice(first);
        match <[u8; 8]>::try_from(header.as_slice()) {
            Ok(size) if !first.is_empty() => announce.send(u64::from_be_bytes(size))?,
            Ok(_) => {}
            Err(_) => ensure!(began.elapsed() < START_PATIENCE, "the member has sent nothing for an hour"),
        }
        has_restic_ended = has_failed.load(Ordering::SeqCst) || writer.write_all(rest).is_err();
        ensure!(!has_restic_ended, "restic has ended");
        Ok(())
    });
    if has_restic_ended {
        return Ok(());
    }
    streamed.with_context(|| format!("{} on {}", member.slot, node.name()))?;
    let state = node.state();
    ensure!(node.is_current(&state), "{} has lost its lease, so there may be another primary", node.name());
    require_primary(&state)?;
    *pipe = None;
    Ok(())
}

fn store_stream(
    restic: &Restic<'_>,
    (stream, kind, bytes): (PipeReader, DatabaseKind, u64),
    (tags, at): (&str, WallMs),
    is_wanted: &dyn Fn() -> bool,
) -> anyhow::Result<()> {
    let time = format_utc(WallMs(at.0 / 1_000 * 1_000)).replace('T', " ").replace('Z', "");
    let arguments = ["backup", "--quiet", "--force", "--host", "quorate", "--tag", tags, "--time", &time];
    let mut command = restic.build_command(&arguments, &restic.cache);
    command
        .args(["--stdin", "--stdin-filename"])
        .arg(format!("{STATE}/{}", kind.backup_file()))
        .stdin(stream);
    let caller = ResticCaller { is_wanted, report_delay: restic.caller.report_delay };
    let output = run_watched(command, transfer_time(bytes), caller, &mut Vec::clear, |_| false)?;
    // A stream cannot be repeated, so the lock of a node that has died is removed for the next attempt.
    if !output.status.success() && output.stderr.contains("already locked") {
        restic.run(&["unlock"], &restic.cache, SHORT_CALL)?;
    }
    require_success(output).map(drop)
}
