//! Moves and copies folders between the disks of this host, where a rename cannot. Nothing may write to the source
//! meanwhile. A copy keeps owners, modes, times, links, holes and extended attributes, or fails with the path.
//!
//! Both trees may belong to a service's account, so no link is followed. The copy grows in a draft that only the node
//! can enter, and gets its name once it is complete and synced.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Read, Seek};
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use rustix::fs::{
    AtFlags, FileType, Gid, Mode, SeekFrom, Stat, Timespec, Timestamps, Uid, XattrFlags, chmodat, chownat,
    fchmod, fchown, fgetxattr, flistxattr, fsetxattr, fstatvfs, fsync, futimens, linkat, mknodat, readlinkat,
    seek, symlinkat, syncfs, utimensat,
};
use rustix::io::Errno;

use crate::beneath::{OpenFolder, file_type};
use crate::file_modes::OWNER_ONLY;
use crate::mounts::share_mount;

/// The name of an unfinished copy, or of a source that is being removed.
const DRAFT: &str = ".quorate-moving";
/// The folder that `mkfs` creates at the top of a disk. It belongs to the disk, and not to the data.
pub const LOST_AND_FOUND: &str = "lost+found";
/// A copy leaves this much of its disk free, or a twentieth if that is less, because the node's log may be there.
const SPARE_BYTES: u64 = 256 << 20;
/// The kernel's limit for an attribute's value, and for the list of a file's attributes.
const MAX_ATTRIBUTE_BYTES: usize = 64 * 1024;

/// Moves an entry to a free name, also on another disk. After a crash, at least one of the two names has all of it.
pub fn move_entry(from: &OpenFolder, name: &OsStr, to: &OpenFolder, new_name: &OsStr) -> anyhow::Result<()> {
    if file_type(&from.stat_entry(name)?) == FileType::Symlink {
        return move_link(from, name, to, new_name);
    }
    match from.rename(name, to, new_name) {
        Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {}
        renamed => {
            renamed?;
            return Ok(fsync(to)?);
        }
    }
    copy_folder(&from.open_folder(name)?, to, new_name)?;
    discard_folder(from, name)
}

/// Moves a link so that it still leads to the same folder, although it may be relative.
fn move_link(from: &OpenFolder, name: &OsStr, to: &OpenFolder, new_name: &OsStr) -> anyhow::Result<()> {
    let stat = from.stat_entry(name)?;
    let written = readlinkat(from, name, Vec::new())?;
    let written = Path::new(OsStr::from_bytes(written.as_bytes()));
    let target = resolve_path(from)?.join(written);
    // The path may lead through the link's own folder, which is about to be removed. A target that is missing has no
    // shorter path.
    let target = if written.is_relative() { target.canonicalize().unwrap_or(target) } else { target };
    // A link's owner decides whether it is followed, so the link must never be seen with the node as its owner.
    to.remove_all(DRAFT)?;
    let draft = create_draft(to)?;
    symlinkat(&target, &draft, new_name)?;
    copy_entry_attributes(&stat, &draft, new_name)?;
    draft.rename(new_name, to, new_name)?;
    to.remove_all(DRAFT)?;
    fsync(to)?;
    from.remove_all(name)?;
    Ok(fsync(from)?)
}

/// The path of an open folder, without links.
pub fn resolve_path(folder: &OpenFolder) -> io::Result<PathBuf> {
    std::fs::read_link(format!("/proc/self/fd/{}", folder.as_fd().as_raw_fd()))
}

/// Removes a folder that was copied. It loses its name first, so that a half-removed folder never passes for the data.
pub fn discard_folder(parent: &OpenFolder, name: &OsStr) -> anyhow::Result<()> {
    parent.remove_all(DRAFT)?;
    parent.rename(name, parent, DRAFT)?;
    fsync(parent)?;
    Ok(parent.remove_all(DRAFT)?)
}

/// Copies a folder to a free name.
pub fn copy_folder(source: &OpenFolder, parent: &OpenFolder, name: &OsStr) -> anyhow::Result<()> {
    let draft = write_draft(source, parent)?;
    copy_attributes(source, &source.stat()?, &draft)?;
    fsync(&draft)?;
    parent.rename(DRAFT, parent, name)?;
    Ok(fsync(parent)?)
}

