//! Decides when an entry's size and times prove that it has not changed.
//!
//! They do if the entry was calm when it was read, so that any later change gets another time, and if no page of it was
//! dirty. A write to a mapped page that is dirty already changes no time, so a file is synced before it is read.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use rustix::fs::{AtFlags, Stat, StatxFlags, fstatfs, statx, syncfs};
use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};

use crate::steps::{StepSink, TreeStep};
use crate::tuning::Tuning;

/// So many files are synced one by one, which spares the other users of the disk. After that, one sync of the whole file
/// system serves all the others.
const SINGLE_SYNCS: u32 = 32;
/// The other node times out on a silent stream, so it hears this often that a sync is still running.
const SYNC_REPORT_INTERVAL: Duration = Duration::from_secs(2);
/// A sync that takes longer than this many intervals is given up, and the files are read again by the next pass.
const MAX_SYNC_INTERVALS: u32 = 30;

/// The magic numbers of ext4, XFS, Btrfs and F2FS. On these, the first write through `mmap` after a sync changes the
/// file's times. On tmpfs no such write does, and network or stacked file systems promise nothing.
const RELIABLE_FILE_SYSTEMS: [u32; 4] = [0xEF53, 0x5846_5342, 0x9123_683E, 0xF2F5_2010];
const TMPFS: u32 = 0x0102_1994;
const ZFS: u32 = 0x2FC1_2FC1;
const OVERLAYFS: u32 = 0x794C_7630;

/// Seconds and nanoseconds on the clock that gives files their times.
pub(crate) type FileTime = (i64, u32);

/// No change from now on gets an earlier time than this. The kernel stamps files with a clock that moves in ticks.
pub(crate) fn earliest_next_time() -> FileTime {
    let now = clock_gettime(ClockId::RealtimeCoarse);
    (now.tv_sec, now.tv_nsec as u32)
}

/// No change so far has got a later time than this.
pub(crate) fn latest_past_time() -> FileTime {
    let now = clock_gettime(ClockId::Realtime);
    (now.tv_sec, now.tv_nsec as u32)
}

/// True if the entry lies on a file system whose times show every change after a sync. Such a file system is also local,
/// so its inode numbers are unique and inotify sees its changes.
pub(crate) fn has_reliable_times(entry: impl AsFd, tuning: &Tuning) -> io::Result<bool> {
    let magic = fstatfs(entry)?.f_type as u32;
    Ok(RELIABLE_FILE_SYSTEMS.contains(&magic) || (magic == TMPFS && tuning.trusts_tmpfs))
}

/// True if no other file has this file's device and inode number.
pub(crate) fn has_unique_inodes(file: &File) -> io::Result<bool> {
    let magic = fstatfs(file)?.f_type as u32;
    Ok(RELIABLE_FILE_SYSTEMS.contains(&magic) || [TMPFS, ZFS, OVERLAYFS].contains(&magic))
}

/// When an entry was created, if its file system records that.
pub(crate) fn read_birth_time(folder: impl AsFd, name: &OsStr) -> Option<FileTime> {
    let found = statx(folder, name, AtFlags::SYMLINK_NOFOLLOW, StatxFlags::BTIME).ok()?;
    let is_known = found.stx_mask & StatxFlags::BTIME.bits() != 0 && found.stx_btime.tv_sec != 0;
    is_known.then_some((found.stx_btime.tv_sec, found.stx_btime.tv_nsec))
}

/// A device and an inode on it.
pub(crate) type InodeId = (u64, u64);

/// The identity, size and times of an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FileStamp {
    pub(crate) inode: InodeId,
    pub(crate) size: u64,
    pub(crate) links: u32,
    pub(crate) modified: FileTime,
    /// A program can set the time of modification back, but not this one. Owner, mode and attributes change it too.
    pub(crate) changed: FileTime,
}

impl FileStamp {
    pub(crate) fn of_stat(stat: &Stat) -> Self {
        Self {
            inode: (stat.st_dev, stat.st_ino),
            size: stat.st_size.cast_unsigned(),
            links: u32::try_from(u128::from(stat.st_nlink)).unwrap_or(u32::MAX),
            modified: (stat.st_mtime, stat.st_mtime_nsec as u32),
            changed: (stat.st_ctime, stat.st_ctime_nsec as u32),
        }
    }
}

/// How far one device was synced during a walk.
#[derive(Clone, Copy)]
enum DeviceSync {
    SingleFiles(u32),
    Whole,
    Failed,
}

/// The rules of one walk.
pub(crate) struct StampJudge {
    calm_before: FileTime,
    devices: HashMap<u64, DeviceSync>,
}

impl StampJudge {
    /// For a walk that begins now.
    pub(crate) fn new(tuning: &Tuning) -> Self {
        let (seconds, nanoseconds) = earliest_next_time();
        Self { calm_before: (seconds - tuning.calm_seconds, nanoseconds), devices: HashMap::new() }
    }

    pub(crate) fn is_calm(&self, stamp: &FileStamp) -> bool {
        let has_whole_seconds = stamp.changed.1 == 0;
        if has_whole_seconds {
            stamp.changed.0 < self.calm_before.0
        } else {
            stamp.changed < self.calm_before
        }
    }

    /// Makes all pages of a calm file clean before it is read. Returns false if that has failed.
    ///
    /// A sync of the whole file system earlier in this walk is enough: a page that became dirty after it gave its file a
    /// new time, and that file is not calm.
    pub(crate) fn sync_file(
        &mut self,
        file: &File,
        stamp: &FileStamp,
        send: &mut StepSink<'_>,
    ) -> anyhow::Result<bool> {
        assert!(self.is_calm(stamp), "only a calm file is worth a sync");
        let device = self.devices.entry(stamp.inode.0).or_insert(DeviceSync::SingleFiles(0));
        let (sync, after): (fn(&File) -> io::Result<()>, _) = match *device {
            DeviceSync::Whole => return Ok(true),
            DeviceSync::Failed => return Ok(false),
            DeviceSync::SingleFiles(SINGLE_SYNCS) => (|file| Ok(syncfs(file)?), DeviceSync::Whole),
            DeviceSync::SingleFiles(count) => (File::sync_data, DeviceSync::SingleFiles(count + 1)),
        };
        let is_synced = sync_in_time(file, sync, send)?;
        *device = if is_synced { after } else { DeviceSync::Failed };
        Ok(is_synced)
    }
}

pub(crate) fn sync_in_time(
    file: &File,
    sync: fn(&File) -> io::Result<()>,
    send: &mut StepSink<'_>,
) -> anyhow::Result<bool> {
    let file = file.try_clone()?;
    let (done, result) = mpsc::channel();
    thread::Builder::new().spawn(move || {
        let synced = sync(&file);
        drop(file);
        done.send(synced)
    })?;
    for _ in 0..MAX_SYNC_INTERVALS {
        match result.recv_timeout(SYNC_REPORT_INTERVAL) {
            // A disk that takes no more writes is a reason to move the data. Reading them shows whether they are whole.
            Ok(synced) => return Ok(synced.is_ok()),
            Err(RecvTimeoutError::Timeout) => send(TreeStep::Unchanged(0))?,
            Err(RecvTimeoutError::Disconnected) => break,
        }
    }
    Ok(false)
}
