//! Describes what an interrupted pass has written, so that the next one continues there.
//!
//! The manifest is made from the files as they are now, and has no stamps. So the source compares every block and sends
//! all metadata again, and it does not matter where the pass ended or what a crash has lost of it.

use std::collections::HashMap;
use std::path::{Path, PathBuf};

use anyhow::Context;
use bytes::Bytes;
use quorate_host::beneath::{OpenFolder, file_type};
use quorate_host::lent_files::Lenders;
use quorate_model::room::DiskAmount;
use rustix::fs::{FileType, Mode, OFlags, ftruncate, openat, syncfs};

use crate::blocks::{BLOCK_BYTES, BlockReader, BlockUse};
use crate::index::{CopyIndex, ROOT};
use crate::manifest::encode_manifest;
use crate::pace::Pace;
use crate::protocol::CopyFormat;
use crate::room::measure_tree;
use crate::steps::LeafKind;

/// So much of a draft gets the hashes of its pages, which take 44 MiB. The rest is compared block by block.
pub(crate) const PAGED_BYTES: u64 = 64 << 30;

/// Keeps the folders and one name of each file, removes all other entries, and returns the manifest.
pub fn salvage_draft(draft: &OpenFolder) -> anyhow::Result<Bytes> {
    let mut index = CopyIndex::default();
    let mut folders = HashMap::from([(PathBuf::new(), ROOT)]);
    let mut blocks = BlockReader::default();
    let mut budget = PAGED_BYTES;
    let mut pace = Pace::begin();
    let mut lenders = Lenders::of_copy(draft)?;
    draft.visit_tree(|parent, path, stat| {
        let name = path.file_name().unwrap_or_default();
        let folder = *folders
            .get(path.parent().unwrap_or(Path::new("")))
            .context("an entry came before its folder")?;
        let lent_names = match &mut lenders {
            Some(lenders) => lenders.find_names(path, stat)?.len(),
            None => 0,
        };
        match file_type(stat) {
            FileType::Directory => {
                folders.insert(path.to_owned(), index.add_folder(folder, name.into()));
            }
            FileType::RegularFile if usize::try_from(stat.st_nlink) == Ok(1 + lent_names) => {
                let leaf = index.add_leaf(folder, name.into(), LeafKind::File);
                let size = stat.st_size.cast_unsigned();
                let purpose = if (BLOCK_BYTES..budget).contains(&size) {
                    budget -= size;
                    BlockUse::Pages
                } else {
                    BlockUse::Manifest
                };
                index.leaves[leaf].blocks =
                    blocks.send_file(&parent.open_file(name)?, size, &[], purpose, &mut |_| {
                        pace.rest();
                        Ok(())
                    })?;
            }
            _ => parent.remove_all(name)?,
        }
        Ok(())
    })?;
    syncfs(draft)?;
    Ok(encode_manifest(&index, None, CopyFormat::Steps))
}

/// Removes or shortens files until the draft takes about so many bytes. Borrowed files stay as they are.
pub(crate) fn trim_draft(draft: &OpenFolder, size: DiskAmount) -> anyhow::Result<()> {
    let mut excess = measure_tree(draft)?.minus(size).bytes;
    draft.visit_tree(|parent, path, stat| {
        if excess == 0 || file_type(stat) != FileType::RegularFile || stat.st_nlink != 1 {
            return Ok(());
        }
        let name = path.file_name().unwrap_or_default();
        let bytes = stat.st_blocks.cast_unsigned().saturating_mul(512);
        if bytes <= excess {
            parent.remove_all(name)?;
        } else {
            let file =
                openat(parent, name, OFlags::WRONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())?;
            ftruncate(file, (bytes - excess).min(stat.st_size.cast_unsigned()))?;
        }
        excess = excess.saturating_sub(bytes);
        Ok(())
    })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_trimmed_draft_keeps_its_base_and_leaves_borrowed_files_alone() {
        let root = tempfile::tempdir().unwrap();
        let [folder, own, lent] = ["draft", "draft/own", "lent"].map(|name| root.path().join(name));
        fs::create_dir(&folder).unwrap();
        fs::write(&own, vec![1; 1 << 16]).unwrap();
        fs::write(&lent, "lent").unwrap();
        fs::hard_link(&lent, folder.join("borrowed")).unwrap();
        let draft = OpenFolder::open(&folder).unwrap();
        let size = measure_tree(&draft).unwrap();
        fs::write(&own, vec![1; 1 << 18]).unwrap();
        trim_draft(&draft, size).unwrap();
        assert_eq!(fs::metadata(own).unwrap().len(), 1 << 16);
        assert_eq!(fs::read(folder.join("borrowed")).unwrap(), b"lent");
    }
}