/// Copies the contents of a folder into an empty one. A crash may leave a part of them there.
pub fn copy_contents(source: &OpenFolder, target: &OpenFolder) -> anyhow::Result<()> {
    let draft = write_draft(source, target)?;
    for name in draft.read_names()? {
        // A disk keeps the folder that it has for its own repairs.
        if name != LOST_AND_FOUND || target.stat_entry(&name).is_err() {
            draft.rename(&name, target, &name).with_context(|| format!("cannot move {}", name.display()))?;
        }
    }
    target.remove_all(DRAFT)?;
    copy_attributes(source, &source.stat()?, target)?;
    Ok(fsync(target)?)
}

/// Removes the contents of a folder that were copied, which also shows that nothing is mounted among them.
pub fn remove_contents(folder: &OpenFolder) -> anyhow::Result<()> {
    for name in folder.read_names()?.iter().filter(|name| *name != LOST_AND_FOUND) {
        folder.remove_all(name).with_context(|| format!("cannot remove {}", name.display()))?;
    }
    Ok(fsync(folder)?)
}

fn create_draft(parent: &OpenFolder) -> anyhow::Result<OpenFolder> {
    let draft = parent.create_folder(DRAFT, OWNER_ONLY)?;
    // The owner of the parent could have exchanged it for a folder of its own.
    ensure!(draft.stat()?.st_uid == rustix::process::geteuid().as_raw(), "{DRAFT} was replaced");
    Ok(draft)
}

fn write_draft(source: &OpenFolder, parent: &OpenFolder) -> anyhow::Result<OpenFolder> {
    parent.remove_all(DRAFT)?;
    check_room(source, parent)?;
    let draft = create_draft(parent)?;
    if let Err(error) = copy_tree(source, &draft, |_| true) {
        let _else_the_next_attempt_removes_it = parent.remove_all(DRAFT);
        return Err(error);
    }
    syncfs(&draft)?;
    Ok(draft)
}

/// Fails unless the copy fits, and the source lies on one mount. Whatever is mounted inside would stay behind, and would
/// be erased with the source.
fn check_room(source: &OpenFolder, target: &OpenFolder) -> anyhow::Result<()> {
    let mut needed = 0_u64;
    source.visit_tree(|folder, path, stat| {
        let blocks = u64::try_from(stat.st_blocks).unwrap_or(0);
        if file_type(stat) == FileType::Directory {
            let name = path.file_name().unwrap_or_default();
            let inner =
                folder.open_folder(name).with_context(|| format!("cannot open {}", path.display()))?;
            ensure!(share_mount(folder, &inner)?, "a disk is mounted at {}", path.display());
        }
        needed = needed.saturating_add(blocks.saturating_mul(512));
        Ok(())
    })?;
    let room = measure_free_bytes(target)?;
    if needed > room {
        bail!(
            "the copy needs {} MiB, and {} has room for {} MiB; free space there",
            needed.div_ceil(1 << 20),
            resolve_path(target)?.display(),
            room >> 20
        );
    }
    Ok(())
}

/// What a local copy may take on the disk of this folder.
pub(crate) fn measure_free_bytes(folder: &OpenFolder) -> io::Result<u64> {
    let disk = fstatvfs(folder)?;
    let total = disk.f_blocks.saturating_mul(disk.f_frsize);
    // Some file systems report no sizes.
    if total == 0 {
        return Ok(u64::MAX);
    }
    Ok(disk.f_bavail.saturating_mul(disk.f_frsize).saturating_sub(SPARE_BYTES.min(total / 20)))
}

/// Fills an empty folder of the node with the chosen entries. It neither checks the room nor syncs.
pub(crate) fn copy_chosen(
    source: &OpenFolder,
    draft: &OpenFolder,
    is_chosen: impl Fn(&Path) -> bool,
) -> anyhow::Result<()> {
    copy_tree(source, draft, is_chosen)?;
    Ok(copy_attributes(source, &source.stat()?, draft)?)
}

