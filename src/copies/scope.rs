//! Chooses the entries that a walk has to look at when the folders were watched since the last one, or in its second round.

use std::collections::{BTreeSet, HashMap, HashSet};

use crate::index::{CopyIndex, FolderId, LeafId, LeafRecord, Name, WatchId};
use crate::watcher::ChangedNames;

/// The names to look at in each folder. Those of the folders that lead there are among them.
#[derive(Default)]
pub(crate) struct WalkScope {
    names: HashMap<FolderId, BTreeSet<Name>>,
    leaves: HashSet<LeafId>,
    /// A folder that was moved during a walk can be in the index twice.
    folders_by_watch: HashMap<WatchId, Vec<FolderId>>,
    devices: HashSet<u64>,
}

/// True if a leaf may have changed without an event for any of its names.
fn may_change_unreported(leaf: &LeafRecord) -> bool {
    let Some(stamp) = leaf.stamp else { return false };
    // An event goes only to the folder of the name that was used.
    let has_names_elsewhere = stamp.links as usize > leaf.names.len();
    // Without a proof, the check after the freeze could not tell that an event was missing.
    has_names_elsewhere || !leaf.is_proof
}

impl WalkScope {
    /// Does all the work that grows with the index, so that it can be done before a freeze.
    pub(crate) fn prepare(index: &CopyIndex) -> Self {
        let mut scope = Self::default();
        for (id, folder) in index.folders.iter().enumerate() {
            if let Some(watch) = folder.watch {
                scope.folders_by_watch.entry(watch).or_default().push(id);
            }
        }
        let mut last_device = None;
        for (id, leaf) in index.leaves.iter().enumerate() {
            let device = leaf.stamp.map(|stamp| stamp.inode.0);
            if device != last_device {
                scope.devices.extend(device);
                last_device = device;
            }
            if may_change_unreported(leaf) {
                scope.add_leaf(index, id);
            }
        }
        scope
    }

    /// Adds the folders whose metadata the manifest does not vouch for, so that they get their proofs.
    pub(crate) fn add_unproven_folders(&mut self, index: &CopyIndex) {
        for (id, folder) in index.folders.iter().enumerate() {
            if folder.proof.is_none() {
                self.add_way_to(index, id);
            }
        }
    }

    pub(crate) fn add_changes(&mut self, index: &CopyIndex, changes: ChangedNames) {
        for (watch, names) in changes {
            // A watch without a folder is that of a folder which has left the tree.
            for folder in self.folders_by_watch.remove(&watch).unwrap_or_default() {
                self.add_way_to(index, folder);
                for name in &names {
                    // The name may be gone, while what was written through it lives on under another.
                    if let Some(leaf) = index.find_leaf(folder, name) {
                        self.add_leaf(index, leaf);
                    }
                    self.names.entry(folder).or_default().insert(name.as_os_str().into());
                }
            }
        }
    }

    pub(crate) fn add_open_files(&mut self, index: &CopyIndex, numbers: &HashSet<u64>) {
        let inodes = self.devices.iter().flat_map(|device| numbers.iter().map(|number| (*device, *number)));
        let leaves: Vec<LeafId> = inodes.filter_map(|inode| index.find_copy_of(inode)).collect();
        for leaf in leaves {
            self.add_leaf(index, leaf);
        }
    }

    fn add_leaf(&mut self, index: &CopyIndex, leaf: LeafId) {
        if self.leaves.insert(leaf) {
            for (folder, name) in index.leaves[leaf].names.iter() {
                self.add_name(index, *folder, name.clone());
            }
        }
    }

    pub(crate) fn add_name(&mut self, index: &CopyIndex, folder: FolderId, name: Name) {
        self.add_way_to(index, folder);
        self.names.entry(folder).or_default().insert(name);
    }

    pub(crate) fn has_names(&self, folder: FolderId) -> bool {
        self.names.contains_key(&folder)
    }

    fn add_way_to(&mut self, index: &CopyIndex, mut folder: FolderId) {
        while let Some((parent, name)) = &index.folders[folder].place {
            // A name is never added without the way to its folder, so the rest of the way is known.
            if !self.names.entry(*parent).or_default().insert(name.clone()) {
                return;
            }
            folder = *parent;
        }
    }

    /// The names to look at in a folder, in ascending order.
    pub(crate) fn take_names(&mut self, folder: FolderId) -> Vec<Name> {
        self.names.remove(&folder).into_iter().flatten().collect()
    }
}
