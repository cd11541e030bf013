//! Safe access to a folder that other accounts may write to. Operations use the folder's descriptor and one name at a
//! time, so that neither a planted symlink nor a swapped folder can lead outside it. Does not know who owns the folder.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Path, PathBuf};
use std::{io, thread};

use anyhow::Context;
use rustix::fs::{AtFlags, CWD, Dir, FileType, Gid, Mode, OFlags, Stat, Uid};
use rustix::io::Errno;

use crate::folder_cursor::FolderCursor;
use crate::system::Account;

/// A longer path is shortened in messages, so that the reason after it is not cut off.
const MAX_SHOWN_CHARS: usize = 200;

/// A folder with more entries than this is not listed: their names are held in memory.
const MAX_ENTRIES: usize = 1_000_000;

/// How often new entries may appear in a folder during its removal before the removal fails.
const MAX_REFILLS: usize = 1000;

#[derive(Debug)]
pub struct OpenFolder(OwnedFd);

impl AsFd for OpenFolder {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

/// Checks that `name` is a single path component, other than `.` and `..`.
fn check_entry_name(name: &OsStr) -> io::Result<&OsStr> {
    let bytes = name.as_bytes();
    if matches!(bytes, b"" | b"." | b"..") || bytes.contains(&b'/') {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, format!("{} is no name", name.display())));
    }
    Ok(name)
}

fn open_at(at: BorrowedFd<'_>, name: &OsStr, how: OFlags) -> io::Result<OwnedFd> {
    let how = how | OFlags::CLOEXEC | OFlags::NOCTTY | OFlags::NONBLOCK;
    Ok(rustix::fs::openat(at, name, how, Mode::RUSR | Mode::WUSR)?)
}

pub fn file_type(about: &Stat) -> FileType {
    FileType::from_raw_mode(about.st_mode)
}

/// True if the error means that the entry was removed, or replaced by another kind, since it was seen.
pub fn is_gone(error: &io::Error) -> bool {
    let errno = Errno::from_io_error(error);
    matches!(errno, Some(Errno::NOENT | Errno::NOTDIR | Errno::LOOP))
}

/// Returns `None` if the entry [is gone](is_gone). Every other error stays an error: an entry that cannot be read still
/// exists.
pub fn unless_gone<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Ok(found) => Ok(Some(found)),
        Err(error) if is_gone(&error) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Returns a path as one line of a message. A service chooses its file names, so they may hold any bytes.
