//! Hands many direct reads to the disk at once, by the kernel's asynchronous I/O.
//!
//! A thread that reads one page at a time has to wait for a processor after each. On a saturated host, that takes longer
//! than the read.

use std::fs::File;
use std::os::fd::AsRawFd;
use std::sync::Mutex;
use std::{io, ptr};

use libc::{c_long, c_ulong, syscall};
use quorate_host::lock::lock;

const QUEUE_DEPTH: usize = 128;

/// The kernel takes many milliseconds to end a queue, which a freeze cannot spare. So queues are used again.
static EMPTY_QUEUES: Mutex<Vec<c_ulong>> = Mutex::new(Vec::new());

/// `struct iocb` of the kernel. The operation 0 is a read.
#[repr(C)]
#[derive(Default)]
struct QueuedRead {
    tag: u64,
    key_and_flags: u64,
    operation: u16,
    priority: i16,
    descriptor: i32,
    address: u64,
    length: u64,
    offset: u64,
    unused: [u64; 2],
}

/// `struct io_event` of the kernel.
#[repr(C)]
#[derive(Clone, Copy, Default)]
struct FinishedRead {
    tag: u64,
    request: u64,
    result: i64,
    unused: i64,
}

/// Reads into each buffer from its offset, and returns which of them were filled. The caller reads the others in the
/// usual way, which also names any error, and serves on a host that allows no queue.
pub(super) fn read_together(file: &File, reads: &mut [(u64, &mut [u8])]) -> Vec<bool> {
    reads.chunks_mut(QUEUE_DEPTH).flat_map(|reads| run_queue(file, reads)).collect()
}

#[expect(unsafe_code, reason = "rustix does not wrap these system calls")]
fn run_queue(file: &File, reads: &mut [(u64, &mut [u8])]) -> Vec<bool> {
    let mut filled = vec![false; reads.len()];
    let mut queue = lock(&EMPTY_QUEUES).pop().unwrap_or(0);
    // SAFETY: the kernel writes one number to `queue`.
    if queue == 0 && unsafe { syscall(libc::SYS_io_setup, QUEUE_DEPTH, &raw mut queue) } != 0 {
        return filled;
    }
    let mut requests = Vec::from_iter(reads.iter_mut().zip(0..).map(|((offset, bytes), tag)| QueuedRead {
        tag,
        descriptor: file.as_raw_fd(),
        address: bytes.as_mut_ptr().expose_provenance() as u64,
        length: bytes.len() as u64,
        offset: *offset,
        ..QueuedRead::default()
    }));
    let pointers = Vec::from_iter(requests.iter_mut().map(ptr::from_mut));
    let mut events = [FinishedRead::default(); QUEUE_DEPTH];
    let no_timeout = ptr::null::<libc::timespec>();
    // SAFETY: the requests have the kernel's layout. Their buffers are borrowed until this function returns, which it
    // does only after each accepted request has ended.
    let mut pending: c_long =
        unsafe { syscall(libc::SYS_io_submit, queue, pointers.len(), pointers.as_ptr()) };
    while pending > 0 {
        // SAFETY: there is room for an event of each request.
        let count = unsafe {
            syscall(libc::SYS_io_getevents, queue, pending, pending, events.as_mut_ptr(), no_timeout)
        };
        if count >= 0 {
            pending -= count;
            for event in &events[..count as usize] {
                let number = event.tag as usize;
                filled[number] = event.result == requests[number].length.cast_signed();
            }
        } else if io::Error::last_os_error().kind() != io::ErrorKind::Interrupted {
            // SAFETY: nothing else uses this queue. The call waits for the requests in it.
            unsafe { syscall(libc::SYS_io_destroy, queue) };
            return filled;
        }
    }
    lock(&EMPTY_QUEUES).push(queue);
    filled
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[test]
    fn each_buffer_gets_its_own_range_and_a_short_read_does_not_count() {
        let contents = Vec::from_iter((0..3_005_u32).map(|at| (at % 251) as u8));
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(&contents).unwrap();
        let mut buffer = vec![0; 3_020];
        let mut reads = Vec::from_iter((0..).step_by(10).zip(buffer.chunks_mut(10)));
        reads.reverse();
        let filled = read_together(&file, &mut reads);
        assert_eq!(filled, [vec![false; 2], vec![true; 300]].concat());
        assert_eq!(buffer[..3_000], contents[..3_000]);
    }
}
