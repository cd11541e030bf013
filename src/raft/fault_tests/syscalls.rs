//! Replaces the C library's file calls in this test program, so that the fault layer also covers sled, which has no
//! interface for injecting faults. Calls for files outside the layer's folder go straight to the kernel.

#![expect(unsafe_code, reason = "these functions replace those of the C library")]

use std::ffi::{CStr, OsStr, c_char, c_int, c_long, c_uint, c_void};
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

use libc::{AT_FDCWD, syscall};

use super::layer::{Call, intercept};

fn path_of(fd: c_int) -> Option<PathBuf> {
    std::fs::read_link(format!("/proc/self/fd/{fd}")).ok()
}

/// # Safety
///
/// `path` is a C string.
unsafe fn to_path(path: *const c_char) -> PathBuf {
    OsStr::from_bytes(unsafe { CStr::from_ptr(path) }.to_bytes()).into()
}

/// Passes a call through the layer. `real` gets the number of bytes that a torn write is limited to.
fn pass<'a>(
    describe: impl FnOnce() -> Option<(PathBuf, Call<'a>)>,
    real: impl Fn(usize) -> c_long,
) -> c_long {
    let real = |limit| match real(limit) {
        -1 => Err(std::io::Error::last_os_error().raw_os_error().unwrap_or(libc::EIO)),
        result => Ok(result),
    };
    intercept(describe, real).unwrap_or_else(|errno| {
        // SAFETY: the C library returns the address of this thread's `errno`.
        unsafe { *libc::__errno_location() = errno };
        -1
    })
}

// Each function below makes the system call that the C library would make, with its caller's arguments.

#[unsafe(no_mangle)]
unsafe extern "C" fn open64(path: *const c_char, flags: c_int, mode: c_uint) -> c_int {
    let call = Call::Open { creates: flags & libc::O_CREAT != 0, empties: flags & libc::O_TRUNC != 0 };
    let real = |_| unsafe { syscall(libc::SYS_openat, AT_FDCWD, path, flags, mode) };
    pass(|| Some((unsafe { to_path(path) }, call)), real) as c_int
}

#[unsafe(no_mangle)]
unsafe extern "C" fn read(fd: c_int, buffer: *mut c_void, count: usize) -> isize {
    let real = |_| unsafe { syscall(libc::SYS_read, fd, buffer, count) };
    pass(|| Some((path_of(fd)?, Call::Read)), real) as isize
}

#[unsafe(no_mangle)]
unsafe extern "C" fn pread64(fd: c_int, buffer: *mut c_void, count: usize, at: i64) -> isize {
    let real = |_| unsafe { syscall(libc::SYS_pread64, fd, buffer, count, at) };
    pass(|| Some((path_of(fd)?, Call::Read)), real) as isize
}

#[unsafe(no_mangle)]
unsafe extern "C" fn write(fd: c_int, buffer: *const c_void, count: usize) -> isize {
    let describe = || {
        let at = usize::try_from(unsafe { libc::lseek(fd, 0, libc::SEEK_CUR) }).ok()?;
        Some((path_of(fd)?, Call::Write(at, unsafe { std::slice::from_raw_parts(buffer.cast(), count) })))
    };
    pass(describe, |limit| unsafe { syscall(libc::SYS_write, fd, buffer, count.min(limit)) }) as isize
}

#[unsafe(no_mangle)]
unsafe extern "C" fn pwrite64(fd: c_int, buffer: *const c_void, count: usize, at: i64) -> isize {
    let call = Call::Write(at as usize, unsafe { std::slice::from_raw_parts(buffer.cast(), count) });
    let real = |limit| unsafe { syscall(libc::SYS_pwrite64, fd, buffer, count.min(limit), at) };
    pass(|| Some((path_of(fd)?, call)), real) as isize
}

#[unsafe(no_mangle)]
unsafe extern "C" fn ftruncate64(fd: c_int, length: i64) -> c_int {
    let real = |_| unsafe { syscall(libc::SYS_ftruncate, fd, length) };
    pass(|| Some((path_of(fd)?, Call::SetLength(length as usize))), real) as c_int
}

#[unsafe(no_mangle)]
unsafe extern "C" fn fsync(fd: c_int) -> c_int {
    pass(|| Some((path_of(fd)?, Call::Sync)), |_| unsafe { syscall(libc::SYS_fsync, fd) }) as c_int
}

#[unsafe(no_mangle)]
unsafe extern "C" fn fdatasync(fd: c_int) -> c_int {
    pass(|| Some((path_of(fd)?, Call::Sync)), |_| unsafe { syscall(libc::SYS_fdatasync, fd) }) as c_int
}

#[unsafe(no_mangle)]
unsafe extern "C" fn sync_file_range(fd: c_int, at: i64, count: i64, flags: c_uint) -> c_int {
    let real = |_| unsafe { syscall(libc::SYS_sync_file_range, fd, at, count, flags) };
    pass(|| Some((path_of(fd)?, Call::StartWriting)), real) as c_int
}

#[unsafe(no_mangle)]
unsafe extern "C" fn rename(from: *const c_char, to: *const c_char) -> c_int {
    let real = |_| unsafe { syscall(libc::SYS_renameat2, AT_FDCWD, from, AT_FDCWD, to, 0) };
    pass(|| Some(unsafe { (to_path(from), Call::Rename(to_path(to))) }), real) as c_int
}

#[unsafe(no_mangle)]
unsafe extern "C" fn unlink(path: *const c_char) -> c_int {
    let real = |_| unsafe { syscall(libc::SYS_unlinkat, AT_FDCWD, path, 0) };
    pass(|| Some((unsafe { to_path(path) }, Call::Remove)), real) as c_int
}

#[unsafe(no_mangle)]
unsafe extern "C" fn mkdir(path: *const c_char, mode: c_uint) -> c_int {
    let real = |_| unsafe { syscall(libc::SYS_mkdirat, AT_FDCWD, path, mode) };
    pass(|| Some((unsafe { to_path(path) }, Call::MakeFolder)), real) as c_int
}
