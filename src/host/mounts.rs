//! Which mount a path lies on. Device numbers alone do not tell, because a bind mount has the number of its source, and
//! a rename between the two still fails.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use rustix::io::Errno;

use crate::beneath::OpenFolder;
use crate::bounded_read::read_small_text;

/// Linux refuses to rename `.`, so the attempt changes nothing. But it compares the two mounts first, and so its error
/// tells on every kernel what `statx` tells only from 5.8.
fn judge_rename_probe(outcome: rustix::io::Result<()>) -> bool {
    outcome != Err(Errno::XDEV)
}

/// True if an entry can be renamed from one of these folders into the other.
pub fn is_same_mount(one: &Path, other: &Path) -> io::Result<bool> {
    // The subvolumes of Btrfs share a mount, but not a device number.
    let is_same_device = fs::metadata(one)?.dev() == fs::metadata(other)?.dev();
    Ok(is_same_device && judge_rename_probe(rustix::fs::rename(one.join("."), other.join("."))))
}

/// Like [`is_same_mount`], for folders whose paths other accounts could change.
pub fn share_mount(one: &OpenFolder, other: &OpenFolder) -> io::Result<bool> {
    let is_same_device = one.stat()?.st_dev == other.stat()?.st_dev;
    Ok(is_same_device && judge_rename_probe(rustix::fs::renameat(one, ".", other, ".")))
}

/// True if a file system is mounted at this path, which contains no link.
pub fn is_mount_point(path: &Path) -> io::Result<bool> {
    let Some(parent) = path.parent() else { return Ok(true) };
    match is_same_mount(path, parent) {
        Ok(is_same) => Ok(!is_same),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

/// The mount point of the file system that holds this path, which contains no link.
pub fn find_mount_point(path: &Path) -> io::Result<PathBuf> {
    for folder in path.ancestors() {
        if is_mount_point(folder)? {
            return Ok(folder.to_owned());
        }
    }
    Err(io::Error::other(format!("{} is no whole path", path.display())))
}

/// A mount point at or below this path, which contains no link.
pub fn find_mount_below(path: &Path) -> io::Result<Option<PathBuf>> {
    Ok(list_mounts_below(path)?.into_iter().next())
}

pub fn list_mounts_below(path: &Path) -> io::Result<Vec<PathBuf>> {
    let table = fs::read("/proc/self/mounts")?;
    Ok(list_mount_points(&String::from_utf8_lossy(&table)).filter(|point| point.starts_with(path)).collect())
}

/// A mount point at or above this path that `/etc/fstab` lists, and on which nothing is mounted.
pub fn find_unmounted_in_fstab(path: &Path) -> Option<PathBuf> {
    // The table only adds a reason to wait. A host without one, such as a container, has no such reason.
    let table = read_small_text("/etc/fstab").ok()?;
    let is_unmounted = |point: &PathBuf| {
        let resolved = point.canonicalize().unwrap_or_else(|_| point.clone());
        (path.starts_with(point) || path.starts_with(&resolved))
            && matches!(is_mount_point(&resolved), Ok(false))
    };
    list_mount_points(&table).find(is_unmounted)
}

fn list_mount_points(table: &str) -> impl Iterator<Item = PathBuf> {
    let entries = table.lines().filter(|line| !line.trim_start().starts_with('#'));
    let points = entries.filter_map(|line| line.split_whitespace().nth(1));
    points.filter(|point| point.starts_with('/')).map(|point| point.replace(r"\040", " ").into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mounts_are_told_apart_and_nothing_is_renamed() {
        let dir = tempfile::tempdir().unwrap();
        let inner = dir.path().canonicalize().unwrap().join("inner");
        fs::create_dir(&inner).unwrap();
        assert!(is_same_mount(&inner, dir.path()).unwrap() && inner.is_dir());
        assert!(!is_mount_point(&inner).unwrap() && !is_mount_point(&inner.join("missing")).unwrap());
        assert_eq!(find_mount_point(Path::new("/proc/self/fd")).unwrap(), Path::new("/proc"));
    }

    #[test]
    fn a_table_of_file_systems_names_its_mount_points() {
        let table = "# old /srv/old ext4\nUUID=1 /srv/big\\040disk ext4 nofail 0 2\n\n/swap none swap sw\n";
        assert_eq!(Vec::from_iter(list_mount_points(table)), [Path::new("/srv/big disk")]);
    }
}
