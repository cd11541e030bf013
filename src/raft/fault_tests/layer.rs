//! The fault layer. It sees every file call below one folder, delays some, fails or tears one that is chosen at random,
//! and records the others in a [`Disk`].
//!
//! A crash only ends the recording. The store continues on the real files, so that its threads can be ended, and the
//! next start gets the files of the model.

use std::ffi::{c_int, c_long};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use super::disk::Disk;
use super::draws::Draws;

pub enum Call<'a> {
    Open {
        creates: bool,
        empties: bool,
    },
    Read,
    Write(usize, &'a [u8]),
    SetLength(usize),
    Sync,
    /// `sync_file_range`, which makes nothing durable.
    StartWriting,
    Rename(PathBuf),
    Remove,
    MakeFolder,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    PowerLoss,
    Kill,
    /// One call that changes the disk fails with `EIO`.
    WriteError,
    /// One read fails with `EIO`.
    ReadError,
    /// All calls that need space fail with `ENOSPC` from here on.
    FullDisk,
}

impl Fault {
    fn can_hit(self, call: &Call<'_>) -> bool {
        match (self, call) {
            (Self::ReadError, call) => matches!(call, Call::Read),
            (_, Call::Read) => false,
            (Self::FullDisk, Call::Open { creates, .. }) => *creates,
            (Self::FullDisk, call) => matches!(call, Call::Write(..) | Call::MakeFolder),
            (Self::PowerLoss | Self::Kill | Self::WriteError, _) => true,
        }
    }
}

struct Layer {
    root: PathBuf,
    disk: Disk,
    draws: Draws,
    fault: Fault,
    calls_left: usize,
    has_hit: bool,
    has_crashed: bool,
    /// A torn write returns a short count, and the next write of that file returns the error.
    torn_file: Option<PathBuf>,
}

static LAYER: Mutex<Option<Layer>> = Mutex::new(None);
static IS_ACTIVE: AtomicBool = AtomicBool::new(false);

fn lock_layer() -> MutexGuard<'static, Option<Layer>> {
    LAYER.lock().unwrap()
}

/// Starts the layer for `root`, which holds the files of `disk`. The fault hits after `calls_left` eligible calls.
pub fn start(root: &Path, disk: Disk, (fault, calls_left): (Fault, usize), seed: u64) {
    let root = root.to_owned();
    let draws = Draws::new(seed);
    *lock_layer() = Some(Layer {
        root,
        disk,
        draws,
        fault,
        calls_left,
        has_hit: false,
        has_crashed: false,
        torn_file: None,
    });
    IS_ACTIVE.store(true, Ordering::SeqCst);
}

/// Removes the layer. Returns the disk, and whether the fault has hit.
pub fn stop() -> (Disk, bool) {
    IS_ACTIVE.store(false, Ordering::SeqCst);
    let layer = lock_layer().take().unwrap();
    (layer.disk, layer.has_hit)
}

pub fn has_hit() -> bool {
    lock_layer().as_ref().is_some_and(|layer| layer.has_hit)
}

pub fn has_crashed() -> bool {
    lock_layer().as_ref().is_some_and(|layer| layer.has_crashed)
}

/// Ends the recording, as if the process were killed now.
pub fn crash() {
    lock_layer().as_mut().unwrap().has_crashed = true;
}

/// Makes a call, or fails it. `real` takes the maximum number of bytes to write, and returns the result or an errno.
pub fn intercept<'a>(
    describe: impl FnOnce() -> Option<(PathBuf, Call<'a>)>,
    real: impl Fn(usize) -> Result<c_long, c_int>,
) -> Result<c_long, c_int> {
    let Some((path, call)) = IS_ACTIVE.load(Ordering::SeqCst).then(describe).flatten() else {
        return real(usize::MAX);
    };
    let is_watched = |layer: &&mut Layer| !layer.has_crashed && path.starts_with(&layer.root);
    // A delay lets the calls of other threads overtake this one.
    let delay = lock_layer().as_mut().filter(is_watched).map(|layer| layer.draws.below(8_000) as u64);
    if let Some(micros) = delay.filter(|micros| *micros < 500) {
        std::thread::sleep(Duration::from_micros(micros));
    }
    let mut layer = lock_layer();
    if let Some(layer) = layer.as_mut().filter(is_watched) {
        let path = path.strip_prefix(&layer.root).unwrap();
        return layer.make_call(path, &call, real);
    }
    drop(layer);
    real(usize::MAX)
}

impl Layer {
    fn make_call(
        &mut self,
        path: &Path,
        call: &Call<'_>,
        real: impl Fn(usize) -> Result<c_long, c_int>,
    ) -> Result<c_long, c_int> {
        let errno = if self.fault == Fault::FullDisk { libc::ENOSPC } else { libc::EIO };
        if self.fault.can_hit(call) {
            let is_rest =
                matches!(call, Call::Write(..)) && self.torn_file.take_if(|torn| torn == path).is_some();
            if is_rest || (self.has_hit && self.fault == Fault::FullDisk && self.needs_space(path, call)) {
                return Err(errno);
            }
            if !self.has_hit && self.calls_left == 0 {
                return self.hit(path, call, real, errno);
            }
            self.calls_left = self.calls_left.saturating_sub(1);
        }
        real(usize::MAX).inspect(|_| self.disk.record(path, call))
    }

    /// True if the call needs disk space. Opening an existing file does not. Overwriting one does, on a copy-on-write
    /// file system.
    fn needs_space(&mut self, path: &Path, call: &Call<'_>) -> bool {
        if matches!(call, Call::Write(..)) { !self.draws.one_in(4) } else { !self.root.join(path).exists() }
    }

    fn hit(
        &mut self,
        path: &Path,
        call: &Call<'_>,
        real: impl Fn(usize) -> Result<c_long, c_int>,
        errno: c_int,
    ) -> Result<c_long, c_int> {
        self.has_hit = true;
        self.has_crashed = matches!(self.fault, Fault::PowerLoss | Fault::Kill);
        let mut written = 0;
        if let Call::Write(at, bytes) = call {
            written = self.draws.below(bytes.len());
            // The kernel copies a page at a time, so only a longer write is torn.
            written = ((at + written) / 4_096 * 4_096).saturating_sub(*at);
            self.disk.record(path, &Call::Write(*at, &bytes[..written]));
        }
        if self.has_crashed {
            return real(usize::MAX);
        }
        if written > 0 {
            self.torn_file = Some(path.to_owned());
            return real(written);
        }
        if matches!(call, Call::Sync | Call::StartWriting) {
            self.disk.record_failed_sync(path);
        }
        Err(errno)
    }
}
