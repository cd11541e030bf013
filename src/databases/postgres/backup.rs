//! Makes and verifies a base backup. It is streamed, so a database of any size gets one. `pg_verifybackup` reads only files,
//! so it checks a new backup if a copy fits on the disk, and every backup before it is restored.

use std::io::{self, Read};
use std::process::Stdio;

use anyhow::{Context, ensure};

use super::files::{CLONE_LABEL, Postgres};
use super::programs::{Programs, find_cause, run_logged};
use crate::backup::{BackupStream, check_room};
use crate::marks::Marks;

const MESSAGES: &str = "backup.log";
const SELECT_SIZE: &str = "(select sum(pg_database_size(oid))::bigint \
    + pg_size_bytes(current_setting('wal_segment_size')) from pg_database)";
/// The WAL comes last in the stream, so a slot holds it back. The slot ends with its session.
const HOLD_WAL: &str =
    "select pg_create_physical_replication_slot('backup_' || pg_backend_pid(), true, true)";
const READ_BYTES: usize = 1 << 20;

/// Fails once the disk is short of room.
struct RoomWatch<'a, R> {
    source: R,
    scratch: &'a Marks,
    is_short: bool,
}

impl<R: Read> Read for RoomWatch<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.is_short |= check_room(self.scratch, buffer.len() as u64).is_err();
        if self.is_short { Err(io::ErrorKind::StorageFull.into()) } else { self.source.read(buffer) }
    }
}

pub fn send_base_backup(pg: &Postgres, scratch: &Marks) -> anyhow::Result<u64> {
    let member = &pg.member;
    let mut session = pg.connect()?;
    session.be_patient()?;
    ensure!(session.select::<bool>("not pg_is_in_recovery()")?, "this member is not the primary");
    let bytes: u64 = session.select(SELECT_SIZE)?;
    session.execute(HOLD_WAL)?;

    let mut command = pg.programs()?.command(pg, "pg_basebackup");
    command.args(["-w", "--pgdata=-", "--format=tar", "--wal-method=fetch", "--checkpoint=fast"]);
    // Like a clone, this backup mends no gap in a WAL archive.
    command.args(["--label", CLONE_LABEL, "-U", &member.account, "-p", &member.port.to_string(), "-h"]);
    command.arg(member.home.folder()).stdout(Stdio::piped());
    command.stderr(std::fs::File::create(member.run.path(MESSAGES))?);
    let mut child = command.spawn().context("cannot run pg_basebackup")?;
    let mut stream = BackupStream::begin(child.stdout.take().context("pg_basebackup has no output")?, bytes)?;

    let mut watch = RoomWatch { source: &mut stream, scratch, is_short: check_room(scratch, bytes).is_err() };
    let unpacked =
        tar::Archive::new(io::BufReader::with_capacity(READ_BYTES, &mut watch)).unpack(scratch.folder());
    let has_copy = !watch.is_short;
    if !has_copy {
        scratch.clear()?;
    }
    let sent = stream.finish()?;
    let has_succeeded = child.wait()?.success();
    drop(session);
    let messages = member.run.read_text(MESSAGES)?.unwrap_or_default();
    ensure!(has_succeeded, "pg_basebackup has failed: {}", find_cause(&messages));
    if has_copy {
        unpacked.context("the output of pg_basebackup cannot be unpacked")?;
        verify_base_backup(scratch)?;
    }
    Ok(sent)
}

/// Also fails if this host lacks the version of PostgreSQL that made the backup.
pub fn verify_base_backup(backup: &Marks) -> anyhow::Result<()> {
    let mut command = Programs::find(backup)?.plain_command("pg_verifybackup");
    command.env("LC_ALL", "C").args(["--quiet", "--exit-on-error"]).arg(backup.folder());
    run_logged(command, |_| Ok(true))
}