pub fn show_path(path: &Path) -> String {
    let mut shown = Vec::new();
    for chunk in path.as_os_str().as_bytes().utf8_chunks() {
        for letter in chunk.valid().chars() {
            if letter.is_control() {
                shown.extend(letter.escape_default());
            } else {
                shown.push(letter);
            }
        }
        shown.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    if shown.is_empty() {
        shown.push('.');
    }
    if shown.len() > MAX_SHOWN_CHARS {
        shown.splice(MAX_SHOWN_CHARS / 2..shown.len() - MAX_SHOWN_CHARS / 2, "...".chars());
    }
    shown.into_iter().collect()
}

/// Removes an entry. If it is a non-empty folder, opens and returns it instead.
fn remove_or_open(at: &OpenFolder, name: &OsStr) -> io::Result<Option<OpenFolder>> {
    match rustix::fs::unlinkat(at, name, AtFlags::empty()) {
        Ok(()) | Err(Errno::NOENT) => return Ok(None),
        Err(Errno::ISDIR) => {}
        // The rights to `at` are checked before the entry's type. A folder in it can still be emptied.
        Err(Errno::ACCESS | Errno::PERM) if file_type(&at.stat_entry(name)?) == FileType::Directory => {}
        Err(error) => return Err(error.into()),
    }
    match rustix::fs::unlinkat(at, name, AtFlags::REMOVEDIR) {
        Ok(()) | Err(Errno::NOENT) => Ok(None),
        Err(Errno::NOTEMPTY | Errno::EXIST | Errno::ACCESS | Errno::PERM) => {
            at.open_own_folder(name).map(Some)
        }
        // What is mounted here may be anybody's data, and the folder could not be removed even if it were empty.
        Err(Errno::BUSY) => {
            let why = format!("{} is a mount point; unmount it", show_path(Path::new(name)));
            Err(io::Error::new(io::ErrorKind::ResourceBusy, why))
        }
        Err(error) => Err(error.into()),
    }
}

fn remove_empty(at: &OpenFolder, name: &OsStr) -> io::Result<()> {
    match rustix::fs::unlinkat(at, name, AtFlags::REMOVEDIR) {
        Ok(()) | Err(Errno::NOENT) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Makes this thread access files with the account's permissions. Only its groups and filesystem ids change, so the
/// account can neither signal nor trace the thread.
#[expect(unsafe_code, reason = "a thread's rights to files are set only through the C library")]
pub fn access_files_as(account: &Account) -> io::Result<()> {
    let groups: Vec<Gid> = account.groups.iter().map(|gid| Gid::from_raw(*gid)).collect();
    rustix::thread::set_thread_groups(&groups)?;
    // SAFETY: both calls take a number and affect only this thread. They return the previous id, so a second call shows
    // whether the first succeeded.
    let seen = unsafe {
        libc::setfsgid(account.gid);
        libc::setfsuid(account.uid);
        (libc::setfsgid(account.gid), libc::setfsuid(account.uid))
    };
    if seen == (account.gid.cast_signed(), account.uid.cast_signed()) {
        Ok(())
    } else {
        Err(io::Error::other(format!("cannot see files as {}", account.name)))
    }
}

impl OpenFolder {
    /// Opens a folder by its path. Symlinks are followed, so the caller must ensure that no other account can change
    /// any part of the path.
    pub fn open(path: &Path) -> io::Result<Self> {
        open_at(CWD, path.as_os_str(), OFlags::RDONLY | OFlags::DIRECTORY).map(Self)
    }

    /// Opens a folder in this one; a link is an error.
    pub fn open_folder(&self, name: impl AsRef<OsStr>) -> io::Result<Self> {
        let how = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW;
        open_at(self.as_fd(), check_entry_name(name.as_ref())?, how).map(Self)
    }

    /// Like [`Self::open_folder`], but first opens the folder to its owner if its mode keeps this account out.
    pub fn open_own_folder(&self, name: impl AsRef<OsStr>) -> io::Result<Self> {
        let name = check_entry_name(name.as_ref())?;
        match self.open_folder(name) {
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {}
            opened => return opened,
        }
        // A change of mode by name would follow a link that has replaced the folder meanwhile.
        let closed = Self(open_at(self.as_fd(), name, OFlags::PATH | OFlags::DIRECTORY | OFlags::NOFOLLOW)?);
        rustix::fs::chmod(closed.descriptor_path(), Mode::RWXU)?;
        self.open_folder(name)
    }

    /// Opens the folder that holds this one now, and fails unless it has this device and inode. This folder may have
    /// been moved since it was entered.
    pub(crate) fn open_parent(&self, expected: (u64, u64)) -> io::Result<Self> {
        let parent = Self(open_at(self.as_fd(), OsStr::new(".."), OFlags::RDONLY | OFlags::DIRECTORY)?);
        let stat = parent.stat()?;
        if (stat.st_dev, stat.st_ino) != expected {
            return Err(io::Error::other("the folder was moved meanwhile"));
        }
        Ok(parent)
    }

    /// A short path that leads to this folder while it is open, for system calls that take no descriptor.
    pub fn descriptor_path(&self) -> PathBuf {
        format!("/proc/self/fd/{}", self.0.as_raw_fd()).into()
    }

    /// Opens the folder that a link in this one leads to, wherever that is.
    pub fn open_link(&self, name: impl AsRef<OsStr>) -> io::Result<Self> {
        open_at(self.as_fd(), check_entry_name(name.as_ref())?, OFlags::RDONLY | OFlags::DIRECTORY).map(Self)
    }

    /// Opens the folder that a symlink in this one points to, if the account could reach it. The kernel checks the
    /// account's permissions at each step.
    pub fn open_link_as(&self, name: impl AsRef<OsStr>, account: &Account) -> io::Result<Self> {
        let name = check_entry_name(name.as_ref())?;
        // Filesystem ids are per thread, so a temporary thread confines the change.
        let follow = || {
            access_files_as(account)?;
            self.open_link(name)
        };
        thread::scope(|scope| {
            scope.spawn(follow).join().unwrap_or_else(|_| Err(io::Error::other("its thread ended")))
        })
    }

    /// Opens a folder any number of steps below this one, or this one.
    pub fn open_below(&self, path: &Path) -> io::Result<Self> {
        let mut folder = Self(self.0.try_clone()?);
        for part in path.components() {
            folder = folder.open_folder(part.as_os_str())?;
        }
        Ok(folder)
    }

    /// Creates a subfolder with exactly this mode, regardless of the umask.
    pub fn create_folder(&self, name: impl AsRef<OsStr>, mode: u32) -> io::Result<Self> {
        rustix::fs::mkdirat(self, check_entry_name(name.as_ref())?, Mode::RWXU)?;
        // A default access list of this folder can leave the owner of the new one without any rights.
        let made = self.open_own_folder(name)?;
        made.set_mode(mode)?;
        Ok(made)
    }

    /// Opens a file in this folder for reading. Never blocks, even if the entry is a FIFO or a device.
    pub fn open_file(&self, name: impl AsRef<OsStr>) -> io::Result<File> {
        open_at(self.as_fd(), check_entry_name(name.as_ref())?, OFlags::RDONLY | OFlags::NOFOLLOW)
            .map(File::from)
    }

    /// Creates a file in this folder that only this account can access. Fails if the name exists.
    pub fn create_file(&self, name: impl AsRef<OsStr>) -> io::Result<File> {
        let how = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL;
        open_at(self.as_fd(), check_entry_name(name.as_ref())?, how).map(File::from)
    }

    /// Opens a socket in this folder as an `O_PATH` descriptor. `/proc/self/fd` then leads to that socket, even if its
    /// name is reused.
    pub fn open_socket(&self, name: impl AsRef<OsStr>) -> io::Result<OwnedFd> {
        let found = open_at(self.as_fd(), check_entry_name(name.as_ref())?, OFlags::PATH | OFlags::NOFOLLOW)?;
        match file_type(&rustix::fs::fstat(&found)?) {
            FileType::Socket => Ok(found),
            _ => Err(io::Error::other("it is no socket")),
        }
    }

    pub fn stat(&self) -> io::Result<Stat> {
        Ok(rustix::fs::fstat(self)?)
    }

    /// Returns an entry's metadata, without following a symlink.
    pub fn stat_entry(&self, name: impl AsRef<OsStr>) -> io::Result<Stat> {
        Ok(rustix::fs::statat(self, check_entry_name(name.as_ref())?, AtFlags::SYMLINK_NOFOLLOW)?)
    }

    /// The names of all entries; an error if they are too many.
    pub fn read_names(&self) -> io::Result<Vec<OsString>> {
        let mut names = Vec::new();
        for entry in Dir::read_from(self)? {
            let name = entry?.file_name().to_bytes().to_vec();
            if name != b"." && name != b".." {
                if names.len() >= MAX_ENTRIES {
                    return Err(io::Error::other(format!("it has more than {MAX_ENTRIES} entries")));
                }
                names.push(OsString::from_vec(name));
            }
        }
        Ok(names)
    }

    /// Visits each entry below this folder with its relative path, parents before children. Entries that disappear
    /// during the walk are skipped. An entry that cannot be read ends the walk with an error that names it.
    pub fn visit_tree(
        &self,
        mut visit: impl FnMut(&OpenFolder, &Path, &Stat) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        self.visit_branches(|folder, path, stat| visit(folder, path, stat).map(|()| true))
    }

    /// Like [`Self::visit_tree`], but enters a folder only if `visit` returns true for it.
    pub fn visit_branches(
        &self,
        mut visit: impl FnMut(&OpenFolder, &Path, &Stat) -> anyhow::Result<bool>,
    ) -> anyhow::Result<()> {
        let unreadable = |path: &Path| format!("cannot read {}", show_path(path));
        let mut cursor = FolderCursor::new(self)?;
        let mut path = PathBuf::new();
        // For each folder from this one down to the current one, the names that are still to be visited.
        let mut pending = vec![self.read_names().with_context(|| unreadable(&path))?];
        while let Some(names) = pending.last_mut() {
            let Some(name) = names.pop() else {
                pending.pop();
                if !pending.is_empty() {
                    cursor.leave().with_context(|| unreadable(&path))?;
                    path.pop();
                }
                continue;
            };
            path.push(&name);
            let stat = unless_gone(cursor.current().stat_entry(&name)).with_context(|| unreadable(&path))?;
            if let Some(stat) = stat {
                let is_wanted = visit(cursor.current(), &path, &stat)?;
                if is_wanted
                    && file_type(&stat) == FileType::Directory
                    && unless_gone(cursor.enter(&name)).with_context(|| unreadable(&path))?.is_some()
                {
                    let names =
                        unless_gone(cursor.current().read_names()).with_context(|| unreadable(&path))?;
                    pending.push(names.unwrap_or_default());
                    continue;
                }
            }
            path.pop();
        }
        Ok(())
    }

    /// Moves an entry to another folder or within this one, replacing a file or an empty folder at the destination.
    pub fn rename(&self, name: impl AsRef<OsStr>, to: &OpenFolder, new: impl AsRef<OsStr>) -> io::Result<()> {
        Ok(rustix::fs::renameat(self, check_entry_name(name.as_ref())?, to, check_entry_name(new.as_ref())?)?)
    }

    /// Removes an entry recursively, if it exists. Fails at a mount point, and leaves what is mounted there as it is.
    /// The number of open descriptors does not grow with the depth.
    pub fn remove_all(&self, name: impl AsRef<OsStr>) -> io::Result<()> {
        let name = check_entry_name(name.as_ref())?;
        match remove_or_open(self, name)? {
            None => Ok(()),
            Some(folder) => {
                folder.remove_contents()?;
                remove_empty(self, name)
            }
        }
    }

    fn remove_contents(&self) -> io::Result<()> {
        let mut cursor = FolderCursor::new(self)?;
        // For each folder from this one down to the current one, the folders in it that are still to be emptied.
        let mut pending = vec![self.remove_all_but_full_folders()?];
        let mut refills = 0;
        while let Some(names) = pending.last_mut() {
            if let Some(name) = names.pop() {
                if let Some(folder) = remove_or_open(cursor.current(), &name)? {
                    pending.push(folder.remove_all_but_full_folders()?);
                    cursor.enter_opened(&name, folder)?;
                }
                continue;
            }
            pending.pop();
            let (Some(siblings), Some(name)) = (pending.last_mut(), cursor.path().file_name()) else { break };
            let name = name.to_owned();
            cursor.leave()?;
            match remove_empty(cursor.current(), &name) {
                Err(error) if error.kind() == io::ErrorKind::DirectoryNotEmpty && refills < MAX_REFILLS => {
                    refills += 1;
                    siblings.push(name);
                }
                removed => removed?,
            }
        }
        Ok(())
    }

    /// Removes the files and empty folders in this one, and returns the names of the other folders.
    fn remove_all_but_full_folders(&self) -> io::Result<Vec<OsString>> {
        // Take ownership, so that the previous owner cannot keep adding entries. Without root the folder already
        // belongs to this account, but must be writable before its entries can be removed.
        let owned = self.set_owner(rustix::process::geteuid().as_raw(), rustix::process::getegid().as_raw());
        for outcome in [owned, self.set_mode(0o700)] {
            match outcome.as_ref().map_err(Errno::from_io_error) {
                // Another account's folder, or a file system without owners, may allow the removal all the same. A
                // full disk or quota may refuse the change, and the removal is what makes room.
                Err(Some(Errno::PERM | Errno::ACCESS | Errno::INVAL | Errno::NOTSUP | Errno::NOSYS)) => {}
                Err(Some(Errno::NOSPC | Errno::DQUOT)) => {}
                _ => outcome?,
            }
        }
        let mut full = Vec::new();
        for entry in Dir::read_from(self)? {
            let name = OsString::from_vec(entry?.file_name().to_bytes().to_vec());
            if name != "." && name != ".." && remove_or_open(self, &name)?.is_some() {
                full.push(name);
            }
        }
        Ok(full)
    }

    pub fn set_owner(&self, uid: u32, gid: u32) -> io::Result<()> {
        Ok(rustix::fs::fchown(self, Some(Uid::from_raw(uid)), Some(Gid::from_raw(gid)))?)
    }

    pub fn set_mode(&self, mode: u32) -> io::Result<()> {
        Ok(rustix::fs::fchmod(self, Mode::from_raw_mode(mode))?)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::{PermissionsExt, symlink};

    use super::*;

    #[test]
    fn no_link_is_followed_and_no_name_leads_out() {
        let dir = tempfile::tempdir().unwrap();
        let victim = dir.path().join("victim");
        let own = dir.path().join("own");
        fs::create_dir_all(victim.join("inner")).unwrap();
        fs::write(victim.join("file"), "").unwrap();
        fs::create_dir(&own).unwrap();
        symlink(&victim, own.join("link")).unwrap();
        symlink(victim.join("file"), own.join("file")).unwrap();
        let folder = OpenFolder::open(&own).unwrap();
        assert!(folder.open_folder("link").is_err() && folder.open_below(Path::new("link/inner")).is_err());
        assert!(folder.open_file("file").is_err() && folder.create_file("file").is_err());
        for name in ["..", ".", "", "/", "../victim", "link/inner", "link/"] {
            assert!(folder.open_folder(name).is_err() && folder.remove_all(name).is_err(), "{name:?}");
            assert!(folder.create_folder(name, 0o700).is_err(), "{name:?}");
        }
        let mut seen = Vec::new();
        let mut see = |path: &Path| seen.push(path.to_owned());
        folder
            .visit_tree(|_, path, _| {
                see(path);
                Ok(())
            })
            .unwrap();
        seen.sort();
        assert_eq!(seen, [Path::new("file"), Path::new("link")]);
        folder.remove_all("link").unwrap();
        assert!(victim.join("inner").exists() && !own.join("link").exists());
    }

    #[test]
    fn a_tree_is_visited_and_removed_however_deep_it_is() {
        // Some disks take long for each folder.
        let memory = Path::new("/dev/shm");
        let dir = if memory.is_dir() { tempfile::tempdir_in(memory) } else { tempfile::tempdir() }.unwrap();
        let folder = OpenFolder::open(dir.path()).unwrap();
        let mut inner = folder.create_folder("tree", 0o700).unwrap();
        for _ in 0..20_000 {
            inner.create_file("file").unwrap();
            inner = inner.create_folder("deeper", 0o700).unwrap();
        }
        drop(inner);
        let mut count = 0;
        let visited = folder.visit_tree(|_, _, _| {
            count += 1;
            Ok(())
        });
        visited.unwrap();
        assert_eq!(count, 40_001);
        // As little as the guard's thread has.
        let small = thread::Builder::new().stack_size(256 * 1024);
        small.spawn(move || folder.remove_all("tree").unwrap()).unwrap().join().unwrap();
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
    }

    #[test]
    fn a_path_is_shown_as_one_short_line() {
        assert_eq!(
            show_path(Path::new(OsStr::from_bytes(b"a\n\x1b/\xff\xc3\xa4"))),
            "a\\n\\u{1b}/\\xff\u{e4}"
        );
        let shown = show_path(Path::new(&format!("first/{}last", "deeper/".repeat(1_000))));
        assert!(shown.starts_with("first/") && shown.ends_with("/last") && shown.len() < 210, "{shown}");
    }

    #[test]
    fn folders_that_may_not_be_written_to_are_removed_too() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir_all(dir.path().join("a/b/c")).unwrap();
        for path in ["a/b/c", "a/b", "a"] {
            fs::set_permissions(dir.path().join(path), fs::Permissions::from_mode(0o500)).unwrap();
        }
        OpenFolder::open(dir.path()).unwrap().remove_all("a").unwrap();
        assert!(!dir.path().join("a").exists());
    }
}
