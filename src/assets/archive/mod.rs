//! The archives of artifacts. Nodes store and unpack only a simple form of tar, optionally compressed with gzip, which
//! every release reads alike. The command line converts all other archives to that form. So a new format needs no
//! feature level, and its decoder never runs in a node.

mod compression;
mod convert;
mod links;
mod members;
mod pack;
mod small_folder;
mod source_tree;
mod tar_reader;
mod zip_reader;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, Permissions};
use std::io::{self, Read};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use anyhow::{bail, ensure};
use links::{LinkCheck, hash_path};
use members::{MemberKind, SizeCheck, normalize_path};
pub use pack::{RefusedArchive, pack_path};
pub use small_folder::pack_small_folder;
pub(crate) use small_folder::unpack_small_folder;
pub use source_tree::{SourceTree, StreamKind};
pub use tar_reader::ArchiveDamage;

/// Checks that an archive is safe to unpack, and returns the disk space that it will need.
pub fn inspect_archive(source: impl Read) -> anyhow::Result<u64> {
    let mut size = SizeCheck::default();
    let mut links = LinkCheck::default();
    // Only hashes are kept, because a small archive can hold gigabytes of names.
    let mut files = BTreeSet::new();
    let (format, source) = compression::peek_format(source)?;
    let is_compressed = format == compression::Format::Gzip;
    tar_reader::read_members(compression::open_stored(source)?, is_compressed, &mut |member, _| {
        size.add_member(&member)?;
        let path = &member.path;
        let repeated = path.ancestors().any(|above| files.contains(&hash_path(above)));
        if let Some(what) =
            member.oddity.or(repeated.then_some("is listed twice, or lies under a file or link"))
        {
            bail!("{path:?} {what}; `quorate publish` of release 0.7 or later converts such archives");
        }
        match &member.kind {
            MemberKind::Folder => return Ok(()),
            MemberKind::File(_) => {}
            MemberKind::Symlink(target) => links.add_link(path, target)?,
            MemberKind::HardLink(target) => {
                ensure!(
                    files.contains(&hash_path(target)),
                    "{path:?} is a hard link to no file within the package"
                );
            }
        }
        files.insert(hash_path(path));
        Ok(())
    })?;
    links.finish()?;
    ensure!(!files.is_empty(), "it holds no file");
    Ok(size.bytes)
}

/// Unpacks an inspected archive. No other account must have write access to `folder`. Owners and set-id bits are
/// dropped.
pub fn unpack_archive(source: impl Read, folder: &Path) -> anyhow::Result<()> {
    let mut archive = tar::Archive::new(compression::open_stored(source)?);
    archive.set_mask(0o022);
    // `pack_path` gives every file of every version the same mtime, which would make caches treat changed files as
    // unchanged.
    archive.set_preserve_mtime(false);
    fs::create_dir_all(folder)?;
    let mut listed_folders = BTreeMap::new();
    for entry in archive.entries()? {
        let mut entry = entry?;
        let kind = entry.header().entry_type();
        if kind.is_pax_global_extensions() {
            continue;
        }
        let path = normalize_path(&entry.path()?)?;
        create_parents(folder, &path)?;
        if kind.is_dir() {
            listed_folders.insert(path, entry);
        } else {
            entry.unpack_in(folder)?;
        }
    }
    // Folders get their modes last and from the inside out, because they may be read-only.
    for mut entry in listed_folders.into_values().rev() {
        entry.unpack_in(folder)?;
    }
    Ok(())
}

/// Creates the folders above an entry. The tar library would create them under the node's private umask.
fn create_parents(folder: &Path, path: &Path) -> io::Result<()> {
    let mut above = folder.to_owned();
    for part in path.parent().into_iter().flatten() {
        above.push(part);
        if !fs::symlink_metadata(&above).is_ok_and(|it| it.is_dir()) {
            fs::create_dir(&above)?;
            fs::set_permissions(&above, Permissions::from_mode(0o755))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs::File;

    use tar::EntryType;

    use super::*;

    fn build_archive(kind: EntryType, path: &str, target: &str, size: u64) -> Vec<u8> {
        let mut header = tar::Header::new_gnu();
        header.as_old_mut().name[..path.len()].copy_from_slice(path.as_bytes());
        header.set_link_name_literal(target).unwrap();
        header.set_entry_type(kind);
        header.set_size(size);
        header.set_cksum();
        [header.as_bytes(), &vec![0; if kind == EntryType::GNULongName { 5 << 20 } else { 1_024 }][..]]
            .concat()
    }

    #[test]
    fn what_would_leave_its_folder_or_fill_the_host_is_refused() {
        for (kind, path, target, size, said) in [
            (EntryType::Regular, "../x", "", 0, "outside"),
            (EntryType::Regular, "/etc/x", "", 0, "absolute"),
            (EntryType::Symlink, "a/x", "../../etc", 0, "outside"),
            (EntryType::Link, "x", "/etc/passwd", 0, "absolute"),
            (EntryType::Symlink, "b", "b/..", 0, "another link"),
            (EntryType::Link, "x", "missing", 0, "within"),
            (EntryType::Block, "disk", "", 0, "device"),
            (EntryType::Regular, "large", "", 1 << 40, "16 GiB"),
            (EntryType::GNULongName, "name", "", 1 << 30, "too long"),
            (EntryType::Regular, "cut", "", 5_000, "cut short"),
        ] {
            let archive = build_archive(kind, path, target, size);
            let error = format!("{:#}", inspect_archive(&archive[..]).unwrap_err());
            assert!(error.contains(said), "{path}: {error}");
        }
    }

    #[test]
    fn the_same_files_give_the_same_archive() {
        let pack = |names: [&str; 2]| {
            let dir = tempfile::tempdir().unwrap();
            let mut archive = Vec::new();
            names.iter().for_each(|name| fs::write(dir.path().join(name), name).unwrap());
            File::open(dir.path().join(names[0])).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
            std::os::unix::fs::symlink("a", dir.path().join("link")).unwrap();
            pack_path(dir.path(), &mut archive).unwrap();
            archive
        };
        let archive = pack(["a", "b"]);
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(archive, pack(["b", "a"]));
        unpack_archive(&archive[..], dir.path()).unwrap();
        assert_eq!(fs::read(dir.path().join("link")).unwrap(), b"a");
    }
}
