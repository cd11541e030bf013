//! A private folder that lasts as long as one deploy.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use rustix::fs::{FlockOperation, flock};

const PREFIX: &str = "quorate-deploy-";
/// `/tmp` is often kept in memory, which the services need.
const ON_DISK: &str = "/var/tmp";

pub(super) struct DeployScratch {
    /// Has no links.
    pub(super) path: PathBuf,
    _lock: File,
}

impl DeployScratch {
    pub(super) fn create() -> io::Result<Self> {
        let is_default = std::env::var_os("TMPDIR").is_none() && Path::new(ON_DISK).is_dir();
        let parent =
            fs::canonicalize(if is_default { PathBuf::from(ON_DISK) } else { std::env::temp_dir() })?;
        for entry in fs::read_dir(&parent)?.flatten() {
            if entry.file_name().to_string_lossy().starts_with(PREFIX) {
                let _ = remove_if_abandoned(&entry.path());
            }
        }
        let path = parent.join(format!("{PREFIX}{:016x}", rand::random::<u64>()));
        DirBuilder::new().mode(0o700).create(&path)?;
        let lock = File::open(&path)?;
        flock(&lock, FlockOperation::LockExclusive)?;
        Ok(Self { path, _lock: lock })
    }
}

/// Removes what an interrupted deploy has left. An empty folder may be new, and not yet locked by its deploy.
fn remove_if_abandoned(path: &Path) -> io::Result<()> {
    let about = fs::symlink_metadata(path)?;
    if about.is_dir()
        && about.uid() == rustix::process::geteuid().as_raw()
        && fs::read_dir(path)?.next().is_some()
    {
        flock(File::open(path)?, FlockOperation::NonBlockingLockExclusive)?;
        fs::remove_dir_all(path)?;
    }
    Ok(())
}

impl Drop for DeployScratch {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.path);
    }
}
