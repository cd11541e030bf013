//! A folder that others may write to, held open. What is done in it goes by its descriptor and one name at a time, so
//! that neither a link put there nor a folder swapped meanwhile leads out of it. Does not know whose it is.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStringExt;
use std::path::{Component, Path, PathBuf};
use std::thread;

use anyhow::Context;
use rustix::fs::{AtFlags, CWD, Dir, FileType, Gid, Mode, OFlags, Stat, Uid};
use rustix::io::Errno;

use crate::host::Account;

/// No program names anything by a longer path.
const MAX_PATH_BYTES: usize = 4096;

/// A folder with more entries than this is not listed: their names are held in memory.
const MAX_ENTRIES: usize = 1_000_000;

/// How often something new may turn up in a folder that is being removed.
const MAX_REFILLS: usize = 1000;

/// A folder.
#[derive(Debug)]
pub struct OpenFolder(OwnedFd);

impl AsFd for OpenFolder {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

/// A name that stands for an entry of the folder itself.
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

/// Of what kind an entry is.
pub fn file_type(about: &Stat) -> FileType {
    FileType::from_raw_mode(about.st_mode)
}

/// Did it go, or become something else, since it was seen?
pub fn is_gone(error: &io::Error) -> bool {
    let errno = Errno::from_io_error(error);
    matches!(errno, Some(Errno::NOENT | Errno::NOTDIR | Errno::LOOP))
}

/// Removes an entry, unless it is a folder that holds something: then that one is opened.
fn remove_or_open(at: &OpenFolder, name: &OsStr) -> io::Result<Option<OpenFolder>> {
    match rustix::fs::unlinkat(at, name, AtFlags::empty()) {
        Ok(()) | Err(Errno::NOENT) => return Ok(None),
        Err(error) => match at.stat_entry(name) {
            Ok(about) if file_type(&about) == FileType::Directory => {}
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

/// From here on this thread gets to files as that account does. Nothing else of it changes hands: the account can
/// neither signal nor trace it.
#[expect(unsafe_code, reason = "a thread's rights to files are set only through the C library")]
fn access_files_as(account: &Account) -> io::Result<()> {
    let groups: Vec<Gid> = account.groups.iter().map(|gid| Gid::from_raw(*gid)).collect();
    rustix::thread::set_thread_groups(&groups)?;
    // SAFETY: both take a number and concern this thread alone. They tell what was before, so that a second call tells
    // whether the first had its way.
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
    /// Opens a folder by its path. Links are followed: nobody but this node's account may be able to change the way to
    /// it.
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

    /// Opens the folder that a link in this one leads to, if that account could go there itself: the system judges each
    /// step.
    pub fn open_link_as(&self, name: impl AsRef<OsStr>, account: &Account) -> io::Result<Self> {
        let name = check_entry_name(name.as_ref())?;
        // These rights are a thread's own, and end with it.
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

    /// Makes a folder in this one, with that mode whatever the umask says.
    pub fn create_folder(&self, name: impl AsRef<OsStr>, mode: u32) -> io::Result<Self> {
        rustix::fs::mkdirat(self, check_entry_name(name.as_ref())?, Mode::RWXU)?;
        let made = self.open_folder(name)?;
        made.set_mode(mode)?;
        Ok(made)
    }

    /// Opens a file in this folder for reading. It never waits, whatever is there instead.
    pub fn open_file(&self, name: impl AsRef<OsStr>) -> io::Result<File> {
        open_at(self.as_fd(), check_entry_name(name.as_ref())?, OFlags::RDONLY | OFlags::NOFOLLOW)
            .map(File::from)
    }

    /// Makes a file in this folder, for this account alone; one that is there is an error.
    pub fn create_file(&self, name: impl AsRef<OsStr>) -> io::Result<File> {
        let how = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL;
        open_at(self.as_fd(), check_entry_name(name.as_ref())?, how).map(File::from)
    }

    /// A socket in this folder, as it lies there: `/proc/self/fd` leads to it, whatever gets its name later.
    pub fn open_socket(&self, name: impl AsRef<OsStr>) -> io::Result<OwnedFd> {
        let found = open_at(self.as_fd(), check_entry_name(name.as_ref())?, OFlags::PATH | OFlags::NOFOLLOW)?;
        match file_type(&rustix::fs::fstat(&found)?) {
            FileType::Socket => Ok(found),
            _ => Err(io::Error::other("it is no socket")),
        }
    }

    /// What is known of this folder.
    pub fn stat(&self) -> io::Result<Stat> {
        Ok(rustix::fs::fstat(self)?)
    }

    /// What is known of an entry, also of a link itself.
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

    /// Shows each entry below this folder with its path from here; a folder comes before what is in it. What is gone
    /// before it was looked at is left out.
    pub fn visit_tree(
        &self,
        mut see: impl FnMut(&OpenFolder, &Path, &Stat) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let mut due = vec![PathBuf::new()];
        while let Some(at) = due.pop() {
            let read = self.open_below(&at).and_then(|folder| Ok((folder.read_names()?, folder)));
            let (names, folder) = match read {
                Err(error) if is_gone(&error) && !at.as_os_str().is_empty() => continue,
                read => read.with_context(|| format!("cannot list {}", at.display()))?,
            };
            for name in names {
                let Ok(about) = folder.stat_entry(&name) else { continue };
                let path = at.join(name);
                anyhow::ensure!(path.as_os_str().len() < MAX_PATH_BYTES, "{} lies too deep", at.display());
                see(&folder, &path, &about)?;
                if file_type(&about) == FileType::Directory {
                    due.push(path);
                }
            }
        }
        Ok(())
    }

    /// Moves an entry to a folder, which may be this one, in place of a file or an empty folder there.
    pub fn rename(&self, name: impl AsRef<OsStr>, to: &OpenFolder, new: impl AsRef<OsStr>) -> io::Result<()> {
        Ok(rustix::fs::renameat(self, check_entry_name(name.as_ref())?, to, check_entry_name(new.as_ref())?)?)
    }

    /// Removes an entry with all that is below it, if it is there. Two folders are open at a time, however deep it
    /// goes.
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
        // The way back up, by what each folder was: the one that is left may have been moved meanwhile.
        let mut above: Vec<(u64, u64, OsString)> = Vec::new();
        let (mut here, mut refills) = (self, 0);
        loop {
            // Whoever it belongs to could go on filling it. Without root's rights it is this account's, which cannot
            // remove anything from a folder that it may not write to.
            let _ = here.set_owner(rustix::process::geteuid().as_raw(), rustix::process::getegid().as_raw());
            let _ = here.set_mode(0o700);
            if let Some((inner, name)) = here.remove_until_folder()? {
                let about = here.stat()?;
                above.push((about.st_dev, about.st_ino, name));
                here = inner;
                continue;
            }
            let Some((device, inode, name)) = above.pop() else { return Ok(()) };
            let up = Self(open_at(here.as_fd(), OsStr::new(".."), OFlags::RDONLY | OFlags::DIRECTORY)?);
            let about = up.stat()?;
            if (about.st_dev, about.st_ino) != (device, inode) {
                return Err(io::Error::other("it is moved while it is removed"));
            }
            here = up;
            match remove_empty(&here, &name) {
                Err(error) if error.kind() == io::ErrorKind::DirectoryNotEmpty && refills < MAX_REFILLS => {
                    refills += 1;
                }
                removed => removed?,
            }
        }
    }

    /// Removes what can be removed at once, up to the first folder that holds something: that one.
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

    /// Gives this folder to an account and a group.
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
        let (victim, own) = (dir.path().join("victim"), dir.path().join("own"));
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
