//! Makes a copy durable without a sync for each of its files.

use std::collections::HashMap;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::thread::{self, JoinHandle};

use rustix::fs::{fstat, fsync, syncfs};

/// So many entries are synced one by one, which does not wait for what other programs have written to the disk.
const MAX_SINGLE_SYNCS: usize = 32;
/// The file system is synced in the background after this many bytes. Raft's log may be on the same disk, and would wait
/// behind one large sync at the end.
const BACKGROUND_SYNC_BYTES: u64 = 32 << 20;
/// What an entry adds to the unsynced bytes besides its contents.
const ENTRY_BYTES: u64 = 4_096;

/// The entries of a draft that may not be on the disk yet.
pub(crate) struct UnsyncedEntries {
    /// Opened before the first write, because `syncfs` reports the write errors since its descriptor was opened.
    root: OwnedFd,
    /// By inode, since each walk of a pass may change the same ones. `None` once they are too many.
    entries: Option<HashMap<u64, OwnedFd>>,
    bytes: u64,
    background: Option<JoinHandle<rustix::io::Result<()>>>,
}

impl UnsyncedEntries {
    pub(crate) fn new(root: impl AsFd) -> io::Result<Self> {
        Ok(Self {
            root: root.as_fd().try_clone_to_owned()?,
            entries: Some(HashMap::new()),
            bytes: 0,
            background: None,
        })
    }

    /// Adds a finished file or folder. Links, pipes and sockets are synced with their folder.
    pub(crate) fn add_entry(&mut self, entry: impl AsFd, unsynced_bytes: u64) -> io::Result<()> {
        match &mut self.entries {
            Some(entries) if entries.len() < MAX_SINGLE_SYNCS => {
                // The first descriptor stays, because it reports every write error since it was opened.
                entries.entry(fstat(&entry)?.st_ino).or_insert(entry.as_fd().try_clone_to_owned()?);
            }
            Some(_) | None => self.entries = None,
        }
        self.bytes += ENTRY_BYTES + unsynced_bytes;
        // The pass does not wait for a sync in progress, since the sender gives up on a node that takes nothing in.
        if self.bytes >= BACKGROUND_SYNC_BYTES && self.background.as_ref().is_none_or(JoinHandle::is_finished)
        {
            self.join_background()?;
            let root = self.root.try_clone()?;
            self.background = Some(thread::Builder::new().spawn(move || syncfs(root))?);
            self.bytes = 0;
        }
        Ok(())
    }

    /// A write error is reported only once, so that of a background sync must not be dropped.
    fn join_background(&mut self) -> io::Result<()> {
        let Some(background) = self.background.take() else { return Ok(()) };
        Ok(background.join().map_err(|_| io::Error::other("the thread that syncs has failed"))??)
    }

    /// Returns once everything that was added is on the disk.
    pub(crate) fn sync_all(mut self) -> io::Result<()> {
        self.join_background()?;
        match &self.entries {
            Some(entries) => entries.values().try_for_each(fsync)?,
            None => syncfs(&self.root)?,
        }
        Ok(())
    }
}
