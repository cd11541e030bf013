//! Has restic remove snapshots and their data, also from a storage that is full.
//!
//! restic writes before it removes: first a lock, then the packs that it rewrites, and then a new index. On a full storage
//! it is therefore told to rewrite nothing at first. A repository in a folder also has a reserve, a file that is given up
//! to make room for the lock and the index.
//!
//! `restic prune --unsafe-recover-no-free-space` is never used. It still needs room for its lock, and it deletes the index
//! first, so that no backup could be restored if the node died then.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use anyhow::{Context, ensure};
use quorate_host::beneath::OpenFolder;

use crate::restic::{Restic, SHORT_CALL, require_success, transfer_time};
use crate::restic_run::{ResticFailure, explain_failure};

const RESERVE: &str = "quorate-reserve";
/// The reserve holds a second index, and at least this much more.
const RESERVE_MARGIN: u64 = 128 << 10;
/// Each step rewrites at most so much, in the room that the step before has made.
const REWRITE_STEPS: [Option<&str>; 3] = [Some("16M"), Some("512M"), None];
const NO_REWRITING: Option<&str> = Some("0");
/// Part of the name under which restic writes a file in a folder. `restic prune` ignores such files.
const UNFINISHED: &str = "-tmp-";

fn is_unfinished(name: &OsString) -> bool {
    name.to_str().is_some_and(|name| name.contains(UNFINISHED))
}

fn is_locked(repository: &OpenFolder) -> bool {
    let locks = repository.open_folder("locks").and_then(|locks| locks.read_names());
    locks.is_ok_and(|names| !names.iter().all(is_unfinished))
}

/// Removes the files that a killed restic was writing.
fn remove_unfinished_files(repository: &OpenFolder) -> io::Result<()> {
    if is_locked(repository) {
        return Ok(());
    }
    let data = repository.open_folder("data")?;
    let of_packs = data.read_names()?.into_iter().map(|name| data.open_folder(name));
    let others = ["index", "snapshots", "locks"].into_iter().map(|name| repository.open_folder(name));
    for folder in of_packs.chain(others).flatten() {
        for name in folder.read_names()?.iter().filter(|name| is_unfinished(name)) {
            folder.remove_all(name)?;
        }
    }
    Ok(())
}

fn write_reserve(repository: &OpenFolder) -> io::Result<()> {
    let index = repository.open_folder("index")?;
    let sizes = index.read_names()?.into_iter().filter_map(|name| index.stat_entry(name).ok());
    let needed = sizes.map(|stat| stat.st_size.unsigned_abs()).fold(RESERVE_MARGIN, u64::saturating_add);
    if repository.stat_entry(RESERVE).is_ok_and(|stat| stat.st_size.unsigned_abs() >= needed) {
        return Ok(());
    }
    repository.remove_all(RESERVE)?;
    let mut reserve = repository.create_file(RESERVE)?;
    // Zeros would take no room on a file system that compresses.
    io::copy(&mut File::open("/dev/urandom")?.take(needed.saturating_add(RESERVE_MARGIN)), &mut reserve)?;
    reserve.sync_all()
}

impl Restic<'_> {
    /// True if restic has failed because the repository's storage is full, as opposed to this node's disk.
    pub(crate) fn is_full(&self, error: &anyhow::Error) -> bool {
        error.downcast_ref::<ResticFailure>().is_some_and(|failure| failure.lacks_room_outside(&self.cache))
    }

    /// Returns `None` for a repository on a server.
    pub(crate) fn open_folder(&self) -> Option<OpenFolder> {
        let path = Some(Path::new(&self.repository)).filter(|path| path.is_absolute())?;
        OpenFolder::open(path).ok()
    }

    /// Gives a repository in a folder its reserve, or as much of it as fits.
    pub(crate) fn keep_reserve(&self) {
        if let Some(Err(error)) = self.open_folder().map(|folder| write_reserve(&folder)) {
            tracing::debug!(%error, "cannot write the reserve of {}", self.repository);
        }
    }

    fn release_reserve(&self) -> anyhow::Result<()> {
        let Some(folder) = self.open_folder() else { return Ok(()) };
        folder.remove_all(RESERVE).context("cannot remove the repository's reserve")?;
        self.run(&["unlock"], &self.cache, SHORT_CALL)?;
        remove_unfinished_files(&folder).context("cannot remove unfinished files from the repository")
    }

    /// Removes these snapshots, if any, and all data that no other snapshot needs. `bytes` is the size of one backup.
    pub(crate) fn forget(&self, snapshots: &[String], bytes: u64) -> anyhow::Result<()> {
        // With `forget --prune`, restic 0.18 erases the data even of a snapshot that it could not remove.
        let removed = self.remove_snapshots(snapshots, bytes).and_then(|()| self.prune(None, bytes));
        match removed {
            Err(error) if self.is_full(&error) => self.forget_without_room(snapshots, bytes)?,
            other => other?,
        }
        if let Some(Err(error)) = self.open_folder().map(|folder| remove_unfinished_files(&folder)) {
            tracing::debug!(%error, "cannot remove unfinished files from {}", self.repository);
        }
        self.keep_reserve();
        Ok(())
    }

    fn forget_without_room(&self, snapshots: &[String], bytes: u64) -> anyhow::Result<()> {
        self.release_reserve()?;
        let stored = self.list_stored()?.context("the repository is gone")?;
        let left = Vec::from_iter(snapshots.iter().filter(|id| stored.contains(*id)).cloned());
        if let Err(error) = self.remove_snapshots(&left, bytes) {
            let folder = self.open_folder().filter(|folder| self.is_full(&error) && !is_locked(folder));
            // Not even a lock fits. `restic forget` only deletes these files, and their blocks may hold the lock for `prune`.
            let files = folder.ok_or(error)?.open_folder("snapshots")?;
            left.iter().try_for_each(|id| files.remove_all(id))?;
        }
        self.prune(NO_REWRITING, bytes)?;
        for limit in REWRITE_STEPS {
            match self.prune(limit, bytes) {
                // This removes what the failed step has written.
                Err(error) if self.is_full(&error) => return self.prune(NO_REWRITING, bytes),
                other => other?,
            }
        }
        Ok(())
    }

    fn remove_snapshots(&self, snapshots: &[String], bytes: u64) -> anyhow::Result<()> {
        // restic is never left to choose the snapshots.
        if snapshots.is_empty() {
            return Ok(());
        }
        let mut arguments = vec!["forget", "--quiet", "--cleanup-cache"];
        arguments.extend(snapshots.iter().map(String::as_str));
        let output = require_success(self.run_exclusively(&arguments, transfer_time(bytes))?)?;
        let left = self.list_stored()?.context("the repository is gone")?;
        ensure!(!snapshots.iter().any(|id| left.contains(id)), "{}", explain_failure(&output));
        Ok(())
    }

    fn prune(&self, most_rewritten: Option<&str>, bytes: u64) -> anyhow::Result<()> {
        let mut arguments = vec!["prune", "--quiet"];
        arguments.extend(most_rewritten.into_iter().flat_map(|size| ["--max-repack-size", size]));
        require_success(self.run_exclusively(&arguments, transfer_time(bytes))?).map(drop)
    }
}
