//! What a process inherits from its parent and could pass on: secrets among its arguments and variables, which every
//! account may read or every child inherits, and open files.

use std::ffi::OsString;
use std::os::fd::{BorrowedFd, RawFd};

use rustix::io::{FdFlags, fcntl_setfd};

/// The first descriptor that is none of the three that every program has.
const FIRST_OWN_DESCRIPTOR: RawFd = 3;

/// Takes a variable out of the environment, so that nothing which is started from here has it. To be called before
/// there are threads.
#[expect(unsafe_code, reason = "the environment is changed through the C library")]
pub fn take_variable(name: &str) -> Option<OsString> {
    let value = std::env::var_os(name)?;
    // SAFETY: no other thread is there that could read the environment meanwhile.
    unsafe { std::env::remove_var(name) };
    hide_secret(value.as_encoded_bytes());
    Some(value)
}

/// Blanks a secret in this process's arguments and variables, as /proc and `ps` show them. To be called before there
/// are threads.
#[expect(unsafe_code, reason = "they are changed where the kernel put them")]
pub fn hide_secret(secret: &[u8]) {
    let stat = crate::host::read_text("/proc/self/stat").unwrap_or_default();
    for (start, end) in argument_regions(&stat) {
        let first = std::ptr::with_exposed_provenance_mut::<u8>(start);
        // SAFETY: the kernel says that its own copy of them lies there, in memory that this process may write and that
        // stays until its end; whoever reads them here reads copies.
        blank_secret(unsafe { std::slice::from_raw_parts_mut(first, end - start) }, secret);
    }
}

/// Where arguments and variables lie, from a line of /proc/PID/stat.
fn argument_regions(stat: &str) -> Vec<(usize, usize)> {
    // The name may hold spaces and parentheses. After it comes the third field; those asked for are 48 to 51.
    let fields = stat.rsplit_once(") ").map_or("", |(_, rest)| rest).split_ascii_whitespace().skip(45);
    let bounds: Vec<usize> = fields.take(4).map_while(|field| field.parse().ok()).collect();
    let regions = bounds.chunks_exact(2).map(|pair| (pair[0], pair[1]));
    regions.filter(|(start, end)| 0 < *start && start < end).collect()
}

/// Blanks a secret where it is a whole word, or all that stands behind the `=` of one.
fn blank_secret(region: &mut [u8], secret: &[u8]) {
    if secret.is_empty() {
        return;
    }
    for word in region.split_mut(|byte| *byte == 0) {
        let Some(at) = word.len().checked_sub(secret.len()) else { continue };
        if word[at..] == *secret && (at == 0 || word[at - 1] == b'=') {
            word[at..].fill(b'*');
        }
    }
}

/// Keeps what is open here from everything that is started from here, whoever opened it. To be called before there are
/// threads.
pub fn keep_descriptors_private() {
    if close_range_on_exec() {
        return;
    }
    // Before Linux 5.11, one by one.
    let open = std::fs::read_dir("/proc/self/fd").into_iter().flatten().flatten();
    let numbers: Vec<RawFd> = open.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect();
    for number in numbers.into_iter().filter(|number| *number >= FIRST_OWN_DESCRIPTOR) {
        #[expect(unsafe_code, reason = "an inherited descriptor is known by its number alone")]
        // SAFETY: it is borrowed for the one call that marks it, which fails if it is not open.
        let descriptor = unsafe { BorrowedFd::borrow_raw(number) };
        let _ = fcntl_setfd(descriptor, FdFlags::CLOEXEC);
    }
}

#[expect(unsafe_code, reason = "the call is reached only through the C library")]
fn close_range_on_exec() -> bool {
    // SAFETY: it takes three numbers, and marks descriptors without closing any.
    unsafe {
        libc::syscall(
            libc::SYS_close_range,
            FIRST_OWN_DESCRIPTOR,
            libc::c_uint::MAX,
            libc::CLOSE_RANGE_CLOEXEC,
        ) == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_is_blanked_as_a_word_and_behind_an_equals_sign_only() {
        let mut region = b"node\0--token\0s3cret\0--token=s3cret\0mys3cret\0s3cret-not\0".to_vec();
        blank_secret(&mut region, b"s3cret");
        let expected = b"node\0--token\0******\0--token=******\0mys3cret\0s3cret-not\0";
        assert_eq!(String::from_utf8_lossy(&region), String::from_utf8_lossy(expected));
        blank_secret(&mut region, b"");
        assert_eq!(region, expected);
    }

    #[test]
    fn the_kernel_says_where_the_arguments_lie() {
        let stat = std::fs::read_to_string("/proc/self/stat").unwrap();
        let (start, end) = argument_regions(&stat)[0];
        assert_eq!(end - start, std::fs::read("/proc/self/cmdline").unwrap().len());
        assert_eq!(argument_regions("1 (a) b) S 1 2"), []);
    }
}
