//! Streams the backup of a database from its primary into restic, so that it needs no room on the node's disk.
//!
//! A base backup of PostgreSQL has every write up to the end of its stream. restic takes its tags before it reads, so that
//! end is added afterwards. Redis has written its whole file before it sends the first byte.
//!
//! # Safety
//!
//! restic takes the end of its input for the end of the backup. So the input is a socket, which is shut down only once the
//! member has finished and checked the backup, and is still the primary. restic inherits the writing end too. Unlike a pipe,
//! its input therefore does not end when the node fails or is killed.

use std::io::Write;
use std::net::Shutdown;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, ensure};
use quorate_host::cluster_time::cluster_now;
use quorate_model::data_backup::STREAM_START_PATIENCE;
use quorate_model::database::DatabaseKind;
use quorate_model::ids::InstanceId;
use quorate_model::units::WallMs;
use quorate_state::State;
use rustix::io::{FdFlags, fcntl_setfd};

use crate::BackupNode;
use crate::catalog::{BackupCatalog, FolderSize, name_end_tag, name_late_end_tag};
use crate::restic::{Restic, SHORT_CALL, format_snapshot_time, require_success, transfer_time};
use crate::restic_run::{ResticCaller, explain_failure, is_locked_out, run_watched};

/// The one file is in no folder, because restic 0.18.0 fails on a `--stdin-filename` that has one.
const ENTRIES: u64 = 1;
/// How long a member may take until it begins to send. restic's own limit applies from then on.
const START_PATIENCE: Duration = Duration::from_millis(STREAM_START_PATIENCE.0);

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
    match stream_database(node, round, restic, before) {
        Err(error) if error.is::<LockedRepository>() => stream_database(node, round, restic, before),
        outcome => outcome,
    }
}

/// restic has met a lock, and the locks of dead holders were then removed.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct LockedRepository(String);

fn stream_database(
    node: &dyn BackupNode,
    round: &InstanceId,
    restic: &Restic<'_>,
    before: &BackupCatalog,
) -> anyhow::Result<BackupCatalog> {
    let state = node.state();
    let kind = state.find_database_kind(&round.slot.service).context("it is no longer a database")?;
    let at = cluster_now();
    let arguments = ["backup", "--quiet", "--force", "--stdin", "--stdin-filename", kind.backup_file()];
    let mut command = restic.build_command(&arguments, &restic.cache);
    let mut writer = Some(open_input(&mut command)?);
    let (announce, size) = mpsc::channel();
    let has_failed = AtomicBool::new(false);
    let is_written_first = kind == DatabaseKind::Redis;
    let (end, tags) = std::thread::scope(|scope| {
        let sender = scope.spawn(|| {
            let sent = send_backup(node, (round, kind), &mut writer, announce, &has_failed);
            has_failed.fetch_or(sent.is_err(), Ordering::SeqCst);
            sent
        });
        let is_wanted = || !has_failed.load(Ordering::SeqCst) && (restic.caller.is_wanted)();
        let stored = size.recv().context("the member has sent no backup").and_then(|bytes| {
            let origin = before.find_origin(&state, &round.slot);
            let mut tags = before.build_tags(round.token, FolderSize { bytes, entries: ENTRIES }, origin);
            tags += &crate::step_tags::build_step_tag(&state, &node.state(), &round.slot);
            if is_written_first {
                tags = format!("{tags},{}", name_end_tag(cluster_now()));
            }
            store_stream(restic, (command, bytes), (&tags, at), &is_wanted).map(|()| tags)
        });
        has_failed.store(true, Ordering::SeqCst);
        let end = sender.join().unwrap_or_else(|_| Err(anyhow!("the sender has crashed")))?;
        anyhow::Ok((end, stored?))
    })?;
    ensure!(writer.is_none(), "restic has ended before the backup did");
    if !is_written_first && let Err(error) = record_end(restic, &tags, end) {
        // The backup is whole all the same. A restore to a time assumes the latest end that it can have.
        tracing::warn!(slot = %round.slot, "cannot record when the backup ended: {error:#}");
    }
    let catalog = restic.list()?.context("the repository is gone")?;
    catalog.require_whole()?;
    let made = catalog
        .find_made(round.token, before.next_number())
        .context("restic does not list the new snapshot")?;
    ensure!(restic.is_complete(made)?, "restic has left the database out of its snapshot");
    Ok(catalog)
}

