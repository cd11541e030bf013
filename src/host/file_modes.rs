//! Helpers that create files and folders with the right permissions. Knows no specific paths.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::{Component, Path, PathBuf};

use rustix::fs::{Mode, fchmod, fstat};

/// The most symlinks that the kernel follows in one path.
const MAX_LINKS: u32 = 40;

/// The mode of a folder that only its owner can access.
pub const OWNER_ONLY: u32 = 0o700;
/// The mode of a folder that others can traverse but not list.
pub const PASS_THROUGH: u32 = 0o711;
/// The mode of a file that only its owner can access.
pub const OWNER_FILE: u32 = 0o600;

/// Creates a folder with exactly this mode, regardless of the umask. An existing folder keeps its mode. Missing parents
/// are created with [`PASS_THROUGH`].
pub fn make_folder(folder: &Path, mode: u32) -> io::Result<()> {
    if folder.is_dir() {
        return Ok(());
    }
    if let Some(above) = folder.parent().filter(|above| !above.as_os_str().is_empty()) {
        make_folder(above, PASS_THROUGH)?;
    }
    match DirBuilder::new().mode(OWNER_ONLY).create(folder) {
        Ok(()) => fs::set_permissions(folder, PermissionsExt::from_mode(mode)),
        // Another process was faster.
        Err(_) if folder.is_dir() => Ok(()),
        Err(error) => Err(error),
    }
}

/// Creates a folder if it is missing, and lets others traverse it.
pub fn make_passable(folder: &Path) -> io::Result<()> {
    make_folder(folder, PASS_THROUGH)?;
    let mode = fs::metadata(folder)?.mode() & 0o7777;
    if mode & PASS_THROUGH == PASS_THROUGH {
        return Ok(());
    }
    fs::set_permissions(folder, PermissionsExt::from_mode(mode | PASS_THROUGH))
}

/// Opens a file that only its owner can access, and tightens the mode of an existing file. Does not follow a symlink,
/// and does not block on a FIFO or a file lease.
pub fn open_private(path: &Path, options: &mut OpenOptions) -> io::Result<File> {
    let file = options.mode(OWNER_FILE).custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK).open(path)?;
    // If the file system has no modes, or the file belongs to another account, it can still be used.
    let _ = restrict_mode(&file, OWNER_FILE);
    Ok(file)
}

/// Removes all permissions beyond `most`. Returns the previous mode if it changed.
pub fn restrict_mode(file: impl AsFd, most: u32) -> io::Result<Option<u32>> {
    let mode = fstat(&file)?.st_mode & 0o7777;
    // Keep the setuid, setgid and sticky bits.
    let narrowed = mode & (most | 0o7000);
    if narrowed == mode {
        return Ok(None);
    }
    fchmod(&file, Mode::from_raw_mode(narrowed))?;
    Ok(Some(mode))
}

/// Changes the owner and group of `file` to those of `model`.
pub fn copy_owner(file: &File, model: &File) -> io::Result<()> {
    let own = file.metadata()?;
    let wanted = model.metadata()?;
    if (own.uid(), own.gid()) == (wanted.uid(), wanted.gid()) {
        return Ok(());
    }
    fchown(file, Some(wanted.uid()), Some(wanted.gid()))
}

/// Returns the first entry along a path, following all symlinks, that an account other than root can change.
pub fn find_entry_open_to_others(path: &Path) -> io::Result<Option<PathBuf>> {
    let mut reached = PathBuf::new();
    let mut rest = std::path::absolute(path)?;
    let mut links = 0;
    loop {
        let mut parts = rest.components();
        match parts.next() {
            None => return Ok(None),
            Some(Component::ParentDir) => drop(reached.pop()),
            Some(part) => reached.push(part),
        }
        rest = parts.as_path().to_owned();
        if !is_changed_by_root_alone(&reached)? {
            return Ok(Some(reached));
        }
        if reached.is_symlink() {
            links += 1;
            if links > MAX_LINKS {
                return Err(rustix::io::Errno::LOOP.into());
            }
            rest = fs::read_link(&reached)?.join(rest);
            reached.pop();
        }
    }
}

/// True if only root can change this entry. A sticky folder qualifies, because others can only add their own entries.
fn is_changed_by_root_alone(path: &Path) -> io::Result<bool> {
    let metadata = path.symlink_metadata()?;
    let writers = if metadata.gid() == 0 { 0o002 } else { 0o022 };
    let is_sticky = metadata.is_dir() && metadata.mode() & 0o1000 != 0;
    Ok(metadata.uid() == 0 && (metadata.is_symlink() || is_sticky || metadata.mode() & writers == 0))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mode(path: &Path) -> u32 {
        fs::symlink_metadata(path).unwrap().mode() & 0o777
    }

    #[test]
    fn folders_have_the_mode_they_were_made_with_and_keep_it() {
        let dir = tempfile::tempdir().unwrap();
        let above = dir.path().join("a");
        let folder = dir.path().join("a/b");
        make_folder(&folder, OWNER_ONLY).unwrap();
        assert_eq!((mode(&above), mode(&folder)), (PASS_THROUGH, OWNER_ONLY));
        make_folder(&folder, PASS_THROUGH).unwrap();
        assert_eq!(mode(&folder), OWNER_ONLY);
        make_passable(&folder).unwrap();
        assert_eq!(mode(&folder), PASS_THROUGH);
        fs::write(dir.path().join("file"), "").unwrap();
        assert!(make_folder(&dir.path().join("file"), OWNER_ONLY).is_err());
    }

    #[test]
    fn a_folder_of_others_is_found_between_two_links() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        let link = |from: &str, to: &str| std::os::unix::fs::symlink(to, at(from)).unwrap();
        fs::create_dir(at("open")).unwrap();
        link("program", "open/step");
        link("open/step", "/bin/../bin/sh");
        link("circle", "circle");
        if !rustix::process::geteuid().is_root() {
            return assert!(find_entry_open_to_others(&at("program")).unwrap().is_some());
        }
        assert_eq!(find_entry_open_to_others(&at("program")).unwrap(), None);
        assert!(find_entry_open_to_others(&at("circle")).is_err());
        fs::set_permissions(at("open"), PermissionsExt::from_mode(0o777)).unwrap();
        assert!(find_entry_open_to_others(&at("program")).unwrap().unwrap().ends_with("open"));
    }

    #[test]
    fn a_file_that_others_could_read_is_closed_and_a_link_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("file");
        let link = dir.path().join("link");
        fs::write(&file, "kept").unwrap();
        fs::set_permissions(&file, PermissionsExt::from_mode(0o664)).unwrap();
        std::os::unix::fs::symlink(&file, &link).unwrap();
        assert!(open_private(&link, OpenOptions::new().append(true)).is_err());
        assert_eq!(mode(&file), 0o664);
        open_private(&file, OpenOptions::new().append(true)).unwrap();
        assert_eq!((mode(&file), fs::read_to_string(&file).unwrap().as_str()), (OWNER_FILE, "kept"));
        open_private(&dir.path().join("new"), OpenOptions::new().append(true).create(true)).unwrap();
        assert_eq!(mode(&dir.path().join("new")), OWNER_FILE);
    }
}
