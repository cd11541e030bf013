//! The permissions of files and folders that are made here. Knows none of them by name.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::{Component, Path, PathBuf};

use rustix::fs::{Mode, fchmod, fstat};

/// As many as the kernel follows in one path.
const MAX_LINKS: u32 = 40;

/// A folder that its owner alone enters.
pub const OWNER_ONLY: u32 = 0o700;
/// A folder that others pass through to what they know the name of; they cannot list it.
pub const PASS_THROUGH: u32 = 0o711;
/// A file for its owner alone.
pub const OWNER_FILE: u32 = 0o600;

/// Makes a folder with this mode, whatever the umask says. One that is there keeps its own. Missing folders above it
/// are made so that others can pass through them.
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

/// Makes a folder where it is missing, and lets others pass through it.
pub fn make_passable(folder: &Path) -> io::Result<()> {
    make_folder(folder, PASS_THROUGH)?;
    let mode = fs::metadata(folder)?.mode() & 0o7777;
    if mode & PASS_THROUGH == PASS_THROUGH {
        return Ok(());
    }
    fs::set_permissions(folder, PermissionsExt::from_mode(mode | PASS_THROUGH))
}

/// Opens a file for its owner alone. One that was there before is closed to others; a link is not followed, and whoever
/// else may open the file keeps nobody waiting here.
pub fn open_private(path: &Path, options: &mut OpenOptions) -> io::Result<File> {
    let file = options.mode(OWNER_FILE).custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK).open(path)?;
    // If the file system has no modes, or the file belongs to another account, it can still be used.
    let _ = restrict_mode(&file, OWNER_FILE);
    Ok(file)
}

/// Takes away what a file or folder allows beyond `most`; the mode that it had, if that was more.
pub fn restrict_mode(file: impl AsFd, most: u32) -> io::Result<Option<u32>> {
    let mode = fstat(&file)?.st_mode & 0o7777;
    // The bits above the permissions, such as the one for the group of new files, stay.
    let narrowed = mode & (most | 0o7000);
    if narrowed == mode {
        return Ok(None);
    }
    fchmod(&file, Mode::from_raw_mode(narrowed))?;
    Ok(Some(mode))
}

/// Gives a file the owner of another one.
pub fn copy_owner(file: &File, model: &File) -> io::Result<()> {
    let (own, wanted) = (file.metadata()?, model.metadata()?);
    if (own.uid(), own.gid()) == (wanted.uid(), wanted.gid()) {
        return Ok(());
    }
    fchown(file, Some(wanted.uid()), Some(wanted.gid()))
}

/// The first entry on the way to a file, through all links, that somebody but root can change.
pub fn find_entry_open_to_others(path: &Path) -> io::Result<Option<PathBuf>> {
    let (mut reached, mut rest, mut links) = (PathBuf::new(), std::path::absolute(path)?, 0);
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

/// Can nobody but root change this one entry? In a sticky folder others can only add their own.
fn is_changed_by_root_alone(path: &Path) -> io::Result<bool> {
    let about = path.symlink_metadata()?;
    let writers = if about.gid() == 0 { 0o002 } else { 0o022 };
    let is_sticky = about.is_dir() && about.mode() & 0o1000 != 0;
    Ok(about.uid() == 0 && (about.is_symlink() || is_sticky || about.mode() & writers == 0))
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
        let (above, folder) = (dir.path().join("a"), dir.path().join("a/b"));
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
        let (file, link) = (dir.path().join("file"), dir.path().join("link"));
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
