//! What the sender knows of the other node's copy. The index changes with each step that is sent, so it describes the
//! copy even where the state folder has changed since.
//!
//! A leaf is one inode of the copy, with all its names. Records refer to one another by number, so that nothing here
//! recurses, however deep the tree is. A number is never used again.

use std::collections::{BTreeMap, HashMap};
use std::ffi::OsStr;
use std::ops::Deref;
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
/// A longer list of changes is given up, and the whole manifest is sent.
const MAX_CHANGES: usize = 100_000;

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

/// An [`IndexEntry`] in a third of its size. Memory runs out long before the numbers do.
#[derive(Clone, Copy)]
pub(crate) struct PackedEntry {
    id: u32,
    /// The largest number stands for a folder.
    position: u32,
}

impl PackedEntry {
    fn pack(entry: IndexEntry) -> Self {
        match entry {
            IndexEntry::Folder(id) => Self { id: id as u32, position: u32::MAX },
            IndexEntry::Leaf { id, position } => Self { id: id as u32, position: position as u32 },
        }
    }

    pub(crate) fn unpack(self) -> IndexEntry {
        match self.position {
            u32::MAX => IndexEntry::Folder(self.id as usize),
            position => IndexEntry::Leaf { id: self.id as usize, position: position as usize },
        }
    }
}

/// Nearly every leaf has one name, which needs no allocation.
pub(crate) enum LeafNames {
    One((FolderId, Name)),
    Other(Vec<(FolderId, Name)>),
}

impl LeafNames {
    fn edit(&mut self, change: impl FnOnce(&mut Vec<(FolderId, Name)>)) {
        let mut names = match std::mem::replace(self, Self::Other(Vec::new())) {
            Self::One(name) => vec![name],
            Self::Other(names) => names,
        };
        change(&mut names);
        match names.len() {
            0 => {}
            1 => *self = Self::One(names.remove(0)),
            _ => *self = Self::Other(names),
        }
    }
}

impl Deref for LeafNames {
    type Target = [(FolderId, Name)];

    fn deref(&self) -> &Self::Target {
        match self {
            Self::One(name) => std::slice::from_ref(name),
            Self::Other(names) => names,
        }
    }
}

/// What a patch of the manifest has to repeat.
pub(crate) enum IndexChange {
    AddFolder(FolderId, Name),
    AddLeaf(FolderId, Name, LeafId),
    AddName(FolderId, Name, LeafId),
    Remove(FolderId, Name),
    /// Its proof has changed.
    Folder(FolderId),
    /// Its stamp or its blocks have changed.
    Leaf(LeafId),
}

#[derive(Default)]
pub(crate) struct FolderRecord {
    /// Its parent and its name there. `None` for the root and for a folder that was removed.
    pub(crate) place: Option<(FolderId, Name)>,
    pub(crate) entries: BTreeMap<Name, PackedEntry>,
    /// Only if every later change of the folder's own metadata changes it.
    pub(crate) proof: Option<FileStamp>,
    /// The watch that was on the folder when it was last listed.
    pub(crate) watch: Option<WatchId>,
}

pub(crate) struct LeafRecord {
    /// Empty once the leaf was removed.
    pub(crate) names: LeafNames,
    /// `None` for a file.
    other_kind: Option<Box<LeafKind>>,
    /// The stamp that the source had when it was read. Manifests of 0.8 and earlier give none.
    pub(crate) stamp: Option<FileStamp>,
    /// True if every later change of the source changes that stamp.
    pub(crate) is_proof: bool,
    pub(crate) blocks: BlockHashes,
    /// The number of the last walk that brought the leaf up to date, or found it so.
    pub(crate) walk: u32,
}

impl LeafRecord {
    pub(crate) fn kind(&self) -> &LeafKind {
        static FILE: LeafKind = LeafKind::File;
        self.other_kind.as_deref().unwrap_or(&FILE)
    }
}

pub(crate) struct CopyIndex {
    pub(crate) folders: Vec<FolderRecord>,
    pub(crate) leaves: Vec<LeafRecord>,
    /// The leaf that was last copied from each inode of the source, by device. The numbers are bytes to avoid padding.
    by_inode: BTreeMap<u64, HashMap<[u8; 8], u32>>,
    /// What has changed since the last manifest, if that is recorded. Records then change only through the methods here.
    pub(crate) changes: Option<Vec<IndexChange>>,
    /// True if the stamps are from another boot, and so perhaps from another host with the same inode numbers.
    pub(crate) is_of_other_boot: bool,
    entry_count: u64,
    spare_names: u64,
}

impl Default for CopyIndex {
    fn default() -> Self {
        Self {
            folders: vec![FolderRecord::default()],
            leaves: Vec::new(),
            by_inode: BTreeMap::new(),
            changes: None,
            is_of_other_boot: false,
            entry_count: 0,
            spare_names: 0,
        }
    }
}

impl CopyIndex {
    pub(crate) fn count_entries(&self) -> u64 {
        self.entry_count
    }

    /// The size of all files, each counted once.
    pub(crate) fn count_bytes(&self) -> u64 {
        let files = self.leaves.iter().filter(|leaf| *leaf.kind() == LeafKind::File);
        files.filter_map(|leaf| leaf.stamp).fold(0, |sum, stamp| sum.saturating_add(stamp.size))
    }

    pub(crate) fn find_entry(&self, folder: FolderId, name: &OsStr) -> Option<IndexEntry> {
        self.folders[folder].entries.get(name).copied().map(PackedEntry::unpack)
    }

    /// Returns the name if the folder exists and the name is free in it.
    pub(crate) fn check_place(&self, folder: FolderId, name: &OsStr) -> Option<Name> {
        let record = self.folders.get(folder).filter(|record| folder == ROOT || record.place.is_some())?;
        if record.entries.contains_key(name) { None } else { Some(name.into()) }
    }

