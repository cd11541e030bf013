//! Limits what a program can read, with Landlock or with mounts that only the program sees. Both need Linux 5.14.

use std::ffi::CString;
use std::io;
use std::os::fd::{AsFd, AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::ptr::null;

use rustix::fs::{Mode, OFlags, fstat, open, stat};

const LANDLOCK_READ_FILE: u64 = 4;
const LANDLOCK_PATH_BENEATH: u32 = 1;
const OPEN_TREE_CLONE: i32 = 1;
const MOVE_MOUNT_FROM_DESCRIPTOR: u32 = 4;
/// `AT_EMPTY_PATH` and `AT_RECURSIVE`.
const WHOLE_TREE: i32 = 0x1000 | 0x8000;
/// A `mount_attr` that sets `RDONLY`, `NODEV` and `NOSYMFOLLOW`, and makes the mount private.
const SEALED_MOUNT: [u64; 4] = [0x1 | 0x4 | 0x20_0000, 0, 1 << 18, 0];

fn check_call(result: libc::c_long) -> io::Result<RawFd> {
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(result as RawFd) }
}

/// Lets a program list a folder and see the metadata in it, but open only chosen files there.
pub struct ReadBarrier(OwnedFd);

#[expect(unsafe_code, reason = "rustix does not wrap Landlock")]
impl ReadBarrier {
    /// Landlock can only allow, so this allows everything beside the way to the folder.
    pub fn around(folder: &Path) -> io::Result<Self> {
        let handled = LANDLOCK_READ_FILE;
        // SAFETY: the kernel reads eight bytes, and returns a new descriptor.
        let barrier = Self(unsafe {
            let made = libc::syscall(libc::SYS_landlock_create_ruleset, &raw const handled, 8_usize, 0);
            OwnedFd::from_raw_fd(check_call(made)?)
        });
        let folder = folder.canonicalize()?;
        // Rules hold for inodes, and a bind mount can give a folder on the way a second name.
        let way = folder.ancestors().map(|path| stat(path).map(|found| (found.st_dev, found.st_ino)));
        let way = way.collect::<Result<Vec<_>, _>>()?;
        for parent in folder.ancestors().skip(1) {
            for entry in parent.read_dir()? {
                let how = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
                if let Ok(opened) = open(entry?.path(), how, Mode::empty())
                    && fstat(&opened).is_ok_and(|found| !way.contains(&(found.st_dev, found.st_ino)))
                {
                    let _else_it_stays_closed = barrier.allow(&opened);
                }
            }
        }
        Ok(barrier)
    }

    pub fn allow(&self, entry: &impl AsFd) -> io::Result<()> {
        let mut rule = [0_u8; 12];
        rule[..8].copy_from_slice(&LANDLOCK_READ_FILE.to_ne_bytes());
        rule[8..].copy_from_slice(&entry.as_fd().as_raw_fd().to_ne_bytes());
        // SAFETY: the kernel reads a packed structure of these twelve bytes.
        let added = unsafe {
            libc::syscall(
                libc::SYS_landlock_add_rule,
                self.0.as_raw_fd(),
                LANDLOCK_PATH_BENEATH,
                rule.as_ptr(),
                0,
            )
        };
        check_call(added).map(drop)
    }

    /// The program does not start unless the barrier holds.
    pub fn impose_on(&self, command: &mut Command) -> io::Result<()> {
        let rules = self.0.try_clone()?;
        // SAFETY: the closure makes two system calls, which take no lock and allocate no memory.
        unsafe {
            command.pre_exec(move || {
                rustix::thread::set_no_new_privs(true)?;
                check_call(libc::syscall(libc::SYS_landlock_restrict_self, rules.as_raw_fd(), 0)).map(drop)
            });
        }
        Ok(())
    }
}

/// A read-only view of a folder or file, in which no link is followed and no device opens. Only root can make one.
pub struct SealedMount(OwnedFd);

#[expect(unsafe_code, reason = "rustix does not wrap all calls for mounts")]
impl SealedMount {
    pub fn of_entry(entry: &impl AsFd) -> io::Result<Self> {
        let how = OPEN_TREE_CLONE | WHOLE_TREE | libc::O_CLOEXEC;
        let sealed = SEALED_MOUNT;
        // SAFETY: the kernel reads an empty string and the array, whose size it is told. The descriptor is new.
        unsafe {
            let opened = libc::syscall(libc::SYS_open_tree, entry.as_fd().as_raw_fd(), c"".as_ptr(), how);
            let tree = OwnedFd::from_raw_fd(check_call(opened)?);
            check_call(libc::syscall(
                libc::SYS_mount_setattr,
                tree.as_raw_fd(),
                c"".as_ptr(),
                WHOLE_TREE,
                sealed.as_ptr(),
                size_of_val(&sealed),
            ))?;
            Ok(Self(tree))
        }
    }

    /// Mounts the view on `place` for this program alone, so that no crash leaves it behind.
    pub fn show_to(self, command: &mut Command, place: &Path) -> io::Result<()> {
        let place = CString::new(place.as_os_str().as_bytes())?;
        let Self(tree) = self;
        // SAFETY: the closure makes three system calls with strings that it owns. They take no lock and allocate no memory.
        unsafe {
            command.pre_exec(move || {
                check_call(libc::unshare(libc::CLONE_NEWNS).into())?;
                check_call(
                    libc::mount(null(), c"/".as_ptr(), null(), libc::MS_REC | libc::MS_SLAVE, null()).into(),
                )?;
                let moved = libc::syscall(
                    libc::SYS_move_mount,
                    tree.as_raw_fd(),
                    c"".as_ptr(),
                    libc::AT_FDCWD,
                    place.as_ptr(),
                    MOVE_MOUNT_FROM_DESCRIPTOR,
                );
                check_call(moved).map(drop)
            });
        }
        Ok(())
    }
}
