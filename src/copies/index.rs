//! What the sender knows of the other node's copy. The index changes with each step that is sent, so it describes the
//! copy even where the state folder has changed since.
//!
//! A leaf is one inode of the copy, with all its names. Records refer to one another by number, so that nothing here
//! recurses, however deep the tree is. A number is never used again.

use std::collections::{BTreeMap, HashMap};
use std::ffi::OsStr;
use std::path::PathBuf;
use std::sync::Arc;

use crate::stamps::{FileStamp, InodeId};
use crate::steps::LeafKind;

pub(crate) type Name = Arc<OsStr>;
pub(crate) type FolderId = usize;
pub(crate) type LeafId = usize;
/// The kernel's number for the watch on a folder.
pub(crate) type WatchId = i32;
/// The offset and the SHA-256 of each block of a file that holds data, in the order of the offsets.
pub(crate) type BlockHashes = Vec<(u64, [u8; 32])>;

/// The state folder itself.
pub(crate) const ROOT: FolderId = 0;

/// What a name stands for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum IndexEntry {
    Folder(FolderId),
    /// `position` is that of this name among the leaf's names.
    Leaf {
        id: LeafId,
        position: usize,
    },
}

#[derive(Default)]
pub(crate) struct FolderRecord {
    /// Its parent and its name there. `None` for the root and for a folder that was removed.
    pub(crate) place: Option<(FolderId, Name)>,
    pub(crate) entries: BTreeMap<Name, IndexEntry>,
    /// Only if every later change of the folder's own metadata changes it.
    pub(crate) proof: Option<FileStamp>,
    /// The watch that was on the folder when it was last listed.
    pub(crate) watch: Option<WatchId>,
}

pub(crate) struct LeafRecord {
    /// Empty once the leaf was removed.
    pub(crate) names: Vec<(FolderId, Name)>,
    pub(crate) kind: LeafKind,
    /// The stamp that the source had when it was read. Manifests of 0.8 and earlier give none.
    pub(crate) stamp: Option<FileStamp>,
    /// True if every later change of the source changes that stamp.
    pub(crate) is_proof: bool,
    pub(crate) blocks: BlockHashes,
    /// The number of the last walk that brought the leaf up to date, or found it so.
    pub(crate) walk: u32,
}

pub(crate) struct CopyIndex {
    pub(crate) folders: Vec<FolderRecord>,
    pub(crate) leaves: Vec<LeafRecord>,
    /// The leaf that was last copied from each inode of the source.
    by_inode: HashMap<InodeId, LeafId>,
    entry_count: u64,
}

impl Default for CopyIndex {
    fn default() -> Self {
        Self {
            folders: vec![FolderRecord::default()],
            leaves: Vec::new(),
            by_inode: HashMap::new(),
            entry_count: 0,
        }
    }
}

impl CopyIndex {
    pub(crate) fn count_entries(&self) -> u64 {
        self.entry_count
    }

    /// The size of all files, each counted once.
    pub(crate) fn count_bytes(&self) -> u64 {
        let files = self.leaves.iter().filter(|leaf| leaf.kind == LeafKind::File);
        files.filter_map(|leaf| leaf.stamp).fold(0, |sum, stamp| sum.saturating_add(stamp.size))
    }

    pub(crate) fn find_entry(&self, folder: FolderId, name: &OsStr) -> Option<IndexEntry> {
        self.folders[folder].entries.get(name).copied()
    }

    pub(crate) fn find_leaf(&self, folder: FolderId, name: &OsStr) -> Option<LeafId> {
        match self.find_entry(folder, name)? {
            IndexEntry::Leaf { id, .. } => Some(id),
            IndexEntry::Folder(_) => None,
        }
    }

    pub(crate) fn find_copy_of(&self, inode: InodeId) -> Option<LeafId> {
        self.by_inode.get(&inode).copied()
    }

    /// One of the paths of a leaf that has not been removed.
    pub(crate) fn path_of(&self, leaf: LeafId) -> PathBuf {
        self.path_of_name(self.leaves[leaf].names.first())
    }

    pub(crate) fn path_of_name<'a>(&'a self, mut place: Option<&'a (FolderId, Name)>) -> PathBuf {
        let mut names = Vec::new();
        while let Some((folder, name)) = place {
            names.push(&**name);
            place = self.folders[*folder].place.as_ref();
        }
        assert!(!names.is_empty(), "a removed leaf has no path");
        names.into_iter().rev().collect()
    }

    pub(crate) fn add_folder(&mut self, parent: FolderId, name: Name) -> FolderId {
        let id = self.folders.len();
        self.folders.push(FolderRecord { place: Some((parent, name.clone())), ..FolderRecord::default() });
        self.insert_entry(parent, name, IndexEntry::Folder(id));
        id
    }

    pub(crate) fn add_leaf(&mut self, folder: FolderId, name: Name, kind: LeafKind) -> LeafId {
        let id = self.leaves.len();
        let names = Vec::with_capacity(1);
        self.leaves.push(LeafRecord {
            names,
            kind,
            stamp: None,
            is_proof: false,
            blocks: Vec::new(),
            walk: 0,
        });
        self.add_name(folder, name, id);
        id
    }

    pub(crate) fn add_name(&mut self, folder: FolderId, name: Name, id: LeafId) {
        let position = self.leaves[id].names.len();
        self.leaves[id].names.push((folder, name.clone()));
        self.insert_entry(folder, name, IndexEntry::Leaf { id, position });
    }

    fn insert_entry(&mut self, folder: FolderId, name: Name, entry: IndexEntry) {
        let replaced = self.folders[folder].entries.insert(name, entry);
        assert!(replaced.is_none(), "a name is removed before it is used again");
        self.entry_count += 1;
    }

    /// Records which inode of the source a leaf is now the copy of.
    pub(crate) fn set_stamp(&mut self, id: LeafId, stamp: FileStamp, is_proof: bool) {
        self.forget_stamp(id);
        self.by_inode.insert(stamp.inode, id);
        self.leaves[id].stamp = Some(stamp);
        self.leaves[id].is_proof = is_proof;
    }

    fn forget_stamp(&mut self, id: LeafId) {
        // The source may have given the inode's number to a new entry, which has its own leaf by now.
        if let Some(stamp) = self.leaves[id].stamp.take()
            && self.find_copy_of(stamp.inode) == Some(id)
        {
            self.by_inode.remove(&stamp.inode);
        }
    }

    /// Removes an entry with everything in it.
    pub(crate) fn remove_entry(&mut self, folder: FolderId, name: &Name) {
        let mut pending = vec![(folder, name.clone())];
        while let Some((folder, name)) = pending.pop() {
            let entry = self.folders[folder].entries.remove(&name);
            self.entry_count -= u64::from(entry.is_some());
            match entry {
                Some(IndexEntry::Folder(id)) => {
                    let record = &mut self.folders[id];
                    record.place = None;
                    record.watch = None;
                    pending.extend(record.entries.keys().map(|name| (id, name.clone())));
                }
                Some(IndexEntry::Leaf { id, position }) => self.remove_name(id, position),
                None => {}
            }
        }
    }

    fn remove_name(&mut self, id: LeafId, position: usize) {
        let leaf = &mut self.leaves[id];
        leaf.names.swap_remove(position);
        if let Some((folder, moved)) = leaf.names.get(position) {
            self.folders[*folder].entries.insert(moved.clone(), IndexEntry::Leaf { id, position });
        }
        if leaf.names.is_empty() {
            leaf.blocks = Vec::new();
            self.forget_stamp(id);
        }
    }
}