fn copy_tree(
    source: &OpenFolder,
    draft: &OpenFolder,
    is_chosen: impl Fn(&Path) -> bool,
) -> anyhow::Result<()> {
    let mut folders: Vec<(PathBuf, Stat)> = Vec::new();
    let mut linked: BTreeMap<u64, PathBuf> = BTreeMap::new();
    // The entries of one folder mostly follow one another, so their target is opened once.
    let mut current = (PathBuf::new(), draft.open_below(Path::new(""))?);
    source.visit_branches(|from, path, stat| {
        if !is_chosen(path) {
            return Ok(false);
        }
        let (parent, name) = path.parent().zip(path.file_name()).context("an entry has no name")?;
        if current.0 != parent {
            current = (parent.to_owned(), draft.open_below(parent)?);
        }
        let to = &current.1;
        let copied = if file_type(stat) == FileType::Directory {
            folders.push((path.to_owned(), *stat));
            to.create_folder(name, OWNER_ONLY).map(drop)
        } else if let Some(first) = linked.get(&stat.st_ino) {
            link_again(draft, first, to, name)
        } else {
            if stat.st_nlink > 1 {
                linked.insert(stat.st_ino, path.to_owned());
            }
            copy_leaf(from, stat, to, name)
        };
        copied.map(|()| true).with_context(|| format!("cannot copy {}", path.display()))
    })?;
    // Folders come last and children first, because a mode may forbid writes, and each write changes a folder's time.
    for (path, stat) in folders.iter().rev() {
        let finish = || copy_attributes(source.open_below(path)?, stat, draft.open_below(path)?);
        finish().with_context(|| format!("cannot copy {}", path.display()))?;
    }
    Ok(())
}

fn link_again(draft: &OpenFolder, first: &Path, to: &OpenFolder, name: &OsStr) -> io::Result<()> {
    let folder = draft.open_below(first.parent().unwrap_or(Path::new("")))?;
    Ok(linkat(folder, first.file_name().unwrap_or_default(), to, name, AtFlags::empty())?)
}

fn copy_leaf(from: &OpenFolder, stat: &Stat, to: &OpenFolder, name: &OsStr) -> io::Result<()> {
    match file_type(stat) {
        FileType::RegularFile => {
            let source = from.open_file(name)?;
            let target = to.create_file(name)?;
            copy_data(&source, &target)?;
            // The attributes come from the file that was read, in case the name was given to another one.
            return copy_attributes(&source, &rustix::fs::fstat(&source)?, &target);
        }
        FileType::Symlink => symlinkat(readlinkat(from, name, Vec::new())?, to, name)?,
        kind => mknodat(to, name, kind, Mode::empty(), stat.st_rdev)?,
    }
    copy_entry_attributes(stat, to, name)
}

/// Copies the parts of a file that hold data, and leaves its holes.
pub(crate) fn copy_data(mut source: &File, mut target: &File) -> io::Result<()> {
    let mut offset = 0;
    loop {
        let start = match seek(source, SeekFrom::Data(offset)) {
            // Only a hole is left.
            Err(Errno::NXIO) => return target.set_len(source.metadata()?.len()),
            found => found?,
        };
        offset = seek(source, SeekFrom::Hole(start))?;
        source.seek(io::SeekFrom::Start(start))?;
        target.seek(io::SeekFrom::Start(start))?;
        io::copy(&mut source.take(offset - start), &mut target)?;
    }
}

pub(crate) fn list_times(stat: &Stat) -> Timestamps {
    Timestamps {
        last_access: Timespec { tv_sec: stat.st_atime, tv_nsec: 0 },
        last_modification: Timespec {
            tv_sec: stat.st_mtime,
            tv_nsec: stat.st_mtime_nsec.try_into().unwrap_or_default(),
        },
    }
}

