//! Makes a new manifest for a complete standby copy from what it really holds, without changing it.
//!
//! The manifest has no stamps, so the source compares every block and sends all metadata again.

use std::collections::{HashMap, HashSet};
use std::path::PathBuf;

use anyhow::Context;
use bytes::Bytes;
use quorate_host::beneath::{OpenFolder, file_type};
use rustix::fs::FileType;

use crate::blocks::{BLOCK_BYTES, BlockReader, BlockUse};
use crate::index::{CopyIndex, ROOT};
use crate::manifest::encode_manifest;
use crate::pace::Pace;
use crate::protocol::CopyFormat;
use crate::salvage::PAGED_BYTES;
use crate::steps::LeafKind;

/// Anything but a folder or a readable file is listed as a link without a target. No source has one, so it is replaced.
/// So are the further names of a file, because a change under one of them would alter all.
pub(crate) fn describe_copy(copy: &OpenFolder) -> anyhow::Result<Bytes> {
    let mut index = CopyIndex::default();
    let mut folders = HashMap::from([(PathBuf::new(), ROOT)]);
    let mut linked = HashSet::new();
    let mut reader = BlockReader::default();
    let mut budget = PAGED_BYTES;
    let mut pace = Pace::begin();
    copy.visit_tree(|parent, path, stat| {
        let name = path.file_name().unwrap_or_default();
        let folder =
            *path.parent().and_then(|above| folders.get(above)).context("an entry came before its folder")?;
        if file_type(stat) == FileType::Directory {
            folders.insert(path.to_owned(), index.add_folder(folder, name.into()));
            return Ok(());
        }
        let mut blocks = None;
        if file_type(stat) == FileType::RegularFile
            && (stat.st_nlink == 1 || linked.insert(stat.st_ino))
            && let Ok(file) = parent.open_file(name)
        {
            let size = stat.st_size.cast_unsigned();
            let purpose = if (BLOCK_BYTES..budget).contains(&size) {
                budget -= size;
                BlockUse::Pages
            } else {
                BlockUse::Manifest
            };
            let hashed = reader.send_file(&file, size, &[], purpose, &mut |_| {
                pace.rest();
                Ok(())
            });
            blocks = hashed.ok();
        }
        let kind = if blocks.is_some() { LeafKind::File } else { LeafKind::Link(Bytes::new()) };
        let leaf = index.add_leaf(folder, name.into(), kind);
        index.leaves[leaf].blocks = blocks.unwrap_or_default();
        Ok(())
    })?;
    Ok(encode_manifest(&index, None, CopyFormat::Steps))
}