/// Adds the end to the snapshot that has all these tags.
fn record_end(restic: &Restic<'_>, tags: &str, end: WallMs) -> anyhow::Result<()> {
    let arguments = ["tag", "--quiet", "--tag", tags, "--add", &name_late_end_tag(end)];
    require_success(restic.run_locking(&arguments, &restic.cache, SHORT_CALL)?).map(drop)
}

/// Returns the writing end of the command's input. Only a shutdown ends that input.
fn open_input(command: &mut Command) -> std::io::Result<UnixStream> {
    let (reader, writer) = UnixStream::pair()?;
    attach_input(command, reader, &writer)?;
    Ok(writer)
}

/// The same for a socket that exists.
pub(crate) fn attach_input(
    command: &mut Command,
    reader: UnixStream,
    writer: &UnixStream,
) -> std::io::Result<()> {
    let inherited = writer.try_clone()?;
    command.stdin(OwnedFd::from(reader));
    #[expect(unsafe_code, reason = "no other child may inherit the socket")]
    // SAFETY: the closure makes one system call, which takes no lock and allocates no memory.
    unsafe {
        command.pre_exec(move || Ok(fcntl_setfd(&inherited, FdFlags::empty())?));
    }
    Ok(())
}

/// Ends the input after a whole backup, and returns when its last byte came. If restic has ended first, this reports no
/// error, because restic knows the reason.
fn send_backup(
    node: &dyn BackupNode,
    (round, kind): (&InstanceId, DatabaseKind),
    input: &mut Option<UnixStream>,
    announce: mpsc::Sender<u64>,
    has_failed: &AtomicBool,
) -> anyhow::Result<WallMs> {
    let require_primary =
        |state: &State| find_own_primary(node, state, round).context("its primary has changed");
    let member = require_primary(&node.state())?;
    let tools = node.database_tools().context("this node runs no databases")?;
    let writer = input.as_mut().context("the input has ended")?;
    let began = Instant::now();
    let mut header = Vec::new();
    let mut has_restic_ended = false;
    let mut last_piece_at = cluster_now();
    let streamed = tools.stream_backup(&member, kind, &mut |piece| {
        ensure!(!node.is_stopping(), "the node is stopping");
        require_primary(&node.state())?;
        if !piece.is_empty() {
            last_piece_at = cluster_now();
        }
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
        return Ok(last_piece_at);
    }
    streamed.with_context(|| format!("{} on {}", member.slot, node.name()))?;
    let state = node.state();
    ensure!(node.is_current(&state), "{} has lost its lease, so there may be another primary", node.name());
    require_primary(&state)?;
    writer.shutdown(Shutdown::Write)?;
    *input = None;
    Ok(last_piece_at)
}

fn store_stream(
    restic: &Restic<'_>,
    (mut command, bytes): (Command, u64),
    (tags, at): (&str, WallMs),
    is_wanted: &dyn Fn() -> bool,
) -> anyhow::Result<()> {
    let time = format_snapshot_time(at);
    command.args(["--host", "quorate", "--tag", tags, "--time", &time]);
    let caller = ResticCaller { is_wanted, report_delay: restic.caller.report_delay };
    restic.mark_upload();
    let output = run_watched(command, transfer_time(bytes), caller, &mut Vec::clear, |_| false)?;
    // A node that died has left its lock. The stream cannot be rewound, so the caller has to begin a new one.
    if is_locked_out(&output) {
        restic.run(&["unlock"], &restic.cache, SHORT_CALL)?;
        return Err(LockedRepository(explain_failure(&output)).into());
    }
    require_success(output).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_writer_that_is_gone_does_not_end_the_input() {
        const TIMED_OUT: i32 = 124;
        for (is_whole, seconds, code) in [(true, "60", 0), (false, "0.3", TIMED_OUT)] {
            let mut command = Command::new("timeout");
            let writer = open_input(command.args([seconds, "cat"])).unwrap();
            let mut reader = command.spawn().unwrap();
            if is_whole {
                writer.shutdown(Shutdown::Write).unwrap();
            }
            drop((writer, command));
            assert_eq!(reader.wait().unwrap().code(), Some(code));
        }
    }
}