/// Sets the owner first, because a change of owner clears capabilities and some bits of the mode.
pub(crate) fn copy_attributes(source: impl AsFd, stat: &Stat, target: impl AsFd) -> io::Result<()> {
    fchown(&target, Some(Uid::from_raw(stat.st_uid)), Some(Gid::from_raw(stat.st_gid)))?;
    let mut names = vec![0; MAX_ATTRIBUTE_BYTES];
    let length = match flistxattr(&source, &mut names[..]) {
        // A file system without attributes has none to lose.
        Err(Errno::NOTSUP) => 0,
        listed => listed?,
    };
    for name in names[..length].split(|byte| *byte == 0).filter(|name| !name.is_empty()) {
        let mut value = vec![0; MAX_ATTRIBUTE_BYTES];
        let length = fgetxattr(&source, name, &mut value[..])?;
        fsetxattr(&target, name, &value[..length], XattrFlags::empty())?;
    }
    fchmod(&target, Mode::from_raw_mode(stat.st_mode))?;
    Ok(futimens(&target, &list_times(stat))?)
}

/// Sets the attributes of an entry that cannot be opened, in a folder that only the node can change.
fn copy_entry_attributes(stat: &Stat, folder: &OpenFolder, name: &OsStr) -> io::Result<()> {
    let (user, group) = (Uid::from_raw(stat.st_uid), Gid::from_raw(stat.st_gid));
    chownat(folder, name, Some(user), Some(group), AtFlags::SYMLINK_NOFOLLOW)?;
    if file_type(stat) != FileType::Symlink {
        chmodat(folder, name, Mode::from_raw_mode(stat.st_mode), AtFlags::empty())?;
    }
    Ok(utimensat(folder, name, &list_times(stat), AtFlags::SYMLINK_NOFOLLOW)?)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::{FileExt, FileTypeExt, MetadataExt, PermissionsExt, symlink};

    use super::*;

    #[test]
    fn a_folder_moves_to_another_disk_with_its_links_holes_and_modes() {
        let [here, there] = [tempfile::tempdir().unwrap(), tempfile::tempdir_in("/dev/shm").unwrap()];
        let old = here.path().join("data");
        fs::create_dir_all(old.join("closed")).unwrap();
        fs::write(old.join("closed/rows"), "rows").unwrap();
        fs::hard_link(old.join("closed/rows"), old.join("same")).unwrap();
        symlink("../nowhere", old.join("link")).unwrap();
        rustix::fs::mkfifoat(rustix::fs::CWD, old.join("pipe"), Mode::RUSR).unwrap();
        let sparse = File::create(old.join("sparse")).unwrap();
        sparse.write_all_at(b"middle", 1 << 30).unwrap();
        sparse.set_len(2 << 30).unwrap();
        fs::set_permissions(old.join("closed"), PermissionsExt::from_mode(0o550)).unwrap();
        let written = fs::metadata(old.join("closed")).unwrap().modified().unwrap();

        let [from, to] = [&here, &there].map(|dir| OpenFolder::open(dir.path()).unwrap());
        assert!(!share_mount(&from, &to).unwrap());
        move_entry(&from, "data".as_ref(), &to, "moved".as_ref()).unwrap();

        assert!(from.read_names().unwrap().is_empty());
        assert_eq!(to.read_names().unwrap(), ["moved"]);
        let new = there.path().join("moved");
        let describe = |name: &str| fs::symlink_metadata(new.join(name)).unwrap();
        assert_eq!(fs::read_to_string(new.join("same")).unwrap(), "rows");
        assert_eq!(describe("same").ino(), describe("closed/rows").ino());
        assert_eq!(fs::read_link(new.join("link")).unwrap(), Path::new("../nowhere"));
        assert!(describe("pipe").file_type().is_fifo());
        assert_eq!(
            (describe("closed").mode() & 0o777, describe("closed").modified().unwrap()),
            (0o550, written)
        );
        assert!(describe("sparse").len() == 2 << 30 && describe("sparse").blocks() < 10_000);
        let mut middle = [0; 6];
        File::open(new.join("sparse")).unwrap().read_exact_at(&mut middle, 1 << 30).unwrap();
        assert_eq!(&middle, b"middle");
        to.remove_all("moved").unwrap();
    }
}
