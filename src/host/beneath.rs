//! Safe access to a folder that other accounts may write to. Operations use the folder's descriptor and one name at a
//! time, so that neither a planted symlink nor a swapped folder can lead outside it. Does not know who owns the folder.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStringExt;
use std::path::{Component, Path, PathBuf};
use std::{io, thread};

use anyhow::Context;
use rustix::fs::{AtFlags, CWD, Dir, FileType, Gid, Mode, OFlags, Stat, Uid};
use rustix::io::Errno;

use crate::system::Account;

/// The longest path that programs can use (`PATH_MAX`).
const MAX_PATH_BYTES: usize = 4096;

/// A folder with more entries than this is not listed: their names are held in memory.
const MAX_ENTRIES: usize = 1_000_000;

/// How often new entries may appear in a folder during its removal before the removal fails.
const MAX_REFILLS: usize = 1000;

/// An open folder descriptor.
#[derive(Debug)]
pub struct OpenFolder(OwnedFd);

impl AsFd for OpenFolder {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

/// Checks that `name` is a single path component, other than `.` and `..`.
fn check_entry_name(name: &OsStr) -> io::Result<&OsStr> {
    let mut parts = Path::new(name).components();
    match (parts.next(), parts.next()) {
        (Some(Component::Normal(one)), None) if one.len() == name.len() => Ok(name),
        _ => Err(io::Error::new(io::ErrorKind::InvalidInput, format!("{} is no name", name.display()))),
    }
}

fn open_at(at: BorrowedFd<'_>, name: &OsStr, how: OFlags) -> io::Result<OwnedFd> {
    let how = how | OFlags::CLOEXEC | OFlags::NOCTTY | OFlags::NONBLOCK;
    Ok(rustix::fs::openat(at, name, how, Mode::RUSR | Mode::WUSR)?)
}

/// Returns the file type in a `stat` result.
pub fn file_type(about: &Stat) -> FileType {
    FileType::from_raw_mode(about.st_mode)
}

/// True if the error means that the entry was removed, or replaced by another kind, since it was seen.
pub fn is_gone(error: &io::Error) -> bool {
    let errno = Errno::from_io_error(error);
    matches!(errno, Some(Errno::NOENT | Errno::NOTDIR | Errno::LOOP))
}

/// Removes an entry. If it is a non-empty folder, opens and returns it instead.
fn remove_or_open(at: &OpenFolder, name: &OsStr) -> io::Result<Option<OpenFolder>> {
    match rustix::fs::unlinkat(at, name, AtFlags::empty()) {
        Ok(()) | Err(Errno::NOENT) => return Ok(None),
        Err(error) => match at.stat_entry(name) {
            Ok(stat) if file_type(&stat) == FileType::Directory => {}
            _ => return Err(error.into()),
        },
    }
    match rustix::fs::unlinkat(at, name, AtFlags::REMOVEDIR) {
        Ok(()) | Err(Errno::NOENT) => Ok(None),
        Err(_) => at.open_folder(name).map(Some),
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
fn access_files_as(account: &Account) -> io::Result<()> {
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
        let made = self.open_folder(name)?;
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

    /// Returns this folder's metadata.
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
    /// during the walk are skipped.
    pub fn visit_tree(
        &self,
        mut visit: impl FnMut(&OpenFolder, &Path, &Stat) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let mut pending = vec![PathBuf::new()];
        while let Some(at) = pending.pop() {
            let read = self.open_below(&at).and_then(|folder| Ok((folder.read_names()?, folder)));
            let (names, folder) = match read {
                Err(error) if is_gone(&error) && !at.as_os_str().is_empty() => continue,
                read => read.with_context(|| format!("cannot list {}", at.display()))?,
            };
            for name in names {
                let Ok(stat) = folder.stat_entry(&name) else { continue };
                let path = at.join(name);
                anyhow::ensure!(path.as_os_str().len() < MAX_PATH_BYTES, "{} lies too deep", at.display());
                visit(&folder, &path, &stat)?;
                if file_type(&stat) == FileType::Directory {
                    pending.push(path);
                }
            }
        }
        Ok(())
    }

    /// Moves an entry to another folder or within this one, replacing a file or an empty folder at the destination.
    pub fn rename(&self, name: impl AsRef<OsStr>, to: &OpenFolder, new: impl AsRef<OsStr>) -> io::Result<()> {
        Ok(rustix::fs::renameat(self, check_entry_name(name.as_ref())?, to, check_entry_name(new.as_ref())?)?)
    }

    /// Removes an entry recursively, if it exists. The number of open descriptors does not grow with the depth.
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

    /// Removes everything in this folder.
    fn remove_contents(self) -> io::Result<()> {
        // The device and inode of each ancestor. They are checked on the way back up, because the current folder may
        // have been moved meanwhile.
        let mut ancestors: Vec<(u64, u64, OsString)> = Vec::new();
        let mut current = self;
        let mut refills = 0;
        loop {
            // Take ownership, so that the previous owner cannot keep adding entries. Without root the folder already
            // belongs to this account, but must be writable before its entries can be removed.
            let _ =
                current.set_owner(rustix::process::geteuid().as_raw(), rustix::process::getegid().as_raw());
            let _ = current.set_mode(0o700);
            if let Some((inner, name)) = current.remove_until_folder()? {
                let stat = current.stat()?;
                ancestors.push((stat.st_dev, stat.st_ino, name));
                current = inner;
                continue;
            }
            let Some((device, inode, name)) = ancestors.pop() else { return Ok(()) };
            let parent =
                Self(open_at(current.as_fd(), OsStr::new(".."), OFlags::RDONLY | OFlags::DIRECTORY)?);
            let stat = parent.stat()?;
            if (stat.st_dev, stat.st_ino) != (device, inode) {
                return Err(io::Error::other("it is moved while it is removed"));
            }
            current = parent;
            match remove_empty(&current, &name) {
                Err(error) if error.kind() == io::ErrorKind::DirectoryNotEmpty && refills < MAX_REFILLS => {
                    refills += 1;
                }
                removed => removed?,
            }
        }
    }

    /// Removes entries up to the first non-empty folder, and returns that folder.
    fn remove_until_folder(&self) -> io::Result<Option<(Self, OsString)>> {
        for entry in Dir::read_from(self)? {
            let name = OsString::from_vec(entry?.file_name().to_bytes().to_vec());
            if name != "."
                && name != ".."
                && let Some(folder) = remove_or_open(self, &name)?
            {
                return Ok(Some((folder, name)));
            }
        }
        Ok(None)
    }

    /// Changes this folder's owner and group.
    pub fn set_owner(&self, uid: u32, gid: u32) -> io::Result<()> {
        Ok(rustix::fs::fchown(self, Some(Uid::from_raw(uid)), Some(Gid::from_raw(gid)))?)
    }

    /// Sets this folder's permissions.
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
    fn a_tree_is_removed_however_deep_it_is() {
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
        assert!(folder.visit_tree(|_, _, _| Ok(())).unwrap_err().to_string().contains("too deep"));
        // As little as the guard's thread has.
        let small = thread::Builder::new().stack_size(256 * 1024);
        small.spawn(move || folder.remove_all("tree").unwrap()).unwrap().join().unwrap();
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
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