    /// A free name in this folder. It does no harm if the source has that name too, because a walk then looks at it.
    pub(crate) fn choose_spare_name(&mut self, folder: FolderId) -> Name {
        loop {
            self.spare_names += 1;
            let name = format!(".quorate-moved-{}", self.spare_names);
            if self.find_entry(folder, OsStr::new(&name)).is_none() {
                return OsStr::new(&name).into();
            }
        }
    }

    pub(crate) fn has_stamps(&self) -> bool {
        self.by_inode.values().any(|inodes| !inodes.is_empty())
    }

    pub(crate) fn has_leaf(&self, id: LeafId) -> bool {
        self.leaves.get(id).is_some_and(|leaf| !leaf.names.is_empty())
    }

    pub(crate) fn note_change(&mut self, change: IndexChange) {
        match &mut self.changes {
            Some(changes) if changes.len() < MAX_CHANGES => changes.push(change),
            Some(_) | None => self.changes = None,
        }
    }

    pub(crate) fn find_leaf(&self, folder: FolderId, name: &OsStr) -> Option<LeafId> {
        match self.find_entry(folder, name)? {
            IndexEntry::Leaf { id, .. } => Some(id),
            IndexEntry::Folder(_) => None,
        }
    }

    pub(crate) fn find_copy_of(&self, inode: InodeId) -> Option<LeafId> {
        self.by_inode.get(&inode.0)?.get(&inode.1.to_ne_bytes()).map(|id| *id as usize)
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
        self.note_change(IndexChange::AddFolder(parent, name.clone()));
        self.folders.push(FolderRecord { place: Some((parent, name.clone())), ..FolderRecord::default() });
        self.insert_entry(parent, name, IndexEntry::Folder(id));
        id
    }

    pub(crate) fn add_leaf(&mut self, folder: FolderId, name: Name, kind: LeafKind) -> LeafId {
        let id = self.leaves.len();
        self.note_change(IndexChange::AddLeaf(folder, name.clone(), id));
        self.leaves.push(LeafRecord {
            names: LeafNames::One((folder, name.clone())),
            other_kind: (kind != LeafKind::File).then(|| Box::new(kind)),
            stamp: None,
            is_proof: false,
            blocks: Vec::new(),
            walk: 0,
        });
        self.insert_entry(folder, name, IndexEntry::Leaf { id, position: 0 });
        id
    }

    pub(crate) fn add_name(&mut self, folder: FolderId, name: Name, id: LeafId) {
        let position = self.leaves[id].names.len();
        self.leaves[id].names.edit(|names| names.push((folder, name.clone())));
        self.note_change(IndexChange::AddName(folder, name.clone(), id));
        self.insert_entry(folder, name, IndexEntry::Leaf { id, position });
    }

    fn insert_entry(&mut self, folder: FolderId, name: Name, entry: IndexEntry) {
        let replaced = self.folders[folder].entries.insert(name, PackedEntry::pack(entry));
        assert!(replaced.is_none(), "a name is removed before it is used again");
        self.entry_count += 1;
    }

    pub(crate) fn set_folder_proof(&mut self, id: FolderId, proof: Option<FileStamp>) {
        if self.folders[id].proof != proof {
            self.folders[id].proof = proof;
            self.note_change(IndexChange::Folder(id));
        }
    }

    pub(crate) fn set_blocks(&mut self, id: LeafId, mut blocks: BlockHashes) {
        if self.leaves[id].blocks != blocks {
            // Shrinking in place would leave a small gap in the heap behind each file.
            let mut exact = Vec::with_capacity(blocks.len());
            exact.append(&mut blocks);
            self.leaves[id].blocks = exact;
            self.note_change(IndexChange::Leaf(id));
        }
    }

    /// Records which inode of the source a leaf is now the copy of.
    pub(crate) fn set_stamp(&mut self, id: LeafId, stamp: FileStamp, is_proof: bool) {
        if self.leaves[id].stamp != Some(stamp) || self.leaves[id].is_proof != is_proof {
            self.note_change(IndexChange::Leaf(id));
        }
        self.forget_stamp(id);
        self.by_inode.entry(stamp.inode.0).or_default().insert(stamp.inode.1.to_ne_bytes(), id as u32);
        self.leaves[id].stamp = Some(stamp);
        self.leaves[id].is_proof = is_proof;
    }

    pub(crate) fn forget_stamp(&mut self, id: LeafId) {
        // The source may have given the inode's number to a new entry, which has its own leaf by now.
        if let Some(stamp) = self.leaves[id].stamp.take()
            && self.find_copy_of(stamp.inode) == Some(id)
            && let Some(inodes) = self.by_inode.get_mut(&stamp.inode.0)
        {
            inodes.remove(&stamp.inode.1.to_ne_bytes());
        }
    }

    /// Removes an entry with everything in it.
    pub(crate) fn remove_entry(&mut self, folder: FolderId, name: &Name) {
        self.note_change(IndexChange::Remove(folder, name.clone()));
        let mut pending = vec![(folder, name.clone())];
        while let Some((folder, name)) = pending.pop() {
            let entry = self.folders[folder].entries.remove(&name).map(PackedEntry::unpack);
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
        leaf.names.edit(|names| drop(names.swap_remove(position)));
        if let Some((folder, moved)) = leaf.names.get(position) {
            self.folders[*folder]
                .entries
                .insert(moved.clone(), PackedEntry::pack(IndexEntry::Leaf { id, position }));
        }
        if leaf.names.is_empty() {
            leaf.blocks = Vec::new();
            self.forget_stamp(id);
        }
    }
}
