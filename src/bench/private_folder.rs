//! Creates the folders in which a benchmark's processes run.

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use anyhow::Context;
use quorate_host::file_modes::OWNER_ONLY;

/// Creates a folder for the benchmark's processes. Fails if the folder exists, because it might belong to another
/// account, which could modify its contents.
pub(super) fn create_private_folder(folder: &Path) -> anyhow::Result<()> {
    let made = DirBuilder::new().mode(OWNER_ONLY).create(folder);
    made.with_context(|| format!("cannot make {}", folder.display()))
}

/// A folder that is removed when this is dropped.
pub(super) struct TemporaryFolder(pub(super) PathBuf);

impl Drop for TemporaryFolder {
    fn drop(&mut self) {
        // Ignore errors: the host eventually cleans its temporary folder.
        let _ = std::fs::remove_dir_all(&self.0);
    }
}
