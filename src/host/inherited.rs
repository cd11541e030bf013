//! Keeps a process from leaking what it inherited: secrets in its arguments and environment, which other accounts or
//! children could read, and open descriptors.

use std::ffi::OsString;
use std::os::fd::{BorrowedFd, RawFd};

use rustix::io::{FdFlags, fcntl_setfd};

/// The first descriptor after standard input, output and error.
const FIRST_OWN_DESCRIPTOR: RawFd = 3;

/// Removes a variable from the environment, so that no child inherits it, and returns its value. Must be called before
/// any thread is started.
#[expect(unsafe_code, reason = "the environment is changed through the C library")]
pub fn take_variable(name: &str) -> Option<OsString> {
    let value = std::env::var_os(name)?;
    // SAFETY: no other thread exists that could read the environment meanwhile.
    unsafe { std::env::remove_var(name) };
    hide_secret(value.as_encoded_bytes());
    Some(value)
}

/// Overwrites a secret in this process's arguments and environment, so that /proc and `ps` do not show it. Must be
/// called before any thread is started.
#[expect(unsafe_code, reason = "they are changed where the kernel put them")]
pub fn hide_secret(secret: &[u8]) {
    let stat = crate::system::read_text("/proc/self/stat").unwrap_or_default();
    for (start, end) in argument_regions(&stat) {
        let first = std::ptr::with_exposed_provenance_mut::<u8>(start);
        // SAFETY: the kernel reports that the arguments and environment are in this range, which is writable and stays
        // mapped until the process exits. The rest of this program reads only copies of them.
        blank_secret(unsafe { std::slice::from_raw_parts_mut(first, end - start) }, secret);
    }
}

/// Returns the address ranges of the arguments and the environment, from a line of /proc/PID/stat.
fn argument_regions(stat: &str) -> Vec<(usize, usize)> {
    // The process name may contain spaces and parentheses. Field 3 follows it, and the addresses are fields 48 to 51.
    let fields = stat.rsplit_once(") ").map_or("", |(_, rest)| rest).split_ascii_whitespace().skip(45);
    let bounds: Vec<usize> = fields.take(4).map_while(|field| field.parse().ok()).collect();
    let regions = bounds.as_chunks().0.iter().map(|&[start, end]| (start, end));
    regions.filter(|(start, end)| 0 < *start && start < end).collect()
}

/// Overwrites a secret where it is a whole argument, or the whole value after an `=`.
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

/// Marks all open descriptors above standard error as close-on-exec, so that no child inherits them. Must be called
/// before any thread is started.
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
