//! What the backups of both databases share. A member writes its backup to its standard output, and the node passes that on
//! to restic. So the member never sees restic's secret, and the node opens none of the member's files.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::AsFd;

use anyhow::ensure;

use crate::marks::Marks;
use crate::member::{Database, DatabaseMember, log};

/// In the state folder: the files of a backup while they are checked.
const SCRATCH: &str = "temp-backup";
/// For this run: locked while those files are in use.
const SCRATCH_LOCK: &str = "backup.lock";
/// A backup leaves an eighth of the disk free, or this much. That is more than the level at which kept data are erased.
const AMPLE_BYTES: u64 = 5 << 30;
/// The folder that `verify` gets as its standard input. The account may not enter the folders above it.
pub const DOWNLOAD: &str = "/proc/self/fd/0";

/// Passes on to the node whatever is read from it.
pub struct BackupStream<R> {
    source: R,
    node: File,
    sent: u64,
}

impl<R: Read> BackupStream<R> {
    pub fn begin(source: R, expected_bytes: u64) -> io::Result<Self> {
        let mut node = File::from(io::stdout().as_fd().try_clone_to_owned()?);
        node.write_all(&expected_bytes.to_be_bytes())?;
        Ok(Self { source, node, sent: size_of::<u64>() as u64 })
    }

    /// Sends the rest, and returns the length of the whole output.
    pub fn finish(mut self) -> io::Result<u64> {
        Ok(self.sent + io::copy(&mut self.source, &mut self.node)?)
    }
}

impl<R: Read> Read for BackupStream<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.source.read(buffer)?;
        self.node.write_all(&buffer[..count])?;
        self.sent += count as u64;
        Ok(count)
    }
}

/// Fails unless so many more bytes would leave the database ample room.
pub fn check_room(scratch: &Marks, bytes: u64) -> anyhow::Result<()> {
    let room = scratch.measure_room()?;
    let reserve = (room.total / 8).min(AMPLE_BYTES);
    ensure!(
        room.free >= reserve.saturating_add(bytes),
        "its disk has {} MiB free, of which {} MiB stay for the database, and the backup needs {} MiB more",
        room.free >> 20,
        reserve >> 20,
        bytes.div_ceil(1 << 20)
    );
    Ok(())
}

pub fn send_backup(member: &DatabaseMember, database: &dyn Database) -> anyhow::Result<()> {
    let lock = File::create(member.run.path(SCRATCH_LOCK))?;
    lock.lock()?;
    let scratch = member.state.below(SCRATCH);
    scratch.clear()?;
    let sent = database.send_backup(&scratch);
    member.state.remove(SCRATCH)?;
    log(format_args!("{}", sent?));
    Ok(())
}

/// Removes the files of a backup that was killed.
pub fn remove_abandoned_backup(member: &DatabaseMember) -> anyhow::Result<()> {
    if member.state.has(SCRATCH) {
        let lock = File::create(member.run.path(SCRATCH_LOCK))?;
        if lock.try_lock().is_ok() {
            member.state.remove(SCRATCH)?;
        }
    }
    Ok(())
}
