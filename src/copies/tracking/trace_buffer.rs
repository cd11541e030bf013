//! A private buffer in tracefs that receives the completed writes of some drives. Other users of tracefs are not affected.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::path::PathBuf;

use rustix::fs::{FlockOperation, Mode, OFlags, flock, open, openat};

const NAME_PREFIX: &str = "quorate-writes-";
const EVENT: &str = "events/block/block_rq_complete";
/// For each processor. That holds about 15,000 events.
const BUFFER_KIB: &str = "1024";
/// A disk that writes without a pause must not keep the reader busy for ever.
const MAX_TEXT_BYTES: u64 = 16 << 20;

/// A request that may have changed sectors.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct DiskEvent {
    pub(super) drive: u64,
    pub(super) sector: u64,
    pub(super) count: u64,
    /// The disk does not count these as written.
    pub(super) is_discard: bool,
}

/// The kernel refuses to remove a buffer while one of its files is open, so the order of the fields matters.
pub(super) struct TraceBuffer {
    pipe: File,
    /// When this file is closed, even by a kill, the kernel stops recording and frees the memory.
    _lifeline: File,
    pub(super) folder: BufferFolder,
}

pub(super) struct BufferFolder {
    pub(super) path: PathBuf,
    _parent: OwnedFd,
}

impl Drop for BufferFolder {
    fn drop(&mut self) {
        let _else_removed_as_abandoned = fs::remove_dir(&self.path);
    }
}

impl BufferFolder {
    pub(super) fn set(&self, name: &str, value: &str) -> io::Result<()> {
        fs::write(self.path.join(name), value)
    }
}

/// Mounts tracefs without attaching it anywhere, for a host that has not mounted it.
#[expect(unsafe_code, reason = "the C library has these system calls only from 2.36")]
fn mount_privately() -> io::Result<OwnedFd> {
    const CLOEXEC: libc::c_long = 1;
    const FSCONFIG_CMD_CREATE: libc::c_long = 6;
    const NONE: libc::c_long = 0;
    let check =
        |result: libc::c_long| if result < 0 { Err(io::Error::last_os_error()) } else { Ok(result as i32) };
    // SAFETY: the calls take numbers and one C string, and the descriptors that they return are new.
    unsafe {
        let context =
            OwnedFd::from_raw_fd(check(libc::syscall(libc::SYS_fsopen, c"tracefs".as_ptr(), CLOEXEC))?);
        check(libc::syscall(libc::SYS_fsconfig, context.as_raw_fd(), FSCONFIG_CMD_CREATE, NONE, NONE, NONE))?;
        Ok(OwnedFd::from_raw_fd(check(libc::syscall(libc::SYS_fsmount, context.as_raw_fd(), CLOEXEC, NONE))?))
    }
}

/// Opens the folder of all buffers, and locks it so that no other node takes a new buffer for an abandoned one.
pub(super) fn lock_buffers() -> io::Result<(OwnedFd, PathBuf)> {
    let how = OFlags::DIRECTORY | OFlags::CLOEXEC;
    let parent = match open("/sys/kernel/tracing/instances", how, Mode::empty()) {
        Ok(parent) => parent,
        Err(_) => openat(mount_privately()?, "instances", how, Mode::empty())?,
    };
    // A process that was stopped while it held the lock must not hold up copies. Without the lock, a start may fail.
    for _ in 0..100 {
        if flock(&parent, FlockOperation::NonBlockingLockExclusive).is_ok() {
            break;
        }
        std::thread::sleep(std::time::Duration::from_millis(50));
    }
    let path = format!("/proc/self/fd/{}", parent.as_raw_fd()).into();
    Ok((parent, path))
}

/// Removes the buffers of nodes that were killed.
pub fn remove_abandoned_buffers() -> io::Result<()> {
    let (_lock, path) = lock_buffers()?;
    for entry in fs::read_dir(path)?.flatten() {
        if entry.file_name().to_string_lossy().starts_with(NAME_PREFIX) {
            let _refused_while_in_use = fs::remove_dir(entry.path());
        }
    }
    Ok(())
}

impl TraceBuffer {
    pub(super) fn create(drives: impl Iterator<Item = u64>) -> io::Result<Self> {
        remove_abandoned_buffers()?;
        let (parent, path) = lock_buffers()?;
        let lock = parent.try_clone()?;
        let path = tempfile::Builder::new().prefix(NAME_PREFIX).tempdir_in(path)?.keep();
        let folder = BufferFolder { path, _parent: parent };
        let pipe =
            open(folder.path.join("trace_pipe"), OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty())?.into();
        flock(lock, FlockOperation::Unlock)?;
        let lifeline = File::options().write(true).open(folder.path.join("free_buffer"))?;
        folder.set("options/disable_on_free", "1")?;
        folder.set("options/context-info", "0")?;
        folder.set("buffer_size_kb", BUFFER_KIB)?;
        let drives = drives.map(|drive| format!("dev == {drive}")).collect::<Vec<_>>().join(" || ");
        // Requests that write zeros have no W, so everything but reads is taken.
        folder
            .set(&format!("{EVENT}/filter"), &format!("({drives}) && nr_sector > 0 && !(rwbs ~ \"*R*\")"))?;
        folder.set(&format!("{EVENT}/enable"), "1")?;
        Ok(Self { pipe, _lifeline: lifeline, folder })
    }

    /// Empties the buffer. Fails at any line that is no event, such as the kernel's notice of lost ones.
    pub(super) fn take_events(&self) -> io::Result<Vec<DiskEvent>> {
        let mut text = Vec::with_capacity(16 << 10);
        match (&self.pipe).take(MAX_TEXT_BYTES).read_to_end(&mut text) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) => return Err(error),
            Ok(_) => return Err(io::ErrorKind::UnexpectedEof.into()),
        }
        let events: Option<_> = String::from_utf8_lossy(&text).lines().map(parse_event).collect();
        events.ok_or_else(|| io::ErrorKind::InvalidData.into())
    }

    /// How many events the kernel has had no room for.
    pub(super) fn count_overruns(&self) -> io::Result<u64> {
        let mut sum = 0;
        for processor in fs::read_dir(self.folder.path.join("per_cpu"))? {
            for line in fs::read_to_string(processor?.path().join("stats"))?.lines() {
                if let Some(("overrun" | "commit overrun" | "dropped events", count)) = line.split_once(": ")
                {
                    sum += count.parse::<u64>().map_err(io::Error::other)?;
                }
            }
        }
        Ok(sum)
    }
}

/// Parses `block_rq_complete: 8,0 WS () 2048 + 32 [0]`. A failed write counts too, since part of it may have happened.
fn parse_event(line: &str) -> Option<DiskEvent> {
    let mut fields = line.strip_prefix("block_rq_complete: ")?.split(' ');
    let (major, minor) = fields.next()?.split_once(',')?;
    let drive = major.parse::<u64>().ok()? << 20 | minor.parse::<u64>().ok()?;
    let is_discard = fields.next()?.contains('D');
    let sector = fields.nth(1)?.parse().ok()?;
    let count = fields.nth(1)?.parse().ok()?;
    Some(DiskEvent { drive, sector, count, is_discard })
}
