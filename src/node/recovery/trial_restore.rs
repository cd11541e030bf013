//! Shows that a snapshot file can be restored, by restoring it into a folder that is thrown away.

use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

use anyhow::{Context, ensure};
use quorate_core::command::Actor;
use quorate_core::config::Config;

use super::offline_recovery::restore_snapshot;
use crate::file_modes::OWNER_ONLY;
use crate::node::identity::data_dir::random_hex;
use crate::snapshot_file::{SnapshotHeader, read_snapshot};

/// Restores a file into a new folder inside `scratch`, and removes that again. No node is started.
pub fn try_restore(file: &Path, scratch: &Path) -> anyhow::Result<SnapshotHeader> {
    let (header, state) = read_snapshot(file)?;
    let broken = state.check_invariants();
    ensure!(broken.is_empty(), "what {} holds contradicts itself: {}", file.display(), broken.join("; "));
    let root = scratch.join(format!("quorate-trial-{}", random_hex(8)));
    DirBuilder::new()
        .mode(OWNER_ONLY)
        .create(&root)
        .with_context(|| format!("cannot make {}", root.display()))?;
    let by = Actor::Operator { name: "trial".to_owned(), from: String::new() };
    let restored = restore_snapshot(
        (&header, &state),
        &Config::new("trial-restore".parse()?),
        &root.join("node"),
        by,
        "a trial",
    );
    fs::remove_dir_all(&root).with_context(|| format!("cannot remove {}", root.display()))?;
    restored.context("its trial restore failed")?;
    Ok(header)
}
