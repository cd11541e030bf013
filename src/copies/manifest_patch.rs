//! A patch of a manifest repeats the changes of the sender's index on the index that the manifest decodes to.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

use bytes::Bytes;
use quorate_transport::message::{decode_message, encode_message};
use serde::{Deserialize, Serialize};

use crate::index::{BlockHashes, CopyIndex, IndexChange};
use crate::stamps::FileStamp;
use crate::steps::{LeafKind, encode_name};

/// The numbers that the folders or the leaves of an index have in its last whole manifest.
pub(crate) struct Renumbering {
    numbers: Vec<Option<u32>>,
    count: usize,
}

impl Renumbering {
    pub(crate) fn new(records: usize) -> Self {
        Self { numbers: vec![None; records], count: 0 }
    }

    pub(crate) fn assign(&mut self, id: usize) {
        self.numbers[id] = Some(self.count as u32);
        self.count += 1;
    }

    /// Records that were added later follow in the same order on both sides.
    pub(crate) fn find(&self, id: usize) -> Option<usize> {
        match self.numbers.get(id) {
            Some(number) => number.map(|number| number as usize),
            None => Some(self.count + (id - self.numbers.len())),
        }
    }
}

pub(crate) struct RowNumbers {
    pub(crate) folders: Renumbering,
    pub(crate) leaves: Renumbering,
}

#[derive(Serialize, Deserialize)]
enum PatchRow {
    AddFolder(usize, Bytes),
    AddLeaf(usize, Bytes, LeafKind),
    AddName(usize, Bytes, usize),
    Remove(usize, Bytes),
    Folder(usize, Option<FileStamp>),
    Leaf { leaf: usize, stamp: Option<FileStamp>, is_proof: bool, blocks: BlockHashes },
}

/// `base` is the id of the manifest before the changes. Returns `None` if they name a record which that does not have.
pub(crate) fn encode_patch(
    index: &CopyIndex,
    changes: Vec<IndexChange>,
    RowNumbers { folders, leaves }: &RowNumbers,
    base: [u8; 32],
) -> Option<Bytes> {
    let mut rows = Vec::new();
    let mut changed_leaves = Vec::new();
    for change in changes {
        rows.push(match change {
            IndexChange::AddFolder(folder, name) => {
                PatchRow::AddFolder(folders.find(folder)?, encode_name(&name))
            }
            IndexChange::AddLeaf(folder, name, leaf) => PatchRow::AddLeaf(
                folders.find(folder)?,
                encode_name(&name),
                index.leaves[leaf].kind().clone(),
            ),
            IndexChange::AddName(folder, name, leaf) => {
                PatchRow::AddName(folders.find(folder)?, encode_name(&name), leaves.find(leaf)?)
            }
            IndexChange::Remove(folder, name) => PatchRow::Remove(folders.find(folder)?, encode_name(&name)),
            IndexChange::Folder(folder) => {
                PatchRow::Folder(folders.find(folder)?, index.folders[folder].proof)
            }
            IndexChange::Leaf(leaf) => {
                changed_leaves.push(leaf);
                continue;
            }
        });
    }
    changed_leaves.sort_unstable();
    changed_leaves.dedup();
    for id in changed_leaves {
        let leaf = &index.leaves[id];
        if !leaf.names.is_empty() {
            let blocks = leaf.blocks.clone();
            rows.push(PatchRow::Leaf {
                leaf: leaves.find(id)?,
                stamp: leaf.stamp,
                is_proof: leaf.is_proof,
                blocks,
            });
        }
    }
    Some(encode_message(&(base, rows)).into())
}

/// Returns `None` if the patch is damaged, or was made for another manifest than `base`.
pub(crate) fn apply_patch(
    index: &mut CopyIndex,
    patch: &[u8],
    base: [u8; 32],
    keeps_proofs: bool,
) -> Option<()> {
    let (made_for, rows): ([u8; 32], Vec<PatchRow>) = decode_message(patch).ok()?;
    if made_for != base {
        return None;
    }
    for row in rows {
        match row {
            PatchRow::AddFolder(folder, name) => {
                let name = index.check_place(folder, OsStr::from_bytes(&name))?;
                index.add_folder(folder, name);
            }
            PatchRow::AddLeaf(folder, name, kind) => {
                let name = index.check_place(folder, OsStr::from_bytes(&name))?;
                index.add_leaf(folder, name, kind);
            }
            PatchRow::AddName(folder, name, leaf) if index.has_leaf(leaf) => {
                let name = index.check_place(folder, OsStr::from_bytes(&name))?;
                index.add_name(folder, name, leaf);
            }
            PatchRow::Remove(folder, name) if folder < index.folders.len() => {
                index.remove_entry(folder, &OsStr::from_bytes(&name).into());
            }
            PatchRow::Folder(folder, proof) => {
                index.folders.get_mut(folder)?.proof = proof.filter(|_| keeps_proofs);
            }
            PatchRow::Leaf { leaf, stamp, is_proof, blocks } if index.has_leaf(leaf) => {
                index.set_blocks(leaf, blocks);
                match stamp {
                    Some(stamp) => index.set_stamp(leaf, stamp, is_proof && keeps_proofs),
                    None => index.forget_stamp(leaf),
                }
            }
            PatchRow::AddName(..) | PatchRow::Remove(..) | PatchRow::Leaf { .. } => return None,
        }
    }
    Some(())
}
