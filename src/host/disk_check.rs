//! Examines the disk of a data directory: measures its free space, tests it with a small synced write, and releases or
//! refills the reserve. Every function here blocks for as long as the disk hangs.

use std::fs::{self, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use crate::file_modes::open_private;
use quorate_model::disk::{DiskCondition, DiskSpace, DiskTrouble, RESERVE_FILES};
use rustix::fs::{Mode, OFlags, StatVfsMountFlags, statvfs};
use rustix::io::Errno;

use crate::disk_reserve::Reserve;

/// The interval between test writes on a healthy disk.
const TEST_INTERVAL: Duration = Duration::from_secs(5);
/// A disk is slow if `SLOW_WRITES` test writes in a row each took longer than this.
const SLOW_WRITE: Duration = Duration::from_secs(2);
const SLOW_WRITES: u32 = 3;
/// Opening the log needs some space. With less than this, it is not tried.
const MIN_START_BYTES: u64 = 1 << 20;

/// The checks of one data directory, and what they remember from one to the next.
pub struct DiskCheck {
    data_dir: PathBuf,
    reserve: Reserve,
    /// When a test write last succeeded quickly. `None` if the latest one did not.
    tested_at: Option<Instant>,
    slow_writes: u32,
}

impl DiskCheck {
    /// Checks nothing yet.
    pub fn new(data_dir: &Path) -> Self {
        Self {
            data_dir: data_dir.to_owned(),
            reserve: Reserve::new(data_dir),
            tested_at: None,
            slow_writes: 0,
        }
    }

    /// Returns the disk's problem, if it has one. A full disk gets half of the reserve; the other half is kept for
    /// [`Self::make_room_to_start`]. With `must_test`, the test write is made even if it is not due.
    pub fn run(&mut self, must_test: bool) -> Option<DiskTrouble> {
        let mut shortage = match self.measure_and_refill() {
            Ok(shortage) => shortage,
            Err(error) if is_host_exhausted(&error) => None,
            Err(error) => return Some(self.explain_error(&error)),
        };
        let is_full = shortage.as_ref().is_some_and(DiskTrouble::is_serious);
        if is_full {
            self.reserve.release(RESERVE_FILES / 2);
        }
        if must_test || is_full || self.tested_at.is_none_or(|at| at.elapsed() >= TEST_INTERVAL) {
            let mut tested = self.test_write();
            if let Err(error) = &tested
                && is_out_of_space(error)
                && self.reserve.release(RESERVE_FILES / 2)
            {
                // The free space did not show this, as with a quota.
                shortage = Some(DiskTrouble { condition: DiskCondition::Full, ..self.explain_error(error) });
                tested = self.test_write();
            }
            if let Err(error) = tested
                && !is_host_exhausted(&error)
            {
                return Some(self.explain_error(&error));
            }
        }
        let slow = (self.slow_writes >= SLOW_WRITES).then(|| DiskTrouble {
            condition: DiskCondition::Slow,
            cause: format!(
                "its disk is slow (a small write in {} takes more than {} s)",
                self.data_dir.display(),
                SLOW_WRITE.as_secs()
            ),
            remedy: "check the load and health of that disk".to_owned(),
        });
        shortage.into_iter().chain(slow).max_by_key(|trouble| trouble.condition)
    }

    /// Returns the shortage of space, and refills the reserve if there is room for it.
    fn measure_and_refill(&self) -> io::Result<Option<DiskTrouble>> {
        let space = measure_disk(&self.data_dir)?;
        let missing = self.reserve.count_missing();
        let shortage = space.find_shortage(&self.data_dir.display().to_string(), missing);
        if missing == 0 || shortage.as_ref().is_some_and(DiskTrouble::is_serious) {
            return Ok(shortage);
        }
        match self.reserve.refill(space.reserve_file_bytes()) {
            Ok(()) => {
                Ok(measure_disk(&self.data_dir)?.find_shortage(&self.data_dir.display().to_string(), 0))
            }
            Err(error) if is_out_of_space(&error) => {
                Ok(Some(DiskTrouble { condition: DiskCondition::Full, ..self.explain_error(&error) }))
            }
            Err(error) => Err(error),
        }
    }

    /// True if some of the reserve is left.
    pub fn has_reserve(&self) -> bool {
        self.reserve.count_missing() < RESERVE_FILES
    }

    /// Releases the whole reserve if the disk is full. Fails if a node could not start on this disk even so.
    pub fn make_room_to_start(&mut self) -> Result<(), DiskTrouble> {
        let is_full = find_disk_trouble(&self.data_dir).is_some_and(|trouble| trouble.is_serious());
        if is_full || self.test_write().is_err_and(|error| is_out_of_space(&error)) {
            self.reserve.release(0);
        } else if self.tested_at.is_some() {
            return Ok(());
        }
        let space = self.test_write().and_then(|()| measure_disk(&self.data_dir));
        match space.map_err(|error| self.explain_error(&error))? {
            space if space.total > 0 && space.usable < MIN_START_BYTES => {
                Err(self.explain_error(&Errno::NOSPC.into()))
            }
            _ => Ok(()),
        }
    }

    fn test_write(&mut self) -> io::Result<()> {
        let path = self.data_dir.join("write-test");
        let began = Instant::now();
        let written = open_private(&path, OpenOptions::new().write(true).create(true).truncate(true))
            .and_then(|mut file| file.write_all(&[1; 4_096]).and_then(|()| file.sync_data()));
        // A file that stays behind is overwritten by the next test.
        drop(fs::remove_file(&path));
        let is_slow = began.elapsed() > SLOW_WRITE;
        self.slow_writes = if is_slow { self.slow_writes.saturating_add(1) } else { 0 };
        self.tested_at = (written.is_ok() && !is_slow).then(Instant::now);
        written
    }

    fn explain_error(&self, error: &io::Error) -> DiskTrouble {
        let measured = || find_disk_trouble(&self.data_dir).filter(DiskTrouble::is_serious);
        match is_out_of_space(error).then(measured).flatten() {
            Some(full) => full.into_unwritable(),
            None => explain_error(&self.data_dir, error),
        }
    }
}

/// Returns the problem that the free space and mount options of a data directory's disk show. Changes nothing.
pub fn find_disk_trouble(data_dir: &Path) -> Option<DiskTrouble> {
    match measure_disk(data_dir) {
        Ok(space) => {
            space.find_shortage(&data_dir.display().to_string(), Reserve::new(data_dir).count_missing())
        }
        Err(error) => Some(explain_error(data_dir, &error)),
    }
}

/// Writes and syncs a file without a name in this folder, to see whether that returns. Errors have other checks.
pub fn touch_disk(folder: &Path) {
    let flags = OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC;
    if let Ok(mut file) = rustix::fs::open(folder, flags, Mode::RUSR | Mode::WUSR).map(fs::File::from) {
        drop(file.write_all(&[1]).and_then(|()| file.sync_data()));
    }
}

/// Measures the file system of a folder. Fails if it is mounted read-only.
pub fn measure_disk(folder: &Path) -> io::Result<DiskSpace> {
    let disk = statvfs(folder)?;
    if disk.f_flag.contains(StatVfsMountFlags::RDONLY) {
        return Err(Errno::ROFS.into());
    }
    let bytes = |blocks: u64| blocks.saturating_mul(disk.f_frsize);
    let is_root = rustix::process::geteuid().is_root();
    Ok(DiskSpace {
        total: bytes(disk.f_blocks),
        usable: bytes(if is_root { disk.f_bfree } else { disk.f_bavail }),
        available: bytes(disk.f_bavail),
        total_inodes: disk.f_files,
        free_inodes: disk.f_ffree,
    })
}

fn is_out_of_space(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
}

/// True if the host has run out of descriptors or memory, which says nothing about the disk.
fn is_host_exhausted(error: &io::Error) -> bool {
    Errno::from_io_error(error).is_some_and(|code| [Errno::MFILE, Errno::NFILE, Errno::NOMEM].contains(&code))
}

/// True if an error message names a full or read-only disk. The log store passes the system's errors on as text,
/// and sled sometimes does so in their debug format.
pub fn names_unwritable_disk(message: &str) -> bool {
    let codes = [Errno::NOSPC, Errno::DQUOT, Errno::ROFS].map(Errno::raw_os_error);
    codes.iter().any(|code| {
        message.contains(&format!("(os error {code})")) || message.contains(&format!("Os {{ code: {code},"))
    })
}

fn explain_error(data_dir: &Path, error: &io::Error) -> DiskTrouble {
    let (what, remedy) = match error.kind() {
        ErrorKind::StorageFull => ("its disk is full", "free space there"),
        ErrorKind::QuotaExceeded => ("its disk quota is full", "free space there, or raise the quota"),
        ErrorKind::ReadOnlyFilesystem => {
            ("its disk is read-only", "check the kernel's log, then mount that file system read-write")
        }
        _ => ("its disk returns errors", "check the kernel's log, then repair that disk or folder"),
    };
    DiskTrouble {
        condition: DiskCondition::Unwritable,
        cause: format!("{what} ({}: {error})", data_dir.display()),
        remedy: remedy.to_owned(),
    }
}
